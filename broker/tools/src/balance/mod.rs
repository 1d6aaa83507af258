//! `kelda cluster rebalance`, `kelda broker` and `kelda topic replication-factor`: shells around
//! [`kelda_balance`].
//!
//! The commands keep no state of their own, so running one again resumes it.

mod controllers;
mod decommission;
mod directory;
mod maintenance;
mod mover;
mod print;
mod progress;
mod replication;
mod session;
mod throttle;
mod voters;

use clap::{Args, Subcommand, value_parser};
use kelda_balance::State;
use kelda_client::CliError;
use kelda_client::connect::ConnectArgs;

pub(crate) use self::controllers::{AddController, RemoveController};
use self::mover::Mover;
use self::print::Report;
pub(crate) use self::replication::ReplicationFactor;
use self::session::Session;
use crate::consent::{Consent, Plans};

/// What a command does with its plan.
#[derive(Debug, Args)]
struct Mode {
    #[command(flatten)]
    plans: Plans,
    /// Undo what is in progress, unless --dry-run is given. Completed moves stay.
    #[arg(long, conflicts_with = "execute")]
    cancel: bool,
    /// Print one JSON object with the plan and the result.
    #[arg(long)]
    json: bool,
}

impl Mode {
    /// `--cancel` acts without `--execute`, and loses nothing.
    fn consent(&self) -> Consent {
        if self.cancel && !self.plans.names_dry_run() {
            Consent::Given
        } else {
            self.plans.consent()
        }
    }
}

/// The limits for moving replicas.
#[derive(Debug, Args)]
struct Limits {
    /// The bytes per second that each broker sends or receives for moves, such as 200M, or
    /// `unlimited`. It must exceed the produce rate of the moving partitions.
    #[arg(long, default_value = "50M", value_name = "RATE", value_parser = parse_rate)]
    throttle: u64,
    /// The most partitions to copy at once.
    #[arg(long, default_value_t = 50, value_name = "N", value_parser = value_parser!(u16).range(1..=500))]
    max_moves: u16,
    /// Fill no disk beyond this percentage.
    #[arg(long, default_value_t = 90, value_name = "N", value_parser = value_parser!(u8).range(1..=100))]
    max_disk_percent: u8,
}

/// `kelda cluster rebalance`.
#[derive(Debug, Args)]
pub(crate) struct Rebalance {
    #[command(flatten)]
    mode: Mode,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl Rebalance {
    pub(crate) fn run(self) -> Result<(), CliError> {
        let mut session = Session::open(&self.connect)?;
        let mut mover = Mover::new(&mut session, &self.limits, &[]);
        Report::of(self.mode.json, |report| {
            if self.mode.cancel {
                return mover.cancel(self.mode.consent(), report);
            }
            let proposal = mover.propose()?;
            report.plan(&proposal);
            let percent = self.limits.max_disk_percent;
            for (id, broker) in &proposal.snapshot.cluster.brokers {
                if broker.disk.is_some_and(|disk| disk.room(percent) <= 0) {
                    report.note(&format!(
                        "Broker {id} receives no replicas: its disks are at least {percent}% full \
                         (--max-disk-percent)."
                    ));
                }
            }
            if !self.mode.consent().is_dry_run() {
                let cluster = mover.execute(proposal, report)?.snapshot.cluster;
                let holds = |id| cluster.partitions.values().any(|it| it.replicas.contains(id));
                let mut down = cluster.brokers.iter().filter(|it| it.1.state == State::Down);
                if let Some((id, _)) = down.find(|it| holds(it.0)) {
                    return Err(CliError::Incomplete(format!(
                        "the partitions of broker {id} were not balanced, because it is down"
                    )));
                }
            } else if !proposal.is_empty() {
                report.note("Add --execute to carry out this plan.");
            }
            Ok(())
        })
    }
}

/// `kelda broker`.
#[derive(Debug, Args)]
pub(crate) struct Broker {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Move all replicas off brokers, and remove the brokers from the cluster.
    Decommission {
        /// The node ids of the brokers.
        #[arg(required = true, value_name = "ID", value_delimiter = ',')]
        ids: Vec<i32>,
        #[command(flatten)]
        mode: Mode,
        #[command(flatten)]
        limits: Limits,
    },
    /// Move leadership off a broker and keep it off, until --cancel. Replicas stay in place.
    Maintenance {
        /// The node id of the broker.
        id: i32,
        #[command(flatten)]
        mode: Mode,
        /// Proceed even if partitions would be unavailable while the broker is stopped.
        #[arg(long)]
        force: bool,
    },
    /// Move a replica to another log directory of its broker.
    MoveReplica(directory::MoveReplica),
}

impl Broker {
    pub(crate) fn run(self) -> Result<(), CliError> {
        let session = &mut Session::open(&self.connect)?;
        match self.action {
            Action::Decommission { mut ids, mode, limits } => Report::of(mode.json, |report| {
                ids.sort_unstable();
                ids.dedup();
                decommission::run(session, &ids, &mode, &limits, report)
            }),
            Action::MoveReplica(command) => command.run(session),
            Action::Maintenance { id, mode, force } => {
                Report::of(mode.json, |report| maintenance::run(session, id, &mode, force, report))
            }
        }
    }
}

/// Parses a positive number of bytes with an optional binary unit, or `unlimited`.
pub(crate) fn parse_rate(text: &str) -> Result<u64, String> {
    kelda_client::units::check_amount(text)?;
    let lower = text.to_ascii_lowercase();
    if lower == "unlimited" {
        return Ok(u64::MAX);
    }
    let rate = kelda_client::units::parse_bytes(lower.trim_end_matches("/s"));
    rate.filter(|rate| *rate > 0).ok_or_else(|| {
        "expected bytes per second, such as 500K, 50M or 1G, or unlimited".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::parse_rate;

    #[test]
    fn rates_have_binary_units() {
        let rates = ["7", "2k", "50MiB/s", "1G", "unlimited"].map(|text| parse_rate(text).ok());
        assert_eq!(rates, [7, 2 << 10, 50 << 20, 1 << 30, u64::MAX].map(Some));
        for invalid in ["", "0", "-1", "M", "1.5", "1x", "ä", "99999999999999G"] {
            assert!(parse_rate(invalid).is_err(), "{invalid}");
        }
    }
}
