//! `kafka-configs`: what is set for topics, brokers, loggers, groups and clients' metrics; quotas are in `quotas.rs`,
//! and SCRAM credentials in `credentials.rs`.

use std::path::PathBuf;

use clap::{Args, Parser};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, ListConfigResourcesRequest,
    MetadataRequest,
};
use kelda_client::client::{Client, text};
use kelda_client::connect::{client_of, empty, name, topics};
use kelda_client::error::CliError;

use super::credentials::{alter_credentials, credentials, describe_credentials, is_scram};
use super::properties::Properties;
use super::quotas::{alter_quotas, check_names, describe_quotas};
use super::{KAFKA_VERSION, TIMEOUT, failed, refused};
use crate::say;

/// `config_operation` that gives a config back to its default.
const DELETE: i8 = 1;
/// Parts of the names of configs whose values are secret.
const SECRETS: [&str; 4] = ["password", "jaas.config", "keystore.key", "secret"];

/// Describe and alter the configs of topics, brokers and groups, quotas, and SCRAM credentials.
#[derive(Debug, Parser)]
#[command(name = "kafka-configs", version = KAFKA_VERSION, infer_long_args = true)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub(super) struct Configs {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    #[arg(long, group = "action", conflicts_with_all = ["add_config", "add_config_file", "delete_config"])]
    describe: bool,
    #[arg(long, group = "action")]
    alter: bool,
    /// Include inherited and default values.
    #[arg(long)]
    all: bool,
    /// Configs to set, such as a=b,c=[d,e].
    #[arg(long, conflicts_with = "add_config_file")]
    add_config: Option<String>,
    /// A properties file of configs to set.
    #[arg(long)]
    add_config_file: Option<PathBuf>,
    /// Comma-separated configs to delete.
    #[arg(long, value_delimiter = ',')]
    delete_config: Vec<String>,
    /// Entity type: topics, brokers, broker-loggers, users, clients, ips, groups or client-metrics.
    #[arg(long)]
    entity_type: Vec<String>,
    /// Entity name. Use --entity-default for the default entity.
    #[arg(long)]
    entity_name: Vec<String>,
    #[command(flatten)]
    short: Short,
}

// Types and names in one. No `///`: clap would take it for what the tool is about.
#[derive(Debug, Args)]
struct Short {
    #[arg(long)]
    topic: Option<String>,
    #[arg(long)]
    client: Option<String>,
    #[arg(long, conflicts_with = "client")]
    client_defaults: bool,
    #[arg(long)]
    user: Option<String>,
    #[arg(long, conflicts_with = "user")]
    user_defaults: bool,
    #[arg(long)]
    broker: Option<String>,
    #[arg(long, conflicts_with = "broker")]
    broker_defaults: bool,
    #[arg(long)]
    broker_logger: Option<String>,
    #[arg(long)]
    ip: Option<String>,
    #[arg(long, conflicts_with = "ip")]
    ip_defaults: bool,
    #[arg(long)]
    client_metrics: Option<String>,
    #[arg(long)]
    group: Option<String>,
}

/// What configs are set for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Topic,
    Client,
    User,
    Broker,
    BrokerLogger,
    Ip,
    ClientMetric,
    Group,
}

const KINDS: [(&str, Kind); 8] = [
    ("topics", Kind::Topic),
    ("clients", Kind::Client),
    ("users", Kind::User),
    ("brokers", Kind::Broker),
    ("broker-loggers", Kind::BrokerLogger),
    ("ips", Kind::Ip),
    ("client-metrics", Kind::ClientMetric),
    ("groups", Kind::Group),
];

impl Kind {
    /// As in `--entity-type`.
    pub(super) fn plural(self) -> &'static str {
        KINDS.iter().find(|(_, kind)| *kind == self).map_or("", |(name, _)| name)
    }

    fn singular(self) -> &'static str {
        let plural = self.plural();
        plural.strip_suffix('s').unwrap_or(plural)
    }

    /// `resource_type` in requests, and `source` of what is set for one by name; quotas have none.
    fn resource(self) -> Option<(i8, i8)> {
        match self {
            Self::Topic => Some((2, 1)),
            Self::Broker => Some((4, 2)),
            Self::BrokerLogger => Some((8, 6)),
            Self::ClientMetric => Some((16, 7)),
            Self::Group => Some((32, 8)),
            Self::Client | Self::User | Self::Ip => None,
        }
    }
}

