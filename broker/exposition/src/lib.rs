//! The Prometheus text format, and the metric names of Kafka's exporters.

pub mod beans;
pub mod dialect;
pub mod meters;
pub mod text;
