//! Replaces a remote segment that the log start divides with one that lacks the trimmed records.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use controller::stated::Files;
use kelda_objects::{Payload, PutMode};
use kelda_tiered::rules::{Tiers, may_delete};
use kelda_tiered::{Manifest, Record, Segment, SegmentId, layout};
use protocol_compat::ids::{Offset, Uuid};
use storage::log::{TRIM_PASSES, records_from};

use super::error::{Error, damaged_object};
use super::handle::Handle;
use super::read::segment::Cursor;
use super::replicas::{Tiered, report};
use super::{deletion, metadata, upload};
use crate::runtime::budget::Kind;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::{self, Task};

const READ_BYTES: u32 = 1 << 20;
/// After a failure that may pass, the next attempt waits for this part of the usual delay.
const RETRY_DIVISOR: u32 = 24;

/// When a replica rewrites a segment. Followers keep the time too, so elections do not postpone it.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    next: Cell<Option<(SegmentId, Instant)>>,
    is_running: Cell<bool>,
}

/// Further trims often take the whole segment meanwhile.
fn delay(handle: &Handle) -> Duration {
    let interval_ms = handle.core.config().log_retention_check_interval_ms;
    Duration::from_millis(interval_ms.saturating_mul(TRIM_PASSES.into()).min(1 << 40))
}

/// An original stays for the backup's retention, so rewrites that far apart keep at most two copies
/// in the store. The segment's own time counts, because a restart must not begin this wait anew.
fn is_recent(handle: &Handle, segment: &Segment) -> bool {
    let retention_ms = u64::try_from(handle.storage.backup_retention_ms()).unwrap_or(0);
    handle.core.wall_clock().0.abs_diff(segment.event_timestamp) < retention_ms
}

/// Notes the segment that the log start divides, and lets a leader rewrite it when that is due.
pub(super) fn start_if_due(handle: &Handle, tiered: &Rc<Tiered>) -> Result<(), Error> {
    let (schedule, now) = (&tiered.rewrites, monotonic());
    let epoch = handle.partition()?.replica.borrow().leader_epoch();
    let (start, divided) = handle.with_tiers(|log, catalog, history| {
        let start = log.durable_log_start();
        (start, Tiers::new(catalog, history, start, &[]).divided().find(|it| may_delete(epoch, it)))
    })?;
    let Some(old) = divided.filter(|_| !schedule.is_running.get()) else { return Ok(()) };
    let known = schedule.next.get().filter(|(id, _)| *id == old.id);
    let due = known.map_or_else(|| now + delay(handle), |(_, due)| due);
    schedule.next.set(Some((old.id, due)));
    // A leader of an earlier release would take an unfinished rewrite for abandoned, and delete it.
    let are_upgraded = || Files::new(&handle.core.image(), &BTreeMap::new()).are_all_known();
    if due > now || is_recent(handle, &old) || upload::check(handle).is_err() || !are_upgraded() {
        return Ok(());
    }
    let Some(new) = old.rewritten(start, Uuid::new_v4()) else { return Ok(()) };
    schedule.is_running.set(true);
    let (handle, tiered) = (handle.clone(), Rc::clone(tiered));
    tasks::spawn(Task::Upload, async move {
        let id = new.id;
        tiered.uploads.borrow_mut().insert(id);
        if let Err(error) = run(&handle, &tiered, &old, new).await {
            let may_pass = error.is_transient() || matches!(error, Error::Cancelled);
            let delay = delay(&handle) / if may_pass { RETRY_DIVISOR } else { 1 };
            tiered.rewrites.next.set(Some((old.id, monotonic() + delay)));
            if !matches!(error, Error::Cancelled) {
                let message = "failed to remove trimmed records from a remote segment";
                report(&handle.core, &handle.name, message, &error);
            }
        }
        tiered.uploads.borrow_mut().remove(&id);
        tiered.rewrites.is_running.set(false);
    });
    Ok(())
}