/// `source` of what is set for all brokers.
const SOURCE_DEFAULT_BROKER: i8 = 3;

fn source(code: i8) -> &'static str {
    match code {
        1 => "DYNAMIC_TOPIC_CONFIG",
        2 => "DYNAMIC_BROKER_CONFIG",
        3 => "DYNAMIC_DEFAULT_BROKER_CONFIG",
        4 => "STATIC_BROKER_CONFIG",
        5 => "DEFAULT_CONFIG",
        6 => "DYNAMIC_BROKER_LOGGER_CONFIG",
        7 => "DYNAMIC_CLIENT_METRICS_CONFIG",
        8 => "DYNAMIC_GROUP_CONFIG",
        _ => "UNKNOWN",
    }
}

/// A kind and perhaps a name, which is empty for the default of all.
pub(super) type Entity = (Kind, Option<String>);

impl Configs {
    /// `words` are those that the tool was called with: it repeats them where something fails.
    pub(super) fn run(self, words: &str) -> Result<(), CliError> {
        let entities = self.entities()?;
        let client = Properties::of_client(self.command_config.as_deref(), &[])?;
        let mut client = client.connect(&self.bootstrap_server, "kafka-configs")?.client()?;
        let Some((kind, name)) = entities.first() else {
            return Err(failed("At least one entity type must be specified"));
        };
        if self.describe {
            if kind.resource().is_some() {
                return self.describe(&mut client, *kind, name.as_deref());
            }
            describe_quotas(&mut client, &entities)?;
            return match &entities[..] {
                [(Kind::User, user)] if user.as_deref() != Some("") => {
                    describe_credentials(&mut client, user.as_deref())
                }
                _ => Ok(()),
            };
        }
        let added = self.added()?;
        if added.is_empty() && self.delete_config.is_empty() {
            return Err(failed(
                "At least one of --add-config, --add-config-file, or --delete-config must be specified with --alter",
            ));
        }
        let Some(name) = name else {
            return Err(failed(format!(
                "An entity name must be specified with --alter of {}",
                kind.plural()
            )));
        };
        let execution = |error: CliError| {
            failed(format!(
                "Error while executing config command with args '{words}'\njava.util.concurrent.ExecutionException: {error}"
            ))
        };
        let deleted = &self.delete_config;
        if let Some((resource, _)) = kind.resource() {
            // Only the broker itself can validate its key stores and log directories.
            if *kind == Kind::Broker
                && !name.is_empty()
                && let Ok(own) = broker(&mut client, name)
            {
                client = own;
            }
            self.alter(&mut client, resource, name, &added).map_err(execution)?;
        } else {
            check_names(&entities, &added, deleted)?;
            let mut names = added.iter().map(|(name, _)| name).chain(deleted);
            if !names.clone().any(|name| is_scram(name)) {
                alter_quotas(&mut client, &entities, &added, deleted)?;
            } else if name.is_empty() {
                return Err(failed(
                    "The use of --entity-default or --user-defaults is not allowed with User SCRAM Credentials using --bootstrap-server.",
                ));
            } else if names.all(|name| is_scram(name)) {
                let set = credentials(&added)?;
                alter_credentials(&mut client, name, &set, deleted).map_err(execution)?;
            } else {
                return Err(failed(
                    "Cannot alter both quota and SCRAM credential configs simultaneously for 'users' using --bootstrap-server.",
                ));
            }
        }
        if name.is_empty() {
            say!("Completed updating default config for {} in the cluster.", kind.plural());
        } else {
            say!("Completed updating config for {} {name}.", kind.singular());
        }
        Ok(())
    }

