//! Offsets that are written in transactions.

use protocol_compat::ids::{Offset, ProducerEpoch, ProducerId};

use super::super::api::{
    CommitPartition, CommitTopic, FetchTopic, OffsetCommit, OffsetDelete, OffsetFetch,
};
use super::*;
use crate::marker::{Marker, Transactional};

/// What a producer with this id commits for a partition of `t` in the group `g`.
fn request(producer: i64, partition: i32, offset: i64) -> OffsetCommit {
    let part = CommitPartition {
        partition: PartitionIndex(partition),
        offset: Offset(offset),
        leader_epoch: None,
        metadata: "".into(),
    };
    OffsetCommit {
        group_id: "g".into(),
        generation_id: -1,
        transaction: Some(Transactional {
            id: "id".into(),
            producer_id: ProducerId(producer),
            epoch: ProducerEpoch(0),
        }),
        topics: vec![CommitTopic { name: "t".into(), topic_id: None, partitions: vec![part] }],
        ..OffsetCommit::default()
    }
}

impl Story {
    fn write(&mut self, producer: i64, partition: i32, offset: i64) {
        assert_eq!(self.told(5, request(producer, partition, offset)), ErrorCode::None);
    }

    fn told(&mut self, version: i16, request: OffsetCommit) -> ErrorCode {
        let token = self.ask(version, GroupRequestBody::OffsetCommit(request));
        match self.answer(token) {
            GroupResponse::OffsetCommit(topics) => topics[0].partitions[0].1,
            other => panic!("{other:?}"),
        }
    }

    fn end(&mut self, producer: i64, commit: bool) {
        let marker = Marker {
            producer_id: ProducerId(producer),
            producer_epoch: ProducerEpoch(0),
            coordinator_epoch: 0,
            commit,
            transaction_version: 2,
        };
        let token = self.ask(0, GroupRequestBody::EndTransaction(marker));
        assert_eq!(self.answer(token), GroupResponse::EndTransaction(Ok(())));
    }

    /// Partitions 0 to 2 as one reads them who can wait: -88 while they are unstable, -1 for none.
    fn stable(&mut self) -> [i64; 3] {
        self.fetched(true)
    }

    fn fetched(&mut self, require_stable: bool) -> [i64; 3] {
        let partitions = (0..3).map(PartitionIndex).collect();
        let topic = FetchTopic { name: "t".into(), topic_id: None, partitions };
        let (group_id, topics) = ("g".into(), Some(vec![topic]));
        let request = OffsetFetch { group_id, topics, require_stable, ..OffsetFetch::default() };
        let token = self.ask(7, GroupRequestBody::OffsetFetch(request));
        let GroupResponse::OffsetFetch(fetched) = self.answer(token) else { panic!("fetched") };
        let list = fetched.topics[0].partitions.iter().map(|part| match part.error {
            ErrorCode::UnstableOffsetCommit => -88,
            _ => part.offset.map_or(-1, |offset| offset.0),
        });
        list.collect::<Vec<_>>().try_into().expect("three partitions")
    }
}

#[test]
fn offsets_of_a_transaction_count_once_it_commits() {
    let mut story = Story::new();
    story.write(1, 0, 10);
    story.write(1, 0, 11);
    story.write(2, 1, 20);
    assert_eq!((story.stable(), story.fetched(false)), ([-88, -88, -1], [-1; 3]));
    story.end(1, true);
    story.end(2, false);
    story.end(3, true);
    assert_eq!(story.stable(), [11, -1, -1]);
}

#[test]
fn what_was_written_last_stands() {
    let mut story = Story::new();
    story.write(1, 0, 10);
    story.write(1, 1, 10);
    assert_eq!(story.commit_to(0, 20, (-1, ""), ""), ErrorCode::None);
    story.write(2, 1, 30);
    story.end(2, true);
    assert_eq!((story.stable(), story.fetched(false)), ([-88, -88, -1], [20, 30, -1]));
    let mut story = story.reload();
    story.end(1, true);
    assert_eq!(story.stable(), [20, 30, -1]);
}

#[test]
fn a_restart_keeps_transactions_open() {
    let mut story = Story::new();
    story.write(1, 0, 10);
    let mut story = story.reload();
    assert_eq!((story.stable(), story.state()), ([-88, -1, -1], "Empty"));
    story.write(1, 1, 11);
    story.end(1, true);
    let mut story = story.reload();
    assert_eq!(story.stable(), [10, 11, -1]);
}

#[test]
fn what_is_deleted_does_not_come_back_with_its_transaction() {
    let mut story = Story::new();
    story.write(1, 0, 10);
    story.write(1, 1, 10);
    let topics = vec![("t".into(), vec![PartitionIndex(0)])];
    let delete = OffsetDelete { group_id: "g".into(), topics };
    let token = story.ask(0, GroupRequestBody::OffsetDelete(delete));
    assert!(matches!(story.answer(token), GroupResponse::OffsetDelete(Ok(_))));
    assert_eq!(story.stable(), [-1, -88, -1]);
    let token = story.ask(2, GroupRequestBody::DeleteGroups(vec!["g".into()]));
    assert!(matches!(story.answer(token), GroupResponse::DeleteGroups(_)));
    assert_eq!((story.stable(), story.state()), ([-1; 3], "none"));
    story.write(1, 2, 12);
    story.end(1, true);
    assert_eq!(story.stable(), [-1, -1, 12]);

    story.cluster(|cluster| cluster.topic("t", 3));
    story.write(1, 0, 13);
    story.cluster(|cluster| cluster.remove("t"));
    story.end(1, true);
    assert_eq!(story.stable(), [-1; 3]);
}

