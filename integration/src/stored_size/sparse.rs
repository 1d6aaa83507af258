//! Writes a log of any size in Kafka's format, as sparse files: a GiB takes about 30 KB of disk.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result};
use crc32c::{crc32c, crc32c_combine};

use crate::wire::batch::now_ms;

const GIB: u32 = 1 << 30;
const DAY_MS: i64 = 86_400_000;
/// Slightly more than `index.interval.bytes`, so that each batch has an index entry.
const BATCH_BYTES: u32 = 4200;
/// The batches of a sealed segment, of which the last may fill it.
const SEALED_BATCHES: i64 = 4;
/// The files of a log directory that describe its logs in Kelda's own formats.
const OWN_CHECKPOINTS: [&str; 3] =
    [".kelda_checkpoint", ".kelda_durable_offsets", "kelda-journals"];

/// A log as a clean stop of Apache Kafka leaves it. Each batch has one record, without a producer.
///
/// In order, it has a small segment that is ten days old, `gib` segments of 1 GiB, two small sealed
/// segments and the active one. These are three days old.
#[derive(Clone, Copy, Debug)]
pub struct SparseLog {
    gib: i64,
    active_batches: i64,
    start_ms: i64,
    /// The CRC of the zeros in the batch that fills a segment.
    zeros_crc: u32,
}

fn varint(value: u32) -> Vec<u8> {
    let (mut rest, mut bytes) = (u64::from(value) * 2, Vec::new());
    while rest > 127 {
        bytes.push(rest.to_le_bytes()[0] | 128);
        rest >>= 7;
    }
    bytes.push(rest.to_le_bytes()[0]);
    bytes
}

/// The CRC of so many zeros.
fn zeros_crc(count: u32) -> u32 {
    if count == 0 {
        return 0;
    }
    let half = zeros_crc(count / 2);
    crc32c::crc32c_append(
        crc32c_combine(half, half, count as usize / 2),
        &[0][..count as usize % 2],
    )
}

/// The start of a record that fills a batch of `size` bytes. The rest of the record is zeros.
fn record_start(size: u32) -> Vec<u8> {
    let lengths = u32::try_from(varint(size).len()).unwrap_or(0);
    let length = size - 61 - lengths;
    [varint(length), vec![0, 0, 0, 2, b'k'], varint(length - 5 - lengths - 1)].concat()
}

fn zeros_in(size: u32) -> u32 {
    size - 61 - u32::try_from(record_start(size).len()).unwrap_or(0)
}

impl SparseLog {
    const FILLER_BYTES: u32 = GIB - 3 * BATCH_BYTES;

    /// A log of about `gib` GiB whose active segment has so many batches of 4 KiB.
    #[must_use]
    pub fn new(gib: i64, active_batches: i64) -> Self {
        let (start_ms, zeros_crc) =
            (now_ms() - 3 * DAY_MS, zeros_crc(zeros_in(Self::FILLER_BYTES)));
        Self { gib, active_batches, start_ms, zeros_crc }
    }

    /// The number of the active segment.
    #[must_use]
    pub fn active(&self) -> i64 {
        self.gib + 3
    }

    /// The base offset of a segment.
    #[must_use]
    pub fn base(&self, segment: i64) -> i64 {
        segment * SEALED_BATCHES
    }

    /// The log end offset.
    #[must_use]
    pub fn end(&self) -> i64 {
        self.base(self.active()) + self.active_batches
    }

    pub(super) fn timestamp(&self, offset: i64) -> i64 {
        self.start_ms + offset - if offset < SEALED_BATCHES { 7 * DAY_MS } else { 0 }
    }

    pub(super) fn path(&self, directory: &Path, segment: i64, extension: &str) -> PathBuf {
        directory.join(format!("{:020}.{extension}", self.base(segment)))
    }

    /// A batch without its final zeros.
    fn batch(&self, offset: i64, size: u32) -> Vec<u8> {
        let time = self.timestamp(offset).to_be_bytes();
        let covered =
            [&[0; 6], &time[..], &time, &[0xff; 14], &[0, 0, 0, 1], &record_start(size)].concat();
        let zeros = zeros_in(size) as usize;
        let crc = match size {
            Self::FILLER_BYTES => crc32c_combine(crc32c(&covered), self.zeros_crc, zeros),
            _ => crc32c::crc32c_append(crc32c(&covered), &vec![0; zeros]),
        };
        let (offset, length) = (offset.to_be_bytes(), (size - 12).to_be_bytes());
        [&offset[..], &length, &[0, 0, 0, 0, 2], &crc.to_be_bytes(), &covered].concat()
    }

