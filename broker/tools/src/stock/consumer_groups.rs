//! `kafka-consumer-groups`. It prints errors on standard output, as Kafka's tool does, but then exits with 1.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Parser;
use kelda_client::admin::{Cluster, Group, Lag, Place};
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_coordinator::group::consumer::regex;
use protocol_compat::ErrorCode;
use protocol_compat::hashing::java_string_hash;

use super::columns::{Column, print};
use super::properties::Properties;
use super::reset_offsets::Reset;
use super::{HASH_MAP_CAPACITY, KAFKA_VERSION, failed, in_hash_order, refused, told};
use crate::say;

const STATES: [&str; 7] = [
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Dead",
    "Empty",
    "Assigning",
    "Reconciling",
];
/// Actions that do more than show something.
const CHANGES: [&str; 3] = ["delete", "reset_offsets", "delete_offsets"];
const KINDS: [&str; 2] = ["Classic", "Consumer"];

/// List, describe and delete consumer groups, and reset their offsets.
#[derive(Debug, Parser)]
#[command(name = "kafka-consumer-groups", version = KAFKA_VERSION, infer_long_args = true)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub(super) struct ConsumerGroups {
    /// Comma-separated bootstrap servers.
    #[arg(long, required_unless_present = "validate_regex")]
    bootstrap_server: Option<String>,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    #[arg(long, group = "action")]
    list: bool,
    #[arg(long, group = "action", requires = "which")]
    describe: bool,
    #[arg(long, group = "action", requires = "which")]
    delete: bool,
    #[arg(long, group = "action", requires = "which")]
    reset_offsets: bool,
    #[arg(long, group = "action", requires_all = ["group", "topic"], conflicts_with = "all_groups")]
    delete_offsets: bool,
    /// Check whether a subscription pattern is valid.
    #[arg(long, group = "action", value_name = "REGEX")]
    validate_regex: Option<String>,
    #[arg(long, group = "which", conflicts_with = "list")]
    group: Vec<String>,
    #[arg(long, group = "which")]
    all_groups: bool,
    /// A topic, or some of its partitions as TOPIC:0,1.
    #[arg(long, conflicts_with_all = ["list", "describe", "delete"])]
    topic: Vec<String>,
    /// Show group states. With --list, optionally filter by comma-separated states.
    #[arg(long, num_args = 0..=1, default_missing_value = "", conflicts_with_all = CHANGES)]
    state: Option<String>,
    /// With --list, show group types, and optionally filter by comma-separated types.
    #[arg(long = "type", num_args = 0..=1, default_missing_value = "", conflicts_with = "describe", conflicts_with_all = CHANGES)]
    kind: Option<String>,
    #[arg(long, conflicts_with_all = ["offsets", "state", "list"], conflicts_with_all = CHANGES)]
    members: bool,
    #[arg(long, conflicts_with_all = ["state", "list"], conflicts_with_all = CHANGES)]
    offsets: bool,
    #[arg(long, conflicts_with = "list", conflicts_with_all = CHANGES)]
    verbose: bool,
    /// Request timeout in milliseconds.
    #[arg(long, default_value_t = 30_000)]
    timeout: u64,
    #[command(flatten)]
    reset: Reset,
}

