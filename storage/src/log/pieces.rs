//! Bytes of a log's segments that are held in memory, and the budget that bounds them.

use std::collections::VecDeque;
use std::fmt::Debug;

use bytes::Bytes;
use protocol_compat::ids::Offset;

/// What a log uses memory for. Each use has its own limit, so a backfill cannot evict a tail.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryUse {
    /// Direct writes, in flight or kept for readers.
    Tail,
    /// Cold reads and their read-ahead.
    ReadAhead,
}

/// Holds memory of an [`IoBudget`] until it is dropped.
pub type MemoryCharge = Box<dyn Debug + Send + Sync>;

/// Grants memory and disk space for direct IO. A log that is refused uses the page cache.
pub trait IoBudget: Debug + Send + Sync {
    /// Takes `bytes`, if they are available.
    fn take_memory(&self, usage: MemoryUse, bytes: usize) -> Option<MemoryCharge>;

    /// Whether logs should give up what they can do without.
    fn is_scarce(&self, usage: MemoryUse) -> bool;

    /// Takes disk space that no record needs yet, if it is available.
    fn take_space(&self, bytes: u64) -> bool;

    /// The size to which a cold read is limited now, so that it does not occupy a slow disk for long.
    fn read_bytes_max(&self) -> Option<u64> {
        None
    }
}

/// Bytes that hold `charge` until their last slice is dropped, which may be in a response.
pub(super) fn charged(bytes: Bytes, charge: MemoryCharge) -> Bytes {
    struct Owner(Bytes, #[expect(dead_code, reason = "held for its drop")] MemoryCharge);
    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Owner(bytes, charge))
}

/// The base offset of a segment, and a byte position in it.
pub(super) type Position = (Offset, u64);

/// Disjoint pieces in the order of the log.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    list: VecDeque<(Position, Bytes)>,
    bytes: usize,
}

fn end_of(((segment, start), bytes): &(Position, Bytes)) -> Position {
    (*segment, start + bytes.len() as u64)
}

impl Pieces {
    #[inline]
    pub(super) fn prefetch(&self) {
        crate::prefetch::ends(&self.list);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn last(&self) -> Option<&Bytes> {
        self.list.back().map(|(_, bytes)| bytes)
    }

    pub(super) fn push(&mut self, at: Position, bytes: Bytes) {
        debug_assert!(self.list.back().is_none_or(|last| end_of(last) <= at));
        self.bytes += bytes.len();
        self.list.push_back((at, bytes));
    }

    /// The pieces of a segment that end after a position, with their starts.
    pub(super) fn after(&self, at: Position) -> impl Iterator<Item = (u64, &Bytes)> {
        let first = self.list.partition_point(|piece| end_of(piece) <= at);
        let same = self.list.range(first..).take_while(move |((segment, _), _)| *segment == at.0);
        same.map(|((_, start), bytes)| (*start, bytes))
    }

    /// Drops the oldest pieces that end by `end`, until at most `kept_bytes` are left.
    pub(super) fn drop_before(&mut self, end: Position, kept_bytes: usize) {
        while let Some((_, bytes)) =
            self.list.pop_front_if(|piece| self.bytes > kept_bytes && end_of(piece) <= end)
        {
            self.bytes -= bytes.len();
        }
        self.free_if_empty();
    }

    pub(super) fn drop_from(&mut self, start: Position) {
        while let Some((_, bytes)) = self.list.pop_back_if(|(at, _)| *at >= start) {
            self.bytes -= bytes.len();
        }
        self.free_if_empty();
    }

    fn free_if_empty(&mut self) {
        if self.list.is_empty() {
            self.list = VecDeque::new();
        }
    }
}
