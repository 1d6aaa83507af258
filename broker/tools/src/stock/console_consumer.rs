//! `kafka-console-consumer`: prints the records of topics, by itself or as a member of a group.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use kelda_client::consumer::{EARLIEST, LATEST, Position, Reader};
use kelda_client::error::CliError;

use super::formatter::Formatter;
use super::properties::Properties;
use super::{KAFKA_VERSION, failed, log, pattern};
use crate::consume::poll_loop::{Limits, PollLoop, write_failed};
use crate::consume::subscription::Subscription;
use crate::gaps::Gaps;
use crate::group::Membership;
use crate::say;

/// The default of a consumer.
const METADATA_AGE_MS: &str = "300000";
/// A short `--timeout-ms` must not make a healthy broker count as unreachable.
const PATIENCE_MIN: Duration = Duration::from_secs(10);

/// Print the records of topics.
#[derive(Debug, Parser)]
#[command(name = "kafka-console-consumer", version = KAFKA_VERSION, infer_long_args = true)]
#[command(group = clap::ArgGroup::new("what").required(true))]
pub(super) struct ConsoleConsumer {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    #[arg(long, group = "what")]
    topic: Option<String>,
    /// Consume the topics that match this regular expression.
    #[arg(long, group = "what", conflicts_with = "partition")]
    include: Option<String>,
    #[arg(long)]
    partition: Option<i32>,
    /// Start position: earliest, latest or an offset.
    #[arg(long, allow_hyphen_values = true)]
    offset: Option<String>,
    /// Start at the earliest offset unless the group has a committed offset.
    #[arg(long, conflicts_with = "offset")]
    from_beginning: bool,
    /// Exit after this many records.
    #[arg(long, allow_negative_numbers = true)]
    max_messages: Option<i64>,
    /// Exit if no record arrives for this many milliseconds.
    #[arg(long, allow_negative_numbers = true)]
    timeout_ms: Option<i64>,
    #[arg(long)]
    group: Option<String>,
    /// read_committed or read_uncommitted.
    #[arg(long)]
    isolation_level: Option<String>,
    #[arg(long)]
    formatter: Option<String>,
    /// A formatter property, such as print.key=true.
    #[arg(long, value_name = "NAME=VALUE")]
    formatter_property: Vec<String>,
    /// A file of formatter properties.
    #[arg(long)]
    formatter_config: Option<PathBuf>,
    /// Deprecated alias of --formatter-property.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "formatter_property")]
    property: Vec<String>,
    #[arg(long)]
    key_deserializer: Option<String>,
    #[arg(long)]
    value_deserializer: Option<String>,
    /// A consumer property, such as group.id=readers.
    #[arg(long, value_name = "NAME=VALUE")]
    command_property: Vec<String>,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    /// Deprecated alias of --command-property.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "command_property")]
    consumer_property: Vec<String>,
    /// Deprecated alias of --command-config.
    #[arg(long = "consumer.config", conflicts_with = "command_config")]
    consumer_config: Option<PathBuf>,
    /// Ignored; accepted for compatibility.
    #[arg(long)]
    skip_message_on_error: bool,
}

