//! The ACL, SCRAM and delegation token APIs: their responses equal those of Apache Kafka, and what
//! they store survives restarts, failovers and a change of broker.

mod comparison;
mod revocation;
mod script;
mod state;
mod support;
