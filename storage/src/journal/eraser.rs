//! Overwrites the frames that no log needs any more with zeros, so that a record which its log has
//! deleted does not stay in the journal.
//!
//! A *sweep* covers the frames that were written before it began. It waits until a durable mark has
//! passed them all, and until later frames have had time to overwrite them at no cost.

use std::ops::Range;

use super::regions::ZEROS_BYTES;
use crate::format::journal::BLOCK;

/// A sweep waits this long. Unless its load is light, a journal reuses its regions meanwhile.
const WAIT_TICKS: u32 = 120;
/// After this many ticks without a frame, a sweep covers all frames and waits no longer.
const QUIET_TICKS: u32 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Block {
    Zeros,
    /// Part of a frame that the sweep covers.
    Old,
    New,
}

#[derive(Debug)]
struct Sweep {
    /// The first frame that it does not cover.
    sequence: u64,
    ticks: u32,
    /// No earlier block is old.
    cursor: usize,
}

#[derive(Debug, Default)]
pub(super) struct Eraser {
    blocks: Vec<Block>,
    has_new: bool,
    quiet_ticks: u32,
    sweep: Option<Sweep>,
    /// The blocks of the write in flight.
    writing: Range<usize>,
    /// Each step allows one write.
    may_write: bool,
}

fn blocks(position: u64, size: usize) -> Range<usize> {
    let first = usize::try_from(position / BLOCK as u64).unwrap_or(usize::MAX);
    first..first + size / BLOCK
}

impl Eraser {
    /// Notes a frame whose write is to start. Returns false if it must wait, because zeros that are
    /// in flight could land on it.
    #[inline]
    pub(super) fn admit_frame(&mut self, position: u64, size: usize) -> bool {
        let frame = blocks(position, size);
        if frame.start < self.writing.end && self.writing.start < frame.end {
            return false;
        }
        if self.blocks.len() < frame.end {
            self.blocks.resize(frame.end, Block::Zeros);
        }
        self.blocks[frame].fill(Block::New);
        (self.has_new, self.quiet_ticks) = (true, 0);
        true
    }

    /// `sequence` is that of the next frame to be admitted.
    pub(super) fn tick(&mut self, sequence: u64) {
        self.quiet_ticks = self.quiet_ticks.saturating_add(1);
        self.sweep.iter_mut().for_each(|sweep| sweep.ticks = sweep.ticks.saturating_add(1));
        if self.has_new && (self.sweep.is_none() || self.quiet_ticks >= QUIET_TICKS) {
            self.blocks.iter_mut().filter(|it| **it == Block::New).for_each(|it| *it = Block::Old);
            (self.sweep, self.has_new) = (Some(Sweep { sequence, ticks: 0, cursor: 0 }), false);
        }
    }

    /// The sequence that a durable mark must reach, once the sweep waits for nothing else.
    #[inline]
    pub(super) fn awaited(&self) -> Option<u64> {
        let sweep = self.sweep.as_ref()?;
        (sweep.ticks >= WAIT_TICKS || self.quiet_ticks >= QUIET_TICKS).then_some(sweep.sequence)
    }

    /// Returns whether a sweep has work. Replay needs no frame before `marked`.
    pub(super) fn step(&mut self, marked: u64) -> bool {
        self.may_write = true;
        self.is_due(marked)
    }

    #[inline]
    fn is_due(&self, marked: u64) -> bool {
        self.may_write && !self.is_writing() && self.awaited().is_some_and(|it| it <= marked)
    }

    #[inline]
    pub(super) fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }

    /// The position and the size of the next write of zeros.
    #[inline]
    pub(super) fn next_write(&mut self, marked: u64) -> Option<(u64, usize)> {
        if !self.is_due(marked) {
            return None;
        }
        let mut sweep = self.sweep.take()?;
        let is_old = |block: &Block| *block == Block::Old;
        let first = sweep.cursor + self.blocks[sweep.cursor..].iter().position(is_old)?;
        let run = self.blocks[first..].iter().take(ZEROS_BYTES / BLOCK).take_while(|it| is_old(it));
        sweep.cursor = first;
        (self.writing, self.may_write) = (first..first + run.count(), false);
        self.sweep = Some(sweep);
        Some(((first * BLOCK) as u64, self.writing.len() * BLOCK))
    }

    /// A write that has failed is repeated.
    pub(super) fn write_done(&mut self, is_written: bool) {
        let written = std::mem::take(&mut self.writing);
        if is_written {
            self.blocks[written].fill(Block::Zeros);
        }
    }
}
