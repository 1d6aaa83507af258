//! Reads and compares what two clusters hold, as a client and without the mirror's own comparison.
//!
//! Requests cover all partitions of a leader, so a thousand topics take a few round trips.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::wire::Client;
use integration::wire::batch::Record;
use integration::wire::requests::{committed_of, fetch_request, list_offsets_request, text};
use integration::wire::router::{Router, success};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeConfigsRequest, FetchRequest, GroupId, ListGroupsRequest,
    ListOffsetsRequest, OffsetFetchRequest,
};

/// A topic and a partition.
pub(super) type Place = (String, i32);

const COPIED_CONFIGS: &str = "cleanup.policy compression.type delete.retention.ms \
    max.compaction.lag.ms max.message.bytes message.timestamp.after.max.ms \
    message.timestamp.before.max.ms message.timestamp.type min.cleanable.dirty.ratio \
    min.compaction.lag.ms retention.bytes retention.ms segment.bytes segment.ms";

/// What a consumer with one isolation level gets from a partition.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Log {
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) records: Vec<Record>,
}

impl Log {
    /// The values from an offset on.
    pub(super) fn values_from(&self, offset: i64) -> Vec<String> {
        let records = self.records.iter().filter(|it| it.offset >= offset);
        let values = records.map(|it| it.value.as_deref().unwrap_or_default());
        values.map(|it| String::from_utf8_lossy(it).into_owned()).collect()
    }

    /// Leaves what no cleaner may remove, because each cluster compacts at its own pace.
    fn compact(&mut self) {
        let latest = BTreeMap::from_iter(self.records.iter().map(|it| (it.key.clone(), it.offset)));
        self.records.retain(|it| it.value.is_some() && latest[&it.key] == it.offset);
        self.start = 0;
    }
}

/// Some topics of a cluster, and the offsets of all groups in them.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) committed: BTreeMap<Place, Log>,
    pub(super) uncommitted: BTreeMap<Place, Log>,
    /// By topic and name.
    pub(super) configs: BTreeMap<(String, String), String>,
    pub(super) offsets: BTreeMap<(String, Place), i64>,
}

impl Contents {
    /// Reads the topics whose names start with `prefix`. Only failed requests are repeated.
    #[track_caller]
    pub(super) fn read(cluster: &Router, prefix: &str) -> Self {
        eventually(|| Self::try_read(cluster, prefix)).expect("the cluster can be read")
    }

    fn try_read(cluster: &Router, prefix: &str) -> Result<Self> {
        let mut all = Self::default();
        for (address, mut places) in leaders(cluster)? {
            places.retain(|(topic, _)| topic.starts_with(prefix) && !topic.starts_with("__"));
            let client = &mut Client::connect(&address)?;
            all.committed.extend(read_logs(client, &places, true)?);
            all.uncommitted.extend(read_logs(client, &places, false)?);
            all.offsets.extend(read_offsets(client, prefix)?);
        }
        let topics = BTreeSet::from_iter(all.committed.keys().map(|it| &*it.0));
        all.configs = read_configs(&mut cluster.any()?, &topics)?;
        for ((topic, _), log) in all.committed.iter_mut().chain(&mut all.uncommitted) {
            if all.configs[&(topic.clone(), "cleanup.policy".to_owned())] == "compact" {
                log.compact();
            }
        }
        Ok(all)
    }

    /// Fails with the first difference.
    pub(super) fn compare(&self, other: &Self) -> Result<()> {
        ensure!(!self.committed.is_empty(), "there is nothing to compare");
        compare_logs(&self.committed, &other.committed).context("read_committed")?;
        compare_logs(&self.uncommitted, &other.uncommitted).context("read_uncommitted")?;
        compare_maps(&self.configs, &other.configs).context("configs")?;
        compare_maps(&self.offsets, &other.offsets).context("group offsets")
    }

    /// Checks the result of a return whose offsets may have shifted. `self` is the cluster that
    /// the clients have left. A value is `PRODUCER NUMBER`, and the producer `foreign` has written
    /// only to the source.
    pub(super) fn compare_returned(&self, source: &Self) -> Result<()> {
        let unread = |log: &Log, offset| {
            let mut values = log.values_from(offset);
            values.retain(|it| !it.starts_with("foreign"));
            values
        };
        // The sort is stable, so it keeps the order of each producer.
        let by_producer = |mut values: Vec<String>| {
            values.sort_by(|a, b| a.split(' ').next().cmp(&b.split(' ').next()));
            values
        };
        for (place, ours) in &self.committed {
            let theirs = source.committed.get(place).with_context(|| format!("no {place:?}"))?;
            ensure!(theirs.end == source.uncommitted[place].end, "{place:?}: an open transaction");
            let [ours, theirs] = [ours, theirs].map(|it| by_producer(unread(it, 0)));
            compare_lists(&ours, &theirs).with_context(|| format!("{place:?}"))?;
        }
        for (key @ (_, place), offset) in &self.offsets {
            let theirs = *source.offsets.get(key).with_context(|| format!("no offset: {key:?}"))?;
            let context = || format!("{key:?}: offset {offset} became {theirs}");
            ensure!(theirs <= source.committed[place].end, "{}, beyond the end", context());
            let ours = unread(&self.committed[place], *offset);
            let theirs = unread(&source.committed[place], theirs);
            let next = (ours.first(), theirs.first());
            ensure!(next.0 == next.1, "{}, and the next records are {next:?}", context());
            compare_lists(&by_producer(ours), &by_producer(theirs)).with_context(context)?;
        }
        Ok(())
    }
}

