//! Finds the aborted transactions that have records in a remote segment.
//!
//! A transaction is indexed in the segment of its marker, which may be a later remote or local one.

use std::rc::Rc;

use kelda_tiered::Indexes;
use protocol_compat::ids::Offset;
use storage::format::txn_index::AbortedTxn;

use super::segment::Cursor;
use super::{Located, locate};
use crate::partition::{Partition, reader};
use crate::remote_log::error::Error;
use crate::remote_log::handle::Handle;

/// The segments without aborts that are passed before the core serves requests again.
const STEP_SEGMENTS: usize = 4_096;

/// Every aborted transaction with records in a segment below the offset `until`.
#[derive(Clone, Debug)]
pub(super) struct Aborted {
    pub(super) until: Offset,
    /// In the order of their markers. A marker in the local log has the highest possible offset.
    pub(super) list: Rc<[AbortedTxn]>,
}

pub(super) async fn find(handle: &Handle, cursor: &Cursor) -> Result<Aborted, Error> {
    let until = handle.with_log(|log| log.last_stable_offset())?.min(cursor.end());
    let (mut list, mut current) = (Vec::new(), Some(cursor.clone()));
    let mut next = cursor.segment().start_offset;
    loop {
        if let Some(cursor) = current.take() {
            let read = |indexes: &Indexes| Ok((indexes.aborted()?, has_decided(indexes, until)));
            let (entries, is_decided) = cursor.with_indexes(handle, read).await?;
            for entry in
                entries.into_iter().filter(|it| (next..cursor.end()).contains(&it.last_offset))
            {
                list.extend(Some(entry).filter(|entry| entry.first_offset < until));
                if entry.last_stable_offset >= until {
                    return Ok(Aborted { until, list: list.into() });
                }
            }
            next = cursor.end();
            if is_decided && next > cursor.segment().end_offset {
                return Ok(Aborted { until, list: list.into() });
            }
        }
        if let Some(local) = find_local(handle, next, until).await? {
            list.extend(local);
            return Ok(Aborted { until, list: list.into() });
        }
        let skipped = skip_without_aborts(handle, next)?;
        if skipped > next {
            next = skipped;
            tokio::task::yield_now().await;
        } else if let Located::Remote(found) = locate(handle, next).await? {
            current = Some(Cursor::open(handle, found.segment, Offset(found.last.0 + 1)).await?);
        }
    }
}

/// Whether every transaction that began below `until` has ended by the end of this segment.
fn has_decided(indexes: &Indexes, until: Offset) -> bool {
    // Kafka writes a snapshot without producers when it has lost them.
    indexes.producers().is_ok_and(|all| {
        !all.is_empty() && !all.iter().any(|it| (Offset(0)..until).contains(&it.txn_first_offset))
    })
}

/// The first offset from `next` on that is local, or whose segment may have aborts.
fn skip_without_aborts(handle: &Handle, mut next: Offset) -> Result<Offset, Error> {
    handle.with_tiers(|log, catalog, history| {
        for found in catalog.following(next, history).take(STEP_SEGMENTS) {
            let is_local = next >= log.local_log_start_offset();
            if is_local || found.first > next || !found.segment.txn_index_empty {
                break;
            }
            next = Offset(found.last.0 + 1);
        }
        next
    })
}

/// The transactions with markers from `next` on; `None` if `next` is not in the local log.
async fn find_local(
    handle: &Handle,
    next: Offset,
    until: Offset,
) -> Result<Option<Vec<AbortedTxn>>, Error> {
    let read = |partition: &Partition| {
        let mut replica = partition.replica.borrow_mut();
        let log = replica.log_mut();
        (next >= log.local_log_start_offset())
            .then(|| log.aborted_transactions(next, until))
            .transpose()
    };
    let found = reader::read(&handle.core, &handle.partition, None, read).await;
    handle.partition()?;
    let entry = |it: storage::log::AbortedTransaction| AbortedTxn {
        producer_id: it.producer_id,
        first_offset: it.first_offset,
        last_offset: Offset(i64::MAX),
        last_stable_offset: until,
    };
    Ok(found.map_err(|_| Error::Local(next))?.map(|list| list.into_iter().map(entry).collect()))
}
