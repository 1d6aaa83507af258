//! Uploads the sealed segments of a partition that this broker leads.

use std::cell::Cell;
use std::io;
use std::sync::{Arc, Mutex};

use kelda_objects::{Payload, PutMode};
use kelda_tiered::rules::{Limits, Tiers};
use kelda_tiered::{History, Indexes, Manifest, Record, Segment, SegmentId, State, layout};
use protocol_compat::ids::{Offset, Uuid};
use storage::log::{SealedSegment, SegmentReader};

use super::error::Error;
use super::handle::{Handle, local_segments};
use super::replicas::{Tiered, retry};
use super::stats::{Count, count};
use super::{backup, deletion, lock, metadata};
use crate::log_dirs::space::Space;
use crate::partition::read_error::report_io;
use crate::runtime::background::Background;
use crate::runtime::concurrent;
use crate::runtime::device::PIECE_BYTES;
use crate::runtime::host;

/// The concurrent uploads of one partition, so that small segments keep up despite the latency.
const CONCURRENT: usize = 8;
/// The segments that are planned together.
const PLANNED_MAX: usize = 256;
const FAILED: &str = "failed to upload a segment: retrying";

/// Uploads until no segment is due, or until the replica may no longer upload.
pub(super) async fn run(handle: &Handle, tiered: &Tiered) {
    loop {
        let plan = async || {
            check(handle)?;
            tiered.sync_once(handle).await?;
            tiered.publish_remote_end(handle)?;
            plan(handle)
        };
        let segments = retry(handle, FAILED, plan).await.unwrap_or_default();
        if segments.is_empty() {
            return;
        }
        backup::schemas::await_stored(&handle.core, &handle.storage).await;
        if !upload_all(handle, tiered, segments).await {
            return;
        }
    }
}

pub(super) fn check(handle: &Handle) -> Result<(), Error> {
    let is_tiered = handle.leader()?.replica.borrow().log().is_tiered();
    (is_tiered && super::may_write(&handle.core)).then_some(()).ok_or(Error::Cancelled)
}

/// The segments that are due, oldest first.
fn plan(handle: &Handle) -> Result<Vec<SealedSegment>, Error> {
    let topic = handle.leader()?.topic.tiered.get();
    let (max_age, now) = (handle.storage.config().upload_max_age, handle.core.wall_clock().0);
    handle.with_tiers(|log, catalog, history| {
        let (all, mut planned) = (local_segments(log), Vec::new());
        let mut local = &all[..];
        while planned.len() < PLANNED_MAX {
            let tiers = Tiers::new(catalog, history, log.log_start_offset(), local);
            let first = log.first_append_from(tiers.first_pending());
            let age_ms = first.and_then(|first| u128::try_from(now.saturating_sub(first.0)).ok());
            let lag = match max_age {
                Some(max_age) if age_ms >= Some(max_age.as_millis()) => Limits::default(),
                _ => Limits::new(topic.copy_lag_ms, topic.copy_lag_bytes),
            };
            let next = tiers.next_upload(log.last_stable_offset(), lag, now);
            let Some(segment) = next.and_then(|it| log.sealed_segment(it.base)) else { break };
            local = &local[local.partition_point(|it| it.base < segment.end_offset())..];
            planned.push(segment);
        }
        planned
    })
}

/// One segment on its way to the store.
struct Upload {
    local: SealedSegment,
    id: SegmentId,
    /// Set once COPY_SEGMENT_STARTED is committed. Objects may exist from then on.
    started: Option<Segment>,
    /// The quota for the next put was charged, in this attempt or in one that failed before its put.
    has_quota: bool,
    /// The store has the records, so a retry puts only the other objects.
    has_records: bool,
    is_stored: bool,
}

