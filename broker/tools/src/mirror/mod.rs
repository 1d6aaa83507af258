//! `kelda mirror`. The brokers do the work, so an interrupted command leaves its operation running.

mod operations;
mod previews;
mod print;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use controller::mirror::{
    Cause, Change, Difference, GroupHome, LinkSettings, Phase, Risk, Risks, SettingsChange,
    Unaccepted,
};
use kelda_client::admin::Cluster;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::mirror::{Failure, Filter, Findings, MirrorStatus, Operation, Query};
use kelda_client::refusal::check;

use crate::balance::parse_rate;
use crate::consent::{Acts, Consent, Plans};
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
    /// Try the source from every broker, and list what a mirror would copy. Changes nothing, and exits
    /// with 6 on a problem.
    Check(Definition),
    /// Check the source, and start to copy it.
    Create {
        #[command(flatten)]
        definition: Definition,
        #[command(flatten)]
        acts: Acts,
    },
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
        #[command(flatten)]
        patience: Patience,
    },
    /// Change a mirror's settings. Topics that it has copied stay in it. After a promotion, --topics
    /// starts the next wave.
    Alter {
        #[command(flatten)]
        definition: Definition,
        /// Accept a source with another cluster id, such as a restored one.
        #[arg(long, value_name = "ID", allow_hyphen_values = true)]
        cluster_id: Option<String>,
        #[command(flatten)]
        acts: Acts,
    },
    /// Stop all requests to the source, and cancel a promotion or a verification.
    Pause {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        acts: Acts,
    },
    /// Continue after a pause or a restore.
    Resume {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        acts: Acts,
    },
    /// Compare the copy with the source, including all records. A partition that differs stops.
    Verify {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        patience: Patience,
        #[command(flatten)]
        acts: Acts,
    },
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
        /// The same as --accept expired-records,overdue-records,missing-records.
        #[arg(long)]
        allow_expiry: bool,
        #[command(flatten)]
        accepts: Accepts,
        #[command(flatten)]
        acts: Acts,
    },
    /// Show what would be lost without the source; with --apply, make the topics writable.
    Failover {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        plans: Plans,
    },
    /// Show the topics that are not being copied; with --apply, set aside what the source lacks, and copy.
    Resync {
        #[command(flatten)]
        named: Named,
        /// The topics that match this regular expression, even if they are promoted. Default: those
        /// that have stopped, and those that existed here before the mirror.
        #[arg(long, value_name = "REGEX")]
        topics: Option<String>,
        #[command(flatten)]
        plans: Plans,
        #[command(flatten)]
        patience: Patience,
    },
    /// Write the records and group offsets since the promotion back to the source, and mirror it again.
    Return {
        #[command(flatten)]
        named: Named,
        /// Only the topics that match this regular expression.
        #[arg(long, value_name = "REGEX")]
        topics: Option<String>,
        /// Where equal offsets have become impossible, write the remaining committed records at other
        /// offsets, and translate the group offsets.
        #[arg(long, conflicts_with = "cancel")]
        translate: bool,
        #[command(flatten)]
        patience: Patience,
        /// Keep the topics writable, and only start to write their records back.
        #[arg(long)]
        prepare: bool,
        /// End a return, and make the topics writable here. It can start again later.
        #[arg(long, conflicts_with = "prepare")]
        cancel: bool,
        #[command(flatten)]
        accepts: Accepts,
        #[command(flatten)]
        acts: Acts,
    },
    /// Delete a mirror whose topics are promoted or failed over. The topics stay.
    Delete {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        accepts: Accepts,
        #[command(flatten)]
        acts: Acts,
    },
}

impl Action {
    /// What the flags allow, and whether the controller validates a change before it is made. The
    /// default plans of `failover` and `resync` need neither the controller nor the right to alter.
    fn consent(&self) -> (Consent, bool) {
        match self {
            Self::Check(_) | Self::Status { .. } => (Consent::DryRun, false),
            Self::Failover { plans, .. } | Self::Resync { plans, .. } => {
                (plans.consent(), plans.names_dry_run() || plans.consent() == Consent::Ask)
            }
            Self::Create { acts, .. }
            | Self::Alter { acts, .. }
            | Self::Pause { acts, .. }
            | Self::Resume { acts, .. }
            | Self::Verify { acts, .. }
            | Self::Promote { acts, .. }
            | Self::Return { acts, .. }
            | Self::Delete { acts, .. } => (acts.consent(), acts.consent() != Consent::Given),
        }
    }
}

