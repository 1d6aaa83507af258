//! A log's side of the journal: which writes are durable, and which frames the log still needs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use protocol_compat::ids::Offset;

use super::Strategy;
use super::staging::Unit;
use crate::failure::DirectoryFailed;

/// Keeps a frame and all later ones. A pin that is dropped without a release keeps them for ever.
#[derive(Debug)]
pub(crate) struct Pin {
    pub(crate) is_released: Arc<AtomicBool>,
    /// The number of its journal's pins that are not released.
    pub(crate) held: Arc<AtomicUsize>,
}

impl Pin {
    /// The segment has been synced.
    pub(crate) fn release(self) {
        self.held.fetch_sub(1, Ordering::Relaxed);
        self.is_released.store(true, Ordering::Release);
    }
}

/// Consecutive writes that become durable together.
#[derive(Debug)]
struct Pending {
    start: Offset,
    end: Offset,
    bytes: usize,
    /// The sequence of their frame; `None` if they bypass the journal.
    frame: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::log) struct Write {
    start: Offset,
    pub(in crate::log) position: u32,
    pub(in crate::log) bytes: u32,
    pub(in crate::log) strategy: Strategy,
}

#[derive(Debug, Default)]
pub(in crate::log) struct Journaled {
    pub(in crate::log) is_enabled: bool,
    /// The end of the prefix that the journal and synced segments cover without a gap.
    end: Offset,
    /// The frames before this sequence are durable.
    durable_frames: u64,
    /// The last write and its batches, until the journal takes or declines it. The batches of a
    /// buffered write are in the writer's tail instead.
    write: Option<Write>,
    batches: Vec<Bytes>,
    pending: VecDeque<Pending>,
    /// Each pin is released when the segment is synced up to its offset.
    pins: VecDeque<(Offset, Pin)>,
}

impl Journaled {
    #[inline]
    pub(super) fn prefetch(&self) {
        crate::prefetch::ends(&self.pending);
        crate::prefetch::ends(&self.pins);
    }

    pub(in crate::log) fn is_pinned(&self) -> bool {
        !self.pins.is_empty()
    }

    /// The last write has failed.
    pub(super) fn forget_write(&mut self) {
        self.write = None;
        self.batches.clear();
    }

    /// Nothing that is not durable yet becomes durable through the journal.
    pub(in crate::log) fn cancel(&mut self) {
        self.forget_write();
        self.pending.clear();
    }

    /// After a disk error, a successful sync proves nothing: the frames must stay until a restart.
    pub(in crate::log) fn fail(&mut self, error: &DirectoryFailed) {
        self.cancel();
        if !error.is_shortage() && !error.is_disk_full() && error.damage().is_none() {
            self.pins.clear();
        }
    }

    pub(in crate::log) fn end(&self) -> Offset {
        self.end
    }

    /// A fault that the simulation plants.
    pub(in crate::log) fn assume_durable(&mut self, end: Offset) {
        self.end = end;
    }

    pub(in crate::log) fn pending_bytes(&self) -> usize {
        self.pending.iter().map(|it| it.bytes).sum()
    }

    /// The pending bytes that only a sync of the segment makes durable.
    pub(in crate::log) fn bypassed_bytes(&self) -> usize {
        self.pending.iter().filter(|it| it.frame.is_none()).map(|it| it.bytes).sum()
    }

    pub(in crate::log) fn take_pins(&mut self) -> impl Iterator<Item = Pin> + use<> {
        std::mem::take(&mut self.pins).into_iter().map(|(_, pin)| pin)
    }

    /// Remembers a write that starts at offset `start`.
    pub(in crate::log) fn keep(&mut self, start: Offset, unit: &Unit, strategy: Strategy) {
        self.write = Some(Write { start, position: unit.position, bytes: unit.size(), strategy });
        if strategy != Strategy::Buffer {
            self.batches.clone_from(&unit.chunks);
        }
    }

    /// That write and its batches, once the log is `written` past its start.
    pub(in crate::log) fn completed(&self, written: Offset) -> Option<(Write, &[Bytes])> {
        Some((self.write.filter(|write| write.start < written)?, &self.batches))
    }

    /// Keeps the journal's current frame until the segment is synced up to `end`.
    pub(in crate::log) fn pin(
        &mut self,
        end: Offset,
        syncing: Option<Offset>,
        pin: impl FnOnce() -> Pin,
    ) {
        match self.pins.back_mut() {
            Some((last, _)) if Some(*last) > syncing => *last = end,
            _ => self.pins.push_back((end, pin())),
        }
    }

    /// The completed write, which ends at `end`, becomes durable with `frame` or else with a sync.
    /// Returns whether it is the first to do so.
    pub(in crate::log) fn add_pending(
        &mut self,
        frame: Option<u64>,
        end: Offset,
        syncing: Option<Offset>,
    ) -> bool {
        let Some(Write { start, bytes, .. }) = self.write.take() else { return false };
        self.batches.clear();
        match self.pending.back_mut() {
            Some(last) if last.frame == frame && last.end == start && Some(start) > syncing => {
                (last.end, last.bytes) = (end, last.bytes + bytes as usize);
                false
            }
            _ => {
                self.pending.push_back(Pending { start, end, bytes: bytes as usize, frame });
                true
            }
        }
    }

    pub(in crate::log) fn set_durable_frames(&mut self, before: u64) {
        self.durable_frames = before;
    }

    /// Returns the end of the durable prefix of a log whose segments are synced up to `flushed`.
    pub(in crate::log) fn advance(&mut self, flushed: Offset) -> Offset {
        self.end = self.end.max(flushed);
        while let Some(done) = self.pending.pop_front_if(|next| {
            let is_journaled = next.frame.is_some_and(|frame| frame < self.durable_frames);
            next.end <= self.end || (is_journaled && next.start <= self.end)
        }) {
            self.end = self.end.max(done.end);
        }
        while let Some((_, pin)) = self.pins.pop_front_if(|(end, _)| *end <= flushed) {
            pin.release();
        }
        self.end
    }
}
