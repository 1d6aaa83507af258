//! Opens a log's directory: finds its segments, checks what a crash may have left, and gives the state to go on with.
//!
//! After a clean stop, only the manifest, the producer snapshot and the ends of the active segment and of its indexes are
//! read. After any other, everything from the recovery point on is verified batch by batch, cut where it ends, and indexed
//! anew. Sealed segments are not opened: their sizes are compared with the manifest, and their first use checks the rest.
//! A log that lacks records which its [`Evidence`] proves durable fails to open with a [`Damage`].

mod segments;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use protocol_compat::ids::{LeaderEpoch, Offset};

use super::clean;
use super::epochs::Epochs;
use super::evidence::{self, Doubt, Evidence};
use super::files::{SavedEntries, SegmentFiles};
use super::jobs::{self, Unsynced};
use super::producers::Producers;
use super::provenance::{self, Reads};
use super::recovery_point::RecoveryPoint;
use super::reindex::Reindexer;
use super::scan::{Scanner, Step};
use super::segment::{Index, Segment};
use super::side_files::{SideFiles, Unsaved, UnsavedEpochs};
use super::tracker::Tracker;
use super::types::Starts;
use super::verify::Verifier;
use super::{Damage, LogConfig, LogError, OpenArgs, RecoveryReport};
use crate::disk::{DirEntry, File, FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::manifest::{HeaderRules, Offsets, SegmentEntry};
use crate::format::names::{
    self, CLEANED_SUFFIX, DELETED_SUFFIX, EPOCH_CHECKPOINT, INDEX_SUFFIX, LOG_SUFFIX,
    SNAPSHOT_SUFFIX, TIME_INDEX_SUFFIX, TMP_SUFFIX, TXN_INDEX_SUFFIX,
};
use crate::format::{epoch_checkpoint, offset_index, time_index, txn_index};
use crate::mutation::Safeguard;
use crate::{small_files, syncs, unreadable};

/// A log as it was found.
#[derive(Debug)]
pub(super) struct Loaded {
    /// In order; the last is the active one, and all are written and created.
    pub(super) segments: Vec<Segment>,
    pub(super) producers: Producers,
    pub(super) side_files: SideFiles,
    pub(super) starts: Starts,
    pub(super) recovery: RecoveryPoint,
    pub(super) report: RecoveryReport,
}

/// What stands in the directory.
#[derive(Debug, Default)]
struct Listing {
    logs: Vec<(Offset, u64)>,
    indexes: Vec<(Offset, u64)>,
    time_indexes: Vec<(Offset, u64)>,
    txn_indexes: Vec<(Offset, u64)>,
    snapshots: BTreeSet<Offset>,
}

/// Work in progress.
pub(super) struct Loader<'a> {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) dir: Arc<Path>,
    pub(super) config: &'a LogConfig,
    pub(super) args: OpenArgs,
    pub(super) report: RecoveryReport,
    /// Up to where the transaction index of each segment is right, for those where that is not all.
    pub(super) txn_trusted: Vec<(Offset, Offset)>,
    pub(super) evidence: Evidence,
    pub(super) rules: HeaderRules,
    pub(super) tracker: Option<Arc<Tracker>>,
    /// The manifest entries of the segments as they are now.
    pub(super) entries: BTreeMap<Offset, SegmentEntry>,
    /// The stop was clean and no checkpoint gives the log end, so no write can be unfinished.
    pub(super) must_be_whole: bool,
    /// Records precede the first segment, so a replay cannot rebuild the epochs and the producers.
    pub(super) needs_remote_state: bool,
    reindexer: Reindexer,
    stop: &'a AtomicBool,
    names: Unsynced,
    listing: Listing,
}

