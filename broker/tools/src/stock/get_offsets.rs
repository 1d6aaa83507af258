//! `kafka-get-offsets`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Parser;
use kelda_client::admin::{Cluster, partition_name, partitions_of};
use kelda_client::connect::topics;
use kelda_client::error::CliError;
use protocol_compat::ErrorCode;

use super::pattern::{Pattern, compile};
use super::properties::Properties;
use super::{KAFKA_VERSION, failed, log, refused};
use crate::gaps::Gaps;
use crate::say;

/// Print the offsets of partitions.
#[derive(Debug, Parser)]
#[command(name = "kafka-get-offsets", version = KAFKA_VERSION, infer_long_args = true)]
pub(super) struct GetOffsets {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    /// Consume the topics that match this regular expression.
    #[arg(long)]
    topic: Option<String>,
    /// Comma-separated partition ids.
    #[arg(long)]
    partitions: Option<String>,
    /// Topic patterns with optional partition ranges, such as a:1,b:0-3,c:5-,d:-3.
    #[arg(long)]
    topic_partitions: Option<String>,
    /// A time in milliseconds, latest, earliest, max-timestamp, earliest-local, latest-tiered or earliest-pending-upload.
    #[arg(long, default_value = "latest", allow_hyphen_values = true)]
    time: String,
    #[arg(long)]
    exclude_internal_topics: bool,
}

/// Partitions of the topics whose names match.
struct Rule {
    topic: Option<Pattern>,
    partitions: BTreeSet<i32>,
    from: i32,
    end: i32,
}

impl Rule {
    fn all(topic: Option<Pattern>) -> Self {
        Self { topic, partitions: BTreeSet::new(), from: 0, end: i32::MAX }
    }

    /// Reads `TOPIC`, `TOPIC:1`, `TOPIC:1-`, `TOPIC:-3` or `TOPIC:1-3`, of which the last is not meant.
    fn parse(text: &str) -> Result<Self, CliError> {
        let wrong = || failed(format!("Invalid rule specification: {text}"));
        let (topic, range) = text.split_once(':').unwrap_or((text, ""));
        let mut rule = Self::all((!topic.is_empty()).then(|| compile(topic)).transpose()?);
        let number = |text: &str| text.parse::<i32>().map_err(|_| wrong());
        match range.split_once('-') {
            Some((from, end)) => {
                rule.from = if from.is_empty() { 0 } else { number(from)? };
                rule.end = if end.is_empty() { i32::MAX } else { number(end)? };
            }
            None if range.is_empty() => {}
            None => rule.partitions = BTreeSet::from([number(range)?]),
        }
        Ok(rule)
    }

    fn has(&self, topic: &str, partition: i32) -> bool {
        self.topic.as_ref().is_none_or(|pattern| pattern.is_match(topic))
            && (self.partitions.is_empty() || self.partitions.contains(&partition))
            && (self.from..self.end).contains(&partition)
    }
}

impl GetOffsets {
    pub(super) fn run(self) -> Result<(), CliError> {
        let gaps = Gaps::default();
        self.print(&gaps).map_err(|error| {
            let what = format!("Error occurred: {error}");
            log(&format!("ERROR {error}"));
            failed(what)
        })?;
        gaps.check()
    }

    fn print(&self, gaps: &Gaps) -> Result<(), CliError> {
        let (time, rules) = (self.time()?, self.rules()?);
        let client = Properties::of_client(self.command_config.as_deref(), &[])?;
        let connect = client.connect(&self.bootstrap_server, "GetOffsetShell")?;
        let mut found = topics(&mut connect.client()?, &[])?;
        found.retain(|topic| !(self.exclude_internal_topics && topic.is_internal));
        let mut cluster = Cluster::connect(&connect)?;
        let mut places = partitions_of(&found);
        places.retain(|(topic, index), _| rules.iter().any(|rule| rule.has(topic, *index)));
        if places.is_empty() {
            return Err(failed("Could not match any topic-partitions with the specified filters"));
        }
        let mut leaders =
            cluster.leaders(&places.keys().map(|(topic, _)| topic.clone()).collect())?;
        leaders.retain(|place, _| places.contains_key(place));
        let (mut results, mut offsets) = (cluster.list_offsets(&leaders, time)?, Vec::new());
        for place in places.into_keys() {
            let leaderless = Err(ErrorCode::LeaderNotAvailable.code());
            match results.remove(&place).unwrap_or(leaderless) {
                Ok(offset) => offsets.extend(offset.map(|offset| (place, offset))),
                Err(code) => gaps.report(&format!(
                    "the offset of {} is missing: {}",
                    partition_name(&place),
                    refused(code, None)
                )),
            }
        }
        // 10 comes before 2.
        offsets.sort_by_key(|((topic, index), _)| (topic.clone(), index.to_string()));
        for ((topic, index), offset) in offsets {
            say!("{topic}:{index}:{offset}");
        }
        Ok(())
    }

    fn time(&self) -> Result<i64, CliError> {
        Ok(match &*self.time {
            "latest" => -1,
            "earliest" => -2,
            "max-timestamp" => -3,
            "earliest-local" => -4,
            "latest-tiered" => -5,
            "earliest-pending-upload" => -6,
            text => text.parse().map_err(|_| {
                failed(format!(
                    "Malformed time argument {text}. Please use -1 or latest / -2 or earliest / -3 or max-timestamp / -4 or earliest-local / -5 or latest-tiered / -6 or earliest-pending-upload, or a specified long format timestamp"
                ))
            })?,
        })
    }

    fn rules(&self) -> Result<Vec<Rule>, CliError> {
        if let Some(rules) = &self.topic_partitions {
            if self.topic.is_some() || self.partitions.is_some() {
                return Err(failed(
                    "--topic-partitions cannot be used with --topic or --partitions",
                ));
            }
            return rules.split(',').map(Rule::parse).collect();
        }
        let mut rule = Rule::all(self.topic.as_deref().map(compile).transpose()?);
        if let Some(partitions) = &self.partitions {
            let numbers = partitions.split(',').map(str::parse).collect::<Result<_, _>>();
            rule.partitions = numbers.map_err(|_| {
                failed(format!(
                    "--partitions expects a comma separated list of numeric partition ids, but received: {partitions}"
                ))
            })?;
        }
        Ok(vec![rule])
    }
}
