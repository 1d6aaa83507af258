//! [`Log`]: the positions, and the owner of all other parts.
//!
//! ```text
//! log_start <= last_stable_offset <= high_watermark <= written (log end) <= staged
//!                               flushed <= durable <= written
//!                       recovery_point <= flushed
//! ```

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use protocol_compat::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

use super::clean::Compaction;
use super::evidence::Evidence;
use super::files::SegmentFiles;
use super::graveyard::Graveyard;
use super::hints::{Boundary, Hints};
use super::load::{self, Loaded};
use super::producers::Producers;
use super::read_ahead::ReadAhead;
use super::recovery_point::RecoveryPoint;
use super::sealed::Sealed;
use super::segment::{self, Segment};
use super::side_files::SideFiles;
use super::stalls::Stalls;
use super::start_offsets::StartOffsets;
use super::sync_state::SyncState;
use super::tracker::Tracker;
use super::truncation_state::{Cut, TruncationState};
use super::write::{Front, Writer};
use super::{
    AppendError, DirectoryFailed, EpochEnd, LogConfig, LogError, OpenArgs, ProducerView,
    RecoveryReport, RemotePart,
};
use crate::disk::FileSystem;
use crate::format::manifest::Offsets;
use crate::mutation::Safeguard;

/// Ticks between looks for idle files.
const IDLE_TICKS: u32 = 120;
/// The most segments that one such look visits.
const IDLE_SEGMENTS_MAX: usize = 256;
/// Between looks for producers to forget, of which there may be a million: as long as in Apache Kafka.
const EXPIRY_MS_MAX: i64 = 600_000;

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
    pub(super) side_files: SideFiles,

    pub(super) starts: StartOffsets,
    pub(super) high_watermark: Offset,
    pub(super) written: Offset,
    pub(super) flushed: Offset,
    pub(super) staged: Offset,
    pub(super) recovery: RecoveryPoint,
    /// Bytes of all segments, written.
    pub(super) size_bytes: u64,

    pub(super) sync: SyncState,
    pub(super) background_busy: bool,
    pub(super) graveyard: Graveyard,
    pub(super) compaction: Compaction,
    pub(super) truncation: TruncationState,
    pub(super) stalls: Stalls,
    pub(super) dead: Option<DirectoryFailed>,

    /// Where batches above the high watermark begin.
    pub(super) boundaries: VecDeque<Boundary>,
    pub(super) hints: Hints,
    pub(crate) now: Timestamp,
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
        Self::open_until(fs, dir, config, args, (evidence, tracker), &AtomicBool::default())
    }

    /// As [`Log::open_with`]. Once `stop` is set, it fails with [`std::io::ErrorKind::Interrupted`].
    pub(crate) fn open_until(
        fs: Arc<dyn FileSystem>,
        dir: PathBuf,
        config: LogConfig,
        args: OpenArgs,
        (evidence, tracker): (Evidence, Option<Arc<Tracker>>),
        stop: &AtomicBool,
    ) -> Result<(Self, RecoveryReport), LogError> {
        let dir: Arc<Path> = dir.into();
        let loaded = load::load(fs.clone(), dir.clone(), &config, args, evidence, tracker, stop)?;
        let report = loaded.report.clone();
        Ok((Self::with(fs, dir, config, loaded, args.now), report))
    }

    fn with(
        fs: Arc<dyn FileSystem>,
        dir: Arc<Path>,
        config: LogConfig,
        loaded: Loaded,
        now: Timestamp,
    ) -> Self {
        let Loaded { mut segments, mut producers, side_files, starts, recovery, .. } = loaded;
        segments.shrink_to_fit();
        producers.high_watermark_moved(starts.local);
        let active = segments.last().expect("a log has a segment");
        let (end, flushed) = (active.end, recovery.offset());
        for segment in segments.iter().rev().take_while(|it| it.end > flushed) {
            segment.files.set_dirty(true);
        }
        Self {
            fs,
            dir,
            config,
            size_bytes: segments.iter().map(|segment| u64::from(segment.size)).sum(),
            sealed: Sealed::of(&segments),
            writing: (active.base, Arc::clone(&active.files)),
            segments,
            writer: Writer::default(),
            read_ahead: None,
            producers,
            restore_epoch: None,
            compaction: Compaction::loaded(side_files.contiguous_from(), end, now),
            side_files,
            starts: StartOffsets::new(starts),
            high_watermark: starts.local,
            written: end,
            flushed,
            staged: end,
            recovery,
            sync: SyncState::new(flushed, end),
            background_busy: false,
            graveyard: Graveyard::default(),
            truncation: TruncationState::default(),
            stalls: Stalls::default(),
            dead: None,
            boundaries: VecDeque::new(),
            hints: Hints::default(),
            now,
            expired_at: now,
            ticks: 0,
            idle_cursor: 0,
        }
    }

    /// Takes over what a truncation left. The pattern names every field, so that a new field does
    /// not compile until its fate is stated here.
    pub(super) fn reload(&mut self, loaded: Loaded) {
        let Self {
            // Kept, in whole or in part.
            fs,
            dir,
            config,
            writer,
            read_ahead,
            restore_epoch,
            side_files,
            starts,
            high_watermark,
            graveyard,
            compaction,
            truncation,
            stalls,
            now,
            segments,
            // Taken from the files.
            sealed: _,
            writing: _,
            producers: _,
            written: _,
            flushed: _,
            staged: _,
            recovery: _,
            size_bytes: _,
            // Reset: no other work is in flight, and no position is valid any more.
            sync: _,
            background_busy: _,
            dead: _,
            boundaries: _,
            hints: _,
            expired_at: _,
            ticks: _,
            idle_cursor: _,
        } = self;
        let mut new = Self::with(fs.clone(), dir.clone(), config.clone(), loaded, *now);
        for sealed in new.sealed.timeline.all() {
            if let Some(at) = segment::find(segments, sealed.extent.base) {
                sealed.files.inherit_checks(&segments[at].files);
            }
        }
        (new.writer, new.read_ahead) = (writer.restarted(), read_ahead.take());
        new.read_ahead.iter_mut().for_each(|it| it.clear());
        new.restore_epoch = *restore_epoch;
        new.side_files.inherit_identity(side_files);
        new.starts.set_local_retention(starts.local_retention());
        new.high_watermark = (*high_watermark).clamp(new.local_log_start_offset(), new.written);
        new.producers.high_watermark_moved(new.high_watermark);
        new.graveyard = std::mem::take(graveyard).reloaded();
        new.compaction = std::mem::take(compaction).cut(new.written);
        new.truncation = truncation.completed();
        new.stalls = stalls.restarted();
        *self = new;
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
    pub(crate) fn set_identity(&mut self, file: Vec<u8>) {
        self.side_files.set_identity(file);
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
        self.starts.current().log_start()
    }

    /// The first offset that [`Log::read`] serves. Records between the log start and this offset are
    /// only in remote storage.
    #[inline]
    #[must_use]
    pub fn local_log_start_offset(&self) -> Offset {
        self.starts.current().local
    }

    /// The log start that survives a crash. A background job brings it up to the log start. For a
    /// log opened without a log directory the caller stores the log start, and the two are equal.
    #[must_use]
    pub fn durable_log_start(&self) -> Offset {
        if self.tracker().is_none() || Safeguard::CheckpointOrder.is_disabled() {
            return self.log_start_offset();
        }
        self.starts.durable().log_start()
    }

    /// Shares the offsets with the log directory, unless a truncation is lowering them.
    pub(super) fn publish_offsets(&self) {
        if let (Some(tracker), false) = (self.tracker(), self.is_cutting()) {
            tracker.offsets.raise(Offsets {
                log_start: self.starts.durable().local,
                flushed: self.flushed,
                high_watermark: self.high_watermark,
                first_dirty: self.first_dirty_offset().unwrap_or_default(),
            });
        }
    }

    /// Offset at which the first segment begins; below the log start after DeleteRecords.
    #[must_use]
    pub(crate) fn first_segment_offset(&self) -> Offset {
        self.segments.first().map_or_else(|| self.local_log_start_offset(), |it| it.base)
    }

    /// Offset at which the segment that is written to begins.
    #[must_use]
    pub fn active_segment_offset(&self) -> Offset {
        self.segments.last().map_or_else(|| self.local_log_start_offset(), |it| it.base)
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
        self.recovery.offset()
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
    pub(crate) fn staged_bytes(&self) -> usize {
        let writing = match self.writer.front {
            Front::Write { bytes, .. } => bytes as usize,
            Front::Idle | Front::Job => 0,
        };
        self.writer.staging.bytes() + writing
    }

    /// Epoch of the last appended batch or of the last [`Log::start_leader_epoch`].
    #[must_use]
    pub fn latest_leader_epoch(&self) -> Option<LeaderEpoch> {
        self.side_files.epochs().latest()
    }

    /// Notes that a leader epoch begins at the log end, as a new leader does before its first append.
    pub fn start_leader_epoch(&mut self, epoch: LeaderEpoch) {
        // A new leader has all that was committed when it copied a gap.
        self.compaction.copied_end = self.compaction.copied_end.min(self.staged);
        self.side_files.start_epoch(epoch, self.staged);
    }

    /// Where the records of an epoch end; `None` when the epoch is above all that are known, or none is.
    #[must_use]
    pub fn offset_for_leader_epoch(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.side_files.epochs().end_of(epoch, self.written)
    }

    /// Whether the log can tell what it had in an epoch, which goes when all of it and all after it is deleted.
    #[must_use]
    pub fn reaches_back_to(&self, epoch: LeaderEpoch) -> bool {
        self.side_files.epochs().reach_back_to(epoch)
    }

    /// Epoch of the record at `offset`, as ListOffsets answers it.
    #[must_use]
    pub fn leader_epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.side_files.epochs().epoch_at(offset)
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

    /// The first offset of a producer's open transaction, and the offset after its last batch.
    #[must_use]
    pub fn producer_extent(&self, producer: ProducerId) -> (Option<Offset>, Offset) {
        self.producers.extent(producer)
    }

    /// Whether any producer that the log remembers has written a transaction to it.
    #[must_use]
    pub fn has_transactional_producers(&self) -> bool {
        self.producers.has_transactional()
    }

    /// Whether a producer that the log remembers has written in a transaction from `offset` on.
    #[must_use]
    pub fn has_transaction_from(&self, offset: Offset) -> bool {
        self.producers.has_transaction_from(offset)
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
        if self.starts.advance(offset) {
            self.side_files.drop_epochs_below(offset);
        }
        self.log_start_offset()
    }

    /// Timed work: `flush.ms`, producer expiry, removal of deleted files, closing of idle files.
    /// Call about once a second while [`Log::needs_tick`], and every few minutes otherwise.
    pub fn tick(&mut self, now: Timestamp) {
        self.now = now;
        // A wall clock that was set back must not postpone an expiry.
        self.expired_at = self.expired_at.min(now);
        self.starts.retry();
        self.stalls.tick();
        self.writer.tick(self.writing.0);
        self.read_ahead.iter_mut().for_each(|it| it.tick());
        if self.sync.tick(now, self.config.flush_ms) {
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
        if self.segments.last().is_some_and(|active| active.files.has_bad_index()) {
            // Only the indexes of a sealed segment can be rebuilt.
            self.roll_active_segment(now);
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
        let has_retry =
            self.sync.is_wanted() || self.starts.is_deferred() || self.stalls.error().is_some();
        self.dead.is_none() && (has_memory || has_retry || awaits_flush || has_failed)
    }

    /// Bytes that a restart after a crash would have to scan now.
    #[must_use]
    pub fn unscanned_bytes(&self) -> u64 {
        self.recovery.unscanned_bytes(self.staged_bytes())
    }

    /// An estimate of the bytes above [`Log::flushed`], from the mean size of the recent records.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        let [unsynced, unscanned] =
            [self.flushed, self.recovery_point()].map(|from| self.staged.0.abs_diff(from.0));
        self.unscanned_bytes().div_ceil(unscanned.max(1)).saturating_mul(unsynced)
    }

    /// Cuts everything at and above `offset` (a follower that diverged). Staged data is dropped at once, the files
    /// follow by a job; appends are refused until it is done.
    pub fn truncate_to(&mut self, offset: Offset) {
        if offset < self.staged {
            self.start_cut(Cut::To(offset.max(self.local_log_start_offset())), None);
        } else {
            // An epoch in which this replica has led and written nothing.
            self.side_files.drop_empty_epochs(self.staged);
        }
    }

    /// Whether a cut goes on, until which nothing can be appended.
    #[inline]
    #[must_use]
    pub fn is_cutting(&self) -> bool {
        self.truncation.is_pending()
    }

    /// All before this stays, whatever is cut now.
    #[must_use]
    pub fn kept_end(&self) -> Offset {
        match self.truncation.pending().map(|(cut, _)| cut) {
            None => self.staged,
            Some(Cut::To(offset)) => offset,
            Some(Cut::StartAt(_)) => Offset(0),
        }
    }

    /// Drops everything and starts anew at `offset`, as [`Log::truncate_to`].
    pub fn truncate_fully_and_start_at(&mut self, offset: Offset) {
        self.start_cut(Cut::StartAt(offset), None);
    }

    /// As [`Log::truncate_fully_and_start_at`], for a log that is known to be an outdated prefix
    /// of its leader's. Its committed records are not set aside.
    pub fn discard_and_start_at(&mut self, offset: Offset) {
        self.start_cut(Cut::StartAt(offset), None);
        self.truncation.discard_committed();
    }

    /// As [`Log::truncate_fully_and_start_at`], for a log whose records may exist nowhere else.
    /// Those below `offset` are set aside too.
    pub fn set_aside_and_start_at(&mut self, offset: Offset) {
        self.start_cut(Cut::StartAt(offset), None);
        self.truncation.keep_all();
    }

    /// At most how many bytes a truncation to `offset` copies in order to set records aside.
    #[must_use]
    pub fn bytes_copied_by_truncation(&self, offset: Offset) -> u64 {
        let split = self.segments.iter().rfind(|segment| segment.base < offset);
        split.filter(|_| offset < self.high_watermark).map_or(0, |it| u64::from(it.written))
    }

    /// `restart` is what precedes the log afterwards.
    pub(super) fn start_cut(&mut self, cut: Cut, restart: Option<RemotePart>) {
        let (Cut::To(offset) | Cut::StartAt(offset)) = cut;
        self.stop_cleaning();
        self.writer.staging.clear();
        self.writer.journaled.cancel();
        self.recovery.cancel_saves();
        self.sync.cancel_requests();
        self.boundaries.clear();
        self.hints = Hints::default();
        self.starts.begin_truncation(restart);
        self.truncation.begin(cut, self.high_watermark);
        self.high_watermark = self.high_watermark.min(offset).max(self.local_log_start_offset());
    }

    /// Counts the completed truncations and the segment replacements of compaction.
    pub(crate) fn rewrites(&self) -> u64 {
        self.truncation.rewrites()
    }

    #[inline]
    pub(super) fn tracker(&self) -> Option<&Arc<Tracker>> {
        self.side_files.tracker()
    }

    /// The refusal that appends get now, if any.
    pub(super) fn refusal(&self) -> Option<AppendError> {
        if let Some(error) = self.dead.as_ref().or_else(|| self.stalls.append_error()) {
            return Some(AppendError::Directory(error.clone()));
        }
        self.is_cutting().then_some(AppendError::Busy)
    }

    /// Number of the segment with this base.
    pub(super) fn segment_index(&self, base: Offset) -> Option<usize> {
        segment::find(&self.segments, base)
    }

    pub(super) fn segment_mut(&mut self, base: Offset) -> Option<&mut Segment> {
        self.segment_index(base).map(|at| &mut self.segments[at])
    }
}
