//! `kelda group`: groups of any Kafka cluster, and the timeline that Kelda keeps of each.

mod cluster;
mod member;
mod print;
mod reset;
mod share;
mod streams;
mod timeline;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use kelda_client::client::name_of;
use kelda_client::connect::ConnectArgs;
use kelda_client::consumer::{EARLIEST, LATEST};
use kelda_client::error::CliError;
use kelda_client::escape;
use protocol_compat::ErrorCode;

use crate::{counted, say};
use cluster::{Member, failed};
use share::SHARE;

pub(super) use cluster::{Cluster, Committed, Committer, Group, Place};
pub(super) use member::Membership;
pub(super) use print::table;
pub(super) use reset::{Way, ago, moves};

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
    /// Show lag and records deleted before they were consumed, worst first.
    Lag {
        /// Group ids. Default: all groups.
        groups: Vec<String>,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Show the joins, leaves, timeouts and rebalances of a group.
    Timeline(timeline::Timeline),
    /// Reset the offsets of an empty group. A dry run unless --execute is given.
    Reset(reset::Reset),
    /// Delete empty groups, or their offsets for some topics.
    Delete {
        /// Group ids.
        #[arg(required = true)]
        groups: Vec<String>,
        /// Delete only the offsets of this topic, to which no member may subscribe. Repeatable.
        #[arg(long, short)]
        topic: Vec<String>,
    },
}

/// How far a group is behind in one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Lag {
    pub(super) committed: Option<i64>,
    /// The leader epoch of the last record that was read.
    pub(super) epoch: Option<i32>,
    start: Option<i64>,
    pub(super) end: Option<i64>,
    /// Records that are there to be read, where the broker itself has counted them.
    told: Option<i64>,
}

impl Lag {
    /// Records that are there to be read.
    pub(super) fn records(&self) -> Option<i64> {
        if self.told.is_some() {
            return self.told;
        }
        let from = self.committed?.max(self.start.unwrap_or(0));
        Some((self.end? - from).max(0))
    }

    /// Records that were removed before the group had committed them.
    fn lost(&self) -> i64 {
        self.committed.zip(self.start).map_or(0, |(committed, start)| (start - committed).max(0))
    }
}

impl Command {
    pub(super) fn run(self) -> Result<(), CliError> {
        let json = match &self.action {
            Action::Timeline(timeline) => return timeline.run(&self.connect),
            Action::List { json, .. }
            | Action::Describe { json, .. }
            | Action::Lag { json, .. } => *json,
            Action::Reset(_) | Action::Delete { .. } => false,
        };
        let mut cluster = Cluster::connect(&self.connect.load()?)?;
        match self.action {
            Action::Timeline(_) => Ok(()),
            Action::List { state, kind, .. } => list(&mut cluster, &state, &kind, json),
            Action::Describe { groups, .. } => {
                let mut described = Vec::new();
                for id in &groups {
                    let group = described_group(&mut cluster, id)?;
                    let lags = lags(&mut cluster, id, group.kind, &group.members)?;
                    described.push((group, lags));
                }
                print::describe(&described, json);
                Ok(())
            }
            Action::Lag { groups, .. } => {
                let all = cluster.list()?.into_iter().map(|group| (group.id, group.kind));
                let all: BTreeMap<String, String> = all.collect();
                let wanted = if groups.is_empty() { all.keys().cloned().collect() } else { groups };
                let mut found = Vec::new();
                for id in wanted {
                    let Some(kind) = all.get(&id) else { return Err(cluster.not_found(&id)) };
                    let lags = lags(&mut cluster, &id, kind, &[])?;
                    found.push((id, lags));
                }
                print::lag(&found, json);
                Ok(())
            }
            Action::Reset(reset) => reset.run(&mut cluster),
            Action::Delete { groups, topic } if topic.is_empty() => delete(&mut cluster, &groups),
            Action::Delete { groups, topic } => delete_offsets(&mut cluster, &groups, &topic),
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

/// What a group has committed or its members are to read, beside the ends of the logs.
pub(super) fn lags(
    cluster: &mut Cluster,
    id: &str,
    kind: &str,
    members: &[Member],
) -> Result<BTreeMap<Place, Lag>, CliError> {
    let mut lags = if kind == SHARE {
        cluster.share_lags(id)?
    } else {
        let committed = cluster.committed(id)?.into_iter();
        let lag =
            |Committed { offset, epoch }| Lag { committed: Some(offset), epoch, ..Lag::default() };
        committed.map(|(place, committed)| (place, lag(committed))).collect()
    };
    for place in members.iter().flat_map(|member| &member.partitions) {
        lags.entry(place.clone()).or_default();
    }
    let topics = lags.keys().map(|(topic, _)| topic.clone()).collect();
    let mut leaders = cluster.leaders(&topics)?;
    leaders.retain(|place, _| lags.contains_key(place));
    for (place, start) in cluster.offsets_at(&leaders, EARLIEST)? {
        lags.entry(place).or_default().start = Some(start);
    }
    for (place, end) in cluster.offsets_at(&leaders, LATEST)? {
        lags.entry(place).or_default().end = Some(end);
    }
    Ok(lags)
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

fn delete(cluster: &mut Cluster, groups: &[String]) -> Result<(), CliError> {
    for id in groups {
        let code = cluster.delete(id)?;
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => say!("deleted group {id}"),
            Some(ErrorCode::GroupIdNotFound) => return Err(cluster.not_found(id)),
            Some(ErrorCode::NonEmptyGroup) => {
                let group = described_group(cluster, id)?;
                return Err(is_live(&group, "deleting the group"));
            }
            _ => return Err(failed(id, code, None)),
        }
    }
    Ok(())
}

fn delete_offsets(
    cluster: &mut Cluster,
    groups: &[String],
    topics: &[String],
) -> Result<(), CliError> {
    for id in groups {
        if described_group(cluster, id)?.kind == SHARE {
            cluster.forget_share(id, topics)?;
            continue;
        }
        let committed = cluster.offsets(id)?.into_keys();
        let own = committed.filter(|(topic, _)| topics.contains(topic));
        let (code, codes) = cluster.forget(id, own)?;
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::GroupIdNotFound) => return Err(cluster.not_found(id)),
            _ => return Err(failed(id, code, None)),
        }
        for topic in topics {
            let own = codes.iter().filter(|((name, _), _)| name == topic);
            let refused = own.clone().map(|(_, code)| *code).find(|code| *code != 0);
            match refused.map(|code| (ErrorCode::from_code(code), code)) {
                None => {
                    say!("deleted {} of {topic} from group {id}", counted(own.count(), "offset"))
                }
                Some((Some(ErrorCode::GroupSubscribedToTopic), _)) => {
                    return Err(CliError::Failed(format!(
                        "group {id} is subscribed to topic {topic}: stop its members first"
                    )));
                }
                Some((_, code)) => {
                    return Err(CliError::Failed(format!(
                        "topic {topic} of group {id}: {}",
                        name_of(code)
                    )));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_removed_is_lost_and_no_lag() {
        let lag = |committed, start, end| Lag { committed, start, end, ..Lag::default() };
        assert_eq!(lag(Some(5), Some(0), Some(9)).records(), Some(4));
        let overtaken = lag(Some(5), Some(7), Some(9));
        assert_eq!((overtaken.records(), overtaken.lost()), (Some(2), 2));
        assert_eq!(
            (lag(None, Some(0), Some(9)).records(), lag(None, None, None).lost()),
            (None, 0)
        );
        assert_eq!(lag(Some(12), Some(0), Some(9)).records(), Some(0));
    }
}
