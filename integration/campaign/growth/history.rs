//! Writes a partition's old segments as files, which is much faster than producing them.

use std::fs;
use std::path::Path;

use anyhow::Result;
use integration::wire::batch::{Batch, Record, now_ms};

/// Slightly more than `index.interval.bytes`, so that each batch has an index entry.
const INDEXED_VALUE_BYTES: usize = 4100;

/// A log of batches with one record each, a millisecond apart.
#[derive(Clone, Copy)]
pub(crate) struct History {
    segments: i32,
    batches_per_segment: i32,
    value_bytes: usize,
    first_timestamp: i64,
}

impl History {
    fn new(segments: i32, batches_per_segment: i32, value_bytes: usize) -> Self {
        Self { segments, batches_per_segment, value_bytes, first_timestamp: now_ms() - 3_600_000 }
    }

    pub(crate) fn of_segments(segments: i32) -> Self {
        Self::new(segments, 1, 100)
    }

    /// A sealed and an active segment of about this size.
    pub(crate) fn of_segment_kib(kib: i32) -> Self {
        Self::new(2, (kib / 4).max(1), INDEXED_VALUE_BYTES)
    }

    pub(crate) fn records(self) -> i64 {
        i64::from(self.segments) * i64::from(self.batches_per_segment)
    }

    /// Offsets spread over the older half of the log, without end.
    pub(crate) fn old_offsets(self) -> impl Iterator<Item = i64> {
        (0..8).map(move |step| self.records() * step / 16).cycle()
    }

    pub(crate) fn timestamp(self, offset: i64) -> i64 {
        self.first_timestamp + offset
    }

    /// Replaces the log in a stopped broker's partition directory with files in Kafka's format.
    pub(crate) fn write(self, directory: &Path) -> Result<()> {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if !path.ends_with("partition.metadata") {
                fs::remove_file(path)?;
            }
        }
        fs::write(directory.join("leader-epoch-checkpoint"), "0\n1\n0 0\n")?;
        let mut batch = Batch::of(vec![Record::value(&"v".repeat(self.value_bytes))]);
        for segment in 0..self.segments {
            let base = i64::from(segment) * i64::from(self.batches_per_segment);
            let (mut log, mut index, mut time_index) = (Vec::new(), Vec::new(), Vec::new());
            for delta in 0..self.batches_per_segment {
                batch.base_offset = base + i64::from(delta);
                batch.records[0].timestamp = self.timestamp(batch.base_offset);
                if delta > 0 {
                    index.extend(delta.to_be_bytes());
                    index.extend(u32::try_from(log.len())?.to_be_bytes());
                }
                if delta > 0 || self.batches_per_segment == 1 {
                    time_index.extend(batch.records[0].timestamp.to_be_bytes());
                    time_index.extend(delta.to_be_bytes());
                }
                let mut bytes = batch.bytes();
                // The leader epoch, which the checksum does not cover.
                bytes[12..16].fill(0);
                log.extend(bytes);
            }
            for (suffix, bytes) in [("log", log), ("index", index), ("timeindex", time_index)] {
                fs::write(directory.join(format!("{base:020}.{suffix}")), bytes)?;
            }
        }
        Ok(())
    }
}
