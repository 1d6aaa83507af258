//! `kafka-reassign-partitions`.

mod directories;
mod plan;
mod throttles;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{Write, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Parser};
use kelda_client::admin::{Cluster, Outcomes, partition_name};
use kelda_client::error::CliError;
use protocol_compat::ErrorCode;
use protocol_compat::hashing::java_string_hash;

use self::directories::{Directories, Locations, brokers_of};
use self::plan::{Assignment, Plan, to_json};
use super::exceptions::{Thrown, message};
use super::json_file::{bracketed, duplicates};
use super::target::{Target, live_brokers};
use super::{HASH_MAP_CAPACITY, KAFKA_VERSION, in_hash_order, joined};
use crate::refusal::Refusal;
use crate::say;

const CLIENT_ID: &str = "reassign-partitions-tool";
const EXCEPT_EXECUTE: [&str; 4] = ["generate", "verify", "cancel", "list"];
const EXCEPT_GENERATE: [&str; 4] = ["execute", "verify", "cancel", "list"];

/// Move replicas between brokers and between log directories.
#[derive(Debug, Parser)]
#[command(name = "kafka-reassign-partitions", version = KAFKA_VERSION, infer_long_args = true)]
#[command(group = ArgGroup::new("action").required(true))]
#[command(group = ArgGroup::new("bootstrap").required(true).args(["bootstrap_server", "bootstrap_controller"]))]
#[command(allow_negative_numbers = true)]
pub(super) struct Reassign {
    #[command(flatten)]
    target: Target,
    /// Propose a reassignment of topics to brokers.
    #[arg(long, group = "action", conflicts_with = "bootstrap_controller")]
    #[arg(requires_all = ["topics_to_move_json_file", "broker_list"])]
    generate: bool,
    /// Start a reassignment.
    #[arg(long, group = "action", conflicts_with = "bootstrap_controller")]
    #[arg(requires = "reassignment_json_file")]
    execute: bool,
    /// Show the state of a reassignment, and clear the throttles once it is complete.
    #[arg(long, group = "action", conflicts_with = "bootstrap_controller")]
    #[arg(requires = "reassignment_json_file")]
    verify: bool,
    /// Cancel a reassignment.
    #[arg(long, group = "action", requires = "reassignment_json_file")]
    cancel: bool,
    /// List the reassignments in progress.
    #[arg(long, group = "action")]
    list: bool,
    /// A file such as {"partitions":[{"topic":"t","partition":0,"replicas":[1,2]}]}. An entry may
    /// also have "log_dirs": for each replica, an absolute path or "any".
    #[arg(long, conflicts_with_all = ["generate", "list"])]
    reassignment_json_file: Option<PathBuf>,
    /// A file such as {"topics":[{"topic":"t"}]}.
    #[arg(long, conflicts_with_all = EXCEPT_GENERATE)]
    topics_to_move_json_file: Option<PathBuf>,
    /// Comma-separated ids of the target brokers.
    #[arg(long, value_delimiter = ',', conflicts_with_all = EXCEPT_GENERATE)]
    broker_list: Vec<i32>,
    /// Ignore broker.rack.
    #[arg(long, conflicts_with_all = EXCEPT_GENERATE)]
    disable_rack_aware: bool,
    /// Limit replication between brokers, in bytes per second.
    #[arg(long, conflicts_with_all = EXCEPT_EXECUTE)]
    throttle: Option<i64>,
    /// Limit moves between log directories, in bytes per second.
    #[arg(long, conflicts_with_all = EXCEPT_EXECUTE)]
    replica_alter_log_dirs_throttle: Option<i64>,
    /// Start although other reassignments are in progress, or change the throttle.
    #[arg(long, conflicts_with_all = EXCEPT_EXECUTE)]
    additional: bool,
    /// Reject a reassignment that changes the replication factor.
    #[arg(long, conflicts_with_all = EXCEPT_EXECUTE)]
    disallow_replication_factor_change: bool,
    /// Milliseconds to wait until moves between log directories have started.
    #[arg(long, default_value_t = 10_000, conflicts_with_all = ["generate", "verify", "list"])]
    timeout: u64,
    /// Do not clear the throttles.
    #[arg(long, conflicts_with_all = ["generate", "execute", "list"])]
    preserve_throttles: bool,
}

impl Reassign {
    pub(super) fn run(self) -> Result<(), CliError> {
        // Kafka's tool prints its errors to standard output.
        self.act().map_err(|thrown| {
            let prefix = if thrown.class.is_some() { "Error: " } else { "" };
            format!("{prefix}{}", thrown.text()).lines().for_each(|line| say!("{line}"));
            CliError::Said
        })
    }

