//! Chooses how staged batches reach the disk.

/// With this much data that is not durable, one sync of the segment costs less than a second copy.
const JOURNAL_BYTES_END: usize = 48 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::log) enum Strategy {
    /// To the page cache. A sync follows only if it is requested.
    PageCache,
    /// To the journal now, and to the segment later, together with other batches.
    Buffer,
    /// To the journal, and through the write buffer to the page cache while the disk writes the frame.
    WriteAhead,
    /// To the page cache and then the journal.
    Journal,
    /// To the page cache, followed by a sync of the segment.
    Sync,
    /// In one durable write that bypasses the page cache, together with the write buffer.
    Direct,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Facts {
    /// The log has `kelda.durability=fsync`.
    pub(super) is_durable: bool,
    pub(super) has_journal: bool,
    pub(super) staged_bytes: usize,
    /// Bytes that are written and not yet durable.
    pub(super) pending_bytes: usize,
    /// A producer with `acks=0` or `acks=1` waits for the write, but not for the disk.
    pub(super) has_early_response: bool,
    /// What the write buffer may still take.
    pub(super) buffer_room: usize,
    /// The journal can start its write at once, and the buffer can take the batches without a copy.
    pub(super) is_lone: bool,
    pub(super) mean_write_bytes: usize,
    /// The mean size from which writes are direct; `None` if they cannot be now.
    pub(super) direct_bytes_min: Option<usize>,
    /// The last write was direct.
    pub(super) is_direct: bool,
    /// See [`super::rate`].
    pub(super) is_fast: bool,
    /// On a disk with known limits: the size from which a sync costs less than a second copy.
    pub(super) sync_bytes: Option<usize>,
    /// The mean of `pending_bytes` after each recent append. 0 unless that disk is saturated.
    pub(super) mean_pending_bytes: usize,
}

impl Facts {
    /// Whether a sync would cover enough. While the producers keep that much in flight, the first
    /// appends after a sync gather for the next one too, instead of being written twice.
    fn is_worth_a_sync(&self) -> bool {
        let pending_bytes = (self.pending_bytes + self.staged_bytes).max(self.mean_pending_bytes);
        pending_bytes >= self.sync_bytes.unwrap_or(JOURNAL_BYTES_END)
    }
}

pub(super) fn choose(facts: Facts) -> Strategy {
    if !facts.is_durable {
        Strategy::PageCache
    } else if let Some(strategy) = choose_direct(facts) {
        strategy
    } else if !facts.has_journal {
        Strategy::PageCache
    } else if facts.is_worth_a_sync() {
        Strategy::Sync
    } else if facts.has_early_response {
        Strategy::Journal
    } else if facts.staged_bytes < facts.buffer_room {
        Strategy::Buffer
    } else if facts.is_lone && !facts.is_direct {
        Strategy::WriteAhead
    } else {
        Strategy::Journal
    }
}

/// The strategy of a log that is to bypass the page cache.
fn choose_direct(facts: Facts) -> Option<Strategy> {
    let Facts { staged_bytes, mean_write_bytes: mean, is_direct, .. } = facts;
    let bytes_min = facts.direct_bytes_min.filter(|_| !facts.has_early_response)?;
    if facts.is_fast && facts.has_journal && mean < bytes_min {
        let fits = is_direct && staged_bytes < facts.buffer_room.min(JOURNAL_BYTES_END);
        return Some(if fits { Strategy::Buffer } else { Strategy::Direct });
    }
    // Starting and ending direct writes costs a sync each, so they end at half the size.
    (mean >= bytes_min.div_ceil(1 + usize::from(is_direct))).then_some(Strategy::Direct)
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
            (Facts { is_lone: true, ..small }, Strategy::WriteAhead),
            (Facts { is_lone: true, buffer_room: 101, ..small }, Strategy::Buffer),
            (Facts { is_lone: true, has_early_response: true, ..small }, Strategy::Journal),
            (Facts { is_lone: true, is_direct: true, ..small }, Strategy::Journal),
            (Facts { is_lone: true, pending_bytes: 50_000, ..small }, Strategy::Sync),
            (Facts { pending_bytes: 50_000, ..small }, Strategy::Sync),
            (Facts { mean_pending_bytes: 50_000, buffer_room: 101, ..small }, Strategy::Sync),
            (Facts { pending_bytes: 20_000, sync_bytes: Some(16_000), ..small }, Strategy::Sync),
            (Facts { pending_bytes: 50_000, sync_bytes: Some(64_000), ..small }, Strategy::Journal),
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

    #[test]
    fn a_fast_log_buffers_appends_of_medium_size_for_direct_writes() {
        let fast = Facts {
            is_durable: true,
            has_journal: true,
            staged_bytes: 16_000,
            pending_bytes: 80_000,
            buffer_room: 200_000,
            mean_write_bytes: 16_000,
            direct_bytes_min: Some(48_000),
            is_direct: true,
            is_fast: true,
            ..Facts::default()
        };
        for (facts, expected) in [
            (fast, Strategy::Buffer),
            (Facts { mean_write_bytes: 200, ..fast }, Strategy::Buffer),
            (Facts { mean_write_bytes: 47_000, ..fast }, Strategy::Buffer),
            (Facts { mean_write_bytes: 48_000, ..fast }, Strategy::Direct),
            (Facts { staged_bytes: 50_000, ..fast }, Strategy::Direct),
            (Facts { buffer_room: 16_000, ..fast }, Strategy::Direct),
            (Facts { is_direct: false, ..fast }, Strategy::Direct),
            (Facts { is_fast: false, ..fast }, Strategy::Sync),
            (Facts { has_early_response: true, ..fast }, Strategy::Sync),
            (Facts { has_journal: false, ..fast }, Strategy::PageCache),
        ] {
            assert_eq!(choose(facts), expected, "{facts:?}");
        }
    }
}
