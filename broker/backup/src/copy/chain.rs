//! The index of a copied partition, and the rules for when its copy continues or starts again.

use std::ops::Range;

use protocol_compat::batch::crc32c;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, Timestamp};
use protocol_compat::wire::structures;
use storage::log::Log;

use super::contents::{Contents, Transactions, has_gaps};
use crate::Error;

/// A smaller chunk counts as this large, which bounds the number of objects.
const CHUNK_COST_MIN: u64 = 256 << 10;
/// A chain may cost this much more than twice the size of the log.
const SLACK_BYTES: u64 = 8 << 20;
/// The most time that a running restore gets to read a chunk which a trim has replaced.
const REPLACED_MS_MAX: i64 = 6 * 3_600_000;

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
        /// The leader epoch of the offset before `end`.
        @3 epoch: Option<LeaderEpoch>,
        /// The chunk may lack records that others below this offset have replaced. Absent in format 4.
        @4 compacted_by: Option<Offset>,
        /// Where the batches begin, if `name` is that of a pack.
        @5 position: i64 = -1,
    }

    /// Chunks from what was then the log start. They are consecutive, except where the log start or
    /// the remote tier passed the end of the chain.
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
        /// When the chain began, and how far compaction had cleaned the log then. The offset becomes
        /// -1 when tombstones expire.
        @4 began: Timestamp,
        @5 cleaned: Offset,
        /// A log start within a chunk, and since when that chunk has waited for its trim.
        @6 trimmed_to: Offset,
        @7 trimmed: Timestamp,
    }

    pub(crate) struct Index {
        /// The chain to restore, and possibly its unfinished replacement.
        chains: Vec<Chain>,
        /// The replaced chains that are still needed, oldest first.
        @0 retired: Vec<Chain>,
        /// The leader whose packs may continue the first chain.
        @1 packer: Option<(BrokerId, LeaderEpoch)>,
        /// The chunks that a trim has replaced, and when.
        @2 replaced: Vec<(String, Timestamp)>,
    }

    /// What the only chain of a large index has gained since that index was written.
    pub(super) struct Delta {
        index: String,
        /// The chain, with only its new chunks.
        chain: Chain,
    }
}

/// The first offset that a copy must have. Remote segments hold the records below it.
pub(super) fn floor(log: &Log) -> Offset {
    let start = log.local_log_start_offset();
    if log.is_tiered() { start.max(log.remote_end()) } else { start }
}

/// The chunks after the last gap.
pub(crate) fn last_run(chunks: &[Chunk]) -> &[Chunk] {
    let gap = chunks.windows(2).rposition(|pair| pair[0].end < pair[1].start);
    &chunks[gap.map_or(0, |at| at + 1)..]
}

impl Chunk {
    /// Describes batches that were just read from the log.
    pub(super) fn of(batches: &[u8], offsets: Range<Offset>, log: &Log) -> Self {
        let compacted_by =
            if has_gaps(batches, &offsets) { log.compaction_horizon() } else { Offset(0) };
        Self {
            epoch: log.leader_epoch_at(Offset(offsets.end.0 - 1)),
            compacted_by: Some(compacted_by),
            ..Self::holding(batches, offsets)
        }
    }

    pub(super) fn holding(batches: &[u8], Range { start, end }: Range<Offset>) -> Self {
        let (size, crc) = (batches.len() as i64, crc32c(batches).cast_signed());
        Self { start, end, size, crc, ..Self::default() }
    }

    /// Whether the chunk has every record that the log had when it ended at `end`, at `time`.
    pub(crate) fn is_whole_at(&self, end: Offset, time: Timestamp) -> bool {
        self.compacted_by.map_or(self.time <= time, |by| by <= end)
    }
}

impl Index {
    /// The chain that a restore of the state at a time takes, if that is on the timeline `branch`.
    pub(crate) fn chain_at(&self, at: Option<Timestamp>, branch: i32) -> Option<&Chain> {
        let earlier = self.retired.iter().filter(|it| at.is_some_and(|at| at < it.retired));
        earlier.chain(&self.chains).find(|it| it.generation >= branch)
    }

    /// The chains of the timeline `branch` that were in use at a time or since, oldest first.
    pub(crate) fn chains_since(&self, at: Timestamp, branch: i32) -> impl Iterator<Item = &Chain> {
        let earlier = self.retired.iter().filter(move |it| at < it.retired);
        earlier.chain(&self.chains).filter(move |it| it.generation >= branch)
    }

