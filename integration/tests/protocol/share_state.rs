//! The state of share groups, as brokers ask each other for it (KIP-932), by raw requests.

use std::time::Duration;

use integration::harness::{Kind, wait_for};
use integration::wire::requests::text;
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::{
    DeleteShareGroupStateRequest, FindCoordinatorRequest, InitializeShareGroupStateRequest,
    ReadShareGroupStateRequest, delete_share_group_state_request as delete,
    initialize_share_group_state_request as initialize, read_share_group_state_request as read,
};
use protocol_compat::codec::share_state::{
    ReadShareGroupStateSummaryRequest, ReadSummary, ReadSummaryPartition, StateBatch, Summary,
    WritePartition, WriteShareGroupStateRequest, WriteState,
};
use protocol_compat::ids::to_base64;
use uuid::Uuid;

use super::connect;

const SHARE: i8 = 2;
const LIMIT: Duration = Duration::from_secs(60);

/// First, last, state, delivery count.
pub(crate) type Records = (i64, i64, i8, i16);

/// A group, and a topic of two partitions that it may read.
pub(crate) struct Group {
    pub(crate) client: Client,
    pub(crate) name: String,
    pub(crate) topic: Uuid,
}

/// What is written; unless said otherwise by the leader of epoch 0, with nothing done.
#[derive(Clone, Copy, Default)]
pub(crate) struct Change<'a> {
    pub(crate) state_epoch: i32,
    pub(crate) leader_epoch: i32,
    pub(crate) start: i64,
    pub(crate) done: i32,
    pub(crate) records: &'a [Records],
}

impl Group {
    fn new(prefix: &str) -> Self {
        let mut client = connect();
        let name = create_topic(&mut client, prefix, 2);
        let topic = client.metadata(12, &[&name], false).topics[0].topic_id;
        let mut group = Self { client, name: unique(prefix), topic };
        let ready = wait_for(LIMIT, || {
            let found = (0..2).all(|partition| {
                let key = format!("{}:{}:{partition}", group.name, to_base64(topic));
                group.coordinator(6, &key) == 0
            });
            // Its coordinators have loaded, and know nothing.
            (found && (0..2).all(|partition| group.read(partition, 0).0 == 42)).then_some(())
        });
        assert!(ready.is_some(), "no coordinator");
        group
    }

    fn coordinator(&mut self, version: i16, key: &str) -> i16 {
        let request = FindCoordinatorRequest::default()
            .with_key_type(SHARE)
            .with_coordinator_keys(vec![text(key)]);
        self.client.call(version, &request).coordinators[0].error_code
    }

    fn initialize(&mut self, partition: i32, state_epoch: i32, start: i64) -> i16 {
        let partition = initialize::PartitionData::default()
            .with_partition(partition)
            .with_state_epoch(state_epoch)
            .with_start_offset(start);
        let topic = initialize::InitializeStateData::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        let request = InitializeShareGroupStateRequest::default()
            .with_group_id(text(&self.name))
            .with_topics(vec![topic]);
        self.client.call(0, &request).results[0].partitions[0].error_code
    }

    /// Code, state epoch, start, records.
    fn read(&mut self, partition: i32, leader_epoch: i32) -> (i16, i32, i64, Vec<Records>) {
        let partition = read::PartitionData::default()
            .with_partition(partition)
            .with_leader_epoch(leader_epoch);
        let topic = read::ReadStateData::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        let request = ReadShareGroupStateRequest::default()
            .with_group_id(text(&self.name))
            .with_topics(vec![topic]);
        let mut answer = self.client.call(0, &request);
        let part = answer.results.remove(0).partitions.remove(0);
        let records = part.state_batches.iter();
        let records = records
            .map(|b| (b.first_offset, b.last_offset, b.delivery_state, b.delivery_count))
            .collect();
        (part.error_code, part.state_epoch, part.start_offset, records)
    }

