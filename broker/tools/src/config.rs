//! `kelda config`: the dynamic configs of topics, brokers, the cluster and groups.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use kelda_client::admin::preview::is_secret;
use kelda_client::admin::{Cluster, ConfigEntry, ConfigOwner};
use kelda_client::connect::{ConnectArgs, not_found};
use kelda_client::refusal::Refusal;
use kelda_client::{CliError, escape, properties, units};
use protocol_compat::ErrorCode;
use serde_json::{Value, json};

use crate::consent::{Acts, Consent};
use crate::gaps::Gaps;
use crate::group::table;
use crate::say;

/// `kelda config`.
#[derive(Debug, Args)]
pub struct Configs {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the configs that differ from their defaults, or those whose name contains a text.
    #[command(visible_aliases = ["describe", "get"])]
    List {
        #[command(flatten)]
        owner: Owner,
        /// A part of a name. Matching configs are listed with their descriptions.
        text: Option<String>,
        /// Include the defaults.
        #[arg(long)]
        all: bool,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Set configs, all or none.
    Set {
        #[command(flatten)]
        owner: Owner,
        /// Durations and sizes take units, as in retention.ms=7d or retention.bytes=10GiB.
        #[arg(value_name = "NAME=VALUE", required_unless_present = "file")]
        configs: Vec<String>,
        /// Read the configs from a properties file, which keeps passwords out of the process list.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        #[command(flatten)]
        mode: Mode,
    },
    /// Delete configs, so that their defaults apply again.
    Unset {
        #[command(flatten)]
        owner: Owner,
        /// Config names.
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        mode: Mode,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
#[command(next_help_heading = "Owner of the configs")]
struct Owner {
    /// A topic.
    #[arg(long, short, value_name = "NAME")]
    topic: Option<String>,
    /// One broker.
    #[arg(long, value_name = "ID")]
    broker: Option<i32>,
    /// The defaults of all brokers.
    #[arg(long)]
    cluster: bool,
    /// A group, which need not exist yet.
    #[arg(long, short, value_name = "ID")]
    group: Option<String>,
    /// A subscription to client metrics.
    #[arg(long, value_name = "NAME")]
    client_metrics: Option<String>,
    /// The log levels of one broker, until it restarts.
    #[arg(long, value_name = "ID")]
    loggers: Option<i32>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = None)]
struct Mode {
    /// Send names that neither the broker nor this command knows.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    acts: Acts,
}

/// A name with its new value, or `None` to delete it.
type Change = (String, Option<String>);

impl Owner {
    fn get(&self) -> ConfigOwner<'_> {
        let named = [
            self.topic.as_deref().map(ConfigOwner::Topic),
            self.broker.map(ConfigOwner::Broker),
            self.group.as_deref().map(ConfigOwner::Group),
            self.client_metrics.as_deref().map(ConfigOwner::ClientMetrics),
            self.loggers.map(ConfigOwner::Loggers),
        ];
        named.into_iter().flatten().next().unwrap_or(ConfigOwner::Cluster)
    }
}

pub(crate) fn split(item: &str) -> Result<(&str, &str), String> {
    let invalid = || format!("config {item}: expected NAME=VALUE, such as retention.ms=60000");
    item.split_once('=').ok_or_else(invalid)
}

/// Splits `NAME=VALUE` arguments, and resolves the units of their values.
pub(crate) fn pairs(given: &[String]) -> Result<Vec<(String, String)>, CliError> {
    let pair = |item: &String| {
        let (name, value) = split(item)?;
        Ok((name.to_owned(), units::deliberate(name, value)?.into_owned()))
    };
    given.iter().map(pair).collect::<Result<_, String>>().map_err(CliError::Usage)
}

/// A value, followed by its readable form.
pub(crate) fn with_unit(name: &str, value: &str) -> String {
    units::readable(name, value).map_or_else(
        || kelda_client::url_login::masked(value).into_owned(),
        |it| format!("{value} ({it})"),
    )
}

impl Configs {
    /// Runs the command.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run(self) -> Result<(), CliError> {
        let connect = || Cluster::connect(&self.connect.load()?);
        match &self.action {
            Action::List { owner, text, all, json } => {
                list(&mut connect()?, owner.get(), text.as_deref(), *all, *json)
            }
            Action::Set { owner, configs, file, mode } => {
                let read = file.as_deref().map(properties::read).transpose()?.unwrap_or_default();
                let read = read.iter().map(|(name, value)| format!("{name}={value}"));
                let given = Vec::from_iter(read.chain(configs.iter().cloned()));
                let pairs = pairs(&given)?;
                let changes = pairs.into_iter().map(|(name, value)| (name, Some(value)));
                change(&mut connect()?, owner.get(), &Vec::from_iter(changes), mode)
            }
            Action::Unset { owner, names, mode } => {
                let changes = names.iter().map(|name| (name.clone(), None));
                change(&mut connect()?, owner.get(), &Vec::from_iter(changes), mode)
            }
        }
    }
}

