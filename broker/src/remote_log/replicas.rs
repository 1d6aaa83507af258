//! The tiered replicas of a core. Their periodic visit starts background tasks where there is work,
//! so an idle replica has no task of its own.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use kelda_config::tiered::{TieredConfig, TieredTopic};
use kelda_config::topic::is_retention_paused;
use kelda_tiered::{SegmentId, TopicIdPartition};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::backup::{Copies, upload_max_age};
use super::error::Error;
use super::handle::Handle;
use super::read::Reads;
use super::stats::{Amount, Counters, Stats, TopicStats};
use super::{expiry, may_write, metadata, restored, rewrite, upload};
use crate::core::Core;
use crate::partition::Partition;
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::monotonic;
use crate::runtime::host;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::tasks::{self, Task};

/// An idle partition is visited within this time.
const IDLE_VISIT_MS: i64 = 60_000;
/// The replicas whose statistics are read before the core serves requests again.
const STEP_REPLICAS: usize = 1_024;

type Key = (TopicId, PartitionIndex);

/// A core's part of tiered storage.
#[derive(Debug)]
pub(crate) struct RemoteLogs {
    replicas: RefCell<BTreeMap<Key, Rc<Tiered>>>,
    pub(super) reads: Reads,
    pub(super) counters: Counters,
    pub(super) copies: Copies,
    lines: Quiet,
}

impl Default for RemoteLogs {
    fn default() -> Self {
        let (replicas, reads, counters, copies) = Default::default();
        Self { replicas, reads, counters, copies, lines: Quiet::new(5, Duration::from_secs(10)) }
    }
}

impl RemoteLogs {
    /// Whether a leader knows which of its records are in remote segments.
    pub(super) fn is_synced(&self, partition: &Partition) -> bool {
        let replicas = self.replicas.borrow();
        let tiered = replicas.get(&(partition.topic.id, partition.index));
        tiered.is_some_and(|it| it.synced.get() == Some(Term::of(partition)))
    }

    pub(crate) fn closed(&self, key: Key) {
        self.replicas.borrow_mut().remove(&key);
        self.reads.forget(key);
    }
}

/// What a replica's view of the remote tier depends on. After a change it reads the metadata again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Term {
    epoch: LeaderEpoch,
    leads: bool,
    cuts: u64,
    config: TieredTopic,
}

impl Term {
    fn of(partition: &Partition) -> Self {
        let (replica, config) = (partition.replica.borrow(), partition.topic.tiered.get());
        Self { epoch: replica.leader_epoch(), leads: replica.leads(), cuts: replica.cuts(), config }
    }
}

/// The state of one replica's background work.
#[derive(Debug, Default)]
pub(super) struct Tiered {
    partition: Weak<Partition>,
    /// The term in which the metadata was last read.
    synced: Cell<Option<Term>>,
    /// The log start and the stored bytes for which the remote size was computed.
    measured: Cell<Option<(Offset, u64)>>,
    remote_segments: Cell<u64>,
    next_check: Cell<Option<Instant>>,
    /// See [`restored::reconcile`].
    is_reconciled: Cell<bool>,
    is_checking: Cell<bool>,
    is_uploading: Cell<bool>,
    /// The uploads that this replica may still finish.
    pub(super) uploads: RefCell<BTreeSet<SegmentId>>,
    pub(super) delete_lag: Cell<Amount>,
    pub(super) rewrites: rewrite::Schedule,
}

impl Tiered {
    /// Reads the metadata unless the replica has done so in its current term.
    pub(super) async fn sync_once(&self, handle: &Handle) -> Result<(), Error> {
        let term = Term::of(&*handle.partition()?);
        if self.synced.get() == Some(term) {
            return handle.load().await;
        }
        handle.sync().await?;
        self.synced.set(Some(term));
        self.measured.set(None);
        Ok(())
    }

    /// Tells the log how far local retention may go.
    pub(super) fn publish_remote_end(&self, handle: &Handle) -> Result<(), Error> {
        let partition = handle.partition()?;
        // Disabling deletes the remote segments, so a catalog from before that proves nothing.
        if self.synced.get().map(|term| term.config) == Some(partition.topic.tiered.get()) {
            let end = handle.with_tiers(|log, catalog, history| {
                catalog.covered_until(log.local_log_start_offset(), history)
            })?;
            let mut replica = partition.replica.borrow_mut();
            let before = replica.log().remote_end();
            replica.log_mut().set_remote_end(end);
            if replica.log().remote_end() != before {
                // The backup records the remote end.
                handle.core.partitions.activate(&partition);
            }
        }
        Ok(())
    }

