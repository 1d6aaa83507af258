//! Lines of the log that say who created, altered or deleted a topic. Of very many, some: the next line tells how many were left out.

use controller::image::configs::ConfigMap;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use protocol_compat::ids::{Uuid, to_base64};
use serde_json::{Value, json};

use crate::core::Core;
use crate::net::context::Context;
use crate::runtime::audit::{self, Change, Sender};

/// Characters of a text from a client that the log takes.
const CHARS_MAX: usize = 200;

/// A topic was created: for a client, or by the broker for itself.
pub(crate) fn created(core: &Core, context: Option<&Context>, topic: &CreatableTopicResult) {
    let partitions = usize::try_from(topic.num_partitions).ok();
    tell(core, context, "topic created", &topic.name, partitions, Some(topic.topic_id), None);
}

/// The audit log's record of topics that the broker creates on demand.
pub(crate) struct AutoCreation(Option<Box<Change>>);

impl AutoCreation {
    /// `sender` is `None` for the topics that the broker itself needs.
    pub(crate) fn begin(sender: Option<Sender>, topics: &[CreatableTopic]) -> Self {
        let items =
            topics.iter().map(|it| item(&it.name, it.num_partitions, it.replication_factor));
        Self(audit::is_enabled().then(|| Box::new(Change::new(sender, items.collect()))))
    }

    /// Records only the created topics: clients race to create a topic, and retry failures.
    pub(crate) fn finish(self, results: &[CreatableTopicResult]) {
        let Some(change) = self.0 else { return };
        let created = results.iter().filter(|it| it.error_code == 0);
        let items = created.map(|it| item(&it.name, it.num_partitions, it.replication_factor));
        change.finish_with(items.collect());
    }
}

fn item(topic: &str, partitions: i32, replication_factor: i16) -> Value {
    json!({
        "topic": topic,
        "partitions": partitions,
        "replication_factor": replication_factor,
        "auto_created": true,
    })
}

/// A topic was deleted.
pub(crate) fn deleted(core: &Core, context: &Context, topic: &DeletableTopicResult) {
    let name = topic.name.as_ref().map_or("", |name| name.as_str());
    tell(core, Some(context), "topic deleted", name, None, Some(topic.topic_id), None);
}

/// A topic has other configs or more partitions.
pub(crate) fn altered(core: &Core, context: &Context, topic: &str) {
    let image = core.image();
    let own = |configs: &ConfigMap| {
        let each = configs.iter().map(|(name, value)| format!("{name}={value}"));
        each.collect::<Vec<_>>().join(",")
    };
    let configs = image.configs().of_topic(topic).map(own).unwrap_or_default();
    let partitions = image.topics().by_name(topic).map(|topic| topic.partition_count());
    tell(core, Some(context), "topic altered", topic, partitions, None, Some(&configs));
}

/// What is `None` does not stand in the line.
fn tell(
    core: &Core,
    context: Option<&Context>,
    what: &str,
    topic: &str,
    partitions: Option<usize>,
    id: Option<Uuid>,
    configs: Option<&str>,
) {
    let Some(held_back) = core.change_lines.line(core.now()) else { return };
    let short = |text: &str| text.chars().take(CHARS_MAX).collect::<String>();
    let id = id.map(to_base64);
    let configs = configs.map(short);
    let client = context.map(|context| short(&context.client_id));
    let address = context.map(|context| context.peer.address.to_string());
    let held_back = Some(held_back).filter(|count| *count > 0);
    tracing::info!(topic, partitions, id, configs, client, address, held_back, "{what}");
}
