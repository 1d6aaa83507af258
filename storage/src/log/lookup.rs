//! Searches by timestamp, which read segments: a [`LookupJob`] is made on the core and run on a pool thread.

use std::cmp::Reverse;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::batch::{self, BatchHeader, TimestampType};
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};

use super::files::{IndexKind, SegmentFiles};
use super::log::Log;
use super::sealed::{Summary, Timeline};
use super::segment::Segment;
use super::verify::{Extent, Verifier};
use super::{Damage, Lookup, ReadError, TimestampOffset};
use crate::disk::{File, overlay};
use crate::failure::failed;
use crate::format::epoch_checkpoint::EpochEntry;
use crate::format::names::LOG_SUFFIX;
use crate::format::{offset_index, time_index};

/// Most bytes that a batch may decompress to when it is searched.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// Bytes read at a time. The index usually points close to the record.
const WINDOW_BYTES: usize = 32 << 10;

/// A segment as it was when the job was made.
#[derive(Clone, Debug)]
struct View {
    files: Arc<SegmentFiles>,
    base: Offset,
    extent: Extent,
    max_timestamp: Option<(Timestamp, Offset)>,
    /// Where to begin, if the index entries in memory tell.
    start: Option<u32>,
    is_sealed: bool,
}

/// A [`Lookup`] over a view of the log that stays right while the log goes on.
#[derive(Debug)]
pub struct LookupJob {
    lookup: Lookup,
    log_start: Offset,
    end: Offset,
    sealed: Timeline,
    /// The segments after the sealed ones.
    recent: Vec<View>,
    /// The batches that the file of the active segment may lack, and that segment.
    unwritten: (Offset, Vec<(u64, Bytes)>),
    deferred_epochs: Option<Vec<EpochEntry>>,
}

impl Log {
    /// A search for a record by timestamp below `end`; earliest and latest need none, they are positions.
    #[must_use]
    pub fn lookup(&self, lookup: Lookup, end: Offset) -> LookupJob {
        let recent = self.segments[self.sealed.len()..].iter();
        let start = self.writer.unwritten().map_or(u64::MAX, |mark| mark.position.into());
        let unwritten = self.writer.tail().after((self.writing.0, start));
        LookupJob {
            lookup,
            log_start: self.local_log_start_offset(),
            end: end.min(self.written),
            sealed: self.sealed.timeline.clone(),
            recent: recent.map(|segment| View::of(segment, lookup, self.written)).collect(),
            unwritten: (self.writing.0, unwritten.map(|(at, it)| (at, it.clone())).collect()),
            deferred_epochs: self.writer.deferred_epochs().cloned(),
        }
    }
}

impl View {
    fn of_sealed(summary: &Summary) -> Self {
        let Summary { extent, max_timestamp, .. } = *summary;
        let files = summary.files.clone();
        Self { files, base: extent.base, extent, max_timestamp, start: None, is_sealed: true }
    }

    fn of(segment: &Segment, lookup: Lookup, log_end: Offset) -> Self {
        let start = segment.memory().and_then(|index| {
            let relative = match lookup {
                Lookup::AtLeast(target) => {
                    let after = index.times.partition_point(|entry| entry.timestamp < target);
                    // No checksum has covered the one entry that was read from the file.
                    let known =
                        after.checked_sub(1).filter(|at| *at > 0 || index.unread_points == 0);
                    known.map_or(0, |at| index.times[at].relative_offset)
                }
                Lookup::MaxTimestamp => {
                    segment.max_timestamp.map_or(0, |(_, offset)| segment.relative(offset))
                }
            };
            index.start(index.floor(relative))
        });
        Self {
            files: segment.files.clone(),
            base: segment.base,
            extent: segment.extent(log_end),
            max_timestamp: segment.max_timestamp,
            start,
            is_sealed: segment.memory().is_none(),
        }
    }

    /// The offset of the largest timestamp, counted from the base.
    fn newest_relative(&self) -> u32 {
        let relative = |(_, offset): (_, Offset)| u32::try_from(offset.0 - self.base.0).ok();
        self.max_timestamp.and_then(relative).unwrap_or(0)
    }

    /// Where to begin, from a few entries of the index files. `None` if they do not match the segment.
    fn search_files(&self, lookup: Lookup, log: &dyn File) -> Option<u32> {
        let Self { files, extent: Extent { size, .. }, .. } = self;
        match lookup {
            Lookup::AtLeast(target) => files.position_before_time(log, *size, target),
            Lookup::MaxTimestamp => {
                let newest = self.newest_relative();
                files.indexed_position(log, *size, |entry| entry.relative_offset <= newest)
            }
        }
    }

