//! Share groups (KIP-932): what the newest versions of their messages have and the kafka-protocol crate lacks.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::Encodable;
use kafka_protocol::protocol::buf::ByteBufMut;

use super::newer::{Outcome, size_of};
use crate::guard;
use crate::wire::Writer;

/// The keys of ShareFetch and ShareAcknowledge.
const KEYS: [i16; 2] = [78, 79];
const MODES_SINCE: i16 = 2;

/// What version 2 of ShareFetch and ShareAcknowledge adds to requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ShareModes {
    /// Never more records than asked for, also where that splits a batch (KIP-1206). ShareFetch only.
    pub is_record_limit: bool,
    /// Locks of records are renewed (KIP-1222).
    pub is_renew: bool,
    /// ShareAcquireMode is neither of the two modes.
    pub has_unknown_mode: bool,
}

fn places(api_key: i16, version: i16, body: &Bytes) -> [Option<usize>; 2] {
    if !KEYS.contains(&api_key) || version < MODES_SINCE {
        return [None; 2];
    }
    ["ShareAcquireMode", "IsRenewAck"].map(|field| {
        guard::places(api_key, version, body, field).unwrap_or_default().first().copied()
    })
}

impl ShareModes {
    /// Reads them from a body that has passed the guard.
    #[must_use]
    pub fn read(api_key: i16, version: i16, body: &Bytes) -> Self {
        let [mode, renew] = places(api_key, version, body);
        let is_set =
            |at: Option<usize>| at.and_then(|at| body.get(at)).is_some_and(|byte| *byte != 0);
        let has_unknown_mode = mode.and_then(|at| body.get(at)).is_some_and(|byte| *byte > 1);
        Self { is_record_limit: is_set(mode), is_renew: is_set(renew), has_unknown_mode }
    }
}

/// The body in the version before.
pub(super) fn without_modes(api_key: i16, version: i16, body: Bytes) -> Bytes {
    let places = places(api_key, version, &body);
    if places == [None; 2] {
        return body;
    }
    let mut cut = BytesMut::with_capacity(body.len());
    let mut from = 0;
    for at in places.into_iter().flatten() {
        cut.extend_from_slice(&body[from..at]);
        from = at + 1;
    }
    cut.extend_from_slice(&body[from..]);
    cut.freeze()
}

/// ShareAcknowledge with what version 2 adds (KIP-1222).
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ShareAcknowledgeResponse {
    /// The fields of version 1.
    pub response: m::ShareAcknowledgeResponse,
    /// How long consumers may have records, in milliseconds.
    pub lock_timeout_ms: i32,
}

impl Encodable for ShareAcknowledgeResponse {
    fn encode<B: ByteBufMut>(&self, out: &mut B, version: i16) -> Outcome<()> {
        if version < MODES_SINCE {
            return self.response.encode(out, version);
        }
        let mut known = BytesMut::new();
        self.response.encode(&mut known, MODES_SINCE - 1)?;
        let mut front = BytesMut::new();
        front.put_i32(self.response.throttle_time_ms);
        front.put_i16(self.response.error_code);
        Writer::new(&mut front, true).put(&self.response.error_message)?;
        out.put_slice(&front);
        out.put_i32(self.lock_timeout_ms);
        out.put_slice(&known[front.len()..]);
        Ok(())
    }

    fn compute_size(&self, version: i16) -> Outcome<usize> {
        size_of(self, version)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::share_acknowledge_request::{
        AcknowledgePartition, AcknowledgeTopic,
    };

    use super::*;
    use crate::codec::decode_request;

    #[test]
    fn requests_of_version_2_are_read() {
        let partition = AcknowledgePartition::default().with_partition_index(3);
        let topic = AcknowledgeTopic::default().with_partitions(vec![partition]);
        let request = m::ShareAcknowledgeRequest::default()
            .with_group_id(Some(m::GroupId("g".into())))
            .with_member_id(Some("m".into()))
            .with_share_session_epoch(7)
            .with_topics(vec![topic]);
        let mut body = BytesMut::new();
        request.encode(&mut body, 1).expect("of version 1");
        // Group, member, epoch.
        let at = 2 + 2 + 4;
        for renew in [0, 1] {
            let newer = Bytes::from([&body[..at], &[renew], &body[at..]].concat());
            assert_eq!(ShareModes::read(79, 2, &newer).is_renew, renew == 1);
            let read: m::ShareAcknowledgeRequest = decode_request(79, 2, newer).expect("a request");
            assert_eq!(read, request);
        }
    }

    #[test]
    fn an_unknown_acquire_mode_is_reported() {
        let request = m::ShareFetchRequest::default()
            .with_group_id(Some(m::GroupId("g".into())))
            .with_member_id(Some("m".into()));
        let mut body = BytesMut::new();
        request.encode(&mut body, 1).expect("of version 1");
        // The two ids, the epoch and five limits.
        let at = 2 + 2 + 6 * 4;
        for (mode, is_unknown) in [(0, false), (1, false), (2, true), (0xff, true)] {
            let newer = Bytes::from([&body[..at], &[mode, 0], &body[at..]].concat());
            assert_eq!(ShareModes::read(78, 2, &newer).has_unknown_mode, is_unknown, "{mode}");
        }
    }

    #[test]
    fn an_answer_of_version_2_says_how_long_locks_are() {
        let response = m::ShareAcknowledgeResponse::default().with_error_message(Some("no".into()));
        let answer = ShareAcknowledgeResponse { response, lock_timeout_ms: 0x0102_0304 };
        let mut out = BytesMut::new();
        answer.encode(&mut out, 2).expect("written");
        assert_eq!(out[..], [0, 0, 0, 0, 0, 0, 3, b'n', b'o', 1, 2, 3, 4, 1, 1, 0]);
    }
}
