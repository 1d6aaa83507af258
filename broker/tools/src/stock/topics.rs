//! `kafka-topics`: what it prints, in which order, and its exit codes are those of Apache Kafka 4.4.0.
//! Names are regular expressions, but for `--create`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{Args, Parser};
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::metadata_response::{
    MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, CreatePartitionsRequest, MetadataRequest, TopicName};
use kelda_client::client::{Client, name_of, text};
use kelda_client::connect::{name, topics};
use kelda_client::error::CliError;
use kelda_client::escape;
use protocol_compat::ErrorCode;
use protocol_compat::hashing::java_string_hash;
use protocol_compat::ids::{from_base64, to_base64};

use super::properties::Properties;
use super::{HASH_MAP_CAPACITY, KAFKA_VERSION, failed, in_hash_order, log, pattern};
use crate::output::print_raw;
use crate::topic::{describe_configs, exact_configs as configs};
use crate::{create_topic, delete_topics};
use crate::{internal_topics, say};

/// Configs that are only defaults are not shown.
const SOURCE_DEFAULT: i8 = 5;
const TIMEOUT_MS: i32 = 60_000;

/// Create, list, describe, alter and delete topics.
#[derive(Debug, Parser)]
#[command(name = "kafka-topics", version = KAFKA_VERSION, infer_long_args = true)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub(super) struct KafkaTopics {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    #[arg(long, group = "action")]
    list: bool,
    #[arg(long, group = "action")]
    describe: bool,
    #[arg(long, group = "action", requires = "topic")]
    create: bool,
    #[arg(long, group = "action", requires_all = ["topic", "partitions"])]
    alter: bool,
    #[arg(long, group = "action", requires = "topic")]
    delete: bool,
    #[arg(long)]
    topic: Option<String>,
    #[arg(long)]
    topic_id: Option<String>,
    #[arg(long, allow_negative_numbers = true, conflicts_with_all = ["list", "describe", "delete"])]
    partitions: Option<i32>,
    #[arg(long, allow_negative_numbers = true, conflicts_with_all = ["list", "describe", "alter", "delete"])]
    replication_factor: Option<i32>,
    /// The replicas of each partition, such as 1:2,2:3.
    #[arg(long, conflicts_with_all = ["list", "describe", "delete", "replication_factor"])]
    replica_assignment: Option<String>,
    #[arg(long, value_name = "NAME=VALUE", conflicts_with_all = ["list", "describe", "alter", "delete"])]
    config: Vec<String>,
    #[arg(long, conflicts_with_all = ["list", "describe", "alter", "delete"])]
    if_not_exists: bool,
    #[arg(long, conflicts_with_all = ["list", "create"])]
    if_exists: bool,
    #[arg(long, conflicts_with_all = ["create", "alter", "delete"])]
    exclude_internal: bool,
    /// Ignored; accepted for compatibility.
    #[arg(long)]
    partition_size_limit_per_response: Option<i32>,
    #[command(flatten)]
    only: Only,
}

// What `--describe` shows alone. No `///`: clap would take it for what the tool is about.
#[derive(Debug, Args)]
struct Only {
    #[arg(long, conflicts_with_all = ["list", "create", "alter", "delete"])]
    under_replicated_partitions: bool,
    #[arg(long, conflicts_with_all = ["list", "create", "alter", "delete"])]
    unavailable_partitions: bool,
    #[arg(long, conflicts_with_all = ["list", "create", "alter", "delete"])]
    under_min_isr_partitions: bool,
    #[arg(long, conflicts_with_all = ["list", "create", "alter", "delete"])]
    at_min_isr_partitions: bool,
    #[arg(long, conflicts_with_all = [
        "list", "create", "alter", "delete",
        "under_replicated_partitions", "unavailable_partitions", "under_min_isr_partitions", "at_min_isr_partitions",
    ])]
    topics_with_overrides: bool,
}

impl KafkaTopics {
    pub(super) fn run(self) -> Result<(), CliError> {
        if self.create && self.partitions.is_some() && self.replica_assignment.is_some() {
            let said = "Option \"[replica-assignment]\" can't be used with option \"[partitions]\"";
            return Err(CliError::Usage(said.to_owned()));
        }
        self.act().map_err(|error| {
            say!("Error while executing topic command : {error}");
            log(&format!("ERROR {error}"));
            CliError::Said
        })
    }

