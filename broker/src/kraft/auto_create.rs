//! Creates topics on demand: for clients, coordinators and dead-letter queues.

use std::rc::Rc;

use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::system_topics::{
    self, OFFSETS, Owner, SCHEMAS, SHARE_STATE, TRANSACTIONS, TopicRules,
};

use super::active::{BRIEF_PATIENCE, applied};
use super::changes;
use crate::core::Core;
use crate::net::context::Context;
use crate::runtime::audit::Sender;

/// Creates topics with the broker's defaults, or those that are the brokers' own with theirs; for a client, or without one.
pub(crate) async fn create(
    core: &Rc<Core>,
    context: Option<&Context>,
    names: impl Iterator<Item = &TopicName>,
) {
    create_for(core, context, None, names).await;
}

/// As [`create`], with the client that the audit log names.
pub(crate) async fn create_for(
    core: &Rc<Core>,
    context: Option<&Context>,
    sender: Option<Sender>,
    names: impl Iterator<Item = &TopicName>,
) {
    let topics: Vec<CreatableTopic> = names
        .map(|name| match system_topics::rules(name).owner {
            Some(Owner::GroupCoordinator) => offsets_topic(core),
            Some(Owner::ShareCoordinator) => share_state_topic(core),
            Some(Owner::TransactionCoordinator) => transaction_topic(core),
            Some(Owner::SchemaRegistry) if core.config().schema_registry_listener().is_some() => {
                schemas_topic(core)
            }
            _ => topic_of_defaults(core, name.clone()),
        })
        .collect();
    // The client retries, and the requests behind this one must not wait for a controller.
    let _ = tokio::time::timeout(BRIEF_PATIENCE, create_as(core, context, sender, topics)).await;
}

/// The controller's defaults apply unless the broker sets its own (KIP-1211).
fn topic_of_defaults(core: &Core, name: TopicName) -> CreatableTopic {
    let config = core.config();
    let is_set = |setting| config.settings.explicit_value(setting).is_some();
    let partitions = if is_set("num.partitions") { config.num_partitions } else { -1 };
    let factor =
        if is_set("default.replication.factor") { config.default_replication_factor } else { -1 };
    CreatableTopic::default()
        .with_name(name)
        .with_num_partitions(partitions)
        .with_replication_factor(factor)
}

/// Creates a topic for the dead letters of share groups.
pub(crate) async fn try_create_dead_letter_topic(
    core: &Rc<Core>,
    name: &str,
) -> Result<(), ErrorCode> {
    let topic = topic_of_defaults(core, TopicName(text(name))).with_configs(vec![
        setting(ENABLED, "true"),
        setting("message.timestamp.type", "CreateTime"),
    ]);
    create_as(core, None, None, vec![topic]).await
}

/// Creates a system topic with these partitions and replicas, and `configs` beside those of its row.
pub(crate) async fn create_with(
    core: &Rc<Core>,
    rules: &TopicRules,
    shape: (i32, i16),
    configs: &[(&str, String)],
) -> Result<(), ErrorCode> {
    create_as(core, None, None, vec![system_topic(rules, shape, configs)]).await
}

fn system_topic(
    rules: &TopicRules,
    (partitions, replicas): (i32, i16),
    configs: &[(&str, String)],
) -> CreatableTopic {
    let fixed = rules.configs.iter().map(|(name, value)| setting(name, value));
    let configs = configs.iter().map(|(name, value)| setting(name, value));
    CreatableTopic::default()
        .with_name(TopicName(text(rules.name)))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(fixed.chain(configs).collect())
}

/// Logs every failure, and returns the last one.
async fn create_as(
    core: &Rc<Core>,
    context: Option<&Context>,
    sender: Option<Sender>,
    topics: Vec<CreatableTopic>,
) -> Result<(), ErrorCode> {
    let mut result = Ok(());
    if topics.is_empty() {
        return result;
    }
    let audited = changes::AutoCreation::begin(sender, &topics);
    let request = CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(30_000);
    let response = core.shared.controller.ask(request).await;
    audited.finish(&response.topics);
    for topic in response.topics {
        if topic.error_code == 0 {
            changes::created(core, context, &topic);
        } else if topic.error_code != ErrorCode::TopicAlreadyExists as i16 {
            // Clients retry at once, for as long as too few brokers run.
            if let Some(held_back) = core.closed_lines.line(core.now()) {
                tracing::warn!(
                    topic = %&**topic.name, code = topic.error_code, message = ?topic.error_message,
                    held_back, "failed to auto-create topic"
                );
            }
            result = Err(
                ErrorCode::from_code(topic.error_code).unwrap_or(ErrorCode::UnknownServerError)
            );
        }
    }
    applied(core).await;
    result
}

