//! Plans a partition from its copy. The log ends before the first damaged chunk, because
//! that chunk may have held tombstones and transaction markers.

use std::collections::BTreeMap;
use std::pin::pin;

use futures_util::{StreamExt, stream};
use kelda_objects::Store;
use protocol_compat::batch::BatchIter;
use protocol_compat::ids::Timestamp;

use super::groups::Groups;
use super::plan::Draft;
use crate::positions::Position;
use crate::{Error, copy, format, intact};

const CONCURRENT_READS: usize = 4;

/// Verifies the copy as of `at` on the timeline `branch`, and completes the draft. `groups` gets
/// every batch.
pub(super) async fn plan(
    store: &Store,
    draft: &mut Draft,
    position: &Position,
    (at, branch): (Option<Timestamp>, i32),
    mut groups: Option<&mut Groups>,
) -> Result<(), Error> {
    let directory = copy::directory(store, draft.name.topic_id, draft.name.partition);
    let objects = store.list(&directory).await?;
    let epochs = objects.iter().filter_map(|it| Some(format::numbers(&it.key)?.0));
    draft.epoch.0 = epochs.max().unwrap_or(0);
    let index = copy::read_index(store, &objects, &mut draft.findings.damage).await?;
    let chain = index.chain_at(at, branch).cloned();
    if chain.is_none() && index.chains.iter().any(|it| !it.chunks.is_empty()) {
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
    let (mut end, mut open, mut chunks) = (position.log_start, BTreeMap::new(), Vec::new());
    let reads = stream::iter(chain.chunks.into_iter().filter(|it| it.end > position.log_start))
        .map(async |chunk| (copy::read_chunk(store, &directory, &chunk).await, chunk));
    let mut reads = pin!(reads.buffered(CONCURRENT_READS));
    while let Some((bytes, chunk)) = reads.next().await {
        let Some(bytes) = intact(bytes, &mut draft.findings.damage)? else { break };
        let mut start = chunk.start;
        for batch in BatchIter::new(&bytes) {
            let batch = batch.map_err(Error::failed)?;
            let header = batch.header;
            if header.attributes.is_control() {
                open.remove(&header.producer_id);
            } else if header.attributes.is_transactional() {
                open.entry(header.producer_id)
                    .or_insert((header.producer_epoch, header.base_offset));
            }
            if let Some(groups) = &mut groups {
                groups.replay(&header, &bytes.slice_ref(batch.bytes))?;
            }
            (start, end) = (start.min(header.base_offset), end.max(header.next_offset()));
        }
        chunks.push((start, chunk));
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
