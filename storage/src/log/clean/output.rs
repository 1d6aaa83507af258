//! [`Output`]: the segment that a cleaning writes, beside those that it will replace.
//!
//! As long as the new segment equals the only one that it is made of, nothing is written: old segments in which no key has
//! changed cost reading alone.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{Offset, Timestamp};

use super::work::{Halt, Meter};
use crate::disk::{FileRef, FileSystem, OpenMode};
use crate::format::manifest::Checksum;
use crate::format::names::{
    self, CLEANED_SUFFIX, INDEX_SUFFIX, LOG_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX,
};
use crate::format::txn_index::AbortedTxn;
use crate::log::files::{SavedEntries, SegmentFiles};
use crate::log::segment::Segment;
use crate::small_files;

/// A segment being written.
#[derive(Debug)]
pub(super) struct Output {
    segment: Segment,
    index_interval_bytes: u32,
    /// The segment that it equals so far; `None` once it has a file of its own.
    same_as: Option<FileRef>,
    file: Option<FileRef>,
    written: u64,
    synced: u64,
    buffer: Vec<u8>,
    buffer_bytes: usize,
}

/// A complete segment in files with the suffix `.cleaned`, durable.
#[derive(Debug)]
pub(in crate::log) struct Cleaned {
    pub(in crate::log) segment: Segment,
    pub(in crate::log) entries: SavedEntries,
    pub(in crate::log) checksums: [Checksum; 3],
    /// The offset after the last tombstone or marker that expired in it.
    pub(in crate::log) removed_deletes_end: Option<Offset>,
}

fn path(files: &SegmentFiles, suffix: &str) -> PathBuf {
    files.dir.join(format!("{}{CLEANED_SUFFIX}", names::file_name(files.base, suffix)))
}

/// Removes what a cleaning that came to nothing has written.
pub(super) fn remove(files: &SegmentFiles) -> Result<(), Halt> {
    for suffix in [LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX] {
        let path = path(files, suffix);
        small_files::remove_if_present(&*files.fs, &path)
            .map_err(|cause| Halt::of("removal of", &path, cause))?;
    }
    Ok(())
}

impl Output {
    /// A segment in place of `first` and perhaps others, of which it is the `only` one then.
    pub(super) fn new(
        first: &SegmentFiles,
        only: Option<FileRef>,
        index_interval_bytes: u32,
        buffer_bytes: usize,
    ) -> Self {
        let files = first.sibling(first.base);
        Self {
            segment: Segment::new(files, Timestamp(0)),
            index_interval_bytes,
            same_as: only,
            file: None,
            written: 0,
            synced: 0,
            buffer: Vec::new(),
            buffer_bytes,
        }
    }

    fn fs(&self) -> &dyn FileSystem {
        &*self.segment.files.fs
    }

    /// Gives it a file, with what it has so far.
    fn begin(&mut self, meter: &mut Meter) -> Result<FileRef, Halt> {
        if let Some(file) = &self.file {
            return Ok(file.clone());
        }
        let path = path(&self.segment.files, LOG_SUFFIX);
        let file = self
            .fs()
            .open(&path, OpenMode::Truncate)
            .map_err(|cause| Halt::of("creation of", &path, cause))?;
        self.file = Some(file.clone());
        if let Some(source) = self.same_as.take() {
            let end = u64::from(self.segment.size);
            while self.written < end {
                let left = usize::try_from(end - self.written).unwrap_or(usize::MAX);
                let mut bytes = vec![0; left.min(self.buffer_bytes)];
                let count = source
                    .read_at(&mut bytes, self.written)
                    .map_err(|cause| Halt::of("reading for", &path, cause))?;
                if count < bytes.len() {
                    return Err(Halt::Uncleanable(format!("{} was truncated", path.display())));
                }
                self.write(&file, bytes, meter)?;
            }
        }
        Ok(file)
    }

