//! Writes records, group offsets and ACLs in bulk, to one broker or to several.

use std::collections::BTreeMap;

use anyhow::Result;
use integration::harness::{eventually, retry_write};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{produce_request, text, topic_name};
use integration::wire::router::{Router, success};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    CreateAclsRequest, GroupId, OffsetCommitRequest, ProduceRequest, TransactionalId,
};

use super::contents::{Acl, Place, leaders};

pub(super) const AUTHORIZER: [(&str, &str); 2] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
];

pub(super) fn first_of(topic: &str) -> Place {
    (topic.to_owned(), 0)
}

/// A batch with the values `PRODUCER NUMBER`, each of which is its own key.
pub(super) fn numbered(producer: &str, numbers: std::ops::Range<usize>) -> Batch {
    let values = numbers.map(|number| format!("{producer} {number}"));
    Batch::of(values.map(|it| Record::keyed(&it, &it).at(now_ms())).collect())
}

/// Appends a batch to each partition, with one request to each leader. Returns the base offsets.
#[track_caller]
pub(super) fn append(
    cluster: &Router,
    transactional_id: Option<&str>,
    batches: impl IntoIterator<Item = (Place, Batch)>,
) -> BTreeMap<Place, i64> {
    let (mut unsent, mut offsets) = (BTreeMap::from_iter(batches), BTreeMap::new());
    let sent = retry_write(|| {
        for (address, mut places) in eventually(|| leaders(cluster))? {
            places.retain(|it| unsent.contains_key(it));
            let topics = places.chunk_by(|a, b| a.0 == b.0).map(|own| {
                let one = |it: &Place| {
                    produce_request(&it.0, it.1, -1, unsent[it].bytes()).topic_data.remove(0)
                };
                let partitions = own.iter().flat_map(|it| one(it).partition_data);
                one(&own[0]).with_partition_data(partitions.collect())
            });
            let request = ProduceRequest::default()
                .with_transactional_id(transactional_id.map(|it| TransactionalId(text(it))))
                .with_acks(-1)
                .with_timeout_ms(30_000)
                .with_topic_data(topics.collect());
            let mut result = Ok(());
            for topic in Client::connect(&address)?.try_call(12, &request)?.responses {
                for partition in &topic.partition_responses {
                    let place = (topic.name.to_string(), partition.index);
                    if partition.error_code == 0 {
                        unsent.remove(&place);
                        offsets.insert(place, partition.base_offset);
                    }
                    result = result.and_then(|()| success("Produce", partition.error_code));
                }
            }
            result?;
        }
        Ok(())
    });
    sent.expect("the batches are written");
    assert!(unsent.is_empty(), "unknown partitions: {:?}", unsent.keys());
    offsets
}

/// Appends one batch to a topic's first partition, and returns its offset.
#[track_caller]
pub(super) fn append_to(cluster: &Router, topic: &str, batch: Batch) -> i64 {
    append(cluster, None, [(first_of(topic), batch)])[&first_of(topic)]
}

/// Commits a group's offsets with one request.
#[track_caller]
pub(super) fn commit(
    cluster: &Router,
    group: &str,
    offsets: impl IntoIterator<Item = (Place, i64)>,
) {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for ((topic, index), offset) in offsets {
        let partition = OffsetCommitRequestPartition::default().with_partition_index(index);
        topics.entry(topic).or_default().push(partition.with_committed_offset(offset));
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        OffsetCommitRequestTopic::default().with_name(topic_name(&name)).with_partitions(partitions)
    });
    let request = OffsetCommitRequest::default().with_group_id(GroupId(text(group)));
    let request = request.with_topics(topics.collect());
    let committed = retry_write(|| {
        let response = cluster.coordinator(0, group)?.try_call(8, &request)?;
        let mut partitions = response.topics.iter().flat_map(|it| &it.partitions);
        partitions.try_for_each(|it| success("OffsetCommit", it.error_code))
    });
    committed.expect("the offsets are committed");
}

pub(super) fn create_acls<'a>(
    cluster: &Router,
    acls: impl IntoIterator<Item = &'a Acl>,
) -> Result<()> {
    let creations = Vec::from_iter(acls.into_iter().map(|it| {
        AclCreation::default()
            .with_resource_type(it.resource_type)
            .with_resource_name(text(&it.name))
            .with_resource_pattern_type(it.pattern_type)
            .with_principal(text(&it.principal))
            .with_host(text("*"))
            .with_operation(it.operation)
            .with_permission_type(it.permission)
    }));
    creations.chunks(1_000).try_for_each(|chunk| {
        let request = CreateAclsRequest::default().with_creations(chunk.to_vec());
        retry_write(|| {
            let results = cluster.any()?.try_call(2, &request)?.results;
            results.iter().try_for_each(|it| success("CreateAcls", it.error_code))
        })
    })
}
