//! Checks the index files of sealed segments against the manifest, and rebuilds them.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, Timestamp};

use super::Damage;
use super::files::{IndexKind, SavedEntries, SegmentFiles};
use super::producers::Producers;
use super::segment::{IndexBytes, Segment};
use super::verify::{Extent, Verifier};
use crate::format::manifest::{Checksum, SegmentEntry};
use crate::format::names::{LOG_SUFFIX, SNAPSHOT_SUFFIX};
use crate::format::txn_index::AbortedTxn;
use crate::format::{marker, producer_snapshot, txn_index};
use crate::{small_files, unreadable};

impl SegmentEntry {
    pub(crate) fn checksum(&self, kind: IndexKind) -> Checksum {
        self.indexes[kind as usize]
    }

    pub(super) fn counts(&self) -> SavedEntries {
        let [points, times, aborted] = IndexKind::ALL.map(|kind| {
            usize::try_from(self.checksum(kind).len).unwrap_or(usize::MAX) / kind.entry_bytes()
        });
        SavedEntries { points, times, aborted }
    }
}

impl IndexBytes {
    /// The checksums that the index files have once these entries are appended.
    pub(super) fn checksums(&self, files: &SegmentFiles) -> io::Result<[Checksum; 3]> {
        let known = files.entry();
        let extend = |kind: IndexKind, entries: usize, bytes: &[u8]| -> io::Result<Checksum> {
            let len = entries * kind.entry_bytes();
            let before = match known.map(|entry| entry.checksum(kind)) {
                _ if len == 0 => Checksum::of(&[]),
                Some(known) if known.len == len as u64 && known.crc.is_some() => known,
                _ => {
                    let file = files.read_unchecked(kind)?.unwrap_or_default();
                    Checksum::of(file.get(..len).unwrap_or_default())
                }
            };
            Ok(before.extended(bytes))
        };
        Ok([
            extend(IndexKind::Offset, self.from.points, &self.points)?,
            extend(IndexKind::Time, self.from.times, &self.times)?,
            extend(IndexKind::Transaction, self.from.aborted, &self.aborted)?,
        ])
    }
}

/// The contents that the index files of a sealed segment must have.
pub(super) struct Derived {
    pub(super) entry: SegmentEntry,
    files: [Vec<u8>; 3],
}

/// Derives indexes from records. It carries open transactions from one segment to the next.
#[derive(Default)]
pub(super) struct Reindexer {
    producers: Producers,
    /// The offset up to which `producers` was replayed.
    replayed: Option<Offset>,
    /// The offsets that are only in remote storage, if the log may have any.
    remote: Option<Range<Offset>>,
    /// An operator's repair accepts the loss of transactions that began there.
    is_repair: bool,
    /// The segment at which the replay began without the producers of the remote records.
    incomplete_from: Option<Offset>,
    /// The last segment that was replayed has an abort marker.
    has_abort_marker: bool,
}

impl Reindexer {
    pub(super) fn new(remote: Option<Range<Offset>>, is_repair: bool) -> Self {
        Self { remote, is_repair, ..Self::default() }
    }

    /// Verifies a segment and derives its indexes. `earlier` are the segments before it.
    pub(super) fn derive(
        &mut self,
        files: &SegmentFiles,
        extent: Extent,
        earlier: &[Extent],
        index_interval_bytes: u32,
    ) -> io::Result<Derived> {
        self.seek(files, earlier)?;
        let mut segment = Segment::new(files.sibling(extent.base), Timestamp(0));
        let aborted =
            self.replay(files, extent, |header| segment.add(header, index_interval_bytes))?;
        segment.add_last_time();
        let mut index = segment.memory_mut().map(std::mem::take).unwrap_or_default();
        index.aborted = self.complete(files, extent, aborted)?;
        let bytes = index.bytes(SavedEntries::default(), index.counts());
        let files = [bytes.points, bytes.times, bytes.aborted];
        let entry = SegmentEntry {
            end: extent.end,
            size: extent.size,
            max_timestamp: segment.max_timestamp,
            indexes: files.each_ref().map(|bytes| Checksum::of(bytes)),
        };
        Ok(Derived { entry, files })
    }