    fn write(&mut self, file: &FileRef, bytes: Vec<u8>, meter: &mut Meter) -> Result<(), Halt> {
        let size = bytes.len() as u64;
        meter.reserve(size)?;
        file.write_all_at(&[Bytes::from(bytes)], self.written).map_err(|cause| {
            Halt::of("writing of", &path(&self.segment.files, LOG_SUFFIX), cause)
        })?;
        self.written += size;
        if meter.is_sync_due(self.written - self.synced) {
            let path = path(&self.segment.files, LOG_SUFFIX);
            file.sync_data().map_err(|cause| Halt::of("sync of", &path, cause))?;
            self.synced = self.written;
        }
        meter.wrote(size)
    }

    /// A batch that stays as it is.
    pub(super) fn same(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        meter: &mut Meter,
    ) -> Result<(), Halt> {
        if self.same_as.is_none() {
            self.buffer.extend_from_slice(batch);
        }
        self.add(header, meter)
    }

    /// Where the next batch may be put, to be told by [`Output::new_batch`].
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// The end of the buffer from `start` on is a batch that is new.
    pub(super) fn new_batch(&mut self, start: usize, meter: &mut Meter) -> Result<(), Halt> {
        let header = BatchHeader::parse(self.buffer.get(start..).unwrap_or(&[]))
            .map_err(|error| Halt::Uncleanable(error.to_string()))?;
        self.begin(meter)?;
        self.add(&header, meter)
    }

    /// A batch went.
    pub(super) fn gone(&mut self, meter: &mut Meter) -> Result<(), Halt> {
        if self.same_as.is_some() {
            self.begin(meter)?;
        }
        Ok(())
    }

    fn add(&mut self, header: &BatchHeader, meter: &mut Meter) -> Result<(), Halt> {
        let reach = header.last_offset().0 - self.segment.base.0;
        if reach > i64::from(i32::MAX) {
            return Err(Halt::Uncleanable(format!(
                "offset {} overflows the index",
                header.last_offset()
            )));
        }
        self.segment.add(header, self.index_interval_bytes);
        if self.buffer.len() >= self.buffer_bytes {
            let file = self.begin(meter)?;
            let bytes = std::mem::take(&mut self.buffer);
            self.buffer = Vec::with_capacity(bytes.len());
            self.write(&file, bytes, meter)?;
        }
        Ok(())
    }

    /// Completes the segment and makes it durable; `None` when it equals what it was made of.
    pub(super) fn finish(
        mut self,
        aborted: Vec<AbortedTxn>,
        meter: &mut Meter,
    ) -> Result<Option<Cleaned>, Halt> {
        if self.same_as.is_some() {
            return Ok(None);
        }
        let log = self.begin(meter)?;
        let rest = std::mem::take(&mut self.buffer);
        self.write(&log, rest, meter)?;
        self.segment.add_last_time();
        if let Some(index) = self.segment.memory_mut() {
            index.aborted = aborted;
        }
        let index = self.segment.memory().map(|index| (index.counts(), index));
        let (entries, index) = index.expect("a segment that was just written has its index");
        let bytes = index.bytes(SavedEntries::default(), entries);
        let checksums = [&bytes.points, &bytes.times, &bytes.aborted].map(|it| Checksum::of(it));
        let files = Arc::clone(&self.segment.files);
        meter.reserve((bytes.points.len() + bytes.times.len() + bytes.aborted.len()) as u64)?;
        log.sync_data().map_err(|cause| Halt::of("sync of", &path(&files, LOG_SUFFIX), cause))?;
        for (suffix, bytes, is_there) in [
            (INDEX_SUFFIX, bytes.points, true),
            (TIME_INDEX_SUFFIX, bytes.times, true),
            (TXN_INDEX_SUFFIX, bytes.aborted, entries.aborted > 0),
        ] {
            if is_there {
                let path = path(&files, suffix);
                small_files::write_new(&*files.fs, &path, bytes)
                    .map_err(|cause| Halt::of("writing of", &path, cause))?;
            }
        }
        files.fs.sync_dir(&files.dir).map_err(|cause| Halt::of("sync of", &files.dir, cause))?;
        files.set_log(log);
        self.segment.written = self.segment.size;
        self.segment.created = true;
        Ok(Some(Cleaned { segment: self.segment, entries, checksums, removed_deletes_end: None }))
    }
}
