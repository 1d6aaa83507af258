//! The replicas of all cores that are offline or have no leader. The data path never locks it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use controller::log_report::{LogEpochs, LogReport, LogReports};
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{DirectoryId, LeaderEpoch, Offset, TopicPartition};
use tokio::sync::{Notify, Semaphore};

/// Repairs that read and write at the same time.
const REPAIRS_MAX: usize = 2;

/// Why a replica is offline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The process had no file descriptor. The log is intact.
    Shortage,
    /// The disk has no space for a new log, or for work that cannot wait. The log is intact.
    NoSpace,
    /// A job of the log panicked. The log is recovered when it is opened again.
    Panic,
    /// Durable data is damaged or missing. The offset is the end that the log should have.
    Damaged(Option<Offset>),
    /// The log directory failed or is absent, or the log has an unsupported format.
    Unavailable,
    /// The log is getting its records from the object store.
    Restoring,
}

#[derive(Clone, Debug)]
pub(crate) struct Offline {
    pub(crate) name: TopicPartition,
    /// The log directory that holds the replica's files, if one is known.
    pub(crate) directory: Option<DirectoryId>,
    pub(crate) cause: Cause,
    pub(crate) reason: String,
}

#[derive(Debug)]
pub(crate) struct Replicas {
    state: Mutex<State>,
    /// Requests an early heartbeat.
    pub(crate) reported: Notify,
    pub(crate) repair_turns: Semaphore,
}

impl Default for Replicas {
    fn default() -> Self {
        let repair_turns = Semaphore::new(REPAIRS_MAX);
        Self { state: Mutex::default(), reported: Notify::new(), repair_turns }
    }
}

#[derive(Debug, Default)]
struct State {
    offline: BTreeMap<Key, Offline>,
    reports: LogReports,
    epochs_ahead: LogEpochs,
    repairs: u64,
}

impl Replicas {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the previous cause, if the replica was offline already.
    pub(crate) fn set_offline(&self, key: Key, offline: Offline) -> Option<Cause> {
        self.state().offline.insert(key, offline).map(|before| before.cause)
    }

    pub(crate) fn offline(&self, key: Key) -> Option<Offline> {
        self.state().offline.get(&key).cloned()
    }

    /// At most `count` offline replicas, and the number of all.
    pub(super) fn first_offline(&self, count: usize) -> (Vec<Offline>, usize) {
        let offline = &self.state().offline;
        (offline.values().take(count).cloned().collect(), offline.len())
    }

    /// Forgets a replica that was opened or removed.
    pub(crate) fn forget(&self, key: Key) -> Option<Offline> {
        let mut state = self.state();
        state.reports.remove(&key);
        state.epochs_ahead.remove(&key);
        state.offline.remove(&key)
    }

    /// Sets or clears what heartbeats report about a replica.
    pub(crate) fn report(&self, key: Key, report: Option<LogReport>) {
        let Some(report) = report else {
            self.state().reports.remove(&key);
            return;
        };
        if self.state().reports.insert(key, report) != Some(report) {
            self.reported.notify_one();
        }
    }

    pub(crate) fn reports(&self) -> LogReports {
        self.state().reports.clone()
    }

    /// Sets or clears the epoch of a log that is ahead of the metadata. Returns whether it is new.
    pub(crate) fn set_epoch_ahead(&self, key: Key, epoch: Option<LeaderEpoch>) -> bool {
        let Some(epoch) = epoch else {
            self.state().epochs_ahead.remove(&key);
            return false;
        };
        let is_new = self.state().epochs_ahead.insert(key, epoch).is_none();
        self.reported.notify_one();
        is_new
    }

    pub(crate) fn epochs_ahead(&self) -> LogEpochs {
        self.state().epochs_ahead.clone()
    }

    pub(crate) fn count_repair(&self) {
        self.state().repairs += 1;
    }

    pub(super) fn repair_count(&self) -> u64 {
        self.state().repairs
    }

    pub(super) fn damaged_count(&self) -> usize {
        self.state().offline.values().filter(|it| matches!(it.cause, Cause::Damaged(_))).count()
    }
}
