//! `kelda restore`: rebuilds a node of a lost cluster, or one topic, from the backup in the bucket.

mod node;
mod topic;

use std::cell::Cell;
use std::iter::once;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use controller::bootstrap::{BootstrapConfig, ScramUser};
use kelda_backup::restore::{self, Checks, Choice, Event, Options};
use kelda_client::admin::{Cluster, examples};
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_config::BrokerConfig;
use kelda_config::bootstrap::bootstrap_config;
use kelda_config::tiered::TieredConfig;
use protocol_compat::ids::{BrokerId, Timestamp};

use self::node::{Node, Task};
use crate::consent::{Consent, Plans};
use crate::new_node::FirstVoters;
use crate::node_config::load;
use crate::{owner, say, scram, time};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The flags that concern only the restore of a node.
const NODE_FLAGS: [&str; 4] = ["brokers", "new_plan", "users", "FirstVoters"];

/// The arguments of `kelda restore`.
#[derive(Debug, Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Restore {
    /// The server.properties of the new node, or of any broker, whose kelda.remote.storage.url names
    /// the bucket. Default: the settings of the environment.
    file: Option<PathBuf>,
    /// Override a setting of the file or the environment. Repeatable.
    #[arg(long = "override", value_name = "NAME=VALUE")]
    overrides: Vec<String>,
    #[command(flatten)]
    plans: Plans,
    /// The ids of all new brokers, separated by commas. Default: those of the backup.
    #[arg(long, value_name = "IDS", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    brokers: Vec<i32>,
    /// Restore although objects are missing or damaged.
    #[arg(long)]
    accept_damage: bool,
    /// Restore although the plan lists missing records, such as the last ones before a crash.
    #[arg(long, conflicts_with_all = ["list", "take_over", "reclaim"])]
    accept_missing: bool,
    /// Restore although clients gain access that ACLs, or the deletion of a user, had ended.
    #[arg(long, conflicts_with_all = ["list", "take_over", "reclaim"])]
    accept_access: bool,
    /// End at the newest complete cut, where each transaction is whole or absent, although the bucket
    /// has later records.
    #[arg(long, conflicts_with_all = ["all_records", "list", "take_over", "reclaim"])]
    consistent: bool,
    /// Restore every record that the bucket has, although that may tear transactions.
    #[arg(long, conflicts_with_all = ["list", "take_over", "reclaim"])]
    all_records: bool,
    /// Replace the plan of a restore in progress. Every node must then be restored again.
    #[arg(long)]
    new_plan: bool,
    /// Add a SCRAM credential to a new plan, as for `kelda format`. Repeatable.
    #[arg(long = "add-scram", short = 'S', value_name = "USER", value_parser = scram::user)]
    users: Vec<ScramUser>,
    /// Restore the state of this time instead of the newest: a date and time in UTC, or milliseconds
    /// since 1970.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<i64>,
    /// List the earlier states, deleted topics and trims that the bucket keeps.
    #[arg(long, conflicts_with_all = ["Plans", "at", "topic", "take_over", "accept_damage"])]
    #[arg(conflicts_with_all = NODE_FLAGS)]
    list: bool,
    /// Restore only this topic, into the running cluster.
    #[arg(long, short, value_name = "NAME", conflicts_with_all = NODE_FLAGS)]
    topic: Option<String>,
    /// Give the restored topic another name.
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    new_name: Option<String>,
    /// Give the prefix to this node's cluster, which was restored from copies of log directories.
    #[arg(long, conflicts_with_all = ["at", "topic", "accept_damage"], conflicts_with_all = NODE_FLAGS)]
    take_over: bool,
    /// Lift a wrong fence: let this broker's running cluster write to its prefix again.
    #[arg(long, conflicts_with_all = ["at", "topic", "accept_damage", "list", "take_over"])]
    #[arg(conflicts_with_all = NODE_FLAGS)]
    reclaim: bool,
    #[command(flatten)]
    voters: FirstVoters,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn parse_time(text: &str) -> Result<i64, String> {
    let text = text.strip_suffix(" UTC").unwrap_or(text);
    let ms = text.parse::<i64>().is_ok().then(|| time::parse_milliseconds(text)).transpose()?;
    // Fewer digits are no time of a backup.
    ms.filter(|_| text.len() >= 12).map_or_else(|| time::parse(text), Ok)
}

/// Runs the requests of a command.
fn block_on<T>(work: impl Future<Output = Result<T, kelda_backup::Error>>) -> Result<T, CliError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| CliError::Failed(error.to_string()))?;
    runtime.block_on(work).map_err(|error| match error {
        kelda_backup::Error::NotFound(reason) => CliError::NotFound(reason),
        error => CliError::Failed(error.to_string()),
    })
}

fn list(config: &BrokerConfig, now: Timestamp) -> Result<(), CliError> {
    let history = block_on(restore::history(config, &Options::default(), now))?;
    let Some((first, last)) = history.times.first().zip(history.times.last()) else {
        say!("The bucket keeps no earlier state: kelda.backup.retention.ms was 0.");
        return Ok(());
    };
    let (count, first, last) = (history.times.len(), time::format(first.0), time::format(last.0));
    say!("States: {count}, from {first} to {last} UTC. Pass any time in between to --at.");
    if !history.deleted.is_empty() {
        say!("Deleted topics, each with the time for --at that selects its last state:");
    }
    for (name, time) in history.deleted {
        say!("  {}  {}", time::format(time.0), escape::line(&name));
    }
    if !history.trims.is_empty() {
        say!(
            "Trims and config changes, each with the time for --at that selects the state before it:"
        );
    }
    for trim in &history.trims {
        let topics = trim.topics.values().map(|(name, is_saved)| {
            format!("{}{}", escape::line(name), if *is_saved { "" } else { " (no last backup)" })
        });
        say!("  {}  {} of {}", time::format(trim.time.0), trim.cause(), examples(topics));
    }
    Ok(())
}

