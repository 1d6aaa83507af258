//! `kelda topic`.

mod alter;
mod delete;
mod elect;
mod trim;
pub(crate) mod usage;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, DescribeConfigsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use kelda_client::admin::preview::topic_creation;
use kelda_client::admin::topics::create_topic;
use kelda_client::admin::{Cluster, Config, Partition, Place, Sizes, partitions_of};
use kelda_client::client::{Client, refusal, text};
use kelda_client::connect::{Connect, ConnectArgs, empty, name, not_found, topics};
use kelda_client::error::CliError;
use kelda_client::refusal::check;
use kelda_config::tiered::TOPIC_ENABLE;
use kelda_config::valid::boolean;
use protocol_compat::ErrorCode;
use protocol_compat::ids::to_base64;
use serde_json::{Value, json};

use self::usage::Usage;
use crate::balance::ReplicationFactor;
use crate::consent::{Acts, Consent};
use crate::gaps::Gaps;
use crate::{config, internal_topics, say};

/// A topic's `resource_type` in requests about configs.
const TOPIC: i8 = 2;

#[derive(Debug, Args)]
pub(super) struct Topic {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a topic.
    Create {
        /// Topic name.
        name: String,
        /// Number of partitions. Default: the broker's num.partitions.
        #[arg(long, short)]
        partitions: Option<i32>,
        /// Replication factor. Default: the broker's default.replication.factor.
        #[arg(long, short)]
        replication_factor: Option<i16>,
        /// A topic config, such as retention.ms=7d or retention.bytes=10GiB. Repeatable.
        #[arg(long, short, value_name = "NAME=VALUE")]
        config: Vec<String>,
        /// Succeed if the topic already exists.
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        mode: Acts,
    },
    /// List the names of topics.
    List {
        /// Also list internal topics, such as __consumer_offsets.
        #[arg(long)]
        include_internal: bool,
        /// Exclude internal topics, which is the default.
        #[arg(long, conflicts_with = "include_internal")]
        exclude_internal: bool,
        /// Also show partitions, records, sizes and consumer groups.
        #[arg(long, short)]
        long: bool,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Show partitions, replicas and configs, and the local and remote sizes of tiered topics.
    Describe {
        /// Topic names. Default: all topics.
        names: Vec<String>,
        /// Also show the offsets and size of each partition, and the groups with their lag.
        #[arg(long, short)]
        long: bool,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Add partitions, or set and delete configs.
    Alter(alter::Alter),
    /// Add or remove replicas of every partition of a topic. Leaders stay in place.
    ReplicationFactor(ReplicationFactor),
    /// Delete the oldest records of a topic. A dry run unless --execute is given.
    Trim(trim::Trim),
    /// Elect the preferred leaders of a topic, or unclean leaders for its offline partitions.
    ElectLeader(elect::ElectLeader),
    /// Delete topics.
    Delete(delete::Delete),
}

impl Topic {
    pub(super) fn run(self) -> Result<(), CliError> {
        let connect = self.connect.load()?;
        let (mut client, timeout_ms) = (connect.client()?, connect.timeout_ms());
        match self.action {
            Action::Create {
                name,
                partitions,
                replication_factor,
                config,
                if_not_exists,
                mode,
            } => {
                let topic = CreatableTopic::default()
                    .with_name(TopicName(text(&name)))
                    .with_num_partitions(partitions.unwrap_or(-1))
                    .with_replication_factor(replication_factor.unwrap_or(-1))
                    .with_configs(configs(&config)?);
                create(&mut client, topic, timeout_ms, if_not_exists, mode.consent())
            }
            Action::List { include_internal, exclude_internal: _, long, json } => {
                list(&mut client, long.then_some(&connect), include_internal, json)
            }
            Action::Describe { names, long, json } => {
                describe(&connect, &mut client, &names, long, json)
            }
            Action::Trim(trim) => trim.run(&mut Cluster::connect(&connect)?),
            Action::ElectLeader(elect) => elect.run(&mut Cluster::connect(&connect)?),
            Action::Alter(alter) => alter.run(&mut Cluster::connect(&connect)?, timeout_ms),
            Action::ReplicationFactor(change) => change.run(&self.connect),
            Action::Delete(delete) => delete.run(&mut Cluster::connect(&connect)?, timeout_ms),
        }
    }
}

fn config((name, value): (&str, &str)) -> CreatableTopicConfig {
    CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
}

/// The configs of a new topic, whose values may have units.
pub(super) fn configs(given: &[String]) -> Result<Vec<CreatableTopicConfig>, CliError> {
    Ok(config::pairs(given)?.iter().map(|(name, value)| config((name, value))).collect())
}

/// As [`configs`], without units, which Kafka's tools leave to the broker to reject.
pub(super) fn exact_configs(given: &[String]) -> Result<Vec<CreatableTopicConfig>, CliError> {
    given.iter().map(|item| config::split(item).map(config).map_err(CliError::Usage)).collect()
}

/// The partitions of a topic with these indexes, or all of them for an empty list.
fn selected(
    cluster: &mut Cluster,
    topic: &str,
    indexes: &[i32],
) -> Result<BTreeMap<Place, Partition>, CliError> {
    let mut partitions = cluster.partitions(&[topic.to_owned()])?;
    let count = partitions.len();
    if count == 0 {
        return Err(not_found(cluster.bootstrap()?, topic));
    }
    if let Some(index) =
        indexes.iter().find(|it| !partitions.contains_key(&(topic.to_owned(), **it)))
    {
        return Err(CliError::NotFound(format!(
            "topic {topic} has no partition {index}: it has {count}"
        )));
    }
    partitions.retain(|(_, index), _| indexes.is_empty() || indexes.contains(index));
    Ok(partitions)
}

fn is_denied(code: i16) -> bool {
    code == ErrorCode::TopicAuthorizationFailed.code()
}

/// What a request about a topic came to.
fn done(
    client: &mut Client,
    name: &str,
    code: i16,
    reason: Option<&StrBytes>,
) -> Result<(), CliError> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => Ok(()),
        Some(ErrorCode::UnknownTopicOrPartition) => Err(not_found(client, name)),
        _ => {
            let refusal = refusal(code, reason.map(StrBytes::as_str));
            Err(CliError::Failed(format!("topic {name}: {refusal}")))
        }
    }
}

