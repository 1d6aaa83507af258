//! A deterministic simulation of a three-node cluster under compound faults: docs/simulation.md.
//!
//! ```text
//! runner     one child process for each seed
//! scenario   rounds of faults (faults, damage), each followed by checks
//! operator   procedures and slips between the rounds
//! workload   clients, which compare every response with the model
//! cluster    three nodes that run server::run_until
//! os         threads, sockets, disks, clocks and randomness behind crate::runtime::host
//! ```

mod checks;
mod client;
mod cluster;
mod damage;
mod faults;
mod model;
mod node;
mod operator;
pub(crate) mod os;
mod random;
mod runner;
mod scenario;
mod tests;
mod trace;
pub(crate) mod transactions;
mod workload;
