//! The released paths of modules that have moved. Code in this crate does not use them.

#![allow(missing_docs, reason = "the items are documented where they are defined")]

pub use kelda_config::nearest;
pub use kelda_coordinator as coordinator;
pub use kelda_tools::bench;

pub use crate::coordination::host as groups;
pub use crate::log_dirs::space;
pub use crate::maintenance::cleaner;
pub use crate::net::nodes;
pub use crate::partition::{append_queue, moves, topic};
pub use crate::replication::{alter_partition as in_sync, follow, handover};
pub use crate::runtime::logging;
pub use crate::server::{http as admin, timers};

pub mod config {
    pub use kelda_config::*;

    pub use crate::api::describe_configs as answer;
}

pub mod directories {
    pub use crate::log_dirs::*;
    pub use crate::maintenance::checkpoints::checkpoint_regularly;
    pub use crate::maintenance::cleaner;
}

pub mod metadata {
    pub use kelda_client::client::text;
    pub use kelda_coordinator::topics::*;

    pub use crate::cluster::*;
    pub use crate::fetch::assemble::name_fetch_leaders;
    pub use crate::health::suspects;
    pub use crate::net::addresses;
    pub use crate::net::leaders::name_leaders;
    pub use crate::partition::place;
}

pub mod partitions {
    pub use crate::partition::*;
}

pub mod quorum {
    pub use crate::kraft::*;
    pub use crate::server::{discover, member};
}

pub mod transactions {
    pub use crate::coordination::transactions::{verification as entry, *};
}