fn create(
    client: &mut Client,
    topic: CreatableTopic,
    timeout_ms: i32,
    if_not_exists: bool,
    consent: Consent,
) -> Result<(), CliError> {
    let (name, configs) = (topic.name.to_string(), topic.configs.clone());
    let pairs =
        || configs.iter().map(|it| (it.name.as_str(), it.value.as_deref().unwrap_or_default()));
    let result = if !consent.obtain(|| Ok(topic_creation(&name, pairs())))? {
        let request =
            CreateTopicsRequest::default().with_topics(vec![topic]).with_validate_only(true);
        client.call(&request.with_timeout_ms(timeout_ms))?.topics.pop().ok_or_else(empty)?
    } else {
        create_topic(client, topic, timeout_ms)?
    };
    if if_not_exists && result.error_code == ErrorCode::TopicAlreadyExists.code() {
        return Ok(());
    }
    done(client, &name, result.error_code, result.error_message.as_ref())?;
    say!("{} topic {name}", consent.verb("created", "would create"));
    for (config, value) in pairs().filter(|_| consent.is_dry_run()) {
        say!("would set {config}={} for topic {name}", config::with_unit(config, value));
    }
    Ok(())
}

/// With `long`, the command connects to all brokers.
fn list(
    client: &mut Client,
    long: Option<&Connect>,
    include_internal: bool,
    json: bool,
) -> Result<(), CliError> {
    let mut found = topics(client, &[])?;
    found.retain(|topic| include_internal || !internal_topics::is_internal(topic));
    let gaps = &Gaps::default();
    if let Some(connect) = long {
        Usage::of(connect, &found, gaps)?.print_list(&found, json);
    } else if json {
        say!("{}", found.iter().map(name).collect::<Value>());
    } else {
        found.iter().for_each(|topic| say!("{}", name(topic)));
    }
    gaps.check()
}

fn describe(
    connect: &Connect,
    client: &mut Client,
    names: &[String],
    long: bool,
    json: bool,
) -> Result<(), CliError> {
    let mut found = topics(client, names)?;
    let failed = found.iter().find(|topic| topic.error_code != 0);
    let failed = failed.map(|topic| (name(topic).to_owned(), topic.error_code));
    found.retain(|topic| topic.error_code == 0);
    let gaps = &Gaps::default();
    let configs = overrides(client, &found, gaps)?;
    let none = BTreeMap::new();
    let of = |topic: &MetadataResponseTopic| configs.get(name(topic)).unwrap_or(&none);
    let tiered =
        found.iter().filter(|it| of(it).get(TOPIC_ENABLE).and_then(|it| boolean(it)) == Some(true));
    let mut sizes = BTreeMap::new();
    let usage = long.then(|| Usage::of(connect, &found, gaps)).transpose()?;
    if !long {
        gaps.or_default(
            "sizes",
            leader_sizes(connect, &Vec::from_iter(tiered.cloned()), &mut sizes),
        );
    }
    let (usage, sizes) = (usage.as_ref(), usage.as_ref().map_or(&sizes, |it| &it.sizes));
    if json {
        say!(
            "{}",
            found.iter().map(|topic| object(topic, of(topic), sizes, usage)).collect::<Value>()
        );
    } else {
        found.iter().for_each(|topic| print(topic, of(topic), sizes, usage));
    }
    match failed {
        None => gaps.check(),
        Some((name, code)) if is_denied(code) => done(client, &name, code, None),
        Some((name, _)) => Err(not_found(client, &name)),
    }
}

