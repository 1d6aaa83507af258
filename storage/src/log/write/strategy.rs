//! Chooses how staged batches reach the disk.

/// With this much data that is not durable, one sync of the segment costs less than a second copy.
const JOURNAL_BYTES_END: u64 = 48 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::log) enum Strategy {
    /// To the page cache. A sync follows only if it is requested.
    PageCache,
    /// To the journal now, and to the page cache later, together with other batches.
    Buffer,
    /// To the page cache and the journal.
    Journal,
    /// To the page cache, followed by a sync of the segment.
    Sync,
    /// In one durable write that bypasses the page cache.
    Direct,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    /// The log has `kelda.durability=fsync`.
    pub(super) is_durable: bool,
    pub(super) has_journal: bool,
    pub(super) staged_bytes: usize,
    /// Bytes that are written and not yet durable.
    pub(super) pending_bytes: u64,
    /// A producer with `acks=0` or `acks=1` waits for the write, but not for the disk.
    pub(super) has_early_response: bool,
    /// What the write buffer may still take.
    pub(super) buffer_room: usize,
    pub(super) mean_write_bytes: usize,
    /// The mean size from which writes are direct; `None` if they cannot be now.
    pub(super) direct_bytes_min: Option<usize>,
    /// The last write was direct.
    pub(super) is_direct: bool,
}

pub(super) fn choose(facts: Facts) -> Strategy {
    // Starting and ending direct writes costs a sync each, so they end at half the size.
    let is_large =
        |min: usize| facts.mean_write_bytes >= min.div_ceil(1 + usize::from(facts.is_direct));
    if !facts.is_durable {
        Strategy::PageCache
    } else if !facts.has_early_response && facts.direct_bytes_min.is_some_and(is_large) {
        Strategy::Direct
    } else if !facts.has_journal {
        Strategy::PageCache
    } else if facts.pending_bytes + facts.staged_bytes as u64 >= JOURNAL_BYTES_END {
        Strategy::Sync
    } else if !facts.has_early_response && facts.staged_bytes < facts.buffer_room {
        Strategy::Buffer
    } else {
        Strategy::Journal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_of_writes_and_their_producers_decide() {
        let small = Facts {
            is_durable: true,
            has_journal: true,
            staged_bytes: 100,
            direct_bytes_min: Some(50_000),
            ..Facts::default()
        };
        let large = Facts { staged_bytes: 50_000, mean_write_bytes: 50_000, ..small };
        for (facts, expected) in [
            (small, Strategy::Journal),
            (Facts { buffer_room: 101, ..small }, Strategy::Buffer),
            (Facts { buffer_room: 101, has_early_response: true, ..small }, Strategy::Journal),
            (Facts { pending_bytes: 50_000, ..small }, Strategy::Sync),
            (Facts { has_journal: false, ..small }, Strategy::PageCache),
            (Facts { mean_write_bytes: 25_000, ..small }, Strategy::Journal),
            (Facts { mean_write_bytes: 25_000, is_direct: true, ..small }, Strategy::Direct),
            (large, Strategy::Direct),
            (Facts { has_early_response: true, ..large }, Strategy::Sync),
            (Facts { direct_bytes_min: None, ..large }, Strategy::Sync),
            (Facts { is_durable: false, ..large }, Strategy::PageCache),
        ] {
            assert_eq!(choose(facts), expected, "{facts:?}");
        }
    }
}
