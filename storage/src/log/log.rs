//! [`Log`]: the positions, and the owner of all other parts.
//!
//! ```text
//! log_start <= last_stable_offset <= high_watermark <= written (log end) <= staged
//!                               flushed <= durable <= written
//!                       recovery_point <= flushed
//! ```

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use protocol_compat::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use super::clean::Compaction;
use super::epochs::Epochs;
use super::evidence::Evidence;
use super::files::{SavedEntries, SegmentFiles};
use super::graveyard::Graveyard;
use super::hints::{Boundary, Hints};
use super::jobs::Unsynced;
use super::load::{self, Loaded};
use super::producers::Producers;
use super::read_ahead::ReadAhead;
use super::remote_part::{RemotePart, Tiering};
use super::sealed::Sealed;
use super::segment::Segment;
use super::tracker::Tracker;
use super::truncate::Cut;
use super::write::{Front, Writer};
use super::{
    AppendError, DirectoryFailed, EpochEnd, LogConfig, LogError, OpenArgs, ProducerView,
    RecoveryReport,
};
use crate::disk::FileSystem;
use crate::disk::open_files::Lease;
use crate::format::manifest::Offsets;
use crate::format::producer_snapshot::ProducerEntry;
use crate::mutation::Safeguard;

/// Ticks between looks for idle files.
const IDLE_TICKS: u32 = 120;
/// The most segments that one such look visits.
const IDLE_SEGMENTS_MAX: usize = 256;
/// Between looks for producers to forget, of which there may be a million: as long as in Apache Kafka.
const EXPIRY_MS_MAX: i64 = 600_000;

/// A checkpoint that was asked for: the state at `upto`, to be saved once the data is durable.
#[derive(Debug)]
pub(super) struct PendingSave {
    pub(super) segment: Offset,
    pub(super) entries: SavedEntries,
    pub(super) size: u32,
    pub(super) max_timestamp: Option<(Timestamp, Offset)>,
    pub(super) upto: Offset,
    pub(super) mark: u64,
    pub(super) snapshot: Vec<ProducerEntry>,
    /// Whether the segment is complete with it.
    pub(super) seals: bool,
}

/// The result of [`Log::recent_batches`].
#[derive(Debug)]
pub struct RecentBatches {
    producers: Producers,
    end: Offset,
}