/// Returns whether all segments were finished.
async fn upload_all(handle: &Handle, tiered: &Tiered, segments: Vec<SealedSegment>) -> bool {
    let is_cancelled = Cell::new(false);
    let copy = async |local| {
        let id = SegmentId::from(Uuid::new_v4());
        tiered.uploads.borrow_mut().insert(id);
        let mut upload = Upload {
            local,
            id,
            started: None,
            has_quota: false,
            has_records: false,
            is_stored: false,
        };
        let attempt = async || match is_cancelled.get() {
            true => Err(Error::Cancelled),
            false => upload.attempt(handle).await,
        };
        upload.is_stored = retry(handle, FAILED, attempt).await.is_some();
        upload
    };
    let commit = async |uploads: Vec<Upload>| {
        let ready = uploads.iter().take_while(|it| it.is_stored && !is_cancelled.get()).count();
        let (ready, abandoned) = uploads.split_at(ready);
        let ready = Vec::from_iter(ready.iter().filter_map(|it| it.started.clone()));
        if !finish(handle, tiered, &ready, None).await || !abandoned.is_empty() {
            is_cancelled.set(true);
        }
        // No COPY_SEGMENT_FINISHED was sent for these, so no replica can rely on their objects.
        discard(handle, abandoned.iter().filter_map(|it| it.started.as_ref())).await;
        for upload in uploads {
            tiered.uploads.borrow_mut().remove(&upload.id);
        }
    };
    concurrent::pipeline(CONCURRENT, segments, copy, commit).await;
    !is_cancelled.get()
}

/// Appends COPY_SEGMENT_FINISHED. Returns false if that was cancelled, with an unknown outcome.
///
/// The same batch starts the deletion of a rewrite's `original`. Kafka keeps one finished segment
/// for each start offset, so it would never delete the objects of the other.
pub(super) async fn finish(
    handle: &Handle,
    tiered: &Tiered,
    segments: &[Segment],
    original: Option<&Segment>,
) -> bool {
    let Handle { core, storage, name, .. } = handle;
    let append = async || {
        check(handle)?;
        let mut records = deletion::updates(core, name, segments.iter(), State::CopyFinished);
        records.extend(deletion::updates(core, name, original.into_iter(), State::DeleteStarted));
        metadata::append(core, storage, name, &records).await?;
        tiered.publish_remote_end(handle)
    };
    let is_finished = segments.is_empty() || retry(handle, FAILED, append).await.is_some();
    // A new leader, or the deletion of the topic, may have overtaken the upload.
    let catalog = metadata::catalog(core, storage, name).ok();
    let is_deleted = |segment: &&Segment| {
        let state = catalog.as_ref().map(|catalog| catalog.state(segment.id));
        matches!(state, Some(Some(State::DeleteStarted)))
            || (state == Some(None) && is_finished)
            || core.image().topics().deleted().any(|id| id == name.topic_id)
    };
    let deleted: Vec<&Segment> = segments.iter().filter(is_deleted).collect();
    drop(catalog);
    // Otherwise a retained state may need them, and the deletion that has begun removes them later.
    if storage.backup_retention_ms() == 0 {
        discard(handle, deleted.into_iter()).await;
    }
    is_finished
}

/// Deletes the objects of uploads that will never be read. After a failure the next leader does it.
async fn discard(handle: &Handle, segments: impl Iterator<Item = &Segment>) {
    let segments: Vec<Segment> = segments.cloned().collect();
    if !segments.is_empty() {
        let _ =
            deletion::delete_objects(&handle.core, &handle.storage, &handle.name, &segments).await;
    }
}

impl Upload {
    async fn attempt(&mut self, handle: &Handle) -> Result<(), Error> {
        self.check(handle)?;
        let _slot = handle.storage.uploads.take().await;
        self.check(handle)?;
        let (core, topic) = (&handle.core, &handle.name.topic);
        count(core, topic, Count::CopyRequests, 1);
        let result = self.copy(handle).await;
        match &result {
            Ok(()) => count(core, topic, Count::CopyBytes, self.local.size_bytes().into()),
            Err(Error::Cancelled) => {}
            Err(_) => count(core, topic, Count::CopyErrors, 1),
        }
        result
    }

    fn check(&self, handle: &Handle) -> Result<(), Error> {
        let is_deleted =
            handle.with_log(|log| log.log_start_offset() >= self.local.end_offset())?;
        if is_deleted || self.local.is_obsolete() { Err(Error::Cancelled) } else { check(handle) }
    }

