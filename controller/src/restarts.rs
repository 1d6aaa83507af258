//! What nodes and the active controller exchange so that restarts stop no write (docs/upgrades.md).
//!
//! The messages are tagged fields, which a Kafka controller and earlier releases ignore.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::{
    BrokerHeartbeatRequest, DescribeQuorumRequest, DescribeQuorumResponse,
};
use protocol_compat::ids::BrokerId;
use protocol_compat::private_tags;

const TURN_TAG: i32 = private_tags::STOP_TURN.number;
const RETURN_TAG: i32 = private_tags::RETURN.number;

/// A claim expires after this time.
const TURN_MS: u64 = 3_000;
const WAITING_MAX: usize = 4_096;

/// Why a broker that has just started should not lead yet. Its heartbeats carry this, so that a
/// new controller knows it too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Return {
    /// Its peers cannot connect to it.
    Unreached,
    /// Clients may need this many more milliseconds to connect again.
    Reconnecting(u16),
}

impl Return {
    /// Adds this state to a heartbeat.
    pub fn attach(self, request: &mut BrokerHeartbeatRequest) {
        let field = match self {
            Self::Unreached => Bytes::new(),
            Self::Reconnecting(left_ms) => Bytes::copy_from_slice(&left_ms.to_be_bytes()),
        };
        request.unknown_tagged_fields.insert(RETURN_TAG, field);
    }

    pub(crate) fn read(request: &BrokerHeartbeatRequest) -> Option<Self> {
        let mut field = request.unknown_tagged_fields.get(&RETURN_TAG)?.clone();
        Some(field.try_get_u16().map_or(Self::Unreached, Self::Reconnecting))
    }
}

/// What a node wants of the turn to stop, which one node holds at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Claim {
    /// Only reads the state.
    Look = 0,
    /// Takes the turn if it is free.
    Take = 1,
    /// Renews a turn, which an earlier controller may have granted.
    Keep = 2,
    /// Says that the node waits to stop.
    Wait = 3,
}

impl Claim {
    /// Adds the claim of a node to a request.
    #[must_use]
    pub fn attach(self, id: BrokerId, request: DescribeQuorumRequest) -> DescribeQuorumRequest {
        let field = [&[self as u8][..], &id.0.to_be_bytes()].concat();
        request.with_unknown_tagged_field(TURN_TAG, field.into())
    }

    pub(crate) fn read(request: &DescribeQuorumRequest) -> Option<(Self, BrokerId)> {
        let mut field = request.unknown_tagged_fields.get(&TURN_TAG)?.clone();
        let claims = [Self::Look, Self::Take, Self::Keep, Self::Wait];
        let claim = *claims.get(usize::from(field.try_get_u8().ok()?))?;
        Some((claim, BrokerId(field.try_get_i32().ok()?)))
    }
}

/// The controller's response to a [`Claim`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Restarts {
    /// The node whose turn it is to stop.
    pub holder: Option<BrokerId>,
    /// Whether every running node waits to stop, so that none can expect another to return.
    pub is_cluster_stopping: bool,
    /// The brokers with a [`Return`] that has not ended.
    pub returning: Vec<BrokerId>,
}

impl Restarts {
    pub(crate) fn attach(&self, response: DescribeQuorumResponse) -> DescribeQuorumResponse {
        let mut field = Vec::new();
        field.put_i32(self.holder.map_or(-1, |id| id.0));
        field.put_u8(self.is_cluster_stopping.into());
        self.returning.iter().for_each(|id| field.put_i32(id.0));
        response.with_unknown_tagged_field(TURN_TAG, field.into())
    }

    /// `None` if the controller grants no turns.
    #[must_use]
    pub fn read(response: &DescribeQuorumResponse) -> Option<Self> {
        let mut field = response.unknown_tagged_fields.get(&TURN_TAG)?.clone();
        let holder = Some(BrokerId(field.try_get_i32().ok()?)).filter(|id| id.0 >= 0);
        let is_cluster_stopping = field.try_get_u8().ok()? != 0;
        let returning = std::iter::from_fn(|| field.try_get_i32().ok().map(BrokerId)).collect();
        Some(Self { holder, is_cluster_stopping, returning })
    }
}

