//! Fills log directories with every kind of state, in sealed and active segments.

use std::fs;

use anyhow::{Context, Result};
use integration::harness::{Broker, Cluster, eventually, retry_write};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::text;
use integration::wire::router::{Router, success};
use integration::wire::set_topic_config;
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::InitializeShareGroupStateRequest;
use kafka_protocol::messages::initialize_share_group_state_request::{
    InitializeStateData, PartitionData,
};
use protocol_compat::ids::{Uuid, to_base64};

use super::support::{ALL, configure, lead, metadata_files, produce, until, values, write};

pub(crate) const EVENTS: &str = "events";
pub(crate) const COMPACTED: &str = "compacted";
const INTERNAL: [&str; 3] = ["__consumer_offsets", "__transaction_state", "__share_group_state"];
/// Each round has its own group, share group and transactional id, so that no coordinator record
/// supersedes an earlier round's.
pub(crate) const ROUNDS: i64 = 6;
const DELETED_RECORDS: i64 = 2;

/// Nothing expires, and every batch is indexed.
pub(crate) const SETTINGS: &[(&str, &str)] = &[
    ("log.retention.ms", "-1"),
    ("offsets.retention.minutes", "2147483647"),
    ("log.index.interval.bytes", "1"),
    ("log.cleaner.backoff.ms", "200"),
    ("log.cleaner.min.cleanable.ratio", "0.01"),
    ("replica.high.watermark.checkpoint.interval.ms", "1000"),
];

/// How the nodes stop.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    Clean,
    Crash,
}

impl Stop {
    pub(crate) fn apply(self, cluster: &mut Cluster) {
        match self {
            Self::Clean => cluster.nodes.iter_mut().for_each(Broker::stop),
            Self::Crash => cluster.crash(),
        }
    }
}

pub(crate) fn share_key(round: i64, topic: Uuid) -> String {
    format!("share-{round}:{}:0", to_base64(topic))
}

/// Starts the cluster and fills it. Node 1 leads everything afterwards.
pub(crate) fn populate(cluster: &mut Cluster) -> Result<()> {
    let metadata_log = |cluster: &Cluster, roll_ms, snapshot_bytes| {
        let snapshots = ("metadata.log.max.record.bytes.between.snapshots", snapshot_bytes);
        configure(cluster, &[("metadata.log.segment.ms", roll_ms), snapshots]);
    };
    metadata_log(cluster, "200", "1000");
    cluster.start_all();
    let (router, replicas) = (cluster.router(), &ALL[..cluster.nodes.len()]);
    let small = ("internal.segment.bytes", "1024");
    let id = router.create(EVENTS, &[replicas], &[small])?;
    router.create(COMPACTED, &[replicas], &[small, ("cleanup.policy", "compact")])?;
    // Node 1 must know the internal topics before it can be asked to lead them.
    let first = Router::new(vec![cluster.node(1).address()]);
    for key_type in 0..3 {
        eventually(|| first.coordinator(key_type, &share_key(0, id)))?;
    }
    let mut router = lead(cluster, 1)?;
    for topic in INTERNAL {
        set_topic_config(&mut router.any()?, topic, "internal.segment.bytes", "400");
    }
    let mut expected = Vec::new();
    for round in 0..ROUNDS {
        if round == ROUNDS - 1 {
            // The last round has a new leader epoch, and stays in the active segments.
            for topic in [EVENTS, INTERNAL[0]] {
                set_topic_config(&mut router.any()?, topic, "internal.segment.bytes", "100000");
            }
            until("a compaction", || {
                Ok(cluster.nodes.iter().all(|it| it.cleaned_to(COMPACTED) > Some(0)))
            })?;
            until("a sealed metadata segment", || {
                Ok(metadata_files(cluster.node(1), ".log").len() > 1)
            })?;
            Stop::Clean.apply(cluster);
            metadata_log(cluster, "604800000", "20971520");
            cluster.start_all();
            router = lead(cluster, 1)?;
        }
        expected.extend(write_round(&router, round, id)?);
    }
    assert_eq!(router.any()?.delete_records(EVENTS, 0, DELETED_RECORDS), (0, DELETED_RECORDS));
    assert_eq!(values(&router, EVENTS, 0)?, expected[DELETED_RECORDS as usize..]);
    // No snapshot contains this topic.
    router.create("empty", &[replicas], &[])?;
    cluster.await_healthy()?;
    await_checkpoints(cluster, &router)
}

/// Returns the values that a read_committed consumer gets from [`EVENTS`].
fn write_round(router: &Router, round: i64, topic_id: Uuid) -> Result<Vec<String>> {
    let mut visible = write(router, EVENTS, 0, &format!("plain-{round}"), 3)?;
    let group = format!("group-{round}");
    retry_write(|| router.commit(&group, EVENTS, round))?;
    let client = &mut router.any()?;
    let mut producer =
        Transactional::named(client, &format!("txn-{round}"), Generation::Second, 60_000);
    for commits in [true, false] {
        let value = format!("{}-{round}", if commits { "committed" } else { "aborted" });
        producer.write(client, EVENTS, 0, &value);
        let request = producer.offset_commit(&group, EVENTS, if commits { 10 + round } else { 99 });
        success("TxnOffsetCommit", client.call(5, &request).topics[0].partitions[0].error_code)?;
        producer.end(client, commits);
        visible.extend(commits.then_some(value));
    }
    assert_eq!(router.committed(&group)?, Some(10 + round));
    for key in ["a", "b", "c", &format!("once-{round}")] {
        let record = Record::keyed(key, &format!("value-{round}")).at(now_ms());
        produce(router, COMPACTED, 0, &Batch::of(vec![record]).bytes())?;
    }
    let topic = InitializeStateData::default()
        .with_topic_id(topic_id)
        .with_partitions(vec![PartitionData::default().with_start_offset(10 + round)]);
    let request = InitializeShareGroupStateRequest::default()
        .with_group_id(text(&format!("share-{round}")))
        .with_topics(vec![topic]);
    retry_write(|| {
        let response = client.try_call(0, &request)?;
        success("InitializeShareGroupState", response.results[0].partitions[0].error_code)
    })?;
    Ok(visible)
}

/// Waits until the high watermark checkpoints cover all records. After a crash, a single node
/// cannot tell a tail that was lost above the checkpoint from a write that never finished.
fn await_checkpoints(cluster: &Cluster, router: &Router) -> Result<()> {
    for topic in [EVENTS, COMPACTED].into_iter().chain(INTERNAL) {
        for node in &cluster.nodes {
            eventually(|| {
                let entry =
                    format!("{topic} 0 {}\n", router.leader(topic, 0)?.try_offset(topic, 0, -1)?);
                let text = fs::read_to_string(node.data().join("replication-offset-checkpoint"))?;
                text.find(&entry).context(entry)
            })?;
        }
    }
    Ok(())
}
