//! Checks the index files of sealed segments against the manifest, and rebuilds them.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, Timestamp};

use super::Damage;
use super::files::{IndexKind, SavedEntries, SegmentFiles};
use super::producers::Producers;
use super::segment::{IndexBytes, Segment};
use super::verify::{Extent, Verifier};
use crate::failure::is_disk_full;
use crate::format::manifest::{Checksum, Manifest, SegmentEntry};
use crate::format::names::{LOG_SUFFIX, SNAPSHOT_SUFFIX};
use crate::format::txn_index::AbortedTxn;
use crate::format::{marker, producer_snapshot, txn_index};
use crate::{small_files, syncs, unreadable};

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

/// The most bytes that one step of an unpaced rebuild reads.
const STEP_BYTES: u64 = 4 << 20;

/// Derives indexes from records, in steps. It carries open transactions from one segment to the next.
#[derive(Debug, Default)]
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
    /// The replay began at a snapshot without producers, which may be wrong.
    began_empty: bool,
    /// The current derivation has needed earlier segments.
    has_replayed_others: bool,
    work: Option<Work>,
}

/// The derivation of one segment's indexes.
#[derive(Debug)]
struct Work {
    extent: Extent,
    index_interval_bytes: u32,
    /// The segments to read, of which the last is the one to index, and the position in the first.
    unread: VecDeque<Extent>,
    position: u64,
    /// The transactions that are open before `unread` are known. They matter only to a segment with
    /// an abort marker, so earlier segments are not replayed until one is found.
    knows_producers: bool,
    segment: Segment,
    aborted: Vec<AbortedTxn>,
}

impl Reindexer {
    pub(super) fn new(remote: Option<Range<Offset>>, is_repair: bool) -> Self {
        Self { remote, is_repair, ..Self::default() }
    }

    /// Retention moves the end of the remote part.
    pub(super) fn set_remote(&mut self, remote: Option<Range<Offset>>) {
        self.remote = remote;
    }

    /// Verifies a segment and derives its indexes. `earlier` gives the segments before it. An error
    /// of `proceed` ends the work.
    pub(super) fn derive(
        &mut self,
        files: &SegmentFiles,
        (extent, index_interval_bytes): (Extent, u32),
        earlier: impl Fn() -> Vec<Extent>,
        proceed: impl Fn() -> io::Result<()>,
    ) -> io::Result<Derived> {
        self.begin(files, extent, index_interval_bytes)?;
        loop {
            proceed()?;
            if let (_, Some(derived)) = self.advance(files, &earlier, STEP_BYTES)? {
                return Ok(derived);
            }
        }
    }

    pub(super) fn begin(
        &mut self,
        files: &SegmentFiles,
        extent: Extent,
        index_interval_bytes: u32,
    ) -> io::Result<()> {
        (self.work, self.has_replayed_others) = (None, false);
        let knows_producers = self.restore(files, extent.base)?;
        self.work = Some(Work::new(files, (extent, index_interval_bytes), &[], knows_producers));
        Ok(())
    }

    /// Whether [`Self::advance`] can continue the derivation for this segment.
    pub(super) fn is_deriving(&self, extent: Extent) -> bool {
        self.work.as_ref().is_some_and(|work| work.extent == extent)
    }

    pub(super) fn has_replayed_others(&self) -> bool {
        self.has_replayed_others
    }

