//! The broker's access to the operating system: sockets, threads and disks.
//!
//! The simulation replaces these items in test builds. Code that bypasses them is not simulated.

pub(crate) mod system;
mod unpark;

#[cfg(not(test))]
pub(crate) use self::system::*;
#[cfg(test)]
pub(crate) use crate::sim::os::*;

pub(crate) use self::unpark::on_unpark;
