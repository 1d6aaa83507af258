//! `kelda group`: groups of any Kafka cluster, and the timeline that Kelda keeps of each.

mod delete;
mod member;
pub(crate) mod print;
mod reset;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use kelda_client::admin::{Cluster, Group, Lags, examples};
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::escape;

use crate::counted;
use crate::progress::Progress;

pub(super) use member::Membership;
pub(super) use print::table;
pub(super) use reset::ago;

const STATES: [&str; 9] = [
    "Empty",
    "Stable",
    "PreparingRebalance",
    "CompletingRebalance",
    "Assigning",
    "Reconciling",
    "NotReady",
    "Dead",
    "Unknown",
];

#[derive(Debug, Args)]
pub(super) struct Command {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List groups with their states.
    List {
        /// Filter by state, such as Stable or Empty. Repeatable.
        #[arg(long, value_parser = STATES, ignore_case = true, hide_possible_values = true)]
        state: Vec<String>,
        /// Filter by type: classic, consumer, share or streams. Repeatable.
        #[arg(long = "type", value_name = "TYPE", ignore_case = true, hide_possible_values = true)]
        #[arg(value_parser = ["classic", "consumer", "share", "streams"])]
        kind: Vec<String>,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Show members, assignments and lag.
    Describe {
        /// Group ids.
        #[arg(required = true)]
        groups: Vec<String>,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Show lag in records and seconds, and records deleted before they were consumed.
    Lag {
        /// Group ids. Default: all groups.
        groups: Vec<String>,
        /// Do not fetch a record from each lagging partition. The lag in seconds stays unknown.
        #[arg(long)]
        no_seconds: bool,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Show the joins, leaves, timeouts and rebalances of a group.
    Timeline(timeline::Timeline),
    /// Reset the offsets of an empty group. A dry run unless --execute is given.
    Reset(reset::Reset),
    /// Delete empty groups, or their offsets for some topics.
    Delete(delete::Delete),
}

impl Command {
    pub(super) fn run(self) -> Result<(), CliError> {
        let json = match &self.action {
            Action::Timeline(timeline) => return timeline.run(&self.connect),
            Action::List { json, .. }
            | Action::Describe { json, .. }
            | Action::Lag { json, .. } => *json,
            Action::Reset(_) | Action::Delete(_) => false,
        };
        let mut cluster = Cluster::connect(&self.connect.load()?)?;
        match self.action {
            Action::Timeline(_) => Ok(()),
            Action::List { state, kind, .. } => list(&mut cluster, &state, &kind, json),
            Action::Describe { groups, .. } => {
                let mut described = Vec::new();
                for id in &groups {
                    let group = described_group(&mut cluster, id)?;
                    let lags = cluster.lags(&group)?;
                    described.push((group, lags));
                }
                print::describe(&described, json);
                check_whole(described.iter().map(|(group, lags)| (&group.id, lags)))
            }
            Action::Lag { groups, no_seconds, .. } => lag(&mut cluster, groups, !no_seconds, json),
            Action::Reset(reset) => reset.run(&mut cluster),
            Action::Delete(delete) => delete.run(&mut cluster),
        }
    }
}

fn list(
    cluster: &mut Cluster,
    states: &[String],
    kinds: &[String],
    json: bool,
) -> Result<(), CliError> {
    let passes = |wanted: &[String], name: &str| {
        wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name))
    };
    let mut groups = cluster.list_available()?;
    groups.retain(|group| passes(states, &group.state) && passes(kinds, &group.kind));
    print::list(&groups, json);
    check_listed(cluster)
}

fn lag(
    cluster: &mut Cluster,
    ids: Vec<String>,
    has_ages: bool,
    json: bool,
) -> Result<(), CliError> {
    let all =
        BTreeMap::from_iter(cluster.list_available()?.into_iter().map(|it| (it.id.clone(), it)));
    let wants_all = ids.is_empty();
    let wanted = if wants_all { all.keys().cloned().collect() } else { ids };
    let mut found = Vec::new();
    let progress = Progress::start("Reading", "groups", wanted.len().try_into().ok());
    for id in wanted.into_iter().inspect(|_| progress.advance()) {
        let mut lags = match all.get(&id) {
            Some(group) => cluster.lags_of_listed(group)?,
            None if cluster.unlisted().is_none() => return Err(cluster.not_found(&id)),
            None => described_group(cluster, &id).and_then(|it| cluster.lags(&it))?,
        };
        if has_ages {
            cluster.add_seconds(&mut lags.partitions)?;
        }
        found.push((id, lags));
    }
    drop(progress);
    print::lag(&found, json);
    check_whole(found.iter().map(|(id, lags)| (id, lags)))?;
    if wants_all { check_listed(cluster) } else { Ok(()) }
}

fn check_listed(cluster: &mut Cluster) -> Result<(), CliError> {
    cluster.unlisted().map_or(Ok(()), |reason| Err(CliError::Incomplete(reason)))
}

fn check_whole<'a>(groups: impl Iterator<Item = (&'a String, &'a Lags)>) -> Result<(), CliError> {
    let partial = examples(groups.filter(|(_, lags)| !lags.is_whole()).map(|(id, _)| id.clone()));
    if partial.is_empty() {
        return Ok(());
    }
    Err(CliError::Incomplete(format!(
        "the lag of {} omits partitions that have no leader, or topics that you may not describe or that a rebalance hides",
        escape::line(&partial)
    )))
}

fn described_group(cluster: &mut Cluster, id: &str) -> Result<Group, CliError> {
    match cluster.describe(id)? {
        Some(group) => Ok(group),
        None => Err(cluster.not_found(id)),
    }
}

/// Says what is in the way of a change to a group with members, and who they are.
fn is_live(group: &Group, what: &str) -> CliError {
    let who: BTreeSet<String> =
        group.members.iter().map(|member| format!("{}@{}", member.client, member.host)).collect();
    let who: Vec<String> = who.into_iter().take(5).collect();
    CliError::Failed(format!(
        "group {} is {} with {} ({}): stop all members before {what}",
        escape::line(&group.id),
        group.state,
        counted(group.members.len(), "member"),
        escape::line(&who.join(", "))
    ))
}
