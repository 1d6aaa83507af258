//! Plans a partition from its copy. The log ends before the first damaged chunk, because
//! that chunk may have held tombstones and transaction markers.

use std::pin::pin;

use futures_util::{StreamExt, stream};
use kelda_objects::Object;
use protocol_compat::batch::BatchIter;
use protocol_compat::ids::Offset;

use super::groups::Groups;
use super::partitions::State;
use super::plan::Draft;
use crate::copy::{Chunk, Contents, Transactions};
use crate::positions::Position;
use crate::{Error, copy, format, intact};

const CONCURRENT_READS: usize = 4;

/// The offset up to which the index tells a plan all that it needs: no transaction below it is open
/// at the end. `None` unless every chunk is listed with its size.
fn described_end(chunks: &[Chunk], directory: &str, objects: &[Object]) -> Option<Offset> {
    let is_listed = |chunk: &Chunk| {
        let key = format!("{directory}{}", chunk.name);
        let found = objects.binary_search_by(|it| it.key.cmp(&key));
        found.is_ok_and(|at| objects[at].size == chunk.size.unsigned_abs())
    };
    Some(chunks.last()?.contents.as_ref()?.stable).filter(|_| chunks.iter().all(is_listed))
}

/// Checks the copy as of `state`, and completes the draft. `groups` gets every batch.
pub(super) async fn plan(
    state: &State,
    draft: &mut Draft,
    position: &Position,
    mut groups: Option<&mut Groups>,
) -> Result<(), Error> {
    let (store, at, branch) = (&state.store, state.at, state.branch());
    let directory = copy::directory(store, draft.name.topic_id, draft.name.partition);
    let objects = store.list(&directory).await?;
    let epochs = objects.iter().filter_map(|it| Some(format::numbers(&it.key)?.0));
    draft.epoch.0 = epochs.max().unwrap_or(0);
    let index = copy::read_index(store, &objects, &mut draft.findings.damage).await?;
    let chain = index.chain_at(at, branch).cloned();
    let is_empty = position.generation >= branch && position.high_watermark <= position.log_start;
    if chain.is_none() && !is_empty && index.chains.iter().any(|it| !it.chunks.is_empty()) {
        draft.findings.damage.push(format!("{}: no backup has followed the takeover", draft.name));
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
    let mut chain = chain.unwrap_or_default();
    draft.has_lost_records = chain.has_lost_records;
    if let Some(later) = chain.chunks.iter().position(|it| at.is_some_and(|at| it.time > at)) {
        chain.end = chain.chunks[later].start;
        chain.chunks.truncate(later);
    }
    chain.chunks.retain(|it| it.end > position.log_start);
    let described = described_end(&chain.chunks, &directory, &objects)
        .filter(|_| !state.verifies_chunks && groups.is_none());
    let reads = stream::iter(chain.chunks).map(async |chunk| {
        let known = chunk.contents.clone().filter(|_| Some(chunk.end) <= described);
        let bytes = match known {
            Some(_) => Ok(<_>::default()),
            None => copy::read_chunk(store, &directory, &chunk).await,
        };
        (bytes, known, chunk)
    });
    let (mut end, mut open, mut chunks) = (position.log_start, Transactions::new(), Vec::new());
    let mut reads = pin!(reads.buffered(CONCURRENT_READS));
    while let Some((bytes, known, chunk)) = reads.next().await {
        let Some(bytes) = intact(bytes, &mut draft.findings.damage)? else { break };
        let scan = || Contents::scan(&bytes, chunk.start..chunk.end, &mut open);
        let Contents { first, next, .. } = known.map_or_else(scan, Ok)?;
        if let Some(groups) = &mut groups {
            for batch in BatchIter::new(&bytes) {
                let batch = batch.map_err(Error::failed)?;
                groups.replay(&batch.header, &bytes.slice_ref(batch.bytes))?;
            }
        }
        end = end.max(next);
        chunks.push((first, chunk));
    }
    if let Some((start, first)) = chunks.first().filter(|_| end > position.log_start) {
        let log = &mut draft.log;
        (log.log_start, log.local_start, log.end) =
            (first.start.max(position.log_start), *start, end);
        log.chunks = chunks.into_iter().map(|(_, chunk)| chunk).collect();
        draft.report_missing(position.log_start..draft.log.log_start, "deleted since the backup");
        open.into_iter().for_each(|(producer, (epoch, first))| draft.abort(producer, epoch, first));
    }
    draft.report_missing(end..chain.end, "lost from the bucket");
    draft.report_missing(end.max(chain.end)..position.high_watermark, "not in the backup");
    Ok(())
}
