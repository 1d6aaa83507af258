//! `kafka-log-dirs`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Parser;
use kelda_client::admin::{LogDir, partition_name};
use kelda_client::error::CliError;
use protocol_compat::hashing::java_string_hash;
use serde_json::Value;

use super::exceptions::{Thrown, class_name};
use super::target::{connect, live_brokers};
use super::{HASH_MAP_CAPACITY, KAFKA_VERSION, failed, in_hash_order, joined, partition_hash};
use crate::say;

/// Print the log directories of brokers and the sizes of their replicas, as JSON.
#[derive(Debug, Parser)]
#[command(name = "kafka-log-dirs", version = KAFKA_VERSION, infer_long_args = true)]
pub(super) struct LogDirs {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    /// Describe the log directories.
    #[arg(long, required = true)]
    describe: bool,
    /// Comma-separated topics. Default: all.
    #[arg(long)]
    topic_list: Option<String>,
    /// Comma-separated broker ids. Default: all.
    #[arg(long)]
    broker_list: Option<String>,
}

fn items(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default().split(',').filter(|item| !item.is_empty())
}

impl LogDirs {
    pub(super) fn run(self) -> Result<(), CliError> {
        let id = |text: &str| {
            text.trim()
                .parse()
                .map_err(|_| failed(format!("--broker-list: {text} is not a broker id")))
        };
        let wanted: BTreeSet<i32> =
            items(self.broker_list.as_deref()).map(id).collect::<Result<_, _>>()?;
        let topics: BTreeSet<_> = items(self.topic_list.as_deref()).collect();
        let config = self.command_config.as_deref();
        let mut cluster = connect(&self.bootstrap_server, config, "log-dirs-tool")?;
        let mut brokers = live_brokers(&mut cluster).map_err(Thrown::from)?;
        let existing: BTreeSet<_> = brokers.iter().map(|broker| broker.id).collect();
        if !wanted.is_subset(&existing) {
            return Err(failed(format!(
                "ERROR: The given brokers do not exist from --broker-list: {}. Current existent brokers: {}",
                joined(wanted.difference(&existing)),
                joined(&existing)
            )));
        }
        brokers.retain(|broker| wanted.is_empty() || wanted.contains(&broker.id));
        in_hash_order(&mut brokers, HASH_MAP_CAPACITY, |broker| broker.id);
        say!("Querying brokers for log directories information");
        let mut objects = Vec::new();
        for broker in &brokers {
            let mut directories = cluster.log_dirs(broker).map_err(Thrown::from)?;
            in_hash_order(&mut directories, HASH_MAP_CAPACITY, |it| java_string_hash(&it.path));
            let directories = joined(directories.into_iter().map(|it| json(it, &topics)));
            objects.push(format!(r#"{{"broker":{},"logDirs":[{directories}]}}"#, broker.id));
        }
        let ids = joined(brokers.iter().map(|broker| broker.id));
        say!("Received log directory information from brokers {ids}");
        say!(r#"{{"brokers":[{}],"version":1}}"#, joined(objects));
        Ok(())
    }
}

/// A directory as a JSON object, with the fields in Kafka's order.
fn json(mut directory: LogDir, topics: &BTreeSet<&str>) -> String {
    directory.replicas.retain(|it| topics.is_empty() || topics.contains(&*it.place.0));
    in_hash_order(&mut directory.replicas, HASH_MAP_CAPACITY, |it| partition_hash(&it.place));
    let partitions = joined(directory.replicas.iter().map(|it| {
        format!(
            r#"{{"partition":{},"size":{},"offsetLag":{},"isFuture":{}}}"#,
            Value::from(partition_name(&it.place)),
            it.size,
            it.offset_lag,
            it.is_future
        )
    }));
    let error = Value::from((directory.error_code != 0).then(|| class_name(directory.error_code)));
    let path = Value::from(directory.path);
    format!(r#"{{"partitions":[{partitions}],"error":{error},"logDir":{path}}}"#)
}
