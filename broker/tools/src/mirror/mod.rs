//! `kelda mirror`. The brokers do the work, so an interrupted command leaves its operation running.

mod operations;
mod print;
pub(crate) mod status;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use kelda_client::admin::Cluster;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::refusal::check;
use kelda_client::report;
use serde_json::{Map, Value, json};

use self::status::MirrorStatus;
use crate::balance::parse_rate;
use crate::say;
use crate::time::parse_duration;

/// The arguments of `kelda mirror`.
#[derive(Debug, Args)]
pub struct Mirror {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Try the source from every broker, and list what a mirror would copy. Changes nothing.
    Check(Definition),
    /// Check the source, and start to copy it.
    Create(Definition),
    /// Show the lag, the groups and the problems of one mirror or of all. Exits with 6 on a problem.
    Status {
        /// The mirror.
        name: Option<String>,
        /// Print JSON, with every partition.
        #[arg(long)]
        json: bool,
        /// First wait until the copy has all that the source has now.
        #[arg(long, requires = "name")]
        wait: bool,
    },
    /// Change a mirror's settings. Topics that it has copied stay in it.
    Alter {
        #[command(flatten)]
        definition: Definition,
        /// Accept a source with another cluster id, such as a restored one.
        #[arg(long, value_name = "ID", allow_hyphen_values = true)]
        cluster_id: Option<String>,
    },
    /// Stop all requests to the source, and cancel a promotion or a verification.
    Pause(Named),
    /// Continue after a pause or a restore.
    Resume(Named),
    /// Compare all local records with the source's. A partition that differs stops.
    Verify(Named),
    /// Make the topics writable once they have all of the source's records, or change nothing.
    Promote {
        #[command(flatten)]
        named: Named,
        /// Only the topics that match this regular expression.
        #[arg(long, value_name = "REGEX")]
        topics: Option<String>,
        /// How long the source must get no record.
        #[arg(long, default_value = "3s", value_parser = parse_duration, value_name = "DURATION")]
        quiet: Duration,
        /// Give up after this time without progress.
        #[arg(long, default_value = "30s", value_parser = parse_duration, value_name = "DURATION")]
        give_up_after: Duration,
    },
    /// Show what would be lost without the source; with --apply, make the topics writable.
    Failover {
        #[command(flatten)]
        named: Named,
        /// Fail over.
        #[arg(long)]
        apply: bool,
    },
    /// Show the topics that are not being copied; with --apply, set aside what the source lacks, and copy.
    Resync {
        #[command(flatten)]
        named: Named,
        /// The topics that match this regular expression, even if they are promoted. Default: those
        /// that have stopped, and those that existed here before the mirror.
        #[arg(long, value_name = "REGEX")]
        topics: Option<String>,
        /// Resync.
        #[arg(long)]
        apply: bool,
    },
    /// Write the records and group offsets since the promotion back to the source, and mirror it again.
    Return {
        #[command(flatten)]
        named: Named,
        /// Keep the topics writable, and only start to write their records back.
        #[arg(long)]
        prepare: bool,
        /// End a return, and make the topics writable here. It can start again later.
        #[arg(long, conflicts_with = "prepare")]
        cancel: bool,
    },
    /// Delete a mirror whose topics are promoted or failed over. The topics stay.
    Delete(Named),
}

#[derive(Debug, Args)]
struct Named {
    /// The mirror. Each broker has its source's client properties in NAME.properties in kelda.mirror.dir.
    name: String,
}

#[derive(Debug, Args)]
struct Definition {
    #[command(flatten)]
    named: Named,
    /// The topics to copy, as a regular expression for the whole name. Default: all.
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// The groups whose offsets to copy. Default: all; '' selects none.
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Copy the ACLs of those topics and groups.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    acls: Option<bool>,
    /// Copy the schema registry's topic.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    schemas: Option<bool>,
    /// Keep records that the source deletes: the topics' own retention applies, by default none.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    keep: Option<bool>,
    /// The bytes per second that each broker may fetch, such as 100M, or unlimited.
    #[arg(long, value_parser = parse_rate)]
    rate: Option<u64>,
    /// The replicas of new topics. Default: three, as far as there are brokers.
    #[arg(long, short = 'r', value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// A config for new topics, such as remote.storage.enable=true; NAME= removes it. One that the
    /// mirror copies replaces the source's value in all topics.
    #[arg(long, short = 'c', value_name = "NAME=VALUE")]
    config: Vec<String>,
}

/// Whether a whole name matches. `None` matches all.
fn matcher(pattern: Option<&str>) -> Result<impl Fn(&str) -> bool + use<>, CliError> {
    let pattern = pattern.unwrap_or(".*");
    let regex = kelda_pattern::compile_whole(pattern).map_err(|error| {
        CliError::Usage(format!("{pattern} is not a regular expression: {error}"))
    })?;
    Ok(move |name: &str| regex.is_match(name).unwrap_or(false))
}