    async fn copy(&mut self, handle: &Handle) -> Result<(), Error> {
        let Handle { core, storage, name, .. } = handle;
        let size = u64::from(self.local.size_bytes());
        // This comes first, so that the oldest segment asks for the quota first.
        if !self.has_records && !std::mem::replace(&mut self.has_quota, true) {
            storage.copy_rate.take(size).await;
        }
        let files = self.read(handle, SealedSegment::read_indexes).await?;
        let indexes = Indexes::new(
            files.offset.into(),
            files.time.into(),
            files.producer_snapshot.into(),
            self.local.epochs(),
            files.transaction.into(),
        );
        self.check(handle)?;
        let segment = match &self.started {
            Some(segment) => segment.clone(),
            None => {
                let segment = self.describe(handle, &indexes)?;
                metadata::append(core, storage, name, &[Record::add(name, &segment)]).await?;
                self.started.insert(segment).clone()
            }
        };
        let is_direct = core.config().settings.int("kelda.direct.io.min.bytes") > 0;
        let reader = self.read(handle, move |it| it.reader(is_direct)).await?;
        let (failure, space) = (Arc::default(), Arc::clone(&handle.partition()?.space));
        let records = payload((reader, space), size, Arc::clone(&failure));
        let store = storage.store();
        let [records_key, indexes_key, manifest_key] = layout::keys(store.prefix(), name, &segment);
        let manifest = Manifest::new(name, &segment, &indexes, storage.chunk_size).encode();
        let joined = indexes.join();
        drop(indexes);
        self.has_quota = false;
        let put_records = async {
            if self.has_records {
                Ok(())
            } else {
                store.put(&records_key, records, PutMode::Overwrite).await
            }
        };
        let (records, joined) =
            tokio::join!(put_records, store.put(&indexes_key, joined, PutMode::Overwrite),);
        // A truncation may have changed the file while the store was reading it.
        self.check(handle)?;
        if let Some(cause) = lock(&failure).take() {
            return self.fail(handle, cause);
        }
        self.has_records = records.is_ok();
        records.and(joined)?;
        store.put(&manifest_key, manifest, PutMode::Overwrite).await?;
        tracing::debug!(partition = %name, key = records_key, "uploaded a segment");
        Ok(())
    }

    fn describe(&self, handle: &Handle, indexes: &Indexes) -> Result<Segment, Error> {
        let Self { local, id, .. } = self;
        let (base, last) = (local.base_offset(), Offset(local.end_offset().0 - 1));
        let epochs = History::new(local.epochs(), local.end_offset()).of_segment(base, last);
        if epochs.is_empty() {
            return Err(Error::NoEpoch(base));
        }
        let (size, timestamp) = (local.size_bytes(), local.max_timestamp().0);
        let mut segment = Segment::new(*id, base, last, size, timestamp, epochs);
        segment.txn_index_empty = indexes.transaction.is_empty();
        segment.broker = handle.core.shared.node_id();
        segment.event_timestamp = handle.core.wall_clock().0;
        Ok(segment)
    }

    /// Reads the local segment on the pool.
    async fn read<T: Send + 'static>(
        &self,
        handle: &Handle,
        read: impl FnOnce(&SealedSegment) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let local = self.local.clone();
        let result =
            handle.core.shared.pool.call_in(Background::Transfer, move || read(&local)).await?;
        result.or_else(|cause| self.fail(handle, cause))
    }

    /// Reports a failed read of the local segment. Damage takes the replica offline.
    fn fail<T>(&self, handle: &Handle, cause: io::Error) -> Result<T, Error> {
        self.check(handle)?;
        let _ = report_io(&handle.core, &handle.partition()?, cause);
        Err(Error::Local(self.local.base_offset()))
    }
}

/// Every replica deletes its copy after the upload, so the put of a damaged one must fail.
fn payload(
    (reader, space): (SegmentReader, Arc<Space>),
    size: u64,
    failure: Arc<Mutex<Option<io::Error>>>,
) -> Payload {
    let reader = Mutex::new(reader);
    Payload::reader(size, move |range| {
        // This thread's earlier transfers were for other work.
        host::take_thread_bytes();
        let mut pieces = Vec::new();
        for start in range.clone().step_by(PIECE_BYTES as usize) {
            let read = lock(&reader).read(start..range.end.min(start + PIECE_BYTES));
            pieces.extend(read.map_err(|cause| lock(&failure).insert(cause).kind())?);
            space.device.pace_thread(|| false);
        }
        Ok(pieces)
    })
}
