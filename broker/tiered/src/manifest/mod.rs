//! The `.rsm-manifest` object: how the other two objects of a segment are laid out.
//!
//! Kelda uploads segments unchanged. The plugin can also compress them, and Kelda reads those.

mod chunks;
mod json;

use std::ops::Range;

use bytes::Bytes;
use protocol_compat::batch::crc32c;

use self::chunks::Chunks;
use crate::{Error, Indexes, Segment, State, TopicIdPartition};

/// The manifest of a remote segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    chunks: Chunks,
    /// The positions of the parts of `.indexes`, in the order of [`Indexes::parts`].
    indexes: [Range<u64>; 5],
    /// Only Kelda writes a checksum of `.indexes`.
    indexes_crc: Option<u32>,
    segment: Option<(TopicIdPartition, Segment)>,
}

impl Manifest {
    /// The manifest of an uncompressed upload. The plugin will read it in pieces of `chunk_size`.
    #[must_use]
    pub fn new(
        partition: &TopicIdPartition,
        segment: &Segment,
        indexes: &Indexes,
        chunk_size: u32,
    ) -> Self {
        let mut end = 0;
        let ranges = indexes.parts().map(|part| {
            let start = end;
            end += part.len() as u64;
            start..end
        });
        let segment = Segment {
            state: State::CopyFinished,
            txn_index_empty: indexes.transaction.is_empty(),
            custom_metadata: None,
            ..segment.clone()
        };
        Self {
            chunks: Chunks::plain(segment.size, chunk_size),
            indexes: ranges,
            indexes_crc: Some(crc32c(&indexes.join())),
            segment: Some((partition.clone(), segment)),
        }
    }

    /// Parses the object.
    ///
    /// # Errors
    /// The manifest is malformed, has an unknown version, or describes an encrypted segment.
    pub fn parse(object: &[u8]) -> Result<Self, Error> {
        json::parse(object)
    }

    /// The content of the object.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        json::encode(self).into()
    }

    /// The metadata that the manifest repeats, in state `CopyFinished`. A restore starts from it.
    #[must_use]
    pub fn segment(&self) -> Option<(&TopicIdPartition, &Segment)> {
        self.segment.as_ref().map(|(partition, segment)| (partition, segment))
    }

    /// Whether the `.log` object is compressed.
    #[must_use]
    pub fn is_compressed(&self) -> bool {
        self.chunks.is_compressed()
    }

    /// The size of the segment file.
    #[must_use]
    pub fn segment_size(&self) -> u64 {
        self.chunks.file_size.into()
    }

    /// The size of the `.log` object, which differs from the segment's if it is compressed.
    #[must_use]
    pub fn object_size(&self) -> u64 {
        self.chunks.object_size()
    }

    /// The size of the `.indexes` object.
    #[must_use]
    pub fn indexes_size(&self) -> u64 {
        self.indexes.iter().map(|range| range.end).max().unwrap_or(0)
    }

    /// The bytes of the `.log` object that hold these bytes of the segment. A range that extends
    /// beyond the segment is shortened.
    #[must_use]
    pub fn object_range(&self, range: Range<u64>) -> Range<u64> {
        self.chunks.object_range(range)
    }

    /// Returns `range` of the segment, given the bytes of [`Self::object_range`] for that range.
    /// A compressed segment costs CPU time here; otherwise `stored` is returned as it is.
    ///
    /// # Errors
    /// `stored` has the wrong length, or a chunk does not decompress to its size.
    pub fn decompress(&self, range: Range<u64>, stored: Bytes) -> Result<Bytes, Error> {
        self.chunks.decompress(range, stored)
    }

    /// Splits the `.indexes` object without copying it.
    ///
    /// # Errors
    /// The object has the wrong size or checksum.
    pub fn split(&self, object: &Bytes) -> Result<Indexes, Error> {
        let (size, expected) = (object.len() as u64, self.indexes_size());
        if size != expected {
            return Err(Error::new(format!("the indexes have {size} bytes instead of {expected}")));
        }
        if self.indexes_crc.is_some_and(|crc| crc != crc32c(object)) {
            return Err(Error::new("the checksum of the indexes does not match the manifest"));
        }
        let [offset, time, producer_snapshot, leader_epochs, transaction] =
            self.indexes.clone().map(|it| object.slice(it.start as usize..it.end as usize));
        Ok(Indexes { offset, time, producer_snapshot, leader_epochs, transaction })
    }
}
