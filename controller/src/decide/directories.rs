//! AssignReplicasToDirs, and log directories that fail.

use crate::records::metadata::{
    BrokerRegistrationChangeRecord, MetadataRecord, PartitionChangeRecord,
};
use kafka_protocol::messages::assign_replicas_to_dirs_response::{
    DirectoryData, PartitionData, TopicData,
};
use kafka_protocol::messages::{
    AssignReplicasToDirsRequest, AssignReplicasToDirsResponse, BrokerHeartbeatRequest,
};
use protocol_compat::ids::{BrokerId, DirectoryId, PartitionIndex, TopicId, Uuid};
use protocol_compat::{ErrorCode, codec};

use super::partition_change::{PartitionChange, Rules};
use super::partitions::{is_compared, may_lead};
use super::{Context, Decision, brokers};
use crate::image::topics::{DIRECTORY_LOST, DIRECTORY_WITHDRAWN, is_directory};
use crate::image::{BrokerRegistration, PartitionImage, TopicImage};

/// AssignReplicasToDirs: where a broker put its replicas.
pub(crate) fn assign(
    context: &Context<'_>,
    request: &AssignReplicasToDirsRequest,
) -> Decision<AssignReplicasToDirsResponse> {
    let id = BrokerId(request.broker_id.0);
    if let Err(error) = brokers::check_epoch(context, id, request.broker_epoch) {
        let response = AssignReplicasToDirsResponse::default().with_error_code(error.code().code());
        return Decision::answer(response);
    }
    let mut records = Vec::new();
    let directories = request.directories.iter().map(|directory| {
        let topics = directory.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                let index = PartitionIndex(partition.partition_index);
                let key = (TopicId(topic.topic_id), index);
                let code = match assign_one(context, id, DirectoryId(directory.id), key) {
                    Ok(changes) => {
                        records.extend(changes.map(MetadataRecord::PartitionChange));
                        ErrorCode::None
                    }
                    Err(code) => code,
                };
                PartitionData::default().with_partition_index(index.0).with_error_code(code.code())
            });
            TopicData::default().with_topic_id(topic.topic_id).with_partitions(partitions.collect())
        });
        DirectoryData::default().with_id(directory.id).with_topics(topics.collect())
    });
    let directories = directories.collect();
    let response = AssignReplicasToDirsResponse::default().with_directories(directories);
    Decision { records, response }
}

