//! Recognises the topics in which brokers keep their own state, and guards their deletion.

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kelda_client::connect::name;
use kelda_client::error::CliError;
use protocol_compat::system_topics;

/// Metadata does not mark every system topic as internal.
pub(crate) fn is_internal(topic: &MetadataResponseTopic) -> bool {
    topic.is_internal || system_topics::rules(name(topic)).owner.is_some()
}

fn loss(topic: &MetadataResponseTopic) -> String {
    let rules = system_topics::rules(name(topic));
    let content = rules.owner.map_or("state that the brokers keep in it", |_| rules.deletion_loses);
    format!("{} is an internal topic: deleting it loses {content}", name(topic))
}

/// Fails if one of these topics exists and is internal.
pub(crate) fn refuse_deletion(topics: &[MetadataResponseTopic]) -> Result<(), CliError> {
    match topics.iter().find(|topic| is_internal(topic) && topic.error_code == 0) {
        Some(topic) => Err(CliError::Failed(format!(
            "{}. No topic was deleted; that needs `kelda topic delete --allow-internal`",
            loss(topic)
        ))),
        None => Ok(()),
    }
}
