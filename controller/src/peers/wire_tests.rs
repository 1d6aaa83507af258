//! What is written here, the crate `kafka-protocol` reads to its last byte, and writes as it was.

use bytes::BytesMut;
use kafka_protocol::messages as m;
use kafka_protocol::protocol::{Decodable, Encodable};
use protocol_compat::ids::{DirectoryId, Uuid};

use super::*;

fn speaker() -> Speaker {
    let endpoint =
        Endpoint { name: "CONTROLLER".into(), host: "h".into(), port: 9093, security_protocol: 0 };
    Speaker { cluster_id: "cluster".to_owned(), id: BrokerId(1), endpoints: vec![endpoint] }
}

fn log_end(epoch: i32, offset: i64) -> LogEnd {
    LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) }
}

fn is_kafkas<T: Decodable + Encodable>(version: i16, body: &Bytes) {
    let mut rest = body.clone();
    let message = T::decode(&mut rest, version).expect("one of Kafka's");
    assert!(rest.is_empty());
    let mut again = BytesMut::new();
    message.encode(&mut again, version).expect("written");
    assert_eq!(again, body);
}

#[test]
fn requests_are_kafkas() {
    let (epoch, leader) = (LeaderEpoch(7), BrokerId(1));
    let replica = Replica { id: leader, directory: Some(DirectoryId(Uuid::from_u128(9))) };
    let (last, voter) = (log_end(6, 70), Some(DirectoryId(Uuid::from_u128(8))));
    let vote = Vote { candidate: replica, epoch, last, voter, is_pre_vote: true };
    let (end, high_watermark) = (log_end(6, 70), Offset(60));
    let to = BrokerId(2);
    for request in [
        Request::Vote(vote),
        Request::BeginEpoch { leader, epoch },
        Request::EndEpoch { leader, epoch, successors: vec![to, BrokerId(3)] },
        Request::Fetch(Fetch { replica, epoch, end, high_watermark, wait_ms: 500 }),
        Request::FetchSnapshot { replica, epoch, snapshot: end, position: 5 },
    ] {
        let (key, version, body) = speaker().request(to, &request, Some(18));
        match key {
            1 => is_kafkas::<m::FetchRequest>(version, &body),
            52 => is_kafkas::<m::VoteRequest>(version, &body),
            53 => is_kafkas::<m::BeginQuorumEpochRequest>(version, &body),
            54 => is_kafkas::<m::EndQuorumEpochRequest>(version, &body),
            _ => is_kafkas::<m::FetchSnapshotRequest>(version, &body),
        }
        let reader = Speaker { id: to, ..speaker() };
        assert_eq!(reader.read_request(key, version, &body), Ok(request));
        let other = Speaker { cluster_id: "other".to_owned(), ..reader };
        let refused = other.read_request(key, version, &body);
        assert_eq!(refused, Err(ErrorCode::InconsistentClusterId));
        for cut in 0..body.len() {
            assert!(speaker().read_request(key, version, &body[..cut]).is_err(), "{key} at {cut}");
        }
    }
}

/// Apache Kafka 4.0 has none.
#[test]
fn a_fetch_has_no_high_watermark_for_who_is_not_known_to_take_it() {
    let replica = Replica { id: BrokerId(1), directory: None };
    let (epoch, high_watermark) = (LeaderEpoch(7), Offset(60));
    let fetch = Fetch { replica, epoch, end: log_end(6, 70), high_watermark, wait_ms: 500 };
    for newest in [None, Some(17)] {
        let (key, version, body) = speaker().request(BrokerId(2), &Request::Fetch(fetch), newest);
        is_kafkas::<m::FetchRequest>(version, &body);
        let read = Speaker { id: BrokerId(2), ..speaker() }.read_request(key, version, &body);
        let due = Fetch { high_watermark: Offset(i64::MAX), ..fetch };
        assert_eq!((version, read), (17, Ok(Request::Fetch(due))));
    }
}

#[test]
fn a_voter_without_pre_vote_gets_real_votes_and_harmless_probes() {
    let candidate = Replica { id: BrokerId(1), directory: None };
    let (epoch, last) = (LeaderEpoch(7), log_end(6, 70));
    let real = Vote { candidate, epoch, last, voter: None, is_pre_vote: false };
    let pre_vote = Vote { is_pre_vote: true, ..real };
    let harmless = Vote { epoch: LeaderEpoch(0), last: log_end(0, 0), ..real };
    for (vote, expected) in [(real, real), (pre_vote, harmless)] {
        let (key, version, body) = speaker().request(BrokerId(2), &Request::Vote(vote), Some(1));
        is_kafkas::<m::VoteRequest>(1, &body);
        let read = Speaker { id: BrokerId(2), ..speaker() }.read_request(key, version, &body);
        assert_eq!((version, read), (1, Ok(Request::Vote(expected))));
    }

    let refused = Answer::Refused(ErrorCode::FencedLeaderEpoch);
    let read = |vote, version, epoch, leader: Option<i32>| {
        let told = Standing { epoch: LeaderEpoch(epoch), leader: leader.map(BrokerId) };
        let body = answer(52, told, &refused, None);
        is_kafkas::<m::VoteResponse>(version, &body);
        read_answer_to(&Request::Vote(vote), version, &body).expect("a response").1
    };
    let empty = Vote { last: log_end(0, 0), ..pre_vote };
    for (vote, epoch, leader, is_granted) in [
        (pre_vote, 7, None, true),
        (pre_vote, 7, Some(3), false),
        (pre_vote, 7, Some(1), true),
        (pre_vote, 6, Some(3), true),
        (empty, 7, None, false),
        (empty, 0, None, true),
    ] {
        assert_eq!(read(vote, 1, epoch, leader), Answer::Vote { is_granted }, "{epoch} {leader:?}");
    }
    assert_eq!((read(real, 1, 8, None), read(pre_vote, 2, 8, None)), (refused.clone(), refused));
}

#[test]
fn answers_are_kafkas() {
    let told = Standing { epoch: LeaderEpoch(7), leader: Some(BrokerId(1)) };
    let end = log_end(6, 70);
    let high_watermark = Offset(60);
    let refused = Answer::Refused(ErrorCode::FencedLeaderEpoch);
    let piece =
        Answer::Piece { snapshot: end, size: 9, position: 5, bytes: Bytes::from_static(b"rest") };
    for (key, answer_) in [
        (1, Answer::Records { batches: Batches::default(), high_watermark }),
        (1, Answer::Diverging(end)),
        (1, Answer::Snapshot(end)),
        (1, refused.clone()),
        (52, Answer::Vote { is_granted: true }),
        (52, Answer::Vote { is_granted: false }),
        (52, refused.clone()),
        (53, Answer::Heard),
        (54, refused.clone()),
        (59, piece),
        (59, refused),
    ] {
        let leader_at = Some(("h".to_owned(), 9093));
        let body = answer(key, told, &answer_, leader_at.as_ref());
        match key {
            1 => is_kafkas::<m::FetchResponse>(18, &body),
            52 => is_kafkas::<m::VoteResponse>(2, &body),
            53 => is_kafkas::<m::BeginQuorumEpochResponse>(1, &body),
            54 => is_kafkas::<m::EndQuorumEpochResponse>(1, &body),
            _ => is_kafkas::<m::FetchSnapshotResponse>(1, &body),
        }
        assert_eq!(read_answer(key, &body), Ok((told, answer_, leader_at)), "{key}");
        for cut in 0..body.len() {
            assert!(read_answer(key, &body.slice(..cut)).is_err(), "{key} at {cut}");
        }
    }
}
