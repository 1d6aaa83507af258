//! Offsets that are committed in transactions, by raw requests (TxnOffsetCommit): when they count, who may write them, what
//! becomes of them when their group or the broker goes meanwhile. O80, O84, O91.

use std::time::Duration;

use integration::harness::{Broker, wait_for};
use integration::wire::requests::{text, topic_name};
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, ConsumerGroupHeartbeatRequest, DeleteGroupsRequest, EndTxnRequest,
    FindCoordinatorRequest, GroupId, InitProducerIdRequest, OffsetDeleteRequest, ProducerId,
    ShareGroupHeartbeatRequest, TransactionalId,
};
use protocol_compat::codec::offsets::{
    InTransaction, OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequest, OffsetFetchRequestTopic, TxnOffsetCommitRequest,
};
use uuid::Uuid;

use super::connect;
use super::members::{Member, await_state, describe, wait_for_coordinator};

const LIMIT: Duration = Duration::from_secs(60);
/// From this version on the broker adds the partition to the transaction (KIP-890).
const ADDS: i16 = 5;
/// From this version on topics are named by id (KIP-1319).
const BY_ID: i16 = 6;

/// For whom a producer commits: generation or epoch, member, instance.
type Who<'a> = (i32, &'a str, Option<&'a str>);
const NOBODY: Who<'static> = (-1, "", None);

/// A topic by both its names.
struct Topic {
    name: String,
    id: Uuid,
}

impl Topic {
    fn new(client: &mut Client, prefix: &str) -> Self {
        let name = create_topic(client, prefix, 3);
        let id = client.metadata(12, &[&name], false).topics[0].topic_id;
        Self { name, id }
    }

    /// Offsets of these partitions, as both kinds of commits name them.
    fn offsets(&self, offsets: &[(i32, i64)]) -> Vec<OffsetCommitRequestTopic> {
        let partitions = offsets.iter().map(|(partition, offset)| OffsetCommitRequestPartition {
            partition_index: *partition,
            committed_offset: *offset,
            committed_metadata: Some(text("in a transaction")),
            ..Default::default()
        });
        let partitions = partitions.collect();
        vec![OffsetCommitRequestTopic { name: text(&self.name), topic_id: self.id, partitions }]
    }
}

/// A transactional producer.
struct Producer {
    client: Client,
    name: String,
    id: i64,
    epoch: i16,
}

impl Producer {
    fn new(client: Client) -> Self {
        let name = unique("txn-offsets");
        let mut this = Self { client, name, id: -1, epoch: -1 };
        this.begin_anew();
        this
    }

    /// Another incarnation: what the last has left open is aborted.
    fn begin_anew(&mut self) {
        let find = FindCoordinatorRequest::default().with_key(text(&self.name)).with_key_type(1);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(&self.name))))
            .with_transaction_timeout_ms(600_000)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);
        let answer = wait_for(LIMIT, || {
            let found = self.client.call(3, &find).error_code == 0;
            let answer = found.then(|| self.client.call(5, &request));
            answer.filter(|answer| answer.error_code == 0)
        });
        let answer = answer.expect("a producer id");
        (self.id, self.epoch) = (answer.producer_id.0, answer.producer_epoch);
    }

    /// Adds the partition of a group to the transaction, as clients do before version 5 of TxnOffsetCommit.
    fn add(&mut self, group: &str) {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(TransactionalId(text(&self.name)))
            .with_producer_id(ProducerId(self.id))
            .with_producer_epoch(self.epoch)
            .with_group_id(GroupId(text(group)));
        // The markers of the last transaction may be on their way.
        let added =
            wait_for(LIMIT, || (self.client.call(3, &request).error_code == 0).then_some(()));
        assert!(added.is_some(), "{group} is not added");
    }

    fn request(
        &self,
        group: &str,
        (generation, member, instance): Who<'_>,
        topics: Vec<OffsetCommitRequestTopic>,
    ) -> TxnOffsetCommitRequest {
        TxnOffsetCommitRequest {
            transactional_id: text(&self.name),
            group_id: text(group),
            producer_id: self.id,
            producer_epoch: self.epoch,
            generation_id_or_member_epoch: generation,
            member_id: text(member),
            group_instance_id: instance.map(text),
            topics: InTransaction(topics),
        }
    }

    /// Sends a commit; gives the codes by partition.
    fn send(&mut self, version: i16, request: &TxnOffsetCommitRequest) -> Vec<(i32, i16)> {
        let answer = self.client.call(version, request);
        let parts = answer.topics.0.iter().flat_map(|topic| &topic.partitions);
        let mut codes: Vec<_> = parts.map(|part| (part.partition_index, part.error_code)).collect();
        codes.sort_unstable();
        codes
    }

    /// Commits offsets for nobody in particular in version 5, which must go well.
    fn commit(&mut self, group: &str, topic: &Topic, offsets: &[(i32, i64)]) {
        let request = self.request(group, NOBODY, topic.offsets(offsets));
        let codes = self.send(ADDS, &request);
        assert!(codes.iter().all(|(_, code)| *code == 0), "{codes:?}");
    }

    /// Ends the transaction as clients of version 2 of transactions do, or older ones; takes its new epoch from the answer.
    fn end(&mut self, version: i16, commit: bool) {
        let request = EndTxnRequest::default()
            .with_transactional_id(TransactionalId(text(&self.name)))
            .with_producer_id(ProducerId(self.id))
            .with_producer_epoch(self.epoch)
            .with_committed(commit);
        let answer = self.client.call(version, &request);
        assert_eq!(answer.error_code, 0, "{answer:?}");
        if version >= 5 {
            (self.id, self.epoch) = (answer.producer_id.0, answer.producer_epoch);
        }
    }
}

