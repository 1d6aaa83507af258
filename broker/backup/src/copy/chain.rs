//! The index of a copied partition, and the rules for when its copy continues or starts again.

use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use protocol_compat::wire::structures;
use storage::log::Log;

use super::contents::{Contents, Transactions};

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
        /// When the chunk was stored.
        @0 time: Timestamp,
        /// When the log start had passed the chunk.
        @1 expired: Timestamp,
        /// Absent if the chain does not track its transactions.
        @2 contents: Option<Contents>,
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
        /// The generation of the owner whose log the chain last matched.
        @0 generation: i32,
        /// When another chain replaced this one.
        @1 retired: Timestamp,
        /// The chain has records that its own timeline's log has lost, so it may be their only copy.
        @2 has_lost_records: bool,
        /// The transactions that are open at `end`. Absent if format 3 wrote a part of the chain.
        @3 open: Option<Transactions>,
    }

    pub(crate) struct Index {
        /// The chain to restore, and possibly its unfinished replacement.
        chains: Vec<Chain>,
        /// The replaced chains that are still needed, oldest first.
        @0 retired: Vec<Chain>,
    }
}

impl Index {
    /// The chain that a restore of the state at a time takes, if that is on the timeline `branch`.
    pub(crate) fn chain_at(&self, at: Option<Timestamp>, branch: i32) -> Option<&Chain> {
        let earlier = self.retired.iter().filter(|it| at.is_some_and(|at| at < it.retired));
        earlier.chain(&self.chains).find(|it| it.generation >= branch)
    }

    pub(super) fn retire_first(&mut self, now: Timestamp) {
        let chain = self.chains.remove(0);
        self.retired.push(Chain { retired: now, ..chain });
    }

    /// Drops what neither the log nor a state after `since` needs. Returns whether anything changed.
    pub(super) fn expire(&mut self, log_start: Offset, now: Timestamp, since: Timestamp) -> bool {
        let count = self.retired.len();
        self.retired.retain(|it| {
            !it.chunks.is_empty()
                && (it.retired > since || it.has_lost_records && it.end > log_start)
        });
        let mut has_changed = self.retired.len() != count;
        for chain in self.chains.iter_mut().filter(|it| !it.has_lost_records) {
            // The restore of an earlier state moves the log start back.
            let is_outdated = |it: &&mut Chunk| (it.end <= log_start) != (it.expired.0 != 0);
            for chunk in chain.chunks.iter_mut().filter(is_outdated) {
                chunk.expired = if chunk.end <= log_start { now } else { Timestamp(0) };
                has_changed = true;
            }
            let is_unused = |it: &&Chunk| it.expired.0 != 0 && it.expired <= since;
            let unused = chain.chunks.iter().take_while(is_unused).count();
            has_changed |= chain.chunks.drain(..unused).count() > 0;
        }
        has_changed
    }
}

impl Chain {
    pub(super) fn new(log: &Log, now: Timestamp) -> Self {
        let (end, open) = (log.local_log_start_offset(), Some(Transactions::new()));
        Self { end, open, synced: now, ..Self::default() }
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
        // A log that has come back from an earlier time may begin before the chain.
        let start = self.chunks.first().map_or(self.end, |it| it.start);
        !self.is_closed
            && start <= log.local_log_start_offset()
            && (log.local_log_start_offset()..=log.written()).contains(&self.end)
            && (self.chunks.is_empty() || is_on_history && has_all_deletes)
    }

    /// Whether the log lacks records of the chain that no retention has deleted.
    pub(super) fn is_ahead_of(&self, log: &Log) -> bool {
        let last = Offset(self.end.0 - 1);
        !self.chunks.is_empty()
            && last >= log.log_start_offset()
            && (last >= log.written() || log.leader_epoch_at(last) != self.epoch)
    }

    /// Whether a new copy would save more than it costs.
    pub(super) fn is_wasteful(&self, log: &Log) -> bool {
        let live = self.chunks.iter().filter(|it| it.expired.0 == 0);
        let cost: u64 = live.map(|it| it.size.unsigned_abs().max(CHUNK_COST_MIN)).sum();
        cost > 2 * log.size_bytes() + SLACK_BYTES
    }
}
