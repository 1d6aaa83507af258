//! Kafka's own tools under their own names: `kelda` called as `kafka-topics` or `kafka-topics.sh` is that tool, as far as health
//! checks, init containers and start scripts use it. Flags and texts are those of Apache Kafka 4.4.0. So are the exit
//! codes, except where Kafka's tool exits with 0 after an error or with incomplete output.

mod acls;
mod cluster;
mod columns;
mod configs;
mod console_consumer;
mod console_producer;
mod consumer_groups;
mod credentials;
mod delete_records;
mod exceptions;
mod features;
mod formatter;
mod get_offsets;
mod json_file;
mod leader_election;
mod log_dirs;
pub(crate) mod pattern;
mod properties;
mod quotas;
mod reassign;
mod reset_offsets;
mod reset_plan;
mod storage;
mod target;
mod topics;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::error::ErrorKind;
use kelda_client::admin::Place;
use kelda_client::clock::wall_clock;
use kelda_client::connect::{Connect, brokers};
use kelda_client::error::CliError;
use kelda_client::escape;
use protocol_compat::api_table;
use protocol_compat::hashing::java_string_hash;

use self::acls::Acls;
use self::cluster::{ClusterTool, MetadataQuorum};
use self::configs::Configs;
use self::console_consumer::ConsoleConsumer;
use self::console_producer::ConsoleProducer;
use self::consumer_groups::ConsumerGroups;
use self::delete_records::DeleteRecords;
use self::exceptions::{exception, refused};
use self::features::Features;
use self::get_offsets::GetOffsets;
use self::leader_election::LeaderElection;
use self::log_dirs::LogDirs;
use self::properties::Properties;
use self::reassign::Reassign;
use self::storage::Storage;
use self::topics::KafkaTopics;
use super::log::dump::DumpLog;
use crate::output::print_raw;
use crate::{say, time};

/// What a Java `HashMap` has room for at first.
const HASH_MAP_CAPACITY: usize = 16;
/// The release whose tools these are.
const KAFKA_VERSION: &str = "4.4.0";
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(200);

/// Runs the tool that the program was called as; `None` when it was called by its own name.
pub fn run(
    called_as: &str,
    arguments: Vec<OsString>,
    server_start: fn(Vec<OsString>) -> Result<(), CliError>,
) -> Option<Result<(), CliError>> {
    let tool = called_as.strip_suffix(".sh").unwrap_or(called_as);
    let result = match tool {
        "kafka-acls" => parse::<Acls>(arguments).and_then(Acls::run),
        "kafka-cluster" => parse::<ClusterTool>(arguments).and_then(ClusterTool::run),
        "kafka-configs" => {
            let words = arguments.iter().skip(1).map(|word| word.to_string_lossy());
            let words = words.map(|word| configs::redacted(&word)).collect::<Vec<_>>().join(" ");
            // A name that is empty stands for all, in the order of the names.
            let named = arguments.into_iter().map(|word| {
                if word == "--entity-default" { "--entity-name=".into() } else { word }
            });
            parse::<Configs>(named.collect()).and_then(|tool| tool.run(&words))
        }
        "kafka-console-consumer" => {
            parse::<ConsoleConsumer>(arguments).and_then(ConsoleConsumer::run)
        }
        "kafka-console-producer" => {
            parse::<ConsoleProducer>(arguments).and_then(ConsoleProducer::run)
        }
        "kafka-consumer-groups" => parse::<ConsumerGroups>(arguments).and_then(ConsumerGroups::run),
        "kafka-delete-records" => parse::<DeleteRecords>(arguments).and_then(DeleteRecords::run),
        "kafka-features" => parse::<Features>(arguments).and_then(Features::run),
        "kafka-leader-election" => parse::<LeaderElection>(arguments).and_then(LeaderElection::run),
        "kafka-log-dirs" => parse::<LogDirs>(arguments).and_then(LogDirs::run),
        "kafka-reassign-partitions" => parse::<Reassign>(arguments).and_then(Reassign::run),
        "kafka-dump-log" => parse::<DumpLog>(arguments).and_then(DumpLog::run),
        "kafka-get-offsets" => parse::<GetOffsets>(arguments).and_then(GetOffsets::run),
        "kafka-metadata-quorum" => parse::<MetadataQuorum>(arguments).and_then(MetadataQuorum::run),
        "kafka-topics" => parse::<KafkaTopics>(arguments).and_then(KafkaTopics::run),
        "kafka-broker-api-versions" => parse::<ApiVersions>(arguments).and_then(ApiVersions::run),
        "kafka-storage" => parse::<Storage>(arguments).and_then(Storage::run),
        "kafka-server-start" => server_start(arguments),
        "cub" => parse::<Cub>(arguments).and_then(Cub::run),
        _ if tool.starts_with("kafka-") => Err(CliError::Failed(format!(
            "Kelda does not include {tool}; use the tool from Apache Kafka"
        ))),
        _ => return None,
    };
    // Kafka's tools fail with 1, and do not print their name.
    Some(result.map_err(|error| match error {
        CliError::Said | CliError::Incomplete(_) => error,
        _ => {
            errln!("{}", escape::lines(&error.to_string()));
            CliError::Said
        }
    }))
}

