//! DescribeLogDirs (35), v0 to v5. KIP-113, KIP-827 (sizes of the disk).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName};
use kelda_client::admin::Sizes;
use kelda_client::admin::preview::{Forecast, Limits};
use kelda_client::client::text;
use kelda_config::topic::is_retention_paused;
use protocol_compat::ids::{DirectoryId, PartitionIndex};
use protocol_compat::{ErrorCode, codec};
use storage::log::LocalRetention;

use crate::core::Core;
use crate::partition::{Partition, Place};
use crate::runtime::disks::DiskSpace;
use crate::runtime::host::measure;

#[derive(Debug)]
struct Size {
    directory: DirectoryId,
    topic: String,
    partition: i32,
    bytes: u64,
    /// `None` unless the topic is tiered.
    remote_bytes: Option<u64>,
    /// `None` unless the request has retention limits.
    forecast: Option<Forecast>,
    /// What a copy that is being made does not have yet.
    lag: Option<i64>,
}

/// Answers a request.
pub(crate) async fn handle(
    core: &Rc<Core>,
    request: DescribeLogDirsRequest,
) -> codec::DescribeLogDirsResponse {
    let wants_remote = request.unknown_tagged_fields.contains_key(&Sizes::REMOTE_TAG);
    let mut sizes: BTreeMap<DirectoryId, BTreeMap<String, Vec<DescribeLogDirsPartition>>> =
        BTreeMap::new();
    // While retention is paused, the next check deletes nothing, and the one after the pause is unknown.
    let limits = Limits::of(&request)
        .filter(|_| !is_retention_paused(core.config(), core.image().configs()));
    let limits = limits.map(|it| LocalRetention::new(it.ms, it.bytes));
    for size in sizes_of(core, request.topics, limits).await.into_iter().flatten() {
        let remote = size.remote_bytes.filter(|_| wants_remote);
        let remote = remote.map(|it| (Sizes::REMOTE_TAG, it.to_be_bytes().to_vec().into()));
        let fields = remote.into_iter().chain(size.forecast.map(Forecast::field));
        sizes.entry(size.directory).or_default().entry(size.topic).or_default().push(
            DescribeLogDirsPartition::default()
                .with_partition_index(size.partition)
                .with_partition_size(i64::try_from(size.bytes).unwrap_or(i64::MAX))
                .with_offset_lag(size.lag.unwrap_or(0))
                .with_is_future_key(size.lag.is_some())
                .with_unknown_tagged_fields(fields.collect()),
        );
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
        let space =
            core.shared.pool.call(move || Some(measure(&path_of)?.bytes)).await.ok().flatten();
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

/// The sizes of the requested partitions, or of all. Visits no other partition.
async fn sizes_of(
    core: &Rc<Core>,
    topics: Option<Vec<DescribableLogDirTopic>>,
    limits: Option<LocalRetention>,
) -> Vec<Vec<Size>> {
    let Some(topics) = topics else {
        let cores = core.shared.placement.cores().map(|owner| (owner, limits));
        return core
            .on_owners(cores, |core, limits| sizes_here(core, core.partitions.all(), limits))
            .await;
    };
    let mut wanted = BTreeSet::new();
    for requested in topics {
        let Some(topic) = core.partitions.topic_by_name(&requested.topic) else { continue };
        let indexes = requested.partitions.into_iter().map(PartitionIndex);
        let known = indexes.filter(|index| !matches!(topic.place(*index), Place::Absent));
        wanted.extend(known.map(|index| (core.owner_of(topic.id, index), (topic.id, index))));
    }
    let wanted = wanted.into_iter().map(|(owner, place)| (owner, (place, limits)));
    core.on_owners(wanted, |core, ((id, index), limits)| {
        let topic = core.partitions.topic_by_id(id);
        sizes_here(core, topic.and_then(|it| it.place(index).here().cloned()), limits)
    })
    .await
}

fn sizes_here(
    core: &Core,
    partitions: impl IntoIterator<Item = Rc<Partition>>,
    limits: Option<LocalRetention>,
) -> Vec<Size> {
    let mut sizes = Vec::new();
    for partition in partitions {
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
            forecast: None,
            lag,
        };
        let forecast =
            limits.and_then(|it| replica.log().retention_forecast(it, core.wall_clock()));
        let forecast = forecast
            .map(|(start, newest)| Forecast { start: start.0, newest_ms: newest.map(|it| it.0) });
        sizes
            .push(Size { forecast, ..size(partition.directory, replica.log().size_bytes(), None) });
        if let Some(moving) = &*partition.moving.borrow() {
            let lag = replica.log().written().0 - moving.end.get().0;
            sizes.push(size(moving.to, moving.size_bytes.get(), Some(lag)));
        }
    }
    sizes
}
