//! Searches by timestamp, which read segments: a [`LookupJob`] is made on the core and run on a pool thread.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::batch::{self, BatchHeader, TimestampType};
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};

use super::jobs::failed;
use super::log::Log;
use super::reindex::IndexKind;
use super::segment::{Segment, SegmentFiles};
use super::verify::{Extent, Verifier};
use super::{Damage, Lookup, ReadError, TimestampOffset};
use crate::format::names::LOG_SUFFIX;
use crate::format::{offset_index, time_index};

/// Most bytes that a batch may decompress to when it is searched.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// Bytes read at a time. The index usually points close to the record.
const WINDOW_BYTES: usize = 32 << 10;

/// A segment as it was when the job was made.
#[derive(Debug)]
struct View {
    files: Arc<SegmentFiles>,
    base: Offset,
    extent: Extent,
    max_timestamp: Option<(Timestamp, Offset)>,
    /// Where to begin, when the indexes are in memory.
    start: Option<u32>,
}

/// A [`Lookup`] over a view of the log that stays right while the log goes on.
#[derive(Debug)]
pub struct LookupJob {
    lookup: Lookup,
    log_start: Offset,
    end: Offset,
    /// Segments that may hold the record, in the order of the search.
    views: Vec<View>,
    /// Whether the files hold all that the views describe.
    written: Result<(), super::DirectoryFailed>,
}

impl Log {
    /// A search for a record by timestamp below `end`; earliest and latest need none, they are positions.
    #[must_use]
    pub fn lookup(&self, lookup: Lookup, end: Offset) -> LookupJob {
        let end = end.min(self.written);
        let holds = |segment: &&Segment| {
            segment.base < end && segment.end > self.log_start && segment.written > 0
        };
        let mut views: Vec<View> = self
            .segments
            .iter()
            .filter(holds)
            .filter(|segment| match (lookup, segment.max_timestamp) {
                (Lookup::AtLeast(target), Some((max, _))) => max >= target,
                (Lookup::MaxTimestamp, Some(_)) => true,
                (_, None) => false,
            })
            .map(|segment| View::of(segment, lookup, self.written))
            .collect();
        if lookup == Lookup::MaxTimestamp {
            // The largest first, of equal ones the oldest: mostly the first segment answers.
            views.sort_by_key(|view| {
                (std::cmp::Reverse(view.max_timestamp.map(|(max, _)| max)), view.base)
            });
        }
        LookupJob { lookup, log_start: self.log_start, end, views, written: self.write_buffered() }
    }
}

impl View {
    fn of(segment: &Segment, lookup: Lookup, log_end: Offset) -> Self {
        let start = segment.memory().map(|index| {
            let relative = match lookup {
                Lookup::AtLeast(target) => {
                    let after = index.times.partition_point(|entry| entry.timestamp < target);
                    after.checked_sub(1).map_or(0, |at| index.times[at].relative_offset)
                }
                Lookup::MaxTimestamp => {
                    segment.max_timestamp.map_or(0, |(_, offset)| segment.relative(offset))
                }
            };
            index.floor(relative).map_or(0, |point| point.position)
        });
        Self {
            files: segment.files.clone(),
            base: segment.base,
            extent: segment.extent(log_end),
            max_timestamp: segment.max_timestamp,
            start,
        }
    }

    /// Where to begin, from the index files: a wrong answer of theirs costs time, not truth, as 0 is right always.
    fn start_from_files(&self, lookup: Lookup) -> io::Result<u32> {
        let read = |kind| self.files.read_index(kind);
        let relative = match lookup {
            Lookup::AtLeast(target) => {
                let times = time_index::parse_rising(&read(IndexKind::Time)?);
                let after = times.partition_point(|entry| entry.timestamp < target);
                after.checked_sub(1).map_or(0, |at| times[at].relative_offset)
            }
            Lookup::MaxTimestamp => self
                .max_timestamp
                .map_or(0, |(_, offset)| u32::try_from(offset.0 - self.base.0).unwrap_or(0)),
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
        self.written.clone().map_err(ReadError::Directory)?;
        let mut best: Option<TimestampOffset> = None;
        for view in &self.views {
            if let (Some(best), Some((max, _))) = (&best, view.max_timestamp)
                && max <= best.timestamp
            {
                break;
            }
            match self.lookup {
                Lookup::AtLeast(target) => {
                    let found = self.first(view, target)?;
                    if found.is_some() {
                        return Ok(found);
                    }
                }
                Lookup::MaxTimestamp => {
                    let found = self.largest(view)?;
                    if let Some(found) = found
                        && best.is_none_or(|best| found.timestamp > best.timestamp)
                    {
                        best = Some(found);
                    }
                }
            }
        }
        Ok(best)
    }

    /// The first record of a segment that is not older than `target`.
    fn first(&self, view: &View, target: Timestamp) -> Result<Option<TimestampOffset>, ReadError> {
        let start = match view.start {
            Some(start) => start,
            None => view.start_from_files(self.lookup).map_err(|cause| of_disk(view, cause))?,
        };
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
            let start = match view.start {
                Some(start) => start,
                None => view.start_from_files(self.lookup).map_err(|cause| of_disk(view, cause))?,
            };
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
            let file = view.files.open_log()?;
            let mut verifier = Verifier::new(&*file, &view.files, view.extent, u64::from(start))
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
