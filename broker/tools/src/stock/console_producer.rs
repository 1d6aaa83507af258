//! `kafka-console-producer`: lines of standard input become records.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Parser;
use kelda_client::connect::Connect;
use kelda_client::error::CliError;
use kelda_client::producer::{ALL, Header, Line, Options, Sender};
use protocol_compat::compression::Codec;

use super::properties::Properties;
use super::{KAFKA_VERSION, failed, log, told};
use crate::produce::limits::Limits;
use crate::produce::split_once;
use crate::{encoding, say};

/// How long a batch is tried, as by Kafka's `delivery.timeout.ms`.
const DELIVERY: Duration = Duration::from_secs(120);

/// Write lines of standard input to a topic.
#[derive(Debug, Parser)]
#[command(name = "kafka-console-producer", version = KAFKA_VERSION, infer_long_args = true)]
pub(super) struct ConsoleProducer {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    #[arg(long)]
    topic: String,
    /// Compression codec: none, gzip, snappy, lz4 or zstd. Without a value: gzip.
    #[arg(long, num_args = 0..=1, default_missing_value = "gzip")]
    compression_codec: Option<String>,
    /// Required acknowledgements: all, -1, 0 or 1.
    #[arg(long, allow_hyphen_values = true)]
    request_required_acks: Option<String>,
    /// Send each record before the next line is read.
    #[arg(long)]
    sync: bool,
    /// A reader property, such as parse.key=true.
    #[arg(long, value_name = "NAME=VALUE")]
    reader_property: Vec<String>,
    /// A file of reader properties.
    #[arg(long)]
    reader_config: Option<PathBuf>,
    /// Deprecated alias of --reader-property.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "reader_property")]
    property: Vec<String>,
    /// A producer property, such as acks=1.
    #[arg(long, value_name = "NAME=VALUE")]
    command_property: Vec<String>,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    /// Deprecated alias of --command-property.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "command_property")]
    producer_property: Vec<String>,
    /// Deprecated alias of --command-config.
    #[arg(long = "producer.config", conflicts_with = "command_config")]
    producer_config: Option<PathBuf>,
    #[command(flatten)]
    pace: Pace,
}

// Accepted: batches are sent when nothing more is there to be read. No `///`: clap would take it for what the tool is about.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Ignored, accepted for compatibility")]
struct Pace {
    #[arg(long)]
    batch_size: Option<u32>,
    #[arg(long)]
    max_block_ms: Option<u64>,
    #[arg(long)]
    max_memory_bytes: Option<u64>,
    #[arg(long)]
    max_partition_memory_bytes: Option<u32>,
    #[arg(long)]
    message_send_max_retries: Option<u32>,
    #[arg(long)]
    metadata_expiry_ms: Option<u64>,
    #[arg(long)]
    request_timeout_ms: Option<u32>,
    #[arg(long)]
    retry_backoff_ms: Option<u64>,
    #[arg(long)]
    socket_buffer_size: Option<u32>,
    #[arg(long)]
    timeout: Option<u64>,
}

/// A value that is none of those that a client's property can have.
fn invalid(name: &str, value: &str, valid: &str) -> CliError {
    CliError::Failed(format!(
        "org.apache.kafka.common.config.ConfigException: Invalid value {value} for configuration {name}: String must be one of: {valid}"
    ))
}

/// Without `--sync`, the tool logs an error and continues with the next lines.
fn tell(refusal: CliError) -> Result<(), CliError> {
    log(&format!("ERROR Error when sending message: {refusal}"));
    Ok(())
}

