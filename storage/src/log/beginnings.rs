//! Where one may begin to read a log, as clients from before timestamps ask (ListOffsets version 0).

use std::io;
use std::sync::Arc;

use protocol_compat::ids::{Offset, Timestamp};

use super::files::SegmentFiles;
use super::log::Log;
use crate::format::names::LOG_SUFFIX;

/// The first offset of a segment, or the end of the log.
#[derive(Clone, Debug)]
pub struct Beginning {
    /// The offset.
    pub offset: Offset,
    /// None for the end.
    segment: Option<Arc<SegmentFiles>>,
}

impl Beginning {
    /// Whether the segment was last written by then. Blocks: for a pool thread.
    ///
    /// # Errors
    /// What the disk reports; `NotFound` when retention has taken the segment meanwhile.
    pub fn is_written_by(&self, time: Timestamp, now: Timestamp) -> io::Result<bool> {
        match &self.segment {
            Some(files) => Ok(files.fs.modified(&files.path(LOG_SUFFIX))? <= time),
            None => Ok(now <= time),
        }
    }
}

impl Log {
    /// The end of the log, unless its last segment is empty, and where its segments begin: the newest first.
    #[must_use]
    pub fn beginnings(&self) -> Vec<Beginning> {
        let has_end = self.segments.last().is_some_and(|segment| segment.written > 0);
        let end = has_end.then_some(Beginning { offset: self.written, segment: None });
        let segments = self.segments.iter().rev().map(|segment| Beginning {
            offset: segment.base.max(self.local_log_start_offset()),
            segment: Some(Arc::clone(&segment.files)),
        });
        let remote = self.starts.current().remote.map(|offset| Beginning {
            offset,
            segment: self.segments.first().map(|segment| Arc::clone(&segment.files)),
        });
        end.into_iter().chain(segments).chain(remote).collect()
    }
}
