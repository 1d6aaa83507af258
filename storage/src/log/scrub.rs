//! Scrubbing: verifies the files of an open log from the disk, one bounded step at a time.

use std::io;
use std::sync::{Arc, Weak};

use protocol_compat::ids::Offset;

use super::DirectoryFailed;
use super::epochs::Epochs;
use super::files::{IndexKind, SegmentFiles};
use super::log::Log;
use super::verify::{Extent, Verifier};
use crate::failure::{failed, is_disk_full};
use crate::format::manifest::Manifest;
use crate::format::names::{
    EPOCH_CHECKPOINT, LOG_SUFFIX, MANIFEST, PARTITION_METADATA, SNAPSHOT_SUFFIX,
};
use crate::format::{epoch_checkpoint, partition_metadata, producer_snapshot};
use crate::small_files;

/// How far a pass over a log has come. The default is the start of a pass.
#[derive(Clone, Debug, Default)]
pub struct ScrubCursor {
    offset: Offset,
    /// The segment that `position` refers to. Compaction or truncation may replace it.
    segment: Weak<SegmentFiles>,
    position: u64,
    /// The flushed offset when the pass started.
    until: Option<Offset>,
}

/// The result of one step.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ScrubStep {
    /// Where the pass continues.
    pub cursor: ScrubCursor,
    /// Bytes of records that were read.
    pub bytes: u64,
    /// Derived files that were rebuilt.
    pub rebuilt_files: u32,
}

/// One step of a pass, for a pool thread.
#[derive(Debug)]
pub struct ScrubJob {
    files: Arc<SegmentFiles>,
    extent: Extent,
    is_sealed: bool,
    is_first: bool,
    snapshots: Vec<Offset>,
    position: u64,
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
        let segment = self.segments.get(self.segments.partition_point(|it| it.end <= from))?;
        let continues = std::ptr::eq(cursor.segment.as_ptr(), Arc::as_ptr(&segment.files));
        segment.created.then(|| ScrubJob {
            files: Arc::clone(&segment.files),
            extent: self.extent_in_file(segment),
            is_sealed: segment.memory().is_none(),
            is_first: cursor.until.is_none(),
            snapshots: self.recovery.snapshots_of(segment),
            position: if continues { cursor.position } else { 0 },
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
        let mut step = ScrubStep::default();
        (step.cursor.offset, step.cursor.until) = (self.extent.end, Some(self.until));
        match self.verify(&mut step).map_err(|cause| self.files.explain(cause)) {
            Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                Err(failed("scrubbing of", &self.files.path(LOG_SUFFIX), cause))
            }
            _ => Ok(step),
        }
    }

    fn verify(&self, step: &mut ScrubStep) -> io::Result<()> {
        let files = &*self.files;
        if self.is_first {
            step.rebuilt_files += unless_full(self.check_log_files())?;
        }
        let file = files.fs.open_uncached(&files.path(LOG_SUFFIX))?;
        let mut verifier = Verifier::new(&*file, files, self.extent, self.position);
        while let Some(header) = verifier.next_batch()? {
            step.bytes += header.batch_size() as u64;
            let offset = header.next_offset();
            if offset < self.extent.end && (offset >= self.until || step.bytes >= self.max_bytes) {
                step.cursor.position = verifier.finish()?;
                (step.cursor.offset, step.cursor.segment) = (offset, Arc::downgrade(&self.files));
                return Ok(());
            }
        }
        step.rebuilt_files += self.check_snapshots()?;
        if self.is_sealed && !self.has_intact_indexes()? {
            step.bytes += u64::from(self.extent.size);
            step.rebuilt_files += unless_full(files.rebuild_indexes())?;
        }
        Ok(())
    }

    fn has_intact_indexes(&self) -> io::Result<bool> {
        let Some(entry) = self.files.entry() else { return Ok(true) };
        for kind in IndexKind::ALL {
            let (checksum, bytes) = (entry.checksum(kind), self.files.read_unchecked(kind)?);
            if checksum.crc.is_none() || !bytes.is_some_and(|bytes| checksum.matches(&bytes)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes damaged producer snapshots. Recovery then replays from an older one.
    fn check_snapshots(&self) -> io::Result<u32> {
        let SegmentFiles { fs, tracker: Some(tracker), .. } = &*self.files else { return Ok(0) };
        let mut removed = 0;
        for offset in &self.snapshots {
            let path = self.files.sibling(*offset).path(SNAPSHOT_SUFFIX);
            let bytes = small_files::read_if_present(&**fs, &path)?;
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
    fn check_log_files(&self) -> io::Result<u32> {
        let SegmentFiles { fs, dir, tracker: Some(tracker), .. } = &*self.files else {
            return Ok(0);
        };
        let mut locked = tracker.lock()?;
        if self.files.is_obsolete() {
            return Ok(0);
        }
        let read = |name: &str| {
            small_files::read_if_present(&**fs, &dir.join(name)).map(Option::unwrap_or_default)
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