impl Restore {
    /// Runs the command.
    ///
    /// # Errors
    /// The restore was refused or interrupted.
    pub fn run(self) -> Result<(), CliError> {
        let config = load(self.file.as_deref(), &self.overrides)?;
        let mut options = Options::default();
        let (consent, checks_all) = (self.plans.consent(), self.plans.names_dry_run());
        let applies = !consent.is_dry_run();
        options.applies = applies;
        options.checks = if checks_all { Checks::All } else { Checks::Backup };
        options.accepts_damage = self.accept_damage;
        options.accepts_missing = self.accept_missing;
        options.accepts_access = self.accept_access;
        options.choice = (self.consistent.then_some(Choice::Consistent))
            .or_else(|| self.all_records.then_some(Choice::AllRecords));
        options.replans = self.new_plan;
        options.brokers = self.brokers.into_iter().map(BrokerId).collect();
        options.users = self.users;
        options.at = self.at.map(Timestamp);
        let (now, printed) =
            (Timestamp(jiff::Timestamp::now().as_millisecond()), Cell::new(Instant::now()));
        if let Some(at) = options.at.filter(|at| *at > now) {
            return Err(CliError::Usage(format!(
                "--at: {} UTC is in the future",
                time::format(at.0)
            )));
        }
        let [missing, access] = [Cell::new(""), Cell::new("")];
        let observer = |event: Event<'_>| {
            match event {
                Event::Section(restore::MISSING_RECORDS, [_, ..]) => {
                    missing.set("--accept-missing ")
                }
                Event::Section(restore::OPENED_ACCESS, [_, ..]) => access.set("--accept-access "),
                _ => {}
            }
            print(event, &printed);
        };
        let flags = || format!("{}{}--apply", missing.get(), access.get());
        if self.list {
            return list(&config, now);
        }
        if let Some(name) = &self.topic {
            let new_name = self.new_name.as_ref().unwrap_or(name);
            controller::decide::names::validate(new_name).map_err(CliError::Usage)?;
            let plan = block_on(restore::topic::plan(&config, name, &options, now, &observer))?;
            if checks_all {
                let mut cluster = Cluster::connect(&self.connect.load()?)?;
                let checked = topic::check_cluster(&mut cluster, &plan, new_name, &options)?;
                if let (brokers, None) = checked {
                    topic::warn_of_fewer_replicas(&plan, brokers);
                }
            }
            if !applies {
                say!(
                    "Nothing was changed. To restore the topic, run this command with {}.",
                    flags()
                );
                return Ok(());
            }
            return topic::restore(plan, new_name, &options, &self.connect.load()?);
        }

        let task = match (self.take_over, self.reclaim) {
            (true, _) => Task::TakeOver,
            (_, true) => Task::Reclaim,
            _ => Task::Restore,
        };
        let formats = task == Task::Restore && (applies || checks_all);
        let initial_controllers = if formats { self.voters.of(&config)? } else { None };
        let bootstrap = BootstrapConfig { initial_controllers, ..bootstrap_config(&config) };
        let node = Node { task, config: &config, bootstrap, now };
        if let Some(dir) = config.log_dirs.first().filter(|_| owner::is_shared_by(&config.log_dirs))
        {
            owner::switch_to(dir)?;
        }
        // A read-only node takes nothing from the bucket's owner, and fills only empty directories.
        let is_drill = TieredConfig::of(&config.settings).is_some_and(|it| it.is_read_only);
        if consent == Consent::Ask && !is_drill {
            errln!("reading the backup");
            (options.applies, options.checks) = (false, Checks::Quick);
            options.applies = consent.obtain(|| node.preview(&options))?;
        }
        node.run(&options, &observer)?;
        node.print_result(applies, &flags());
        Ok(())
    }
}

/// The plan goes to stdout, and progress to stderr.
fn print(event: Event<'_>, printed: &Cell<Instant>) {
    match event {
        Event::Step(step) => errln!("{step}"),
        Event::Progress(what, done, all)
            if done == all || printed.get().elapsed() >= PROGRESS_INTERVAL =>
        {
            printed.set(Instant::now());
            errln!("{what} {done} of {all} partitions");
        }
        event => plan_lines(&event).iter().for_each(|line| say!("{line}")),
    }
}

/// What an event says about the plan.
fn plan_lines(event: &Event<'_>) -> Vec<String> {
    match event {
        Event::Plan(cluster, brokers, backup) => {
            let brokers = Vec::from_iter(brokers.iter().map(ToString::to_string)).join(", ");
            let last = (backup.0 > 0).then(|| {
                format!(
                    "Last backup: {} UTC. Later losses cannot be listed.",
                    time::format(backup.0)
                )
            });
            once(format!("Cluster {cluster}, on brokers {brokers}")).chain(last).collect()
        }
        Event::Section(heading, lines) => once(format!("{heading}:"))
            .chain(lines.iter().map(|line| format!("  {line}")))
            .collect(),
        _ => Vec::new(),
    }
}