#[derive(Debug, Args)]
struct Named {
    /// The mirror. Each broker has its source's client properties in NAME.properties in kelda.mirror.dir.
    name: String,
}

#[derive(Debug, Args)]
struct Patience {
    /// Stop waiting after this time without progress. The brokers keep trying.
    #[arg(long, default_value = "5m", value_parser = parse_duration, value_name = "DURATION")]
    give_up_after: Duration,
}

#[derive(Debug, Args)]
struct Accepts {
    /// Proceed despite these risks. A refusal names the ones that it has found.
    #[arg(long, value_delimiter = ',', value_parser = parse_risk, value_name = "RISK")]
    accept: Vec<Risk>,
}

impl Accepts {
    fn risks(&self) -> Risks {
        self.accept.iter().copied().collect()
    }
}

fn parse_risk(name: &str) -> Result<Risk, String> {
    let found = Risk::ALL.into_iter().find(|it| it.name() == name);
    found.ok_or_else(|| format!("expected one of {}", Risk::ALL.map(Risk::name).join(", ")))
}

#[derive(Debug, Args)]
struct Definition {
    #[command(flatten)]
    named: Named,
    /// The topics to copy, as a regular expression for the whole name. Default: all but the
    /// internal topics of the source's vendor.
    #[arg(long, value_name = "REGEX")]
    topics: Option<String>,
    /// The groups whose offsets to copy. Default: all; '' selects none.
    #[arg(long, value_name = "REGEX")]
    groups: Option<String>,
    /// Copy the ACLs of those topics and groups. Default: true if the source has an authorizer.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    acls: Option<bool>,
    /// Copy the schemas: from schema.registry.url in the mirror's file, or else the registry's topic.
    /// Default: true if the source has any.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    schemas: Option<bool>,
    /// Copy the start offsets of share groups. Default: true.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    share_groups: Option<bool>,
    /// Copy the configs of groups. Default: true.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    group_configs: Option<bool>,
    /// Copy each topic's min.insync.replicas. Default: true.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    min_isr: Option<bool>,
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

/// Selects the topics whose whole names match.
fn filter(pattern: Option<&str>) -> Result<Filter, CliError> {
    let Some(pattern) = pattern else { return Ok(None) };
    let regex = kelda_pattern::compile_whole(pattern).map_err(|error| {
        CliError::Usage(format!("{pattern} is not a regular expression: {error}"))
    })?;
    Ok(Some(Box::new(move |name: &str| regex.is_match(name).unwrap_or(false))))
}

/// Makes operations on the topics that match. An invalid pattern fails before any connection.
fn with_filter(
    pattern: Option<&str>,
    make: impl Fn(Filter) -> Operation,
) -> Result<impl Fn() -> Result<Operation, CliError>, CliError> {
    filter(pattern).map(|_| move || filter(pattern).map(&make))
}

impl Definition {
    /// The settings that the arguments give, over the defaults of a new mirror if it `is_new`.
    fn settings(&self, is_new: bool) -> Result<SettingsChange, CliError> {
        let pattern = |given: &Option<String>, default| {
            let pattern = given.as_deref().or_else(|| is_new.then_some(default));
            filter(pattern).map(|_| pattern.map(str::to_owned))
        };
        let mut settings = SettingsChange::default();
        (settings.topics, settings.groups) = (
            pattern(&self.topics, controller::mirror::DEFAULT_TOPICS)?,
            pattern(&self.groups, ".*")?,
        );
        let pairs = self.config.iter().map(|it| it.split_once('=').ok_or(it));
        for pair in pairs {
            let (name, value) =
                pair.map_err(|it| CliError::Usage(format!("--config {it}: expected NAME=VALUE")))?;
            settings.configs.insert(name.to_owned(), value.to_owned());
        }
        (settings.acls, settings.schemas, settings.keep) = (self.acls, self.schemas, self.keep);
        (settings.share_groups, settings.group_configs, settings.min_isr) =
            (self.share_groups, self.group_configs, self.min_isr);
        settings.rate = self.rate.map(|it| (it < u64::MAX).then_some(it));
        settings.replication_factor = self.replication_factor.map(Some);
        Ok(settings)
    }
}

/// One mirror of a cluster.
struct Session {
    cluster: Cluster,
    name: String,
    consent: Consent,
    /// Whether [`Self::validate`] asks the controller.
    validates: bool,
}

impl Session {
    /// Makes a change. A dry run only validates it.
    fn change(&mut self, change: &Change) -> Result<(), CliError> {
        self.send(change, self.consent.is_dry_run())
    }

