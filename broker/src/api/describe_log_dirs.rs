//! DescribeLogDirs (35), v0 to v5. KIP-113, KIP-827 (sizes of the disk).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::rc::Rc;

use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName};
use kelda_client::admin::Sizes;
use kelda_client::client::text;
use protocol_compat::ids::DirectoryId;
use protocol_compat::{ErrorCode, codec};

use crate::core::Core;
use crate::runtime::disks::DiskSpace;
use crate::runtime::host::disk_space;

#[derive(Debug)]
struct Size {
    directory: DirectoryId,
    topic: String,
    partition: i32,
    bytes: u64,
    /// `None` unless the topic is tiered.
    remote_bytes: Option<u64>,
    /// What a copy that is being made does not have yet.
    lag: Option<i64>,
}

/// Answers a request.
pub async fn handle(
    core: &Rc<Core>,
    request: DescribeLogDirsRequest,
) -> codec::DescribeLogDirsResponse {
    let wants_remote = request.unknown_tagged_fields.contains_key(&Sizes::REMOTE_TAG);
    let wanted = request.topics.map(|topics| {
        let mut wanted: HashMap<String, HashSet<i32>> = HashMap::new();
        for topic in topics {
            wanted.entry(topic.topic.to_string()).or_default().extend(topic.partitions);
        }
        wanted
    });
    let mut sizes: BTreeMap<DirectoryId, BTreeMap<String, Vec<DescribeLogDirsPartition>>> =
        BTreeMap::new();
    for owner in core.shared.placement.cores() {
        let Ok(list) = core.on_core(owner, sizes_here).await else { continue };
        for size in list {
            let asked = wanted.as_ref().is_none_or(|topics| {
                topics.get(&size.topic).is_some_and(|asked| asked.contains(&size.partition))
            });
            if asked {
                let remote = size.remote_bytes.filter(|_| wants_remote);
                let remote = remote.map(|it| (Sizes::REMOTE_TAG, it.to_be_bytes().to_vec().into()));
                sizes.entry(size.directory).or_default().entry(size.topic).or_default().push(
                    DescribeLogDirsPartition::default()
                        .with_partition_index(size.partition)
                        .with_partition_size(i64::try_from(size.bytes).unwrap_or(i64::MAX))
                        .with_offset_lag(size.lag.unwrap_or(0))
                        .with_is_future_key(size.lag.is_some())
                        .with_unknown_tagged_fields(remote.into_iter().collect()),
                );
            }
        }
    }
    let mut results = Vec::new();
    for directory in core.shared.directories.all() {
        let path = text(&directory.path().display().to_string());
        if directory.is_offline() {
            results.push(
                DescribeLogDirsResult::default()
                    .with_error_code(ErrorCode::KafkaStorageError as i16)
                    .with_log_dir(path),
            );
            continue;
        }
        let topics = sizes.remove(&directory.id()).unwrap_or_default().into_iter().map(
            |(name, mut partitions)| {
                partitions.sort_by_key(|partition| partition.partition_index);
                DescribeLogDirsTopic::default()
                    .with_name(TopicName(text(&name)))
                    .with_partitions(partitions)
            },
        );
        let topics: Vec<_> = topics.collect();
        let path_of = directory.path().to_owned();
        let space = core.shared.pool.call(move || disk_space(&path_of)).await.ok().flatten();
        let bytes = |of: fn(DiskSpace) -> u64| {
            space.map_or(-1, |space| i64::try_from(of(space)).unwrap_or(i64::MAX))
        };
        let (total, usable) = (bytes(|space| space.total), bytes(|space| space.usable));
        results.push(
            DescribeLogDirsResult::default()
                .with_log_dir(path)
                .with_topics(topics)
                .with_total_bytes(total)
                .with_usable_bytes(usable),
        );
    }
    results.extend(core.shared.directories.unreadable().iter().map(|path| {
        DescribeLogDirsResult::default()
            .with_error_code(ErrorCode::KafkaStorageError as i16)
            .with_log_dir(text(&path.display().to_string()))
    }));
    let is_supported = core.image().features().has_cordoned_log_dirs();
    let directories = core.shared.directories.all();
    let cordoned = directories.map(|it| is_supported && it.is_cordoned() && !it.is_offline());
    let response = DescribeLogDirsResponse::default().with_results(results);
    codec::DescribeLogDirsResponse { response, cordoned: cordoned.collect() }
}

fn sizes_here(core: &Rc<Core>) -> Vec<Size> {
    let mut sizes = Vec::new();
    for partition in core.partitions.all() {
        let replica = partition.replica.borrow();
        let size = |directory, bytes, lag| Size {
            directory,
            topic: partition.topic.name.to_string(),
            partition: partition.index.0,
            bytes,
            remote_bytes: partition
                .topic
                .tiered
                .get()
                .is_enabled
                .then(|| partition.remote_size_bytes()),
            lag,
        };
        sizes.push(size(partition.directory, replica.log().size_bytes(), None));
        if let Some(moving) = &*partition.moving.borrow() {
            let lag = replica.log().written().0 - moving.end.get().0;
            sizes.push(size(moving.to, moving.size_bytes.get(), Some(lag)));
        }
    }
    sizes
}
