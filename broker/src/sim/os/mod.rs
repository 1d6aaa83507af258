//! The test build's [`crate::runtime::host`]. Each item is simulated on the simulation's thread, and
//! delegates to [`crate::runtime::host::system`] in all other tests.

pub(super) mod bucket;
mod disk;
pub(super) mod interpose;
pub(super) mod machine;
pub(super) mod network;
pub(super) mod process;
pub(super) mod proxy;
mod socket;
pub(super) mod tasks;
mod threads;

use std::io;

pub(crate) use self::bucket::object_store;
pub(crate) use self::disk::*;
pub(crate) use self::socket::*;
pub(crate) use self::tasks::{TaskHook, abort, supervisor, thread_clock};
pub(crate) use self::threads::*;

/// A run must not depend on the memory of the machine.
pub(crate) fn memory_bytes() -> usize {
    4 << 30
}

#[derive(Debug)]
enum Backend<R, S> {
    Real(R),
    Simulated(S),
}

impl<R, S> Backend<R, S> {
    fn real(&self) -> Option<&R> {
        match self {
            Self::Real(real) => Some(real),
            Self::Simulated(_) => None,
        }
    }

    fn map_real<T>(self, convert: impl FnOnce(R) -> io::Result<T>) -> io::Result<Backend<T, S>> {
        match self {
            Self::Real(real) => convert(real).map(Backend::Real),
            Self::Simulated(simulated) => Ok(Backend::Simulated(simulated)),
        }
    }
}
