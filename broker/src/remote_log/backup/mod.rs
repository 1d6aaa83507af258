//! The broker's lease on its prefix, and its part of the periodic backup. [`kelda_backup`] has the
//! formats and the rules.

mod backlog;
mod logs;
mod round;

use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kelda_backup::Error;
use kelda_backup::owner::{LEASE_MAX, Owner};
use kelda_exposition::text::Text;
use kelda_tiered::layout::{self, Kind};
use kelda_tiered::record::TOPIC;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

pub(super) use self::logs::Copies;
use super::limits::Rate;
use super::{RemoteStorage, lock};
use crate::core::Core;
use crate::core::shared::Shared;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;

/// A lease lasts for this many renewal intervals.
const RENEWALS: u32 = 3;
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The budget of a broker for compacted partitions.
const BYTES_PER_SECOND: u64 = 32 << 20;
const CONCURRENT_COPIES: usize = 4;
/// The segments that a broker looks for before it claims a prefix.
const SAMPLES_MAX: usize = 8;

/// The state that the cores share.
#[derive(Debug)]
pub(super) struct Backup {
    /// The ownership, and the end of this broker's lease.
    lease: Mutex<Option<(Owner, Instant)>>,
    /// The time as of which the backup is complete.
    completed: Mutex<Instant>,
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
        let (lease, is_urgent, is_refused, errors, bytes) = Default::default();
        let (rate, slots) = (Rate::default(), Semaphore::new(CONCURRENT_COPIES));
        rate.set(Some(BYTES_PER_SECOND));
        let completed = Mutex::new(monotonic());
        Self { lease, completed, is_urgent, is_refused, errors, bytes, rate, slots }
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
        tokio::task::spawn_local(round::run(Rc::clone(core), storage.clone(), interval));
    }
    let core = Rc::clone(core);
    tokio::task::spawn_local(async move { hold_lease(&core, &storage).await });
}

/// Brings the next backup forward, so that a restore does not return records that a client deleted.
pub(crate) fn expedite(shared: &Shared) {
    if let Some(storage) = &shared.remote_storage {
        storage.backup.is_urgent.store(true, Ordering::Relaxed);
    }
}

async fn hold_lease(core: &Rc<Core>, storage: &RemoteStorage) {
    let interval = storage.config().backup_interval.unwrap_or(LEASE_MAX);
    let interval = interval.clamp(RENEWAL_INTERVAL_MIN, LEASE_MAX / RENEWALS);
    let lines = Quiet::new(1, LOG_INTERVAL);
    while !core.shared.is_stopping() {
        let result = renew(core, storage, interval * RENEWALS).await;
        storage.backup.is_refused.store(result.is_err(), Ordering::Relaxed);
        if let Err(error) = &result
            && lines.line(monotonic()).is_some()
        {
            let store = storage.store();
            if matches!(error, Error::Foreign(_)) {
                tracing::error!(%store, %error, "cannot write to the object store");
            } else {
                tracing::warn!(%store, %error, "cannot write to the object store: retrying");
            }
        }
        let is_decided = matches!(result, Ok(true) | Err(Error::Foreign(_)));
        sleep(if is_decided { interval } else { RENEWAL_INTERVAL_MIN }).await;
    }
}

async fn renew(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    duration: Duration,
) -> Result<bool, Error> {
    let owner = match storage.backup.owner() {
        None => {
            let (id, image) = (&core.shared.cluster_id, core.image());
            match Owner::claim(storage.store(), id, &image, sample_segments(core, storage)).await {
                Err(Error::Cancelled) => None,
                result => result?,
            }
        }
        known => known,
    };
    let Some(owner) = owner else { return Ok(false) };
    let end = monotonic() + duration;
    // A hung request must leave time for another attempt before the lease ends.
    let renewal = owner.renew(storage.store(), core.shared.node_id(), duration);
    let is_held = timeout(LEASE_MAX / RENEWALS, renewal).await;
    let is_held = is_held.map_err(|_| Error::Failed("the lease renewal timed out".into()))??;
    let had_lease = storage.backup.has_lease();
    *lock(&storage.backup.lease) = is_held.then_some((owner, end));
    if is_held && !had_lease {
        // Idle partitions may have uploads that waited for the lease.
        for id in core.shared.placement.cores() {
            core.shared.mailbox(id).answer(|core| {
                let all = core.partitions.all();
                let tiered = all.iter().filter(|it| it.topic.tiered.get().is_enabled);
                tiered.for_each(|partition| core.partitions.activate(partition));
            });
        }
    }
    Ok(is_held)
}

/// The manifest keys of a few partitions' newest segments, wherever their replicas are.
async fn sample_segments(core: &Rc<Core>, storage: &RemoteStorage) -> Result<Vec<String>, Error> {
    if !core.shared.state.has_recovered() {
        return Err(Error::Cancelled);
    }
    let (image, mut keys, mut failure) = (core.image(), Vec::new(), None);
    let Some(topic) = image.topics().by_name(TOPIC) else { return Ok(keys) };
    for (index, _) in topic.partitions() {
        let shard = storage.metadata.shard(topic.id(), index);
        if let Err(error) = shard.sync(core).await {
            failure = Some(Error::Failed(error.to_string()));
            continue;
        }
        let newest = shard.catalogs().into_iter().filter_map(|catalog| {
            let (name, segment) = (catalog.partition(), catalog.finished().next_back()?);
            image.topics().by_id(name.topic_id)?;
            Some(layout::key(storage.store().prefix(), name, &segment, Kind::Manifest))
        });
        keys.extend(newest.take(SAMPLES_MAX - keys.len()));
        if keys.len() == SAMPLES_MAX {
            break;
        }
    }
    failure.filter(|_| keys.is_empty()).map_or(Ok(keys), Err)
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
        "Bytes of compacted partitions that the backup sent to the store.",
        backup.bytes.load(Ordering::Relaxed),
    );
}
