//! `kafka-delete-records`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Parser;
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kelda_client::admin::{Cluster, Place, by_topic, partition_name};
use kelda_client::connect::{Failure, name, topics};
use kelda_client::error::CliError;
use protocol_compat::ErrorCode;

use super::exceptions::Thrown;
use super::json_file::{self, duplicates, field, integer, list, place};
use super::{KAFKA_VERSION, joined, refused, target};
use crate::say;

/// How long a leader waits for its followers to delete the records too.
const REPLICATION_TIMEOUT_MS: i32 = 30_000;

/// Delete the records of partitions before an offset.
#[derive(Debug, Parser)]
#[command(name = "kafka-delete-records", version = KAFKA_VERSION, infer_long_args = true)]
pub(super) struct DeleteRecords {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    /// A file such as {"partitions":[{"topic":"t","partition":0,"offset":5}]}. Offset -1 is the
    /// high watermark.
    #[arg(long)]
    offset_json_file: PathBuf,
}

/// The new log start offset of each finished partition, or its error code.
type Results = BTreeMap<Place, Result<i64, i16>>;

impl DeleteRecords {
    pub(super) fn run(self) -> Result<(), CliError> {
        let offsets = self.offsets()?;
        let config = self.command_config.as_deref();
        let mut cluster = target::connect(&self.bootstrap_server, config, "adminclient-1")?;
        say!("Executing records delete operation");
        let mut results = Results::new();
        let failure = cluster.persist(|cluster| delete(cluster, &offsets, &mut results)).err();
        let failure = failure.map(|error| error.to_string()).unwrap_or_default();
        say!("Records delete operation completed:");
        // Like Kafka's tool, this one exits with 0 after the error of a partition.
        for place in offsets.keys() {
            let result = match results.get(place) {
                Some(Ok(offset)) => format!("low_watermark: {offset}"),
                Some(Err(code)) => format!("error: {}", refused(*code, None)),
                None => format!("error: {failure}"),
            };
            say!("partition: {}\t{result}", partition_name(place));
        }
        Ok(())
    }

    fn offsets(&self) -> Result<BTreeMap<Place, i64>, Thrown> {
        let root = json_file::read(&self.offset_json_file)?;
        json_file::check_version(&root)?;
        let entries =
            root.get("partitions").ok_or_else(|| Thrown::operation("Missing partitions field"))?;
        let entries = list(entries, |it| Ok((place(it)?, integer::<i64>(field(it, "offset")?)?)))?;
        let repeated = duplicates(entries.iter().map(|(place, _)| place));
        if !repeated.is_empty() {
            return Err(Thrown::command(format!(
                "Offset json file contains duplicate topic partitions: {}",
                joined(repeated.into_iter().map(partition_name))
            )));
        }
        Ok(entries.into_iter().collect())
    }
}

/// Sends the partitions without a result to their leaders. Fails while one can be retried.
fn delete(
    cluster: &mut Cluster,
    offsets: &BTreeMap<Place, i64>,
    results: &mut Results,
) -> Result<(), Failure> {
    let pending: Vec<_> =
        offsets.iter().filter(|(place, _)| !results.contains_key(*place)).collect();
    let names: BTreeSet<String> = pending.iter().map(|(place, _)| place.0.clone()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let leaders = cluster.leaders(&names)?;
    let found = topics(cluster.bootstrap()?, &Vec::from_iter(names))?;
    let found: BTreeMap<_, _> = found.iter().map(|topic| (name(topic), topic)).collect();
    let mut by_leader: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (place, offset) in pending {
        if let Some(leader) = leaders.get(place) {
            let partition = DeleteRecordsPartition::default().with_partition_index(place.1);
            by_leader.entry(leader).or_default().push((place, partition.with_offset(*offset)));
        } else if let Some(topic) = found.get(&*place.0) {
            if topic.error_code != 0 && !is_transient(topic.error_code) {
                results.insert(place.clone(), Err(topic.error_code));
            } else if topic.error_code == 0
                && topic.partitions.iter().all(|it| it.partition_index != place.1)
            {
                results.insert(place.clone(), Err(ErrorCode::UnknownTopicOrPartition.code()));
            }
        }
    }
    let mut failure = Failure::Passing("the partition has no leader".to_owned());
    for (leader, partitions) in by_leader {
        let topics = by_topic(partitions)
            .map(|(name, all)| DeleteRecordsTopic::default().with_name(name).with_partitions(all));
        let request = DeleteRecordsRequest::default()
            .with_timeout_ms(REPLICATION_TIMEOUT_MS)
            .with_topics(topics.collect());
        let response = cluster.call(leader, &request).map_err(|error| failure = error.into());
        for topic in response.iter().flat_map(|response| &response.topics) {
            for it in &topic.partitions {
                let place = (topic.name.to_string(), it.partition_index);
                match it.error_code {
                    0 => _ = results.insert(place, Ok(it.low_watermark)),
                    code if is_transient(code) => failure = Failure::Passing(refused(code, None)),
                    code => _ = results.insert(place, Err(code)),
                }
            }
        }
    }
    if offsets.keys().all(|place| results.contains_key(place)) { Ok(()) } else { Err(failure) }
}

/// Kafka's tool also retries an unknown partition, for a minute.
fn is_transient(code: i16) -> bool {
    ErrorCode::from_code(code)
        .is_some_and(|code| code.is_retriable() && code != ErrorCode::UnknownTopicOrPartition)
}
