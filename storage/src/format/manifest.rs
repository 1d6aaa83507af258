//! A partition's manifest: a checksummed record of what its directory must contain.
//!
//! Kafka's formats have no checksums outside record batches and producer snapshots, and no list of
//! segments. Where a manifest exists it overrides `partition.metadata`, `leader-epoch-checkpoint`
//! and the offset checkpoints, which Kelda still writes for Kafka.
//!
//! The first line is a complete manifest. Each later line adds or extends one segment's entry and
//! raises the offsets. No line withdraws anything, so a reader may stop after any line: a torn or
//! damaged line only makes recovery scan more, and so does a release that reads only the first.
//!
//! The exception is a line that starts a leader epoch. It is not synced, and only has to outlive
//! the process: the file is replaced before a batch of that epoch counts as flushed, and until then
//! the journal holds the epoch's durable batches.

use std::collections::BTreeMap;

use protocol_compat::batch::crc32c_append;
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp, TopicId};

use super::checked_line::{self, Fields};
use super::epoch_checkpoint::EpochEntry;

const VERSION: u32 = 0;
/// Starts a later line. It is no version, so no release takes such a line for a first one.
const ADDITION: &str = "segment";
const EPOCH: &str = "epoch";

/// Length and CRC-32C of an index file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Checksum {
    pub(crate) len: u64,
    /// `None` for a file that another program wrote and the scrubber has not verified yet.
    pub(crate) crc: Option<u32>,
}

impl Checksum {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self { len: 0, crc: Some(0) }.extended(bytes)
    }

    /// The checksum after `bytes` were appended.
    pub(crate) fn extended(self, bytes: &[u8]) -> Self {
        let crc = self.crc.map(|before| crc32c_append(before, bytes));
        Self { len: self.len + bytes.len() as u64, crc }
    }

    /// The checksum before `bytes` were appended, if it is known.
    pub(crate) fn without_suffix(self, bytes: &[u8]) -> Option<Self> {
        /// CRC-32C's polynomial, with its bits reversed.
        const POLYNOMIAL: u32 = 0x82f6_3b78;
        let unshift = |state: u32, _| match state >> 31 {
            0 => state << 1,
            _ => (state ^ POLYNOMIAL) << 1 | 1,
        };
        let undo = |state, byte: &u8| (0..8).fold(state, unshift) ^ u32::from(*byte);
        let crc = !bytes.iter().rev().fold(!self.crc?, undo);
        Some(Self { len: self.len.checked_sub(bytes.len() as u64)?, crc: Some(crc) })
    }

    pub(crate) fn matches(self, bytes: &[u8]) -> bool {
        self.len == bytes.len() as u64 && (self.crc.is_none() || self == Self::of(bytes))
    }
}

/// A sealed segment, or the checkpointed prefix of the active segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentEntry {
    pub(crate) end: Offset,
    pub(crate) size: u32,
    /// The largest timestamp and the last offset of its batch.
    pub(crate) max_timestamp: Option<(Timestamp, Offset)>,
    /// Of the offset index, the time index and the transaction index.
    pub(crate) indexes: [Checksum; 3],
}

impl SegmentEntry {
    fn encode(&self, base: Offset) -> String {
        let Self { end, size, max_timestamp, indexes } = self;
        let (timestamp, offset) = max_timestamp.unwrap_or((Timestamp(-1), Offset(0)));
        let mut text = format!(" {base} {end} {size} {timestamp} {offset}");
        for Checksum { len, crc } in indexes {
            text += &format!(" {len} {}", crc.map_or(-1, i64::from));
        }
        text
    }

    fn parse(fields: &mut Fields<'_>) -> Option<(Offset, Self)> {
        let (base, end, size) = (fields.offset()?, fields.offset()?, fields.take()?);
        let (timestamp, offset) = (Timestamp(fields.take()?), fields.offset()?);
        let mut checksum =
            || Some(Checksum { len: fields.take()?, crc: fields.take::<i64>()?.try_into().ok() });
        let indexes = [checksum()?, checksum()?, checksum()?];
        let max_timestamp = (timestamp.0 >= 0).then_some((timestamp, offset));
        Some((base, Self { end, size, max_timestamp, indexes }))
    }
}