/// One partition's log. Owned by one core at a time (`Send`, no locks).
#[derive(Debug)]
pub struct Log {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) dir: Arc<Path>,
    pub(super) config: LogConfig,
    /// In order; appends go to the last. Those behind [`Self::writing`] have no files yet.
    pub(super) segments: Vec<Segment>,
    pub(super) sealed: Sealed,
    /// Base of the segment that is written to, and its files.
    pub(super) writing: (Offset, Arc<SegmentFiles>),
    pub(super) writer: Writer,
    /// See [`Log::use_engine_reads`].
    pub(super) read_ahead: Option<Box<ReadAhead>>,
    pub(super) producers: Producers,
    /// See [`Log::set_restore_epoch`].
    pub(super) restore_epoch: Option<LeaderEpoch>,
    pub(super) epochs: Epochs,
    pub(super) epochs_dirty: bool,
    /// Where the last epoch starts that the manifest has, or is about to get.
    pub(super) recorded_epoch_start: Option<Offset>,
    /// What a power cut may still undo; made durable before the next append.
    pub(super) names: Unsynced,
    /// `partition.metadata`, where it is to be written before the next append.
    pub(super) identity: Option<Vec<u8>>,
    pub(super) snapshots: BTreeSet<Offset>,
    /// Every snapshot below this offset is at the base of a segment.
    pub(super) tidy_snapshots_end: Offset,
    /// Maintains the manifest of a log that was opened through a log directory.
    pub(super) tracker: Option<Arc<Tracker>>,
    /// The manifest must be written before the next append.
    pub(super) manifest_dirty: bool,
    /// See [`crate::format::manifest::HeaderRules`].
    pub(super) contiguous_from: Offset,
    pub(super) epochs_from: Offset,

    /// The local log start.
    pub(super) log_start: Offset,
    pub(super) durable_log_start: Offset,
    /// The log start, if it is below the local log start.
    pub(super) remote_start: Option<Offset>,
    pub(super) durable_remote_start: Option<Offset>,
    pub(super) tiering: Option<Tiering>,
    /// What precedes the log after the pending truncation.
    pub(super) restart: Option<Box<RemotePart>>,
    pub(super) high_watermark: Offset,
    pub(super) written: Offset,
    pub(super) flushed: Offset,
    pub(super) staged: Offset,
    pub(super) recovery_point: Offset,
    /// Bytes of all segments, written.
    pub(super) size_bytes: u64,
    /// Bytes ever staged, and how many of them stood before the recovery point.
    pub(super) staged_total: u64,
    pub(super) recovery_mark: u64,

    /// Position that the sync in flight reaches.
    pub(super) syncing: Option<Offset>,
    /// Lets the disk engine hold the file of that sync.
    pub(super) sync_lease: Option<Lease>,
    /// The last sync lacked a descriptor. It is retried with the next work, not at once.
    pub(super) is_sync_deferred: bool,
    /// The same for reopening the segment that is written to.
    pub(super) is_open_deferred: bool,
    /// The least and the greatest position asked to be durable and not yet so.
    pub(super) sync_wanted: Option<(Offset, Offset)>,
    pub(super) background_busy: bool,
    pub(super) saves: VecDeque<PendingSave>,
    pub(super) checkpoint_wanted: bool,
    pub(super) graveyard: Graveyard,
    pub(super) compaction: Compaction,
    pub(super) cut: Option<Cut>,
    pub(super) high_watermark_before_cut: Offset,
    /// Counts the completed truncations and the segment replacements of compaction.
    pub(crate) rewrites: u64,
    /// A reader was given uncommitted records, which `sendfile` may read from the file much later.
    pub(super) has_lent_uncommitted: bool,
    /// The next batch starts a segment. After a truncation, a response that is still being sent
    /// would otherwise continue with the records that replace the truncated ones.
    pub(super) must_roll: bool,
    pub(super) dead: Option<DirectoryFailed>,

    /// Where batches above the high watermark begin.
    pub(super) boundaries: VecDeque<Boundary>,
    pub(super) hints: Hints,
    /// Records since the last sync was asked for, for `flush.messages`.
    pub(super) unflushed_records: u64,
    /// When the oldest unsynced data was staged, for `flush.ms`.
    pub(super) unflushed_since: Option<Timestamp>,
    pub(super) now: Timestamp,
    /// When idle producers were last looked for.
    expired_at: Timestamp,
    ticks: u32,
    /// The number of the segment at which the next look for idle files starts.
    idle_cursor: usize,
}

impl Log {
    /// Opens the log in `dir`, making it when there is none, and recovers it after an unclean stop.
    ///
    /// Blocks: for a pool thread. On return all that is readable is in the page cache at least;
    /// `flushed` is where durable data is known to end, and the log asks by itself for the sync of the rest.
    ///
    /// # Errors
    /// A failing disk, a log of a format that is not served, or damage to durable records
    /// ([`DirectoryFailed::damage`]), in which case no record was changed.
    pub fn open(
        fs: Arc<dyn FileSystem>,
        dir: PathBuf,
        config: LogConfig,
        args: OpenArgs,
    ) -> Result<(Self, RecoveryReport), LogError> {
        let evidence = Evidence::of_recovery_point(args.recovery_point, args.log_start);
        Self::open_with(fs, dir, config, args, evidence, None)
    }

    /// As [`Log::open`]; `evidence` overrides the offsets in `args`.
    pub(crate) fn open_with(
        fs: Arc<dyn FileSystem>,
        dir: PathBuf,
        config: LogConfig,
        args: OpenArgs,
        evidence: Evidence,
        tracker: Option<Arc<Tracker>>,
    ) -> Result<(Self, RecoveryReport), LogError> {
        let dir: Arc<Path> = dir.into();
        let loaded = load::load(fs.clone(), dir.clone(), &config, args, evidence, tracker)?;
        let report = loaded.report.clone();
        Ok((Self::with(fs, dir, config, loaded, args.now), report))
    }