    fn write_segment(&self, directory: &Path, segment: i64) -> Result<()> {
        let base = self.base(segment);
        let count = if segment == self.active() { self.active_batches } else { SEALED_BATCHES };
        let (mut records, mut index, mut time_index) = (Vec::new(), Vec::new(), Vec::new());
        let mut position = 0_u32;
        for relative in 0..u32::try_from(count)? {
            let offset = base + i64::from(relative);
            let fills = (1..=self.gib).contains(&segment) && offset + 1 == base + count;
            let size = if fills { Self::FILLER_BYTES } else { BATCH_BYTES };
            records.resize(position as usize, 0);
            records.extend(self.batch(offset, size));
            if relative > 0 {
                index.extend([relative.to_be_bytes(), position.to_be_bytes()].concat());
                time_index.extend(self.timestamp(offset).to_be_bytes());
                time_index.extend(relative.to_be_bytes());
            }
            position += size;
        }
        let file = File::create(self.path(directory, segment, "log"))?;
        file.write_all_at(&records, 0)?;
        file.set_len(position.into())?;
        let written = Duration::from_millis(self.timestamp(base).cast_unsigned());
        file.set_modified(UNIX_EPOCH + written)?;
        fs::write(self.path(directory, segment, "index"), index)?;
        fs::write(self.path(directory, segment, "timeindex"), time_index)?;
        let no_producers = [&[0, 1][..], &crc32c(&[0; 4]).to_be_bytes(), &[0; 4]].concat();
        Ok(fs::write(directory.join(format!("{:020}.snapshot", base + count)), no_producers)?)
    }

    /// Replaces the partitions of a topic in the log directory of a stopped broker. The whole log
    /// counts as compacted.
    ///
    /// # Errors
    /// The files cannot be written.
    pub fn install(&self, data: &Path, topic: &str, partitions: i32) -> Result<()> {
        for index in 0..partitions {
            let directory = data.join(format!("{topic}-{index}"));
            for entry in
                fs::read_dir(&directory).with_context(|| directory.display().to_string())?
            {
                let path = entry?.path();
                if !path.ends_with("partition.metadata") {
                    fs::remove_file(path)?;
                }
            }
            fs::write(directory.join("leader-epoch-checkpoint"), "0\n1\n0 0\n")?;
            (0..=self.active()).try_for_each(|segment| self.write_segment(&directory, segment))?;
        }
        for path in OWN_CHECKPOINTS.map(|name| data.join(name)).iter().filter(|it| it.exists()) {
            fs::remove_file(path)?;
        }
        let (end, clean_end) = (self.end(), self.base(self.active()));
        for (name, offset) in
            [("recovery-point", end), ("replication", end), ("cleaner", clean_end)]
        {
            let path = data.join(format!("{name}-offset-checkpoint"));
            let text = fs::read_to_string(&path).unwrap_or_default();
            let others = text.lines().skip(2).filter(|line| line.split(' ').next() != Some(topic));
            let own = (0..partitions).map(|index| format!("{topic} {index} {offset}"));
            let lines = Vec::from_iter(others.map(str::to_owned).chain(own));
            fs::write(path, format!("0\n{}\n{}\n", lines.len(), lines.join("\n")))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::batch::read;

    #[test]
    fn the_batches_are_those_of_a_producer() {
        assert_eq!(zeros_crc(100_001), crc32c(&vec![0; 100_001]));
        let log = SparseLog::new(1, 1);
        let mut bytes = log.batch(7, BATCH_BYTES);
        bytes.resize(BATCH_BYTES as usize, 0);
        let (_, records) = read(&bytes);
        let brief =
            Vec::from_iter(records.iter().map(|it| (it.offset, it.timestamp, it.key.clone())));
        assert_eq!(brief, [(7, log.timestamp(7), Some(b"k".to_vec()))]);
    }
}