    fn act(&self) -> Result<(), Thrown> {
        if let Some(topics) = &self.topics_to_move_json_file {
            return self.generate(topics);
        }
        let plan = self.reassignment_json_file.as_deref().map(Plan::read).transpose()?;
        if let Some(plan) = plan.as_ref().filter(|_| self.execute) {
            plan.validate()?;
        }
        let cluster = &mut self.target.connect(CLIENT_ID)?;
        match &plan {
            Some(plan) if self.execute => self.execute(cluster, plan),
            Some(plan) if self.verify => self.verify(cluster, plan),
            Some(plan) => self.cancel(cluster, plan),
            None => list(cluster),
        }
    }

    fn generate(&self, topics: &Path) -> Result<(), Thrown> {
        let repeated = duplicates(&self.broker_list);
        if !repeated.is_empty() {
            let ids = bracketed(repeated);
            return Err(Thrown::command(format!("Broker list contains duplicate entries: {ids}")));
        }
        let topics = plan::read_topics(topics)?;
        let cluster = &mut self.target.connect(CLIENT_ID)?;
        let current = assignment(cluster, &topics)?;
        require_topics(&current, &topics)?;
        let rollback = with_directories(cluster, &current)?;
        let mut brokers = live_brokers(cluster)?;
        brokers.retain(|broker| self.broker_list.contains(&broker.id));
        let start = RandomState::new().hash_one(0) as u16;
        let proposed = plan::propose(&current, &brokers, !self.disable_rack_aware, start.into())?;
        print(&[
            "Current partition replica assignment",
            &rollback,
            "",
            "Proposed partition reassignment configuration",
            &to_json(&proposed, &Directories::new()),
        ]);
        Ok(())
    }

    fn execute(&self, cluster: &mut Cluster, plan: &Plan) -> Result<(), Thrown> {
        let ongoing = cluster.reassignments()?;
        if !ongoing.is_empty() && !self.additional {
            return Err(Thrown::terse(
                "Cannot execute because there is an existing partition assignment.  Use --additional to override this and create a new partition assignment in addition to the existing one. The --additional flag can also be used to change the throttle by resubmitting the current reassignment.",
            ));
        }
        let live: BTreeSet<_> = live_brokers(cluster)?.iter().map(|broker| broker.id).collect();
        if let Some(id) = plan.replicas.values().flatten().filter(|id| !live.contains(*id)).min() {
            return Err(Thrown::command(format!("Unknown broker id {id}")));
        }
        let current = planned_partitions(cluster, plan)?;
        print(&[
            "Current partition replica assignment",
            "",
            &with_directories(cluster, &current)?,
            "",
            "Save this to use as the --reassignment-json-file option during rollback",
        ]);
        let [replication, moves] = [self.throttle, self.replica_alter_log_dirs_throttle]
            .map(|rate| rate.filter(|rate| *rate >= 0));
        if replication.or(moves).is_some() {
            say!(
                "Warning: You must run --verify periodically, until the reassignment completes, to ensure the throttle is removed."
            );
        }
        if let Some(rate) = replication {
            throttles::limit_replication(cluster, &ongoing, &current, &plan.replicas, rate)?;
            say!("The inter-broker throttle limit was set to {rate} B/s");
        }
        if let Some(rate) = moves {
            throttles::limit_directory_moves(cluster, &brokers_of(&plan.directories), rate)?;
            say!("The replica-alter-dir throttle limit was set to {rate} B/s");
        }
        let targets = plan.replicas.iter().map(|(place, ids)| (place.clone(), Some(ids.clone())));
        let rejected =
            cluster.reassign(&targets.collect(), !self.disallow_replication_factor_change)?;
        none_rejected("Error reassigning partition(s):", &rejected)?;
        let (suffix, names) =
            (plural(plan.replicas.len()), plan.replicas.keys().map(partition_name));
        say!("Successfully started partition reassignment{suffix} for {}", joined(names));
        directories::start(cluster, plan.directories.clone(), Duration::from_millis(self.timeout))
    }

    fn verify(&self, cluster: &mut Cluster, plan: &Plan) -> Result<(), Thrown> {
        let ongoing = cluster.reassignments()?;
        let current = assignment(cluster, &plan.topics())?;
        say!("Status of partition reassignment:");
        for (place, target) in &plan.replicas {
            let (name, replicas) = (partition_name(place), current.get(place));
            if ongoing.contains_key(place) {
                say!("Reassignment of partition {name} is still in progress.");
            } else if replicas == Some(target) {
                say!("Reassignment of partition {name} is completed.");
            } else {
                say!(
                    "There is no active reassignment of partition {name}, but replica set is {} rather than {}.",
                    joined(replicas.into_iter().flatten()),
                    joined(target)
                );
            }
        }
        let locations = Locations::of(cluster, &brokers_of(&plan.directories))?;
        if plan.directories.is_empty() {
            print(&[""]);
        }
        for (replica, target) in &plan.directories {
            say!("{}", locations.describe(replica, target));
        }
        if ongoing.is_empty() && plan.directories.keys().all(|it| locations.is_settled(it)) {
            self.clear_throttles(cluster, plan)?;
        }
        Ok(())
    }