/// Parses the command line of a tool, and handles `--help` and `--version` as Kafka does.
pub fn parse<T: Parser>(arguments: Vec<OsString>) -> Result<T, CliError> {
    T::try_parse_from(arguments).map_err(|error| match error.kind() {
        ErrorKind::DisplayVersion => {
            say!("{KAFKA_VERSION}");
            std::process::exit(0)
        }
        ErrorKind::DisplayHelp => error.exit(),
        // Kafka's tools end with 1 after wrong words.
        _ => CliError::Failed(error.to_string()),
    })
}

#[derive(Debug, Parser)]
#[command(name = "kafka-broker-api-versions", version = KAFKA_VERSION)]
struct ApiVersions {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
}

impl ApiVersions {
    fn run(self) -> Result<(), CliError> {
        let config = Properties::of_client(self.command_config.as_deref(), &[])?;
        let first = config.connect(&self.bootstrap_server, "adminclient-1")?.client()?;
        for (broker, client) in brokers(first, TIMEOUT)? {
            let (host, port, id) = (broker.host.as_str(), broker.port, broker.node_id.0);
            let rack = broker.rack.as_deref().unwrap_or("null");
            say!("{host}:{port} (id: {id} rack: {rack} isFenced: false) -> (");
            let lines: Vec<_> = client
                .versions()
                .map(|(key, min, max)| {
                    let name = api_table::lookup(key).map_or("UNKNOWN", |row| row.name);
                    format!("\t{name}({key}): {min} to {max} [usable: {max}]")
                })
                .collect();
            print_raw(lines.join(",\n").as_bytes());
            say!(")");
        }
        Ok(())
    }
}

#[derive(Debug, Parser)]
#[command(name = "cub")]
enum Cub {
    /// Wait until the expected number of brokers is available.
    KafkaReady {
        /// Comma-separated bootstrap servers.
        #[arg(short = 'b', long)]
        bootstrap_server: String,
        #[arg(short, long)]
        config: Option<PathBuf>,
        expected_brokers: usize,
        timeout: u64,
    },
}

impl Cub {
    fn run(self) -> Result<(), CliError> {
        let Self::KafkaReady { bootstrap_server, expected_brokers, timeout, config } = self;
        let properties = Properties::of_client(config.as_deref(), &[])?;
        let connect = properties.settings(&bootstrap_server, "cub")?;
        let connect = Connect { timeout: timeout.max(1), ..connect };
        let deadline = Instant::now() + Duration::from_secs(timeout);
        loop {
            let count =
                connect.client_of(&bootstrap_server).and_then(|mut client| client.broker_count());
            match count {
                Ok(count) if count >= expected_brokers => return Ok(()),
                _ if Instant::now() < deadline => std::thread::sleep(RETRY),
                Ok(count) => {
                    return Err(CliError::Failed(format!(
                        "expected {expected_brokers} brokers, found {count}"
                    )));
                }
                Err(error) => return Err(CliError::Failed(error.to_string())),
            }
        }
    }
}

fn failed(what: impl Into<String>) -> CliError {
    CliError::Failed(what.into())
}

/// The result of a tool that has already printed its errors.
fn told(has_failed: bool) -> Result<(), CliError> {
    if has_failed { Err(CliError::Said) } else { Ok(()) }
}

/// Prints a line on standard error as Kafka's tools log.
fn log(line: &str) {
    errln!("[{}] {}", time::format(wall_clock().0).replace('.', ","), escape::lines(line));
}

/// The hash code of Java's `TopicPartition`.
fn partition_hash((topic, index): &Place) -> i32 {
    index.wrapping_add(31).wrapping_mul(31).wrapping_add(java_string_hash(topic))
}