/// Adds the sizes that the leaders report, which needs DESCRIBE on the cluster.
fn leader_sizes(
    connect: &Connect,
    topics: &[MetadataResponseTopic],
    sizes: &mut BTreeMap<Place, Sizes>,
) -> Result<(), CliError> {
    if topics.is_empty() {
        return Ok(());
    }
    let (partitions, mut cluster) = (partitions_of(topics), Cluster::connect(connect)?);
    for broker in cluster.brokers()? {
        let led = partitions.iter().filter(|(_, it)| it.leader == Some(broker.id));
        let led = Vec::from_iter(led.map(|(place, _)| place));
        if !led.is_empty() {
            let response = cluster.call(&broker.address, &Sizes::request(led))?;
            check(response.error_code, None)?;
            sizes.extend(Sizes::of(&response));
        }
    }
    Ok(())
}

fn ids(nodes: &[BrokerId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

fn print(
    topic: &MetadataResponseTopic,
    configs: &BTreeMap<String, String>,
    sizes: &BTreeMap<Place, Sizes>,
    usage: Option<&Usage>,
) {
    let join = |list: Vec<String>| if list.is_empty() { "-".to_owned() } else { list.join(",") };
    let texts = |nodes: &[BrokerId]| join(ids(nodes).iter().map(ToString::to_string).collect());
    let replicas = topic.partitions.first().map_or(0, |partition| partition.replica_nodes.len());
    say!(
        "{}  id {}  partitions {}  replicas {replicas}  configs {}",
        name(topic),
        to_base64(topic.topic_id),
        topic.partitions.len(),
        join(configs.iter().map(|(name, value)| format!("{name}={value}")).collect()),
    );
    for partition in &topic.partitions {
        let place = (name(topic).to_owned(), partition.partition_index);
        let sizes = sizes.get(&place).map(|it| {
            if usage.is_some() && it.remote.is_none() {
                return format!("  size {}", HumanBytes(it.local));
            }
            let remote = it.remote.map_or_else(|| "-".to_owned(), |it| HumanBytes(it).to_string());
            format!("  local {}  remote {remote}", HumanBytes(it.local))
        });
        say!(
            "  {}  leader {}  epoch {}  replicas {}  isr {}{}{}",
            partition.partition_index,
            partition.leader_id.0,
            partition.leader_epoch,
            texts(&partition.replica_nodes),
            texts(&partition.isr_nodes),
            sizes.unwrap_or_default(),
            usage.map(|it| it.offsets_text(&place)).unwrap_or_default(),
        );
    }
    usage.iter().for_each(|it| it.print_groups(name(topic)));
}

fn object(
    topic: &MetadataResponseTopic,
    configs: &BTreeMap<String, String>,
    sizes: &BTreeMap<Place, Sizes>,
    usage: Option<&Usage>,
) -> Value {
    let partitions = topic.partitions.iter().map(|partition| {
        let mut object = json!({
            "partition": partition.partition_index,
            "leader": partition.leader_id.0,
            "leader_epoch": partition.leader_epoch,
            "replicas": ids(&partition.replica_nodes),
            "isr": ids(&partition.isr_nodes),
        });
        let place = (name(topic).to_owned(), partition.partition_index);
        usage.iter().for_each(|it| it.add_offsets(&place, &mut object));
        if let Some(sizes) = sizes.get(&place) {
            object["local_bytes"] = json!(sizes.local);
            object["remote_bytes"] = json!(sizes.remote);
        }
        object
    });
    let mut object = json!({
        "name": name(topic),
        "id": to_base64(topic.topic_id),
        "is_internal": topic.is_internal,
        "configs": configs,
        "partitions": partitions.collect::<Value>(),
    });
    if let Some(usage) = usage {
        object["groups"] = usage.groups_json(name(topic));
    }
    object
}

/// What DescribeConfigs says of topics.
pub(super) fn describe_configs(
    client: &mut Client,
    topics: &[MetadataResponseTopic],
) -> Result<Vec<DescribeConfigsResult>, CliError> {
    if topics.is_empty() {
        return Ok(Vec::new());
    }
    let resources = topics.iter().map(|topic| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(name(topic)))
            .with_configuration_keys(None)
    });
    let request = DescribeConfigsRequest::default().with_resources(resources.collect());
    Ok(client.call(&request)?.results)
}

/// The topics' own configs.
fn overrides(
    client: &mut Client,
    topics: &[MetadataResponseTopic],
    gaps: &Gaps,
) -> Result<BTreeMap<String, BTreeMap<String, String>>, CliError> {
    let own = |result: &DescribeConfigsResult| {
        let own = result.configs.iter().filter(|it| it.config_source == Config::SOURCE_TOPIC);
        own.map(|config| {
            (config.name.to_string(), config.value.as_deref().unwrap_or_default().to_owned())
        })
        .collect()
    };
    let results = describe_configs(client, topics)?;
    for result in results.iter().filter(|result| result.error_code != 0) {
        let why = match result.error_code {
            code if is_denied(code) => "hidden: no ACL allows DESCRIBE_CONFIGS".to_owned(),
            code => format!("missing: {}", refusal(code, result.error_message.as_deref())),
        };
        gaps.report(&format!("the configs of topic {} are {why}", result.resource_name));
    }
    Ok(results.iter().map(|result| (result.resource_name.to_string(), own(result))).collect())
}
