//! Reads records that are only in remote storage.
//!
//! ```text
//!   windows.rs   Fetch: verified batches in memory, loaded in the background
//!   demand.rs    which windows a request loads
//!   memory.rs    which windows give up their memory
//!   offsets.rs   ListOffsets
//!   aborted.rs   the aborted transactions of a segment
//!   segment.rs   the objects of one segment
//! ```

mod aborted;
pub(crate) mod demand;
mod memory;
pub(crate) mod offsets;
pub(super) mod segment;
pub(crate) mod windows;

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use bytes::Bytes;
use controller::history::accepted_gap;
use kelda_tiered::Found;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{Offset, PartitionIndex, TopicId};
use storage::log::AbortedTransaction;
use tokio::sync::Semaphore;

use self::segment::{Cursor, Objects};
use self::windows::Window;
use super::error::Error;
use super::handle::Handle;
use crate::core::Core;
use crate::partition::Partition;

/// The manifests that a core keeps.
const OPENED_MAX: usize = 256;
/// The `.indexes` objects that a core reads at the same time.
const INDEX_READS_MAX: usize = 8;

type Windows = BTreeMap<(TopicId, PartitionIndex), Vec<Rc<Window>>>;

/// The remote reads of one core.
#[derive(Debug)]
pub(super) struct Reads {
    windows: RefCell<Windows>,
    /// The memory for windows: the free KiB, and their total.
    memory: OnceCell<(Arc<Semaphore>, u32)>,
    /// Of the loads that wait for that memory, only the first looks for windows to evict.
    memory_queue: tokio::sync::Mutex<()>,
    opened: RefCell<VecDeque<Rc<Objects>>>,
    index_slots: Semaphore,
}

impl Default for Reads {
    fn default() -> Self {
        let (windows, memory, memory_queue, opened) = Default::default();
        Self { windows, memory, memory_queue, opened, index_slots: Semaphore::new(INDEX_READS_MAX) }
    }
}

impl Reads {
    pub(super) fn forget(&self, key: (TopicId, PartitionIndex)) {
        self.windows.borrow_mut().remove(&key);
    }

    fn remember(&self, objects: &Rc<Objects>) {
        let mut opened = self.opened.borrow_mut();
        opened.truncate(OPENED_MAX - 1);
        opened.push_front(Rc::clone(objects));
    }
}

enum Located {
    Remote(Found),
    Local,
}

/// The tier and the segment from which the log continues at `offset`.
async fn locate(handle: &Handle, offset: Offset) -> Result<Located, Error> {
    // A restore has reported the offsets that it could not find. Any other gap is an error.
    let is_accepted = |end| {
        let partition = (handle.name.topic_id, handle.name.partition);
        accepted_gap(&handle.core.image(), partition, end).is_some_and(|start| start <= offset)
    };
    let find = || {
        handle.with_tiers(|log, catalog, history| {
            if offset >= log.local_log_start_offset() {
                return Some(Located::Local);
            }
            let found = catalog.following(offset, history).next()?;
            (found.first == offset || is_accepted(found.first)).then_some(Located::Remote(found))
        })
    };
    handle.load().await?;
    if let Some(located) = find()? {
        return Ok(located);
    }
    handle.sync().await?;
    find()?.ok_or(Error::NoSegment(offset))
}

/// About `max_bytes` of batches from the one with `offset` on, for the broker's own work. With
/// `is_stable`, they end at the last stable offset, and come with their aborted transactions. `None`
/// if the local log has the offset.
pub(crate) async fn batches(
    core: &Rc<Core>,
    partition: &Weak<Partition>,
    (offset, max_bytes): (Offset, u32),
    is_stable: bool,
) -> Result<Option<(Bytes, Vec<AbortedTransaction>)>, ErrorCode> {
    let is_remote = |it: &Rc<Partition>| {
        let replica = it.replica.borrow();
        (replica.log().log_start_offset()..replica.log().local_log_start_offset()).contains(&offset)
    };
    let Some(handle) = partition.upgrade().filter(is_remote).and_then(|it| Handle::of(core, &it))
    else {
        return Ok(None);
    };
    let read = async {
        let Located::Remote(found) = locate(&handle, offset).await? else { return Ok(None) };
        let mut cursor = Cursor::open(&handle, found.segment, Offset(found.last.0 + 1)).await?;
        cursor.seek(&handle, offset).await?;
        let batches = cursor.next(&handle, max_bytes).await?.ok_or(Error::NoSegment(offset))?;
        if !is_stable || !batches.is_transactional {
            return Ok(Some((batches.bytes, Vec::new())));
        }
        let aborted = aborted::find(&handle, &cursor).await?;
        let size =
            batches.start_of(batches.ends.partition_point(|(last, _)| *last < aborted.until));
        let list = aborted.list.iter().filter(|it| it.last_offset >= offset);
        let list = list.map(|it| AbortedTransaction {
            producer_id: it.producer_id,
            first_offset: it.first_offset,
        });
        Ok(Some((batches.bytes.slice(..size as usize), list.collect())))
    };
    Box::pin(read).await.map_err(|error: Error| error.code())
}

/// Whether retention or DeleteRecords explain a failed read at `offset`. The next request then gets
/// OFFSET_OUT_OF_RANGE, at the latest once the leader has moved its log start.
async fn is_deleted(handle: &Handle, offset: Offset) -> bool {
    let _ = handle.sync().await;
    let is_deleted = handle.with_tiers(|log, catalog, history| {
        offset < log.log_start_offset()
            || (offset < catalog.deleted_end() && catalog.find(offset, history).is_none())
    });
    // A replica that was closed or truncated meanwhile cannot tell, and has no reader left.
    is_deleted.unwrap_or_else(|error| matches!(error, Error::Cancelled))
}
