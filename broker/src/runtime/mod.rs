//! What every other module runs on: clocks, threads, sockets, disks, logging and counters.

pub(crate) mod audit;
pub(crate) mod background;
pub(crate) mod backoff;
pub(crate) mod bind;
pub(crate) mod budget;
pub(crate) mod clock;
pub(crate) mod cluster_clock;
pub(crate) mod concurrent;
pub(crate) mod core_share;
pub(crate) mod device;
pub(crate) mod disks;
pub(crate) mod file_limit;
pub(crate) mod host;
pub(crate) mod log_limiter;
pub(crate) mod log_output;
pub(crate) mod logging;
pub(crate) mod out_queue;
pub(crate) mod owners;
pub(crate) mod peers;
pub(crate) mod placement;
pub(crate) mod pool;
pub(crate) mod resolver;
pub(crate) mod service_manager;
pub(crate) mod stats;
pub(crate) mod tasks;
pub(crate) mod thread_clock;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, even if a thread panicked while it held it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