    fn act(&self) -> Result<(), CliError> {
        let assignment = self.replica_assignment.as_deref().map_or(Ok(Vec::new()), assignment)?;
        let config = Properties::of_client(self.command_config.as_deref(), &[])?;
        let mut client = config.connect(&self.bootstrap_server, "adminclient-1")?.client()?;
        if self.create {
            return self.create(&mut client, &assignment);
        }
        let id = self.topic_id.as_deref().map(id).transpose()?.filter(|id| !id.is_nil());
        let mut found = topics(&mut client, &[])?;
        found.retain(|topic| !(self.exclude_internal && topic.is_internal));
        if let Some(id) = id.filter(|_| self.describe) {
            found.retain(|topic| topic.topic_id == id);
            if found.is_empty() && !self.if_exists {
                return Err(failed(format!(
                    "TopicId '{}' does not exist as expected",
                    to_base64(id)
                )));
            }
        } else if let Some(pattern) = &self.topic {
            let pattern = pattern::compile(pattern)?;
            found.retain(|topic| pattern.is_match(name(topic)));
            if found.is_empty() && !self.list && !self.if_exists {
                let wanted = self.topic.as_deref().unwrap_or_default();
                return Err(failed(format!("Topic '{wanted}' does not exist as expected")));
            }
        }
        if self.list {
            let names: Vec<_> = found.iter().map(name).map(escape::line).collect();
            print_raw(names.join("\n").as_bytes());
            Ok(())
        } else if found.is_empty() {
            Ok(())
        } else if self.describe {
            self.only.describe(&mut client, found)
        } else if self.alter {
            let count = self.partitions.unwrap_or_default();
            add_partitions(&mut client, &found, count, &assignment)
        } else {
            // A pattern such as `.*` means the user's own topics.
            if !found.iter().all(internal_topics::is_internal) {
                found.retain(|topic| !internal_topics::is_internal(topic));
            }
            internal_topics::refuse_deletion(&found)?;
            let names: Vec<_> = found.iter().map(|topic| name(topic).to_owned()).collect();
            let results = delete_topics(&mut client, &names, TIMEOUT_MS)?;
            let mut results = results.iter();
            results.try_for_each(|result| done(result.error_code, result.error_message.as_deref()))
        }
    }

    fn create(&self, client: &mut Client, assignment: &[Vec<BrokerId>]) -> Result<(), CliError> {
        let name = self.topic.as_deref().unwrap_or_default();
        let is_pair = |config: &String| config.trim_end_matches('=').split('=').count() == 2;
        if !self.config.iter().all(is_pair) {
            return Err(failed(
                "requirement failed: Invalid topic config: all configs to be added must be in the format \"key=val\".",
            ));
        }
        let config: Vec<_> = self
            .config
            .iter()
            .map(|config| config.split('=').map(str::trim).collect::<Vec<_>>().join("="))
            .collect();
        if name.contains(['.', '_']) {
            say!(
                "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') could collide. To avoid issues it is best to use either, but not both."
            );
        }
        let replicas = self.replication_factor.map_or(Ok(-1), i16::try_from);
        let replicas =
            replicas.ok().filter(|count| *count > 0 || self.replication_factor.is_none());
        let Some(replicas) = replicas else {
            return Err(failed("The replication factor must be between 1 and 32767 inclusive"));
        };
        if self.partitions.is_some_and(|count| count < 1) {
            return Err(failed("The partitions must be greater than 0"));
        }
        let assignments = (0..).zip(assignment).map(|(index, brokers)| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(brokers.clone())
        });
        let topic = CreatableTopic::default()
            .with_name(TopicName(text(name)))
            .with_num_partitions(self.partitions.unwrap_or(-1))
            .with_replication_factor(replicas)
            .with_assignments(assignments.collect())
            .with_configs(configs(&config)?);
        let result = create_topic(client, topic, TIMEOUT_MS)?;
        if self.if_not_exists && result.error_code == ErrorCode::TopicAlreadyExists.code() {
            return Ok(());
        }
        done(result.error_code, result.error_message.as_deref())?;
        say!("Created topic {name}.");
        Ok(())
    }
}

/// Adds partitions to topics. An assignment names the brokers of those that are there, too.
fn add_partitions(
    client: &mut Client,
    found: &[MetadataResponseTopic],
    count: i32,
    assignment: &[Vec<BrokerId>],
) -> Result<(), CliError> {
    let topics = found.iter().map(|topic| {
        let new = assignment
            .iter()
            .skip(topic.partitions.len())
            .map(|brokers| CreatePartitionsAssignment::default().with_broker_ids(brokers.clone()));
        CreatePartitionsTopic::default()
            .with_name(TopicName(text(name(topic))))
            .with_count(count)
            .with_assignments((!assignment.is_empty()).then(|| new.collect()))
    });
    let request = CreatePartitionsRequest::default()
        .with_topics(topics.collect())
        .with_timeout_ms(TIMEOUT_MS);
    let answer = client.call(&request)?;
    let mut results = answer.results.iter();
    results.try_for_each(|result| done(result.error_code, result.error_message.as_deref()))
}

