//! `kelda restore`: rebuilds a node of a lost cluster from the bucket of its tiered storage.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use controller::bootstrap::{BootstrapConfig, ScramUser};
use kelda_backup::restore::{self, Event, Options};
use kelda_client::error::CliError;
use kelda_config::bootstrap::bootstrap_config;
use protocol_compat::ids::{BrokerId, Timestamp};

use crate::new_node::FirstVoters;
use crate::node_config::load;
use crate::{owner, say, scram, time};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The arguments of `kelda restore`.
#[derive(Debug, Args)]
pub struct Restore {
    /// The server.properties of the new node. Default: the settings of the environment.
    file: Option<PathBuf>,
    /// Override a setting of the file or the environment. Repeatable.
    #[arg(long = "override", value_name = "NAME=VALUE")]
    overrides: Vec<String>,
    /// Take the bucket over and write this node's log directories. Default: only show the plan.
    #[arg(long)]
    apply: bool,
    /// The ids of all new brokers, separated by commas. Default: those of the backup.
    #[arg(long, value_name = "IDS", value_delimiter = ',', value_parser = clap::value_parser!(i32).range(0..))]
    brokers: Vec<i32>,
    /// Restore although objects are missing or damaged.
    #[arg(long)]
    accept_damage: bool,
    /// Replace the plan of a restore in progress. Every node must then be restored again.
    #[arg(long)]
    new_plan: bool,
    /// Add a SCRAM credential to a new plan, as for `kelda format`. Repeatable.
    #[arg(long = "add-scram", short = 'S', value_name = "USER", value_parser = scram::user)]
    users: Vec<ScramUser>,
    #[command(flatten)]
    voters: FirstVoters,
}

impl Restore {
    /// Runs the command.
    ///
    /// # Errors
    /// The restore was refused or interrupted.
    pub fn run(self) -> Result<(), CliError> {
        let config = load(self.file.as_deref(), &self.overrides)?;
        let initial_controllers = if self.apply { self.voters.of(&config)? } else { None };
        let node = BootstrapConfig { initial_controllers, ..bootstrap_config(&config) };
        if let Some(dir) = config.log_dirs.first().filter(|_| owner::is_shared_by(&config.log_dirs))
        {
            owner::switch_to(dir)?;
        }
        let mut options = Options::default();
        options.applies = self.apply;
        options.accepts_damage = self.accept_damage;
        options.replans = self.new_plan;
        options.brokers = self.brokers.into_iter().map(BrokerId).collect();
        options.users = self.users;

        let (now, printed) =
            (Timestamp(jiff::Timestamp::now().as_millisecond()), Cell::new(Instant::now()));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime
            .map_err(|error| CliError::Failed(error.to_string()))?
            .block_on(restore::run(&config, &node, &options, now, &|event| print(event, &printed)))
            .map_err(|error| CliError::Failed(error.to_string()))?;
        if self.apply {
            say!(
                "Restored node {}. Start the nodes once all of them are restored.",
                config.node_id
            );
        } else {
            say!("Nothing was changed. To restore, run this command with --apply on every node.");
        }
        Ok(())
    }
}

/// The plan goes to stdout, and progress to stderr.
fn print(event: Event<'_>, printed: &Cell<Instant>) {
    match event {
        Event::Step(step) => eprintln!("{step}"),
        Event::Progress(what, done, all)
            if done == all || printed.get().elapsed() >= PROGRESS_INTERVAL =>
        {
            printed.set(Instant::now());
            eprintln!("{what} {done} of {all} partitions");
        }
        Event::Plan(cluster, brokers, backup) => {
            let brokers = Vec::from_iter(brokers.iter().map(ToString::to_string)).join(", ");
            say!("Cluster {cluster}, on brokers {brokers}");
            if backup.0 > 0 {
                say!("Last backup: {} UTC. Later losses cannot be listed.", time::format(backup.0));
            }
        }
        Event::Section(heading, lines) => {
            say!("{heading}:");
            lines.iter().for_each(|line| say!("  {line}"));
        }
        _ => {}
    }
}