#[test]
fn groups_and_offsets_with_open_transactions_do_not_expire() {
    let mut story = Story::new();
    assert_eq!(story.commit_to(0, 5, (-1, ""), ""), ErrorCode::None);
    story.write(1, 0, 10);
    story.now.wall.0 += 10_080 * 60_000;
    story.sleep_ms(601_000);
    assert_eq!(story.fetched(false), [5, -1, -1]);
    story.end(1, false);
    story.sleep_ms(601_000);
    assert_eq!((story.stable(), story.state()), ([-1; 3], "none"));

    story.write(1, 0, 10);
    story.sleep_ms(601_000);
    assert_eq!(story.state(), "Empty", "it has nothing else");
    story.end(1, false);
    story.sleep_ms(601_000);
    assert_eq!(story.state(), "none");
}

#[test]
fn producers_are_fenced_with_the_members_that_they_name() {
    let mut story = Story::new();
    let of = |generation_id, member: &str| OffsetCommit {
        generation_id,
        member_id: member.into(),
        ..request(1, 0, 10)
    };
    assert_eq!(story.told(5, of(0, "m")), ErrorCode::IllegalGeneration, "no group");
    assert_eq!(story.told(6, of(0, "m")), ErrorCode::GroupIdNotFound);
    let (a, _) = story.two();
    assert_eq!(story.told(5, of(1, &a)), ErrorCode::None);
    assert_eq!(story.told(5, of(-1, "")), ErrorCode::None, "it names nobody");
    assert_eq!(story.told(5, of(0, &a)), ErrorCode::IllegalGeneration);
    assert_eq!(story.told(5, of(1, "stranger")), ErrorCode::UnknownMemberId);
    // Nor does it keep its member alive.
    story.sleep_ms(9_000);
    assert_eq!(story.told(5, of(1, &a)), ErrorCode::None);
    story.sleep_ms(1_100);
    assert_eq!(story.state(), "Empty");
}

#[test]
fn pending_offsets_are_bounded() {
    let config = GroupConfig { pending_offsets_max: 1, ..GroupConfig::default() };
    let mut shard = GroupShard::new(config, PartitionIndex(0), 0);
    let now = Story::new().now;
    let mut ask = |partition| {
        let body = GroupRequestBody::OffsetCommit(request(1, partition, 10));
        let mut fx = Fx::default();
        let context = RequestContext::default();
        shard.decide(now, Token(0), GroupRequest { context, body }, &mut fx);
        let producer = Some((ProducerId(1), ProducerEpoch(0)));
        let context = ReplayContext { offset: None, producer, clock: now.clock };
        fx.records.iter().for_each(|record| drop(shard.replay(context, record)));
        fx.records.len()
    };
    assert_eq!((ask(0), ask(1)), (1, 0));
}

/// Something that changes offsets: who writes (0 for no transaction), and what: an offset, its deletion, or the end.
type Deed = (i64, i32, u8);

proptest::proptest! {
    #[test]
    fn whatever_is_taken_back_was_never_there(
        deeds in proptest::collection::vec((0_i64..4, 0_i32..2, 0_u8..6), 1..40),
    ) {
        let mut shard = GroupShard::new(GroupConfig::default(), PartitionIndex(0), 0);
        let mut past = Vec::new();
        for (at, deed) in deeds.into_iter().enumerate() {
            let before = format!("{:?} {:?}", shard.offsets, shard.pending);
            past.push((before, do_deed(&mut shard, at, deed)));
        }
        while let Some((before, undo)) = past.pop() {
            shard.revert(undo);
            proptest::prop_assert_eq!(before, format!("{:?} {:?}", shard.offsets, shard.pending));
        }
    }
}

fn do_deed(shard: &mut GroupShard, at: usize, (producer, partition, what): Deed) -> Undo {
    let producer = (producer > 0).then_some(ProducerId(producer));
    if let (Some(producer), 0 | 1) = (producer, what) {
        return shard.end_transaction(producer, what == 0);
    }
    let value = records::OffsetValue {
        offset: Offset(i64::try_from(at).expect("few")),
        leader_epoch: None,
        metadata: "".into(),
        commit_timestamp: protocol_compat::ids::Timestamp(0),
        expire_timestamp: None,
        topic_id: None,
    };
    let value = (what > 2).then_some(&value);
    let record = records::offset_record("g", "t", PartitionIndex(partition), value);
    let producer = producer.map(|producer| (producer, ProducerEpoch(0)));
    let clock = Instant::now();
    let context = ReplayContext { offset: None, producer, clock };
    shard.replay(context, &record).expect("a record of our own")
}