    /// Where to begin. Indexes that do not match the segment are read whole, and rebuilt.
    fn find_start(&self, lookup: Lookup) -> io::Result<u32> {
        if let Some(start) = self.start {
            return Ok(start);
        }
        let found = self.search_files(lookup, &*self.files.open_log()?);
        if self.files.is_pinned() || !self.is_sealed {
            return Ok(found.filter(|_| !self.files.is_pinned()).unwrap_or(0));
        }
        if let Some(start) = found.filter(|_| !self.files.has_bad_index()) {
            return Ok(start);
        }
        let read = |kind| self.files.read_index(kind);
        let relative = match lookup {
            Lookup::AtLeast(target) => {
                let times = time_index::parse_rising(&read(IndexKind::Time)?);
                let after = times.partition_point(|entry| entry.timestamp < target);
                after.checked_sub(1).map_or(0, |at| times[at].relative_offset)
            }
            Lookup::MaxTimestamp => self.newest_relative(),
        };
        let points = offset_index::parse_rising(&read(IndexKind::Offset)?);
        if self.files.is_pinned() {
            // Compaction is about to put another segment in its place, or has: the files may be that one's.
            return Ok(0);
        }
        let after = points.partition_point(|entry| entry.relative_offset <= relative);
        Ok(after.checked_sub(1).map_or(0, |at| points[at].position))
    }
}

impl LookupJob {
    /// Searches. Blocks: for a pool thread.
    ///
    /// # Errors
    /// Corrupt data, or what the disk reports.
    pub fn run(self) -> Result<Option<TimestampOffset>, ReadError> {
        match self.lookup {
            Lookup::AtLeast(target) => self.first_of_all(target),
            Lookup::MaxTimestamp => self.largest_of_all(),
        }
    }

    /// These sealed segments and the recent ones, where they have visible records with timestamps.
    fn views<'a>(&'a self, sealed: &'a [Summary]) -> impl Iterator<Item = View> + 'a {
        let sealed = &sealed[sealed.partition_point(|it| it.extent.end <= self.log_start)..];
        let all = sealed.iter().map(View::of_sealed).chain(self.recent.iter().cloned());
        all.take_while(|view| view.base < self.end).filter(|view| {
            view.extent.end > self.log_start && view.extent.size > 0 && view.max_timestamp.is_some()
        })
    }

    fn first_of_all(&self, target: Timestamp) -> Result<Option<TimestampOffset>, ReadError> {
        let views = self.views(self.sealed.reaching(target));
        let mut views = views.filter(|view| view.max_timestamp.is_some_and(|it| it.0 >= target));
        views.find_map(|view| self.first(&view, target).transpose()).transpose()
    }

    fn largest_of_all(&self) -> Result<Option<TimestampOffset>, ReadError> {
        let Some(newest) = self.sealed.newest() else { return self.largest_of(&[]) };
        let found = self.largest_of(std::slice::from_ref(newest))?;
        // Another sealed segment matters only if the record with that timestamp is not visible.
        let is_final = match (found, newest.largest()) {
            (_, None) => true,
            (None, _) => false,
            (Some(it), Some(max)) => {
                it.timestamp > max || (it.timestamp == max && it.offset < newest.extent.end)
            }
        };
        if is_final { Ok(found) } else { self.largest_of(self.sealed.all()) }
    }

    fn largest_of(&self, sealed: &[Summary]) -> Result<Option<TimestampOffset>, ReadError> {
        let mut views: Vec<View> = self.views(sealed).collect();
        // The largest first, of equal ones the oldest: mostly the first segment answers.
        views.sort_by_key(|view| (Reverse(view.max_timestamp.map(|(max, _)| max)), view.base));
        let mut best: Option<TimestampOffset> = None;
        for view in &views {
            if let (Some(best), Some((max, _))) = (&best, view.max_timestamp)
                && max <= best.timestamp
            {
                break;
            }
            if let Some(found) = self.largest(view)?
                && best.is_none_or(|best| found.timestamp > best.timestamp)
            {
                best = Some(found);
            }
        }
        Ok(best)
    }

    /// The first record of a segment that is not older than `target`.
    fn first(&self, view: &View, target: Timestamp) -> Result<Option<TimestampOffset>, ReadError> {
        let start = view.find_start(self.lookup).map_err(|cause| of_disk(view, cause))?;
        self.walk(view, start, |header, bytes| {
            if header.max_timestamp < target {
                return Ok(None);
            }
            self.find_record(header, &bytes()?, |timestamp| timestamp >= target)
        })
    }