    fn with(
        fs: Arc<dyn FileSystem>,
        dir: Arc<Path>,
        config: LogConfig,
        mut loaded: Loaded,
        now: Timestamp,
    ) -> Self {
        loaded.segments.shrink_to_fit();
        loaded.producers.high_watermark_moved(loaded.log_start);
        let active = loaded.segments.last().expect("a log has a segment");
        let writing = (active.base, Arc::clone(&active.files));
        let end = active.end;
        let tracker = active.files.tracker.clone();
        let durable = loaded.recovery_point;
        for segment in loaded.segments.iter().rev().take_while(|it| it.end > durable) {
            segment.files.set_dirty(true);
        }
        let is_needless =
            |offset: &&Offset| loaded.segments.binary_search_by_key(*offset, |it| it.base).is_err();
        let tidy_snapshots_end = loaded.snapshots.iter().find(is_needless).copied().unwrap_or(end);
        Self {
            fs,
            dir,
            config,
            size_bytes: loaded.segments.iter().map(|segment| u64::from(segment.size)).sum(),
            sealed: Sealed::of(&loaded.segments),
            segments: loaded.segments,
            writing,
            writer: Writer::default(),
            read_ahead: None,
            producers: loaded.producers,
            restore_epoch: None,
            recorded_epoch_start: loaded.epochs.latest_start(),
            epochs: loaded.epochs,
            epochs_dirty: loaded.epochs_dirty,
            names: loaded.names,
            identity: None,
            snapshots: loaded.snapshots,
            tidy_snapshots_end,
            tracker,
            manifest_dirty: loaded.manifest_dirty,
            contiguous_from: loaded.contiguous_from,
            epochs_from: loaded.epochs_from,
            durable_log_start: loaded.log_start,
            remote_start: loaded.remote_start,
            durable_remote_start: loaded.remote_start,
            tiering: None,
            restart: None,
            log_start: loaded.log_start,
            high_watermark: loaded.log_start,
            written: end,
            flushed: durable,
            staged: end,
            recovery_point: durable,
            staged_total: loaded.unscanned_bytes,
            recovery_mark: 0,
            syncing: None,
            sync_lease: None,
            is_sync_deferred: false,
            is_open_deferred: false,
            sync_wanted: (durable < end).then_some((durable, end)),
            background_busy: false,
            saves: VecDeque::new(),
            checkpoint_wanted: false,
            graveyard: Graveyard::default(),
            compaction: Compaction::loaded(loaded.contiguous_from),
            cut: None,
            high_watermark_before_cut: Offset(0),
            rewrites: 0,
            has_lent_uncommitted: false,
            must_roll: false,
            dead: None,
            boundaries: VecDeque::new(),
            hints: Hints::default(),
            unflushed_records: 0,
            unflushed_since: None,
            now,
            expired_at: now,
            ticks: 0,
            idle_cursor: 0,
        }
    }

    /// Takes over what a truncation left.
    pub(super) fn reload(&mut self, loaded: Loaded) {
        let high_watermark = self.high_watermark;
        let (fs, dir) = (self.fs.clone(), self.dir.clone());
        let graveyard = std::mem::take(&mut self.graveyard).reloaded();
        let identity = self.identity.take();
        let compaction = std::mem::take(&mut self.compaction).cut(loaded.end());
        let mut new = Self::with(fs, dir, self.config.clone(), loaded, self.now);
        (new.writer, new.read_ahead) = (self.writer.restarted(), self.read_ahead.take());
        new.read_ahead.iter_mut().for_each(|it| it.clear());
        new.rewrites = self.rewrites + 1;
        new.set_local_retention(self.tiering.map(|tiering| tiering.retention));
        // An earlier segment that a later truncation reaches may have been lent as well.
        new.has_lent_uncommitted = self.has_lent_uncommitted;
        new.must_roll = self.has_lent_uncommitted;
        *self = new;
        self.identity = identity;
        (self.graveyard, self.compaction) = (graveyard, compaction);
        self.high_watermark = high_watermark.clamp(self.log_start, self.written);
        self.producers.high_watermark_moved(self.high_watermark);
    }

    /// The batches by which this log recognises retries, for [`Log::adopt`].
    #[must_use]
    pub fn recent_batches(&self) -> RecentBatches {
        RecentBatches { producers: self.producers.clone(), end: self.staged }
    }

