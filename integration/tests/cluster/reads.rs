//! Fetch, ListOffsets and DeleteRecords while a replica is outside the ISR, and after an election.

use std::time::Duration;

use integration::harness::{Cluster, Kind, wait_for};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, TRANSACTIONAL, now_ms, read};
use integration::wire::requests::{fetch_request, produce_request, text, topic_name};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    DeleteRecordsRequest, FindCoordinatorRequest, IncrementalAlterConfigsRequest,
    ShareFetchRequest, ShareGroupHeartbeatRequest, TransactionalId,
};
use protocol_compat::ErrorCode;

use super::replicas::{CLOSEST, set_config};

const LIMIT: Duration = Duration::from_secs(60);

/// Two nodes, and a topic with these replicas whose first one leads.
fn start(settings: &[(&str, &str)], replicas: &[i32]) -> (Cluster, String) {
    let mut cluster = Cluster::start_pair(Kind::Kelda, Kind::Kelda, settings);
    let topic = cluster.create_topic("reads", 1, &[("min.insync.replicas", "2")]);
    cluster.reassign(&topic, replicas);
    cluster.elect_preferred(&topic);
    (cluster, topic)
}

/// The error code of a DeleteRecords request that does not wait long for followers.
fn delete_briefly(client: &mut Client, topic: &str, offset: i64) -> i16 {
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(offset)]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(50);
    client.call(2, &request).topics[0].partitions[0].error_code
}

/// The first offset that a new share group acquires from the beginning of a topic.
fn first_shared_offset(client: &mut Client, topic: &str) -> Option<i64> {
    const GROUP_RESOURCE: i8 = 32;
    let (group, member) = (text("jobs"), text("member"));
    let earliest = AlterableConfig::default()
        .with_name(text("share.auto.offset.reset"))
        .with_value(Some(text("earliest")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(GROUP_RESOURCE)
        .with_resource_name(group.clone())
        .with_configs(vec![earliest]);
    let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(client.call(1, &alter).responses[0].error_code, 0);
    let find = FindCoordinatorRequest::default().with_key(group.clone());
    let join = ShareGroupHeartbeatRequest::default()
        .with_group_id(group.clone().into())
        .with_member_id(member.clone())
        .with_subscribed_topic_names(Some(vec![topic_name(topic)]));
    wait_for(LIMIT, || {
        client.call(3, &find);
        let topic_id = client.call(1, &join).assignment?.topic_partitions.first()?.topic_id;
        let partitions = vec![FetchPartition::default()];
        let fetch = ShareFetchRequest::default()
            .with_group_id(Some(group.clone().into()))
            .with_member_id(Some(member.clone()))
            .with_max_records(10)
            .with_batch_size(10)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(topic_id).with_partitions(partitions),
            ]);
        let response = client.call(1, &fetch);
        Some(response.responses.first()?.partitions.first()?.acquired_records.first()?.first_offset)
    })
}

#[test]
fn an_outdated_high_watermark_fails_only_the_requests_that_reach_it() {
    let single =
        ["offsets.topic.replication.factor", "share.coordinator.state.topic.replication.factor"];
    let (mut cluster, topic) = start(&single.map(|name| (name, "1")), &[1, 2]);
    cluster.write(&topic, "a");
    cluster.write(&topic, "b");
    cluster.node(2).stop();
    assert!(cluster.partition(&topic, 0, |it| it.isr_nodes.len() == 1).is_some());
    let later = now_ms() + 1_000;
    let uncommitted = Batch::of(vec![Record::value("c").at(later)]).bytes();
    let produced = cluster.node(1).connect().try_produce(9, &topic, 0, 1, uncommitted);
    assert_eq!(produced.expect("a response").error_code, 0);
    cluster.node(1).stop();
    cluster.node(1).start_again();
    let client = &mut cluster.node(1).connect();
    let has_committed = || (client.fetch(&topic, 0, 0).high_watermark == 2).then_some(());
    assert!(wait_for(LIMIT, has_committed).is_some());

    let found = client.list_offset(7, &topic, 0, 0);
    assert_eq!((found.error_code, found.offset), (0, 0));
    let unavailable = ErrorCode::OffsetNotAvailable.code();
    let (latest, max_timestamp) = (-1, -3);
    for timestamp in [later, later + 1, latest, max_timestamp] {
        let code = client.list_offset(7, &topic, 0, timestamp).error_code;
        assert_eq!(code, unavailable, "timestamp {timestamp}");
    }

    assert_eq!(first_shared_offset(client, &topic), Some(0));

    for offset in [latest, 3] {
        assert_eq!(delete_briefly(client, &topic, offset), unavailable, "offset {offset}");
    }
    assert_eq!(delete_briefly(client, &topic, 1), ErrorCode::RequestTimedOut.code());
    assert_eq!(client.list_offset(7, &topic, 0, -2).offset, 1, "the leader has deleted");
}

