//! Verifies the segments of the metadata log without changing them.
//!
//! A batch's CRC covers neither its base offset nor its epoch. Both follow from the previous batch:
//! offsets are contiguous, and only a control batch starts an epoch.

use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchHeader, BatchIter, BatchRef, MAGIC_OFFSET,
};
use protocol_compat::ids::{LeaderEpoch, Offset};
use storage::disk::{FileRef, FileSystem, OpenMode};
use storage::format::epoch_checkpoint::EpochEntry;

use super::batch::{self, BATCH_BYTES_MAX, Content};
use super::quorum::messages::LogEnd;
use super::quorum_store::read_file;
use crate::error::{ControllerError, io_error};
use crate::records::MetadataRecord;
use crate::records::control::{ControlRecord, Voter};

/// A segment file.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) base: Offset,
    pub(super) size: u64,
}

impl Segment {
    pub(super) fn read_from(
        &self,
        fs: &dyn FileSystem,
        position: u64,
    ) -> Result<Vec<u8>, ControllerError> {
        let mut bytes = read_file(fs, &self.path, u64::from(u32::MAX))?.unwrap_or_default();
        bytes.drain(..usize::try_from(position).unwrap_or(usize::MAX).min(bytes.len()));
        Ok(bytes)
    }
}

/// A byte of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Place {
    /// An index into the list of segments.
    pub(super) segment: usize,
    pub(super) position: u64,
}

/// What other files say about the epochs in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expected {
    pub(super) snapshot: LogEnd,
    pub(super) durable: Option<LogEnd>,
    /// The latest epoch that this node has entered.
    pub(super) epoch_max: Option<LeaderEpoch>,
    /// The latest epoch in which `durable` was maintained.
    pub(super) marked_epoch: Option<LeaderEpoch>,
}

/// The valid run of batches from some place on.
#[derive(Debug, Default)]
pub(super) struct Scan {
    pub(super) start: Offset,
    pub(super) end: LogEnd,
    /// The first byte after the run.
    pub(super) stop: Place,
    /// Why the run ends before the files do.
    pub(super) fault: Option<String>,
    pub(super) epochs: Vec<EpochEntry>,
    /// The last voter set after the snapshot.
    pub(super) voters: Option<Vec<Voter>>,
    /// `stop` and `end` before the last batch, while no other batch confirms that batch's epoch.
    unconfirmed: Option<(Place, LogEnd)>,
}

impl Scan {
    /// Scans from `from`, where the batch with base offset `start` is expected.
    pub(super) fn run(
        fs: &dyn FileSystem,
        segments: &[Segment],
        (from, start): (Place, Offset),
        expected: Expected,
    ) -> Result<Self, ControllerError> {
        let end = LogEnd { epoch: expected.snapshot.epoch, offset: start };
        let mut scan = Self { start, end, stop: from, ..Self::default() };
        for (index, segment) in segments.iter().enumerate().skip(from.segment) {
            if index > from.segment {
                if segment.base != scan.end.offset {
                    scan.fault =
                        Some(format!("the next segment starts at offset {}", segment.base));
                    break;
                }
                scan.stop = Place { segment: index, position: 0 };
            }
            scan.fault =
                scan.segment(fs, segment, expected).map_err(io_error("read", &segment.path))?;
            if scan.fault.is_some() {
                break;
            }
        }
        Ok(scan)
    }

    fn segment(
        &mut self,
        fs: &dyn FileSystem,
        segment: &Segment,
        expected: Expected,
    ) -> io::Result<Option<String>> {
        let file = fs.open(&segment.path, OpenMode::Read)?;
        // Verify the disk, not the page cache. Reading shows what a failed sync has lost.
        let _ = file.sync_data();
        file.drop_cached(0)?;
        let cursor = Cursor { fs, path: &segment.path, file, position: self.stop.position };
        let (mut reader, mut bytes) = (BufReader::with_capacity(1 << 16, cursor), Vec::new());
        while self.stop.position < segment.size {
            bytes.clear();
            reader.by_ref().take(BATCH_OVERHEAD_BYTES as u64).read_to_end(&mut bytes)?;
            let header = match BatchHeader::parse(&bytes) {
                Ok(header) => header,
                Err(error) => return Ok(Some(error.to_string())),
            };
            let rest = header.batch_size().min(BATCH_BYTES_MAX) - BATCH_OVERHEAD_BYTES;
            reader.by_ref().take(rest as u64).read_to_end(&mut bytes)?;
            if let Err(fault) = self.batch(&header, &bytes, expected) {
                return Ok(Some(fault));
            }
        }
        Ok(None)
    }