    /// Reads about `max_bytes`. Returns their number, and the indexes once they are complete. After
    /// an error, the derivation must begin again.
    pub(super) fn advance(
        &mut self,
        files: &SegmentFiles,
        earlier: impl Fn() -> Vec<Extent>,
        max_bytes: u64,
    ) -> io::Result<(u64, Option<Derived>)> {
        let mut work = self.work.take().ok_or(io::ErrorKind::NotFound)?;
        let bytes = self.replay(files, &mut work, max_bytes)?;
        if work.unread.is_empty() && !work.knows_producers && self.has_abort_marker {
            if let Some(listed) = files.intact_aborted(work.extent)? {
                work.aborted = listed;
            } else {
                let earlier = earlier();
                self.has_replayed_others = true;
                let first = self.seek(files, &earlier)?;
                work = Work::new(
                    files,
                    (work.extent, work.index_interval_bytes),
                    &earlier[first..],
                    true,
                );
            }
        }
        if !work.unread.is_empty() {
            self.work = Some(work);
            return Ok((bytes, None));
        }
        let Work { extent, mut segment, aborted, knows_producers, .. } = work;
        segment.add_last_time();
        let mut index = segment.memory_mut().map(std::mem::take).unwrap_or_default();
        index.aborted =
            if knows_producers { self.complete(files, extent, aborted)? } else { aborted };
        let written = index.bytes(SavedEntries::default(), index.counts());
        let files = [written.points, written.times, written.aborted];
        let entry = SegmentEntry {
            end: extent.end,
            size: extent.size,
            max_timestamp: segment.max_timestamp,
            indexes: files.each_ref().map(|bytes| Checksum::of(bytes)),
        };
        Ok((bytes, Some(Derived { entry, files })))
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

    /// Restores the transactions that are open at `base`, if that needs no replay.
    fn restore(&mut self, files: &SegmentFiles, base: Offset) -> io::Result<bool> {
        // When Kafka finds no producer snapshots, it writes empty ones whatever was open.
        let expects_open = || {
            let listed = files.read_unchecked(IndexKind::Transaction)?.unwrap_or_default();
            let aborted = txn_index::parse(&listed).unwrap_or_default();
            io::Result::Ok(aborted.iter().any(|it| it.first_offset < files.base))
        };
        let path = files.sibling(base).path(SNAPSHOT_SUFFIX);
        let snapshot = small_files::read_if_present(&*files.fs, &path)?;
        let entries = match snapshot.as_deref().map(producer_snapshot::parse) {
            Some(Ok(entries)) if !(entries.is_empty() && expects_open()?) => entries,
            _ if base == Offset(0) => Vec::new(),
            _ => return Ok(self.replayed == Some(base) && !(self.began_empty && expects_open()?)),
        };
        self.producers = Producers::from_snapshot(&entries, Timestamp(0), 0);
        (self.replayed, self.incomplete_from) = (Some(base), None);
        self.began_empty = entries.is_empty() && base > Offset(0);
        Ok(true)
    }

    /// Restores the transactions at the latest possible start of one of the `earlier` segments, and
    /// returns its number.
    fn seek(&mut self, files: &SegmentFiles, earlier: &[Extent]) -> io::Result<usize> {
        for (at, extent) in earlier.iter().enumerate().rev() {
            if self.restore(files, extent.base)? {
                return Ok(at);
            }
        }
        let base = earlier.first().map_or(files.base, |first| first.base);
        (self.producers, self.began_empty) = (Producers::default(), false);
        self.incomplete_from = self.remote.as_ref().filter(|it| it.start < base).map(|_| base);
        Ok(0)
    }

    /// Reads on in the first unread segment. Returns the number of bytes.
    fn replay(&mut self, own: &SegmentFiles, work: &mut Work, max_bytes: u64) -> io::Result<u64> {
        let Some(&extent) = work.unread.front() else { return Ok(0) };
        let (files, start) = (own.sibling(extent.base), work.position);
        let file = files.fs.open_uncached(&files.path(LOG_SUFFIX))?;
        let end = start.saturating_add(max_bytes);
        let mut verifier = Verifier::new(&*file, &files, extent, start).reading_ahead_to(end);
        self.has_abort_marker &= start > 0;
        self.replayed = self.replayed.filter(|_| !work.knows_producers);
        let classify = |error| unreadable::classify(&*files.fs, &files.path(LOG_SUFFIX), error);
        while let Some(header) = verifier.next_batch().map_err(classify)? {
            let aborted = self.note(&header, verifier.bytes(), work.knows_producers);
            if extent == work.extent {
                work.segment.add(&header, work.index_interval_bytes);
                work.aborted.extend(aborted);
            }
            if (end..extent.size.into()).contains(&verifier.position()) {
                work.position = verifier.finish().map_err(classify)?;
                return Ok(work.position - start);
            }
        }
        if work.knows_producers {
            self.replayed = Some(extent.end);
        }
        work.unread.pop_front();
        work.position = 0;
        Ok(verifier.position() - start)
    }

    /// Returns the transaction that a batch aborts.
    fn note(&mut self, header: &BatchHeader, bytes: &[u8], replays: bool) -> Option<AbortedTxn> {
        header.producer()?;
        if !header.attributes.is_control() {
            if replays {
                self.producers.append_data(header, Timestamp(0));
            }
            return None;
        }
        let marker = marker::parse(header, bytes).ok()??;
        self.has_abort_marker |= marker.aborted;
        replays.then_some(())?;
        let aborted = self.producers.append_marker(header, &marker);
        self.producers.high_watermark_moved(header.next_offset());
        aborted
    }
}

impl Work {
    fn new(
        files: &SegmentFiles,
        (extent, index_interval_bytes): (Extent, u32),
        earlier: &[Extent],
        knows_producers: bool,
    ) -> Self {
        Self {
            extent,
            index_interval_bytes,
            unread: earlier.iter().copied().chain([extent]).collect(),
            position: 0,
            knows_producers,
            segment: Segment::new(files.sibling(extent.base), Timestamp(0)),
            aborted: Vec::new(),
        }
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
        self.read_index_anyhow(kind).map(|(bytes, _)| bytes)
    }

