//! Campaigns that inject faults into real brokers under load and check the resulting history.

pub mod backup;
pub mod client_restarts;
pub mod failover;
pub mod full_disk;
pub mod killclean;
pub mod killcluster;
pub mod killcommits;
pub mod killloop;
pub mod killtransactions;
mod lanes;
pub mod power_loss;
pub mod zones;