/// Opens the log in `dir`, making it when there is none.
pub(super) fn load(
    fs: Arc<dyn FileSystem>,
    dir: Arc<Path>,
    config: &LogConfig,
    mut args: OpenArgs,
    evidence: Evidence,
    tracker: Option<Arc<Tracker>>,
    stop: &AtomicBool,
) -> Result<Loaded, LogError> {
    (args.recovery_point, args.log_start) = (evidence.recovery_point(), evidence.offsets.log_start);
    args.clean_shutdown &= evidence.suspect.is_none();
    let expected_end = Some(evidence.expected_end).filter(|end| end.0 > 0);
    // An end that is too low would let the controller elect a replica that lacks records.
    let known_end = expected_end.filter(|_| evidence.doubt != Some(Doubt::JournalLost));
    let remote = evidence.remote_start.map(|start| start..args.log_start);
    let loader = Loader {
        reindexer: Reindexer::new(remote, evidence.is_repair),
        rules: evidence.rules(),
        must_be_whole: args.clean_shutdown && expected_end.is_none() && evidence.manifest.is_none(),
        evidence,
        tracker,
        stop,
        entries: BTreeMap::new(),
        needs_remote_state: false,
        fs,
        dir,
        config,
        args,
        report: RecoveryReport::default(),
        txn_trusted: Vec::new(),
        // A process that was killed may have made files whose names are not durable yet: what is appended to them from now
        // on must not be lost with the name. And what is removed below (a snapshot of records that a crash took) must not
        // come back once other records have those offsets.
        names: if args.clean_shutdown { Unsynced::Nothing } else { Unsynced::Files },
        listing: Listing::default(),
    };
    loader.run().map_err(|error| {
        let LogError::Directory(failure) = &error else { return error };
        let Some(damage) = failure.damage().cloned() else { return error };
        damaged(Damage { expected_end: known_end, ..damage })
    })
}

pub(super) fn damaged(damage: Damage) -> LogError {
    LogError::Directory(damage.into())
}

/// Whether an interrupted job of the log left this file. A truncation reloads the log while other
/// threads replace their own files in its directory, so their temporary files must stay.
fn is_leftover(name: &str) -> bool {
    let Some(target) = name.strip_suffix(TMP_SUFFIX) else {
        return names::is_partition_file(name)
            && (name.ends_with(DELETED_SUFFIX) || name.ends_with(CLEANED_SUFFIX));
    };
    [EPOCH_CHECKPOINT, names::PARTITION_METADATA, names::MANIFEST].contains(&target)
        || jobs::SEGMENT_SUFFIXES.iter().any(|it| names::parse_file_name(target, it).is_some())
}

