//! Durability under compound faults, on real multi-core brokers.

mod checkpoints;
mod corruption;
mod elections;
mod exhaustion;
mod file_kinds;
mod identity;
mod lost_disks;
mod matrix;
mod state;
mod stock_clients;
mod support;
mod upgrade;
mod workload;