/// The clusters must be equal now: a command has just claimed it.
#[track_caller]
pub(super) fn assert_same(source: &Router, copy: &Router, prefix: &str) {
    let compared = Contents::read(source, prefix).compare(&Contents::read(copy, prefix));
    compared.expect("the copy equals the source");
}

fn compare_lists<T: PartialEq + Debug>(a: &[T], b: &[T]) -> Result<()> {
    let at = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    ensure!(a == b, "{:?} of {} against {:?} of {}", a.get(at), a.len(), b.get(at), b.len());
    Ok(())
}

fn compare_maps<K: Ord + Debug, V: PartialEq + Debug>(
    a: &BTreeMap<K, V>,
    b: &BTreeMap<K, V>,
) -> Result<()> {
    compare_lists(&Vec::from_iter(a), &Vec::from_iter(b))
}

fn compare_logs(a: &BTreeMap<Place, Log>, b: &BTreeMap<Place, Log>) -> Result<()> {
    let [ours, theirs] =
        [a, b].map(|it| Vec::from_iter(it.iter().map(|(place, log)| (place, log.start..log.end))));
    compare_lists(&ours, &theirs)?;
    a.iter().try_for_each(|(place, log)| {
        compare_lists(&log.records, &b[place].records).with_context(|| format!("{place:?}"))
    })
}

/// The partitions that each broker leads, by its address.
pub(super) fn leaders(cluster: &Router) -> Result<BTreeMap<String, Vec<Place>>> {
    let metadata = cluster.metadata()?;
    let brokers =
        metadata.brokers.iter().map(|it| (it.node_id, format!("{}:{}", it.host, it.port)));
    let brokers = BTreeMap::from_iter(brokers);
    let mut led = BTreeMap::from_iter(brokers.values().map(|it| (it.clone(), Vec::new())));
    for topic in &metadata.topics {
        let name = topic.name.as_ref().context("a topic has no name")?;
        for partition in &topic.partitions {
            let places = brokers.get(&partition.leader_id).and_then(|it| led.get_mut(it));
            let places = places.with_context(|| format!("{name:?} has no leader"))?;
            places.push((name.to_string(), partition.partition_index));
        }
    }
    Ok(led)
}

/// ListOffsets for many partitions of one leader.
pub(super) fn list_offsets(
    client: &mut Client,
    places: &[Place],
    timestamp: i64,
) -> Result<BTreeMap<Place, i64>> {
    let topics = places.chunk_by(|a, b| a.0 == b.0).map(|own| {
        let one = |it: &Place| list_offsets_request(&it.0, it.1, timestamp).topics.remove(0);
        one(&own[0]).with_partitions(own.iter().flat_map(|it| one(it).partitions).collect())
    });
    let request = ListOffsetsRequest::default().with_replica_id((-1).into());
    let mut offsets = BTreeMap::new();
    for topic in client.try_call(7, &request.with_topics(topics.collect()))?.topics {
        for partition in &topic.partitions {
            success("ListOffsets", partition.error_code)?;
            offsets.insert((topic.name.to_string(), partition.partition_index), partition.offset);
        }
    }
    Ok(offsets)
}

