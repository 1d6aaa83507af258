//! Whether a node has fully rejoined its cluster since its start (docs/upgrades.md).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use controller::MetadataImage;
use controller::image::PartitionImage;
use controller::restarts::Return;
use kelda_client::admin::{Condition, Finding};
use kelda_client::escape;
use protocol_compat::ids::BrokerId;

use super::readiness;
use crate::runtime::clock::monotonic;
use crate::runtime::lock;
use crate::runtime::peers::Node;

/// Whether a node's peers reach it by its advertised name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Reach {
    /// No peer has failed, but some have yet to succeed.
    #[default]
    Unknown,
    /// These peers have failed, for these reasons.
    Unreached(BTreeMap<Node, String>),
    /// This state lasts until the process ends. Self-healing deals with later faults.
    Reached,
}

#[derive(Debug, Default)]
pub(crate) struct Rejoin(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    reach: Reach,
    /// When `reach` was last set.
    since: Option<Instant>,
    /// How long clients may need to connect again, once the peers have.
    reconnect_time: Duration,
    /// Some peers would hand their partitions over to this broker without waiting for that.
    has_older_peers: bool,
    has_rejoined: bool,
}

impl State {
    fn reconnect_time_left(&self) -> Duration {
        let since = self.since.filter(|_| self.reach == Reach::Reached);
        let passed = since.map(|it| monotonic().saturating_duration_since(it));
        self.reconnect_time.saturating_sub(passed.unwrap_or_default())
    }
}

impl Rejoin {
    /// Returns the previous state.
    pub(crate) fn set_reach(&self, reach: Reach) -> Reach {
        let mut state = lock(&self.0);
        state.since = Some(monotonic());
        std::mem::replace(&mut state.reach, reach)
    }

    pub(crate) fn set_reconnect_time(&self, time: Duration) {
        lock(&self.0).reconnect_time = time;
    }

    pub(crate) fn note_older_peer(&self) {
        lock(&self.0).has_older_peers = true;
    }

    /// What the broker's heartbeats say.
    pub(crate) fn report(&self) -> Option<Return> {
        let state = lock(&self.0);
        if let Reach::Unreached(peers) = &state.reach
            && peers.keys().any(|peer| matches!(peer, Node::Broker(_)))
        {
            return Some(Return::Unreached);
        }
        let left_ms = u16::try_from(state.reconnect_time_left().as_millis()).unwrap_or(u16::MAX);
        (left_ms > 0).then_some(Return::Reconnecting(left_ms))
    }

    pub(crate) fn warning(&self) -> Option<Finding> {
        let Reach::Unreached(peers) = &lock(&self.0).reach else { return None };
        Some(Condition::Unreached.finding(describe(peers)))
    }

    /// What a ready node still lacks. A replica that falls behind later does not count, or an
    /// overload would take every node out of a load balancer.
    pub(crate) fn missing(&self, image: &MetadataImage, id: BrokerId) -> Option<Finding> {
        let state = lock(&self.0);
        let text = match &state.reach {
            _ if state.has_rejoined => return None,
            Reach::Unknown => Some("peers have yet to connect to this node".to_owned()),
            Reach::Unreached(peers) => Some(describe(peers)),
            Reach::Reached if state.has_older_peers && !state.reconnect_time_left().is_zero() => {
                Some("clients may not have connected again yet".to_owned())
            }
            Reach::Reached => None,
        };
        // Heartbeats must not wait for a pass over all partitions.
        drop(state);
        let text = text.or_else(|| outside_isr(image, id));
        lock(&self.0).has_rejoined |= text.is_none();
        text.map(|text| readiness::cause(Condition::Rejoining, &text))
    }
}

pub(crate) fn describe(peers: &BTreeMap<Node, String>) -> String {
    let first = peers.iter().next();
    let first = first.map(|(peer, why)| format!("{peer} cannot connect to this node at {why}"));
    let others = match peers.len() {
        0 | 1 => String::new(),
        count => format!("; {count} peers cannot"),
    };
    format!("{}{others}", escape::line(&first.unwrap_or_default()))
}

fn outside_isr(image: &MetadataImage, id: BrokerId) -> Option<String> {
    let mut behind = image.topics().iter().flat_map(|topic| {
        let partitions = topic.partitions().filter(|(_, it)| is_behind(it, id));
        partitions.map(move |(index, _)| (topic.name(), index))
    });
    let (topic, index) = behind.next()?;
    Some(format!("replicas outside the ISR: {}, such as {topic}-{index}", behind.count() + 1))
}

/// A partition without a leader may wait for a node that a rollout has yet to repair. A replica
/// that a reassignment adds was no member of the ISR before the restart either.
fn is_behind(partition: &PartitionImage, id: BrokerId) -> bool {
    partition.leader.is_some()
        && partition.replicas.contains(&id)
        && !partition.isr.contains(&id)
        && !partition.adding_replicas.contains(&id)
}
