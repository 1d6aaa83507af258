//! Kelda with Apache Kafka: mixed clusters, shared data directories and compared results.

mod cluster;
mod compaction;
mod defaults;
mod differential;
mod handover;
mod metadata_handover;
mod metrics;
