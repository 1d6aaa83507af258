//! Recognises the topics in which brokers keep their own state, and guards their deletion.

use std::io::{IsTerminal, stdin};

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kelda_client::client::Client;
use kelda_client::connect::{name, topics};
use kelda_client::error::CliError;
use kelda_client::escape;
use protocol_compat::system_topics;

/// Metadata does not mark every system topic as internal.
pub(crate) fn is_internal(topic: &MetadataResponseTopic) -> bool {
    topic.is_internal || system_topics::rules(name(topic)).owner.is_some()
}

fn content(topic: &str) -> &'static str {
    let rules = system_topics::rules(topic);
    rules.owner.map_or("state that the brokers keep in it", |_| rules.deletion_loses)
}

/// Warns about each internal topic among `names`. If `may_ask` and standard input is a terminal,
/// fails unless the user confirms.
pub(crate) fn confirm_deletion(
    client: &mut Client,
    names: &[String],
    may_ask: bool,
) -> Result<(), CliError> {
    let has_row = |topic: &str| system_topics::rules(topic).owner.is_some();
    let reserved = names.iter().filter(|it| it.starts_with("__") || has_row(it));
    let reserved: Vec<_> = reserved.cloned().collect();
    if reserved.is_empty() {
        return Ok(());
    }
    let mut internal = topics(client, &reserved)?;
    internal.retain(|topic| is_internal(topic) && topic.error_code == 0);
    for topic in internal.iter().map(name) {
        let (topic, content) = (escape::line(topic), content(topic));
        errln!("warning: {topic} is an internal topic: deleting it loses {content}");
    }
    if internal.is_empty() || !may_ask || !stdin().is_terminal() {
        return Ok(());
    }
    let refusal = || CliError::Failed("not confirmed: no topic was deleted".to_owned());
    crate::consent::ask("Delete anyway?").then_some(()).ok_or_else(refusal)
}
