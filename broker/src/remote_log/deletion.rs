//! Deletes remote segments, including those of deleted topics.
//!
//! A deleted topic has no leader any more. The leader of each metadata partition therefore deletes
//! the segments that its partition lists, which also works after a restart or an election.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use controller::{MetadataImage, history};
use kelda_tiered::layout::{self, Kind};
use kelda_tiered::record::TOPIC;
use kelda_tiered::{Record, Segment, SegmentId, State, TopicIdPartition};
use protocol_compat::ids::{TopicId, Uuid};

use super::error::Error;
use super::replicas::report;
use super::stats::{Count, count};
use super::{RemoteStorage, backup, lock, may_write, metadata};
use crate::core::Core;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks;

/// The segments that are deleted together.
pub(super) const SEGMENTS_MAX: usize = 256;
/// The most segments whose deletion one failed request repeats, if each manifest needs a request.
const ORDERED_SEGMENTS_MAX: usize = 16;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The longest pause after passes that failed, and the failed partitions that end a pass.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
const FAILURES_MAX: usize = 8;
/// The task intervals for which a segment lingers: ten minutes by default.
const LINGER_INTERVALS: u32 = 20;
/// The cache's file is replaced this often, because its free blocks keep deleted records too.
const CACHE_FILE_LIFETIME: Duration = Duration::from_secs(3_600);

/// Segments whose objects were deleted while a former leader may still have been putting them.
/// They stay in DELETE_SEGMENT_STARTED until a second deletion, so that no object is orphaned.
#[derive(Debug, Default)]
pub(super) struct Lingering(Mutex<BTreeMap<SegmentId, Instant>>);

impl Lingering {
    /// Whether it is too early for the second deletion.
    fn has(&self, id: SegmentId) -> bool {
        lock(&self.0).get(&id).is_some_and(|due| monotonic() < *due)
    }

    /// Notes that a segment's objects were deleted. Returns whether that was the last time.
    fn note(&self, segment: &Segment, time: Duration) -> bool {
        let mut all = lock(&self.0);
        let is_last = segment.state == State::CopyFinished || all.contains_key(&segment.id);
        if !is_last {
            all.insert(segment.id, monotonic() + time);
        }
        is_last
    }

    /// Forgets the segments that have long been due. An idle partition is checked only each minute.
    fn prune(&self, time: Duration) {
        let (now, kept) = (monotonic(), time.max(Duration::from_secs(600)));
        lock(&self.0).retain(|_, due| now.saturating_duration_since(*due) < kept);
    }
}

fn linger_time(storage: &RemoteStorage) -> Duration {
    storage.config().task_interval.min(Duration::from_secs(3_600)) * LINGER_INTERVALS
}

/// Whether a retained state of the backup may need the objects of a segment.
fn is_retained(core: &Core, storage: &RemoteStorage, segment: &Segment) -> bool {
    backup::retained_since(core, storage).is_some_and(|since| {
        segment.state != State::DeleteStarted || segment.event_timestamp > since.0
    })
}

/// Whether a segment's deletion has started, and it is too early for its next step.
pub(super) fn is_waiting(core: &Core, storage: &RemoteStorage, segment: &Segment) -> bool {
    storage.lingering.has(segment.id)
        || segment.state == State::DeleteStarted && is_retained(core, storage, segment)
}

pub(super) fn updates<'a>(
    core: &Core,
    name: &TopicIdPartition,
    segments: impl Iterator<Item = &'a Segment>,
    state: State,
) -> Vec<Record> {
    let (broker, now) = (core.shared.node_id(), core.wall_clock().0);
    segments.map(|segment| Record::update(name, segment, state, broker, now)).collect()
}

/// Deletes segments and their metadata. After an error the same call can be repeated.
pub(super) async fn delete(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
    segments: &[Segment],
) -> Result<(), Error> {
    let delete = async {
        if !may_write(core) && storage.backup_retention_ms() > 0 {
            return Err(Error::Cancelled);
        }
        let readable = segments.iter().filter(|it| it.state != State::DeleteStarted);
        let started = updates(core, name, readable, State::DeleteStarted);
        metadata::append(core, storage, name, &started).await?;
        let due = segments.iter().filter(|it| !is_retained(core, storage, it));
        let mut due = Vec::from_iter(due.cloned());
        due.sort_by_key(|it| it.end_offset);
        let is_ordered = is_restorable(core, storage, name);
        for step in due.chunks(if is_ordered { ORDERED_SEGMENTS_MAX } else { SEGMENTS_MAX }) {
            delete_objects(core, storage, name, step).await?;
            let done = step.iter().filter(|it| storage.lingering.note(it, linger_time(storage)));
            let finished = updates(core, name, done, State::DeleteFinished);
            metadata::append(core, storage, name, &finished).await?;
        }
        Ok(())
    };
    count(core, &name.topic, Count::DeleteRequests, segments.len() as u64);
    let result = delete.await;
    match &result {
        Ok(()) => {
            tracing::info!(partition = %name, segments = segments.len(), "deleted remote segments")
        }
        Err(Error::Cancelled) => {}
        Err(_) => count(core, &name.topic, Count::DeleteErrors, segments.len() as u64),
    }
    result
}

