//! The index of a copied partition, and the rules for when its copy continues or starts again.

use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use protocol_compat::wire::structures;
use storage::log::Log;

/// A smaller chunk counts as this large, which bounds the number of objects.
const CHUNK_COST_MIN: u64 = 256 << 10;
/// A chain may cost this much more than twice the size of the log.
const SLACK_BYTES: u64 = 8 << 20;

structures! {
    /// An object with the record batches of `start..end`.
    pub(crate) struct Chunk {
        name: String,
        start: Offset,
        end: Offset,
        size: i64,
        crc: i32,
    }

    /// Consecutive chunks, from what was then the log start.
    pub(crate) struct Chain {
        chunks: Vec<Chunk>,
        end: Offset,
        /// The leader epoch of the offset before `end`.
        epoch: Option<LeaderEpoch>,
        /// When the chain began, or last reached the high watermark.
        synced: Timestamp,
        /// The chain can be restored, but not continued.
        is_closed: bool,
    }

    pub(crate) struct Index {
        /// The chain to restore, and possibly its unfinished replacement.
        chains: Vec<Chain>,
    }
}

impl Chain {
    pub(super) fn new(log: &Log, now: Timestamp) -> Self {
        Self { end: log.local_log_start_offset(), synced: now, ..Self::default() }
    }

    /// Whether the chain and the rest of the log together give the log's state. They do not if
    /// compaction has removed a tombstone or a marker that the chain lacks. `removals` is the log's
    /// count of such removals when this last held.
    pub(super) fn continues(&self, log: &Log, removals: Option<u64>, now: Timestamp) -> bool {
        let is_on_history = self.epoch == log.leader_epoch_at(Offset(self.end.0 - 1));
        let has_all_deletes = removals == Some(log.removed_deletes().count)
            || log.first_dirty_offset().is_some_and(|dirty| dirty <= self.end)
            || self.end >= log.active_segment_offset()
            || now.0.saturating_sub(self.synced.0) < log.config().delete_retention_ms / 2;
        !self.is_closed
            && (log.local_log_start_offset()..=log.written()).contains(&self.end)
            && (self.chunks.is_empty() || is_on_history && has_all_deletes)
    }

    /// Whether a new copy would save more than it costs.
    pub(super) fn is_wasteful(&self, log: &Log) -> bool {
        let cost: u64 =
            self.chunks.iter().map(|it| it.size.unsigned_abs().max(CHUNK_COST_MIN)).sum();
        cost > 2 * log.size_bytes() + SLACK_BYTES
    }
}
