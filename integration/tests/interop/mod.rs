//! Kelda with Apache Kafka: mixed clusters, shared data directories and compared results.

mod cluster;
mod compaction;
mod defaults;
pub(crate) mod differential;
mod handover;
mod metadata_handover;
mod metrics;
mod own_configs;