    /// The first record with the largest timestamp of a segment.
    fn largest(&self, view: &View) -> Result<Option<TimestampOffset>, ReadError> {
        // All of the segment is visible: its largest timestamp is known, and where about.
        let whole = view.max_timestamp.filter(|(_, offset)| *offset < self.end);
        if let Some((max, offset)) = whole {
            let start = view.find_start(self.lookup).map_err(|cause| of_disk(view, cause))?;
            let found = self.walk(view, start, |header, bytes| {
                if header.max_timestamp != max || header.last_offset() < offset {
                    return Ok(None);
                }
                self.find_record(header, &bytes()?, |timestamp| timestamp == max)
            })?;
            if found.is_some() {
                return Ok(found);
            }
        }
        // It lies beyond what may be seen: the largest of the visible batches is looked for.
        let mut max = Timestamp(-1);
        self.walk(view, 0, |header, bytes| {
            if header.base_offset >= self.log_start {
                max = max.max(header.max_timestamp);
                return Ok(None);
            }
            // The header's maximum may be that of a deleted record.
            self.find_record(header, &bytes()?, |timestamp| {
                max = max.max(timestamp);
                false
            })
        })?;
        if max.0 < 0 {
            return Ok(None);
        }
        self.walk(view, 0, |header, bytes| {
            if header.max_timestamp < max {
                return Ok(None);
            }
            self.find_record(header, &bytes()?, |timestamp| timestamp == max)
        })
    }

    /// Asks `visit` about the visible batches from `start` on, until it gives an answer.
    fn walk(
        &self,
        view: &View,
        start: u32,
        mut visit: impl FnMut(
            &BatchHeader,
            &mut dyn FnMut() -> io::Result<Bytes>,
        ) -> io::Result<Option<TimestampOffset>>,
    ) -> Result<Option<TimestampOffset>, ReadError> {
        let mut walk = || -> io::Result<Option<TimestampOffset>> {
            let (active, unwritten) = &self.unwritten;
            let unwritten = if view.base == *active { unwritten.clone() } else { Vec::new() };
            let file = overlay::over(view.files.open_log()?, unwritten);
            let mut verifier = Verifier::new(&*file, &view.files, view.extent, u64::from(start))
                .with_epochs(self.deferred_epochs.as_deref())
                .with_window(WINDOW_BYTES);
            let mut found = None;
            while found.is_none()
                && let Some(header) = verifier.next_batch()?
                && header.base_offset < self.end
            {
                if header.last_offset() >= self.log_start {
                    found = visit(&header, &mut || Ok(Bytes::copy_from_slice(verifier.bytes())))?;
                }
            }
            verifier.finish().map(|_| found)
        };
        walk().map_err(|cause| of_disk(view, cause))
    }

    /// The first visible record of a batch whose timestamp is right.
    fn find_record(
        &self,
        header: &BatchHeader,
        bytes: &Bytes,
        mut is_right: impl FnMut(Timestamp) -> bool,
    ) -> io::Result<Option<TimestampOffset>> {
        let invalid = |error: &dyn std::fmt::Display| {
            io::Error::new(io::ErrorKind::InvalidData, error.to_string())
        };
        let epoch = header.partition_leader_epoch;
        let leader_epoch = (epoch.0 >= 0).then_some(LeaderEpoch(epoch.0));
        let records =
            batch::records(bytes, DECOMPRESSED_BYTES_MAX).map_err(|error| invalid(&error))?;
        for record in records {
            let record = record.map_err(|error| invalid(&error))?;
            let timestamp = match header.attributes.timestamp_type() {
                TimestampType::CreateTime => record.timestamp,
                TimestampType::LogAppendTime => header.max_timestamp,
            };
            let visible = record.offset >= self.log_start && record.offset < self.end;
            if visible && is_right(timestamp) {
                let offset = record.offset;
                return Ok(Some(TimestampOffset { timestamp, offset, leader_epoch }));
            }
        }
        Ok(None)
    }
}

fn of_disk(view: &View, cause: io::Error) -> ReadError {
    let path = view.files.path(LOG_SUFFIX);
    let cause = view.files.explain(cause);
    let is_damage = view.files.tracker.is_some() && Damage::of(&cause).is_some();
    if cause.kind() == io::ErrorKind::InvalidData && !is_damage {
        return ReadError::Corrupt(format!("{}: {cause}", path.display()));
    }
    ReadError::Directory(failed("search of", &path, cause))
}
