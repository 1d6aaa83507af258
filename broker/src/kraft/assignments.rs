//! Tells the controller which log directory holds each replica (AssignReplicasToDirs, KIP-858).
//!
//! Assignment to Kafka's LOST directory takes a single replica out of leadership and the ISR.
//! Assignments are sent in order and in batches, and are retried until the controller responds.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use controller::MetadataImage;
use kafka_protocol::messages::assign_replicas_to_dirs_request::{
    DirectoryData, PartitionData, TopicData,
};
use kafka_protocol::messages::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, BrokerId,
};
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{DirectoryId, PartitionIndex, TopicId};
use tokio::sync::Notify;

use crate::core::Core;
use crate::core::shared::Shared;
use crate::runtime::tasks;

/// The first `metadata.version` with directory assignments (3.7-IV2).
const SUPPORTED_SINCE: i16 = 17;
/// A Kafka controller rejects a request with more than 2,250 assignments.
const BATCH_MAX: usize = 2_000;
const RETRY: Duration = Duration::from_millis(200);

/// Assignments that the controller has not acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Assignments {
    pending: Mutex<BTreeMap<Key, DirectoryId>>,
    queued: Notify,
    sending: tokio::sync::Mutex<()>,
}

pub(crate) fn are_supported(image: &MetadataImage) -> bool {
    image.features().metadata_version() >= SUPPORTED_SINCE
}

impl Assignments {
    fn pending(&self) -> MutexGuard<'_, BTreeMap<Key, DirectoryId>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn queue(&self, image: &MetadataImage, key: Key, directory: DirectoryId) {
        if are_supported(image) {
            self.pending().insert(key, directory);
            self.queued.notify_one();
        }
    }

    pub(crate) fn is_pending(&self, key: Key) -> bool {
        self.pending().contains_key(&key)
    }
}

/// Sends assignments as they are queued. Runs until it is dropped.
pub(crate) async fn run(shared: &Shared) {
    loop {
        tasks::idle(shared.assignments.queued.notified()).await;
        while !flush(shared).await {
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Sends every queued assignment. Returns false if a request failed.
pub(crate) async fn flush(shared: &Shared) -> bool {
    let assignments = &shared.assignments;
    let _sending = assignments.sending.lock().await;
    loop {
        let batch: Vec<_> =
            assignments.pending().iter().take(BATCH_MAX).map(|(key, id)| (*key, *id)).collect();
        if batch.is_empty() {
            return true;
        }
        // An error for one partition means that the replica was deleted or reassigned.
        if send(shared, &batch).await.error_code != 0 {
            return false;
        }
        let mut pending = assignments.pending();
        for (key, directory) in batch {
            if pending.get(&key) == Some(&directory) {
                pending.remove(&key);
            }
        }
    }
}

/// Sends one assignment in place of any queued one. Returns whether the controller accepted it.
pub(super) async fn send_now(shared: &Shared, key: Key, directory: DirectoryId) -> bool {
    let _sending = shared.assignments.sending.lock().await;
    shared.assignments.pending().remove(&key);
    let response = send(shared, &[(key, directory)]).await;
    let topics = response.directories.iter().flat_map(|directory| &directory.topics);
    let mut partitions = topics.flat_map(|topic| &topic.partitions);
    response.error_code == 0 && partitions.all(|partition| partition.error_code == 0)
}

async fn send(shared: &Shared, batch: &[(Key, DirectoryId)]) -> AssignReplicasToDirsResponse {
    let mut grouped: BTreeMap<_, BTreeMap<_, Vec<_>>> = BTreeMap::new();
    for ((topic, index), directory) in batch {
        let partition = PartitionData::default().with_partition_index(index.0);
        grouped.entry(directory.0).or_default().entry(topic.0).or_default().push(partition);
    }
    let topic = |(id, all)| TopicData::default().with_topic_id(id).with_partitions(all);
    let directories = grouped.into_iter().map(|(id, topics)| {
        DirectoryData::default().with_id(id).with_topics(topics.into_iter().map(topic).collect())
    });
    let request = AssignReplicasToDirsRequest::default()
        .with_broker_id(BrokerId(shared.node_id().0))
        .with_broker_epoch(shared.broker_epoch())
        .with_directories(directories.collect());
    let response = shared.controller.ask(request).await;
    if response.error_code != 0 {
        tracing::warn!(code = response.error_code, "AssignReplicasToDirs request failed");
    }
    response
}

/// Tells the controller in which directory a partition is; whether it agrees.
pub(crate) async fn assign(
    core: &Rc<Core>,
    topic: TopicId,
    index: PartitionIndex,
    directory: DirectoryId,
) -> bool {
    // At a start logs are opened before the controller is told of the broker.
    core.shared.await_registration().await;
    send_now(&core.shared, (topic, index), directory).await
}
