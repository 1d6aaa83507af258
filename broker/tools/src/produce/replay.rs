//! `kelda produce --json`: what becomes of each exported record, and what may surprise the user.

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kelda_client::CliError;
use kelda_client::admin::{Cluster, Resource};
use kelda_client::client::text;
use kelda_client::connect::Connect;
use kelda_client::producer::{Header, Record};
use protocol_compat::hashing::partition_for_key;

use super::encode::Encoder;
use super::{Produce, export};

pub(super) struct Replay<'a> {
    options: &'a Produce,
    headers: &'a [Header],
    encoders: &'a [Encoder; 2],
    /// `None` while the topic does not exist.
    pub(super) partition_count: Option<i32>,
    oldest_ms: Option<i64>,
    /// The highest partition that a record keeps.
    last_partition: i32,
    /// Whether a record keeps another partition than its key selects in Java, and in librdkafka.
    has_misplaced_key: [bool; 2],
    has_warned: bool,
}

impl<'a> Replay<'a> {
    pub(super) fn new(
        options: &'a Produce,
        headers: &'a [Header],
        encoders: &'a [Encoder; 2],
    ) -> Self {
        Self {
            options,
            headers,
            encoders,
            partition_count: None,
            oldest_ms: None,
            last_partition: 0,
            has_misplaced_key: [false; 2],
            has_warned: false,
        }
    }

    pub(super) fn parse(&mut self, line: &[u8]) -> Result<Option<Record>, String> {
        if line.trim_ascii().is_empty() {
            return Ok(None);
        }
        let (options, mut record) = (self.options, export::parse(line, self.encoders)?);
        record.line.headers.extend_from_slice(self.headers);
        let partition =
            record.partition.filter(|_| !options.repartition && options.partition.is_none());
        if let Some((partition, count)) = partition.zip(self.partition_count) {
            if !(0..count).contains(&partition) {
                return Err(format!(
                    "topic {} has no partition {partition}; add partitions, or pass --repartition",
                    options.topic
                ));
            }
            if let Some(key) = &record.line.key {
                self.has_misplaced_key[0] |= partition_for_key(key, count) != Some(partition);
                self.has_misplaced_key[1] |=
                    librdkafka_partition(key, count) != i64::from(partition);
            }
        }
        self.last_partition = self.last_partition.max(partition.unwrap_or_default());
        let timestamp = record.timestamp.filter(|_| !options.new_timestamps);
        self.oldest_ms = timestamp.filter(|it| *it >= 0).into_iter().chain(self.oldest_ms).min();
        Ok(Some(record.line.at(partition, timestamp)))
    }

    /// Fails if the brokers would create the missing topic with too few partitions for the records
    /// that were parsed so far.
    pub(super) fn check_new_topic(&self, cluster: &mut Cluster) -> Result<(), CliError> {
        let (topic, needed) = (&self.options.topic, self.last_partition.saturating_add(1));
        match (needed > 1).then(|| default_partitions_max(cluster, topic)).flatten() {
            Some(count) if count < needed => Err(CliError::Failed(format!(
                "topic {topic} does not exist, and would get no partition {}; run `kelda topic \
                 create {topic} -p {needed}`, or pass --repartition",
                self.last_partition
            ))),
            _ => Ok(()),
        }
    }

    /// Prints the warnings about the records that were parsed so far, once.
    pub(super) fn warn(&mut self, connect: &Connect) {
        if std::mem::replace(&mut self.has_warned, true) {
            return;
        }
        let (topic, used) = (&self.options.topic, self.last_partition + 1);
        // With the same count, a misplaced key only shows that its producer hashes in another way.
        let is_misplaced = self.has_misplaced_key == [true; 2];
        if let Some(count) = self.partition_count.filter(|it| is_misplaced && *it > used) {
            errln!(
                "kelda: topic {topic} has {count} partitions, but the records keep their places in \
                 {used}. Producers will send their keys to other partitions, which breaks their order \
                 and compaction; --repartition places them by key, as Java does"
            );
        }
        if let Some(warning) = self.oldest_ms.and_then(|it| timestamp_warning(connect, topic, it)) {
            errln!("kelda: topic {topic} {warning}");
        }
    }
}

/// The partition that librdkafka's default partitioner selects. `count` is positive.
fn librdkafka_partition(key: &[u8], count: i32) -> i64 {
    let mut crc = flate2::Crc::new();
    crc.update(key);
    i64::from(crc.sum()) % i64::from(count)
}

/// The most partitions that an auto-created topic can get, if the user may know. A broker's own
/// `num.partitions` overrides the controller's.
fn default_partitions_max(cluster: &mut Cluster, topic: &str) -> Option<i32> {
    let new = CreatableTopic::default().with_name(TopicName(text(topic)));
    let new = new.with_num_partitions(-1).with_replication_factor(-1);
    let request = CreateTopicsRequest::default().with_topics(vec![new]).with_validate_only(true);
    let response = cluster.call_any(&request).ok()?;
    let mut max = response.topics.first().map(|it| it.num_partitions).filter(|it| *it > 0)?;
    for broker in cluster.brokers().ok()?.iter().filter(|it| !it.is_fenced) {
        let configs = cluster.configs(Resource::Broker(broker.id)).ok()?;
        max = max.max(configs.get("num.partitions")?.value.as_deref()?.parse().ok()?);
    }
    Some(max)
}

/// How the topic's configs, if the user may read them, defeat a replay with its timestamps.
fn timestamp_warning(connect: &Connect, topic: &str, oldest: i64) -> Option<&'static str> {
    let configs = Cluster::connect(connect).ok()?.configs(Resource::Topic(topic)).ok()?;
    let get = |name| configs.get(name)?.value.as_deref();
    if get("message.timestamp.type")? == "LogAppendTime" {
        return Some(
            "replaces the timestamps, because it has message.timestamp.type=LogAppendTime",
        );
    }
    let age = jiff::Timestamp::now().as_millisecond() - oldest;
    let has_expired = (0..age).contains(&get("retention.ms")?.parse().ok()?);
    (has_expired && get("cleanup.policy")?.contains("delete")).then_some(
        "may soon delete records that are older than its retention.ms; raise it, or replay with \
         --new-timestamps",
    )
}
