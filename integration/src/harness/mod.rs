//! Starts, stops and kills real brokers: the `kelda` binary of this tree or Apache Kafka, each as a process of its own.

mod broker;
mod cluster;
pub mod damage;
pub(crate) mod dns;
pub mod http;
mod kafka_nodes;
mod kdc;
mod loop_disk;
mod network;
mod oidc;
mod paths;
mod plugin_store;
mod ports;
mod program;
mod recovery;
pub mod registry;
pub mod release;
pub mod s3;
pub mod s3_proxy;
mod skip;
mod spawn;

pub use broker::{Broker, Kind, kafka_script};
pub use cluster::Cluster;
pub use kafka_nodes::{Controllers, kafka_nodes};
pub use kdc::Kdc;
pub use loop_disk::{FileSystem, LoopDisk};
pub use network::Network;
pub use oidc::Oidc;
pub use paths::{build_kelda, repository};
pub use plugin_store::PluginStore;
pub use ports::free_port_pair;
pub use program::Program;
pub use recovery::{FAST_SCRUBBER, save_logs};
pub use skip::skip;
pub use spawn::{run, spawn_bound};

use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    /// Set by [`eventually`], so that brokers print their logs when the test returns the error.
    static HAS_TIMED_OUT: Cell<bool> = const { Cell::new(false) };
}

/// Retries `attempt` until it succeeds.
///
/// # Errors
/// The last attempt's error, after a minute.
#[track_caller]
pub fn eventually<T>(mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let caller = std::panic::Location::caller();
    wait_for(Duration::from_secs(60), || attempt().ok())
        .map_or_else(attempt, Ok)
        .inspect_err(|_| HAS_TIMED_OUT.set(true))
        .map_err(|error| error.context(format!("timed out at {caller}")))
}

/// Calls `condition` until it gives something or `limit` has passed; the pause between calls grows to 50 ms.
pub fn wait_for<T>(limit: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let end = Instant::now() + limit;
    let mut pause = Duration::from_millis(1);
    loop {
        if let Some(value) = condition() {
            return Some(value);
        }
        if Instant::now() >= end {
            return None;
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(50));
    }
}