    fn cancel(&self, cluster: &mut Cluster, plan: &Plan) -> Result<(), Thrown> {
        let mut ongoing = cluster.reassignments()?;
        ongoing.retain(|place, _| plan.replicas.contains_key(place));
        if ongoing.is_empty() {
            say!("None of the specified partition reassignments are active.");
        } else {
            let targets = ongoing.keys().map(|place| (place.clone(), None)).collect();
            let rejected = cluster.reassign(&targets, true)?;
            let suffix = plural(rejected.len());
            none_rejected(
                &format!("Error cancelling partition reassignment{suffix} for:"),
                &rejected,
            )?;
            let (suffix, names) = (plural(ongoing.len()), ongoing.keys().map(partition_name));
            say!("Successfully cancelled partition reassignment{suffix} for: {}", joined(names));
        }
        let locations = Locations::of(cluster, &brokers_of(&plan.directories))?;
        let moving = locations.moving(&plan.directories);
        if moving.is_empty() {
            // Kafka's tool does not end this line.
            let _ = stdout().write_all(b"None of the specified partition moves are active.");
        }
        directories::start(cluster, moving, Duration::from_millis(self.timeout))?;
        self.clear_throttles(cluster, plan)
    }

    fn clear_throttles(&self, cluster: &mut Cluster, plan: &Plan) -> Result<(), Thrown> {
        if self.preserve_throttles {
            return Ok(());
        }
        let mut brokers: BTreeSet<_> = self.target.nodes(cluster)?.iter().map(|it| it.id).collect();
        brokers.extend(plan.replicas.values().flatten());
        say!(
            "Clearing broker-level throttles on broker{} {}",
            plural(brokers.len()),
            joined(&brokers)
        );
        let cleared = throttles::clear_brokers(cluster, &brokers);
        let mut topics = plan.topics();
        in_hash_order(&mut topics, HASH_MAP_CAPACITY, |topic| java_string_hash(topic));
        say!("Clearing topic-level throttles on topic{} {}", plural(topics.len()), joined(&topics));
        throttles::clear_topics(cluster, &topics)?;
        Ok(cleared?)
    }
}

fn list(cluster: &mut Cluster) -> Result<(), Thrown> {
    let ongoing = cluster.reassignments()?;
    match ongoing.len() {
        0 => say!("No partition reassignments found."),
        _ => say!("Current partition reassignments:"),
    }
    for (place, it) in &ongoing {
        let parts =
            [("replicas", &it.replicas), ("adding", &it.adding), ("removing", &it.removing)];
        let parts = parts.iter().filter(|(_, ids)| !ids.is_empty());
        let parts: Vec<_> = parts.map(|(name, ids)| format!("{name}: {}.", joined(*ids))).collect();
        say!("{}: {}", partition_name(place), parts.join(" "));
    }
    Ok(())
}

/// The current replicas of those of the topics that exist.
fn assignment(cluster: &mut Cluster, topics: &[String]) -> Result<Assignment, Refusal> {
    if topics.is_empty() {
        return Ok(Assignment::new());
    }
    Ok(cluster.partitions(topics)?.into_iter().map(|(place, it)| (place, it.replicas)).collect())
}

/// The current replicas of the partitions of a plan, which must all exist.
fn planned_partitions(cluster: &mut Cluster, plan: &Plan) -> Result<Assignment, Refusal> {
    let topics = plan.topics();
    let mut current = assignment(cluster, &topics)?;
    require_topics(&current, &topics)?;
    current.retain(|place, _| plan.replicas.contains_key(place));
    let missing = plan.replicas.keys().filter(|place| !current.contains_key(*place));
    let missing: Vec<_> = missing.map(partition_name).collect();
    if !missing.is_empty() {
        return Err(unknown(format!("Unable to find partition: {}", missing.join(", "))));
    }
    Ok(current)
}

fn require_topics(current: &Assignment, topics: &[String]) -> Result<(), Refusal> {
    let missing = topics.iter().find(|topic| !current.contains_key(&((*topic).clone(), 0)));
    missing.map_or(Ok(()), |topic| Err(unknown(format!("Topic {topic} not found."))))
}

fn unknown(message: String) -> Refusal {
    Refusal::Broker(ErrorCode::UnknownTopicOrPartition.code(), Some(message))
}

/// An assignment as JSON, with the current log directory of each replica.
fn with_directories(cluster: &mut Cluster, current: &Assignment) -> Result<String, Thrown> {
    let brokers = current.values().flatten().copied().collect();
    Ok(to_json(current, &Locations::of(cluster, &brokers)?.current))
}

fn none_rejected(heading: &str, rejected: &Outcomes) -> Result<(), Thrown> {
    let mut text = heading.to_owned();
    for (place, (code, reason)) in rejected {
        text += &format!("\n{}: {}", partition_name(place), message(*code, reason.as_deref()));
    }
    if rejected.is_empty() { Ok(()) } else { Err(Thrown::terse(text)) }
}

fn print(lines: &[&str]) {
    lines.iter().for_each(|line| say!("{line}"));
}

fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
}