/// Offset and code of each partition.
type Fetched = [(i64, i16); 3];
const NONE: (i64, i16) = (-1, 0);
const UNSTABLE: (i64, i16) = (-1, 88);

fn fetch(client: &mut Client, group: &str, topic: &Topic, require_stable: bool) -> Fetched {
    let wanted = OffsetFetchRequestTopic {
        name: text(&topic.name),
        partition_indexes: vec![0, 1, 2],
        ..Default::default()
    };
    let request = OffsetFetchRequest {
        group_id: text(group),
        topics: Some(vec![wanted]),
        require_stable,
        ..Default::default()
    };
    let answer = client.call(7, &request);
    assert_eq!(answer.error_code, 0, "{answer:?}");
    let parts = answer.topics[0].partitions.iter();
    let list: Vec<_> = parts.map(|part| (part.committed_offset, part.error_code)).collect();
    list.try_into().expect("three partitions")
}

/// What is committed once no transaction is open.
fn settled(client: &mut Client, group: &str, topic: &Topic) -> Fetched {
    let fetched = wait_for(LIMIT, || {
        let fetched = fetch(client, group, topic, true);
        fetched.iter().all(|(_, code)| *code == 0).then_some(fetched)
    });
    fetched.expect("the transactions end")
}

#[test]
fn offsets_count_once_their_transaction_commits() {
    let mut client = connect();
    let topic = Topic::new(&mut client, "to-versions");
    for version in 0..=BY_ID {
        let group = unique("to-versions");
        wait_for_coordinator(&mut client, &group);
        let mut producer = Producer::new(connect());
        let end_version = if version < ADDS { 4 } else { 5 };
        for (commit, offset, after) in [(true, 7, (7, 0)), (false, 8, (7, 0)), (true, 9, (9, 0))] {
            if version < ADDS {
                producer.add(&group);
            }
            let request = producer.request(&group, NOBODY, topic.offsets(&[(1, offset)]));
            assert_eq!(producer.send(version, &request), [(1, 0)], "version {version}");
            let before = fetch(&mut client, &group, &topic, false);
            assert!(before[1].0 < offset, "version {version}: {before:?}");
            assert_eq!(fetch(&mut client, &group, &topic, true), [NONE, UNSTABLE, NONE]);
            producer.end(end_version, commit);
            let now = settled(&mut client, &group, &topic);
            assert_eq!(now, [NONE, after, NONE], "version {version}");
        }
    }
}