impl ConsoleProducer {
    pub(super) fn run(self) -> Result<(), CliError> {
        for (old, new, is_given) in [
            ("property", "reader-property", !self.property.is_empty()),
            ("producer-property", "command-property", !self.producer_property.is_empty()),
            ("producer.config", "command-config", self.producer_config.is_some()),
        ] {
            if is_given {
                say!(
                    "Warning: --{old} is deprecated and will be removed in a future version. Use --{new} instead."
                );
            }
        }
        let given = [self.producer_property, self.command_property].concat();
        let file = self.command_config.or(self.producer_config);
        let client = Properties::of_client(file.as_deref(), &given)?;
        // The property compression.type has no say, as with Kafka's own.
        let codec = self.compression_codec.as_deref().unwrap_or("none");
        let acks =
            self.request_required_acks.as_deref().or_else(|| client.get("acks")).unwrap_or("all");
        let options = Options {
            codec: Codec::from_name(codec).ok_or_else(|| {
                invalid("compression.type", codec, "none, gzip, snappy, lz4, zstd")
            })?,
            acks: match acks {
                "all" | "-1" => ALL,
                "0" => 0,
                "1" => 1,
                _ => return Err(invalid("acks", acks, "all, -1, 0, 1")),
            },
            partition: None,
            one_by_one: self.sync,
            refused: if self.sync { Err } else { tell },
        };
        let given = [self.property, self.reader_property].concat();
        let properties = Properties::read(self.reader_config.as_deref(), &given)?;
        let connect = client.connect(&self.bootstrap_server, "console-producer")?;
        let connect = Connect { patience: Some(DELIVERY), ..connect };
        // A file is checked first, so that an invalid line leaves no partial copy.
        if let Some(file) = encoding::redirected_file() {
            let limits = Limits::of(&connect, &self.topic, options.codec).unwrap_or_default();
            let mut lines = Lines::new(&properties);
            for line in kelda_client::lines::Lines::text(file) {
                let line = line.map_err(|error| failed(format!("standard input: {error}")))?;
                let checked = limits.check(&lines.parse(&line)?);
                checked.map_err(|why| {
                    failed(format!("standard input, line {}: {why}", lines.number))
                })?;
            }
        }
        let mut lines = Lines::new(&properties);
        let input = kelda_client::lines::Lines::text(encoding::open(Path::new("-"))?.1);
        match Sender::open(&connect, &self.topic, options) {
            Ok(mut sender) => {
                sender.send_lines(input, |line| lines.parse(line))?;
                told(sender.has_failed)
            }
            Err(error) => (options.refused)(error).and(Err(CliError::Said)),
        }
    }
}

/// What the parts of a line are.
#[derive(Debug)]
struct Lines {
    has_key: bool,
    has_headers: bool,
    /// What lacks a part is a value, and no error.
    ignores_errors: bool,
    key_separator: Vec<u8>,
    headers_delimiter: Vec<u8>,
    headers_separator: Vec<u8>,
    header_key_separator: Vec<u8>,
    null: Option<Vec<u8>>,
    /// How many lines were read.
    number: u64,
}

impl Lines {
    fn new(properties: &Properties) -> Self {
        let bytes = |name, default| properties.or(name, default).as_bytes().to_vec();
        Self {
            has_key: properties.is("parse.key"),
            has_headers: properties.is("parse.headers"),
            ignores_errors: properties.is("ignore.error"),
            key_separator: bytes("key.separator", "\t"),
            headers_delimiter: bytes("headers.delimiter", "\t"),
            headers_separator: bytes("headers.separator", ","),
            header_key_separator: bytes("headers.key.separator", ":"),
            null: properties.get("null.marker").map(|marker| marker.as_bytes().to_vec()),
            number: 0,
        }
    }

    fn value(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        (self.null.as_deref() != Some(bytes)).then(|| bytes.to_vec())
    }

    fn missing(&self, what: &str, line: &[u8]) -> CliError {
        CliError::Usage(format!(
            "org.apache.kafka.common.KafkaException: No {what} on line number {}: '{}'",
            self.number,
            String::from_utf8_lossy(line)
        ))
    }

    fn parse(&mut self, line: &[u8]) -> Result<Line, CliError> {
        self.number += 1;
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        let (mut rest, mut record) = (line, Line::default());
        if self.has_headers {
            match split_once(rest, &self.headers_delimiter) {
                Some((headers, behind)) => {
                    record.headers = self.headers(headers)?;
                    rest = behind;
                }
                None if self.ignores_errors => {}
                None => return Err(self.missing("headers delimiter found", line)),
            }
        }
        if self.has_key {
            match split_once(rest, &self.key_separator) {
                Some((key, behind)) => {
                    record.key = self.value(key);
                    rest = behind;
                }
                None if self.ignores_errors => {}
                None => return Err(self.missing("key separator found", line)),
            }
        }
        record.value = self.value(rest);
        Ok(record)
    }

    fn headers(&self, mut text: &[u8]) -> Result<Vec<Header>, CliError> {
        if self.value(text).is_none() {
            return Ok(Vec::new());
        }
        let mut headers = Vec::new();
        loop {
            let (pair, more) = match split_once(text, &self.headers_separator) {
                Some((pair, more)) => (pair, Some(more)),
                None => (text, None),
            };
            match split_once(pair, &self.header_key_separator) {
                Some((name, value)) => headers.push((name.to_vec(), self.value(value))),
                None if self.ignores_errors => headers.push((pair.to_vec(), None)),
                None => {
                    return Err(CliError::Usage(format!(
                        "org.apache.kafka.common.KafkaException: No header key separator found in pair '{}' on line number {}",
                        String::from_utf8_lossy(pair),
                        self.number
                    )));
                }
            }
            match more {
                Some(more) => text = more,
                None => return Ok(headers),
            }
        }
    }
}
