//! Partition leaders, and the offsets that they report.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest, MetadataRequest, TopicName};

use super::{Cluster, Place};
use crate::client::{ClientError, text};
use crate::connect::{name, topics};
use crate::error::CliError;

impl Cluster {
    /// Partitions of topics, with the addresses of their leaders.
    pub fn leaders(
        &mut self,
        topics: &BTreeSet<String>,
    ) -> Result<BTreeMap<Place, String>, CliError> {
        let all = self.optional_leaders(topics)?.into_iter();
        Ok(all.filter_map(|(place, leader)| Some((place, leader?))).collect())
    }

    /// As [`Cluster::leaders`], with the partitions that have no leader.
    pub(super) fn optional_leaders(
        &mut self,
        topics: &BTreeSet<String>,
    ) -> Result<BTreeMap<Place, Option<String>>, ClientError> {
        if topics.is_empty() {
            return Ok(BTreeMap::new());
        }
        let wanted = topics
            .iter()
            .map(|name| MetadataRequestTopic::default().with_name(Some(TopicName(text(name)))));
        let request = MetadataRequest::default()
            .with_topics(Some(wanted.collect()))
            .with_allow_auto_topic_creation(false);
        let answer = self.bootstrap()?.call(&request)?;
        let mut leaders = BTreeMap::new();
        for topic in answer.topics.iter().filter(|topic| topic.error_code == 0) {
            let name = topic.name.as_ref().map_or("", |name| name.as_str()).to_owned();
            for partition in &topic.partitions {
                let leader = partition.leader_id;
                let broker = answer.brokers.iter().find(|broker| broker.node_id == leader);
                let address = broker.map(|it| format!("{}:{}", it.host.as_str(), it.port));
                leaders.insert((name.clone(), partition.partition_index), address);
            }
        }
        Ok(leaders)
    }

    /// The partitions of topics, whoever leads them.
    pub fn places(&mut self, of: &BTreeSet<String>) -> Result<BTreeSet<Place>, CliError> {
        let names: Vec<_> = of.iter().cloned().collect();
        let (_, found) = self.retry("topics", |cluster| {
            let found =
                if names.is_empty() { Vec::new() } else { topics(cluster.bootstrap()?, &names)? };
            Ok((0, found))
        })?;
        let places = found.iter().flat_map(|topic| {
            let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
            indexes.map(|index| (name(topic).to_owned(), index))
        });
        Ok(places.collect())
    }

    /// The offsets of partitions at a time, or at `LATEST` or `EARLIEST`; none where no record is as new.
    pub fn offsets_at(
        &mut self,
        leaders: &BTreeMap<Place, String>,
        timestamp: i64,
    ) -> Result<BTreeMap<Place, i64>, CliError> {
        let results = self.list_offsets(leaders, timestamp)?.into_iter();
        Ok(results.filter_map(|(place, it)| Some((place, it.ok()??))).collect())
    }

    /// Each partition's offset or error code. The offset is `None` if no record is that new.
    pub fn list_offsets(
        &mut self,
        leaders: &BTreeMap<Place, String>,
        timestamp: i64,
    ) -> Result<BTreeMap<Place, Result<Option<i64>, i16>>, CliError> {
        let mut asked: BTreeMap<&str, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
        for ((topic, index), address) in leaders {
            asked.entry(address).or_default().entry(topic).or_default().push(*index);
        }
        let mut found = BTreeMap::new();
        for (address, topics) in asked {
            let topics = topics.into_iter().map(|(name, indexes)| {
                let partitions = indexes.into_iter().map(|index| {
                    ListOffsetsPartition::default()
                        .with_partition_index(index)
                        .with_current_leader_epoch(-1)
                        .with_timestamp(timestamp)
                });
                ListOffsetsTopic::default()
                    .with_name(TopicName(text(name)))
                    .with_partitions(partitions.collect())
            });
            let request = ListOffsetsRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_topics(topics.collect());
            let (_, answer) = self.retry(address, |cluster| {
                let answer = cluster.connection(address)?.call(&request)?;
                let parts = answer.topics.iter().flat_map(|topic| &topic.partitions);
                let code = parts.map(|part| part.error_code).find(|code| *code != 0);
                Ok((code.unwrap_or(0), answer))
            })?;
            for topic in answer.topics {
                let name = topic.name.to_string();
                for part in &topic.partitions {
                    let result = match part.error_code {
                        0 => Ok(Some(part.offset).filter(|offset| *offset >= 0)),
                        code => Err(code),
                    };
                    found.insert((name.clone(), part.partition_index), result);
                }
            }
        }
        Ok(found)
    }
}
