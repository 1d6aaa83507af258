//! The broker's access to the operating system: sockets, threads and disks.
//!
//! The simulation replaces these items in test builds. Code that bypasses them is not simulated.

pub(crate) mod system;

pub(crate) use self::system::*;