    /// A replay without the producers of the remote records misses transactions that began there.
    /// Only an intact transaction index still has them.
    fn complete(
        &self,
        files: &SegmentFiles,
        extent: Extent,
        replayed: Vec<AbortedTxn>,
    ) -> io::Result<Vec<AbortedTxn>> {
        let is_local = self.remote.as_ref().is_some_and(|remote| remote.end < extent.end);
        let Some(first) = self.incomplete_from.filter(|_| self.has_abort_marker && is_local) else {
            return Ok(replayed);
        };
        let bytes = files.read_unchecked(IndexKind::Transaction)?.unwrap_or_default();
        let is_intact = match files.entry() {
            Some(entry) => entry.checksum(IndexKind::Transaction).matches(&bytes),
            None => !bytes.is_empty(),
        };
        match txn_index::parse(&bytes) {
            Ok(listed) if is_intact => {
                let all = replayed.into_iter().chain(listed).map(|it| (it.last_offset, it));
                Ok(BTreeMap::from_iter(all).into_values().collect())
            }
            _ if self.is_repair => Ok(replayed),
            _ => {
                let reason = "the producers of the remote records before this segment are lost";
                Err(Damage::new(files.sibling(first).path(LOG_SUFFIX), 0, reason).into())
            }
        }
    }

    /// Restores the transactions that are open at the start of a segment.
    fn seek(&mut self, files: &SegmentFiles, earlier: &[Extent]) -> io::Result<()> {
        // When Kafka finds no producer snapshots, it writes empty ones whatever was open.
        let listed = files.read_unchecked(IndexKind::Transaction)?.unwrap_or_default();
        let expects_open = txn_index::parse(&listed)
            .is_ok_and(|aborted| aborted.iter().any(|it| it.first_offset < files.base));
        let mut first = earlier.len();
        loop {
            let base = earlier.get(first).map_or(files.base, |extent| extent.base);
            let path = files.sibling(base).path(SNAPSHOT_SUFFIX);
            let snapshot = small_files::read_if_present(&*files.fs, &path)?;
            if let Some(Ok(entries)) = snapshot.as_deref().map(producer_snapshot::parse)
                && !(expects_open && entries.is_empty())
            {
                self.producers = Producers::from_snapshot(&entries, Timestamp(0), 0);
                self.incomplete_from = None;
            } else if self.replayed != Some(base) {
                if first > 0 {
                    first -= 1;
                    continue;
                }
                self.producers = Producers::default();
                self.incomplete_from =
                    self.remote.as_ref().filter(|it| it.start < base).map(|_| base);
            }
            break;
        }
        for extent in &earlier[first..] {
            self.replay(&files.sibling(extent.base), *extent, |_| {})?;
        }
        Ok(())
    }

    fn replay(
        &mut self,
        files: &SegmentFiles,
        extent: Extent,
        mut visit: impl FnMut(&BatchHeader),
    ) -> io::Result<Vec<AbortedTxn>> {
        let file = files.fs.open_uncached(&files.path(LOG_SUFFIX))?;
        let mut verifier = Verifier::new(&*file, files, extent, 0);
        let mut aborted = Vec::new();
        self.has_abort_marker = false;
        let classify = |error| unreadable::classify(&*files.fs, &files.path(LOG_SUFFIX), error);
        while let Some(header) = verifier.next_batch().map_err(classify)? {
            visit(&header);
            if header.producer().is_none() {
                continue;
            }
            if !header.attributes.is_control() {
                self.producers.append_data(&header, Timestamp(0));
            } else if let Ok(Some(marker)) = marker::parse(&header, verifier.bytes()) {
                self.has_abort_marker |= marker.aborted;
                aborted.extend(self.producers.append_marker(&header, &marker));
                self.producers.high_watermark_moved(header.next_offset());
            }
        }
        self.replayed = Some(extent.end);
        Ok(aborted)
    }
}

impl Derived {
    /// Atomically replaces each file that differs. Returns how many did.
    pub(super) fn write(self, files: &SegmentFiles) -> io::Result<u32> {
        let mut replaced = 0;
        // The transaction index goes first: without a manifest, its absence goes unnoticed.
        for (kind, bytes) in IndexKind::ALL.into_iter().zip(self.files).rev() {
            if files.read_unchecked(kind)?.as_ref() != Some(&bytes) {
                small_files::replace(&*files.fs, &files.path(kind.suffix()), bytes)?;
                replaced += 1;
            }
        }
        Ok(replaced)
    }
}

