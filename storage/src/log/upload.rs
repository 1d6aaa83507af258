//! A sealed segment with everything that its copy in remote storage needs.

mod reader;

use std::io;
use std::sync::Arc;

use protocol_compat::ids::{Offset, Timestamp};

pub use self::reader::SegmentReader;
use super::files::{IndexKind, SegmentFiles};
use super::log::Log;
use super::verify::Extent;
use crate::disk::FileRef;
use crate::format::epoch_checkpoint::EpochEntry;
use crate::format::names::{self, SNAPSHOT_SUFFIX};
use crate::format::producer_snapshot;
use crate::small_files;

/// A segment that is complete and durable, and has no record of an undecided transaction.
#[derive(Clone, Debug)]
pub struct SealedSegment {
    files: Arc<SegmentFiles>,
    extent: Extent,
    max_timestamp: Timestamp,
    has_aborted: bool,
    epochs: Vec<EpochEntry>,
}

/// The contents of the files beside a sealed segment.
#[derive(Debug)]
pub struct SegmentIndexes {
    /// `.index`.
    pub offset: Vec<u8>,
    /// `.timeindex`.
    pub time: Vec<u8>,
    /// `.txnindex`; empty if no transaction was aborted in the segment.
    pub transaction: Vec<u8>,
    /// The `.snapshot` at the end of the segment; empty if it is lost.
    pub producer_snapshot: Vec<u8>,
}

impl Log {
    /// The first segment with offsets at or above `offset`, if it may be uploaded.
    #[must_use]
    pub fn sealed_segment(&self, offset: Offset) -> Option<SealedSegment> {
        let at = self.segments.partition_point(|segment| segment.end <= offset);
        let segment = self.segments.get(at).filter(|segment| segment.memory().is_none())?;
        if segment.end > self.last_stable_offset().min(self.flushed) || self.refusal().is_some() {
            return None;
        }
        let epochs = self.leader_epochs().iter().filter(|it| it.start_offset < segment.end);
        Some(SealedSegment {
            files: Arc::clone(&segment.files),
            extent: segment.extent(segment.end),
            max_timestamp: segment.newest(),
            has_aborted: segment.has_aborted_file(),
            epochs: epochs.copied().collect(),
        })
    }
}

impl SealedSegment {
    /// The offset in its name.
    #[must_use]
    pub fn base_offset(&self) -> Offset {
        self.extent.base
    }

    /// The base offset of the next segment.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.extent.end
    }

    /// The bytes of its batches. The file may be longer.
    #[must_use]
    pub fn size_bytes(&self) -> u32 {
        self.extent.size
    }

    /// The largest timestamp, or the time of the last write if no record has one.
    #[must_use]
    pub fn max_timestamp(&self) -> Timestamp {
        self.max_timestamp
    }

    /// The log's epoch history, from the log start to the end of the segment.
    #[must_use]
    pub fn epochs(&self) -> &[EpochEntry] {
        &self.epochs
    }

    /// Whether retention or a truncation has removed the segment from its log. What was read from
    /// its files must then be discarded.
    #[must_use]
    pub fn is_obsolete(&self) -> bool {
        self.files.is_obsolete()
    }

    /// Opens the records. Blocks.
    ///
    /// # Errors
    /// As for [`super::Cold::warm`].
    pub fn open(&self) -> io::Result<FileRef> {
        self.files.open_log().map_err(|cause| self.files.explain(cause))
    }

    /// Reads the indexes, and rebuilds those that are damaged. Blocks.
    ///
    /// # Errors
    /// As for [`super::Cold::warm`].
    pub fn read_indexes(&self) -> io::Result<SegmentIndexes> {
        let read = |kind| self.files.read_index(kind).map_err(|cause| self.files.explain(cause));
        let (offset, time) = (read(IndexKind::Offset)?, read(IndexKind::Time)?);
        let has_aborted = self.has_aborted || self.files.rebuilt().is_some();
        Ok(SegmentIndexes {
            offset,
            time,
            transaction: if has_aborted { read(IndexKind::Transaction)? } else { Vec::new() },
            producer_snapshot: self.read_snapshot()?,
        })
    }

    /// A lost snapshot must not stop uploads until the disk is full.
    fn read_snapshot(&self) -> io::Result<Vec<u8>> {
        let path = self.files.dir.join(names::file_name(self.extent.end, SNAPSHOT_SUFFIX));
        let bytes = small_files::read_if_present(&*self.files.fs, &path)?;
        if self.is_obsolete() {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(bytes.filter(|bytes| producer_snapshot::parse(bytes).is_ok()).unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "the producer snapshot is missing or damaged: uploading the segment without it");
            Vec::new()
        }))
    }
}