    /// Fails if the controller would reject a change, so that nobody confirms it in vain.
    fn validate(&mut self, change: &Change) -> Result<(), CliError> {
        if self.validates { self.send(change, true) } else { Ok(()) }
    }

    fn send(&mut self, change: &Change, validate_only: bool) -> Result<(), CliError> {
        let request = change.request(&self.name).with_validate_only(validate_only);
        let response = self.cluster.call_any(&request)?;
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

    fn statuses(&mut self, query: &Query) -> Result<Vec<MirrorStatus>, CliError> {
        let denied =
            "the broker does not support mirrors, or the ACLs deny DESCRIBE on the cluster";
        let all = self.cluster.persist(|it| Ok(query.ask(it.bootstrap()?)?))?;
        all.ok_or_else(|| CliError::Failed(denied.to_owned()))
    }

    fn status_of(&mut self, query: &Query) -> Result<MirrorStatus, CliError> {
        self.statuses(query)?.pop().ok_or_else(|| self.not_found())
    }

    fn status(&mut self, refresh: bool) -> Result<MirrorStatus, CliError> {
        self.status_of(&Query::Status { name: Some(self.name.clone()), refresh })
    }

    /// Prints what the brokers find, and fails if one of them could not copy.
    fn try_source(&mut self, settings: &SettingsChange) -> Result<Vec<Findings>, CliError> {
        controller::mirror::name_error(&self.name)
            .map_or(Ok(()), |it| Err(CliError::Usage(it.to_owned())))?;
        let settings = settings.clone().applied_to(LinkSettings::initial());
        let (query, mut findings) =
            (Query::Check { name: self.name.clone(), settings }, BTreeMap::new());
        for broker in self.cluster.brokers()?.into_iter().filter(|it| !it.is_fenced) {
            let found = query.ask(self.cluster.connection(&broker.address)?)?;
            let denied = || {
                CliError::Failed(format!(
                    "broker {} does not support mirrors, or the ACLs deny ALTER on the cluster",
                    broker.id
                ))
            };
            findings.insert(broker.id, found.ok_or_else(denied)?);
        }
        print::findings(&findings).map(|()| findings.into_values().collect())
    }

    fn check(&mut self, settings: &SettingsChange) -> Result<(), CliError> {
        let findings = self.try_source(settings)?;
        print::check_problems(&self.name, findings.iter().flat_map(|it| &it.differences))
    }

    fn create(&mut self, mut settings: SettingsChange) -> Result<(), CliError> {
        if self.try_source(&settings)?.iter().any(|it| it.needs_acls) {
            settings.acls = Some(true);
        }
        self.change(&Change::Create { settings })?;
        let name = &self.name;
        if self.consent.is_dry_run() {
            say!("Would create mirror {name}.");
        } else {
            say!(
                "Created mirror {name}. `kelda mirror status {name} --wait` shows the progress of the copy."
            );
        }
        Ok(())
    }

    fn alter(&mut self, settings: &SettingsChange) -> Result<(), CliError> {
        let (consent, change) = (self.consent, Change::Alter { settings: settings.clone() });
        self.validate(&change)?;
        if consent.obtain(|| Ok(previews::alter(&self.status(false)?.settings, settings)))? {
            self.change(&change)?;
            say!("Altered mirror {}.", self.name);
        } else {
            say!("Would alter mirror {}: {}", self.name, serde_json::json!(settings));
        }
        if settings.topics.is_some() && self.status(false)?.has_failed_over {
            errln!(
                "kelda: the mirror has failed over, so it copies the new selection only after a resync"
            );
        }
        Ok(())
    }

    fn pause(&mut self, is_paused: bool) -> Result<(), CliError> {
        let settings = SettingsChange { paused: Some(is_paused), ..SettingsChange::default() };
        self.change(&Change::Alter { settings })?;
        let (done, would) =
            if is_paused { ("Paused", "Would pause") } else { ("Resumed", "Would resume") };
        say!("{} mirror {}.", self.consent.verb(done, would), self.name);
        Ok(())
    }

    fn delete(&mut self, accepted: &Risks) -> Result<(), CliError> {
        let consent = self.consent;
        let plan = || {
            let status = self.fresh_status()?;
            self.validate(&Change::Delete)?;
            // Nothing reports such records afterwards. A failover has accepted their loss.
            let is_promoted = |name: &str| {
                status.topics.iter().any(|it| it.name == name && it.phase == Phase::Promoted)
            };
            let late = late_records(&status).filter(|it| it.concerns(is_promoted));
            Unaccepted::check(late, |_| Some(Risk::LateRecords), accepted)
                .map_err(|it| self.explain(&status, &Failure::Unaccepted(it)))?;
            Ok(status)
        };
        let preview = |it: &MirrorStatus| previews::delete(it, &held_groups(it));
        let status = consent.confirm_or_warn(plan, preview)?;
        if consent.is_dry_run() {
            say!("Would delete mirror {}.", self.name);
            return Ok(());
        }
        self.change(&Change::Delete)?;
        print::lines("Warning", &Difference::lines(late_records(&status)));
        if status.partitions().any(|(_, it)| it.is_closing) {
            errln!(
                "kelda: a cancelled return may have left transactions open, which the source aborts after 15 minutes"
            );
        }
        let held = held_groups(&status).join(", ");
        if !held.is_empty() {
            errln!(
                "kelda: the offsets of these groups no longer follow the source: {}",
                kelda_client::escape::line(&held)
            );
        }
        say!("Deleted mirror {}.", self.name);
        Ok(())
    }
}

fn late_records(status: &MirrorStatus) -> impl Iterator<Item = &Difference> {
    status.differences.iter().filter(|it| matches!(it.cause, Cause::LateRecords { .. }))
}

/// The groups whose offsets follow the source.
fn held_groups(status: &MirrorStatus) -> Vec<&str> {
    let following = status.following_groups.keys().map(String::as_str);
    status.groups_at(GroupHome::Source).into_iter().chain(following).collect()
}

impl Mirror {
    /// Runs the command.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run(self) -> Result<(), CliError> {
        let connect = self.connect.load()?;
        let (consent, validates) = self.action.consent();
        let open = |name: &str| {
            let cluster = Cluster::connect(&connect)?;
            Ok::<_, CliError>(Session { cluster, name: name.to_owned(), consent, validates })
        };
        match self.action {
            Action::Check(it) => open(&it.named.name)?.check(&it.settings(true)?),
            Action::Create { definition, .. } => {
                let settings = definition.settings(true)?;
                open(&definition.named.name)?.create(settings)
            }
            Action::Status { name, json, wait, patience } => {
                let mut session = open(name.as_deref().unwrap_or_default())?;
                let mirrors = match name {
                    Some(_) if wait => vec![
                        session
                            .await_copy(Operation::wait().with_patience(patience.give_up_after))?,
                    ],
                    Some(_) => vec![session.status(false)?],
                    None => session.statuses(&Query::Status { name, refresh: false })?,
                };
                print::status(&mirrors, json)
            }
            Action::Alter { definition, cluster_id, .. } => {
                let mut settings = definition.settings(false)?;
                settings.cluster_id = cluster_id.map(Some);
                if settings == SettingsChange::default() {
                    return Err(CliError::Usage("name a setting to change: see --help".to_owned()));
                }
                open(&definition.named.name)?.alter(&settings)
            }
            Action::Pause { named, .. } => open(&named.name)?.pause(true),
            Action::Resume { named, .. } => open(&named.name)?.pause(false),
            Action::Verify { named, patience, .. } => {
                open(&named.name)?.verify(Operation::verify().with_patience(patience.give_up_after))
            }
            Action::Promote {
                named, topics, quiet, give_up_after, allow_expiry, accepts, ..
            } => {
                let mut accepted = accepts.risks();
                accepted.extend(Risk::EXPIRY.into_iter().filter(|_| allow_expiry));
                let make = with_filter(topics.as_deref(), |filter| {
                    Operation::promote(filter, quiet, give_up_after).accepting(accepted.clone())
                })?;
                open(&named.name)?.promote(&make, topics.is_none())
            }
            Action::Failover { named, .. } => open(&named.name)?.fail_over(),
            Action::Resync { named, topics, patience, .. } => {
                let make = with_filter(topics.as_deref(), |filter| {
                    Operation::resync(filter).with_patience(patience.give_up_after)
                })?;
                open(&named.name)?.resync(&make)
            }
            Action::Return { named, topics, cancel: true, patience, .. } => {
                let operation = Operation::cancel_return(filter(topics.as_deref())?);
                open(&named.name)?.cancel_return(operation.with_patience(patience.give_up_after))
            }
            Action::Return { named, topics, translate, patience, prepare, accepts, .. } => {
                let make = with_filter(topics.as_deref(), |filter| {
                    Operation::go_back(filter, !prepare, translate)
                        .accepting(accepts.risks())
                        .with_patience(patience.give_up_after)
                })?;
                open(&named.name)?.go_back(&make, !prepare)
            }
            Action::Delete { named, accepts, .. } => open(&named.name)?.delete(&accepts.risks()),
        }
    }
}
