//! The broker's lease on its prefix, and its part of the periodic backup. [`kelda_backup`] has the
//! formats and the rules.

mod backlog;
mod lease;
mod logs;
mod retention;
mod round;
pub(super) mod schemas;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kelda_backup::owner::Owner;
use kelda_exposition::text::Text;
use protocol_compat::ids::Timestamp;
use storage::mutation::Protection;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;

pub(super) use self::logs::Copies;
use super::handle::Handle;
use super::limits::Rate;
use super::{RemoteStorage, lock};
use crate::core::Core;
use crate::core::shared::Shared;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::Task;

const LOG_INTERVAL: Duration = Duration::from_secs(60);
const POSITIONS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A clean stop waits at most this long for its last backup.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The budget of a broker for partitions that are not tiered.
const BYTES_PER_SECOND: u64 = 32 << 20;
const CONCURRENT_COPIES: usize = 4;

/// The state that the cores share.
#[derive(Debug)]
pub(super) struct Backup {
    /// The ownership, and the end of this broker's lease.
    lease: Mutex<Option<(Owner, Instant)>>,
    /// Wakes the backup when the broker has got a lease, or is about to stop.
    wake: Notify,
    /// When a stop asked for a last backup.
    stop_requested: Mutex<Option<Instant>>,
    /// The time as of which the backup is complete.
    completed: Mutex<Instant>,
    /// When the last round began that saved the positions.
    surveyed: Mutex<Instant>,
    schemas: tokio::sync::Mutex<schemas::Stored>,
    inherited: Mutex<retention::Inherited>,
    is_urgent: AtomicBool,
    /// The last renewal of the lease failed.
    is_refused: AtomicBool,
    errors: AtomicU64,
    bytes: AtomicU64,
    rate: Rate,
    slots: Semaphore,
}

impl Default for Backup {
    fn default() -> Self {
        let (lease, schemas, is_urgent, is_refused, errors, bytes) = Default::default();
        let (rate, slots) = (Rate::default(), Semaphore::new(CONCURRENT_COPIES));
        rate.set(Some(BYTES_PER_SECOND));
        let [completed, surveyed] = [monotonic(); 2].map(Mutex::new);
        Self {
            lease,
            wake: Notify::new(),
            stop_requested: Mutex::default(),
            completed,
            surveyed,
            schemas,
            inherited: Mutex::default(),
            is_urgent,
            is_refused,
            errors,
            bytes,
            rate,
            slots,
        }
    }
}

impl Backup {
    pub(super) fn has_lease(&self) -> bool {
        lock(&self.lease).as_ref().is_some_and(|(_, end)| monotonic() < *end)
    }

    pub(super) fn owner(&self) -> Option<Owner> {
        lock(&self.lease).as_ref().map(|(owner, _)| owner.clone())
    }
}

impl RemoteStorage {
    /// Whether the broker has no lease, and has failed to get one.
    pub(crate) fn is_locked_out(&self) -> bool {
        self.backup.is_refused.load(Ordering::Relaxed) && !self.backup.has_lease()
    }
}

/// Starts the lease and the backup on the first core, if this broker writes to a store.
pub(crate) fn start(core: &Rc<Core>) {
    let storage = core.shared.remote_storage.clone();
    let Some(storage) = storage.filter(|it| !it.config().is_read_only) else { return };
    if let Some(interval) = storage.config().backup_interval {
        let storage = Arc::clone(&storage);
        core.supervise(Task::Backup, move |core| round::run(core, Arc::clone(&storage), interval));
        core.supervise(Task::SchemaBackup, schemas::copy_promptly);
    }
    core.supervise(Task::BackupLease, move |core| lease::run(core, Arc::clone(&storage)));
}

/// Brings the next backup forward, so that a restore does not return records that a client deleted.
pub(crate) fn expedite(shared: &Shared) {
    if let Some(storage) = &shared.remote_storage {
        storage.backup.is_urgent.store(true, Ordering::Relaxed);
    }
}

/// Backs up what has changed since the last backup, before a clean stop. A failure ends the wait, and
/// a disk that is nearly full needs the stop more than the backup.
pub(crate) async fn finish(core: Rc<Core>) {
    let storage = core.shared.remote_storage.as_ref();
    let Some(storage) = storage.filter(|it| it.config().backup_interval.is_some()) else { return };
    if !super::may_write(&core) || core.shared.directories.is_any_low() {
        return;
    }
    let (backup, start) = (&storage.backup, monotonic());
    let errors = backup.errors.load(Ordering::Relaxed);
    *lock(&backup.stop_requested) = Some(start);
    backup.wake.notify_one();
    while *lock(&backup.completed) < start {
        let has_failed = backup.errors.load(Ordering::Relaxed) > errors || !super::may_write(&core);
        if has_failed || monotonic() >= start + STOP_DEADLINE {
            let age = monotonic().saturating_duration_since(*lock(&backup.completed));
            return tracing::warn!(
                ?age,
                "stopping without a last backup: the bucket lacks the newest records"
            );
        }
        sleep(STOP_POLL_INTERVAL).await;
    }
}

/// The time of the oldest state that must stay restorable; `None` without a retention.
pub(super) fn retained_since(core: &Core, storage: &RemoteStorage) -> Option<Timestamp> {
    let retention_ms = Some(storage.backup_retention_ms()).filter(|it| *it > 0)?;
    let now = core.wall_clock().0.saturating_sub(core.known_clock_doubt_ms());
    let since = Timestamp(now.saturating_sub(retention_ms));
    Some(since).filter(|_| !Protection::RetainedStates.is_disabled())
}

/// Waits until the backup has the partition's current position, unless it keeps deleted objects.
pub(super) async fn await_positions(handle: &Handle) -> Result<(), super::error::Error> {
    let (start, config) = (monotonic(), handle.storage.config());
    if config.backup_interval.is_none() || handle.storage.backup_retention_ms() > 0 {
        return Ok(());
    }
    expedite(&handle.core.shared);
    while *lock(&handle.storage.backup.surveyed) <= start {
        handle.leader()?;
        if !super::may_write(&handle.core) {
            return Err(super::error::Error::Cancelled);
        }
        sleep(POSITIONS_POLL_INTERVAL).await;
    }
    Ok(())
}

pub(crate) fn write_metrics(text: &mut Text, storage: &RemoteStorage) {
    let (backup, config) = (&storage.backup, storage.config());
    if config.is_read_only {
        return;
    }
    text.gauge(
        "kelda_remote_storage_owned",
        "Whether the broker holds the lease that lets it write to its prefix.",
        u8::from(backup.has_lease()),
    );
    if config.backup_interval.is_none() {
        return;
    }
    text.gauge(
        "kelda_backup_age_seconds",
        "Time since the broker began its last complete backup, or since it started.",
        monotonic().saturating_duration_since(*lock(&backup.completed)).as_secs_f64(),
    );
    text.counter(
        "kelda_backup_errors_total",
        "Failed backups.",
        backup.errors.load(Ordering::Relaxed),
    );
    text.counter(
        "kelda_backup_uploaded_bytes_total",
        "Bytes that the backup sent to the store for partitions that are not tiered.",
        backup.bytes.load(Ordering::Relaxed),
    );
}