    /// Computes the remote size, which visits every segment, if it may have changed.
    fn measure(&self, handle: &Handle) -> Result<(), Error> {
        let partition = handle.partition()?;
        handle.with_tiers(|log, catalog, history| {
            let state = Some((log.log_start_offset(), catalog.stored_bytes()));
            if self.measured.replace(state) != state {
                partition.remote_size.set(catalog.size(log.log_start_offset(), history));
                self.remote_segments.set(catalog.count() as u64);
            }
        })
    }
}

/// The periodic visit of a partition. Active partitions get one each second.
pub(crate) fn visit(core: &Rc<Core>, partition: &Rc<Partition>) {
    let Some(storage) = &core.shared.remote_storage else { return start_locally(core, partition) };
    let term = Term::of(partition);
    let is_relevant = {
        let replica = partition.replica.borrow();
        let log = replica.log();
        let has_remote_part = log.log_start_offset() < log.local_log_start_offset();
        (term.config.is_enabled || term.config.deletes_on_disable || has_remote_part)
            && !replica.is_offline()
            && !log.is_cutting()
    };
    let is_open = || partition.topic.place(partition.index).here().is_some();
    if !is_relevant || !core.shared.state.has_recovered() || !is_open() {
        return;
    }
    let (key, config) = ((partition.topic.id, partition.index), storage.config());
    let new = || Rc::new(Tiered { partition: Rc::downgrade(partition), ..Tiered::default() });
    let tiered = Rc::clone(core.remote_logs.replicas.borrow_mut().entry(key).or_insert_with(new));
    roll_for_age(core, partition, &config);

    let is_due = tiered.synced.get() != Some(term) || tiered.next_check.get() <= Some(core.now());
    if is_due && !tiered.is_checking.get() {
        let Some(handle) = Handle::of(core, partition) else { return };
        tiered.is_checking.set(true);
        tasks::spawn(Task::RemoteExpiry, check(handle, Rc::clone(&tiered)));
    }
    let has_upload = || {
        let replica = partition.replica.borrow();
        let log = replica.log();
        log.is_tiered() && log.sealed_segment(log.remote_end()).is_some()
    };
    if term.leads && !tiered.is_uploading.get() && has_upload() && may_write(core) {
        let Some(handle) = Handle::of(core, partition) else { return };
        tiered.is_uploading.set(true);
        tasks::spawn(Task::Upload, async move {
            upload::run(&handle, &tiered).await;
            tiered.is_uploading.set(false);
        });
    }
}

/// `kelda log repair` cannot tell whether a topic is tiered, so it may leave a log start below the
/// first segment. A broker without a store has no such records.
fn start_locally(core: &Core, partition: &Rc<Partition>) {
    let mut replica = partition.replica.borrow_mut();
    let start = replica.log().local_log_start_offset();
    if replica.log().log_start_offset() < start
        && core.shared.state.has_recovered()
        && !partition.topic.tiered.get().is_enabled
        && !is_retention_paused(core.config(), core.image().configs())
    {
        replica.log_mut().advance_log_start(start);
        replica.announce();
        core.partitions.mark_dirty(core, partition);
    }
}

/// Applies [`upload_max_age`]. Followers roll too, so that a new leader has little to
/// upload again.
fn roll_for_age(core: &Core, partition: &Rc<Partition>, config: &TieredConfig) {
    let mut replica = partition.replica.borrow_mut();
    let (log, now) = (replica.log_mut(), core.wall_clock());
    let first = log.first_append_from(log.active_segment_offset()).filter(|_| log.is_tiered());
    let Some(first) = first else { return };
    let topic = partition.topic.tiered.get();
    let Some(max_age) = upload_max_age(core, config, topic, log) else { return };
    let max_age_ms = i64::try_from(max_age.as_millis()).unwrap_or(i64::MAX);
    let left_ms = max_age_ms.saturating_sub(now.0.saturating_sub(first.0));
    if left_ms <= 0 && log.roll_active_segment(now) {
        core.partitions.mark_dirty(core, partition);
    } else if left_ms <= IDLE_VISIT_MS {
        core.partitions.activate(partition);
    }
}

