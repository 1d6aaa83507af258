//! Commands, stock clients and applications over TLS and SASL, against a broker with an authorizer.
//!
//! `KELDA_TEST_BROKER=kafka` runs the same tests against Apache Kafka.

mod acls;
mod applications;
mod commands;
mod matrix;
mod operations;
pub(super) mod rig;
mod users;