/// Why nothing more is done.
pub(super) enum Refusal {
    /// The class of the exception that Java throws, and its message.
    Told(&'static str, String),
    Failed(CliError),
}

impl From<CliError> for Refusal {
    fn from(error: CliError) -> Self {
        Self::Failed(error)
    }
}

/// The words of a list, each one of those that are known.
fn known(what: &str, given: &str, valid: &[&str]) -> Result<Vec<String>, CliError> {
    let words: Vec<_> = given.split(',').map(|word| word.trim().to_lowercase()).collect();
    let is_known = |word: &String| valid.iter().any(|valid| valid.eq_ignore_ascii_case(word));
    if given.is_empty() {
        Ok(Vec::new())
    } else if words.iter().all(is_known) {
        Ok(words)
    } else {
        Err(failed(format!(
            "Invalid {what} list '{given}'. Valid {what} are: {}",
            valid.join(", ")
        )))
    }
}

/// As Kafka names types and states: with a capital.
fn capital(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

impl ConsumerGroups {
    pub(super) fn run(self) -> Result<(), CliError> {
        if let Some(pattern) = &self.validate_regex {
            match regex::compile(pattern) {
                Ok(_) => say!("The regular expression `{pattern}` is valid."),
                Err(_) => say!("The regular expression `{pattern}` is invalid."),
            }
            return Ok(());
        }
        let client = Properties::of_client(self.command_config.as_deref(), &[])?;
        let server = self.bootstrap_server.as_deref().unwrap_or_default();
        let mut connect = client.connect(server, "kafka-consumer-groups")?;
        connect.timeout = self.timeout.div_ceil(1000).max(1);
        let mut cluster = Cluster::connect(&connect)?;
        if self.list {
            return self.list(&mut cluster);
        }
        let groups = self.groups(&mut cluster)?;
        let done = if self.describe {
            self.describe(&mut cluster, groups)
        } else if self.delete {
            delete(&mut cluster, groups)
        } else if self.reset_offsets {
            self.reset.run(&mut cluster, groups, self.all_groups, &self.topic)
        } else {
            self.delete_offsets(&mut cluster, &groups)
        };
        match done {
            Ok(()) => Ok(()),
            Err(Refusal::Failed(error)) => Err(error),
            Err(Refusal::Told(class, why)) => {
                say!("");
                say!("Error: Executing consumer group command failed due to {why}");
                errln!("{class}: {}", escape::line(&why));
                Err(CliError::Said)
            }
        }
    }

    fn list(&self, cluster: &mut Cluster) -> Result<(), CliError> {
        let states = known("state", self.state.as_deref().unwrap_or_default(), &STATES)?;
        let kinds = known("types", self.kind.as_deref().unwrap_or_default(), &KINDS)?;
        let mut groups = cluster.list()?;
        groups.retain(|group| {
            let is_in = |wanted: &[String], word: &str| {
                wanted.is_empty() || wanted.contains(&word.to_lowercase())
            };
            ["classic", "consumer"].contains(&&*group.kind)
                && (group.protocol_type.is_empty() || group.protocol_type == "consumer")
                && is_in(&states, &group.state)
                && is_in(&kinds, &group.kind)
        });
        if self.state.is_none() && self.kind.is_none() {
            groups.iter().for_each(|group| say!("{}", group.id));
            return Ok(());
        }
        let mut columns = vec![Column::wide("GROUP", 15).with_room(10)];
        columns.extend(self.kind.iter().map(|_| Column::wide("TYPE", 20)));
        columns.extend(self.state.iter().map(|_| Column::wide("STATE", 20)));
        let rows = groups.iter().map(|group| {
            let mut row = vec![group.id.clone()];
            row.extend(self.kind.iter().map(|_| capital(&group.kind)));
            row.extend(self.state.iter().map(|_| group.state.clone()));
            row
        });
        print(&columns, &rows.collect::<Vec<_>>());
        Ok(())
    }

    fn groups(&self, cluster: &mut Cluster) -> Result<Vec<String>, CliError> {
        if !self.all_groups {
            return Ok(self.group.clone());
        }
        let groups = cluster.list()?.into_iter();
        let own = groups.filter(|group| ["classic", "consumer"].contains(&&*group.kind));
        Ok(own.map(|group| group.id).collect())
    }

    fn describe(&self, cluster: &mut Cluster, groups: Vec<String>) -> Result<(), Refusal> {
        let mut found = BTreeMap::new();
        for id in groups {
            let Some(group) = consumers(cluster, &id)? else {
                let what = format!("Group {id} not found.");
                let why = refused(ErrorCode::GroupIdNotFound.code(), Some(&what));
                return Err(Refusal::Told("java.util.concurrent.ExecutionException", why));
            };
            found.insert(id, group);
        }
        for (id, group) in found {
            if group.members.is_empty() {
                errln!("\nConsumer group '{}' has no active members.", escape::line(&id));
            }
            if self.state.is_some() {
                self.describe_state(cluster, &group)?;
            } else if self.members {
                self.describe_members(&group);
            } else {
                let lags = cluster.lags(&group)?;
                self.describe_offsets(&group, &lags);
            }
        }
        Ok(())
    }

    fn describe_state(&self, cluster: &mut Cluster, group: &Group) -> Result<(), CliError> {
        let (host, port) = group.coordinator.rsplit_once(':').unwrap_or_default();
        let node = cluster.broker_id(&group.coordinator)?;
        let protocol = Some(&group.protocol).filter(|protocol| !protocol.is_empty());
        let mut columns = vec![
            Column::wide("GROUP", 15),
            Column::wide("COORDINATOR (ID)", 25),
            Column::wide("ASSIGNMENT-STRATEGY", 20),
            Column::wide("STATE", 20),
        ];
        let mut row = vec![
            group.id.clone(),
            format!("{host}:{port}  ({node})"),
            or_dash(protocol),
            group.state.clone(),
        ];
        if self.verbose {
            columns.push(Column::wide("GROUP-EPOCH", 15));
            columns.push(Column::wide("TARGET-ASSIGNMENT-EPOCH", 25));
            row.push(or_dash(group.epochs.map(|(epoch, _)| epoch)));
            row.push(or_dash(group.epochs.map(|(_, epoch)| epoch)));
        }
        columns.push(Column::last("#MEMBERS"));
        row.push(group.members.len().to_string());
        say!("");
        print(&columns, &[row]);
        Ok(())
    }

    fn describe_members(&self, group: &Group) {
        let has_instances = group.members.iter().any(|member| member.instance.is_some());
        let mut columns = vec![Column::wide("GROUP", 15), Column::wide("CONSUMER-ID", 15)];
        columns.extend(has_instances.then(|| Column::wide("GROUP-INSTANCE-ID", 17)));
        columns.extend([
            Column::wide("HOST", 15),
            Column::wide("CLIENT-ID", 15),
            // A blank follows the last one.
            Column::wide("#PARTITIONS", if self.verbose { 15 } else { 16 }),
        ]);
        if self.verbose {
            columns.extend([
                Column::wide("CURRENT-EPOCH", 15),
                Column::wide("CURRENT-ASSIGNMENT", 20),
                Column::wide("TARGET-EPOCH", 15),
                Column::wide("TARGET-ASSIGNMENT", 20),
            ]);
        }
        let rows = group.members.iter().map(|member| {
            let mut row = vec![group.id.clone(), member.id.clone()];
            row.extend(has_instances.then(|| member.instance.clone().unwrap_or_default()));
            row.extend([
                format!("/{}", member.host),
                member.client.clone(),
                member.partitions.len().to_string(),
            ]);
            if self.verbose {
                let target = member.target.as_ref();
                row.extend([
                    or_dash(target.map(|(epoch, _)| epoch)),
                    part(&member.partitions),
                    or_dash(target.and(group.epochs).map(|(_, epoch)| epoch)),
                    target.map_or_else(|| "-".to_owned(), |(_, places)| part(places)),
                ]);
            }
            row
        });
        say!("");
        print(&columns, &rows.collect::<Vec<_>>());
    }

    fn describe_offsets(&self, group: &Group, lags: &BTreeMap<Place, Lag>) {
        if lags.is_empty() {
            return;
        }
        let mut columns = vec![
            Column::wide("GROUP", 15),
            Column::wide("TOPIC", 15),
            Column::wide("PARTITION", 10),
        ];
        columns.extend(self.verbose.then(|| Column::wide("LEADER-EPOCH", 15)));
        columns.extend([
            Column::wide("CURRENT-OFFSET", 15),
            Column::wide("LOG-END-OFFSET", 15),
            Column::wide("LAG", 15),
            Column::wide("CONSUMER-ID", 15),
            Column::wide("HOST", 15),
            Column::last("CLIENT-ID"),
        ]);
        let mut members: Vec<_> = group.members.iter().collect();
        members.sort_by_key(|member| Reverse(member.partitions.len()));
        let owner = |place| members.iter().position(|member| member.partitions.contains(place));
        let mut lags: Vec<_> = lags.iter().map(|(place, lag)| (owner(place), place, lag)).collect();
        lags.retain(|(owner, _, lag)| owner.is_some() || lag.committed.is_some());
        // Those of who has most come first, those of nobody last.
        lags.sort_by_key(|(owner, ..)| owner.unwrap_or(usize::MAX));
        let rows = lags.into_iter().map(|(owner, place, lag)| {
            let owner = owner.and_then(|at| members.get(at));
            let mut row = vec![group.id.clone(), place.0.clone(), place.1.to_string()];
            row.extend(self.verbose.then(|| or_dash(lag.epoch)));
            row.extend([
                or_dash(lag.committed),
                or_dash(lag.end),
                or_dash(lag.committed.zip(lag.end).map(|(committed, end)| end - committed)),
                or_dash(owner.map(|owner| &owner.id)),
                or_dash(owner.map(|owner| format!("/{}", owner.host))),
                or_dash(owner.map(|owner| &owner.client)),
            ]);
            row
        });
        say!("");
        print(&columns, &rows.collect::<Vec<_>>());
    }

    fn delete_offsets(&self, cluster: &mut Cluster, groups: &[String]) -> Result<(), Refusal> {
        let [group] = groups else {
            return Err(failed("--delete-offsets takes one group").into());
        };
        let named = Named::find(cluster, &self.topic)?;
        let places: BTreeSet<_> = named.places.into_keys().collect();
        let (code, codes) = cluster.forget(group, places.clone())?;
        let has_failed =
            code != 0 || codes.values().any(|code| *code != 0) || !named.missing.is_empty();
        if code != 0 {
            say!("");
            say!("Error: {}", message(code));
        } else if codes.values().any(|code| *code != 0) {
            say!("");
            say!("Error: Encountered some partition-level error, see the follow-up details.");
        } else {
            say!("Request succeeded for deleting offsets from group {group}.");
        }
        let columns =
            [Column::wide("TOPIC", 15), Column::wide("PARTITION", 10), Column::wide("STATUS", 15)];
        let rows = places.into_iter().map(|place| {
            let code = if code == 0 { codes.get(&place).copied().unwrap_or(0) } else { code };
            let status = if code == 0 {
                "Successful".to_owned()
            } else {
                format!("Error: {}", refused(code, None))
            };
            vec![place.0, place.1.to_string(), status]
        });
        let unknown = refused(ErrorCode::UnknownTopicOrPartition.code(), None);
        let missing = named.missing.into_iter();
        let rows = rows
            .chain(missing.map(|topic| vec![topic, "-".to_owned(), format!("Error: {unknown}")]));
        say!("");
        print(&columns, &rows.collect::<Vec<_>>());
        Ok(told(has_failed)?)
    }
}

/// Partitions, or topics that are not there.
pub(super) struct Named {
    /// Whether each is there.
    pub(super) places: BTreeMap<Place, bool>,
    pub(super) missing: Vec<String>,
}

impl Named {
    /// Reads `TOPIC` and `TOPIC:0,1`.
    pub(super) fn find(cluster: &mut Cluster, given: &[String]) -> Result<Self, Refusal> {
        let mut named = Self { places: BTreeMap::new(), missing: Vec::new() };
        for given in given {
            let (topic, indexes) = given.split_once(':').unwrap_or((given, ""));
            let there = cluster.places(&BTreeSet::from([topic.to_owned()]))?;
            if there.is_empty() {
                named.missing.push(topic.to_owned());
            } else if indexes.is_empty() {
                named.places.extend(there.into_iter().map(|place| (place, true)));
            } else {
                for index in indexes.split(',') {
                    let number = index.parse().map_err(|_| {
                        failed(format!(
                            "Invalid partition '{index}' specified in topic arg '{given}''"
                        ))
                    })?;
                    let place = (topic.to_owned(), number);
                    let is_there = there.contains(&place);
                    named.places.insert(place, is_there);
                }
            }
        }
        Ok(named)
    }
}

/// A group of consumers; `None` where there is none of this name.
fn consumers(cluster: &mut Cluster, id: &str) -> Result<Option<Group>, CliError> {
    Ok(cluster.describe(id)?.filter(has_consumers))
}

/// Whether this tool manages groups of the type.
pub(super) fn has_consumers(group: &Group) -> bool {
    ["classic", "consumer"].contains(&group.kind)
}

/// `orders:0,1;users:3`.
fn part(places: &BTreeSet<Place>) -> String {
    let mut topics: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (topic, index) in places {
        topics.entry(topic).or_default().push(index.to_string());
    }
    let topics = topics.iter().map(|(topic, indexes)| format!("{topic}:{}", indexes.join(",")));
    or_dash(Some(topics.collect::<Vec<_>>().join(";")).filter(|text| !text.is_empty()))
}

fn delete(cluster: &mut Cluster, mut groups: Vec<String>) -> Result<(), Refusal> {
    in_hash_order(&mut groups, HASH_MAP_CAPACITY, |group| java_string_hash(group));
    let (mut deleted, mut kept) = (Vec::new(), Vec::new());
    for id in groups {
        match cluster.delete(&id)? {
            0 => deleted.push(format!("'{id}'")),
            code => kept.push((id, code)),
        }
    }
    let deleted = deleted.join(", ");
    if kept.is_empty() {
        say!("Deletion of requested consumer groups ({deleted}) was successful.");
        return Ok(());
    }
    say!("");
    say!("Error: Deletion of some consumer groups failed:");
    for (id, code) in kept {
        say!("* Group '{id}' could not be deleted due to: {}", refused(code, None));
    }
    if !deleted.is_empty() {
        say!("");
        say!("These consumer groups were deleted successfully: {deleted}");
    }
    Err(CliError::Said.into())
}

/// A code in words.
pub(super) fn message(code: i16) -> String {
    let text = refused(code, None);
    text.split_once(": ").map_or_else(|| text.clone(), |(_, text)| text.to_owned())
}