/// What the batch header fields outside the CRC must be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HeaderRules {
    /// Offsets from here on are contiguous. Compaction may have removed lower ones.
    pub(crate) contiguous_from: Offset,
    /// Batches from here on have the leader epoch that `epochs` gives.
    pub(crate) epochs_from: Offset,
    pub(crate) epochs: Vec<EpochEntry>,
}

impl Default for HeaderRules {
    /// The rules for a log of unknown history: any gap and any epoch are valid.
    fn default() -> Self {
        let never = Offset(i64::MAX);
        Self { contiguous_from: never, epochs_from: never, epochs: Vec::new() }
    }
}

/// The offsets of a log that only a truncation lowers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Offsets {
    pub(crate) log_start: Offset,
    pub(crate) flushed: Offset,
    pub(crate) high_watermark: Offset,
    /// 0 if the log was never compacted.
    pub(crate) first_dirty: Offset,
}

impl Offsets {
    pub(crate) fn to_array(self) -> [i64; 4] {
        [self.log_start.0, self.flushed.0, self.high_watermark.0, self.first_dirty.0]
    }

    pub(crate) fn from_array(offsets: [i64; 4]) -> Self {
        let [log_start, flushed, high_watermark, first_dirty] = offsets.map(Offset);
        Self { log_start, flushed, high_watermark, first_dirty }
    }

    /// The higher value of each offset.
    pub(crate) fn merged(self, other: Self) -> Self {
        let (own, other) = (self.to_array(), other.to_array());
        Self::from_array(std::array::from_fn(|at| own[at].max(other[at])))
    }

    /// The offsets after a truncation to `end`. The log start is unchanged.
    pub(crate) fn truncated(self, end: Offset) -> Self {
        let lowered = Self::from_array(self.to_array().map(|offset| offset.min(end.0)));
        Self { log_start: self.log_start, ..lowered }
    }

    pub(crate) fn encode(self) -> String {
        let Self { log_start, flushed, high_watermark, first_dirty } = self;
        format!("{log_start} {flushed} {high_watermark} {first_dirty}")
    }

    pub(crate) fn parse(fields: &mut Fields<'_>) -> Option<Self> {
        Some(Self {
            log_start: fields.offset()?,
            flushed: fields.offset()?,
            high_watermark: fields.offset()?,
            first_dirty: fields.offset()?,
        })
    }
}

/// The contents of a manifest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Manifest {
    pub(crate) topic_id: TopicId,
    /// Changes before offsets are lowered, which invalidates those recorded in the log directory.
    pub(crate) generation: u64,
    pub(crate) offsets: Offsets,
    pub(crate) rules: HeaderRules,
    /// By base offset. A segment without an entry is scanned when the log is opened.
    pub(crate) segments: BTreeMap<Offset, SegmentEntry>,
    /// The CRC-32C of the partition directory's name, which tells a log from a copy of it under
    /// another name. Earlier releases ignore this field, and drop it when they write.
    pub(crate) name_crc: Option<u32>,
    /// The log start, if the records from there to `offsets.log_start` are only in remote storage.
    /// Earlier releases ignore this field, and see the local segments as the whole log.
    pub(crate) remote_start: Option<Offset>,
    /// The file had lines for leader epochs, which Kafka's file does not have yet.
    pub(crate) has_epoch_lines: bool,
}

/// Generations of one log rise in steps below this.
pub(crate) const GENERATION_STEP_END: u64 = 1 << 32;

/// Whether a log had generation `later` after `earlier`. Unrelated generations are random, and so
/// are the steps of earlier releases; one pair in a million of those is this close.
pub(crate) fn is_later_generation(later: u64, earlier: u64) -> bool {
    later != 0 && (1..GENERATION_STEP_END << 12).contains(&later.wrapping_sub(earlier))
}