    /// What is asked about. Clients and users may come together.
    fn entities(&self) -> Result<Vec<Entity>, CliError> {
        let mut names = self.entity_name.iter();
        let mut entities: Vec<Entity> = Vec::new();
        for word in &self.entity_type {
            let (_, kind) = KINDS.iter().find(|(name, _)| name == word).ok_or_else(|| {
                failed(format!(
                    "Invalid entity type {word}, the entity type must be one of broker-loggers, topics, clients, users, brokers, ips, client-metrics, groups with a --bootstrap-server or --bootstrap-controller argument"
                ))
            })?;
            entities.push((*kind, names.next().cloned()));
        }
        let short = &self.short;
        let default = |is_given: bool| is_given.then(String::new);
        let short = [
            (Kind::Topic, short.topic.clone()),
            (Kind::Client, short.client.clone().or_else(|| default(short.client_defaults))),
            (Kind::User, short.user.clone().or_else(|| default(short.user_defaults))),
            (Kind::Broker, short.broker.clone().or_else(|| default(short.broker_defaults))),
            (Kind::BrokerLogger, short.broker_logger.clone()),
            (Kind::Ip, short.ip.clone().or_else(|| default(short.ip_defaults))),
            (Kind::ClientMetric, short.client_metrics.clone()),
            (Kind::Group, short.group.clone()),
        ];
        entities.extend(short.into_iter().filter(|(_, name)| name.is_some()));
        for (at, (kind, name)) in entities.iter().enumerate() {
            if entities[..at].iter().any(|(other, _)| other == kind) {
                return Err(failed(format!(
                    "Duplicate entity type(s) specified: {}",
                    kind.plural()
                )));
            }
            let is_for_all = name.as_deref() == Some("");
            let action = if self.describe { "describe" } else { "alter" };
            if is_for_all && !matches!(kind, Kind::Broker | Kind::Client | Kind::User | Kind::Ip) {
                return Err(failed(format!(
                    "--entity-default must not be specified with --{action} of {}",
                    kind.plural()
                )));
            }
            let id = name.as_deref().filter(|_| matches!(kind, Kind::Broker | Kind::BrokerLogger));
            if let Some(id) = id.filter(|id| !is_for_all && id.parse::<i32>().is_err()) {
                return Err(failed(format!(
                    "The entity name for {} must be a valid integer broker id, but it is: {id}",
                    kind.plural()
                )));
            }
        }
        let may_be_two = |(kind, _): &Entity| matches!(kind, Kind::Client | Kind::User);
        if entities.len() > 1 && !entities.iter().all(may_be_two) {
            return Err(failed(
                "Only 'users' and 'clients' entity types may be specified together",
            ));
        }
        let names = self.entity_name.len();
        if self.alter && names > 0 && names != self.entity_type.len() {
            return Err(failed("An entity name must be specified for every entity type"));
        }
        Ok(entities)
    }

    fn added(&self) -> Result<Vec<(String, String)>, CliError> {
        if let Some(path) = &self.add_config_file {
            return Ok(Properties::read(Some(path), &[])?.into_pairs());
        }
        let mut pairs = Vec::new();
        for item in split(self.add_config.as_deref().unwrap_or_default()) {
            let (name, value) = item.split_once('=').ok_or_else(|| {
                failed(
                    "Invalid entity config: all configs to be added must be in the format \"key=val\" or \"key=[val1,val2]\" to group values which contain commas.",
                )
            })?;
            let value = value.trim();
            let inner = value.strip_prefix('[').and_then(|value| value.strip_suffix(']'));
            pairs.push((name.trim().to_owned(), inner.unwrap_or(value).to_owned()));
        }
        Ok(pairs)
    }

