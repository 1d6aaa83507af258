//! AlterReplicaLogDirs (34), v0 to v2. KIP-113.

use std::collections::BTreeMap;
use std::rc::Rc;

use kafka_protocol::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use kafka_protocol::messages::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, TopicName,
};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{DirectoryId, PartitionIndex};

use crate::core::Core;
use crate::partition::moves;

/// Answers when the moves are noted; DescribeLogDirs shows how far they are.
pub(crate) async fn handle(
    core: &Rc<Core>,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut results: BTreeMap<TopicName, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for asked in request.dirs {
        let directory = find(core, &asked.path);
        for topic in asked.topics {
            let partitions = results.entry(topic.name.clone()).or_default();
            for index in topic.partitions {
                let told = match directory {
                    Ok(to) => start(core, topic.name.0.to_string(), index, to).await,
                    Err(code) => Err(code),
                };
                partitions.push(
                    AlterReplicaLogDirPartitionResult::default()
                        .with_partition_index(index)
                        .with_error_code(told.map_or_else(|code| code as i16, |()| 0)),
                );
            }
        }
    }
    let results = results.into_iter().map(|(name, partitions)| {
        AlterReplicaLogDirTopicResult::default().with_topic_name(name).with_partitions(partitions)
    });
    AlterReplicaLogDirsResponse::default().with_results(results.collect())
}

fn find(core: &Core, path: &str) -> Result<DirectoryId, ErrorCode> {
    let directories = &core.shared.directories;
    if directories.unreadable().iter().any(|unreadable| unreadable.as_os_str() == path) {
        return Err(ErrorCode::KafkaStorageError);
    }
    let found = directories.all().find(|directory| directory.path().as_os_str() == path);
    let found = found.ok_or(ErrorCode::LogDirNotFound)?;
    if found.is_offline() {
        return Err(ErrorCode::KafkaStorageError);
    }
    if found.is_cordoned() { Err(ErrorCode::InvalidReplicaAssignment) } else { Ok(found.id()) }
}

async fn start(
    core: &Rc<Core>,
    topic: String,
    index: i32,
    to: DirectoryId,
) -> Result<(), ErrorCode> {
    let known = core.partitions.topic_by_name(&topic).ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let index = PartitionIndex(index);
    let owner = core.owner_of(known.id, index);
    let started = core.on_core(owner, move |core| moves::start(core, &topic, index, to)).await;
    started.unwrap_or(Err(ErrorCode::RequestTimedOut))
}
