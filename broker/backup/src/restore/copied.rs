//! Plans a partition from its copy. The log ends before the first damaged chunk, because
//! that chunk may have held tombstones and transaction markers.

use std::pin::pin;

use futures_util::{StreamExt, stream};
use kelda_objects::Object;
use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{Offset, Timestamp};

use super::groups::Groups;
use super::partitions::{Limit, State};
use super::plan::Draft;
use crate::copy::{Chain, Chunk, Contents, Index, last_run};
use crate::packs::{Piece, link};
use crate::positions::Position;
use crate::{Error, copy, format, intact};

const CONCURRENT_READS: usize = 4;

/// The part of a log that its copy is to supply.
#[derive(Clone, Copy)]
pub(super) struct Part {
    pub(super) start: Offset,
    /// Remote segments hold the records before `start`, so the chunks must begin there.
    pub(super) follows_segments: bool,
    pub(super) limit: Option<Limit>,
}

impl Part {
    /// The consecutive chunks that the log takes.
    fn run(self, mut chunks: Vec<Chunk>) -> Vec<Chunk> {
        chunks.retain(|it| it.end > self.start);
        if !self.follows_segments {
            return last_run(&chunks).to_vec();
        }
        let first = chunks.chunk_by(|first, second| first.end >= second.start).next();
        first.filter(|it| it[0].start <= self.start).unwrap_or_default().to_vec()
    }
}

/// The chunks and pieces of a chain as of a time.
fn newest(chain: &[Chunk], pieces: &[Piece], (at, branch): (Timestamp, i32)) -> Vec<Chunk> {
    let mut chunks = Vec::from_iter(chain.iter().take_while(|it| it.time <= at).cloned());
    chunks.extend(link(&chunks, pieces, branch));
    chunks
}

/// The chunks and pieces that give the log at a cut. A later flush may have read the same offsets
/// after a compaction or a deletion, so the earlier versions count too.
fn at_cut(
    (index, pieces): (&Index, &[Piece]),
    (part, limit): (Part, Limit),
    (at, branch): (Timestamp, i32),
) -> Option<Vec<Chunk>> {
    let is_usable = |it: &Chunk| it.start < limit.end && it.is_whole_at(limit.end, limit.time);
    // A later leader's pieces beyond the cut would hide those of the leader at that time.
    let pieces = &Vec::from_iter(pieces.iter().filter(|it| it.chunk.start < limit.end).cloned());
    let version = |chain: &Chain, time: Timestamp| {
        let stored = chain.chunks.iter().take_while(|it| it.time <= time && is_usable(it));
        let mut chunks = Vec::from_iter(stored.cloned());
        chunks.extend(link(&chunks, pieces, branch).into_iter().take_while(is_usable));
        let run = part.run(chunks);
        let has_start = limit.start.is_none() || run.first()?.start <= part.start;
        (has_start && run.last()?.end >= limit.end).then_some(run)
    };
    let none = Chain::default();
    let mut chains = index.chains_since(limit.time, branch).chain([&none]);
    chains.find_map(|chain| version(chain, at).or_else(|| version(chain, limit.time)))
}

/// The offset up to which the index tells a plan all that it needs: no transaction below it is open
/// at `end`. `None` unless every chunk is listed with its size.
fn described_end(
    chunks: &[Chunk],
    end: Offset,
    (directory, objects): (&str, &[Object]),
) -> Option<Offset> {
    let is_listed = |chunk: &Chunk| {
        let key = format!("{directory}{}", chunk.name);
        let found = objects.binary_search_by(|it| it.key.cmp(&key));
        // A pack's directory, at its end, has been read.
        chunk.position >= 0 || found.is_ok_and(|at| objects[at].size == chunk.size.unsigned_abs())
    };
    let last = chunks.iter().rfind(|it| it.end <= end)?;
    Some(last.contents.as_ref()?.stable).filter(|_| chunks.iter().all(is_listed))
}

