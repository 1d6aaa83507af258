//! Deletes remote segments, including those of deleted topics.
//!
//! A deleted topic has no leader any more. The leader of each metadata partition therefore deletes
//! the segments that its partition lists, which also works after a restart or an election.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use kelda_tiered::layout::{self, Kind};
use kelda_tiered::record::TOPIC;
use kelda_tiered::{Record, Segment, State, TopicIdPartition};
use protocol_compat::ids::{LeaderEpoch, PartitionIndex, TopicId};

use super::error::Error;
use super::replicas::report;
use super::stats::{Count, count};
use super::{RemoteStorage, may_write, metadata};
use crate::core::Core;

/// The segments that are deleted together.
pub(super) const SEGMENTS_MAX: usize = 256;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The passes after a deletion. A later one finds the records of a leader that learned of it late.
const PASSES: u32 = 3;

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
        let readable = segments.iter().filter(|it| it.state != State::DeleteStarted);
        let started = updates(core, name, readable, State::DeleteStarted);
        metadata::append(core, storage, name, &started).await?;
        delete_objects(core, storage, name, segments).await?;
        let finished = updates(core, name, segments.iter(), State::DeleteFinished);
        metadata::append(core, storage, name, &finished).await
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

/// Deletes the manifests first, so that a manifest always implies the other objects.
pub(super) async fn delete_objects(
    core: &Core,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
    segments: &[Segment],
) -> Result<(), Error> {
    let store = storage.store();
    for kinds in [&[Kind::Manifest][..], &[Kind::Log, Kind::Indexes]] {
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

/// What decides whether deleted topics can have left work for this broker.
#[derive(PartialEq, Eq)]
struct Duty {
    metadata_topic: TopicId,
    last_deleted: TopicId,
    led: Vec<(PartitionIndex, LeaderEpoch)>,
}

impl Duty {
    fn of(core: &Core) -> Option<Self> {
        let image = core.image();
        let topic = image.topics().by_name(TOPIC)?;
        let led = topic.partitions().filter(|(_, it)| it.leader == Some(core.shared.node_id()));
        Some(Self {
            metadata_topic: topic.id(),
            last_deleted: image.topics().deleted().last()?,
            led: led.map(|(index, partition)| (index, partition.leader_epoch)).collect(),
        })
    }
}

/// Runs on the first core until the broker stops.
pub(crate) async fn clean_up_deleted_topics(core: Rc<Core>) {
    let Some(storage) = core.shared.remote_storage.clone() else { return };
    let (mut known, mut passes) = (None, 0);
    while !core.shared.is_stopping() {
        tokio::time::sleep(storage.config().task_interval.min(CHECK_INTERVAL_MAX)).await;
        let duty = Duty::of(&core);
        if duty != known {
            (known, passes) = (duty, PASSES);
        }
        let Some(duty) = known.as_ref().filter(|_| passes > 0 && may_write(&core)) else {
            continue;
        };
        let mut is_complete = true;
        for (index, _) in &duty.led {
            is_complete &= clean_up(&core, &storage, duty.metadata_topic, *index).await;
        }
        passes -= u32::from(is_complete);
    }
}

/// Returns whether no segment of a deleted topic is left in a metadata partition.
async fn clean_up(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    metadata_topic: TopicId,
    index: PartitionIndex,
) -> bool {
    let shard = storage.metadata.shard(metadata_topic, index);
    if shard.sync(core).await.is_err() {
        return false;
    }
    // A topic that is merely absent may have been lost with the cluster's metadata.
    let image = core.image();
    let mut names = shard.partitions();
    names.retain(|name| image.topics().by_id(name.topic_id).is_none());
    let deleted: BTreeSet<_> = image.topics().deleted().take_while(|_| !names.is_empty()).collect();
    for name in names.iter().filter(|name| deleted.contains(&name.topic_id)) {
        match delete_partition(core, storage, name).await {
            Ok(()) => shard.forget(name),
            Err(Error::Cancelled) => return false,
            Err(error) => {
                report(
                    core,
                    name,
                    "failed to delete the remote segments of a deleted topic",
                    &error,
                );
                return false;
            }
        }
    }
    true
}

async fn delete_partition(
    core: &Rc<Core>,
    storage: &RemoteStorage,
    name: &TopicIdPartition,
) -> Result<(), Error> {
    loop {
        let segments: Vec<Segment> = {
            let catalog = metadata::catalog(core, storage, name)?;
            catalog.unfinished().cloned().chain(catalog.finished()).take(SEGMENTS_MAX).collect()
        };
        if segments.is_empty() {
            return Ok(());
        }
        delete(core, storage, name, &segments).await?;
    }
}
