//! A catalog as bytes, so that a broker does not replay the whole metadata topic at each start.
//!
//! The format is a CRC-32C of the rest, a version byte, the partition, the deleted end, a count, and
//! the segments in the encoding of their metadata records.

use protocol_compat::batch::crc32c;
use protocol_compat::wire::{self, Reader};

use super::Catalog;
use crate::{Error, record};

const VERSION: i8 = 0;

impl Catalog {
    /// The snapshot, of about 80 bytes for each segment.
    #[must_use]
    pub fn to_snapshot(&self) -> Vec<u8> {
        let body = wire::encode(0, true, |out| {
            out.put(&VERSION)?;
            record::write_partition(out, &self.partition)?;
            out.put(&self.deleted_end.0)?;
            out.put(&((self.count() + self.unfinished.len()) as i64))?;
            let mut segments = self.finished().chain(self.unfinished().cloned());
            segments.try_for_each(|segment| record::write_segment(out, &segment))
        });
        [&crc32c(&body).to_be_bytes(), &body[..]].concat()
    }

    /// Divides the catalog into at least one part of up to `size` segments, so that a large one
    /// can be saved and loaded in little memory.
    pub fn parts(&self, size: usize) -> impl Iterator<Item = Self> {
        let mut segments = self.finished().chain(self.unfinished().cloned());
        (0..=(self.count() + self.unfinished.len()) / size).map(move |_| {
            let mut part = Self::new(self.partition.clone());
            part.deleted_end = self.deleted_end;
            segments.by_ref().take(size).for_each(|segment| part.place(segment));
            part
        })
    }

    /// Adds the segments of a later part.
    pub fn join(&mut self, part: &Self) {
        for segment in part.finished().chain(part.unfinished().cloned()) {
            self.insert(segment);
        }
    }

    /// Loads a snapshot.
    ///
    /// # Errors
    /// The snapshot is damaged or has an unknown version. The metadata topic can rebuild it.
    pub fn from_snapshot(snapshot: &[u8]) -> Result<Self, Error> {
        let (_, body) = snapshot
            .split_first_chunk()
            .filter(|(crc, body)| u32::from_be_bytes(**crc) == crc32c(body))
            .ok_or_else(|| Error::new("the checksum of the snapshot does not match"))?;
        let input = &mut Reader::new(body, 0, true);
        let version: i8 = input.get("version")?;
        if version != VERSION {
            return Err(Error::new(format!("unsupported snapshot version {version}")));
        }
        let mut catalog = Self::new(record::read_partition(input)?);
        catalog.deleted_end.0 = input.get("deleted end")?;
        for _ in 0..input.get::<i64>("count")? {
            catalog.insert(record::read_segment(input)?);
        }
        input.end()?;
        Ok(catalog)
    }
}
