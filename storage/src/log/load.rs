//! Opens a log's directory: finds its segments, checks what a crash may have left, and gives the state to go on with.
//!
//! After a clean stop nothing is read but the tail of the active segment's index. After any other, everything from the
//! recovery point on is verified batch by batch, cut where it ends, and indexed anew. Before the recovery point data and
//! indexes are durable: they are compared with the manifest here, and verified on their first read.
//! A log that lacks records which its [`Evidence`] proves durable fails to open with a [`Damage`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use protocol_compat::ids::Offset;

use super::clean;
use super::epochs::Epochs;
use super::evidence::{self, Doubt, Evidence};
use super::files::{IndexKind, SavedEntries, SegmentFiles};
use super::jobs::{self, Unsynced};
use super::producers::Producers;
use super::provenance;
use super::recovery_point::RecoveryPoint;
use super::reindex::Reindexer;
use super::scan::{Scanner, Step};
use super::segment::{Index, IndexPoint, MemoryIndex, Segment};
use super::side_files::{SideFiles, Unsaved, UnsavedEpochs};
use super::tracker::Tracker;
use super::types::Starts;
use super::verify::{Extent, Verifier};
use super::{Damage, LogConfig, LogError, OpenArgs, RecoveryReport};
use crate::disk::{DirEntry, File, FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::manifest::{Checksum, HeaderRules, Offsets, SegmentEntry};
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
        let outdated = provenance::outdated(&*self.fs, &self.dir, &self.evidence, &listing.logs)?;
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

    /// Looks into the segments, and verifies those from the recovery point on; the offset up to which nothing had to be
    /// verified.
    fn trusted_end(&mut self, segments: &mut Vec<Segment>) -> Result<Offset, LogError> {
        let last = segments.len() - 1;
        let mut from = last;
        if self.evidence.manifest.is_some() && !self.report.created {
            let entry = self.evidence.entry(segments[last].base);
            self.args.clean_shutdown &= entry.is_some_and(|it| it.size == segments[last].size);
            if !self.args.clean_shutdown {
                self.names = self.names.max(Unsynced::Files);
            }
        }
        if !self.args.clean_shutdown {
            let point = self.args.recovery_point;
            from = segments.partition_point(|segment| segment.base <= point).saturating_sub(1);
        }
        let extents: Vec<Extent> = segments.iter().map(|it| it.extent(it.end)).collect();
        for (at, segment) in segments[..from].iter_mut().enumerate() {
            self.open_sealed(segment, &extents[..at])?;
        }
        if self.args.clean_shutdown {
            // A new one has no files that a stop could have left.
            if self.open_active(&mut segments[last])? || self.report.created {
                return Ok(segments[last].end);
            }
            tracing::warn!(dir = %self.dir.display(), "the active segment does not match its indexes after a clean shutdown: verifying it");
            self.args.recovery_point = segments[last].base;
        }
        self.recover(segments, from)
    }

    /// A segment that is complete and durable: only its index files are looked at.
    fn open_sealed(&mut self, segment: &mut Segment, earlier: &[Extent]) -> Result<(), LogError> {
        if self.is_suspect(segment) {
            // The damage may be in the cached copy only.
            self.uncache(segment, 0)?;
        }
        let starts_well = self.read_first(segment)?;
        let trusted = self.sealed_entry(segment)?;
        let entry = match trusted.filter(|_| starts_well && !self.is_suspect(segment)) {
            Some(entry) => entry,
            None => {
                let (files, path) = (&segment.files, segment.files.path(LOG_SUFFIX));
                tracing::info!(segment = %path.display(), "rebuilding the indexes");
                self.report.rebuilt_indexes += 1;
                self.report.scanned_bytes += u64::from(segment.size);
                let (extent, interval) =
                    (segment.extent(segment.end), self.config.index_interval_bytes);
                let rebuilt =
                    self.reindexer.derive(files, extent, earlier, interval).and_then(|derived| {
                        let entry = derived.entry;
                        derived.write(files).map(|_| entry)
                    });
                rebuilt.map_err(|cause| self.failed("reindexing of", &path, cause))?
            }
        };
        segment.max_timestamp = entry.max_timestamp;
        segment.index = Index::of_files(entry.counts());
        self.entries.insert(segment.base, entry);
        Ok(())
    }

    /// Describes a sealed segment; `None` if its indexes must be rebuilt. The checksums of the two
    /// large indexes are verified on first use.
    fn sealed_entry(&self, segment: &Segment) -> Result<Option<SegmentEntry>, LogError> {
        let base = segment.base;
        let index = size_of(&self.listing.indexes, base);
        let time_index = size_of(&self.listing.time_indexes, base);
        let whole = |size: Option<u64>, entry: usize| {
            size.is_some_and(|size| size.is_multiple_of(entry as u64))
        };
        let time_entry = match time_index {
            Some(size) if whole(time_index, time_index::ENTRY_BYTES) => {
                self.last_time_entry(segment, size)?
            }
            _ => None,
        };
        // An index that was never trimmed is one of a crashed Kafka: its tail is zeros, and so is its last entry.
        let untrimmed = time_entry.is_some_and(|entry| entry.timestamp.0 <= 0)
            || index.is_some_and(|size| size / 8 > u64::from(segment.size) / 61);
        if !whole(index, offset_index::ENTRY_BYTES)
            || !whole(time_index, time_index::ENTRY_BYTES)
            || untrimmed
        {
            return Ok(None);
        }
        let aborted = match size_of(&self.listing.txn_indexes, base) {
            Some(_) => evidence::read(&*self.fs, &segment.files.path(TXN_INDEX_SUFFIX))?,
            None => None,
        };
        let aborted = aborted.unwrap_or_default();
        let found = SegmentEntry {
            end: segment.end,
            size: segment.size,
            max_timestamp: time_entry.map(|entry| {
                (entry.timestamp, Offset(base.0.saturating_add(entry.relative_offset.into())))
            }),
            indexes: [index.unwrap_or(0), time_index.unwrap_or(0), aborted.len() as u64]
                .map(|len| Checksum { len, crc: None }),
        };
        if self.evidence.manifest.is_none() {
            return Ok(txn_index::parse(&aborted).is_ok().then_some(found));
        }
        Ok(self.evidence.entry(base).filter(|entry| {
            let indexes = entry.indexes.map(|index| Checksum { crc: None, ..index });
            found == SegmentEntry { indexes, ..*entry }
                && entry.checksum(IndexKind::Transaction).matches(&aborted)
        }))
    }

    fn last_time_entry(
        &self,
        segment: &Segment,
        size: u64,
    ) -> Result<Option<time_index::TimeIndexEntry>, LogError> {
        let Some(at) = size.checked_sub(time_index::ENTRY_BYTES as u64) else { return Ok(None) };
        let path = segment.files.path(TIME_INDEX_SUFFIX);
        let mut bytes = [0; time_index::ENTRY_BYTES];
        let mut read = || {
            let file = self.fs.open(&path, OpenMode::Read)?;
            unreadable::read_around(&*self.fs, &path, &*file, &mut bytes, at)
        };
        read().map_err(|cause| self.failed("reading of", &path, cause))?;
        Ok(time_index::TimeIndexEntry::parse(&bytes, 0))
    }

    /// Opens the active segment of a cleanly stopped log; `false` when it is not as a clean stop leaves it.
    fn open_active(&mut self, segment: &mut Segment) -> Result<bool, LogError> {
        self.read_first(segment)?;
        let Some(index) = self.read_index(segment)? else { return Ok(false) };
        let complete = size_of(&self.listing.indexes, segment.base)
            == Some((index.points.len() * offset_index::ENTRY_BYTES) as u64)
            && size_of(&self.listing.time_indexes, segment.base)
                == Some((index.times.len() * time_index::ENTRY_BYTES) as u64);
        segment.index = Index::Memory(index);
        Ok(complete && self.walk_tail(segment)? && self.verify_tail(segment)?)
    }

    /// Finds the end of a segment from its last index entry on, reading headers only.
    fn walk_tail(&self, segment: &mut Segment) -> Result<bool, LogError> {
        self.read_log(&Arc::clone(&segment.files), |file| {
            let last = segment.memory().and_then(|index| index.points.last()).copied();
            let start = last.map_or(0, |point| u64::from(point.position));
            let mut end = segment.base;
            let mut first_timestamp = None;
            let mut scanner = Scanner::headers(file, start, u64::from(segment.size));
            loop {
                match scanner.step()? {
                    Step::Batch(header) if header.base_offset >= end => {
                        end = header.next_offset();
                        first_timestamp.get_or_insert(header.max_timestamp);
                        segment.note_timestamp(&header);
                    }
                    Step::End => break,
                    Step::Batch(_) | Step::Bad(_) | Step::OldMagic(_) => return Ok(false),
                }
            }
            if start > 0 {
                let mut scanner = Scanner::headers(file, 0, u64::from(segment.size));
                if let Step::Batch(header) = scanner.step()? {
                    first_timestamp = Some(header.max_timestamp);
                }
            }
            segment.first_timestamp = first_timestamp;
            segment.end = end;
            Ok(scanner.position() == u64::from(segment.size))
        })
    }

    /// The index files of a segment as far as they rise and lie within the data. Also sets its largest timestamp.
    /// `None` if a file is missing or damaged.
    pub(super) fn read_index(
        &self,
        segment: &mut Segment,
    ) -> Result<Option<MemoryIndex>, LogError> {
        let entry = self.evidence.entry(segment.base);
        let read = |kind: IndexKind| -> Result<Option<Vec<u8>>, LogError> {
            let bytes = segment.files.read_unchecked(kind).map_err(|cause| {
                self.failed("reading of", &segment.files.path(kind.suffix()), cause)
            })?;
            let Some(checksum) = entry.map(|entry| entry.checksum(kind)) else { return Ok(bytes) };
            Ok(bytes.and_then(|mut bytes| {
                bytes.truncate(usize::try_from(checksum.len).ok()?);
                checksum.matches(&bytes).then_some(bytes)
            }))
        };
        let [points, times, aborted] = IndexKind::ALL.map(read);
        let (Some(points), Some(times), Some(aborted)) = (points?, times?, aborted?) else {
            return Ok(None);
        };
        let Ok(aborted) = txn_index::parse(&aborted) else { return Ok(None) };
        let mut points = offset_index::parse_rising(&points);
        points.retain(|point| point.position < segment.size);
        let times = time_index::parse_rising(&times);
        segment.max_timestamp = times.last().map(|entry| {
            (entry.timestamp, Offset(segment.base.0 + i64::from(entry.relative_offset)))
        });
        let points = points.into_iter().map(IndexPoint::from_file).collect();
        Ok(Some(MemoryIndex::of_files(points, times, aborted)))
    }

    /// Takes the time of a segment's first batch; refuses one that begins in a format which is not served.
    /// Returns false if the segment does not start with a batch header.
    fn read_first(&self, segment: &mut Segment) -> Result<bool, LogError> {
        if segment.size == 0 {
            return Ok(true);
        }
        let path = segment.files.path(LOG_SUFFIX);
        let step = || -> io::Result<Step> {
            let file = self.fs.open(&path, OpenMode::Read)?;
            Scanner::headers(&*file, 0, u64::from(segment.size)).step()
        };
        match step().map_err(|cause| self.failed("reading of", &path, cause))? {
            Step::OldMagic(magic) => Err(LogError::OldMagic { path, position: 0, magic }),
            Step::Batch(header) => {
                segment.first_timestamp = Some(header.max_timestamp);
                Ok(true)
            }
            Step::Bad(_) | Step::End => Ok(false),
        }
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
        for segment in segments.iter().filter(|segment| segment.size > 0) {
            let path = segment.files.path(LOG_SUFFIX);
            let mut scan = || -> io::Result<()> {
                let file = self.fs.open(&path, OpenMode::Read)?;
                let mut verifier =
                    Verifier::new(&*file, &segment.files, segment.extent(segment.end), 0);
                while let Some(header) = verifier.next_batch()? {
                    epochs.assign(header.partition_leader_epoch, header.base_offset);
                }
                Ok(())
            };
            scan().map_err(|cause| self.failed("reading of", &path, cause))?;
        }
        Ok((epochs, true))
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

    /// Where the batch that holds or follows `offset` begins.
    pub(super) fn position_of(
        &self,
        segment: &Segment,
        offset: Offset,
    ) -> Result<Option<u64>, LogError> {
        let relative = segment.relative(offset);
        let start = segment
            .memory()
            .and_then(|index| index.floor(relative.saturating_sub(1)))
            .map_or(0, |point| u64::from(point.position));
        let found = self.read_log(&segment.files, |file| {
            super::scan::find_batch(file, start, u64::from(segment.size), offset)
        })?;
        Ok(found.map(|(position, _)| position))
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