impl ConsoleConsumer {
    pub(super) fn run(mut self) -> Result<(), CliError> {
        for (old, new, is_given) in [
            ("property", "formatter-property", !self.property.is_empty()),
            ("consumer-property", "command-property", !self.consumer_property.is_empty()),
            ("consumer.config", "command-config", self.consumer_config.is_some()),
        ] {
            if is_given {
                say!(
                    "Option --{old} is deprecated and will be removed in a future version. Use --{new} instead."
                );
            }
        }
        let file = self.command_config.take().or_else(|| self.consumer_config.take());
        let given = [&*self.consumer_property, &self.command_property].concat();
        let client = Properties::of_client(file.as_deref(), &given)?;
        let reset = self.reset(&client)?;
        let group = self.group(&client)?;
        let level = self.isolation_level.as_deref().or_else(|| client.get("isolation.level"));
        let committed = match level.unwrap_or("read_uncommitted") {
            "read_committed" => true,
            "read_uncommitted" => false,
            other => {
                log(&format!(
                    "ERROR Invalid value {other} for configuration isolation.level: String must be one of: read_committed, read_uncommitted"
                ));
                return Err(CliError::Said);
            }
        };
        let start = self.start(reset)?;
        let include = self.include.as_deref().map(pattern::compile).transpose()?;
        let age = client.or("metadata.max.age.ms", METADATA_AGE_MS);
        let age_ms = age
            .parse()
            .map_err(|_| failed(format!("metadata.max.age.ms={age}: expected milliseconds")))?;
        let patience = self.timeout_ms.and_then(|ms| u64::try_from(ms).ok());
        let patience = patience.map(Duration::from_millis);
        let formatter = self.formatter()?;
        let gaps = &Gaps::default();
        let mut printing = PollLoop::new(
            Limits {
                records: self.max_messages.and_then(|max| u64::try_from(max).ok()),
                idle: patience,
                metadata_age: Duration::from_millis(age_ms),
                exits_at_end: false,
                commits: client.get("enable.auto.commit").is_none()
                    || client.is("enable.auto.commit"),
            },
            gaps,
            |reader, partition, committed| {
                let next = match committed {
                    Some(offset) => offset,
                    None if start >= 0 => start,
                    None => reader.offset_at(partition, start)?,
                };
                Ok(Position { next, ..Position::default() })
            },
            |out, _, found| {
                formatter
                    .iter()
                    .try_for_each(|it| it.write(out, found))
                    .map(|()| true)
                    .map_err(write_failed)
            },
        );
        // A topic that is not there may come, and a broker come back.
        let (server, patient) =
            (&self.bootstrap_server, patience.map_or(Duration::MAX, |it| it.max(PATIENCE_MIN)));
        let connect = client.connect_within(patient, server, "console-consumer");
        let ended = connect.and_then(|connect| {
            let member = group.map(|group| Membership::new(&connect, &group)).transpose()?;
            let mut reading = Subscription {
                connect,
                topic: self.topic,
                include,
                creates: true,
                is_internal: |topic| topic.is_internal,
                partitions: self.partition.into_iter().collect(),
                committed,
                reset: Some(reset),
                readers: Vec::new(),
            };
            reading.look()?;
            printing.stop_on_signal();
            printing.run(&mut reading, member)?;
            let count = reading.readers.first().map_or(0, Reader::partition_count);
            if let Some(index) = self.partition.filter(|index| !(0..count).contains(index)) {
                gaps.report(&format!("the topic has no partition {index}"));
            }
            Ok(())
        });
        errln!("Processed a total of {} messages", printing.printed);
        let ended = match ended {
            _ if printing.is_closed() => return Ok(()),
            Err(CliError::TimedOut(reason)) if patience.is_some() => {
                gaps.report(&reason);
                Ok(())
            }
            ended => ended,
        };
        ended.and_then(|()| printing.finish()).and_then(|()| gaps.check())
    }

    /// Where a partition begins that has no offset yet.
    fn reset(&self, client: &Properties) -> Result<i64, CliError> {
        let told = client.get("auto.offset.reset");
        match told {
            Some(other) if self.from_beginning && other != "earliest" => Err(failed(format!(
                "Can't simultaneously specify --from-beginning and 'auto.offset.reset={other}', please remove one option"
            ))),
            Some("earliest") => Ok(EARLIEST),
            None if self.from_beginning => Ok(EARLIEST),
            None | Some("latest") => Ok(LATEST),
            Some(other) => {
                Err(failed(format!("auto.offset.reset={other} is not supported by this tool")))
            }
        }
    }

    fn group(&self, client: &Properties) -> Result<Option<String>, CliError> {
        let told = client.get("group.id");
        if let (Some(told), Some(given)) = (told, &self.group)
            && told != given
        {
            return Err(failed(format!(
                "The group ids provided in different places (directly using '--group', via '--consumer-property', or via '--consumer.config') do not match. Detected group ids: '{told}', '{given}'"
            )));
        }
        let group = self.group.clone().or_else(|| told.map(str::to_owned));
        if group.is_some() && self.partition.is_some() {
            return Err(failed("Options group and partition cannot be specified together."));
        }
        if self.offset.is_some() && self.partition.is_none() {
            return Err(failed("The partition is required when offset is specified."));
        }
        Ok(group)
    }

    /// `None` prints nothing.
    fn formatter(&self) -> Result<Option<Formatter>, CliError> {
        let given = [&*self.property, &self.formatter_property].concat();
        let properties = Properties::read(self.formatter_config.as_deref(), &given)?;
        let (key, value) = (self.key_deserializer.as_deref(), self.value_deserializer.as_deref());
        let class = self.formatter.as_deref().unwrap_or("DefaultMessageFormatter");
        match class.trim_start_matches("org.apache.kafka.tools.consumer.") {
            "DefaultMessageFormatter" => Formatter::new(&properties, key, value).map(Some),
            "NoOpMessageFormatter" => Ok(None),
            _ => Err(failed(format!("the formatter {class} is not supported by this tool"))),
        }
    }

    /// Where partitions begin: an offset, [`EARLIEST`] or [`LATEST`].
    fn start(&self, reset: i64) -> Result<i64, CliError> {
        match self.offset.as_deref() {
            None => Ok(reset),
            Some("earliest") => Ok(EARLIEST),
            Some("latest") => Ok(LATEST),
            Some(offset) => offset.parse().ok().filter(|offset| *offset >= 0).ok_or_else(|| {
                failed(format!(
                    "The provided offset value '{offset}' is incorrect. Valid values are 'earliest', 'latest', or a non-negative long."
                ))
            }),
        }
    }
}
