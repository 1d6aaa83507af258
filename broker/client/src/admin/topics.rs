//! Requests that create, widen and delete topics.

use std::collections::BTreeSet;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, TopicName,
};
use kafka_protocol::protocol::Request;

use crate::client::{Client, text};
use crate::connect::{empty, topics};
use crate::error::CliError;
use crate::refusal::{Refusal, check};

/// Creates a topic, and returns the broker's result.
pub fn create_topic(
    client: &mut Client,
    topic: CreatableTopic,
    timeout_ms: i32,
) -> Result<CreatableTopicResult, CliError> {
    let request =
        CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
    client.call(&request)?.topics.into_iter().next().ok_or_else(empty)
}

/// Raises the partition count of a topic to `count`.
pub fn add_partitions(
    client: &mut Client,
    (topic, count): (&str, i32),
    timeout_ms: i32,
    validate_only: bool,
) -> Result<(), Refusal> {
    let topic = CreatePartitionsTopic::default()
        .with_name(TopicName(text(topic)))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(timeout_ms)
        .with_validate_only(validate_only);
    let results = client.call(&request)?.results;
    results.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
}

/// Deletes topics, and returns the broker's result for each.
pub fn delete_topics(
    client: &mut Client,
    names: &[String],
    timeout_ms: i32,
) -> Result<Vec<DeletableTopicResult>, CliError> {
    let names = names.iter().map(|name| TopicName(text(name)));
    let request = DeleteTopicsRequest::default().with_timeout_ms(timeout_ms);
    // Version 6 replaces the field with the names.
    let request = if client.version(DeleteTopicsRequest::KEY, 6, 6).is_ok() {
        request
            .with_topics(names.map(|it| DeleteTopicState::default().with_name(Some(it))).collect())
    } else {
        request.with_topic_names(names.collect())
    };
    Ok(client.call(&request)?.responses)
}

/// The ids of the topics as one text, which changes if one of them is recreated.
pub fn topic_ids<'a>(
    client: &mut Client,
    names: impl IntoIterator<Item = &'a str>,
) -> Result<String, CliError> {
    let names = Vec::from_iter(BTreeSet::from_iter(names).into_iter().map(str::to_owned));
    let found = if names.is_empty() { Vec::new() } else { topics(client, &names)? };
    Ok(BTreeSet::from_iter(found.iter().map(|it| it.topic_id.to_string())).into_iter().collect())
}