    /// As [`Self::read_index`], and tells whether the file has these bytes. On a full disk, a
    /// rebuilt index cannot be written.
    pub(super) fn read_index_anyhow(&self, kind: IndexKind) -> io::Result<(Vec<u8>, bool)> {
        let mut bytes = self.read_unchecked(kind)?;
        if let Some(entry) = self.entry()
            && !bytes.as_ref().is_some_and(|bytes| entry.checksum(kind).matches(bytes))
        {
            let derived = self.derive_indexes()?;
            let own = derived.files[kind as usize].clone();
            match self.install(derived) {
                Err(error) if is_disk_full(&error) => return Ok((own, false)),
                installed => installed?,
            };
            bytes = Some(own);
        }
        self.set_checked(kind);
        Ok((bytes.unwrap_or_default(), true))
    }

    /// The aborted transactions, if the index has a checksum and matches it.
    fn intact_aborted(&self, extent: Extent) -> io::Result<Option<Vec<AbortedTxn>>> {
        let entry = self.entry().filter(|it| (it.end, it.size) == (extent.end, extent.size));
        let Some(checksum) = entry.map(|it| it.checksum(IndexKind::Transaction)) else {
            return Ok(None);
        };
        let bytes = self.read_unchecked(IndexKind::Transaction)?.unwrap_or_default();
        let is_intact = checksum.crc.is_some() && checksum.matches(&bytes);
        Ok(txn_index::parse(&bytes).ok().filter(|_| is_intact))
    }

    /// The segments that precede this one in the manifest.
    pub(super) fn earlier(&self) -> Vec<Extent> {
        let of = |manifest: &Manifest| {
            let entries = manifest.segments.range(..self.base);
            let kept = entries.filter(|(_, it)| it.end > manifest.offsets.log_start);
            kept.map(|(base, it)| Extent { base: *base, end: it.end, size: it.size }).collect()
        };
        self.tracker.as_ref().map(|tracker| tracker.read(of)).unwrap_or_default()
    }

    /// The offsets of the log that are only in remote storage.
    pub(super) fn remote_range(&self) -> Option<Range<Offset>> {
        self.tracker.as_ref()?.read(|it| Some(it.remote_start?..it.offsets.log_start))
    }

    /// Rebuilds the indexes of a sealed segment of an open log. Returns how many were damaged.
    pub(super) fn rebuild_indexes(&self) -> io::Result<u32> {
        self.install(self.derive_indexes()?)
    }

    fn derive_indexes(&self) -> io::Result<Derived> {
        let gone = || io::Error::from(io::ErrorKind::NotFound);
        let tracker = self.tracker.as_ref().ok_or_else(gone)?;
        self.check_records()?;
        let state = || (tracker.entry(self.base), self.earlier(), self.remote_range());
        loop {
            let before = state();
            let SegmentEntry { end, size, .. } = before.0.ok_or_else(gone)?;
            let own = (Extent { base: self.base, end, size }, tracker.home.index_interval_bytes);
            let mut reindexer = Reindexer::new(before.2.clone(), false);
            let derived = reindexer.derive(self, own, || before.1.clone(), || Ok(()));
            // Retention or compaction may have replaced an earlier segment during the replay.
            if derived.is_ok() || state() == before {
                return derived;
            }
        }
    }

    /// Puts derived indexes in place. Returns how many were damaged.
    pub(super) fn install(&self, derived: Derived) -> io::Result<u32> {
        let gone = || io::Error::from(io::ErrorKind::NotFound);
        let tracker = self.tracker.as_ref().ok_or_else(gone)?;
        let is_adopted = self.has_unchecked_index();
        let mut locked = tracker.lock()?;
        if self.is_obsolete() {
            return Err(gone());
        }
        let entry = derived.entry;
        let replaced = derived.write(self)?;
        self.indexes_rebuilt(entry.counts());
        let known = locked.manifest().segments.get(&self.base);
        // Kafka spaces its entries differently, so only other aborted transactions are a sign of damage.
        let is_adopted =
            is_adopted && known.is_some_and(|it| it.counts().aborted == entry.counts().aborted);
        if entry.counts().aborted > 0 && known.is_none_or(|it| it.counts().aborted == 0) {
            tracker.count_rebuilt_transaction_index();
        }
        syncs::alone(async |syncs| locked.add_segment(syncs, self.base, entry).await)?;
        if replaced > 0 {
            let path = self.path(LOG_SUFFIX);
            if is_adopted {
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
