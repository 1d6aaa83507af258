//! The tests that start brokers. One binary links the harness and its dependencies only once.

mod balance;
mod clients;
mod cluster;
#[cfg(feature = "kafka")]
mod console;
mod diagnostics;
mod faults;
#[cfg(feature = "kafka")]
mod interop;
#[cfg(feature = "kafka")]
mod migration;
mod mirror;
mod packages;
mod protocol;
mod schemas;
#[cfg(feature = "kafka")]
mod security;
#[cfg(feature = "kafka")]
mod tiered;
mod tools;