impl Only {
    fn describe(
        &self,
        client: &mut Client,
        mut found: Vec<MetadataResponseTopic>,
    ) -> Result<(), CliError> {
        let described = describe_configs(client, &found)?;
        let denied = ErrorCode::TopicAuthorizationFailed.code();
        if let Some(result) = described.iter().find(|result| result.error_code == denied) {
            return done(denied, result.error_message.as_deref());
        }
        let nobody = MetadataRequest::default().with_topics(Some(Vec::new()));
        let live = client.call(&nobody)?.brokers.into_iter().map(|broker| broker.node_id).collect();
        // Two maps, the first a copy of another.
        let count = found.len();
        let hash = |topic: &MetadataResponseTopic| java_string_hash(name(topic));
        in_hash_order(&mut found, count * 4 / 3 + 1, hash);
        in_hash_order(&mut found, count, hash);
        let shows_some = self.under_replicated_partitions
            || self.unavailable_partitions
            || self.under_min_isr_partitions
            || self.at_min_isr_partitions;
        for topic in &found {
            let result =
                described.iter().find(|result| result.resource_name.as_str() == name(topic));
            let mut configs = result.map(|result| result.configs.clone()).unwrap_or_default();
            in_hash_order(&mut configs, HASH_MAP_CAPACITY, |config| java_string_hash(&config.name));
            let is_own =
                |config: &&DescribeConfigsResourceResult| config.config_source != SOURCE_DEFAULT;
            let has_own = configs.iter().any(|config| is_own(&config));
            if !shows_some && (has_own || !self.topics_with_overrides) {
                print_topic(topic, configs.iter().filter(is_own));
            }
            let min_isr = configs.iter().find(|config| &*config.name == "min.insync.replicas");
            let min_isr =
                min_isr.and_then(|config| config.value.as_deref()?.parse().ok()).unwrap_or(1);
            let partitions = topic.partitions.iter().filter(|partition| {
                !self.topics_with_overrides
                    && (!shows_some || self.shows(partition, min_isr, &live))
            });
            partitions.for_each(|partition| print_partition(name(topic), partition));
        }
        Ok(())
    }

    /// Whether a partition is one of those that were asked for.
    fn shows(
        &self,
        partition: &MetadataResponsePartition,
        min_isr: usize,
        live: &BTreeSet<BrokerId>,
    ) -> bool {
        let (replicas, isr) = (partition.replica_nodes.len(), partition.isr_nodes.len());
        let has_leader = partition.leader_id.0 >= 0;
        self.under_replicated_partitions && isr < replicas
            || self.unavailable_partitions && !live.contains(&partition.leader_id)
            || self.under_min_isr_partitions && (!has_leader || isr < min_isr)
            || self.at_min_isr_partitions && isr == min_isr
    }
}

fn print_topic<'a>(
    topic: &MetadataResponseTopic,
    configs: impl Iterator<Item = &'a DescribeConfigsResourceResult>,
) {
    let configs = configs
        .map(|config| format!("{}={}", &*config.name, config.value.as_deref().unwrap_or("null")));
    say!(
        "Topic: {}\tTopicId: {}\tPartitionCount: {}\tReplicationFactor: {}\tConfigs: {}",
        name(topic),
        to_base64(topic.topic_id),
        topic.partitions.len(),
        topic.partitions.first().map_or(0, |partition| partition.replica_nodes.len()),
        configs.collect::<Vec<_>>().join(","),
    );
}

fn print_partition(topic: &str, partition: &MetadataResponsePartition) {
    let ids = |nodes: &[BrokerId]| {
        nodes.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",")
    };
    let leader = match partition.leader_id.0 {
        -1 => "none".to_owned(),
        id => id.to_string(),
    };
    say!(
        "\tTopic: {topic}\tPartition: {}\tLeader: {leader}\tReplicas: {}\tIsr: {}\tElr: \tLastKnownElr: ",
        partition.partition_index,
        ids(&partition.replica_nodes),
        ids(&partition.isr_nodes),
    );
}

/// What a request about a topic came to, in the broker's words.
fn done(code: i16, reason: Option<&str>) -> Result<(), CliError> {
    if code == 0 {
        Ok(())
    } else {
        Err(failed(reason.map_or_else(|| name_of(code), str::to_owned)))
    }
}

fn id(given: &str) -> Result<uuid::Uuid, CliError> {
    from_base64(given).map_err(|_| {
        let size = given.trim_end_matches('=').len() * 3 / 4;
        failed(format!(
            "Input string `{given}` decoded as {size} bytes, which is not equal to the expected 16 bytes of a base64-encoded UUID"
        ))
    })
}

/// The brokers of each partition: `1:2,2:3`.
fn assignment(given: &str) -> Result<Vec<Vec<BrokerId>>, CliError> {
    let mut partitions: Vec<Vec<BrokerId>> = Vec::new();
    for (index, brokers) in given.split(',').enumerate() {
        let mut ids = Vec::new();
        for word in brokers.split(':').map(str::trim) {
            let id = word.parse().map_err(|_| failed(format!("For input string: \"{word}\"")))?;
            ids.push(id);
        }
        let twice: BTreeSet<_> =
            ids.iter().filter(|id| ids.iter().filter(|other| other == id).count() > 1).collect();
        if !twice.is_empty() {
            let twice = twice.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
            return Err(failed(format!(
                "Partition replica lists may not contain duplicate entries: {twice}"
            )));
        }
        if partitions.first().is_some_and(|first| first.len() != ids.len()) {
            return Err(failed(format!(
                "Partition {index} has different replication factor: {ids:?}"
            )));
        }
        partitions.push(ids.into_iter().map(BrokerId).collect());
    }
    Ok(partitions)
}