/// The turn to stop. It is volatile, and its holder claims it again from each new controller.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopTurn {
    holder: Option<BrokerId>,
    until_ms: u64,
    /// The nodes that want to stop, and when that claim expires.
    waiting: BTreeMap<BrokerId, u64>,
}

impl StopTurn {
    /// A new controller grants no turn until an earlier holder has had the time to renew its own.
    pub(crate) fn new(now_ms: u64) -> Self {
        Self { until_ms: now_ms + TURN_MS, ..Self::default() }
    }

    /// Applies a claim, and returns the holder.
    pub(crate) fn claim(&mut self, claim: Claim, id: BrokerId, now_ms: u64) -> Option<BrokerId> {
        self.waiting.retain(|_, until_ms| now_ms < *until_ms);
        if claim != Claim::Look && self.waiting.len() < WAITING_MAX {
            self.waiting.insert(id, now_ms + TURN_MS);
        }
        let is_free = now_ms >= self.until_ms;
        let is_granted = match claim {
            Claim::Look | Claim::Wait => false,
            Claim::Take => is_free || self.holder == Some(id),
            Claim::Keep => is_free || self.holder.is_none_or(|holder| holder == id),
        };
        if is_granted {
            (self.holder, self.until_ms) = (Some(id), now_ms + TURN_MS);
        }
        self.holder.filter(|_| now_ms < self.until_ms)
    }

    /// Whether all of these nodes want to stop, as of the last claim.
    pub(crate) fn has_all(&self, mut ids: impl Iterator<Item = BrokerId>) -> bool {
        ids.all(|id| self.waiting.contains_key(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::Claim::{Keep, Look, Take, Wait};
    use super::*;

    #[test]
    fn one_node_holds_the_turn_until_it_is_silent() {
        let mut turn = StopTurn::new(0);
        for (now_ms, claim, id, holder) in [
            (100, Take, 1, None),
            (200, Keep, 2, Some(2)),
            (3_100, Take, 1, Some(2)),
            (3_100, Keep, 1, Some(2)),
            (3_150, Keep, 2, Some(2)),
            (6_149, Look, 1, Some(2)),
            (6_150, Look, 1, None),
            (6_150, Take, 1, Some(1)),
            (6_200, Take, 2, Some(1)),
        ] {
            assert_eq!(turn.claim(claim, BrokerId(id), now_ms), holder.map(BrokerId), "{now_ms}");
        }
    }

    #[test]
    fn a_node_counts_as_waiting_while_it_says_so() {
        let mut turn = StopTurn::new(0);
        for (now_ms, claim, id, expected) in
            [(0, Wait, 1, false), (1, Look, 2, false), (2, Keep, 2, true), (3_000, Wait, 2, false)]
        {
            turn.claim(claim, BrokerId(id), now_ms);
            assert_eq!(turn.has_all([1, 2].map(BrokerId).into_iter()), expected, "{now_ms}");
        }
    }

    #[test]
    fn the_fields_are_read_as_they_were_written() {
        let request = Keep.attach(BrokerId(7), DescribeQuorumRequest::default());
        assert_eq!(Claim::read(&request), Some((Keep, BrokerId(7))));
        for field in [&[][..], &[4, 0, 0, 0, 7], &[1, 0]] {
            let request = request.clone().with_unknown_tagged_field(TURN_TAG, field.into());
            assert_eq!(Claim::read(&request), None);
        }
        for state in [Return::Unreached, Return::Reconnecting(32_000)] {
            let mut heartbeat = BrokerHeartbeatRequest::default();
            assert_eq!(Return::read(&heartbeat), None);
            state.attach(&mut heartbeat);
            assert_eq!(Return::read(&heartbeat), Some(state));
        }
        assert_eq!(Restarts::read(&DescribeQuorumResponse::default()), None);
        let busy = Restarts {
            holder: Some(BrokerId(0)),
            is_cluster_stopping: true,
            returning: vec![BrokerId(2)],
        };
        for state in [Restarts::default(), busy] {
            let response = state.attach(DescribeQuorumResponse::default());
            assert_eq!(Restarts::read(&response), Some(state));
        }
    }
}
