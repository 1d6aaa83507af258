//! Rules of the APIs that inspect or trim the logs of partitions.

use controller::acl::AclOperation::{ClusterAction, Delete, Describe, Read};
use controller::acl::ResourceType::Topic;
use controller::decide::names;
use kafka_protocol::messages as m;
use protocol_compat::codec::{OffsetsBefore, OffsetsBeforeResponse};
use serde_json::{Value, json};

use super::{Rule, TOPIC_DENIED, Verdict, message};
use crate::authorization::Caller;
use crate::authorization::changes::each;

/// The replica id of a consumer's ListOffsets request.
const CONSUMER: m::BrokerId = m::BrokerId(-1);

/// Another replica id than a consumer's also sees uncommitted records, so it needs CLUSTER_ACTION.
fn offset_permission(caller: &Caller<'_>, replica: m::BrokerId) -> impl Fn(&str) -> bool {
    let of_replica = (replica != CONSUMER).then(|| caller.allows_cluster(ClusterAction));
    move |topic| of_replica.unwrap_or_else(|| caller.allows(Describe, Topic, topic))
}

impl Rule for m::ListOffsetsRequest {
    type Response = m::ListOffsetsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        use m::list_offsets_response as r;
        if caller.is_node() {
            return Verdict::Allow;
        }
        // With Kelda's tagged field, DESCRIBE would make the broker read thousands of batches.
        self.topics
            .iter_mut()
            .flat_map(|it| &mut it.partitions)
            .for_each(|it| it.unknown_tagged_fields.clear());
        let allows = offset_permission(caller, self.replica_id);
        let denied = Vec::from_iter(self.topics.extract_if(.., |it| !allows(&it.name)));
        let topics = denied.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                r::ListOffsetsPartitionResponse::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(TOPIC_DENIED)
            });
            r::ListOffsetsTopicResponse::default()
                .with_partitions(partitions.collect())
                .with_name(topic.name)
        });
        Verdict::partly(&self.topics, topics, |it: &mut Self::Response| &mut it.topics)
    }
}

/// ListOffsets version 0.
pub(crate) struct OffsetsBeforeRequest {
    pub(crate) request: m::ListOffsetsRequest,
    /// The number of offsets to return for each partition of the request, in its order.
    pub(crate) counts: Vec<i32>,
}

impl Rule for OffsetsBeforeRequest {
    type Response = OffsetsBeforeResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let mut counts = std::mem::take(&mut self.counts).into_iter();
        let mut denied = Vec::new();
        let allows = offset_permission(caller, self.request.replica_id);
        self.request.topics.retain(|topic| {
            let own: Vec<_> = counts.by_ref().take(topic.partitions.len()).collect();
            if allows(&topic.name) {
                self.counts.extend(own);
                return true;
            }
            let partitions = topic.partitions.iter().map(|partition| OffsetsBefore {
                partition: partition.partition_index,
                error_code: TOPIC_DENIED,
                offsets: Vec::new(),
            });
            denied.push((topic.name.clone(), partitions.collect()));
            false
        });
        Verdict::partly(&self.request.topics, denied, |it: &mut Self::Response| &mut it.topics)
    }
}

impl Rule for m::OffsetForLeaderEpochRequest {
    type Response = m::OffsetForLeaderEpochResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        use m::offset_for_leader_epoch_response as r;
        if caller.may_cluster(ClusterAction) {
            return Verdict::Allow;
        }
        let denied = caller.remove_denied(Describe, Topic, &mut self.topics, |it| &it.topic);
        let topics = denied.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                r::EpochEndOffset::default()
                    .with_partition(partition.partition)
                    .with_error_code(TOPIC_DENIED)
            });
            r::OffsetForLeaderTopicResult::default()
                .with_partitions(partitions.collect())
                .with_topic(topic.topic)
        });
        Verdict::partly(&self.topics, topics, |it: &mut Self::Response| &mut it.topics)
    }
}

impl Rule for m::DeleteRecordsRequest {
    type Response = m::DeleteRecordsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        use m::delete_records_response as r;
        let denied = caller.remove_denied(Delete, Topic, &mut self.topics, |it| &it.name);
        let topics = denied.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                r::DeleteRecordsPartitionResult::default()
                    .with_partition_index(partition.partition_index)
                    .with_low_watermark(-1)
                    .with_error_code(TOPIC_DENIED)
            });
            r::DeleteRecordsTopicResult::default()
                .with_partitions(partitions.collect())
                .with_name(topic.name)
        });
        Verdict::partly(&self.topics, topics, |it: &mut Self::Response| &mut it.topics)
    }

    fn changes(&self) -> Vec<Value> {
        each(false, &self.topics, |topic| {
            let offsets =
                topic.partitions.iter().map(|it| (it.partition_index.to_string(), it.offset));
            json!({"topic": topic.name.as_str(), "offsets": Value::from_iter(offsets)})
        })
    }
}

impl Rule for m::DescribeProducersRequest {
    type Response = m::DescribeProducersResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        use m::describe_producers_response as r;
        // No topic has an invalid name, and Kafka reports that error first.
        let denied = self.topics.extract_if(.., |topic| {
            names::validate(&topic.name).is_ok() && !caller.allows(Read, Topic, &topic.name)
        });
        let topics = Vec::from_iter(denied.map(|topic| {
            let partitions = topic.partition_indexes.iter().map(|index| {
                r::PartitionResponse::default()
                    .with_partition_index(*index)
                    .with_error_code(TOPIC_DENIED)
                    .with_error_message(message(TOPIC_DENIED))
            });
            r::TopicResponse::default().with_partitions(partitions.collect()).with_name(topic.name)
        }));
        Verdict::partly(&self.topics, topics, |it: &mut Self::Response| &mut it.topics)
    }
}
