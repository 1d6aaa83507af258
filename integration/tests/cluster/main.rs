//! Clusters of three Kelda nodes: replication, administration, quorum changes and failover.

mod admin;
mod chaos;
mod pipeline;
mod replicas;
mod replication;
mod settings;
mod voters;
