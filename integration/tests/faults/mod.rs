//! Durability under compound faults, on real multi-core brokers.

mod bystander;
mod checkpoints;
mod combinations;
mod corruption;
mod degraded;
mod disks;
mod elections;
mod exhaustion;
mod extremes;
mod file_kinds;
mod file_systems;
mod hostile_load;
mod identity;
mod kill_loop;
mod lost_disks;
mod matrix;
mod misplaced_files;
mod power_loss;
mod repairs;
mod silence;
mod state;
mod stock_clients;
mod support;
mod upgrade;
mod workload;
