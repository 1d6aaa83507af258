//! `kafka-delete-records`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Parser;
use kelda_client::admin::{Place, TrimResults, partition_name};
use kelda_client::error::CliError;

use super::exceptions::Thrown;
use super::json_file::{self, PARTITION_FIELDS, duplicates, field, integer, list, place};
use super::{KAFKA_VERSION, joined, refused, target, told};
use crate::say;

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

impl DeleteRecords {
    pub(super) fn run(self) -> Result<(), CliError> {
        let offsets = self.offsets()?;
        let config = self.command_config.as_deref();
        let mut cluster = target::connect(&self.bootstrap_server, config, "adminclient-1")?;
        say!("Executing records delete operation");
        let mut results = TrimResults::new();
        let failure = cluster.delete_records(&offsets, &mut results).err();
        let failure = failure.map(|error| error.to_string()).unwrap_or_default();
        say!("Records delete operation completed:");
        for place in offsets.keys() {
            let result = match results.get(place) {
                Some(Ok(offset)) => format!("low_watermark: {offset}"),
                Some(Err(code)) => format!("error: {}", refused(*code, None)),
                None => format!("error: {failure}"),
            };
            say!("partition: {}\t{result}", partition_name(place));
        }
        told(offsets.keys().any(|place| !matches!(results.get(place), Some(Ok(_)))))
    }

    fn offsets(&self) -> Result<BTreeMap<Place, i64>, Thrown> {
        let root = json_file::read(&self.offset_json_file, "partitions", &PARTITION_FIELDS)?;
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
