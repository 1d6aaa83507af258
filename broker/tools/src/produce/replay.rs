//! `kelda produce --json`: what becomes of each exported record, and when a replay is refused.

use std::collections::BTreeMap;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kelda_client::CliError;
use kelda_client::admin::{Cluster, Resource};
use kelda_client::client::text;
use kelda_client::producer::{Header, Line, Record};
use protocol_compat::compression::Codec;
use protocol_compat::hashing::partition_for_key;

use super::encode::Encoder;
use super::input::Input;
use super::retention::Retention;
use super::{Produce, export};

pub(super) struct Replay<'a> {
    options: &'a Produce,
    headers: &'a [Header],
    encoders: &'a [Encoder; 2],
    /// `None` while the topic does not exist.
    pub(super) partition_count: Option<i32>,
    pub(super) retention: Retention,
    /// The bytes of keys and values in this pass, for each partition and for the records without one.
    pub(super) bytes: BTreeMap<Option<i32>, i64>,
    /// The highest partition that a record keeps.
    last_partition: i32,
    /// Whether a record keeps another partition than its key selects in Java, and in librdkafka.
    has_misplaced_key: [bool; 2],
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
            retention: Retention::default(),
            bytes: BTreeMap::new(),
            last_partition: 0,
            has_misplaced_key: [false; 2],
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
        if let Some(timestamp) = timestamp.filter(|it| *it >= 0) {
            self.retention.check_timestamp(timestamp, options.accept_expired)?;
        }
        self.check_size(options.partition.or(partition), &record.line)?;
        Ok(Some(record.line.at(partition, timestamp)))
    }

    fn check_size(&mut self, partition: Option<i32>, line: &Line) -> Result<(), String> {
        let size: usize = line.key.iter().chain(&line.value).map(Vec::len).sum();
        let bytes = self.bytes.entry(partition).or_default();
        *bytes = bytes.saturating_add(size.try_into().unwrap_or(i64::MAX));
        // Retention counts compressed bytes.
        let is_checked = !self.options.accept_expired && self.options.compression == Codec::None;
        match partition.map(|_| 1).or(self.partition_count).filter(|it| is_checked && *it > 0) {
            Some(partitions) => self.retention.check_size(*bytes / i64::from(partitions)),
            None => Ok(()),
        }
    }

    /// Fails if the brokers would create the missing topic with configs or partitions that do not
    /// fit the records.
    pub(super) fn check_new_topic(
        &mut self,
        cluster: &mut Cluster,
        input: &Input<'_>,
    ) -> Result<(), CliError> {
        let topic = &self.options.topic;
        let planned = planned_topic(cluster, topic);
        let configs = planned.iter().flat_map(|it| it.configs.iter().flatten());
        let configs =
            configs.map(|it| (it.name.to_string(), it.value.as_deref().map(str::to_owned)));
        self.retention = Retention::new(&configs.collect());
        input.check(&mut |line| self.parse(line))?;
        let needed = self.last_partition.saturating_add(1);
        match planned
            .filter(|_| needed > 1)
            .and_then(|it| partitions_max(cluster, it.num_partitions))
        {
            Some(count) if count < needed => Err(CliError::Failed(format!(
                "topic {topic} does not exist, and would get no partition {}; run `kelda topic \
                 create {topic} -p {needed}`, or pass --repartition",
                self.last_partition
            ))),
            _ => Ok(()),
        }
    }

    /// Fails if producers would send the keys that were parsed so far to other partitions.
    pub(super) fn check_keys(&self) -> Result<(), CliError> {
        let (topic, used) = (&self.options.topic, self.last_partition + 1);
        // With the same count, a misplaced key only shows that its producer hashes in another way.
        let is_misplaced = self.has_misplaced_key == [true; 2] && !self.options.keep_partitions;
        match self.partition_count.filter(|it| is_misplaced && *it > used) {
            Some(count) => Err(CliError::Failed(format!(
                "topic {topic} has {count} partitions, but the records keep their places in {used}. \
                 Producers will send their keys to other partitions, which breaks their order and \
                 compaction; pass --repartition to place them by key, as Java does, or --keep-partitions"
            ))),
            None => Ok(()),
        }
    }
}

/// The partition that librdkafka's default partitioner selects. `count` is positive.
fn librdkafka_partition(key: &[u8], count: i32) -> i64 {
    let mut crc = flate2::Crc::new();
    crc.update(key);
    i64::from(crc.sum()) % i64::from(count)
}

/// The topic that the controller would create, if the user may know.
fn planned_topic(cluster: &mut Cluster, topic: &str) -> Option<CreatableTopicResult> {
    let new = CreatableTopic::default().with_name(TopicName(text(topic)));
    let new = new.with_num_partitions(-1).with_replication_factor(-1);
    let request = CreateTopicsRequest::default().with_topics(vec![new]).with_validate_only(true);
    cluster.call_any(&request).ok()?.topics.pop().filter(|it| it.num_partitions > 0)
}

/// The most partitions that an auto-created topic can get, if the user may know. A broker's own
/// `num.partitions` overrides the controller's, which is `max`.
fn partitions_max(cluster: &mut Cluster, mut max: i32) -> Option<i32> {
    for broker in cluster.brokers().ok()?.iter().filter(|it| !it.is_fenced) {
        let configs = cluster.configs(Resource::Broker(broker.id)).ok()?;
        max = max.max(configs.get("num.partitions")?.value.as_deref()?.parse().ok()?);
    }
    Some(max)
}