    pub(super) fn apply(&mut self, Delta { mut chain, .. }: Delta) {
        if let Some(first) = self.chains.first_mut() {
            first.chunks.append(&mut chain.chunks);
            *first = Chain { chunks: std::mem::take(&mut first.chunks), ..chain };
        }
    }

    /// Whether any chunk stays only for an earlier state.
    pub(super) fn awaits_expiry(&self) -> bool {
        let first = self.chains.iter().filter_map(|it| it.chunks.first());
        self.retired.iter().any(|it| !it.has_lost_records)
            || first.into_iter().any(|it| it.expired.0 != 0)
            || self.chains.iter().any(|it| it.trimmed.0 != 0)
            || !self.replaced.is_empty()
    }

    pub(super) fn retire_first(&mut self, now: Timestamp) {
        let chain = self.chains.remove(0);
        self.retired.push(Chain { retired: now, ..chain });
    }

    /// Drops what neither the log nor a state after `since` needs. Returns whether anything changed.
    pub(super) fn expire(&mut self, log_start: Offset, now: Timestamp, since: Timestamp) -> bool {
        let count = self.retired.len() + self.replaced.len();
        let replaced_since = since.max(Timestamp(now.0.saturating_sub(REPLACED_MS_MAX)));
        self.replaced.retain(|(_, time)| *time > replaced_since);
        self.retired.retain(|it| {
            !it.chunks.is_empty()
                && (it.retired > since || it.has_lost_records && it.end > log_start)
        });
        let mut has_changed = self.retired.len() + self.replaced.len() != count;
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
        let (open, cleaned) =
            (Some(Transactions::new()), log.first_dirty_offset().unwrap_or_default());
        Self { end: floor(log), open, synced: now, began: now, cleaned, ..Self::default() }
    }

    /// The chain with only these chunks.
    pub(super) fn with_chunks(&self, chunks: Vec<Chunk>) -> Self {
        Self { chunks, open: self.open.clone(), ..*self }
    }

    /// The first offset from which the chain has every record.
    pub(super) fn start(&self) -> Offset {
        let run = last_run(&self.chunks);
        let is_current = run.last().is_some_and(|it| it.end == self.end);
        run.first().filter(|_| is_current).map_or(self.end, |it| it.start)
    }

    /// Appends a chunk, and completes its description.
    pub(super) fn push(&mut self, mut chunk: Chunk, batches: &[u8]) -> Result<(), Error> {
        let mut open = self.open.clone();
        let contents = open.as_mut().map(|it| Contents::scan(batches, chunk.start..chunk.end, it));
        chunk.contents = contents.transpose()?;
        (self.end, self.epoch, self.open) = (chunk.end, chunk.epoch, open);
        self.chunks.push(chunk);
        Ok(())
    }

    /// Continues at the [`floor`] if that has passed the end, because the log then needs no chunk.
    pub(super) fn skip_to_floor(&mut self, log: &Log) {
        let floor = floor(log);
        if self.end < floor && !self.is_closed {
            (self.end, self.open) = (floor, Some(Transactions::new()));
        }
        if self.end == floor && !self.is_closed {
            self.epoch = log.leader_epoch_at(Offset(floor.0 - 1));
        }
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
        !self.is_closed
            && self.start() <= floor(log)
            && (floor(log)..=log.written()).contains(&self.end)
            && (self.chunks.is_empty() || is_on_history && has_all_deletes)
    }

    /// Whether the log lacks records of the chain that no retention has deleted.
    pub(super) fn is_ahead_of(&self, log: &Log) -> bool {
        let last = Offset(self.end.0 - 1);
        !self.chunks.is_empty()
            && last >= log.log_start_offset()
            && (last >= log.written() || log.leader_epoch_at(last) != self.epoch)
    }

    /// Whether the chain began before a time, and may have records that compaction has removed since.
    pub(super) fn outlives_compaction(&self, log: &Log, began_before: Timestamp) -> bool {
        self.began < began_before
            && !self.chunks.is_empty()
            && log.first_dirty_offset().is_some_and(|cleaned| cleaned > self.cleaned)
    }

    /// Whether a new copy would save more than it costs.
    pub(super) fn is_wasteful(&self, log: &Log) -> bool {
        let live = self.chunks.iter().filter(|it| it.expired.0 == 0);
        let cost: u64 = live.map(|it| it.size.unsigned_abs().max(CHUNK_COST_MIN)).sum();
        cost > 2 * log.size_bytes() + SLACK_BYTES
    }
}