    fn batch(
        &mut self,
        header: &BatchHeader,
        bytes: &[u8],
        expected: Expected,
    ) -> Result<(), String> {
        if !header.crc_matches(bytes) {
            return Err("the batch is incomplete or its checksum does not match".to_owned());
        }
        if header.base_offset != self.end.offset || header.last_offset_delta < 0 {
            return Err(format!("the batch has base offset {}", header.base_offset));
        }
        let (epoch, is_control) = (header.partition_leader_epoch, header.attributes.is_control());
        let end = LogEnd { epoch, offset: header.next_offset() };
        let is_first = self.epochs.is_empty();
        let follows = epoch == self.end.epoch
            || (is_control && epoch > self.end.epoch)
            || (is_first && self.start != expected.snapshot.offset && epoch.0 >= 0);
        let contradicts_marker = Some(epoch) <= expected.marked_epoch
            && expected.durable.is_some_and(|it| it.offset == end.offset && it != end);
        if !follows || contradicts_marker || expected.epoch_max.is_some_and(|max| epoch > max) {
            // Either of the two batches may hold the wrong epoch.
            if let Some(before) = self.unconfirmed.filter(|_| expected.durable != Some(self.end)) {
                (self.stop, self.end) = before;
                self.epochs.pop();
            }
            return Err("the leader epoch of a batch is out of sequence".to_owned());
        }
        self.unconfirmed = (is_first || epoch != self.end.epoch).then_some((self.stop, self.end));
        if self.unconfirmed.is_some() {
            self.epochs.push(EpochEntry { epoch, start_offset: header.base_offset });
        }
        if is_control
            && end.offset > expected.snapshot.offset
            && let Ok(Content::Control(records)) = batch::decode(header, bytes).map(|it| it.content)
        {
            for record in records {
                if let ControlRecord::Voters(voters) = record {
                    self.voters = Some(voters);
                }
            }
        }
        self.end = end;
        self.stop.position += bytes.len() as u64;
        Ok(())
    }

    /// Whether the run starts at the snapshot's end or contains it.
    pub(super) fn continues(&self, snapshot: LogEnd) -> bool {
        let last = self.epochs.iter().rfind(|entry| entry.start_offset < snapshot.offset);
        self.start == snapshot.offset
            || (self.end.offset >= snapshot.offset
                && last.is_some_and(|entry| entry.epoch == snapshot.epoch))
    }
}

/// Reads an unreadable block as damaged bytes.
struct Cursor<'a> {
    fs: &'a dyn FileSystem,
    path: &'a Path,
    file: FileRef,
    position: u64,
}

impl Read for Cursor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = storage::unreadable::read_around(
            self.fs,
            self.path,
            &*self.file,
            buffer,
            self.position,
        )?;
        self.position += count as u64;
        Ok(count)
    }
}

/// Finds the batches with a valid CRC at any position of damaged bytes.
fn intact_batches(bytes: &[u8]) -> impl Iterator<Item = BatchRef<'_>> {
    let candidates = (0..bytes.len()).filter(|at| bytes.get(at + MAGIC_OFFSET) == Some(&2));
    candidates.filter_map(|position| {
        let batch = BatchIter::new(&bytes[position..]).next()?.ok()?;
        (batch.header.producer_id.0 == -1 && batch.header.crc_matches(batch.bytes))
            .then_some(BatchRef { position, ..batch })
    })
}

/// Finds the batch with base offset `offset`, even after damage.
pub(super) fn locate(
    fs: &dyn FileSystem,
    segments: &[Segment],
    offset: Offset,
) -> Result<Option<Place>, ControllerError> {
    let Some(segment) = segments.iter().rposition(|it| it.base <= offset) else { return Ok(None) };
    if segments[segment].base == offset {
        return Ok(Some(Place { segment, position: 0 }));
    }
    let bytes = segments[segment].read_from(fs, 0)?;
    // An earlier match is a batch whose base offset is damaged.
    let found = intact_batches(&bytes).filter(|it| it.header.base_offset == offset).last();
    Ok(found.map(|it| Place { segment, position: it.position as u64 }))
}

/// Whether the bytes hold an intact batch other than idle records, which are not synced at once.
pub(super) fn holds_changes(bytes: &[u8]) -> bool {
    intact_batches(bytes).any(|raw| {
        match batch::decode(&raw.header, raw.bytes).map(|it| it.content) {
            Ok(Content::Data(records)) => {
                records.iter().any(|(_, it)| !matches!(it, MetadataRecord::NoOp(_)))
            }
            _ => true,
        }
    })
}
