//! A deterministic simulation of a three-node cluster under compound faults: docs/simulation.md.
//!
//! ```text
//! runner     one child process for each seed
//! mutations  the planted faults, each with its scenario and its symptoms
//! scenario   rounds of faults (faults, damage), each followed by checks
//! exhaustion scripted runs without descriptors or disk space
//! elections  clients that retry as stock clients do, while leaders and coordinators move
//! isolation  slow parties beside a bystander; peer_clock is a scripted run with a wrong clock
//! pairs      a lasting fault beside a second fault or an operation, with and without self-healing
//! tiered     the scenario with tiered storage; coverage counts its cases
//! registry   schemas that are registered and deleted under faults and restores
//! mirror     two clusters, one of which copies the other; its chain checks what commands claim
//! tasks      kills and parks each kind of task
//! operator   procedures and slips between the rounds
//! workload   clients, which compare every response with the model
//! cluster    three nodes that run server::run_until
//! os         threads, sockets, disks, clocks, randomness and a bucket behind crate::runtime::host
//! ```

mod backup;
mod checks;
mod client;
mod cluster;
mod coverage;
mod damage;
mod direct_buffer;
mod elections;
mod exhaustion;
mod faults;
mod full_disks;
mod growth;
mod isolation;
mod mirror;
mod model;
mod mutations;
mod node;
mod operator;
pub(crate) mod os;
mod pairs;
mod partial_failures;
mod peer_clock;
mod pushes;
mod racks;
mod random;
mod registry;
mod restarts;
mod runner;
mod scenario;
mod scripts;
mod shared_journal;
mod slow_syncs;
mod tasks;
mod tests;
mod tiered;
mod trace;
pub(crate) mod transactions;
mod workload;
mod write_ahead;
