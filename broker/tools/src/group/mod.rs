//! `kelda group`: groups of any Kafka cluster, and the timeline that Kelda keeps of each.

mod delete;
mod member;
pub(crate) mod print;
mod reset;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use kelda_client::admin::{Cluster, Group};
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::escape;

use crate::counted;
use crate::progress::Progress;

pub(super) use member::Membership;
pub(super) use print::table;
pub(super) use reset::ago;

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
        #[arg(long)]
        state: Vec<String>,
        /// Filter by type: classic, consumer, share or streams. Repeatable.
        #[arg(long = "type", value_name = "TYPE")]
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
                    let lags = cluster.lags(id, group.kind, &group.members)?;
                    described.push((group, lags));
                }
                print::describe(&described, json);
                Ok(())
            }
            Action::Lag { groups, no_seconds, .. } => {
                let all = cluster.list()?.into_iter().map(|group| (group.id, group.kind));
                let all: BTreeMap<String, String> = all.collect();
                let wanted = if groups.is_empty() { all.keys().cloned().collect() } else { groups };
                let mut found = Vec::new();
                let progress = Progress::start("Reading", "groups", wanted.len().try_into().ok());
                for id in wanted.into_iter().inspect(|_| progress.advance()) {
                    let Some(kind) = all.get(&id) else { return Err(cluster.not_found(&id)) };
                    let mut lags = cluster.lags(&id, kind, &[])?;
                    if !no_seconds {
                        cluster.add_seconds(&mut lags)?;
                    }
                    found.push((id, lags));
                }
                drop(progress);
                print::lag(&found, json);
                Ok(())
            }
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
    let mut groups = cluster.list()?;
    groups.retain(|group| passes(states, &group.state) && passes(kinds, &group.kind));
    print::list(&groups, json);
    Ok(())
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