impl Definition {
    /// The settings that the arguments give, over the defaults of a new mirror if it `is_new`.
    fn settings(&self, is_new: bool) -> Result<Map<String, Value>, CliError> {
        let mut settings = Map::new();
        for (name, pattern) in [("topics", &self.topics), ("groups", &self.groups)] {
            let pattern = pattern.as_deref().or_else(|| is_new.then_some(".*"));
            drop(matcher(pattern)?);
            settings.extend(pattern.map(|it| (name.to_owned(), it.into())));
        }
        let pairs = self.config.iter().map(|it| it.split_once('=').ok_or(it));
        let configs = pairs.collect::<Result<BTreeMap<_, _>, _>>();
        let configs =
            configs.map_err(|it| CliError::Usage(format!("--config {it}: expected NAME=VALUE")))?;
        let given = [
            ("acls", self.acls.map(Value::from)),
            ("schemas", self.schemas.map(Value::from)),
            ("keep", self.keep.map(Value::from)),
            ("rate", self.rate.map(|it| json!((it < u64::MAX).then_some(it)))),
            ("replication_factor", self.replication_factor.map(Value::from)),
            ("configs", (!configs.is_empty()).then(|| json!(configs))),
        ];
        settings
            .extend(given.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
        Ok(settings)
    }
}

/// One mirror of a cluster.
struct Session {
    cluster: Cluster,
    name: String,
}

impl Session {
    fn change(&mut self, change: &Value) -> Result<(), CliError> {
        let response = self.cluster.call_any(&controller::mirror::request(&self.name, change))?;
        let row = response.responses.first().ok_or_else(kelda_client::connect::empty)?;
        if row.error_code == protocol_compat::ErrorCode::ResourceNotFound.code() {
            return Err(self.not_found());
        }
        Ok(check(row.error_code, row.error_message.as_deref())?)
    }

    fn not_found(&self) -> CliError {
        CliError::NotFound(format!(
            "mirror {} does not exist: `kelda mirror status` lists the mirrors",
            self.name
        ))
    }

    fn status(&mut self) -> Result<MirrorStatus, CliError> {
        self.query_status(false)
    }

    /// With `refresh`, a later status has newer metadata of the source.
    fn query_status(&mut self, refresh: bool) -> Result<MirrorStatus, CliError> {
        let query = json!({"op": "status", "name": self.name, "refresh": refresh});
        let json = self.cluster.persist(|it| Ok(report::mirror(it.bootstrap()?, &query)?))?;
        status::parse(json)?.pop().ok_or_else(|| self.not_found())
    }

    /// Prints what the brokers find, and fails if one of them could not copy.
    fn check(&mut self, settings: &Map<String, Value>) -> Result<(), CliError> {
        controller::mirror::name_error(&self.name)
            .map_or(Ok(()), |it| Err(CliError::Usage(it.to_owned())))?;
        let (query, mut findings) =
            (json!({"op": "check", "name": self.name, "settings": settings}), BTreeMap::new());
        for broker in self.cluster.brokers()?.into_iter().filter(|it| !it.is_fenced) {
            let found = report::mirror(self.cluster.connection(&broker.address)?, &query)?;
            let denied = || {
                CliError::Failed(format!(
                    "broker {} does not support mirrors, or the ACLs deny ALTER on the cluster",
                    broker.id
                ))
            };
            findings.insert(broker.id, found.ok_or_else(denied)?);
        }
        print::findings(&findings)
    }
}

impl Mirror {
    /// Runs the command.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run(self) -> Result<(), CliError> {
        let connect = self.connect.load()?;
        let open = |name: &str| {
            Ok::<_, CliError>(Session {
                cluster: Cluster::connect(&connect)?,
                name: name.to_owned(),
            })
        };
        let alter = |name: &str, settings: Value, done: &str| {
            open(name)?.change(&json!({"op": "alter", "settings": settings}))?;
            say!("{done} mirror {name}.");
            Ok(())
        };
        match self.action {
            Action::Check(it) => open(&it.named.name)?.check(&it.settings(true)?),
            Action::Create(it) => {
                let (name, settings) = (&it.named.name, it.settings(true)?);
                let mut session = open(name)?;
                session.check(&settings)?;
                session.change(&json!({"op": "create", "settings": settings}))?;
                say!(
                    "Created mirror {name}. `kelda mirror status {name} --wait` shows the progress of the copy."
                );
                Ok(())
            }
            Action::Status { name, json, wait } => {
                let mut session = open(name.as_deref().unwrap_or_default())?;
                if wait {
                    session.await_copy()?;
                }
                let all = status::fetch(session.cluster.bootstrap()?, name.as_deref())?;
                let mirrors = status::parse(all.clone())?;
                if name.is_some() && mirrors.is_empty() {
                    return Err(session.not_found());
                }
                print::status(&mirrors, all.as_ref().filter(|_| json))
            }
            Action::Alter { definition, cluster_id } => {
                let mut settings = definition.settings(false)?;
                settings.extend(cluster_id.map(|id| ("cluster_id".to_owned(), id.into())));
                if settings.is_empty() {
                    return Err(CliError::Usage("name a setting to change: see --help".to_owned()));
                }
                alter(&definition.named.name, settings.into(), "Altered")
            }
            Action::Pause(it) => alter(&it.name, json!({"paused": true}), "Paused"),
            Action::Resume(it) => alter(&it.name, json!({"paused": false}), "Resumed"),
            Action::Verify(it) => open(&it.name)?.verify(),
            Action::Promote { named, topics, quiet, give_up_after } => {
                open(&named.name)?.promote(topics.as_deref(), quiet, give_up_after)
            }
            Action::Failover { named, apply } => open(&named.name)?.fail_over(apply),
            Action::Resync { named, topics, apply } => {
                open(&named.name)?.resync(topics.as_deref(), apply)
            }
            Action::Return { named, cancel: true, .. } => open(&named.name)?.cancel_return(),
            Action::Return { named, prepare, .. } => open(&named.name)?.go_back(!prepare),
            Action::Delete(Named { name }) => {
                let mut session = open(&name)?;
                let held = session.status()?.groups_at("source").join(", ");
                session.change(&json!({"op": "delete"}))?;
                if !held.is_empty() {
                    errln!(
                        "kelda: the offsets of these groups no longer follow the source: {}",
                        kelda_client::escape::line(&held)
                    );
                }
                say!("Deleted mirror {name}.");
                Ok(())
            }
        }
    }
}