/// Creates a topic of the brokers' own, unless it is there.
pub(crate) async fn create_own(core: &Rc<Core>, name: &'static str) {
    if core.image().topics().by_name(name).is_none() {
        create(core, None, std::iter::once(&TopicName(text(name)))).await;
    }
}

fn setting(name: &str, value: &str) -> CreatableTopicConfig {
    CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
}

/// The replication factor of an internal topic.
///
/// Kafka's default of 3 would leave a single node without coordinators, so a sole controller limits
/// it to the active brokers. An explicit value holds if other brokers can join: as in Kafka, the
/// topic is then not created until they have.
fn own_replicas(core: &Core, setting: &str) -> i16 {
    let config = core.config();
    let wanted = i16::try_from(config.settings.int(setting)).unwrap_or(i16::MAX);
    let is_explicit = config.settings.explicit_value(setting).is_some();
    if !config.is_alone || is_explicit && !config.controller_listeners.is_empty() {
        return wanted;
    }
    let limited = wanted.min(i16::try_from(active_brokers(core).max(1)).unwrap_or(i16::MAX));
    if is_explicit && limited < wanted {
        tracing::warn!(
            setting,
            wanted,
            "creating an internal topic with one replica: without a controller listener, no other \
             broker can join"
        );
    }
    limited
}

fn own_min_isr(core: &Core, setting: &str, replicas: i16) -> String {
    let config = core.config();
    let wanted = config.settings.int(setting);
    if !config.is_alone {
        return wanted.to_string();
    }
    let brokers = i64::try_from(active_brokers(core)).unwrap_or(i64::MAX).max(replicas.into());
    // Kafka's default of 2 assumes three replicas. With two, either broker would stop all writes.
    let is_default = config.settings.explicit_value(setting).is_none();
    let min_isr = if is_default && brokers < 3 { 1 } else { wanted.min(brokers) };
    min_isr.to_string()
}

fn active_brokers(core: &Core) -> usize {
    core.image().brokers().filter(|broker| broker.is_active()).count()
}

fn share_state_topic(core: &Core) -> CreatableTopic {
    let settings = &core.config().settings;
    let partitions = settings.int("share.coordinator.state.topic.num.partitions");
    let segment_bytes = settings.int("share.coordinator.state.topic.segment.bytes");
    let replicas = own_replicas(core, "share.coordinator.state.topic.replication.factor");
    let min_isr = own_min_isr(core, "share.coordinator.state.topic.min.isr", replicas);
    system_topic(
        &SHARE_STATE,
        (i32::try_from(partitions).unwrap_or(i32::MAX), replicas),
        &[("min.insync.replicas", min_isr), ("segment.bytes", segment_bytes.to_string())],
    )
}

fn transaction_topic(core: &Core) -> CreatableTopic {
    let settings = &core.config().settings;
    let partitions = settings.int("transaction.state.log.num.partitions");
    let segment_bytes = settings.int("transaction.state.log.segment.bytes");
    let replicas = own_replicas(core, "transaction.state.log.replication.factor");
    let min_isr = own_min_isr(core, "transaction.state.log.min.isr", replicas);
    system_topic(
        &TRANSACTIONS,
        (i32::try_from(partitions).unwrap_or(i32::MAX), replicas),
        &[("min.insync.replicas", min_isr), ("segment.bytes", segment_bytes.to_string())],
    )
}

fn offsets_topic(core: &Core) -> CreatableTopic {
    let config = core.config();
    let replicas = own_replicas(core, "offsets.topic.replication.factor");
    system_topic(
        &OFFSETS,
        (config.offsets_topic_num_partitions, replicas),
        &[("segment.bytes", config.offsets_topic_segment_bytes.to_string())],
    )
}

fn schemas_topic(core: &Core) -> CreatableTopic {
    let replicas = own_replicas(core, "offsets.topic.replication.factor");
    let min_isr = if replicas < 3 { "1" } else { "2" };
    system_topic(&SCHEMAS, (1, replicas), &[("min.insync.replicas", min_isr.to_owned())])
}

pub(crate) async fn create_schemas_topic(core: Rc<Core>) -> Result<(), ErrorCode> {
    let created = create_as(&core, None, None, vec![schemas_topic(&core)]);
    tokio::time::timeout(BRIEF_PATIENCE, created).await.unwrap_or(Err(ErrorCode::RequestTimedOut))
}

/// A topic takes letters only with this set to true.
pub(crate) const ENABLED: &str = "errors.deadletterqueue.group.enable";