impl Manifest {
    pub(crate) fn new(topic_id: TopicId) -> Self {
        let (offsets, rules, segments) = Default::default();
        Self {
            topic_id,
            generation: 0,
            offsets,
            rules,
            segments,
            name_crc: None,
            remote_start: None,
            has_epoch_lines: false,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let Self { topic_id, generation, offsets, rules, segments, name_crc, .. } = self;
        let HeaderRules { contiguous_from, epochs_from, epochs } = rules;
        let mut text = format!("{VERSION} {topic_id} {generation} {}", offsets.encode());
        text += &format!(" {contiguous_from} {epochs_from} {}", epochs.len());
        for EpochEntry { epoch, start_offset } in epochs {
            text += &format!(" {epoch} {start_offset}");
        }
        text += &format!(" {}", segments.len());
        text.extend(segments.iter().map(|(base, entry)| entry.encode(*base)));
        text.extend(name_crc.map(|crc| format!(" {crc}")));
        if let Some(start) = self.remote_start {
            text += &format!("{} {start}", if name_crc.is_none() { " -" } else { "" });
        }
        checked_line::encode(&text).into_bytes()
    }

    /// The line that adds an entry, with the current offsets.
    pub(crate) fn encode_addition(&self, base: Offset, entry: &SegmentEntry) -> Vec<u8> {
        let text = format!("{ADDITION} {}{}", self.offsets.encode(), entry.encode(base));
        checked_line::encode(&text).into_bytes()
    }

    /// The line that starts a leader epoch.
    pub(crate) fn encode_epoch(EpochEntry { epoch, start_offset }: EpochEntry) -> Vec<u8> {
        checked_line::encode(&format!("{EPOCH} {epoch} {start_offset}")).into_bytes()
    }

    /// `None` if the first line is damaged or has an unknown version.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let lines = bytes.split(|byte| *byte == b'\n');
        let mut lines = lines.map_while(|line| checked_line::parse(line).next());
        let mut manifest = Self::parse_first(lines.next()?)?;
        let _ = lines.try_for_each(|fields| manifest.apply(fields));
        Some(manifest)
    }

    fn apply(&mut self, mut fields: Fields<'_>) -> Option<()> {
        match &*fields.take::<String>()? {
            ADDITION => {
                let offsets = Offsets::parse(&mut fields)?;
                let (base, entry) = SegmentEntry::parse(&mut fields)?;
                self.offsets = offsets;
                self.segments.insert(base, entry);
            }
            EPOCH => {
                let (epoch, start_offset) = (LeaderEpoch(fields.take()?), fields.offset()?);
                EpochEntry { epoch, start_offset }.add_to(&mut self.rules.epochs);
                self.has_epoch_lines = true;
            }
            _ => return None,
        }
        Some(())
    }

    fn parse_first(mut fields: Fields<'_>) -> Option<Self> {
        fields.take::<u32>().filter(|version| *version == VERSION)?;
        let mut manifest = Self::new(fields.take()?);
        manifest.generation = fields.take()?;
        manifest.offsets = Offsets::parse(&mut fields)?;
        manifest.rules.contiguous_from = fields.offset()?;
        manifest.rules.epochs_from = fields.offset()?;
        for _ in 0..fields.take::<usize>()? {
            let (epoch, start_offset) = (LeaderEpoch(fields.take()?), Offset(fields.take()?));
            manifest.rules.epochs.push(EpochEntry { epoch, start_offset });
        }
        for _ in 0..fields.take::<usize>()? {
            let (base, entry) = SegmentEntry::parse(&mut fields)?;
            manifest.segments.insert(base, entry);
        }
        manifest.name_crc = fields.take();
        manifest.remote_start = fields.offset();
        Some(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extended_checksum_is_the_crc_of_all_bytes() {
        let checksum = Checksum::of(b"1234").extended(b"").extended(b"56789");
        assert_eq!(checksum, Checksum { len: 9, crc: Some(0xe306_9283) });
        assert_eq!(checksum.without_suffix(b"56789"), Some(Checksum::of(b"1234")));
        assert_eq!(checksum.without_suffix(b"123456789"), Some(Checksum::of(b"")));
    }
}