/// Items separated by commas.
fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// Puts things in the order in which Kafka's tools meet them: that of a Java `HashMap` by their hashes, made for `capacity` of them.
fn in_hash_order<T>(things: &mut [T], capacity: usize, hash: impl Fn(&T) -> i32) {
    let mut size = capacity.next_power_of_two();
    while things.len() * 4 > size * 3 {
        size *= 2;
    }
    things.sort_by_key(|thing| {
        let hash = hash(thing).cast_unsigned();
        usize::try_from(hash ^ (hash >> 16)).unwrap_or_default() & (size - 1)
    });
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn help_says_what_a_tool_is_for() {
        let about = |tool: clap::Command| tool.get_about().map(ToString::to_string);
        let abouts = [
            (about(KafkaTopics::command()), "Create, list"),
            (about(Configs::command()), "Describe and alter the configs"),
            (about(ConsumerGroups::command()), "List, describe and delete consumer groups"),
            (about(ConsoleProducer::command()), "Write lines"),
        ];
        for (about, due) in abouts {
            assert!(about.as_ref().is_some_and(|text| text.starts_with(due)), "{about:?}");
        }
    }

    #[test]
    fn stock_command_lines_are_understood() {
        for tool in [
            Acls::command(),
            ClusterTool::command(),
            Configs::command(),
            ConsoleConsumer::command(),
            ConsoleProducer::command(),
            ConsumerGroups::command(),
            DeleteRecords::command(),
            DumpLog::command(),
            Features::command(),
            LeaderElection::command(),
            LogDirs::command(),
            Reassign::command(),
            GetOffsets::command(),
            KafkaTopics::command(),
            MetadataQuorum::command(),
            Storage::command(),
        ] {
            tool.debug_assert();
        }
        for line in [
            "kafka-topics --bootstrap-server localhost:9092 --list",
            "kafka-topics.sh --create --if-not-exists --bootstrap-server kafka:9092 --partitions 3 --replication-factor 1 --topic t --config a=b",
            "kafka-topics --describe --bootstrap-server a:1,b:2 --exclude-internal",
            "kafka-topics --describe --bootstrap-server a:1 --under-replicated-partitions --topic t",
            "kafka-topics --alter --bootstrap a:1 --topic t --partitions=4 --replica-assignment 1,1,1,1",
        ] {
            parse::<KafkaTopics>(words(line)).expect(line);
        }
        for line in [
            "kafka-storage random-uuid",
            "kafka-storage format --ignore-formatted -t abc -c /etc/kafka/kafka.properties",
            "kafka-storage.sh format -t=abc -r=4.4 -c=/tmp/strimzi.properties -g",
            "kafka-storage format --cluster-id abc --config f --standalone",
        ] {
            parse::<Storage>(words(line)).expect(line);
        }
        for line in [
            "kafka-consumer-groups --bootstrap-server a:1 --describe",
            "kafka-consumer-groups --bootstrap-server a:1 --describe --group g --state --members",
            "kafka-consumer-groups --bootstrap-server a:1 --list --members",
            "kafka-consumer-groups --bootstrap-server a:1 --delete --group g --state",
            "kafka-consumer-groups --bootstrap-server a:1 --describe --group g --type",
            "kafka-consumer-groups --bootstrap-server a:1 --reset-offsets --group g --dry-run --execute",
            "kafka-consumer-groups --bootstrap-server a:1 --delete-offsets --group g",
            "kafka-consumer-groups --bootstrap-server a:1",
            "kafka-consumer-groups --list",
        ] {
            assert!(parse::<ConsumerGroups>(words(line)).is_err(), "{line}");
        }
        for line in [
            "kafka-reassign-partitions --list",
            "kafka-reassign-partitions --bootstrap-server a:1 --list --verify",
            "kafka-reassign-partitions --bootstrap-server a:1 --list --throttle 1",
            "kafka-reassign-partitions --bootstrap-server a:1 --execute",
            "kafka-reassign-partitions --bootstrap-server a:1 --generate --broker-list 1",
            "kafka-reassign-partitions --bootstrap-controller a:1 --verify --reassignment-json-file f",
        ] {
            assert!(parse::<Reassign>(words(line)).is_err(), "{line}");
        }
        parse::<Cub>(words("cub kafka-ready -b localhost:9092 1 20")).expect("cub");
        for line in [
            "kafka-topics --list",
            "kafka-topics --bootstrap-server a:1",
            "kafka-topics --bootstrap-server a:1 --create",
            "kafka-topics --bootstrap-server a:1 --list --create --topic t",
            "kafka-topics --bootstrap-server a:1 --alter --topic t",
            "kafka-topics --bootstrap-server a:1 --alter --topic t --partitions 2 --config a=b",
            "kafka-topics --bootstrap-server a:1 --alter --topic t --partitions 2 --replication-factor 1",
            "kafka-topics --bootstrap-server a:1 --describe --topic t --if-not-exists",
            "kafka-topics --bootstrap-server a:1 --list --under-replicated-partitions",
            "kafka-topics --bootstrap-server a:1 --describe --topics-with-overrides --unavailable-partitions",
            "kafka-topics --bootstrap-server a:1 --delete --topic t --exclude-internal",
        ] {
            assert!(parse::<KafkaTopics>(words(line)).is_err(), "{line}");
        }
        assert!(run("kelda", Vec::new(), |_| Ok(())).is_none());
        assert!(matches!(run("kafka-jmx.sh", Vec::new(), |_| Ok(())), Some(Err(_))));
    }
}