/// Node 2 has only the first of three batches, which opens a transaction. A throttle keeps it there.
fn with_lagging_follower() -> (Cluster, String) {
    let unverified = ("transaction.partition.verification.enable", "false");
    let (mut cluster, topic) = start(&[CLOSEST, unverified], &[1]);
    let value = "x".repeat(900_000);
    let batch = Batch::of(vec![Record::value(&value).at(now_ms())]).from_producer(7, 0, 0);
    let batch = Batch { attributes: TRANSACTIONAL, ..batch }.bytes();
    let request = produce_request(&topic, 0, -1, batch)
        .with_transactional_id(Some(TransactionalId(text("open"))));
    let response = cluster.node(1).connect().call(9, &request);
    assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    cluster.write(&topic, &value);
    cluster.write(&topic, &value);
    set_config(&mut cluster, "follower.replication.throttled.rate", "1000");
    cluster.alter(&topic, "follower.replication.throttled.replicas", "*");
    cluster.reassign(&topic, &[1, 2]);
    let mut follower = cluster.node(2).connect();
    let has_first = || (follower.fetch(&topic, 0, 0).high_watermark == 1).then_some(());
    assert!(wait_for(LIMIT, has_first).is_some());
    (cluster, topic)
}

#[test]
fn a_follower_outside_the_isr_sends_a_consumer_at_its_end_to_the_leader() {
    let (mut cluster, topic) = with_lagging_follower();
    let mut follower = cluster.node(2).connect();
    let mut fetch = |rack: &str, isolation_level, offset| {
        let request = fetch_request(&topic, 0, offset)
            .with_max_wait_ms(i32::MAX)
            .with_rack_id(text(rack))
            .with_isolation_level(isolation_level);
        let it = follower.call(12, &request).responses.remove(0).partitions.remove(0);
        (it.error_code, it.preferred_read_replica.0, read(&it.records.unwrap_or_default()).1.len())
    };
    assert_eq!(fetch("rack-2", 0, 0), (0, -1, 1), "it serves the records that it has");
    assert_eq!(fetch("rack-2", 0, 1), (0, 1, 0));
    assert_eq!(fetch("rack-2", 0, 3), (0, 1, 0), "an offset that only the leader has");
    assert_eq!(fetch("rack-2", 1, 0), (0, 1, 0), "read_committed ends at the open transaction");
    assert_eq!(fetch("", 0, 1), (ErrorCode::NotLeaderOrFollower.code(), -1, 0));
}

#[test]
fn delete_records_waits_for_a_live_replica_outside_the_isr() {
    let (mut cluster, topic) = with_lagging_follower();
    cluster.alter(&topic, "min.insync.replicas", "1");
    let leader = &mut cluster.node(1).connect();
    assert_eq!(delete_briefly(leader, &topic, 1), ErrorCode::RequestTimedOut.code());
    set_config(&mut cluster, "follower.replication.throttled.rate", "1000000000");
    assert_eq!(leader.delete_records(&topic, 0, 1), (0, 1));
    let code = cluster.node(2).connect().fetch(&topic, 0, 0).error_code;
    assert_eq!(code, ErrorCode::OffsetOutOfRange.code());
    cluster.node(2).stop();
    assert_eq!(leader.delete_records(&topic, 0, 2), (0, 2), "a stopped replica does not count");
}

/// kafka-python sends the epoch of its position in each Fetch request.
#[test]
fn a_consumer_continues_at_a_leader_that_never_had_its_last_epoch() {
    let (mut cluster, topic) = start(&[], &[1]);
    cluster.write(&topic, "read");
    let epoch = cluster.node(1).connect().list_offset(7, &topic, 0, -2).leader_epoch;
    assert_eq!(cluster.node(1).connect().delete_records(&topic, 0, 1), (0, 1));
    cluster.reassign(&topic, &[2]);
    cluster.write(&topic, "unread");
    let mut leader = cluster.node(2).connect();
    assert_eq!(leader.fetch_after(&topic, epoch, 1), (-1, 1));
    assert_eq!(leader.fetch_after(&topic, epoch, 2), (1, 0), "the epoch has ended earlier");
}