    pub(crate) fn write(&mut self, partition: i32, change: Change<'_>) -> i16 {
        self.write_in(1, partition, change)
    }

    fn write_in(&mut self, version: i16, partition: i32, change: Change<'_>) -> i16 {
        let state_batches = change.records.iter();
        let state_batches = state_batches.map(|(first, last, state, count)| StateBatch {
            first_offset: *first,
            last_offset: *last,
            delivery_state: *state,
            delivery_count: *count,
        });
        let partition = WritePartition {
            partition,
            state_epoch: change.state_epoch,
            leader_epoch: change.leader_epoch,
            start_offset: change.start,
            delivery_complete_count: change.done,
            state_batches: state_batches.collect(),
        };
        let topics = vec![WriteState { topic_id: self.topic, partitions: vec![partition] }];
        let request = WriteShareGroupStateRequest { group_id: text(&self.name), topics };
        self.client.call(version, &request).results[0].partitions[0].error_code
    }

    pub(crate) fn summary(&mut self, partition: i32) -> Summary {
        let partitions = vec![ReadSummaryPartition { partition, leader_epoch: 0 }];
        let topics = vec![ReadSummary { topic_id: self.topic, partitions }];
        let request = ReadShareGroupStateSummaryRequest { group_id: text(&self.name), topics };
        let summary = self.client.call(1, &request).results.remove(0).partitions.remove(0);
        Summary { error_message: None, ..summary }
    }

    fn delete(&mut self, partition: i32) -> i16 {
        let topic = delete::DeleteStateData::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![delete::PartitionData::default().with_partition(partition)]);
        let request = DeleteShareGroupStateRequest::default()
            .with_group_id(text(&self.name))
            .with_topics(vec![topic]);
        self.client.call(0, &request).results[0].partitions[0].error_code
    }
}

#[test]
fn state_is_made_written_read_and_deleted() {
    let mut group = Group::new("ss-story");
    let none = Summary { start_offset: -1, delivery_complete_count: -1, ..Summary::default() };
    assert_eq!(group.summary(0), none);
    assert_eq!((group.write(0, Change::default()), group.delete(0)), (42, 0));
    assert_eq!(group.initialize(0, 3, 5), 0);
    let made = Summary { state_epoch: 3, start_offset: 5, ..Summary::default() };
    assert_eq!(group.summary(0), made);
    let first = Change { state_epoch: 3, start: 5, done: 4, ..Change::default() };
    let records = &[(3, 9, 2, 1), (10, 19, 0, 2), (20, 20, 3, 2), (21, 21, 4, 1)];
    assert_eq!(group.write(0, Change { records, ..first }), 0);
    let known = vec![(5, 9, 2, 1), (10, 19, 0, 2), (20, 20, 3, 2), (21, 21, 4, 1)];
    assert_eq!(group.read(0, 0), (0, 3, 5, known));
    // What is known of a record is not taken back; the start and the count at it never move back.
    let records = &[(5, 6, 0, 1), (11, 11, 2, 1), (12, 12, 2, 2)];
    assert_eq!(group.write(0, Change { start: 4, done: 9, records, ..first }), 0);
    assert_eq!(group.write(0, Change { done: 3, ..first }), 0);
    let known = vec![
        (5, 9, 2, 1),
        (10, 11, 0, 2),
        (12, 12, 2, 2),
        (13, 19, 0, 2),
        (20, 20, 3, 2),
        (21, 21, 4, 1),
    ];
    assert_eq!(group.read(0, 0), (0, 3, 5, known));
    assert_eq!(group.summary(0), Summary { delivery_complete_count: 4, ..made.clone() });
    // Version 0 does not tell how many are done.
    assert_eq!(group.write_in(0, 0, Change { start: 13, ..first }), 0);
    assert_eq!(group.read(0, 0).3, [(13, 19, 0, 2), (20, 20, 3, 2), (21, 21, 4, 1)]);
    let moved = Summary { start_offset: 13, delivery_complete_count: -1, ..made };
    assert_eq!(group.summary(0), moved);
    assert_eq!((group.delete(0), group.read(0, 0).0), (0, 42));
    assert_eq!(group.summary(0), none);
}

