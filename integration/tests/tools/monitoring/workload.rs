//! A known workload with every group type, on partitions that most coordinators do not host.

use std::sync::LazyLock;

use anyhow::Result;
use integration::harness::{Cluster, eventually, retry_write};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{text, topic_name};
use integration::wire::router::{Router, success};
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages as m;
use protocol_compat::codec::streams::{StreamsGroupHeartbeatRequest, Subtopology, Topology};
use protocol_compat::ids::Uuid;

pub(super) const TOPIC: &str = "orders";
const REPLICAS: [&[i32]; 6] = [&[1], &[2], &[3], &[1, 2, 3], &[2, 3], &[3, 1]];
const RECORDS: i64 = 10;
/// A group id with every character that the exposition format escapes.
pub(super) const ODD_GROUP: &str = "a\"b\\c\nd\x1b";
/// The first three ids have three different coordinators.
const GROUPS: [&str; 7] = ["g0", "g1", "g2", "classic", "consumer", "streams", ODD_GROUP];
/// Group `g` commits offset `g` in 6 partitions. The share group starts at 2 and accepts 3 records.
pub(super) const TOTAL_LAG: i64 = 6 * (10 + 9 + 8 + 7 + 6 + 5 + 4) + 6 * 8 - 3;

pub(super) struct Workload {
    /// The size of each batch, which has one record.
    pub(super) batch_bytes: f64,
    /// Keeps the share session open.
    _share_consumer: Client,
}

/// Each record has a different timestamp.
pub(super) fn timestamp(partition: i32, offset: i64) -> i64 {
    static START: LazyLock<i64> = LazyLock::new(now_ms);
    *START - (i64::from(partition + 1) * RECORDS - offset) * 100_000
}

pub(super) fn run(cluster: &Cluster) -> Result<Workload> {
    let router = Router::new(cluster.nodes.iter().map(|node| node.address()).collect());
    let quotas = "producer_byte_rate=1000000000,consumer_byte_rate=1000000000,\
                  request_percentage=10000,controller_mutation_rate=10000";
    let configs = format!("kafka-configs --bootstrap-server {}", cluster.nodes[0].address());
    let alter = "--alter --entity-type clients --entity-default --add-config";
    crate::tools::input::run(&format!("{configs} {alter} {quotas}"), b"")?;
    // CreateTopics requires one replication factor for all partitions.
    let id = router.create(TOPIC, &REPLICAS.map(|replicas| &replicas[..1]), &[])?;
    for (partition, replicas) in (0..).zip(REPLICAS) {
        retry_write(|| router.reassign(TOPIC, partition, replicas))?;
    }
    eventually(|| router.all_in_sync())?;
    router.create("open", &[&[1, 2, 3]], &[])?;
    let leader = |topic, partition| {
        eventually(|| {
            let mut leader = router.leader(topic, partition)?;
            leader.try_offset(topic, partition, -1).map(|_| leader)
        })
    };
    let batch = |time| Batch::of(vec![Record::value("v").at(time)]).bytes();
    for partition in 0..6 {
        let mut leader = leader(TOPIC, partition)?;
        for offset in 0..RECORDS {
            let response = leader.produce(TOPIC, partition, batch(timestamp(partition, offset)));
            success("Produce", response.error_code)?;
        }
        success("Fetch", leader.fetch(TOPIC, partition, 0).error_code)?;
        assert_eq!(leader.fetch(TOPIC, partition, 99).error_code, 1);
    }
    for (offset, group) in (0..).zip(GROUPS) {
        retry_write(|| commit(&mut router.coordinator(0, group)?, group, offset))?;
    }
    retry_write(|| router.commit("g0", "open", -1))?;
    join_classic(&mut router.coordinator(0, "classic")?, "classic")?;
    join_consumer_and_streams(&router)?;
    let share_consumer = consume_shared(&router, id)?;
    // Only g0 has not consumed this record.
    assert_eq!(leader(TOPIC, 3)?.delete_records(TOPIC, 3, 1), (0, 1));
    let mut coordinator = eventually(|| router.coordinator(1, "txn"))?;
    let mut producer = Transactional::named(&mut coordinator, "txn", Generation::Second, 900_000);
    producer.write(&mut leader("open", 0)?, "open", 0, "v");
    Ok(Workload { batch_bytes: batch(0).len() as f64, _share_consumer: share_consumer })
}