/// Whether a restore of the latest backup may include this partition.
fn is_restorable(core: &Core, storage: &RemoteStorage, name: &TopicIdPartition) -> bool {
    storage.config().backup_interval.is_some()
        && core.image().topics().by_id(name.topic_id).is_some()
}

/// Deletes the manifests first, so that a manifest always implies the other objects.
///
/// The backup may not have the new log start yet, and a restore reports a gap between manifests as
/// damage. So the manifests of a topic that it may restore go one at a time, oldest first.
pub(super) async fn delete_objects(
    core: &Core,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
    segments: &[Segment],
) -> Result<(), Error> {
    let (store, mut segments) = (storage.store(), Vec::from_iter(segments));
    segments.sort_by_key(|it| it.end_offset);
    let manifests =
        segments.chunks(if is_restorable(core, storage, name) { 1 } else { SEGMENTS_MAX });
    let manifests = manifests.map(|segments| (segments, &[Kind::Manifest][..]));
    for (segments, kinds) in manifests.chain([(&segments[..], &[Kind::Log, Kind::Indexes][..])]) {
        if !may_write(core) {
            return Err(Error::Cancelled);
        }
        let keys = kinds.iter().flat_map(|kind| {
            segments.iter().map(|segment| layout::key(store.prefix(), name, segment, *kind))
        });
        store.delete(&keys.collect::<Vec<_>>()).await?;
    }
    Ok(())
}

/// The topics whose deletion is proven. One that is merely absent may have been lost with the
/// cluster's metadata.
fn deleted_topics(image: &MetadataImage) -> BTreeSet<TopicId> {
    let deleted = image.topics().deleted().chain(history::deleted_tiered_topics(image));
    deleted.filter(|id| image.topics().by_id(*id).is_none()).collect()
}

/// Runs on the first core until the broker stops. No pass is the last one, because a leader that
/// learns of a deletion late can append records at any time. Also trims the metadata topic, and
/// erases the cache.
pub(crate) async fn clean_up_deleted_topics(core: Rc<Core>) {
    let Some(storage) = core.shared.remote_storage.clone() else { return tasks::retire() };
    let (mut failures, mut trimmer) = (0_u32, metadata::Trimmer::default());
    let mut erased = monotonic();
    while !core.shared.is_stopping() {
        if monotonic() - erased >= CACHE_FILE_LIFETIME {
            erased = monotonic();
            storage.cache().erase_file();
        }
        let interval = storage.config().task_interval.min(CHECK_INTERVAL_MAX);
        tasks::pause((interval * (1 << failures.min(10))).min(BACKOFF_MAX)).await;
        let before = failures;
        storage.lingering.prune(linger_time(&storage));
        trimmer.run(&core, &storage).await;
        let image = core.image();
        let deleted = deleted_topics(&image);
        let has_work = may_write(&core) && !deleted.is_empty();
        let Some(topic) = image.topics().by_name(TOPIC).filter(|_| has_work) else { continue };
        for (index, partition) in topic.partitions() {
            let shard = storage.metadata.shard(topic.id(), index);
            let is_responsible =
                partition.leader == Some(core.shared.node_id()) && shard.sync(&core).await.is_ok();
            let names = shard.sweep(&deleted);
            if is_responsible && !clean_up(&core, &storage, &names).await {
                failures = before.saturating_add(1);
            }
        }
        if failures == before {
            failures = 0;
        }
    }
}

/// Deletes the segments of partitions whose topics were deleted. Returns false after a failure.
async fn clean_up(core: &Rc<Core>, storage: &RemoteStorage, names: &[TopicIdPartition]) -> bool {
    // Passes start at different partitions, so that those which always fail block no other.
    let first = usize::from(u16::from_be_bytes([0, 1].map(|at| Uuid::new_v4().as_bytes()[at])));
    let mut failures = 0;
    for name in names.iter().cycle().skip(first % names.len().max(1)).take(names.len()) {
        match delete_partition(core, storage, name).await {
            Ok(()) => {}
            Err(Error::Cancelled) => break,
            Err(error) => {
                let message = "failed to delete the remote segments of a deleted topic";
                report(core, name, message, &error);
                failures += 1;
                // Any other error may concern this topic's objects alone.
                if error.is_transient() || failures == FAILURES_MAX {
                    break;
                }
            }
        }
    }
    failures == 0
}

async fn delete_partition(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
) -> Result<(), Error> {
    loop {
        let segments: Vec<Segment> = {
            let catalog = metadata::catalog(core, storage, name)?;
            let unfinished = catalog.unfinished().filter(|it| !is_waiting(core, storage, it));
            unfinished.cloned().chain(catalog.finished()).take(SEGMENTS_MAX).collect()
        };
        if segments.is_empty() {
            return Ok(());
        }
        delete(core, storage, name, &segments).await?;
    }
}