fn assign_one(
    context: &Context<'_>,
    broker: BrokerId,
    directory: DirectoryId,
    (topic, index): (TopicId, PartitionIndex),
) -> Result<impl Iterator<Item = PartitionChangeRecord>, ErrorCode> {
    let topic = context.image.topics().by_id(topic).ok_or(ErrorCode::UnknownTopicId)?;
    let partition = topic.partition(index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let at = partition
        .replicas
        .iter()
        .position(|&id| id == broker)
        .ok_or(ErrorCode::NotLeaderOrFollower)?;
    let mut directories: Vec<Uuid> = partition.directories.iter().map(|id| id.0).collect();
    let there = directories.get_mut(at).ok_or(ErrorCode::UnknownServerError)?;
    let is_news = std::mem::replace(there, directory.0) != directory.0;
    let assigned = is_news.then(|| PartitionChangeRecord {
        partition_id: index.0,
        topic_id: topic.id().0,
        directories: Some(directories),
        ..PartitionChangeRecord::default()
    });
    let is_online =
        |id: DirectoryId| context.image.broker(broker).is_some_and(|it| it.log_dirs.contains(&id));
    // A replica that leaves an offline directory starts with an empty log.
    let was_offline = partition
        .directory(broker)
        .is_some_and(|id| is_directory(id) && id != DIRECTORY_WITHDRAWN && !is_online(id));
    let is_lost = directory == DIRECTORY_LOST
        || is_news && was_offline && is_compared(context, partition, broker);
    // Its log could not be made: others must lead.
    let left = (is_lost || !is_online(directory)).then(|| {
        without(context, topic, (index, partition), Rules::of(context, topic), (broker, is_lost))
    });
    // A replica that was restored while its broker ran has missed the election of the unfencing.
    let is_back = is_news && was_offline && left.is_none() && partition.leader.is_none();
    let elected = is_back.then(|| {
        let mut moved = PartitionImage::clone(partition);
        moved.directories[at] = directory;
        let rules = Rules::of(context, topic);
        PartitionChange::new(topic.id(), (index, &moved), rules, |id| may_lead(context, &moved, id))
            .build()
    });
    Ok(assigned.into_iter().chain(left.or(elected).flatten()))
}

/// The change that takes a broker off the ISR and the lead of a partition, where it is on them.
/// A replica that lost records also leaves the ELR.
fn without(
    context: &Context<'_>,
    topic: &TopicImage,
    (index, partition): (PartitionIndex, &PartitionImage),
    rules: Rules<'_>,
    (broker, is_lost): (BrokerId, bool),
) -> Option<PartitionChangeRecord> {
    let is_lost = is_lost && is_compared(context, partition, broker);
    let leaves_elr = is_lost && partition.elr.contains(&broker);
    if !partition.isr.contains(&broker) && partition.leader != Some(broker) && !leaves_elr {
        return None;
    }
    let mut change = PartitionChange::new(topic.id(), (index, partition), rules, |id| {
        id != broker && may_lead(context, partition, id)
    });
    change.remove = Some(broker);
    change.unclean_shutdown = is_lost.then_some(broker);
    change.remembers_unclean = is_lost;
    change.build()
}

/// Whether a heartbeat says that a directory is offline which is in the broker's registration.
pub(crate) fn has_news(broker: &BrokerRegistration, offline: &[Uuid]) -> bool {
    broker.log_dirs.len() > 1 && broker.log_dirs.iter().any(|id| offline.contains(&id.0))
}

/// Takes over which directories shall get no new partitions (KIP-1066).
pub(crate) fn cordoned(
    context: &Context<'_>,
    broker: &BrokerRegistration,
    request: &BrokerHeartbeatRequest,
) -> Option<MetadataRecord> {
    if !context.image.features().has_cordoned_log_dirs() {
        return None;
    }
    let mut cordoned = codec::cordoned_log_dirs(request)?;
    cordoned.sort_unstable();
    let before = broker.cordoned_log_dirs.as_deref().unwrap_or_default();
    let is_news = !before.iter().map(|id| &id.0).eq(&cordoned);
    is_news.then(|| {
        MetadataRecord::BrokerRegistrationChange(BrokerRegistrationChangeRecord {
            broker_id: broker.id.0,
            broker_epoch: broker.epoch.0,
            cordoned_log_dirs: Some(cordoned),
            ..BrokerRegistrationChangeRecord::default()
        })
    })
}

/// Directories that a heartbeat says are offline: off the registration, their replicas off ISR and leadership.
pub(crate) fn offline(
    context: &Context<'_>,
    broker: &BrokerRegistration,
    offline: &[Uuid],
    records: &mut Vec<MetadataRecord>,
) {
    let lost: Vec<_> = broker
        .log_dirs
        .iter()
        .copied()
        .filter(|directory| offline.contains(&directory.0))
        .collect();
    if lost.is_empty() {
        return;
    }
    let online: Vec<_> =
        broker.log_dirs.iter().filter(|id| !lost.contains(id)).map(|id| id.0).collect();
    // No directories mean no change in this record; a broker that lost its last one stops anyway.
    if !online.is_empty() {
        records.push(MetadataRecord::BrokerRegistrationChange(BrokerRegistrationChangeRecord {
            broker_id: broker.id.0,
            broker_epoch: broker.epoch.0,
            log_dirs: online,
            ..BrokerRegistrationChangeRecord::default()
        }));
    }
    for topic in context.image.topics().iter() {
        let mut rules = None;
        for (index, partition) in topic.partitions() {
            let Some(directory) = partition.directory(broker.id) else { continue };
            if !lost.contains(&directory) {
                continue;
            }
            let rules = *rules.get_or_insert_with(|| Rules::of(context, topic));
            let change = without(context, topic, (index, partition), rules, (broker.id, false));
            records.extend(change.map(MetadataRecord::PartitionChange));
        }
    }
}
