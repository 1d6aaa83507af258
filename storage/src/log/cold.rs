//! What a read needs from the disk before the log can serve it.

use std::io;
use std::sync::Arc;

use super::files::SegmentFiles;
use super::index_search::Search;
use super::verify::Extent;
use crate::disk::FileRef;

/// What must come into memory before a read can be answered.
#[derive(Debug)]
pub enum Cold {
    /// Bytes of an open file.
    Range {
        /// The file.
        file: FileRef,
        /// First byte.
        pos: u64,
        /// Bytes.
        len: u32,
    },
    /// A file that has to be opened first.
    Open(ColdFile),
}

/// A file to be opened on a pool thread.
#[derive(Debug)]
pub struct ColdFile {
    pub(super) files: Arc<SegmentFiles>,
    pub(super) what: ColdPart,
}

/// Which file of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ColdPart {
    Log,
    Index,
    Aborted,
    /// The part of the offset index that leads to an offset.
    Span(Search),
    /// Batches that must be verified before they are served.
    Batches {
        extent: Extent,
        from: u64,
        upto: u64,
    },
}

impl Cold {
    /// Opens or reads what is missing. Blocks: for a pool thread. The read must then be asked again.
    ///
    /// # Errors
    /// What the disk reports, or damage: see [`super::Log::read_failure`].
    pub fn warm(self) -> io::Result<()> {
        match self {
            Self::Range { file, mut pos, len } => {
                let end = pos + u64::from(len);
                let mut buffer = vec![0; (len as usize).min(1 << 18)];
                while pos < end {
                    let want = usize::try_from(end - pos).unwrap_or(usize::MAX).min(buffer.len());
                    match file.read_at(&mut buffer[..want], pos)? {
                        0 => break,
                        count => pos += count as u64,
                    }
                }
                Ok(())
            }
            Self::Open(ColdFile { files, what }) => match what {
                ColdPart::Log => files.open_log().map(drop),
                ColdPart::Index => files.open_index().map(drop),
                ColdPart::Span(search) => files.search(search),
                ColdPart::Aborted => files.read_aborted().map(drop),
                ColdPart::Batches { extent, from, upto } => files.verify(extent, from..upto),
            }
            .map_err(|error| files.explain(error)),
        }
    }
}