impl SegmentFiles {
    /// The manifest entry, unless the file names may be those of another segment by now.
    pub(super) fn entry(&self) -> Option<SegmentEntry> {
        self.tracker.as_ref()?.entry(self.base).filter(|_| !self.is_obsolete())
    }

    pub(super) fn has_unchecked_index(&self) -> bool {
        self.entry().is_some_and(|entry| entry.indexes.iter().any(|index| index.crc.is_none()))
    }

    /// `None` if the file is missing. A missing transaction index is an empty one.
    pub(super) fn read_unchecked(&self, kind: IndexKind) -> io::Result<Option<Vec<u8>>> {
        let bytes = small_files::read_if_present(&*self.fs, &self.path(kind.suffix()))?;
        Ok(bytes.or_else(|| (kind == IndexKind::Transaction).then(Vec::new)))
    }

    /// Reads an index file of a sealed segment, after rebuilding it if it is damaged. Blocks.
    pub(super) fn read_index(&self, kind: IndexKind) -> io::Result<Vec<u8>> {
        let mut bytes = self.read_unchecked(kind)?;
        if let Some(entry) = self.entry()
            && !bytes.as_ref().is_some_and(|bytes| entry.checksum(kind).matches(bytes))
        {
            self.rebuild_indexes()?;
            bytes = self.read_unchecked(kind)?;
        }
        self.set_checked(kind);
        Ok(bytes.unwrap_or_default())
    }

    /// Rebuilds the indexes of a sealed segment of an open log. Returns how many were damaged.
    pub(super) fn rebuild_indexes(&self) -> io::Result<u32> {
        let gone = || io::Error::from(io::ErrorKind::NotFound);
        let tracker = self.tracker.as_ref().ok_or_else(gone)?;
        let extents = || {
            let manifest = tracker.manifest();
            let entries = manifest.segments.range(..=self.base);
            let extents: Vec<_> = entries
                .filter(|(base, it)| it.end > manifest.offsets.log_start || **base == self.base)
                .map(|(base, it)| Extent { base: *base, end: it.end, size: it.size })
                .collect();
            (extents, manifest.remote_start.map(|start| start..manifest.offsets.log_start))
        };
        let derived = loop {
            let before = extents();
            let (own, earlier) =
                before.0.split_last().filter(|(own, _)| own.base == self.base).ok_or_else(gone)?;
            let interval = tracker.home.index_interval_bytes;
            let derived =
                Reindexer::new(before.1.clone(), false).derive(self, *own, earlier, interval);
            // Retention or compaction may have replaced an earlier segment during the replay.
            if derived.is_ok() || extents() == before {
                break derived?;
            }
        };
        let is_adopted = self.has_unchecked_index();
        let mut locked = tracker.lock()?;
        if self.is_obsolete() {
            return Err(gone());
        }
        let entry = derived.entry;
        let replaced = derived.write(self)?;
        self.indexes_rebuilt(entry.counts());
        let known = locked.manifest().segments.get(&self.base);
        if entry.counts().aborted > 0 && known.is_none_or(|it| it.counts().aborted == 0) {
            tracker.count_rebuilt_transaction_index();
        }
        locked.update(|manifest| {
            manifest.segments.insert(self.base, entry);
        })?;
        if replaced > 0 {
            let path = self.path(LOG_SUFFIX);
            if is_adopted {
                // Kafka spaces its entries differently, so a difference is no sign of damage.
                tracing::info!(segment = %path.display(), files = replaced, "rewrote index files that had no checksum");
                return Ok(0);
            }
            tracing::warn!(segment = %path.display(), files = replaced, "rebuilt index files that did not match the segment");
        }
        Ok(replaced)
    }

    /// Classifies the error of a read that ran beside the log. `NotFound` then means that the log
    /// no longer has the segment; a file that is missing for another reason is damage.
    pub(super) fn explain(&self, error: io::Error) -> io::Error {
        let error = unreadable::classify(&*self.fs, &self.path(LOG_SUFFIX), error);
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        if self.is_obsolete() && (is_missing || error.kind() == io::ErrorKind::InvalidData) {
            io::ErrorKind::NotFound.into()
        } else if is_missing && self.tracker.as_ref().is_some_and(|it| it.lock().is_ok()) {
            Damage::new(self.path(LOG_SUFFIX), 0, "the segment is missing").into()
        } else {
            error
        }
    }
}