fn failed(cluster: &mut Cluster, owner: ConfigOwner<'_>, error: Refusal) -> CliError {
    let is_unknown = matches!(error, Refusal::Broker(code, _) if code == ErrorCode::UnknownTopicOrPartition.code());
    match (owner, cluster.bootstrap(), error) {
        (ConfigOwner::Topic(name), Ok(client), _) if is_unknown => not_found(client, name),
        (.., Refusal::Connection(error)) => error.into(),
        (.., error) => CliError::Failed(format!("{owner}: {}", CliError::from(error))),
    }
}

fn shown(name: &str, entry: &ConfigEntry) -> String {
    match &entry.config.value {
        _ if entry.config.is_sensitive => "(hidden)".to_owned(),
        Some(value) => with_unit(name, value),
        None => "-".to_owned(),
    }
}

fn list(
    cluster: &mut Cluster,
    owner: ConfigOwner<'_>,
    text: Option<&str>,
    all: bool,
    json: bool,
) -> Result<(), CliError> {
    let mut entries = cluster.config_entries(owner).map_err(|it| failed(cluster, owner, it))?;
    entries.retain(|name, entry| match text {
        Some(text) => name.contains(text),
        None => all || entry.config.source_name() != "default",
    });
    if json {
        let objects = entries.iter().map(|(name, entry)| {
            json!({
                "name": name,
                "value": entry.config.value,
                "source": entry.config.source_name(),
                "sensitive": entry.config.is_sensitive,
                "read_only": entry.is_read_only,
                "description": entry.help,
            })
        });
        say!("{}", objects.collect::<Value>());
    } else if entries.is_empty() {
        let hint = match (owner, text) {
            (ConfigOwner::Cluster, _) => "; --broker ID shows the values in effect",
            (_, None) => "; --all shows the defaults",
            (_, Some(_)) => "",
        };
        let which = if text.is_some() { "no such config" } else { "no config" };
        errln!("kelda: {which} is set for {}{hint}", escape::line(&owner.to_string()));
    } else if text.is_some() {
        for (name, entry) in &entries {
            say!("{name}={}  [{}]", shown(name, entry), entry.config.source_name());
            entry.help.lines().for_each(|line| say!("    {line}"));
        }
    } else {
        let rows = entries.iter().map(|(name, entry)| {
            vec![name.clone(), entry.config.source_name().to_owned(), shown(name, entry)]
        });
        table(&["NAME", "SOURCE", "VALUE"], &Vec::from_iter(rows));
    }
    Ok(())
}

fn change(
    cluster: &mut Cluster,
    owner: ConfigOwner<'_>,
    changes: &[Change],
    mode: &Mode,
) -> Result<(), CliError> {
    if changes.is_empty() {
        return Err(CliError::Usage("the file has no configs".to_owned()));
    }
    let before = match cluster.config_entries(owner) {
        Ok(entries) => entries,
        // A broker that is down cannot describe its configs, but the controller can change them.
        Err(_) if mode.force || matches!(owner, ConfigOwner::Broker(_)) => BTreeMap::new(),
        Err(error) => return Err(failed(cluster, owner, error)),
    };
    for (name, _) in changes.iter().filter(|_| !mode.force) {
        let unknown = |text| CliError::Usage(format!("{text} (--force sends it anyway)"));
        owner.check_name(name, &before).map_err(unknown)?;
    }
    let borrowed = Vec::from_iter(changes.iter().map(|(name, it)| (&**name, it.as_deref())));
    let (consent, gaps) = (mode.acts.consent(), Gaps::default());
    let send = |cluster: &mut Cluster, validate_only| {
        let result = cluster.change_configs(owner, &borrowed, validate_only);
        result.map(|it| gaps.report_of_broker(it)).map_err(|error| failed(cluster, owner, error))
    };
    if consent != Consent::Given {
        send(cluster, true)?;
    }
    if consent.obtain(|| cluster.preview_configs(owner, &borrowed))? {
        send(cluster, false)?;
    }
    let would = consent.verb("", "would ");
    for (name, value) in borrowed {
        let old = before.get(name);
        let was = match old.map(|it| shown(name, it)).as_deref() {
            None | Some("-") => String::new(),
            Some("") => ", was empty".to_owned(),
            Some(old) => format!(", was {old}"),
        };
        match value {
            Some(_) if is_secret(name, old) => {
                say!("{would}set {name} for {owner}");
            }
            Some(value) => say!("{would}set {name}={} for {owner}{was}", with_unit(name, value)),
            None if old.is_some_and(|it| it.is_own) || before.is_empty() || mode.force => {
                say!("{would}unset {name} for {owner}{was}");
            }
            None => say!("{name} is not set for {owner}"),
        }
        if let Some(reason) = old.and_then(|it| it.help.strip_prefix("No effect. ")) {
            errln!("kelda: {} has no effect. {}", escape::line(name), escape::line(reason));
        }
    }
    gaps.check()
}
