//! Moving a running cluster from Apache Kafka to Kelda and back (docs/migration.md).

mod guards;
mod rolling;