    /// Takes over what another instance of the same log remembered. A producer snapshot has only
    /// the last batch of each producer, but a producer may retry any of its last five.
    pub fn adopt(&mut self, recent: RecentBatches) {
        if recent.end == self.staged {
            self.producers.adopt(recent.producers);
        }
    }

    /// The partition's directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Gives the log a `partition.metadata`, which will be durable before anything is appended. A directory without one is, as
    /// in Kafka, that of a partition that never was written to.
    pub fn set_identity(&mut self, file: Vec<u8>) {
        self.identity = Some(file);
    }

    /// Replaces the settings; they hold from the next append on.
    pub fn set_config(&mut self, config: LogConfig) {
        self.config = config;
        if !self.config.cleanup_policy.compact {
            self.stop_cleaning();
        }
    }

    /// The settings.
    #[must_use]
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// First offset that may be read, here or from remote storage.
    #[must_use]
    pub fn log_start_offset(&self) -> Offset {
        self.remote_start.unwrap_or(self.log_start)
    }

    /// The log start that survives a crash. A background job brings it up to the log start. For a
    /// log opened without a log directory the caller stores the log start, and the two are equal.
    #[must_use]
    pub fn durable_log_start(&self) -> Offset {
        if self.tracker.is_none() || Safeguard::CheckpointOrder.is_disabled() {
            return self.log_start_offset();
        }
        self.durable_remote_start.unwrap_or(self.durable_log_start)
    }

    /// Shares the offsets with the log directory, unless a truncation is lowering them.
    pub(super) fn publish_offsets(&self) {
        if let (Some(tracker), None) = (&self.tracker, self.cut) {
            tracker.offsets.raise(Offsets {
                log_start: self.durable_log_start,
                flushed: self.flushed,
                high_watermark: self.high_watermark,
                first_dirty: self.first_dirty_offset().unwrap_or_default(),
            });
        }
    }

    /// Offset at which the first segment begins; below the log start after DeleteRecords.
    #[must_use]
    pub fn first_segment_offset(&self) -> Offset {
        self.segments.first().map_or(self.log_start, |segment| segment.base)
    }

    /// Offset at which the segment that is written to begins.
    #[must_use]
    pub fn active_segment_offset(&self) -> Offset {
        self.segments.last().map_or(self.log_start, |segment| segment.base)
    }

    /// Offset before which every transaction is decided, at most the high watermark.
    #[must_use]
    pub fn last_stable_offset(&self) -> Offset {
        debug_assert!(!self.producers.awaits_marker_below(self.high_watermark));
        let unstable = self.producers.first_unstable().unwrap_or(self.high_watermark);
        unstable.min(self.high_watermark).max(self.log_start_offset())
    }

    /// Offset before which everything is committed.
    #[must_use]
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Offset after the last record that readers can see: Kafka's log end offset.
    #[must_use]
    pub fn written(&self) -> Offset {
        self.written
    }

    /// Offset after the last record in a synced segment. See also [`Log::durable`].
    #[must_use]
    pub fn flushed(&self) -> Offset {
        self.flushed
    }

    /// Offset that the next staged batch gets.
    #[must_use]
    pub fn staged(&self) -> Offset {
        self.staged
    }

    /// Offset from which a restart after a crash must scan: for `recovery-point-offset-checkpoint`.
    #[must_use]
    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// Bytes of all segments, as DescribeLogDirs tells it.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// How many segments there are.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Bytes staged and not yet written.
    #[must_use]
    pub fn staged_bytes(&self) -> usize {
        let writing = match self.writer.front {
            Front::Write { bytes, .. } => bytes as usize,
            Front::Idle | Front::Job => 0,
        };
        self.writer.staging.bytes() + writing
    }