#[test]
fn the_partition_of_the_group_must_be_in_the_transaction() {
    let group = unique("to-added");
    let mut client = connect();
    wait_for_coordinator(&mut client, &group);
    let topic = Topic::new(&mut client, "to-added");
    let codes = [48, 48, 48, 48, 120, 0, 0];
    for (version, code) in (0..).zip(codes) {
        let mut producer = Producer::new(connect());
        let request = producer.request(&group, NOBODY, topic.offsets(&[(0, 1)]));
        assert_eq!(producer.send(version, &request), [(0, code)], "version {version}");
        if code == 0 {
            producer.end(5, false);
        }
    }
    assert_eq!(settled(&mut client, &group, &topic), [NONE; 3]);
}

#[test]
fn what_was_written_last_stands_whatever_ends_last() {
    let group = unique("to-order");
    let mut client = connect();
    wait_for_coordinator(&mut client, &group);
    let topic = Topic::new(&mut client, "to-order");
    let (mut first, mut second) = (Producer::new(connect()), Producer::new(connect()));
    let plain = |client: &mut Client, offsets: &[(i32, i64)]| {
        let request = OffsetCommitRequest {
            group_id: text(&group),
            topics: topic.offsets(offsets),
            ..Default::default()
        };
        let answer = client.call(8, &request);
        assert!(answer.topics[0].partitions.iter().all(|part| part.error_code == 0), "{answer:?}");
    };
    plain(&mut client, &[(0, 1)]);
    first.commit(&group, &topic, &[(0, 2), (1, 2)]);
    plain(&mut client, &[(0, 3)]);
    second.commit(&group, &topic, &[(1, 4), (2, 4)]);
    assert_eq!(fetch(&mut client, &group, &topic, false), [(3, 0), NONE, NONE]);
    second.end(5, true);
    let at_last = [(3, 0), (4, 0), (4, 0)];
    let committed =
        wait_for(LIMIT, || (fetch(&mut client, &group, &topic, false) == at_last).then_some(()));
    assert!(committed.is_some());
    assert_eq!(fetch(&mut client, &group, &topic, true), [UNSTABLE, UNSTABLE, (4, 0)]);
    first.end(5, true);
    assert_eq!(settled(&mut client, &group, &topic), at_last);
}

#[test]
fn what_cannot_be_committed() {
    let group = unique("to-refused");
    let mut client = connect();
    wait_for_coordinator(&mut client, &group);
    let topic = Topic::new(&mut client, "to-refused");
    let mut producer = Producer::new(connect());
    producer.commit(&group, &topic, &[(2, 1)]);
    for version in 0..=ADDS {
        let good = producer.request(&group, NOBODY, topic.offsets(&[(0, 1)]));
        let mut code = |change: &dyn Fn(&mut TxnOffsetCommitRequest)| {
            let mut request = good.clone();
            change(&mut request);
            producer.send(version, &request)
        };
        assert_eq!(code(&|_| {}), [(0, 0)], "version {version}");
        assert_eq!(code(&|r| r.producer_epoch += 1), [(0, 47)], "version {version}");
        assert_eq!(code(&|r| r.producer_epoch = -1), [(0, 47)], "version {version}");
        assert_eq!(code(&|r| r.producer_id = i64::MAX), [(0, 49)], "version {version}");
        assert_eq!(code(&|r| r.group_id = text("")), [(0, 24)], "version {version}");
        assert!(code(&|r| r.topics.0.clear()).is_empty(), "version {version}");
        // Nobody is asked where no partition exists.
        let nowhere = |r: &mut TxnOffsetCommitRequest| {
            r.topics.0[0].partitions[0].partition_index = 9;
            r.producer_epoch += 1;
        };
        assert_eq!(code(&nowhere), [(9, 3)], "version {version}");
        let long = |r: &mut TxnOffsetCommitRequest| {
            let mut other = r.topics.0[0].partitions[0].clone();
            other.partition_index = 1;
            other.committed_metadata = Some(text(&"x".repeat(4_097)));
            r.topics.0[0].partitions.push(other);
        };
        assert_eq!(code(&long), [(0, 0), (1, 12)], "version {version}");
    }
    let mut by_id = producer.request(&group, NOBODY, topic.offsets(&[(0, 5), (9, 5)]));
    let mut unknown = by_id.topics.0[0].clone();
    unknown.topic_id = Uuid::from_u128(77);
    unknown.partitions.truncate(1);
    by_id.topics.0.push(unknown);
    assert_eq!(producer.send(BY_ID, &by_id), [(0, 0), (0, 100), (9, 3)]);

    // O80: whoever comes after it fences it, and its offsets are gone.
    let old = producer.request(&group, NOBODY, topic.offsets(&[(0, 1)]));
    producer.begin_anew();
    for version in 0..=ADDS {
        assert_eq!(producer.send(version, &old), [(0, 47)], "version {version}");
    }
    assert_eq!(settled(&mut client, &group, &topic), [NONE; 3]);
}

