//! DescribeTopicPartitions (75), v0. KIP-966: Metadata in pages.

use std::collections::BTreeSet;
use std::rc::Rc;

use controller::MetadataImage;
use controller::image::TopicImage;
use kafka_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, TopicName,
};
use kelda_client::client::text;
use kelda_coordinator::topics::is_internal;
use protocol_compat::ErrorCode;

use super::TOPIC_OPERATIONS;
use super::metadata::{is_valid_name, leader_for, offline_replicas, wire_ids};
use crate::core::Core;
use crate::net::context::Context;

/// Answers a request.
pub(crate) fn handle(
    core: &Rc<Core>,
    context: &Context,
    request: &DescribeTopicPartitionsRequest,
) -> DescribeTopicPartitionsResponse {
    if request.cursor.as_ref().is_some_and(|cursor| cursor.partition_index < 0) {
        let names = request.topics.iter().map(|topic| &topic.name);
        let topics = names.map(|name| failed(name, ErrorCode::InvalidRequest)).collect();
        return DescribeTopicPartitionsResponse::default().with_topics(topics);
    }
    let image = core.image();
    let limit = usize::try_from(request.response_partition_limit)
        .unwrap_or(0)
        .clamp(1, core.config().max_request_partition_size_limit.max(1));
    let (first, first_index) = request.cursor.as_ref().map_or(("", 0), |cursor| {
        (cursor.topic_name.as_str(), usize::try_from(cursor.partition_index).unwrap_or(0))
    });
    let requested: BTreeSet<_> = request.topics.iter().map(|topic| topic.name.as_str()).collect();
    let all = requested.is_empty().then(|| image.topics().iter_from(first).map(|it| &**it.name()));
    let mut page = Page { left: limit, topics: Vec::new(), next: None };
    for name in requested.range(first..).copied().chain(all.into_iter().flatten()) {
        let skip = if name == first { first_index } else { 0 };
        match image.topics().by_name(name) {
            _ if page.left == 0 => page.cursor(name, skip),
            Some(topic) => page.add(core, context, &image, topic, skip),
            None => {
                let code = if is_valid_name(name) {
                    ErrorCode::UnknownTopicOrPartition
                } else {
                    ErrorCode::InvalidTopicException
                };
                page.topics
                    .push(failed(name, code).with_topic_authorized_operations(TOPIC_OPERATIONS));
            }
        }
        if page.next.is_some() {
            break;
        }
    }
    DescribeTopicPartitionsResponse::default().with_topics(page.topics).with_next_cursor(page.next)
}

fn failed(name: &str, code: ErrorCode) -> DescribeTopicPartitionsResponseTopic {
    DescribeTopicPartitionsResponseTopic::default()
        .with_error_code(code as i16)
        .with_name(Some(TopicName(text(name))))
        .with_is_internal(is_internal(name))
}

struct Page {
    left: usize,
    topics: Vec<DescribeTopicPartitionsResponseTopic>,
    next: Option<Cursor>,
}

impl Page {
    fn cursor(&mut self, topic: &str, partition: usize) {
        self.next = Some(
            Cursor::default()
                .with_topic_name(TopicName(text(topic)))
                .with_partition_index(i32::try_from(partition).unwrap_or(i32::MAX)),
        );
    }

    fn add(
        &mut self,
        core: &Core,
        context: &Context,
        image: &MetadataImage,
        topic: &TopicImage,
        skip: usize,
    ) {
        let mut partitions = Vec::new();
        for (at, (index, partition)) in topic.partitions().enumerate().skip(skip) {
            if self.left == 0 {
                self.cursor(topic.name(), at);
                break;
            }
            self.left -= 1;
            let (code, leader) = leader_for(core, image, partition, context);
            partitions.push(
                DescribeTopicPartitionsResponsePartition::default()
                    .with_error_code(code as i16)
                    .with_partition_index(index.0)
                    .with_leader_id(BrokerId(leader))
                    .with_leader_epoch(partition.leader_epoch.0)
                    .with_replica_nodes(wire_ids(&partition.replicas))
                    .with_isr_nodes(wire_ids(&partition.isr))
                    .with_eligible_leader_replicas(Some(wire_ids(&partition.elr)))
                    .with_last_known_elr(Some(wire_ids(&partition.last_known_elr)))
                    .with_offline_replicas(offline_replicas(image, partition)),
            );
        }
        self.topics.push(
            DescribeTopicPartitionsResponseTopic::default()
                .with_name(Some(TopicName(text(topic.name()))))
                .with_topic_id(topic.id().0)
                .with_is_internal(is_internal(topic.name()))
                .with_partitions(partitions)
                .with_topic_authorized_operations(TOPIC_OPERATIONS),
        );
    }
}
