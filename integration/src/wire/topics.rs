//! Topics for tests.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{CreateTopicsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;

use super::Client;
use super::requests::{text, topic_name};
use crate::harness::wait_for;

/// `PREFIX-PID-NUMBER`: a name that no other test of this program uses.
#[must_use]
pub fn unique(prefix: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{prefix}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Makes a topic and waits until its partitions have a leader; gives its name, which begins with `prefix`.
///
/// # Panics
/// When it cannot be made.
pub fn create_topic(client: &mut Client, prefix: &str, partitions: i32) -> String {
    create_topic_with(client, prefix, partitions, &[])
}

/// As [`create_topic`], with topic configs.
///
/// # Panics
/// When it cannot be made.
pub fn create_topic_with(
    client: &mut Client,
    prefix: &str,
    partitions: i32,
    configs: &[(&str, &str)],
) -> String {
    let name = unique(prefix);
    create_named(client, &name, partitions, configs);
    name
}

/// As [`create_topic_with`], under this very name.
///
/// # Panics
/// When it cannot be made.
pub fn create_named(client: &mut Client, name: &str, partitions: i32, configs: &[(&str, &str)]) {
    // Tests write records of 1970: they are to stay, unless a test says otherwise.
    let kept = [("retention.ms", "-1")];
    let is_told = configs.iter().any(|(name, _)| *name == kept[0].0);
    let configs = configs
        .iter()
        .chain(kept.iter().filter(|_| !is_told))
        .map(|(name, value)| {
            CreatableTopicConfig::default()
                .with_name(StrBytes::from_string((*name).to_owned()))
                .with_value(Some(StrBytes::from_string((*value).to_owned())))
        })
        .collect();
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(1)
        .with_configs(configs);
    let answer = client
        .call(5, &CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000));
    assert_eq!(answer.topics[0].error_code, 0, "{answer:?}");
    await_leaders(client, name, partitions);
}

/// Waits until the partitions of a topic are served: of a new one, or of a broker that has started again.
///
/// # Panics
/// When they are not.
pub fn await_leaders(client: &mut Client, name: &str, partitions: i32) {
    // Metadata may name a leader a moment before that leader serves.
    let led = wait_for(Duration::from_secs(30), || {
        (0..partitions)
            .all(|partition| client.list_offset(7, name, partition, -1).error_code == 0)
            .then_some(())
    });
    led.expect("the partitions have leaders");
}

/// Sets a config of a topic.
///
/// # Panics
/// When it is refused.
pub fn set_topic_config(client: &mut Client, topic: &str, name: &str, value: &str) {
    let code = try_set_topic_config(client, topic, name, value).expect("a response");
    assert_eq!(code, 0, "{name}={value} of {topic}");
}

/// Returns the error code.
///
/// # Errors
/// The connection fails.
pub fn try_set_topic_config(
    client: &mut Client,
    topic: &str,
    name: &str,
    value: &str,
) -> anyhow::Result<i16> {
    let change = AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(topic))
        .with_configs(vec![change]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    Ok(client.try_call(1, &request)?.responses[0].error_code)
}
