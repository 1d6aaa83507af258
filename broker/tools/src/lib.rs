//! The commands of `kelda`, and Kafka's tools under their own names.
//!
//! Results go to stdout and errors to stderr. [`CliError`] has the exit codes.

// The print macros panic if the write fails.
#![deny(clippy::print_stdout, clippy::print_stderr)]

#[macro_use(errln)]
extern crate kelda_client;

mod acl;
mod admin;
mod balance;
pub mod bench;
mod bucket;
mod cluster;
mod config;
mod consent;
mod consume;
mod diagnosis;
mod doctor;
mod encoding;
mod format;
mod gaps;
mod group;
mod health;
mod internal_topics;
mod log;
mod migrate;
mod mirror;
mod new_node;
pub mod node_config;
pub mod output;
mod owner;
mod pod;
mod produce;
mod profile;
mod progress;
mod quota;
mod releases;
mod replan;
mod restore;
mod schema;
mod scram;
mod security;
pub mod stock;
mod topic;
mod txn;
mod user;
pub mod version;
mod writable;

use clap::Subcommand;
use kelda_client::admin::preview::counted;
use kelda_client::admin::topics::{create_topic, delete_topics};
use kelda_client::{CliError, refusal, time};

pub use self::config::Configs;
pub use self::doctor::startup::{Preflight, Startup};
pub use self::mirror::Mirror;
pub use self::pod::Pod;
pub use self::profile::Profiles;
pub use self::quota::Quotas;
pub use self::restore::Restore;
pub use self::schema::Schemas;

/// A command that does not run a broker.
#[derive(Debug, Subcommand)]
#[allow(private_interfaces, reason = "callers only parse and run a command")]
pub enum Tool {
    /// Format the log directories of a cluster node.
    Format(new_node::Format),
    /// Show the state of any Kafka cluster, rebalance it, and change its controllers or features.
    Cluster(cluster::Command),
    /// Find common problems of this host, a node's settings or a cluster, and name their fixes.
    Doctor(doctor::Doctor),
    /// Create, list, describe, alter, trim and delete topics of any Kafka cluster.
    Topic(topic::Topic),
    /// List, describe, reset and delete groups of any Kafka cluster, and show their lag.
    Group(group::Command),
    /// List, describe and abort transactions of any Kafka cluster, and find hanging ones.
    Txn(txn::Txn),
    /// List, create and delete the SCRAM users of any Kafka cluster, and change their passwords.
    User(user::Users),
    /// List, add, remove and explain the ACLs of any Kafka cluster.
    Acl(acl::Acl),
    /// Send lines or files to a topic of any Kafka cluster.
    Produce(produce::Produce),
    /// Print the records of a topic of any Kafka cluster.
    Consume(consume::Consume),
    /// Dump, verify and repair the files of a log directory.
    Log(log::Log),
    /// Benchmark any Kafka cluster.
    Bench(bench::Bench),
    /// Check through the admin listener whether a broker is ready.
    Health(health::Health),
    /// Check whether the nodes of a running Kafka cluster can be replaced with Kelda.
    Migrate(migrate::Migrate),
    /// Generate certificates and config files for a secure node or cluster.
    Security(security::Security),
    /// Decommission brokers, put one into maintenance mode, or move a replica between its disks.
    Broker(balance::Broker),
}

impl Tool {
    /// Runs the command. `doctor` omits the checks that need the broker's code.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run(self) -> Result<(), CliError> {
        self.run_with(|_, _| {})
    }

    /// Runs the command, with the startup checks of a node for `doctor`.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run_with(self, preflight: Preflight) -> Result<(), CliError> {
        match self {
            Self::Format(format) => format.run(),
            Self::Cluster(cluster) => cluster.run(),
            Self::Doctor(doctor) => doctor.run(preflight),
            Self::Topic(topic) => topic.run(),
            Self::Group(group) => group.run(),
            Self::Txn(txn) => txn.run(),
            Self::User(users) => users.run(),
            Self::Acl(acl) => acl.run(),
            Self::Produce(produce) => produce.run(),
            Self::Consume(consume) => consume.run(),
            Self::Log(log) => log.run(),
            Self::Bench(bench) => bench.run(),
            Self::Health(health) => health.run(),
            Self::Migrate(migrate) => migrate.run(),
            Self::Security(security) => security.run(),
            Self::Broker(broker) => broker.run(),
        }
    }
}
