//! Opens the segments of a log, and reads as little of them as their evidence allows.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol_compat::ids::Offset;

use super::{Loader, size_of};
use crate::disk::OpenMode;
use crate::format::manifest::{Checksum, SegmentEntry};
use crate::format::names::{LOG_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX};
use crate::format::offset_index::{self, OffsetIndexEntry};
use crate::format::time_index::{self, TimeIndexEntry};
use crate::format::txn_index::{self, AbortedTxn};
use crate::log::files::IndexKind;
use crate::log::jobs::Unsynced;
use crate::log::scan::{Scanner, Step, find_batch};
use crate::log::segment::{Index, IndexPoint, MemoryIndex, Segment};
use crate::log::{LogError, evidence};
use crate::unreadable;

impl Loader<'_> {
    /// Looks into the segments, and verifies those from the recovery point on; the offset up to which nothing had to be
    /// verified.
    pub(super) fn trusted_end(&mut self, segments: &mut Vec<Segment>) -> Result<Offset, LogError> {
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
        for at in 0..from {
            self.proceed().map_err(|cause| self.failed("opening of", &self.dir, cause))?;
            let (earlier, later) = segments.split_at_mut(at);
            self.open_sealed(&mut later[0], earlier)?;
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

    /// Opens a segment that is complete and durable.
    fn open_sealed(&mut self, segment: &mut Segment, earlier: &[Segment]) -> Result<(), LogError> {
        let entry = match self.unread_entry(segment, earlier)? {
            Some(entry) => {
                segment.files.defer_checks();
                let before = earlier.last().and_then(|it| it.max_timestamp);
                segment.first_timestamp =
                    entry.max_timestamp.map(|own| before.map_or(own, |it| it.min(own)).0);
                entry
            }
            None => self.checked_entry(segment, earlier)?,
        };
        segment.max_timestamp = entry.max_timestamp;
        segment.index = Index::of_files(entry.counts());
        self.entries.insert(segment.base, entry);
        Ok(())
    }

    /// Describes a sealed segment without reading its records, if their checks can wait.
    fn unread_entry(
        &self,
        segment: &Segment,
        earlier: &[Segment],
    ) -> Result<Option<SegmentEntry>, LogError> {
        if !self.defers_checks() || self.is_suspect(segment) {
            return Ok(None);
        }
        if self.evidence.manifest.is_none() {
            // If Kafka's log has batches of an old format, they are its oldest.
            let is_oldest = earlier.iter().all(|it| it.size == 0);
            return if is_oldest { Ok(None) } else { self.sealed_entry(segment) };
        }
        let entry = self.evidence.entry(segment.base);
        let entry = entry.filter(|it| (it.end, it.size) == (segment.end, segment.size));
        let differs = |kind| {
            entry.is_some_and(|it| self.listed(segment, kind) != Some(it.checksum(kind).len))
        };
        // Its rebuild can fail, which must be known while another replica still has the records.
        if differs(IndexKind::Transaction) {
            return Ok(None);
        }
        if IndexKind::ALL.into_iter().any(differs) {
            segment.files.note_bad_index();
        }
        Ok(entry)
    }

    /// The size of an index file. A missing transaction index is an empty one.
    fn listed(&self, segment: &Segment, kind: IndexKind) -> Option<u64> {
        match kind {
            IndexKind::Offset => size_of(&self.listing.indexes, segment.base),
            IndexKind::Time => size_of(&self.listing.time_indexes, segment.base),
            IndexKind::Transaction => size_of(&self.listing.txn_indexes, segment.base).or(Some(0)),
        }
    }

    /// Checks the start of a sealed segment and the ends of its indexes, or else rebuilds these.
    fn checked_entry(
        &mut self,
        segment: &mut Segment,
        earlier: &[Segment],
    ) -> Result<SegmentEntry, LogError> {
        if self.is_suspect(segment) {
            // The damage may be in the cached copy only.
            self.uncache(segment, 0)?;
        }
        let starts_well = self.read_first(segment)?;
        let trusted = self.sealed_entry(segment)?;
        if let Some(entry) = trusted.filter(|_| starts_well && !self.is_suspect(segment)) {
            return Ok(entry);
        }
        let (files, path) = (&segment.files, segment.files.path(LOG_SUFFIX));
        tracing::info!(segment = %path.display(), "rebuilding the indexes");
        self.report.rebuilt_indexes += 1;
        self.report.scanned_bytes += u64::from(segment.size);
        let own = (segment.extent(segment.end), self.config.index_interval_bytes);
        let earlier = || earlier.iter().map(|it| it.extent(it.end)).collect();
        let mut reindexer = std::mem::take(&mut self.reindexer);
        let derived = reindexer.derive(files, own, earlier, || self.proceed());
        self.reindexer = reindexer;
        let rebuilt = derived.and_then(|derived| {
            let entry = derived.entry;
            derived.write(files).map(|_| entry)
        });
        rebuilt.map_err(|cause| self.failed("reindexing of", &path, cause))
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
    ) -> Result<Option<TimeIndexEntry>, LogError> {
        let Some(at) = size.checked_sub(time_index::ENTRY_BYTES as u64) else { return Ok(None) };
        let path = segment.files.path(TIME_INDEX_SUFFIX);
        let mut bytes = [0; time_index::ENTRY_BYTES];
        let mut read = || {
            let file = self.fs.open(&path, OpenMode::Read)?;
            unreadable::read_around(&*self.fs, &path, &*file, &mut bytes, at)
        };
        read().map_err(|cause| self.failed("reading of", &path, cause))?;
        Ok(TimeIndexEntry::parse(&bytes, 0))
    }

    /// Opens the active segment of a cleanly stopped log; `false` when it is not as a clean stop leaves it.
    fn open_active(&mut self, segment: &mut Segment) -> Result<bool, LogError> {
        self.read_first(segment)?;
        let Some(index) = self.read_index(segment)? else { return Ok(false) };
        let counts = index.counts();
        let complete = [(IndexKind::Offset, counts.points), (IndexKind::Time, counts.times)]
            .into_iter()
            .all(|(kind, count)| {
                self.listed(segment, kind) == Some((count * kind.entry_bytes()) as u64)
            });
        segment.index = Index::Memory(index);
        Ok(complete && self.walk_tail(segment)? && self.verify_tail(segment)?)
    }

    /// Finds the end of a segment from its last index entry on, reading headers only.
    fn walk_tail(&self, segment: &mut Segment) -> Result<bool, LogError> {
        self.read_log(&Arc::clone(&segment.files), |file| {
            let last = segment.memory().and_then(|index| index.points.last()).copied();
            let start = last.map_or(0, |point| u64::from(point.position));
            let mut end = segment.base;
            let mut scanner = Scanner::headers(file, start, u64::from(segment.size));
            loop {
                match scanner.step()? {
                    Step::Batch(header) if header.base_offset >= end => {
                        end = header.next_offset();
                        segment.note_timestamp(&header);
                    }
                    Step::End => break,
                    Step::Batch(_) | Step::Bad(_) | Step::OldMagic(_) => return Ok(false),
                }
            }
            segment.end = end;
            Ok(scanner.position() == u64::from(segment.size))
        })
    }

    /// The index files of a segment as far as they rise and lie within the data. Also sets its largest timestamp.
    /// `None` if a file is missing or damaged. Of large files that have a checksum, only the last entries are read.
    pub(in crate::log) fn read_index(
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
        let aborted = read(IndexKind::Transaction)?.and_then(|it| txn_index::parse(&it).ok());
        let Some(aborted) = aborted else { return Ok(None) };
        let index = match entry.and_then(|it| self.read_last_entries(segment, &it, &aborted)) {
            Some(index) => index,
            None => {
                let Some((points, times)) = read(IndexKind::Offset)?.zip(read(IndexKind::Time)?)
                else {
                    return Ok(None);
                };
                let points = offset_index::parse_rising(&points).into_iter();
                let points =
                    points.filter(|it| it.position < segment.size).map(IndexPoint::from_file);
                MemoryIndex::of_files(points.collect(), time_index::parse_rising(&times), aborted)
            }
        };
        segment.max_timestamp = index.times.last().map(|entry| {
            (entry.timestamp, Offset(segment.base.0 + i64::from(entry.relative_offset)))
        });
        Ok(Some(index))
    }

    /// The last entries that `entry` covers. `None` if the indexes must be read whole.
    fn read_last_entries(
        &self,
        segment: &Segment,
        entry: &SegmentEntry,
        aborted: &[AbortedTxn],
    ) -> Option<MemoryIndex> {
        let (files, counts) = (&segment.files, entry.counts());
        let is_listed = |kind| self.listed(segment, kind) >= Some(entry.checksum(kind).len);
        let is_searched = self.defers_checks()
            && entry.checksum(IndexKind::Offset).len > self.fs.small_read_bytes()
            && entry.indexes.iter().all(|index| index.crc.is_some())
            && IndexKind::ALL.into_iter().all(is_listed);
        let last = counts.points.checked_sub(1).filter(|_| is_searched)?;
        let point = files.entry_at(IndexKind::Offset, last as u64, OffsetIndexEntry::parse)?;
        files.confirm(&*files.open_log().ok()?, entry.size.min(segment.size), point)?;
        let time = match counts.times.checked_sub(1) {
            Some(last) => {
                Some(files.entry_at(IndexKind::Time, last as u64, TimeIndexEntry::parse)?)
            }
            None => None,
        };
        // With the batches after `point`, the time entry must later yield the manifest's largest timestamp.
        let end = segment.relative(entry.end);
        time.is_none_or(|it| it.relative_offset < end).then_some(())?;
        files.checks.of_indexes.store(true, Ordering::Relaxed);
        let last = (IndexPoint::from_file(point), time);
        Some(MemoryIndex::of_last_entries(counts, last, aborted.to_vec()))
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
            Scanner::header_at(&*file, 0, u64::from(segment.size))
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

    /// Where the batch that holds or follows `offset` begins.
    pub(in crate::log) fn position_of(
        &self,
        segment: &Segment,
        offset: Offset,
    ) -> Result<Option<u64>, LogError> {
        let relative = segment.relative(offset).saturating_sub(1);
        let in_memory = segment.memory().and_then(|index| index.start(index.floor(relative)));
        let found = self.read_log(&segment.files, |file| {
            let indexed = || segment.files.position_before(file, segment.size, offset);
            find_batch(
                file,
                in_memory.or_else(indexed).map_or(0, u64::from),
                segment.size.into(),
                offset,
            )
        })?;
        Ok(found.map(|(position, _)| position))
    }
}