    /// Epoch of the last appended batch or of the last [`Log::start_leader_epoch`].
    #[must_use]
    pub fn latest_leader_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.latest()
    }

    /// Notes that a leader epoch begins at the log end, as a new leader does before its first append.
    pub fn start_leader_epoch(&mut self, epoch: LeaderEpoch) {
        self.epochs_dirty |= self.epochs.assign(epoch, self.staged);
    }

    /// Where the records of an epoch end; `None` when the epoch is above all that are known, or none is.
    #[must_use]
    pub fn offset_for_leader_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs.end_of(epoch, self.written)
    }

    /// Whether the log can tell what it had in an epoch, which goes when all of it and all after it is deleted.
    #[must_use]
    pub fn reaches_back_to(&self, epoch: LeaderEpoch) -> bool {
        self.epochs.reach_back_to(epoch)
    }

    /// Epoch of the record at `offset`, as ListOffsets answers it.
    #[must_use]
    pub fn leader_epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.epoch_at(offset)
    }

    /// Whether a producer has a transaction open here, in this epoch.
    #[must_use]
    pub fn is_in_transaction(&self, producer: ProducerId, epoch: ProducerEpoch) -> bool {
        self.producers.is_in_transaction(producer, epoch)
    }

    /// When the producer that has had a transaction open here for longest wrote last, by its records; `None` without any.
    #[must_use]
    pub fn oldest_transaction(&self) -> Option<Timestamp> {
        self.producers.oldest_transaction()
    }

    /// Whether the log has state for a producer, against which it checks sequence numbers.
    #[must_use]
    pub fn knows_producer(&self, producer: ProducerId) -> bool {
        self.producers.contains(producer)
    }

    /// Producers that the log remembers, by id.
    #[must_use]
    pub fn producers(&self) -> Vec<ProducerView> {
        self.producers.views()
    }

    /// Moves the high watermark forward, at most to `written`; never back.
    pub fn advance_high_watermark(&mut self, offset: Offset) {
        let offset = offset.min(self.written);
        if offset <= self.high_watermark {
            return;
        }
        self.high_watermark = offset;
        self.publish_offsets();
        self.producers.high_watermark_moved(offset);
        while self.boundaries.front().is_some_and(|boundary| boundary.offset < offset) {
            self.boundaries.pop_front();
        }
    }

    /// Moves the log start forward (DeleteRecords); at most to the high watermark, never back.
    /// Returns the log start. Whole segments below it are deleted by the next retention pass.
    pub fn advance_log_start(&mut self, offset: Offset) -> Offset {
        let offset = offset.min(self.high_watermark);
        if offset > self.log_start_offset() {
            self.remote_start = (offset < self.log_start).then_some(offset);
            self.log_start = self.log_start.max(offset);
            self.epochs_dirty |= self.epochs.truncate_start(offset);
        }
        self.log_start_offset()
    }

    /// Timed work: `flush.ms`, producer expiry, removal of deleted files, closing of idle files.
    /// Call about once a second while [`Log::needs_tick`], and every few minutes otherwise.
    pub fn tick(&mut self, now: Timestamp) {
        self.now = now;
        // A wall clock that was set back must not postpone a flush or an expiry.
        self.unflushed_since = self.unflushed_since.map(|since| since.min(now));
        self.expired_at = self.expired_at.min(now);
        self.writer.tick(self.writing.0);
        self.read_ahead.iter_mut().for_each(|it| it.tick());
        if let (Some(flush_ms), Some(since)) = (self.config.flush_ms, self.unflushed_since)
            && now.0.saturating_sub(since.0) >= flush_ms
        {
            self.request_durability();
        }
        let expiration_ms = self.config.producer_id_expiration_ms;
        if now.0.saturating_sub(self.expired_at.0) >= (expiration_ms / 8).min(EXPIRY_MS_MAX) {
            self.expired_at = now;
            self.producers.expire(self.expiry_time(now), expiration_ms);
            self.boundaries.shrink_to(self.boundaries.len() * 2);
        }
        if self.flushed < self.written && self.writing.1.has_failed() {
            // The sync reports the failure.
            self.want_sync(self.written);
        }
        self.ticks += 1;
        if self.ticks >= IDLE_TICKS {
            self.ticks = 0;
            let sealed = self.sealed.timeline.all();
            let from = if self.idle_cursor < sealed.len() { self.idle_cursor } else { 0 };
            self.idle_cursor = sealed.len().min(from + IDLE_SEGMENTS_MAX);
            sealed[from..self.idle_cursor].iter().for_each(|it| it.files.close_if_idle());
        }
    }

    /// Whether timed work is pending that must not wait for minutes.
    #[must_use]
    pub fn needs_tick(&self) -> bool {
        let awaits_flush = self.config.flush_ms.is_some() && self.durable() < self.staged;
        let has_failed = self.flushed < self.written && self.writing.1.has_failed();
        let has_memory =
            self.writer.needs_tick() || self.read_ahead.as_ref().is_some_and(|it| !it.is_empty());
        self.dead.is_none()
            && (has_memory || self.sync_wanted.is_some() || awaits_flush || has_failed)
    }

    /// Bytes that a restart after a crash would have to scan now.
    #[must_use]
    pub fn unscanned_bytes(&self) -> u64 {
        (self.staged_total - self.staged_bytes() as u64).saturating_sub(self.recovery_mark)
    }

    /// Cuts everything at and above `offset` (a follower that diverged). Staged data is dropped at once, the files
    /// follow by a job; appends are refused until it is done.
    pub fn truncate_to(&mut self, offset: Offset) {
        if offset < self.staged {
            self.start_cut(Cut::To(offset.max(self.log_start)));
        } else {
            // An epoch in which this replica has led and written nothing.
            self.drop_empty_epochs(self.staged);
        }
    }

    /// Whether a cut goes on, until which nothing can be appended.
    #[must_use]
    pub fn is_cutting(&self) -> bool {
        self.cut.is_some()
    }

    /// All before this stays, whatever is cut now.
    #[must_use]
    pub fn kept_end(&self) -> Offset {
        match self.cut {
            None => self.staged,
            Some(Cut::To(offset)) => offset,
            Some(Cut::StartAt(_)) => Offset(0),
        }
    }

    /// Drops everything and starts anew at `offset`, as [`Log::truncate_to`].
    pub fn truncate_fully_and_start_at(&mut self, offset: Offset) {
        self.start_cut(Cut::StartAt(offset));
    }

    /// As [`Log::truncate_fully_and_start_at`], for a log that is known to be an outdated prefix
    /// of its leader's. Its committed records are not set aside.
    pub fn discard_and_start_at(&mut self, offset: Offset) {
        self.start_cut(Cut::StartAt(offset));
        self.high_watermark_before_cut = Offset(0);
    }

    /// At most how many bytes a truncation to `offset` copies in order to set records aside.
    #[must_use]
    pub fn bytes_copied_by_truncation(&self, offset: Offset) -> u64 {
        let split = self.segments.iter().rfind(|segment| segment.base < offset);
        split.filter(|_| offset < self.high_watermark).map_or(0, |it| u64::from(it.written))
    }

    pub(super) fn start_cut(&mut self, cut: Cut) {
        let offset = match cut {
            Cut::To(offset) | Cut::StartAt(offset) => offset,
        };
        self.stop_cleaning();
        self.writer.staging.clear();
        self.writer.journaled.cancel();
        self.saves.clear();
        self.checkpoint_wanted = false;
        self.sync_wanted = None;
        self.boundaries.clear();
        self.hints = Hints::default();
        self.high_watermark_before_cut = self.high_watermark_before_cut.max(self.high_watermark);
        self.high_watermark = self.high_watermark.min(offset).max(self.log_start);
        self.set_remote_end(Offset(0));
        (self.cut, self.restart) = (Some(cut), None);
    }

    /// The refusal that appends get now, if any.
    pub(super) fn refusal(&self) -> Option<AppendError> {
        if let Some(error) = &self.dead {
            return Some(AppendError::Directory(error.clone()));
        }
        self.cut.is_some().then_some(AppendError::Busy)
    }

    pub(super) fn new_segment(&self, base: Offset, now: Timestamp) -> Segment {
        let files =
            SegmentFiles::new(self.fs.clone(), self.dir.clone(), base, self.tracker.clone());
        Segment::new(files, now)
    }

    /// Number of the segment with this base.
    pub(super) fn segment_index(&self, base: Offset) -> Option<usize> {
        self.segments.binary_search_by_key(&base, |segment| segment.base).ok()
    }

    pub(super) fn segment_mut(&mut self, base: Offset) -> Option<&mut Segment> {
        self.segment_index(base).map(|at| &mut self.segments[at])
    }
}
