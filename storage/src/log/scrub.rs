//! Scrubbing: verifies the files of an open log from the disk, one bounded step at a time.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};

use protocol_compat::ids::Offset;

use super::epochs::Epochs;
use super::files::{IndexKind, SegmentFiles};
use super::log::Log;
use super::reindex::Reindexer;
use super::verify::{Extent, Verifier};
use super::{Damage, DirectoryFailed};
use crate::durable_offsets::lock;
use crate::failure::{failed, is_disk_full};
use crate::format::manifest::{Manifest, SegmentEntry};
use crate::format::names::{
    EPOCH_CHECKPOINT, LOG_SUFFIX, MANIFEST, PARTITION_METADATA, SNAPSHOT_SUFFIX,
};
use crate::format::{epoch_checkpoint, partition_metadata, producer_snapshot};
use crate::small_files;

/// What a few small reads at different places count against a rate.
const SMALL_READS_BYTES: u64 = 64 << 10;

/// How far a pass over a log has come. The default is the start of a pass.
#[derive(Clone, Debug, Default)]
pub struct ScrubCursor {
    offset: Offset,
    /// The segment that `position` refers to. Compaction or truncation may replace it.
    segment: Weak<SegmentFiles>,
    position: u64,
    /// The flushed offset when the pass started.
    until: Option<Offset>,
    /// See [`ScrubCursor::of_deferred_checks`].
    is_quick: bool,
    /// The segment's indexes are being rebuilt, by `reindexer`.
    rebuilds: bool,
    reindexer: Arc<Mutex<Reindexer>>,
}

impl ScrubCursor {
    /// The start of a quick pass, which makes only the checks that opening the log has deferred.
    #[must_use]
    pub fn of_deferred_checks() -> Self {
        Self { is_quick: true, ..Self::default() }
    }

    /// Continues a pass of an earlier process.
    #[must_use]
    pub fn at(offset: Offset) -> Self {
        Self { offset, ..Self::default() }
    }

    /// The pass has verified everything before this offset.
    #[must_use]
    pub fn offset(&self) -> Offset {
        self.offset
    }
}

/// The result of one step.
#[derive(Debug, Default)]
pub struct ScrubStep {
    /// Where the pass continues.
    pub cursor: ScrubCursor,
    /// Bytes of records that were read.
    pub bytes: u64,
    /// What the reads of other files, and of single headers, count against a rate. Bytes.
    pub other_bytes: u64,
    /// Derived files that were rebuilt.
    pub rebuilt_files: u32,
}

/// One step of a pass, for a pool thread.
#[derive(Debug)]
pub struct ScrubJob {
    files: Arc<SegmentFiles>,
    extent: Extent,
    is_sealed: bool,
    snapshots: Vec<Offset>,
    cursor: ScrubCursor,
    until: Offset,
    max_bytes: u64,
}

impl Log {
    /// The step that verifies about `max_bytes` after `cursor`; `None` at the end of the pass.
    #[must_use]
    pub fn scrub(&self, cursor: &ScrubCursor, max_bytes: u64) -> Option<ScrubJob> {
        let until = cursor.until.map_or(self.flushed, |until| until.min(self.flushed));
        let from = cursor.offset.max(self.local_log_start_offset());
        if from >= until || self.refusal().is_some() {
            return None;
        }
        let mut later = self.segments[self.segments.partition_point(|it| it.end <= from)..].iter();
        let segment = later.find(|it| !cursor.is_quick || it.files.has_deferred_checks())?;
        segment.created.then(|| ScrubJob {
            files: Arc::clone(&segment.files),
            extent: self.extent_in_file(segment),
            is_sealed: segment.memory().is_none(),
            snapshots: self.recovery.snapshots_of(segment),
            cursor: cursor.clone(),
            until,
            max_bytes,
        })
    }
}