    fn alter(
        &self,
        client: &mut Client,
        resource: i8,
        name: &str,
        added: &[(String, String)],
    ) -> Result<(), CliError> {
        let set = added.iter().map(|(name, value)| {
            AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        let deleted = self.delete_config.iter().map(|name| {
            AlterableConfig::default()
                .with_name(text(name))
                .with_config_operation(DELETE)
                .with_value(None)
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(resource)
            .with_resource_name(text(name))
            .with_configs(set.chain(deleted).collect());
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let answer = client.call(&request)?;
        let result = answer.responses.first().ok_or_else(empty)?;
        match result.error_code {
            0 => Ok(()),
            code => Err(failed(refused(code, result.error_message.as_deref()))),
        }
    }

    fn describe(
        &self,
        client: &mut Client,
        kind: Kind,
        name: Option<&str>,
    ) -> Result<(), CliError> {
        let there = entities_of(client, kind)?;
        let names = match name {
            Some("") => vec![String::new()],
            Some(name) if there.iter().any(|there| there == name) => vec![name.to_owned()],
            Some(name) => {
                say!(
                    "The {} '{name}' doesn't exist and doesn't have dynamic config.",
                    kind.singular()
                );
                return Ok(());
            }
            None if kind == Kind::Broker => there.into_iter().chain([String::new()]).collect(),
            None => there,
        };
        for name in names {
            let what = if self.all { "All" } else { "Dynamic" };
            if name.is_empty() {
                say!("Default configs for {} in the cluster are:", kind.plural());
            } else {
                say!("{what} configs for {} {name} are:", kind.singular());
            }
            let (resource, own) = kind.resource().unwrap_or_default();
            let own = if name.is_empty() { SOURCE_DEFAULT_BROKER } else { own };
            let asked = DescribeConfigsResource::default()
                .with_resource_type(resource)
                .with_resource_name(text(&name))
                .with_configuration_keys(None);
            let request = DescribeConfigsRequest::default()
                .with_resources(vec![asked])
                .with_include_synonyms(true);
            // A broker knows its own alone.
            let answer = match kind {
                Kind::Broker if !name.is_empty() => broker(client, &name)?.call(&request)?,
                _ => client.call(&request)?,
            };
            let result = answer.results.into_iter().next().ok_or_else(empty)?;
            if result.error_code != 0 {
                return Err(failed(refused(result.error_code, result.error_message.as_deref())));
            }
            let mut configs = result.configs;
            configs.retain(|config| self.all || config.config_source == own);
            configs.sort_by(|a, b| a.name.cmp(&b.name));
            configs.iter().for_each(print);
        }
        Ok(())
    }
}

/// An argument for an error message, cut off at the value of its first secret. Kafka's tool
/// repeats secrets.
pub(super) fn redacted(word: &str) -> String {
    let lower = word.to_ascii_lowercase();
    let secret = SECRETS.iter().filter_map(|name| lower.find(name)).min();
    let value = secret.and_then(|at| Some(at + lower[at..].find('=')? + 1));
    value.map_or_else(|| word.to_owned(), |at| format!("{}[hidden]", &word[..at]))
}

/// A connection to the broker with this id.
fn broker(client: &mut Client, id: &str) -> Result<Client, CliError> {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let mut brokers = client.call(&request)?.brokers.into_iter();
    let found = brokers.find(|broker| broker.node_id.0.to_string() == id).ok_or_else(empty)?;
    Ok(client_of(client, &found, TIMEOUT)?)
}

fn print(config: &DescribeConfigsResourceResult) {
    let or_null = |value: Option<&str>| value.unwrap_or("null").to_owned();
    let synonyms = config.synonyms.iter().map(|synonym| {
        let value = or_null(synonym.value.as_deref());
        format!("{}:{}={value}", source(synonym.source), synonym.name.as_str())
    });
    say!(
        "  {}={} sensitive={} synonyms={{{}}}",
        config.name.as_str(),
        or_null(config.value.as_deref()),
        config.is_sensitive,
        synonyms.collect::<Vec<_>>().join(", ")
    );
}

/// The items of a list with commas between, but for those in brackets.
fn split(list: &str) -> Vec<&str> {
    let mut depth = 0_usize;
    let items = list.split(|char| {
        match char {
            '[' => depth += 1,
            ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        char == ',' && depth == 0
    });
    items.filter(|item| !item.is_empty()).collect()
}

/// The names that something of this kind has.
fn entities_of(client: &mut Client, kind: Kind) -> Result<Vec<String>, CliError> {
    if kind == Kind::Topic {
        return Ok(topics(client, &[])?.iter().map(|topic| name(topic).to_owned()).collect());
    }
    if matches!(kind, Kind::Broker | Kind::BrokerLogger) {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let brokers = client.call(&request)?.brokers;
        return Ok(brokers.iter().map(|broker| broker.node_id.0.to_string()).collect());
    }
    let (resource, _) = kind.resource().unwrap_or_default();
    let request = ListConfigResourcesRequest::default().with_resource_types(vec![resource]);
    let found = client.call(&request)?.config_resources;
    Ok(found.iter().map(|resource| resource.resource_name.to_string()).collect())
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn brackets_keep_commas() {
        assert_eq!(split("a=[b,c],d=e"), ["a=[b,c]", "d=e"]);
        assert!(split("").is_empty());
    }
}
