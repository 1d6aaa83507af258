//! What brokers got wrong in public, and what is right, as far as one node can show it: each expectation was observed on
//! Apache Kafka 4.4.0 (`KELDA_TEST_BROKER=kafka cargo test -p integration --features live --test live protocol::`).
//! The letters and numbers in the names of tests are those of the project's list of behaviours.

mod admin;
mod broker_configs;
mod classic;
mod cluster;
mod committed;
mod compaction;
mod consoles;
mod consumer_groups;
mod coordinator_topics;
mod dead_letters;
mod fetch;
mod groups;
mod hostile;
mod limits;
mod log_dirs;
mod members;
mod metadata;
mod newest;
mod offsets;
mod old_versions;
mod produce;
mod quotas;
mod recreated;
mod reports;
mod sessions;
mod share_fetch;
mod share_groups;
mod share_state;
mod size_limits;
mod streams_groups;
mod system_topics;
mod telemetry;
mod tolerance;
mod transactional_logs;
mod transactions;
mod txn_offsets;
mod versions;

use integration::harness::Broker;
use integration::wire::Client;

/// A connection to the broker that all tests here share.
fn connect() -> Client {
    Client::connect(Broker::shared()).expect("the broker accepts connections")
}
