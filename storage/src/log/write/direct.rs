//! Durable writes to a segment that bypass the page cache, several at a time.
//!
//! A write covers whole blocks. It ends in zeros, and the next one rewrites that block with the same
//! acknowledged bytes, so a torn rewrite cannot change them. Two writes of one block must not be in
//! flight together: the later append sends its other blocks at once, and that block afterwards.

use std::collections::VecDeque;

use bytes::Bytes;
use protocol_compat::ids::Offset;

use super::staging::Unit;
use crate::disk::open_files::DirectFile;
use crate::disk::{Op, aligned};
use crate::format::journal::BLOCK;
use crate::log::pieces::{MemoryCharge, charged};

/// The most writes that wait or are in flight.
const WRITES_MAX: usize = 8;

/// A point between two batches.
#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct Mark {
    pub(in crate::log) offset: Offset,
    pub(in crate::log) position: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Waiting,
    InFlight,
    Done,
}

#[derive(Debug)]
struct Write {
    id: u8,
    position: u64,
    bytes: Bytes,
    state: State,
    /// The end of its append, unless another write of that append follows.
    completes: Option<Mark>,
}

impl Write {
    fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }
}

/// A synced segment that is ready for direct writes.
#[derive(Debug)]
pub(in crate::log) struct Opened {
    pub(in crate::log) file: DirectFile,
    /// The records in the last block, which is not full.
    pub(in crate::log) partial_block: Vec<u8>,
    pub(in crate::log) end: Mark,
    /// The size of the file, with its spare space.
    pub(in crate::log) size: u64,
}

#[derive(Debug)]
pub(super) struct Direct {
    /// Its end is that of the last queued write.
    pub(super) segment: Opened,
    /// A write buffer of this size is due early. Only the first one has such a limit.
    pub(super) first_buffer_bytes: Option<usize>,
    writes: VecDeque<Write>,
    next_id: u8,
    /// The end of the appends whose writes have all completed.
    durable: Mark,
}

impl Direct {
    pub(super) fn new(segment: Opened, first_buffer_bytes: usize) -> Self {
        let first_buffer_bytes = Some(first_buffer_bytes);
        Self {
            durable: segment.end,
            segment,
            first_buffer_bytes,
            writes: VecDeque::new(),
            next_id: 0,
        }
    }

    /// Where the records begin that the file may lack.
    pub(super) fn unwritten(&self) -> Option<Mark> {
        (!self.writes.is_empty()).then_some(self.durable)
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.writes.iter().any(|write| write.state == State::InFlight)
    }

    pub(super) fn has_room(&self) -> bool {
        self.writes.len() + 2 <= WRITES_MAX
    }

    /// The memory that an append of `bytes` takes.
    pub(super) fn memory_for(&self, bytes: usize) -> usize {
        aligned::memory_for((self.segment.partial_block.len() + bytes).next_multiple_of(BLOCK))
    }

    /// Queues the writes of an append. Returns its batches, in the memory of those writes.
    pub(super) fn push(&mut self, unit: &Unit, charge: MemoryCharge) -> Bytes {
        self.first_buffer_bytes = None;
        let skipped = self.segment.partial_block.len();
        let chunks = unit.chunks.iter().map(|chunk| &chunk[..]);
        let blocks = aligned::copy(std::iter::once(&self.segment.partial_block[..]).chain(chunks));
        let mut blocks = charged(blocks, charge);
        let used = skipped + unit.bytes;
        let batches = blocks.slice(skipped..used);
        self.segment.partial_block.clear();
        self.segment.partial_block.extend_from_slice(&blocks[used - used % BLOCK..used]);

        let mut position = u64::from(unit.position) - skipped as u64;
        if skipped > 0 && blocks.len() > BLOCK && !self.writes.is_empty() {
            self.queue(position, blocks.split_to(BLOCK), None);
            position += BLOCK as u64;
        }
        self.segment.end = Mark { offset: unit.end, position: unit.position + unit.size() };
        self.queue(position, blocks, Some(self.segment.end));
        batches
    }

    fn queue(&mut self, position: u64, bytes: Bytes, completes: Option<Mark>) {
        let (id, state) = (self.unused_id(), State::Waiting);
        self.writes.push_back(Write { id, position, bytes, state, completes });
    }

    fn unused_id(&mut self) -> u8 {
        loop {
            let id = self.next_id;
            self.next_id = id.wrapping_add(1);
            if self.writes.iter().all(|write| write.id != id) {
                return id;
            }
        }
    }

    /// The next write that shares no block with an earlier incomplete one. With `piece_bytes`, a
    /// write has at most that size, and starts only while less than that is in flight.
    pub(super) fn next_write(&mut self, piece_bytes: Option<usize>) -> Option<(u8, Op)> {
        let mut blocked_end = 0;
        let at = self.writes.iter().position(|write| {
            let is_ready = write.state == State::Waiting && write.position >= blocked_end;
            if write.state != State::Done {
                blocked_end = blocked_end.max(write.end());
            }
            is_ready
        })?;
        if let Some(size) = piece_bytes.map(|size| size.max(1).next_multiple_of(BLOCK)) {
            let in_flight = self.writes.iter().filter(|write| write.state == State::InFlight);
            if in_flight.map(|write| write.bytes.len()).sum::<usize>() >= size {
                return None;
            }
            if self.writes[at].bytes.len() > size {
                let (id, write) = (self.unused_id(), &mut self.writes[at]);
                let (bytes, completes) = (write.bytes.split_off(size), write.completes.take());
                let rest =
                    Write { id, position: write.end(), bytes, state: State::Waiting, completes };
                self.writes.insert(at + 1, rest);
            }
        }
        let write = &mut self.writes[at];
        write.state = State::InFlight;
        let (file, chunks) = (self.segment.file.handle(), vec![write.bytes.clone()]);
        Some((write.id, Op::Write { file, pos: write.position, chunks }))
    }

    /// Takes the result of a write, which waits again if it has failed. Returns the offset before
    /// which all records are durable.
    pub(super) fn write_done(&mut self, id: u8, has_succeeded: bool) -> Offset {
        if let Some(write) = self.writes.iter_mut().find(|write| write.id == id) {
            write.state = if has_succeeded { State::Done } else { State::Waiting };
        }
        while let Some(write) = self.writes.pop_front_if(|write| write.state == State::Done) {
            self.durable = write.completes.unwrap_or(self.durable);
        }
        self.durable.offset
    }
}
