//! Rules of the APIs that list topics. They do not disclose whether a topic exists to a caller
//! that may not describe it.

use controller::acl::AclOperation::{Create, Describe};
use controller::acl::ResourceType::Topic;
use kafka_protocol::messages::describe_topic_partitions_request::TopicRequest;
use kafka_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponseTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{self as m, TopicName};
use kelda_client::client::text;
use kelda_coordinator::topics::is_internal;
use protocol_compat::ErrorCode;
use protocol_compat::mentions::distinct;

use super::{INVALID_REQUEST, Rule, TOPIC_DENIED, Verdict};
use crate::authorization::Caller;

impl Rule for m::MetadataRequest {
    type Response = m::MetadataResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let version = caller.version();
        let is_all = |topics: &[MetadataRequestTopic]| version == 0 && topics.is_empty();
        let wants_all = self.topics.as_deref().is_none_or(is_all);
        let creates =
            caller.authorizer.creates_topics && (self.allow_auto_topic_creation || version < 4);
        let mut denied = Vec::new();
        if let Some(topics) = &mut self.topics {
            *topics = distinct(std::mem::take(topics), |it| (it.topic_id, it.name.clone()));
            topics.retain(|topic| {
                let denial = metadata_denial(caller, topic, creates);
                let is_allowed = denial.is_none();
                denied.extend(denial);
                is_allowed
            });
        }
        // The handler takes an emptied version 0 request for a request of all topics.
        let is_emptied = !wants_all && self.topics.as_deref().is_some_and(is_all);
        let topic_operations = version >= 8 && self.include_topic_authorized_operations;
        let cluster_operations =
            (8..=10).contains(&version) && self.include_cluster_authorized_operations;
        Verdict::amend(move |caller, response: &mut Self::Response| {
            response.topics.retain_mut(|topic| {
                let name = topic.name.as_deref().map_or("", |name| name.as_str());
                if is_emptied || (wants_all && !caller.may(Describe, Topic, name)) {
                    return false;
                }
                if topic_operations && topic.error_code != ErrorCode::UnknownTopicId.code() {
                    topic.topic_authorized_operations = caller.operations(Topic, name);
                }
                true
            });
            response.topics.extend(denied);
            if cluster_operations {
                response.cluster_authorized_operations = caller.cluster_operations();
            }
        })
    }
}

/// The result for a requested topic that the handler must not see.
fn metadata_denial(
    caller: &Caller<'_>,
    topic: &MetadataRequestTopic,
    creates: bool,
) -> Option<MetadataResponseTopic> {
    let denied = MetadataResponseTopic::default().with_error_code(TOPIC_DENIED);
    // The name cannot be null before version 12.
    let no_name = (caller.version() < 12).then(TopicName::default);
    if !topic.topic_id.is_nil() {
        let denied = denied.with_topic_id(topic.topic_id).with_name(no_name);
        // The handler may wait, and must not find a topic that has been created since.
        let Some(found) = caller.topic_by_id(topic.topic_id) else {
            return Some(denied.with_error_code(ErrorCode::UnknownTopicId.code()));
        };
        return (!caller.allows(Describe, Topic, found.name())).then_some(denied);
    }
    let name = topic.name.as_ref()?;
    let denied = denied.with_name(Some(name.clone()));
    if !caller.allows(Describe, Topic, name) {
        return Some(denied);
    }
    let is_allowed = !creates
        || caller.topic_exists(name)
        || caller.may_cluster(Create)
        || caller.allows(Create, Topic, name);
    (!is_allowed).then(|| denied.with_is_internal(is_internal(name)))
}

impl Rule for m::DescribeTopicPartitionsRequest {
    type Response = m::DescribeTopicPartitionsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let failed = |topic: TopicRequest, code| {
            DescribeTopicPartitionsResponseTopic::default()
                .with_name(Some(topic.name))
                .with_error_code(code)
        };
        if self.cursor.as_ref().is_some_and(|cursor| cursor.partition_index < 0) {
            let topics = self.topics.drain(..).map(|topic| failed(topic, INVALID_REQUEST));
            return Verdict::Deny(Self::Response::default().with_topics(topics.collect()));
        }
        let mut denied = Vec::new();
        let first = self.cursor.as_ref().map_or("", |cursor| cursor.topic_name.as_str());
        if self.topics.is_empty() {
            // Hidden topics must neither fill a page nor appear in its cursor.
            let names = caller.image().topics().iter_from(first).map(|topic| topic.name());
            // The first topic may have no partition left, and the next cursor needs one more.
            let count = usize::try_from(self.response_partition_limit).unwrap_or(0).max(1) + 2;
            let names = names.filter(|name| caller.may(Describe, Topic, name)).take(count);
            self.topics.extend(names.map(|it| TopicRequest::default().with_name(text(it).into())));
        } else {
            self.topics.retain(|topic| topic.name.as_str() >= first);
            let topics = caller.remove_denied(Describe, Topic, &mut self.topics, |it| &it.name);
            let topics = distinct(topics, |topic| topic.name.clone());
            denied.extend(topics.into_iter().map(|topic| failed(topic, TOPIC_DENIED)));
        }
        if self.topics.is_empty() {
            return Verdict::Deny(Self::Response::default().with_topics(denied));
        }
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for topic in &mut response.topics {
                let name = topic.name.as_deref().map_or("", |name| name.as_str());
                topic.topic_authorized_operations = caller.operations(Topic, name);
            }
            if let Some(next) = &response.next_cursor {
                denied.retain(|topic| topic.name.as_ref() < Some(&next.topic_name));
            }
            response.topics.extend(denied);
        })
    }
}
