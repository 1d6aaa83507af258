//! A catalog as bytes, so that a broker does not replay the whole metadata topic at each start.
//!
//! The format is a CRC-32C of the rest, a version byte, the partition, the deleted end, a count, and
//! the segments in the encoding of their metadata records.

use protocol_compat::batch::crc32c;
use protocol_compat::wire::{self, Reader};

use super::Catalog;
use crate::{Error, TopicIdPartition, record};

const VERSION: i8 = 0;

impl Catalog {
    /// The snapshot, of about 80 bytes for each segment.
    #[must_use]
    pub fn to_snapshot(&self) -> Vec<u8> {
        self.to_parts(usize::MAX).next().unwrap_or_default()
    }

    /// At least one snapshot of up to `size` segments each, so that a large catalog can be saved
    /// and loaded in little memory.
    pub fn to_parts(&self, size: usize) -> impl Iterator<Item = Vec<u8>> {
        let mut segments = self.finished().chain(self.unfinished().cloned());
        let (total, size) = (self.count() + self.unfinished.len(), size.max(1));
        (0..total.max(1)).step_by(size).map(move |done| {
            let body = wire::encode(0, true, |out| {
                out.put(&VERSION)?;
                record::write_partition(out, &self.partition)?;
                out.put(&self.deleted_end.0)?;
                out.put(&(size.min(total - done) as i64))?;
                segments.by_ref().take(size).try_for_each(|it| record::write_segment(out, &it))
            });
            [&crc32c(&body).to_be_bytes(), &body[..]].concat()
        })
    }

    /// Loads a snapshot.
    ///
    /// # Errors
    /// The snapshot is damaged or has an unknown version. The metadata topic can rebuild it.
    pub fn from_snapshot(snapshot: &[u8]) -> Result<Self, Error> {
        Self::from_part(snapshot, |_| None)
    }

    /// Adds a part to the catalog of its partition's earlier parts, which `earlier` hands over.
    ///
    /// # Errors
    /// As [`Self::from_snapshot`].
    pub fn from_part(
        snapshot: &[u8],
        earlier: impl FnOnce(&TopicIdPartition) -> Option<Self>,
    ) -> Result<Self, Error> {
        let (_, body) = snapshot
            .split_first_chunk()
            .filter(|(crc, body)| u32::from_be_bytes(**crc) == crc32c(body))
            .ok_or_else(|| Error::new("the checksum of the snapshot does not match"))?;
        let input = &mut Reader::new(body, 0, true);
        let version: i8 = input.get("version")?;
        if version != VERSION {
            return Err(Error::new(format!("unsupported snapshot version {version}")));
        }
        let partition = record::read_partition(input)?;
        let mut catalog = earlier(&partition).unwrap_or_else(|| Self::new(partition));
        catalog.deleted_end.0 = input.get("deleted end")?;
        for _ in 0..input.get::<i64>("count")? {
            catalog.insert(record::read_segment(input)?);
        }
        input.end()?;
        Ok(catalog)
    }
}