/// The codes of a commit for someone in versions 3, 5 and 6.
fn told(producer: &mut Producer, group: &str, topic: &Topic, who: Who<'_>) -> [i16; 3] {
    [3, ADDS, BY_ID].map(|version| {
        let request = producer.request(group, who, topic.offsets(&[(0, 1)]));
        producer.send(version, &request)[0].1
    })
}

#[test]
fn members_of_classic_groups_are_fenced_and_producers_without_one_are_not() {
    let (group, elsewhere) = (unique("to-classic"), unique("to-elsewhere"));
    let mut members = [Member::new(connect(), &group).named("i")];
    let topic = Topic::new(&mut members[0].client, "to-classic");
    let mut producer = Producer::new(connect());
    for group in [&group, &elsewhere] {
        wait_for_coordinator(&mut producer.client, group);
        producer.commit(group, &topic, &[(2, 1)]);
    }
    let mut ask = |group: &str, who| told(&mut producer, group, &topic, who);
    // Version 3 hears first that the partition of this group is not in the transaction.
    assert_eq!(ask(&unique("to-none"), (0, "m", None))[1..], [22, 69], "no group");
    assert_eq!(ask(&elsewhere, (-1, "m", Some("i"))), [0; 3], "an empty group");
    assert_eq!(ask(&elsewhere, (0, "m", None)), [25; 3]);

    // Also while its assignment is awaited, when an OffsetCommit is refused.
    members[0].join();
    let (generation, id) = (members[0].generation, members[0].id.clone());
    for is_stable in [false, true] {
        if is_stable {
            assert_eq!(members[0].sync(&[]).error_code, 0);
        }
        assert_eq!(ask(&group, NOBODY), [0; 3]);
        assert_eq!(ask(&group, (generation, &id, Some("i"))), [0; 3]);
        assert_eq!(ask(&group, (generation, &id, None)), [0; 3]);
        assert_eq!(ask(&group, (generation - 1, &id, None)), [22; 3]);
        assert_eq!(ask(&group, (generation + 1, &id, None)), [22; 3]);
        assert_eq!(ask(&group, (-1, &id, None)), [22; 3]);
        assert_eq!(ask(&group, (generation, "", None)), [25; 3]);
        assert_eq!(ask(&group, (generation, "other", None)), [25; 3]);
        assert_eq!(ask(&group, (generation, &id, Some("j"))), [25; 3]);
        assert_eq!(ask(&group, (generation, "other", Some("i"))), [82; 3]);
        assert_eq!(ask(&group, (-1, "", Some("i"))), [82; 3]);
    }
    producer.end(5, false);
}

#[test]
fn members_of_newer_groups_are_fenced_by_their_epochs() {
    let (group, sharing) = (unique("to-consumer"), unique("to-share"));
    let mut client = connect();
    wait_for_coordinator(&mut client, &group);
    wait_for_coordinator(&mut client, &sharing);
    let topic = Topic::new(&mut client, "to-consumer");
    let beat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(&group)))
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name(&topic.name)]))
        .with_topic_partitions(Some(Vec::new()));
    let joined = client.call(1, &beat);
    assert_eq!(joined.error_code, 0, "{joined:?}");
    let epoch = joined.member_epoch;
    let beat = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text(&sharing)))
        .with_member_id(text(&Uuid::new_v4().to_string()))
        .with_subscribed_topic_names(Some(vec![topic_name(&topic.name)]));
    assert_eq!(client.call(1, &beat).error_code, 0);

    let mut producer = Producer::new(connect());
    producer.add(&group);
    producer.add(&sharing);
    let mut ask = |group: &str, who| told(&mut producer, group, &topic, who);
    assert_eq!(ask(&group, NOBODY), [0; 3]);
    assert_eq!(ask(&group, (epoch, "m", None)), [0; 3]);
    assert_eq!(ask(&group, (epoch + 1, "m", None)), [22, 22, 113]);
    assert_eq!(ask(&group, (-1, "m", None)), [22, 22, 113]);
    assert_eq!(ask(&group, (epoch, "other", None)), [25; 3]);
    assert_eq!(ask(&group, (-1, "", Some("i"))), [25; 3]);
    assert_eq!(ask(&sharing, NOBODY), [69; 3], "what it has read is kept elsewhere");
    producer.end(5, false);
}

