//! `kelda cluster`: the state and the balance of any Kafka cluster.

mod status;

use clap::{Args, Subcommand};
use kelda_client::error::CliError;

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
}

impl Command {
    pub(super) fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Status(status) => status.run(),
            Action::Rebalance(rebalance) => rebalance.run(),
            Action::VerifyBucket(verify) => verify.run(),
        }
    }
}
