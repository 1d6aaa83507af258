//! `kelda cluster`: the state and the balance of any Kafka cluster.

mod features;
mod status;

use clap::{Args, Subcommand};
use controller::bootstrap::random_id;
use kelda_client::error::CliError;
use protocol_compat::ids::to_base64;

pub(crate) use self::status::Probe;

#[derive(Debug, Args)]
pub(super) struct Command {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the quorum, brokers, disks and partitions. Exits with 6 if there is a problem.
    Status(status::Command),
    /// Spread replicas and leaders evenly over the brokers.
    Rebalance(crate::balance::Rebalance),
    /// Compare the object store of tiered storage with the cluster's metadata, and find orphans.
    /// Exits with 6 if an object is missing or damaged.
    VerifyBucket(crate::bucket::Verify),
    /// Show the feature levels, or raise them after an upgrade.
    Features(features::Features),
    /// Add the controller on this host to a dynamic quorum.
    AddController(crate::balance::AddController),
    /// Remove a voter from a dynamic quorum.
    RemoveController(crate::balance::RemoveController),
    /// Print a random id, for kelda.cluster.id or a log directory.
    NewId,
}

impl Command {
    pub(super) fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Status(status) => status.run(),
            Action::Rebalance(rebalance) => rebalance.run(),
            Action::VerifyBucket(verify) => verify.run(),
            Action::Features(features) => features.run(),
            Action::AddController(add) => add.run(),
            Action::RemoveController(remove) => remove.run(),
            Action::NewId => {
                crate::say!("{}", to_base64(random_id()));
                Ok(())
            }
        }
    }
}