#[test]
fn what_is_taken_away_while_its_transaction_is_open_stays_away() {
    let (deleted, emptied) = (unique("to-deleted"), unique("to-emptied"));
    let mut client = connect();
    let topic = Topic::new(&mut client, "to-deleted");
    let mut producer = Producer::new(connect());
    for group in [&deleted, &emptied] {
        wait_for_coordinator(&mut client, group);
        producer.commit(group, &topic, &[(0, 5), (1, 5)]);
    }
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(&deleted))]);
    assert_eq!(client.call(2, &delete).results[0].error_code, 0);
    assert_eq!(describe(&mut client, &deleted).0, "Dead");
    assert_eq!(fetch(&mut client, &deleted, &topic, true), [NONE; 3]);
    let partition = OffsetDeleteRequestPartition::default().with_partition_index(0);
    let partitions = OffsetDeleteRequestTopic::default()
        .with_name(topic_name(&topic.name))
        .with_partitions(vec![partition]);
    let delete = OffsetDeleteRequest::default()
        .with_group_id(GroupId(text(&emptied)))
        .with_topics(vec![partitions]);
    assert_eq!(client.call(0, &delete).error_code, 0);
    assert_eq!(fetch(&mut client, &emptied, &topic, true), [NONE, UNSTABLE, NONE]);

    // A group that is there again has what was written since.
    producer.commit(&deleted, &topic, &[(2, 6)]);
    producer.end(5, true);
    assert_eq!(settled(&mut client, &emptied, &topic), [NONE, (5, 0), NONE]);
    assert_eq!(settled(&mut client, &deleted, &topic), [NONE, NONE, (6, 0)]);
}

#[test]
fn a_restart_leaves_transactions_open_and_no_check_takes_their_groups() {
    let mut broker = Broker::start(&[("offsets.retention.check.interval.ms", "100")]);
    let mut client = broker.connect();
    let topic = Topic::new(&mut client, "to-restart");
    let (kept, given_up, passing) = ("to-kept", "to-given-up", "to-passing");
    let (mut one, mut two) = (Producer::new(broker.connect()), Producer::new(broker.connect()));
    for group in [kept, given_up, passing] {
        wait_for_coordinator(&mut client, group);
    }
    one.commit(kept, &topic, &[(0, 5)]);
    two.commit(given_up, &topic, &[(0, 5)]);
    broker.kill();
    broker.start_again();
    let mut client = broker.connect();
    (one.client, two.client) = (broker.connect(), broker.connect());
    for group in [kept, given_up, passing] {
        wait_for_coordinator(&mut client, group);
    }
    for group in [kept, given_up] {
        assert_eq!(fetch(&mut client, group, &topic, true), [UNSTABLE, NONE, NONE]);
    }
    // A group that is looked at later than these, and goes.
    let mut third = Producer::new(broker.connect());
    third.commit(passing, &topic, &[(0, 5)]);
    third.end(5, false);
    await_state(&mut client, passing, "Dead", 0);
    assert_eq!(describe(&mut client, kept).0, "Empty");
    one.commit(kept, &topic, &[(1, 6)]);
    one.end(5, true);
    two.end(5, false);
    assert_eq!(settled(&mut client, kept, &topic), [(5, 0), (6, 0), NONE]);
    assert_eq!(settled(&mut client, given_up, &topic), [NONE; 3]);
}
