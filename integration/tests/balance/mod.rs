//! Rebalancing, decommissioning, maintenance mode and cordoned log directories on real clusters.

mod commands;
mod consent;
mod continuous;
mod cordon;
mod cycle;
mod faults;
mod load;
mod rig;
