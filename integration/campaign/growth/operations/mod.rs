//! The rows of the matrix. Each operation prepares its clients, measures, and checks its responses.

mod admin;
mod coordinated;
pub(crate) mod records;
mod share;

use anyhow::Result;

use crate::growth::counts::Counts;
use crate::growth::rig::Rig;
use crate::growth::sampler::Sampler;

/// The row of a second without requests.
pub(crate) const IDLE: &str = "idle";

pub(crate) type Measure = fn(&mut Rig, &mut Sampler) -> Result<Counts>;

pub(crate) struct Operation {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) measure: Measure,
}

const fn row(name: &'static str, title: &'static str, measure: Measure) -> Operation {
    Operation { name, title, measure }
}

pub(crate) const OPERATIONS: &[Operation] = &[
    row("produce", "one record to one replica", records::produce),
    row("replicate", "one record to three replicas", records::replicate),
    row("replicate-64", "a record to each of 64 replicated partitions", records::replicate_wide),
    row("fetch-tail", "one record produced, and fetched through a session", records::fetch_tail),
    row("fetch-old", "one old batch, `read_committed`", records::fetch_old),
    row("offset-latest", "ListOffsets for the end", records::offset_latest),
    row("offset-by-time", "ListOffsets for an old timestamp", records::offset_by_time),
    row("share-fetch", "one record produced, acquired and acknowledged", share::fetch),
    row("transaction", "one record in a committed transaction", coordinated::transaction),
    row("roll", "one record that starts a segment", records::roll),
    row("commit", "OffsetCommit by a member", coordinated::commit),
    row("committed", "OffsetFetch", coordinated::committed),
    row("heartbeat", "Heartbeat in a classic group", coordinated::heartbeat),
    row("rebalance", "a classic rebalance, for each member", coordinated::rebalance),
    row("consumer-heartbeat", "ConsumerGroupHeartbeat", coordinated::consumer_heartbeat),
    row("consumer-join", "a member joins and leaves a consumer group", coordinated::consumer_churn),
    row("metadata", "Metadata for one topic", admin::metadata),
    row(
        "describe-page",
        "one page of DescribeTopicPartitions for all topics",
        admin::describe_page,
    ),
    row("log-dirs", "DescribeLogDirs for one partition", admin::log_dirs),
    row("reassignments", "ListPartitionReassignments without a filter", admin::reassignments),
    row("connect", "a connection with ApiVersions and Metadata", admin::connect),
    row("readyz", "`GET /readyz`", admin::readyz),
    row("create-delete", "a topic is created and deleted", admin::create_and_delete),
    row("topic-config", "a topic config changes", admin::topic_config),
    row("broker-config", "a default of all brokers and topics changes", admin::broker_config),
];
