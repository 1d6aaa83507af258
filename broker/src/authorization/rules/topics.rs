//! Rules of the APIs that create and delete topics and partitions.

use controller::acl::AclOperation::{Alter, Create, Delete, Describe, DescribeConfigs};
use controller::acl::ResourceType::Topic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{self as m, TopicName};
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::ids::Uuid;
use protocol_compat::mentions::{distinct, repeated};
use serde_json::{Value, json};

use super::{INVALID_REQUEST, Rule, TOPIC_DENIED, Verdict, message};
use crate::authorization::Caller;
use crate::authorization::changes::{self, each};

const DUPLICATE_NAME: &str = "Duplicate topic name.";

/// The error of each denied name. Kafka rejects a repeated name before it checks any ACL.
fn errors(
    denied: impl Iterator<Item = TopicName>,
    message: Option<&'static str>,
) -> impl Iterator<Item = (TopicName, i16, Option<StrBytes>)> {
    let denied: Vec<_> = denied.collect();
    let repeated = repeated(denied.iter().cloned());
    distinct(denied, Clone::clone).into_iter().map(move |name| {
        if repeated.contains(&name) {
            (name, INVALID_REQUEST, Some(DUPLICATE_NAME.into()))
        } else {
            (name, TOPIC_DENIED, message.map(StrBytes::from_static_str))
        }
    })
}

impl Rule for m::CreateTopicsRequest {
    type Response = m::CreateTopicsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let denied = if caller.may_cluster(Create) {
            Vec::new()
        } else {
            caller.remove_denied(Create, Topic, &mut self.topics, |topic| &topic.name)
        };
        let denied = errors(denied.into_iter().map(|it| it.name), Some("Authorization failed."));
        let denied = Vec::from_iter(denied.map(|(name, code, message)| {
            CreatableTopicResult::default()
                .with_name(name)
                .with_error_code(code)
                .with_error_message(message)
        }));
        if self.topics.is_empty() {
            return Verdict::Deny(Self::Response::default().with_topics(denied));
        }
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for topic in response.topics.iter_mut().filter(|topic| topic.error_code == 0) {
                if !caller.may(DescribeConfigs, Topic, &topic.name) {
                    (topic.num_partitions, topic.replication_factor) = (-1, -1);
                    topic.configs = Some(Vec::new());
                    topic.topic_config_error_code = TOPIC_DENIED;
                }
            }
            response.topics.extend(denied);
        })
    }

    fn changes(&self) -> Vec<Value> {
        each(self.validate_only, &self.topics, |topic| {
            json!({
                "topic": topic.name.as_str(),
                "partitions": topic.num_partitions,
                "replication_factor": topic.replication_factor,
            })
        })
    }
}

impl Rule for m::CreatePartitionsRequest {
    type Response = m::CreatePartitionsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let denied = caller.remove_denied(Alter, Topic, &mut self.topics, |topic| &topic.name);
        let denied = errors(denied.into_iter().map(|topic| topic.name), None);
        let results = denied.map(|(name, code, message)| {
            CreatePartitionsTopicResult::default()
                .with_name(name)
                .with_error_code(code)
                .with_error_message(message)
        });
        Verdict::partly(&self.topics, results, |it: &mut Self::Response| &mut it.results)
    }

    fn changes(&self) -> Vec<Value> {
        each(
            self.validate_only,
            &self.topics,
            |topic| json!({"topic": topic.name.as_str(), "partitions": topic.count}),
        )
    }
}

impl Rule for m::DeleteTopicsRequest {
    type Response = m::DeleteTopicsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        if caller.may_cluster(Delete) {
            return Verdict::Allow;
        }
        let mut denied = Vec::new();
        let mut is_allowed = |name: Option<&TopicName>, id: Uuid| {
            let Some((shown, code, message)) = deletion_error(caller, name, id) else {
                return true;
            };
            denied.push(
                DeletableTopicResult::default()
                    .with_name(shown)
                    .with_topic_id(id)
                    .with_error_code(code)
                    .with_error_message(message),
            );
            false
        };
        self.topic_names.retain(|name| is_allowed(Some(name), Uuid::nil()));
        self.topics.retain(|topic| is_allowed(topic.name.as_ref(), topic.topic_id));
        let key = |result: &DeletableTopicResult| (result.name.clone(), result.topic_id);
        let repeated = repeated(denied.iter().map(key));
        let denied = distinct(denied, key).into_iter().map(|result| {
            if result.error_code == INVALID_REQUEST || !repeated.contains(&key(&result)) {
                return result;
            }
            let (name, message) = if result.topic_id.is_nil() {
                (result.name.clone(), DUPLICATE_NAME)
            } else {
                (None, "Duplicate topic id.")
            };
            let result = result.with_name(name).with_error_code(INVALID_REQUEST);
            result.with_error_message(Some(message.into()))
        });
        let left = vec![(); self.topics.len() + self.topic_names.len()];
        Verdict::partly(&left, denied, |it: &mut Self::Response| &mut it.responses)
    }

    fn changes(&self) -> Vec<Value> {
        changes::deleted_topics(self)
    }
}

/// The name to show and the error, for a topic that the caller may not delete.
fn deletion_error(
    caller: &Caller<'_>,
    name: Option<&TopicName>,
    id: Uuid,
) -> Option<(Option<TopicName>, i16, Option<StrBytes>)> {
    let error = |code: ErrorCode, message: &'static str| {
        Some((name.cloned(), code.code(), Some(message.into())))
    };
    if !caller.authorizer.deletes_topics {
        let is_known = caller.version() >= 3;
        let code =
            if is_known { ErrorCode::TopicDeletionDisabled } else { ErrorCode::InvalidRequest };
        return error(code, "Topic deletion is disabled.");
    }
    match (name, id.is_nil()) {
        (Some(name), true) => {
            if caller.allows(Describe, Topic, name) {
                if caller.allows(Delete, Topic, name) {
                    return None;
                }
                if !caller.topic_exists(name) {
                    let message = "This server does not host this topic-partition.";
                    return error(ErrorCode::UnknownTopicOrPartition, message);
                }
            }
            Some((Some(name.clone()), TOPIC_DENIED, message(TOPIC_DENIED)))
        }
        (None, false) => {
            // The controller may already know the id, so it must not get the request.
            let Some(topic) = caller.topic_by_id(id) else {
                return error(
                    ErrorCode::UnknownTopicId,
                    "This server does not host this topic ID.",
                );
            };
            if caller.allows(Delete, Topic, topic.name()) {
                return None;
            }
            let shown =
                caller.may(Describe, Topic, topic.name()).then(|| text(topic.name()).into());
            Some((shown, TOPIC_DENIED, message(TOPIC_DENIED)))
        }
        (None, true) => {
            error(ErrorCode::InvalidRequest, "Neither topic name nor id were specified.")
        }
        (Some(_), false) => {
            error(ErrorCode::InvalidRequest, "You may not specify both topic name and topic id.")
        }
    }
}