/// Brings a replica's view up to date, and lets a leader expire segments.
async fn check(handle: Handle, tiered: Rc<Tiered>) {
    let step = async || {
        // A topic that was never tiered may have `remote.log.delete.on.disable`.
        if handle.partition()?.topic.tiered.get().is_enabled || metadata::exists(&handle.core) {
            tiered.sync_once(&handle).await?;
            // A leader needs this too: the records of its predecessor can arrive late.
            metadata::refresh(&handle.core, &handle.storage, &handle.name).await?;
        } else {
            tiered.synced.set(Some(Term::of(&*handle.partition()?)));
            return expiry::forget_remote_part(&handle);
        }
        if !tiered.is_reconciled.get() {
            tiered.is_reconciled.set(restored::reconcile(&handle).await?);
        }
        tiered.publish_remote_end(&handle)?;
        tiered.measure(&handle)?;
        rewrite::start_if_due(&handle, &tiered)?;
        expiry::run(&handle, &tiered).await?;
        tiered.measure(&handle)
    };
    retry(&handle, "failed to check or expire remote segments: retrying", step).await;
    tiered.next_check.set(Some(monotonic() + handle.storage.config().task_interval));
    tiered.is_checking.set(false);
}

/// Repeats a step until it succeeds. `None` if it was cancelled.
pub(super) async fn retry<T>(
    handle: &Handle,
    message: &'static str,
    mut step: impl AsyncFnMut() -> Result<T, Error>,
) -> Option<T> {
    let (mut backoff, mut failures) = (Backoff::default(), 0_u32);
    let mut has_store_failed = false;
    loop {
        host::start_step().await;
        let result = step().await;
        if has_store_failed && result.is_ok() {
            handle.storage.retries.note_success();
        }
        has_store_failed = matches!(result, Err(Error::Object(_)));
        match result {
            Ok(value) => return Some(value),
            Err(Error::Cancelled) => return None,
            // An election, a new topic or retention can make the first attempts fail.
            Err(Error::Metadata(_) | Error::Leader(_)) if failures < 4 => {}
            Err(error) if error.is_missing() && failures < 4 => {}
            Err(error) => report(&handle.core, &handle.name, message, &error),
        }
        failures = failures.saturating_add(1);
        backoff.pause().await;
        if has_store_failed {
            handle.storage.retries.take().await;
        }
    }
}

/// Logs a failure, unless too many were logged recently.
pub(super) fn report(core: &Core, partition: &TopicIdPartition, message: &str, error: &Error) {
    // The creation of the metadata topic explains this error itself, once.
    if matches!(error, Error::Metadata(ErrorCode::InvalidReplicationFactor)) {
        return;
    }
    // A read can outlive its replica, and a stale view can list a segment that has expired.
    let key = (partition.topic_id, partition.partition);
    let may_be_deleted = error.is_missing()
        && (!core.remote_logs.replicas.borrow().contains_key(&key)
            || metadata::is_stale(core, partition));
    match core.remote_logs.lines.line(monotonic()) {
        Some(held_back) if error.is_transient() || may_be_deleted => {
            tracing::warn!(%partition, %error, held_back, "{message}");
        }
        Some(held_back) => tracing::error!(%partition, %error, held_back, "{message}"),
        None => {}
    }
}

/// The statistics of this core.
pub(crate) async fn stats(core: &Core) -> Stats {
    let mut stats = core.remote_logs.counters.read(core);
    let replicas: Vec<_> = core.remote_logs.replicas.borrow().values().cloned().collect();
    for step in replicas.chunks(STEP_REPLICAS) {
        for tiered in step {
            let Some(partition) = tiered.partition.upgrade() else { continue };
            stats.add_to_topic(&partition.topic.name, &tiered.stats(core, &partition));
        }
        tokio::task::yield_now().await;
    }
    stats
}

impl Tiered {
    fn stats(&self, core: &Core, partition: &Partition) -> TopicStats {
        let replica = partition.replica.borrow();
        let (log, mut stats) = (replica.log(), TopicStats::default());
        if !replica.leads() {
            return stats;
        }
        stats.remote =
            Amount { segments: self.remote_segments.get(), bytes: partition.remote_size_bytes() };
        stats.delete_lag = self.delete_lag.get();
        if log.is_tiered() {
            let (from, active) = (log.remote_end(), log.active_segment_offset());
            let age_from = |offset| {
                let first = log.first_append_from(offset);
                first.map_or(0, |it| core.wall_clock().0.saturating_sub(it.0).max(0).unsigned_abs())
            };
            stats.pending_bytes = log.bytes_from(from);
            stats.pending_age_ms = age_from(from);
            stats.copy_lag = Amount {
                segments: log.full_segments_from(from) as u64,
                bytes: stats.pending_bytes - log.bytes_from(active.max(from)),
            };
        }
        stats
    }
}