impl ScrubJob {
    /// Verifies records, and rebuilds damaged derived files. Blocks.
    ///
    /// # Errors
    /// Records are damaged, or the disk failed.
    pub fn run(self) -> Result<ScrubStep, DirectoryFailed> {
        let cursor = ScrubCursor {
            offset: self.extent.end,
            until: Some(self.until),
            is_quick: self.cursor.is_quick,
            reindexer: Arc::clone(&self.cursor.reindexer),
            ..ScrubCursor::default()
        };
        let mut step = ScrubStep { cursor, ..ScrubStep::default() };
        match self.verify(&mut step).map_err(|cause| self.files.explain(cause)) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                Err(failed("scrubbing of", &self.files.path(LOG_SUFFIX), cause))
            }
            _ => Ok(step),
        }
    }

    fn verify(&self, step: &mut ScrubStep) -> io::Result<()> {
        let ScrubCursor { until, is_quick, .. } = self.cursor;
        if until.is_none() && !is_quick {
            step.rebuilt_files += unless_full(self.check_log_files(&mut step.other_bytes))?;
        }
        let continues = std::ptr::eq(self.cursor.segment.as_ptr(), Arc::as_ptr(&self.files));
        let rebuilds = if continues { self.cursor.rebuilds } else { self.needs_rebuild(step)? };
        let is_done = match rebuilds {
            true => self.rebuild(continues, step)?,
            false => is_quick || self.verify_records(continues, step)?,
        };
        if !is_done {
            (step.cursor.segment, step.cursor.rebuilds) = (Arc::downgrade(&self.files), rebuilds);
            return Ok(());
        }
        let is_waiting_for_roll = !self.is_sealed && self.files.has_bad_index();
        let is_unchecked = is_waiting_for_roll || self.files.is_obsolete();
        self.files.checks.of_indexes.fetch_and(is_unchecked, Ordering::Relaxed);
        if !is_quick {
            step.rebuilt_files += self.check_snapshots(&mut step.other_bytes)?;
        }
        Ok(())
    }

    /// Checks the indexes before the records are read, so that one read serves a rebuild too.
    fn needs_rebuild(&self, step: &mut ScrubStep) -> io::Result<bool> {
        let files = &*self.files;
        let is_deferred = files.has_deferred_checks();
        step.other_bytes += if is_deferred { SMALL_READS_BYTES } else { 0 };
        files.check_records()?;
        let Some(entry) = files.entry() else { return Ok(false) };
        if !self.is_sealed {
            if is_deferred && !files.has_bad_index() && !self.has_intact_indexes(&entry, step)? {
                tracing::warn!(segment = %files.path(LOG_SUFFIX).display(), "an index of the active segment is damaged: rolling the segment to rebuild it");
                files.note_bad_index();
            }
            return Ok(false);
        }
        if self.cursor.is_quick {
            step.other_bytes += entry.checksum(IndexKind::Transaction).len;
            if files.has_plausible_indexes(&entry)? {
                return Ok(false);
            }
        }
        let is_intact = self.has_intact_indexes(&entry, step)?;
        files.checks.has_bad_index.fetch_and(!is_intact, Ordering::Relaxed);
        Ok(!is_intact)
    }

    /// The index files of the active segment may have grown since its entry was written.
    fn has_intact_indexes(&self, entry: &SegmentEntry, step: &mut ScrubStep) -> io::Result<bool> {
        for kind in IndexKind::ALL {
            let checksum = entry.checksum(kind);
            let bytes = checksum.crc.map(|_| self.files.read_unchecked(kind)).transpose()?;
            let Some(mut bytes) = bytes.flatten() else { return Ok(false) };
            step.other_bytes += bytes.len() as u64;
            if !self.is_sealed {
                bytes.truncate(usize::try_from(checksum.len).unwrap_or(usize::MAX));
            }
            if !checksum.matches(&bytes) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the segment is done.
    fn verify_records(&self, continues: bool, step: &mut ScrubStep) -> io::Result<bool> {
        let Self { files, extent, cursor, .. } = self;
        let file = files.fs.open_uncached(&files.path(LOG_SUFFIX))?;
        let start = match continues {
            true => cursor.position,
            false if cursor.offset <= extent.base => 0,
            false => files.position_before(&*file, extent.size, cursor.offset).map_or(0, u64::from),
        };
        let end = start.saturating_add(self.max_bytes);
        let mut verifier = Verifier::new(&*file, files, *extent, start).reading_ahead_to(end);
        while let Some(header) = verifier.next_batch()? {
            step.bytes += header.batch_size() as u64;
            let offset = header.next_offset();
            if offset < extent.end && (offset >= self.until || step.bytes >= self.max_bytes) {
                (step.cursor.offset, step.cursor.position) = (offset, verifier.finish()?);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Verifies the records and derives their indexes. Returns whether the segment is done.
    fn rebuild(&self, continues: bool, step: &mut ScrubStep) -> io::Result<bool> {
        let Self { files, extent, .. } = self;
        let Some(tracker) = &files.tracker else { return Ok(true) };
        let mut reindexer = lock(&self.cursor.reindexer);
        reindexer.set_remote(files.remote_range());
        if !(continues && reindexer.is_deriving(*extent)) {
            reindexer.begin(files, *extent, tracker.home.index_interval_bytes)?;
        }
        let is_own = |error: &io::Error| {
            Damage::of(error).is_some_and(|it| it.path == files.path(LOG_SUFFIX))
        };
        let (bytes, derived) = match reindexer.advance(files, || files.earlier(), self.max_bytes) {
            // Retention or compaction may have replaced an earlier segment during the replay.
            Err(error) if reindexer.has_replayed_others() && !is_own(&error) => {
                step.rebuilt_files += unless_full(files.rebuild_indexes())?;
                step.bytes += u64::from(extent.size);
                return Ok(true);
            }
            advanced => advanced?,
        };
        step.bytes += bytes;
        let Some(derived) = derived else {
            step.cursor.offset = extent.base;
            return Ok(false);
        };
        step.rebuilt_files += unless_full(files.install(derived))?;
        Ok(true)
    }

    /// Removes damaged producer snapshots. Recovery then replays from an older one.
    fn check_snapshots(&self, read_bytes: &mut u64) -> io::Result<u32> {
        let SegmentFiles { fs, tracker: Some(tracker), .. } = &*self.files else { return Ok(0) };
        let mut removed = 0;
        for offset in &self.snapshots {
            let path = self.files.sibling(*offset).path(SNAPSHOT_SUFFIX);
            let bytes = small_files::read_if_present(&**fs, &path)?;
            *read_bytes += bytes.as_ref().map_or(0, |it| it.len() as u64);
            if bytes.is_some_and(|bytes| producer_snapshot::parse(&bytes).is_err()) {
                let _locked = tracker.lock()?;
                if !self.files.is_obsolete() {
                    tracing::warn!(path = %path.display(), "removing a damaged producer snapshot");
                    small_files::remove_if_present(&**fs, &path)?;
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }

    /// Rewrites the topic id, the leader epochs and the manifest where they differ from memory.
    fn check_log_files(&self, read_bytes: &mut u64) -> io::Result<u32> {
        let SegmentFiles { fs, dir, tracker: Some(tracker), .. } = &*self.files else {
            return Ok(0);
        };
        let mut locked = tracker.lock()?;
        if self.files.is_obsolete() {
            return Ok(0);
        }
        let mut read = |name: &str| {
            let bytes = small_files::read_if_present(&**fs, &dir.join(name))?.unwrap_or_default();
            *read_bytes += bytes.len() as u64;
            io::Result::Ok(bytes)
        };
        let manifest = locked.manifest();
        let mut wrong = Vec::new();
        if partition_metadata::parse(&read(PARTITION_METADATA)?) != Ok(manifest.topic_id) {
            wrong.push((PARTITION_METADATA, partition_metadata::encode(manifest.topic_id)));
        }
        let relevant = |entries| Epochs::within(entries, manifest.offsets.log_start..self.until);
        let found = epoch_checkpoint::parse_or_empty(&read(EPOCH_CHECKPOINT)?).map(relevant);
        if found != Ok(relevant(manifest.rules.epochs.clone())) {
            wrong.push((EPOCH_CHECKPOINT, epoch_checkpoint::encode(&manifest.rules.epochs)));
        }
        let found = Manifest::parse(&read(MANIFEST)?).map(|it| it.encode());
        let mut rebuilt = u32::from(found != Some(manifest.encode()) && locked.invalidate());
        for (name, text) in wrong {
            let path = dir.join(name);
            tracing::warn!(path = %path.display(), "rebuilding a damaged or missing file");
            small_files::replace(&**fs, &path, text.into_bytes())?;
            rebuilt += 1;
        }
        locked.update(|_| {})?;
        Ok(rebuilt)
    }
}

/// On a full disk, a rebuild waits for the next pass.
fn unless_full(rebuilt: io::Result<u32>) -> io::Result<u32> {
    match rebuilt {
        Err(error) if is_disk_full(&error) => Ok(0),
        rebuilt => rebuilt,
    }
}
