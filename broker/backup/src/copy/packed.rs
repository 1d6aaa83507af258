//! Continues a copy in the broker's packs while its appends are small.
//!
//! A *flush* turns the packed records into a chunk of the partition, and reads them from the log
//! for that. Each leader flushes before it packs, so the pieces after a chunk are all of one leader.

use protocol_compat::ids::Offset;
use storage::log::Log;

use super::chain::{Chain, Chunk, floor};
use super::objects::CHUNK;
use super::{Copier, Source, read_chunk};
use crate::packs::{Packer, Piece, link};
use crate::{Error, intact};

/// A partition that gains this much in one backup gets a chunk at once.
const LARGE_BYTES: usize = 256 << 10;
/// A partition is flushed once the packs have this much of it.
const PACKED_BYTES_MAX: usize = 2 << 20;

/// The records of a copy that only packs have.
#[derive(Debug, Default)]
pub(super) struct Packed {
    /// The chain with those records, reduced to one chunk, and the log's count of removed deletes.
    tip: Option<(Chain, Option<u64>)>,
    /// The bytes in packs.
    bytes: usize,
    needs_flush: bool,
    has_inherited: bool,
}

impl Packed {
    pub(super) fn chain(&self) -> Option<&Chain> {
        self.tip.as_ref().map(|(chain, _)| chain)
    }
}

fn reduced(chain: &Chain) -> Chain {
    let all = Chunk { start: chain.start(), end: chain.end, ..Chunk::default() };
    chain.with_chunks(Vec::from_iter((all.start < all.end).then_some(all)))
}

impl Copier {
    /// Makes the next step move the packed records into a chunk.
    pub fn request_flush(&mut self) {
        self.packed.needs_flush = true;
    }

    /// As [`Self::step`], but with `may_pack` a small append goes to `packer`. It is in the bucket
    /// once [`Packer::write`] has succeeded.
    ///
    /// # Errors
    /// A request or a read failed.
    pub async fn advance(
        &mut self,
        source: &impl Source,
        packer: &Packer,
        may_pack: bool,
    ) -> Result<bool, Error> {
        self.packer = may_pack.then_some(packer.broker());
        self.inherit(source, packer).await?;
        if self.may_pack() && self.pack(source, packer).await? {
            return Ok(true);
        }
        // A chunk that ended within the pieces would hide the rest of them.
        let end = source.with_log(|log| source.end(log))?;
        if self.is_saved && self.packed.chain().is_some_and(|it| it.end > end) {
            return Ok(true);
        }
        self.packed.needs_flush = true;
        let is_complete = self.step(source).await?;
        if is_complete {
            self.packed = Packed { has_inherited: true, ..Packed::default() };
            packer.release(self.key);
        }
        Ok(is_complete)
    }

    /// As [`Self::clear`], and also gives up the pieces and, once it is empty, the index.
    ///
    /// # Errors
    /// A request failed.
    pub async fn remove(&mut self, source: &impl Source, packer: &Packer) -> Result<(), Error> {
        self.clear(source).await?;
        packer.release(self.key);
        if self.is_empty() {
            self.objects.delete_indexes(|| source.with_log(|_| ())).await?;
        }
        Ok(())
    }

    fn may_pack(&self) -> bool {
        let is_current = |it: &Chain| !it.is_closed && it.generation == self.generation;
        self.is_saved
            && !self.packed.needs_flush
            && self.packed.bytes < PACKED_BYTES_MAX
            && self.packer.is_some_and(|id| self.index.packer == Some((id, self.objects.epoch())))
            && matches!(&self.index.chains[..], [chain] if is_current(chain))
    }

    /// Returns whether the packs now have all that is to be copied.
    async fn pack(&mut self, source: &impl Source, packer: &Packer) -> Result<bool, Error> {
        let first = || (reduced(&self.index.chains[0]), self.removals);
        let (mut tip, mut removals) = self.packed.tip.clone().unwrap_or_else(first);
        let mut follow = |tip: &mut Chain, log: &Log| {
            tip.skip_to_floor(log);
            let known = removals.replace(log.removed_deletes().count);
            tip.continues(log, known, source.now())
                && !tip.outlives_compaction(log, source.renews_before())
        };
        let (continues, target) =
            source.with_log(|log| (follow(&mut tip, log), source.end(log)))?;
        let (start, before) = (tip.end, tip.epoch);
        if !continues || start >= target && self.packed.tip.is_none() {
            return Ok(false);
        }
        if start < target {
            let (bytes, end) = source.read(start).await?;
            if bytes.len() >= LARGE_BYTES {
                // This read begins the flush, unless packed records precede it.
                self.append(source, 0, start..end, bytes).await?;
                return Ok(false);
            }
            let describe = |log: &Log| {
                (follow(&mut tip, log) && tip.end == start && end > start)
                    .then(|| (Chunk::of(&bytes, start..end, log), start == floor(log)))
            };
            let Some((chunk, is_first)) = source.with_log(describe)? else { return Ok(false) };
            tip.push(chunk, &bytes)?;
            let chunk = tip.chunks[tip.chunks.len() - 1].clone();
            let (key, writer, generation) = (self.key, self.objects.epoch(), self.generation);
            self.packed.bytes += bytes.len();
            source.note_upload(bytes.len(), chunk.compacted_by.unwrap_or_default());
            packer.push(Piece { key, writer, generation, before, is_first, chunk }, bytes);
        }
        let is_complete = tip.end >= target;
        if is_complete {
            tip.synced = source.now();
        }
        self.packed.tip = Some((reduced(&tip), removals));
        Ok(is_complete)
    }

    /// Makes chunks of an earlier leader's pieces, unless this leader will copy them from its log.
    async fn inherit(&mut self, source: &impl Source, packer: &Packer) -> Result<(), Error> {
        let former = self.index.packer.filter(|_| !self.packed.has_inherited);
        let chain = self.index.chains.first().filter(|it| it.generation >= self.branch);
        if let Some(((broker, _), chain)) = former.zip(chain) {
            let pieces = packer.pieces_of(broker).await?;
            let pieces = link(&chain.chunks, pieces.of(self.key), self.branch);
            let is_needless = |last: &Chunk, log: &Log| {
                last.end <= log.log_start_offset()
                    || last.end <= source.end(log)
                        && log.leader_epoch_at(Offset(last.end.0 - 1)) == last.epoch
            };
            if !source.with_log(|log| pieces.last().is_none_or(|it| is_needless(it, log)))? {
                for run in pieces.chunk_by(|first, second| first.end == second.start) {
                    self.absorb(run).await?;
                }
            }
        }
        self.packed.has_inherited = true;
        Ok(())
    }

    /// Appends consecutive pieces to the first chain, up to the first damaged one.
    async fn absorb(&mut self, run: &[Chunk]) -> Result<(), Error> {
        let ((store, directory), mut bytes, mut count) = (self.objects.store(), Vec::new(), 0);
        for piece in run {
            let read = read_chunk(store, directory, piece).await;
            let Some(batches) = intact(read, &mut Vec::new())? else { break };
            bytes.extend_from_slice(&batches);
            count += 1;
        }
        let Some(last) = run[..count].last() else { return Ok(()) };
        let chunk = Chunk {
            time: last.time,
            epoch: last.epoch,
            compacted_by: run[..count].iter().filter_map(|it| it.compacted_by).max(),
            ..Chunk::holding(&bytes, run[0].start..last.end)
        };
        let bytes = bytes::Bytes::from(bytes);
        let name = self.objects.put(CHUNK, bytes.clone()).await?;
        self.index.chains[0].push(Chunk { name, ..chunk }, &bytes)
    }
}