impl Loader<'_> {
    fn run(mut self) -> Result<Loaded, LogError> {
        self.list()?;
        self.make_dir()?;
        let mut segments = self.segments()?;
        self.report.created = segments.is_empty();
        if self.report.created {
            segments.push(self.first_segment(self.args.log_start)?);
        }
        let mut trusted_end = self.trusted_end(&mut segments)?;
        let mut end = segments.last().map_or(Offset(0), |last| last.end);
        let mut log_start = self.args.log_start.max(segments[0].base);
        if let Some(last) = segments.last() {
            self.require_end(last)?;
        }
        if log_start > end && self.args.clean_shutdown && self.evidence.manifest.is_none() {
            tracing::warn!(dir = %self.dir.display(), %log_start, %end, "ignoring a checkpointed log start past the end of a cleanly closed log");
            log_start = segments[0].base;
            if let Some(tracker) = &self.tracker {
                tracker.offsets.set(Offsets { log_start, ..self.evidence.offsets });
            }
        }
        if log_start > end {
            // DeleteRecords was noted for data that a crash then took.
            tracing::warn!(dir = %self.dir.display(), %log_start, %end, "log start offset is past the log end offset: truncating fully and restarting there");
            let bases: Vec<Offset> = segments.iter().map(|segment| segment.base).collect();
            if self.evidence.manifest.is_none() && segments.iter().any(|it| it.size > 0) {
                // Only a checkpoint without a checksum says that these records are deleted.
                self.set_aside(None, &bases)?;
            }
            jobs::mark_deleted(&*self.fs, &self.dir, &bases)?;
            jobs::remove_deleted(&*self.fs, &self.dir, &bases)?;
            segments = vec![self.first_segment(log_start)?];
            self.listing.snapshots.clear();
            self.entries.clear();
            (trusted_end, end) = (log_start, log_start);
        }
        log_start = log_start.max(segments[0].base);
        let (mut epochs, mut epochs_dirty) = self.epochs(&segments)?;
        let remote_start = self.remote_start((!epochs_dirty).then_some(&epochs), log_start);
        self.needs_remote_state = remote_start.is_some() && !self.evidence.is_repair;
        if epochs_dirty && self.evidence.manifest.is_none() {
            self.lacks_remote_state(&segments[0], "leader epochs")?;
        }
        epochs_dirty |= epochs.truncate_end(end);
        epochs_dirty |= epochs.truncate_start(remote_start.unwrap_or(log_start));
        let producers = self.producers(&mut segments, &mut epochs, &mut epochs_dirty, end)?;
        let recovery_point = trusted_end.min(end);
        let unscanned_bytes = self.bytes_from(&segments, recovery_point)?;
        if let (Some(tracker), None) = (&self.tracker, &self.evidence.manifest)
            && recovery_point < self.evidence.recovery_point()
        {
            // Without a manifest, only the checkpoint says that these indexes are incomplete.
            tracker.lower_checkpoints(recovery_point, end)?;
        }
        self.finish_indexes(&mut segments)?;
        let is_undated = |it: &Segment| it.max_timestamp.is_none_or(|max| max.0 > self.args.now);
        for segment in segments.iter_mut().filter(|it| it.size > 0 && is_undated(it)) {
            let modified = self.fs.modified(&segment.files.path(LOG_SUFFIX));
            segment.modified = modified.map_or(self.args.now, |time| time.min(self.args.now));
        }
        let rules = HeaderRules {
            contiguous_from: self.rules.contiguous_from.min(end),
            epochs_from: self.rules.epochs_from.min(end),
            epochs: epochs.entries().to_vec(),
        };
        let manifest_dirty = self.tracker.as_ref().is_some_and(|tracker| {
            tracker.loaded(end, |manifest| {
                manifest.rules = rules.clone();
                manifest.segments = std::mem::take(&mut self.entries);
                manifest.offsets.log_start = log_start;
                manifest.remote_start = remote_start;
                manifest.offsets.flushed = manifest.offsets.flushed.max(recovery_point);
            })
        });
        if self.evidence.suspect.is_some() {
            evidence::remove_marker(&*self.fs, &self.dir)?;
        }
        if self.names != Unsynced::Nothing && segments.iter().all(|segment| segment.size == 0) {
            self.names = Unsynced::Directory;
        }
        // The previous process may have reserved space.
        if !(self.args.clean_shutdown || self.report.created)
            && let Some(active) = segments.last_mut()
        {
            active.overallocated = true;
        }
        if let Some(Segment { files, .. }) = segments.last() {
            let opened = files.open_log();
            opened.map_err(|cause| self.failed("opening of", &files.path(LOG_SUFFIX), cause))?;
        }
        self.report.segments = u32::try_from(segments.len()).unwrap_or(u32::MAX);
        let epochs = if epochs_dirty { UnsavedEpochs::Changed } else { UnsavedEpochs::None };
        let unsaved = Unsaved { names: self.names, epochs, manifest: manifest_dirty };
        let snapshots = self.listing.snapshots;
        Ok(Loaded {
            recovery: RecoveryPoint::new(recovery_point, unscanned_bytes, snapshots, &segments),
            segments,
            producers,
            side_files: SideFiles::new(self.tracker, rules, unsaved),
            starts: Starts { local: log_start, remote: remote_start },
            report: self.report,
        })
    }

    /// The log start, if it is below `local_start`. A checkpoint may be older than the epochs in
    /// `file`, which start at the log start, or one offset before it if Kelda wrote them.
    fn remote_start(&self, file: Option<&Epochs>, local_start: Offset) -> Option<Offset> {
        let start = self.evidence.remote_start?;
        let first = file.and_then(|epochs| epochs.entries().first()).map(|it| it.start_offset);
        match first.filter(|first| *first > start && self.evidence.manifest.is_none()) {
            Some(first) => (first.0 < local_start.0 - 1).then_some(first),
            None => (start < local_start).then_some(start),
        }
    }

    /// Fails if the log has remote records. Without their epochs it could not find them, and
    /// without their producers it would serve the records of aborted transactions.
    pub(super) fn lacks_remote_state(&self, first: &Segment, what: &str) -> Result<(), LogError> {
        if !self.needs_remote_state {
            return Ok(());
        }
        let reason = format!("the {what} of the remote records before this segment are lost");
        Err(damaged(Damage::new(first.files.path(LOG_SUFFIX), 0, reason)))
    }

    /// Fails if a log whose last segment this is has lost records.
    pub(super) fn require_end(&self, last: &Segment) -> Result<(), LogError> {
        if !self.evidence.is_short(last.end) {
            return Ok(());
        }
        let reason = format!("the records from offset {} on are missing", last.end);
        Err(damaged(Damage::new(last.files.path(LOG_SUFFIX), u64::from(last.size), reason)))
    }

    /// Fails once the broker is stopping. A recovery can end at any point, as it does in a crash.
    pub(super) fn proceed(&self) -> io::Result<()> {
        let is_stopped = self.stop.load(Ordering::Relaxed);
        if is_stopped { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
    }

    /// Whether a segment's first use may check it. Only a log with a manifest can rebuild its
    /// indexes while it is open, and a repair must leave none damaged.
    fn defers_checks(&self) -> bool {
        self.tracker.is_some() && !self.evidence.is_repair
    }

    pub(super) fn is_suspect(&self, segment: &Segment) -> bool {
        self.evidence.suspect.is_some_and(|(base, _)| base == segment.base)
    }

    pub(super) fn failed(&self, what: &str, path: &Path, cause: io::Error) -> LogError {
        LogError::Directory(failed(what, path, unreadable::classify(&*self.fs, path, cause)))
    }

    /// Runs `read` on the records of a segment, and names their file in an error.
    pub(super) fn read_log<T>(
        &self,
        files: &SegmentFiles,
        read: impl FnOnce(&dyn File) -> io::Result<T>,
    ) -> Result<T, LogError> {
        let result = files.open_log().and_then(|file| read(&*file));
        result.map_err(|cause| self.failed("reading of", &files.path(LOG_SUFFIX), cause))
    }

    /// Makes the directory where there is none; its name is durable once something was appended.
    fn make_dir(&self) -> Result<(), LogError> {
        let make = || {
            if self.fs.exists(&self.dir)? {
                return Ok(());
            }
            if let Some(parent) = self.dir.parent() {
                small_files::create_dir(&*self.fs, parent)?;
            }
            self.fs.create_dir_all(&self.dir)
        };
        make().map_err(|cause| self.failed("creation of", &self.dir, cause))
    }

    /// Sorts the directory's files, and removes what a crash left half made.
    fn list(&mut self) -> Result<(), LogError> {
        let entries = evidence::list(&*self.fs, &self.dir)?;
        let swapped = clean::recover(&*self.fs, &self.dir, &entries)?;
        let entries = if swapped {
            self.fs.list(&self.dir).map_err(|cause| self.failed("listing of", &self.dir, cause))?
        } else {
            entries
        };
        let reads = if self.defers_checks() { Reads::Suspect } else { Reads::All };
        let listing = &mut self.listing;
        let mut leftovers = Vec::new();
        for DirEntry { name, is_dir, size } in entries {
            if is_dir || name == names::MANIFEST || name == names::DAMAGE_MARKER {
                continue;
            }
            if is_leftover(&name) {
                leftovers.push(name);
            } else if let Some(base) = names::parse_file_name(&name, LOG_SUFFIX) {
                listing.logs.push((base, size));
            } else if let Some(base) = names::parse_file_name(&name, INDEX_SUFFIX) {
                listing.indexes.push((base, size));
            } else if let Some(base) = names::parse_file_name(&name, TIME_INDEX_SUFFIX) {
                listing.time_indexes.push((base, size));
            } else if let Some(base) = names::parse_file_name(&name, TXN_INDEX_SUFFIX) {
                listing.txn_indexes.push((base, size));
            } else if let Some(offset) = names::parse_file_name(&name, SNAPSHOT_SUFFIX) {
                listing.snapshots.insert(offset);
            }
        }
        if let Some(doubt) = self.evidence.doubt {
            return Err(damaged(doubt.damage(&self.dir, &listing.logs)));
        }
        self.evidence.check_files(&self.dir, &listing.logs).map_err(damaged)?;
        let outdated =
            provenance::outdated(&*self.fs, &self.dir, &self.evidence, &listing.logs, reads)?;
        if let Some(first) = outdated.into_iter().next() {
            return Err(damaged(first.damage));
        }
        for (list, suffix) in [
            (&listing.indexes, INDEX_SUFFIX),
            (&listing.time_indexes, TIME_INDEX_SUFFIX),
            (&listing.txn_indexes, TXN_INDEX_SUFFIX),
        ] {
            for (base, _) in list {
                if size_of(&listing.logs, *base).is_none() {
                    leftovers.push(names::file_name(*base, suffix));
                }
            }
        }
        for name in leftovers {
            let path = self.dir.join(name);
            small_files::remove_if_present(&*self.fs, &path)
                .map_err(|cause| self.failed("removal of", &path, cause))?;
        }
        Ok(())
    }

    /// The segments by their files, none yet looked into.
    fn segments(&self) -> Result<Vec<Segment>, LogError> {
        let logs = &self.listing.logs;
        let mut segments = Vec::with_capacity(logs.len());
        for (at, (base, size)) in logs.iter().enumerate() {
            let files =
                SegmentFiles::new(self.fs.clone(), self.dir.clone(), *base, self.tracker.clone());
            if self.tracker.is_some() && !Safeguard::DamageDetection.is_disabled() {
                files.edit_unverified(|ranges| ranges.insert(0..*size));
            }
            let mut segment = Segment::new(files, self.args.now);
            segment.created = true;
            segment.size = u32::try_from(*size).map_err(|_| {
                let path = segment.files.path(LOG_SUFFIX);
                let cause = io::Error::new(io::ErrorKind::InvalidData, format!("{size} bytes"));
                self.failed("opening of", &path, cause)
            })?;
            segment.written = segment.size;
            segment.end = logs.get(at + 1).map_or(*base, |(next, _)| *next);
            segments.push(segment);
        }
        Ok(segments)
    }

    fn first_segment(&mut self, base: Offset) -> Result<Segment, LogError> {
        let files =
            SegmentFiles::new(self.fs.clone(), self.dir.clone(), base, self.tracker.clone());
        jobs::make(&files)?;
        self.names = self.names.max(Unsynced::Files);
        let mut segment = Segment::new(files, self.args.now);
        segment.created = true;
        Ok(segment)
    }

    /// The leader epochs, and whether they differ from their file.
    fn epochs(&self, segments: &[Segment]) -> Result<(Epochs, bool), LogError> {
        let bytes = evidence::read(&*self.fs, &self.dir.join(EPOCH_CHECKPOINT))?;
        let file = bytes.and_then(|bytes| epoch_checkpoint::parse(&bytes).ok());
        if self.evidence.manifest.is_some() {
            let entries = self.rules.epochs.clone();
            let differs = file.as_ref() != Some(&entries);
            if file.as_ref().and_then(|it| it.last()) != entries.last() {
                self.tracker.iter().for_each(|tracker| tracker.distrust_epochs());
            }
            return Ok((Epochs::new(entries), differs));
        }
        if let Some(entries) = file {
            return Ok((Epochs::new(entries), false));
        }
        let mut epochs = Epochs::default();
        let mut segments = segments.iter().filter(|segment| segment.size > 0).peekable();
        while let Some(segment) = segments.next() {
            // Epochs only rise, so a segment has no new one if the next segment starts in the last.
            let next = segments.peek().map(|next| self.first_epoch(next)).transpose()?.flatten();
            let path = segment.files.path(LOG_SUFFIX);
            let mut scan = || -> io::Result<()> {
                let file = self.fs.open(&path, OpenMode::Read)?;
                let mut verifier =
                    Verifier::new(&*file, &segment.files, segment.extent(segment.end), 0);
                while (next.is_none() || next != epochs.latest())
                    && let Some(header) = verifier.next_batch()?
                {
                    self.proceed()?;
                    epochs.assign(header.partition_leader_epoch, header.base_offset);
                }
                Ok(())
            };
            scan().map_err(|cause| self.failed("reading of", &path, cause))?;
        }
        Ok((epochs, true))
    }

    fn first_epoch(&self, segment: &Segment) -> Result<Option<LeaderEpoch>, LogError> {
        let path = segment.files.path(LOG_SUFFIX);
        let first = self.proceed().and_then(|()| self.fs.open(&path, OpenMode::Read));
        let first = first.and_then(|file| Scanner::header_at(&*file, 0, segment.size.into()));
        Ok(match first.map_err(|cause| self.failed("reading of", &path, cause))? {
            Step::Batch(header) => Some(header.partition_leader_epoch),
            Step::End | Step::Bad(_) | Step::OldMagic(_) => None,
        })
    }

    pub(super) fn snapshots(&self) -> &BTreeSet<Offset> {
        &self.listing.snapshots
    }

    pub(super) fn note_snapshot(&mut self, offset: Offset) {
        self.listing.snapshots.insert(offset);
    }

    pub(super) fn forget_snapshot(&mut self, offset: Offset) -> Result<(), LogError> {
        self.listing.snapshots.remove(&offset);
        let path = self.dir.join(names::file_name(offset, SNAPSHOT_SUFFIX));
        small_files::remove_if_present(&*self.fs, &path)
            .map_err(|cause| self.failed("removal of", &path, cause))
    }

    fn bytes_from(&self, segments: &[Segment], offset: Offset) -> Result<u64, LogError> {
        let mut bytes = 0;
        for segment in segments.iter().filter(|segment| segment.end > offset) {
            let size = u64::from(segment.size);
            bytes += if segment.base >= offset {
                size
            } else {
                size - self.position_of(segment, offset)?.unwrap_or(size).min(size)
            };
        }
        Ok(bytes)
    }

    /// Puts the rebuilt indexes of sealed segments into their files, and cuts the active segment's to what is trusted.
    fn finish_indexes(&mut self, segments: &mut [Segment]) -> Result<(), LogError> {
        let last = segments.len() - 1;
        for (at, segment) in segments.iter_mut().enumerate() {
            let Some(index) = segment.memory() else { continue };
            let (saved, counts) = (index.saved, index.counts());
            self.cut_index_files(segment, saved)?;
            if at != last {
                let index = index.bytes(saved, counts);
                let indexes = index.checksums(&segment.files);
                let indexes =
                    indexes.map_err(|cause| self.failed("reading of", &self.dir, cause))?;
                let Segment { base, end, size, max_timestamp, .. } = *segment;
                self.entries.insert(base, SegmentEntry { end, size, max_timestamp, indexes });
                syncs::alone(async |syncs| jobs::save_index(syncs, &segment.files, index).await)?;
                segment.index = Index::of_files(counts);
                segment.files.close_if_idle();
            } else if let Some(index) = segment.memory_mut() {
                index.saved(saved);
            }
        }
        Ok(())
    }

    fn cut_index_files(&self, segment: &Segment, saved: SavedEntries) -> Result<(), LogError> {
        let base = segment.base;
        for (suffix, list, entries, entry_bytes) in [
            (INDEX_SUFFIX, &self.listing.indexes, saved.points, offset_index::ENTRY_BYTES),
            (TIME_INDEX_SUFFIX, &self.listing.time_indexes, saved.times, time_index::ENTRY_BYTES),
            (TXN_INDEX_SUFFIX, &self.listing.txn_indexes, saved.aborted, txn_index::ENTRY_BYTES),
        ] {
            let want = (entries * entry_bytes) as u64;
            let have = size_of(list, base);
            if have == Some(want) || (have.is_none() && suffix == TXN_INDEX_SUFFIX) {
                continue;
            }
            let path = segment.files.path(suffix);
            let cut = || {
                if want == 0 && suffix == TXN_INDEX_SUFFIX {
                    return small_files::remove_if_present(&*self.fs, &path);
                }
                let file = self.fs.open(&path, OpenMode::Create)?;
                file.set_len(want)?;
                if have.is_some_and(|have| have > want) {
                    // What comes there next must reach the disk, also where a sync of what is cut had failed.
                    let _ = file.sync_data();
                    file.drop_cached(want)?;
                }
                Ok(())
            };
            cut().map_err(|cause| self.failed("truncation of", &path, cause))?;
        }
        Ok(())
    }
}

/// The size in a list of one kind of files.
fn size_of(list: &[(Offset, u64)], base: Offset) -> Option<u64> {
    list.binary_search_by_key(&base, |(base, _)| *base).ok().map(|at| list[at].1)
}