async fn run(handle: &Handle, tiered: &Tiered, old: &Segment, new: Segment) -> Result<(), Error> {
    let Handle { core, storage, name, .. } = handle;
    let _slot = storage.uploads.take().await;
    let mut cursor = Cursor::open(handle, old.clone(), Offset(i64::MAX)).await?;
    let head = read_head(handle, &mut cursor, new.first_offset()).await?;
    let _charge = core.memory.force(Kind::ReadAhead, head.len());
    let size = head.len() as u64 + u64::from(old.size) - cursor.position();
    let size = u32::try_from(size).map_err(|error| Error::damaged(cursor.records_key(), error))?;
    let (broker, event_timestamp) = (core.shared.node_id(), core.wall_clock().0);
    let new = [Segment { size, broker, event_timestamp, ..new }];
    storage.copy_rate.take(size.into()).await;
    upload::check(handle)?;
    metadata::append(core, storage, name, &[Record::add(name, &new[0])]).await?;
    if let Err(error) = store(handle, &cursor, head, &new[0]).await {
        // No COPY_SEGMENT_FINISHED was sent. If this fails too, the next rewrite makes it obsolete.
        let _ = deletion::delete(core, storage, name, &new).await;
        return Err(error);
    }
    upload::finish(handle, tiered, &new, Some(old)).await.then_some(()).ok_or(Error::Cancelled)
}

/// The first batches that stay, without the records below `first`. The cursor ends after them.
async fn read_head(handle: &Handle, cursor: &mut Cursor, first: Offset) -> Result<Bytes, Error> {
    cursor.seek(handle, first).await?;
    let batches = cursor.next(handle, READ_BYTES).await?.unwrap_or_default().bytes;
    let head = handle.core.shared.pool.call_heavy(move || records_from(&batches, first)).await?;
    head.map(Bytes::from).map_err(|error| Error::damaged(cursor.records_key(), error))
}

/// Puts the objects of `new`: `head`, and what the original has after the position of `old`.
async fn store(handle: &Handle, old: &Cursor, head: Bytes, new: &Segment) -> Result<(), Error> {
    let (Handle { storage, name, .. }, store) = (handle, handle.storage.store());
    let [removed, added] =
        [old.position(), head.len() as u64].map(|it| u32::try_from(it).unwrap_or(u32::MAX));
    let indexes = old.with_indexes(handle, |it| Ok(it.with_new_head(removed, added))).await?;
    let manifest = Manifest::new(name, new, &indexes, storage.chunk_size);
    let [records_key, indexes_key, manifest_key] = layout::keys(store.prefix(), name, new);
    store.put(&indexes_key, indexes.join(), PutMode::Overwrite).await?;
    store.put(&records_key, payload(handle, old, head, new.size), PutMode::Overwrite).await?;
    // The store copied the batches unchecked, and the original is deleted next.
    let mut written = Cursor::of_upload(handle, new.clone(), manifest.clone());
    while written.next(handle, READ_BYTES).await?.is_some() {
        upload::check(handle)?;
    }
    upload::check(handle)?;
    Ok(store.put(&manifest_key, manifest.encode(), PutMode::Overwrite).await?)
}

fn payload(handle: &Handle, old: &Cursor, head: Bytes, size: u32) -> Payload {
    let store = handle.storage.store().clone();
    let (key, manifest, rest) =
        (old.records_key().to_owned(), old.manifest().clone(), old.position());
    Payload::fetcher(size.into(), move |range: Range<u64>| {
        let (store, key, manifest) = (store.clone(), key.clone(), manifest.clone());
        let in_head = |at: u64| at.min(head.len() as u64);
        let first = head.slice(in_head(range.start) as usize..in_head(range.end) as usize);
        let [start, end] = [range.start, range.end].map(|at| rest + at - in_head(at));
        async move {
            if start == end {
                return Ok(first);
            }
            let stored = store.get(&key, Some(manifest.object_range(start..end))).await?;
            let tail = manifest.decompress(start..end, stored);
            let tail = tail.map_err(|error| damaged_object(&key, error))?;
            Ok(if first.is_empty() { tail } else { [first, tail].concat().into() })
        }
    })
}