fn read_logs(
    client: &mut Client,
    places: &[Place],
    is_committed: bool,
) -> Result<BTreeMap<Place, Log>> {
    // A new leader rejects this request until its high watermark is current.
    list_offsets(client, places, -1)?;
    let starts = list_offsets(client, places, -2)?.into_iter();
    let mut logs = BTreeMap::from_iter(
        starts.map(|(place, start)| (place, Log { start, end: start, records: Vec::new() })),
    );
    let mut unread = places.to_vec();
    while !unread.is_empty() {
        let topics = unread.chunk_by(|a, b| a.0 == b.0).map(|own| {
            let one = |it: &Place| fetch_request(&it.0, it.1, logs[it].end).topics.remove(0);
            one(&own[0]).with_partitions(own.iter().flat_map(|it| one(it).partitions).collect())
        });
        let request = FetchRequest::default().with_isolation_level(is_committed.into());
        let response = client.try_call(12, &request.with_topics(topics.collect()))?;
        success("Fetch", response.error_code)?;
        let (mut has_advanced, asked) = (false, std::mem::take(&mut unread));
        for topic in &response.responses {
            for data in &topic.partitions {
                let place = (topic.topic.to_string(), data.partition_index);
                success("Fetch", data.error_code).with_context(|| format!("{place:?}"))?;
                let log = logs.get_mut(&place).context("a partition that was not asked for")?;
                let end = if is_committed { data.last_stable_offset } else { data.high_watermark };
                let (next, records) = committed_of(data, log.end);
                has_advanced |= next > log.end || next >= end;
                log.end = next;
                log.records.extend(records);
                unread.extend((next < end).then_some(place));
            }
        }
        ensure!(has_advanced, "Fetch makes no progress in {asked:?}");
    }
    Ok(logs)
}

fn read_configs(
    client: &mut Client,
    topics: &BTreeSet<&str>,
) -> Result<BTreeMap<(String, String), String>> {
    let resources = topics.iter().map(|topic| {
        DescribeConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(topic))
            .with_configuration_keys(Some(COPIED_CONFIGS.split(' ').map(text).collect()))
    });
    let request = DescribeConfigsRequest::default().with_resources(resources.collect());
    let mut configs = BTreeMap::new();
    for result in client.try_call(4, &request)?.results {
        success("DescribeConfigs", result.error_code)?;
        configs.extend(result.configs.into_iter().map(|it| {
            let value = it.value.unwrap_or_default().to_string();
            ((result.resource_name.to_string(), it.name.to_string()), value)
        }));
    }
    Ok(configs)
}

/// The offsets of the groups that one broker coordinates.
fn read_offsets(client: &mut Client, prefix: &str) -> Result<BTreeMap<(String, Place), i64>> {
    let listed = client.try_call(4, &ListGroupsRequest::default())?;
    success("ListGroups", listed.error_code)?;
    let mut offsets = BTreeMap::new();
    for GroupId(group) in listed.groups.into_iter().map(|it| it.group_id) {
        let request = OffsetFetchRequest::default().with_group_id(GroupId(group.clone()));
        let response = client.try_call(7, &request.with_topics(None))?;
        success("OffsetFetch", response.error_code)?;
        for topic in response.topics.iter().filter(|it| it.name.starts_with(prefix)) {
            for partition in &topic.partitions {
                success("OffsetFetch", partition.error_code)?;
                let place = (topic.name.to_string(), partition.partition_index);
                offsets.insert((group.to_string(), place), partition.committed_offset);
            }
        }
    }
    Ok(offsets)
}

/// An ACL for every host, with the codes of the protocol.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Acl {
    pub(super) resource_type: i8,
    pub(super) name: String,
    pub(super) pattern_type: i8,
    pub(super) principal: String,
    pub(super) operation: i8,
    pub(super) permission: i8,
}

impl Acl {
    pub(super) const TOPIC: i8 = 2;
    pub(super) const LITERAL: i8 = 3;

    /// A literal ACL. The number selects its user, operation and permission.
    pub(super) fn numbered(resource_type: i8, name: &str, number: usize) -> Self {
        let (read, describe, deny, allow) = (3, 8, 2, 3);
        Self {
            resource_type,
            name: name.to_owned(),
            pattern_type: Self::LITERAL,
            principal: format!("User:app-{number}"),
            operation: if number.is_multiple_of(2) { read } else { describe },
            permission: if number % 7 == 6 { deny } else { allow },
        }
    }
}

/// Waits until a cluster has exactly these ACLs.
#[track_caller]
pub(super) fn await_acls(cluster: &Router, expected: &BTreeSet<Acl>) {
    let compared = eventually(|| {
        compare_lists(&Vec::from_iter(expected), &Vec::from_iter(&read_acls(cluster)?))
    });
    compared.expect("the expected ACLs");
}

fn read_acls(cluster: &Router) -> Result<BTreeSet<Acl>> {
    const ANY: i8 = 1;
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    let response = cluster.any()?.try_call(2, &request)?;
    success("DescribeAcls", response.error_code)?;
    let mut acls = BTreeSet::new();
    for resource in &response.resources {
        for acl in &resource.acls {
            ensure!(&*acl.host == "*", "{acl:?}");
            acls.insert(Acl {
                resource_type: resource.resource_type,
                name: resource.resource_name.to_string(),
                pattern_type: resource.pattern_type,
                principal: acl.principal.to_string(),
                operation: acl.operation,
                permission: acl.permission_type,
            });
        }
    }
    Ok(acls)
}