/// Checks the copy as of `state`, and adds it to the draft. `groups` gets every batch. Returns the
/// offsets that the bucket should have had.
pub(super) async fn plan(
    state: &State,
    draft: &mut Draft,
    (position, part): (&Position, Part),
    mut groups: Option<&mut Groups>,
) -> Result<std::ops::Range<Offset>, Error> {
    let (store, key) = (&state.store, (draft.name.topic_id, draft.name.partition));
    let directory = copy::directory(store, key.0, key.1);
    let objects = store.list(&directory).await?;
    let epochs = objects.iter().filter_map(|it| Some(format::numbers(&it.key)?.0));
    draft.epoch.0 = epochs.fold(draft.epoch.0, i32::max);
    let index = copy::read_index(store, &objects, &mut draft.findings.damage).await?;
    let chunks = choose(state, draft, &index, (position, part));
    let limit = part.limit.map_or(Offset(i64::MAX), |it| it.end);
    let (first, last) = (chunks.first().map(|it| it.start), chunks.last().map(|it| it.end));
    let expected = first.unwrap_or(part.start)..last.unwrap_or(part.start).min(limit);

    let described = described_end(&chunks, limit, (&directory, &objects))
        .filter(|_| !state.verifies_chunks && groups.is_none() && !part.follows_segments);
    let reads = stream::iter(chunks).map(async |chunk| {
        // Format 4 does not record commit markers, which matter only after a cut.
        let is_enough = chunk.compacted_by.is_some() || state.cuts.are_all_after(chunk.time);
        let known = chunk.contents.clone().filter(|_| is_enough && Some(chunk.end) <= described);
        let bytes = match known {
            Some(_) => Ok(<_>::default()),
            None => state.downloads.read_chunk(store, &directory, &chunk).await,
        };
        (bytes, known, chunk)
    });
    let from = if part.follows_segments { part.start } else { Offset(0) };
    let (mut end, mut open, mut kept) = (part.start, draft.open.clone(), Vec::new());
    let mut reads = pin!(reads.buffered(CONCURRENT_READS));
    while let Some((bytes, known, chunk)) = reads.next().await {
        let Some(bytes) = intact(bytes, &mut draft.findings.damage)? else { break };
        let (bytes, last) = copy::within(&bytes, from..limit)?;
        let scan = || Contents::scan(&bytes, chunk.start..chunk.end, &mut open);
        let contents = known.map_or_else(scan, Ok)?;
        if let Some(groups) = &mut groups {
            for batch in BatchIter::new(&bytes) {
                let batch = batch.map_err(Error::failed)?;
                groups.replay(&batch.header, &bytes.slice_ref(batch.bytes))?;
            }
        }
        (end, draft.reach) = (end.max(contents.next), chunk.end.min(limit));
        draft.committed = draft.committed.max(contents.committed);
        draft.last_epoch = match last.filter(|it| it.next_offset() >= limit) {
            Some(header) => Some(header.partition_leader_epoch),
            None => chunk.epoch.filter(|_| chunk.end == limit),
        };
        kept.push((contents.first, chunk));
    }
    if let Some((start, first)) = kept.first().filter(|_| end > part.start) {
        if !part.follows_segments {
            (draft.log.log_start, draft.log.local_start) = (first.start.max(part.start), *start);
            draft.report_missing(part.start..draft.log.log_start, "deleted since the backup");
        }
        (draft.log.end, draft.open) = (end, open);
        draft.log.chunks = kept.into_iter().map(|(_, chunk)| chunk).collect();
    }
    Ok(expected)
}

fn choose(
    state: &State,
    draft: &mut Draft,
    index: &Index,
    (position, part): (&Position, Part),
) -> Vec<Chunk> {
    let pieces = state.pieces.of((draft.name.topic_id, draft.name.partition));
    let (at, branch) = (state.at, state.branch());
    draft.epoch = pieces.iter().map(|it| it.writer).fold(draft.epoch, Ord::max);
    let chain = index.chain_at(at, branch);
    let is_empty = position.generation >= branch && position.high_watermark <= part.start;
    if chain.is_none() && !is_empty && index.chains.iter().any(|it| !it.chunks.is_empty()) {
        draft.lacks_timeline = true;
    }
    for lost in index.retired.iter().filter(|it| it.has_lost_records && at.is_none()) {
        draft.findings.notes.push(format!(
            "{}: the bucket keeps records below offset {} that the log has lost: restore the topic \
             with --at {}",
            draft.name,
            lost.end,
            lost.retired.0 - 1
        ));
    }
    draft.has_lost_records = chain.is_some_and(|it| it.has_lost_records);
    let time = (at.unwrap_or(Timestamp(i64::MAX)), branch);
    match part.limit {
        Some(limit) => at_cut((index, pieces), (part, limit), time).unwrap_or_default(),
        None => part.run(newest(chain.map_or(&[], |it| &it.chunks), pieces, time)),
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::LeaderEpoch;

    use super::*;

    #[test]
    fn a_cut_finds_its_pieces_behind_those_of_a_later_leader() {
        let piece = |writer, start, end| {
            let chunk = Chunk { start: Offset(start), end: Offset(end), ..Chunk::default() };
            Piece { writer: LeaderEpoch(writer), is_first: true, chunk, ..Piece::default() }
        };
        let (pieces, start) = ([piece(0, 484, 512), piece(2, 719, 727)], Offset(508));
        let limit =
            Limit { time: Timestamp(1), start: Some(start), end: Offset(512), settled: None };
        let part = Part { start, follows_segments: false, limit: Some(limit) };
        let chunks = at_cut((&Index::default(), &pieces), (part, limit), (Timestamp(2), 0));
        assert_eq!(chunks, Some(vec![pieces[0].chunk.clone()]));
    }
}