#[test]
fn earlier_leaders_and_earlier_states_are_refused() {
    let mut group = Group::new("ss-fence");
    assert_eq!(group.initialize(1, 2, 0), 0);
    let write =
        |leader_epoch, state_epoch| Change { leader_epoch, state_epoch, ..Change::default() };
    // Who leads is known by what it reads, not by what it writes.
    assert_eq!((group.write(1, write(6, 2)), group.write(1, write(5, 2))), (0, 0));
    assert_eq!(group.read(1, 5).0, 0);
    assert_eq!((group.read(1, 4).0, group.write(1, write(4, 2))), (74, 74));
    assert_eq!(group.summary(1).leader_epoch, 5);
    assert_eq!((group.write(1, write(5, 1)), group.write(1, write(4, 1))), (124, 74));
    assert_eq!((group.write(1, write(5, 9)), group.summary(1).state_epoch), (0, 2));
    assert_eq!((group.initialize(1, 1, 7), group.initialize(1, 3, 7)), (124, 0));
    // Also after a new beginning.
    assert_eq!((group.summary(1).leader_epoch, group.read(1, 4).0, group.read(1, 5).0), (0, 74, 0));
    assert_eq!((group.delete(1), group.initialize(1, 0, 0), group.read(1, 1).0), (0, 0, 0));
}

#[test]
fn what_cannot_be_is_refused_and_no_question_has_no_answer() {
    let mut group = Group::new("ss-wrong");
    assert_eq!(group.initialize(0, 0, 0), 0);
    assert_eq!((group.initialize(-1, 0, 0), group.initialize(9, 0, 0)), (42, 3));
    assert_eq!((group.read(-1, 0).0, group.read(9, 0).0, group.read(0, -1).0), (42, 42, 42));
    assert_eq!((group.delete(-1), group.delete(9)), (42, 3));
    assert_eq!((group.summary(-1).error_code, group.summary(9).error_code), (42, 3));
    assert_eq!(group.initialize(0, -1, 0), 42);
    assert_eq!(group.write(0, Change { state_epoch: -1, ..Change::default() }), 42);
    assert_eq!(group.write(0, Change { leader_epoch: -1, ..Change::default() }), 42);
    // Apache Kafka takes it, or says that it knows no name for it: by what it has.
    let code = if Kind::selected() == Kind::Kafka { 0 } else { 42 };
    for records in [&[(9, 3, 2, 1)], &[(3, 9, 2, -1)]] {
        assert_eq!(group.write(0, Change { records, ..Change::default() }), code);
    }
    let known = std::mem::replace(&mut group.topic, Uuid::from_u128(77));
    assert_eq!((group.initialize(0, 0, 0), group.read(0, 0).0, group.delete(0)), (3, 42, 3));
    group.topic = known;
    let none = ReadShareGroupStateRequest::default().with_group_id(text(&group.name));
    assert_eq!(group.client.call(0, &none).results, []);
    let empty = read::ReadStateData::default().with_topic_id(known);
    assert_eq!(group.client.call(0, &none.with_topics(vec![empty])).results, []);
}

#[test]
fn the_coordinator_of_a_share_partition_has_a_key_of_three_parts() {
    let mut group = Group::new("ss-key");
    let id = to_base64(group.topic);
    for key in [format!("g:{id}:7"), format!("with:colons:{id}:0")] {
        assert_eq!((group.coordinator(6, &key), group.coordinator(5, &key)), (0, 42), "{key}");
    }
    for key in ["g", "g:x:0", &format!(":{id}:0"), &format!("g:{id}"), &format!("g:{id}:x")] {
        assert_eq!(group.coordinator(6, key), 42, "{key}");
    }
}