fn commit(coordinator: &mut Client, group: &str, offset: i64) -> Result<()> {
    use m::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(TOPIC))
        .with_partitions((0..6).map(|it| partition.clone().with_partition_index(it)).collect());
    let request = m::OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_topics(vec![topic]);
    success("OffsetCommit", coordinator.try_call(7, &request)?.topics[0].partitions[0].error_code)
}

/// Joins a classic group as its only member.
pub(crate) fn join_classic(coordinator: &mut Client, group: &str) -> Result<()> {
    let protocol =
        m::join_group_request::JoinGroupRequestProtocol::default().with_name(text("range"));
    let join = m::JoinGroupRequest::default()
        .with_group_id(text(group).into())
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    let joined = coordinator.try_call(3, &join)?;
    success("JoinGroup", joined.error_code)?;
    let sync = m::SyncGroupRequest::default()
        .with_group_id(join.group_id)
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id);
    success("SyncGroup", coordinator.try_call(3, &sync)?.error_code)
}

fn join_consumer_and_streams(router: &Router) -> Result<()> {
    let join = m::ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text("consumer").into())
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]))
        .with_topic_partitions(Some(Vec::new()));
    success(
        "ConsumerGroupHeartbeat",
        router.coordinator(0, "consumer")?.call(1, &join).error_code,
    )?;
    let subtopology = Subtopology {
        subtopology_id: text("0"),
        source_topics: vec![text(TOPIC)],
        ..Subtopology::default()
    };
    let join = StreamsGroupHeartbeatRequest {
        group_id: text("streams"),
        member_id: text("m"),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some(text("p")),
        ..StreamsGroupHeartbeatRequest::default()
    };
    success("StreamsGroupHeartbeat", router.coordinator(0, "streams")?.call(0, &join).error_code)
}

/// Starts a share group at offset 2, and accepts offsets 5 to 7 of partition 0.
fn consume_shared(router: &Router, id: Uuid) -> Result<Client> {
    use m::alter_share_group_offsets_request as alter;
    use m::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
    let partition = alter::AlterShareGroupOffsetsRequestPartition::default().with_start_offset(2);
    let topic = alter::AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(topic_name(TOPIC))
        .with_partitions((0..6).map(|it| partition.clone().with_partition_index(it)).collect());
    let request = m::AlterShareGroupOffsetsRequest::default()
        .with_group_id(text("share").into())
        .with_topics(vec![topic]);
    retry_write(|| {
        let response = router.coordinator(0, "share")?.try_call(0, &request)?;
        success("AlterShareGroupOffsets", response.error_code)?;
        let mut partitions = response.responses[0].partitions.iter();
        partitions.try_for_each(|it| success("AlterShareGroupOffsets", it.error_code))
    })?;
    let accept = AcknowledgementBatch::default()
        .with_first_offset(5)
        .with_last_offset(7)
        .with_acknowledge_types(vec![1]);
    let mut leader = router.leader(TOPIC, 0)?;
    for (epoch, acknowledgements) in [(0, Vec::new()), (1, vec![accept])] {
        let partition = FetchPartition::default().with_acknowledgement_batches(acknowledgements);
        let request = m::ShareFetchRequest::default()
            .with_group_id(Some(text("share").into()))
            .with_member_id(Some(text("m")))
            .with_share_session_epoch(epoch)
            .with_max_wait_ms(if epoch == 0 { 10_000 } else { 0 })
            .with_min_bytes(1)
            .with_max_records(500)
            .with_batch_size(500)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(id).with_partitions(vec![partition]),
            ]);
        success("ShareFetch", leader.try_call(1, &request)?.error_code)?;
    }
    Ok(leader)
}
