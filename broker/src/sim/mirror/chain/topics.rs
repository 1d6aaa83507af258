//! The topics and groups of a run, and the requests that create, change and delete topics.

use std::collections::BTreeSet;

use controller::mirror::{self, GroupHome, Phase};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{self as m, TopicName};
use kelda_client::client::text;
use protocol_compat::ids::PartitionIndex;

use crate::sim::checks::eventually;
use crate::sim::client::{TIMEOUT_MS, check, ensure};
use crate::sim::mirror::site::{Place, Site};

pub(super) type Topic = &'static str;
pub(super) type Names = BTreeSet<Topic>;

/// Has transactions.
pub(super) const ORDERS: Topic = "orders";
/// Is compacted.
pub(super) const USERS: Topic = "users";
/// Has a short retention.
pub(super) const EVENTS: Topic = "events";
/// Has transactions, and its mirror always tiers it.
pub(super) const ARCHIVE: Topic = "archive";
/// Has timestamps from hours ago.
pub(super) const EXTRA: Topic = "extra";
pub(super) const TOPICS: [Topic; 5] = [ORDERS, USERS, EVENTS, ARCHIVE, EXTRA];
/// Is compacted, has transactions, and exists only while the source sends extreme batches.
pub(super) const NOISE: Topic = "noise";
/// A topic and a group of the standby's own.
pub(super) const LOCAL: Topic = "local";

pub(super) const RETENTION_MS: i64 = 4000;
pub(super) const DELETE_RETENTION_MS: i64 = 4000;
pub(super) const TOPIC_RESOURCE: i8 = 2;
pub(super) const GROUP_RESOURCE: i8 = 32;

/// A share group.
pub(super) const JOBS: &str = "jobs";
/// Each group and the topics that it reads. `audit` and `jobs` read from both mirrors.
pub(super) const GROUPS: [(&str, &[Topic]); 6] = [
    ("shipping", &[ORDERS]),
    ("billing", &[ORDERS, USERS]),
    ("metrics", &[USERS, EVENTS]),
    ("audit", &[ORDERS, ARCHIVE]),
    ("reports", &[ARCHIVE, EXTRA]),
    (JOBS, &[ORDERS, EXTRA]),
];

pub(super) fn has_transactions(topic: Topic) -> bool {
    matches!(topic, ORDERS | ARCHIVE | NOISE)
}

/// 0 if the site lacks the topic.
pub(super) fn partition_count(site: &Site, topic: Topic) -> i32 {
    let image = site.cluster.metadata.image();
    image.topics().by_name(topic).map_or(0, |it| it.partition_count() as i32)
}

pub(super) fn exists(site: &Site, topic: Topic) -> bool {
    partition_count(site, topic) > 0
}

/// The committed phase of a topic that belongs to one of the site's links.
pub(super) fn phase(site: &Site, topic: Topic) -> Option<Phase> {
    let image = site.cluster.metadata.image();
    let mirrored = mirror::topic(&image, image.topics().by_name(topic)?.id())?;
    (!mirrored.link.is_empty()).then_some(mirrored.phase)
}

/// Whether the group can commit only after a link has heard from its source.
pub(super) fn is_held(site: &Site, group: &str) -> bool {
    let image = site.cluster.metadata.image();
    let is_away = |link| mirror::home(&image, link, group).is_some_and(|it| it != GroupHome::Here);
    mirror::links(&image).any(|(link, _)| is_away(link))
        || image.topics().iter().any(|it| mirror::follows(&image, it.id(), group))
}

/// Whether a failover has ended a resync of the partition, whose earlier cut then stays.
pub(super) fn has_earlier_cut(site: &Site, (topic, index): Place) -> bool {
    let image = site.cluster.metadata.image();
    let note = |id| mirror::note(&image, id, PartitionIndex(index));
    image.topics().by_name(topic).is_some_and(|it| note(it.id()).cut_epoch.is_some())
}

pub(super) async fn create(site: &Site, topic: Topic, partitions: i32) {
    let configs = match topic {
        USERS | NOISE => vec![
            ("cleanup.policy", "compact".to_owned()),
            ("delete.retention.ms", DELETE_RETENTION_MS.to_string()),
            ("min.cleanable.dirty.ratio", "0.01".to_owned()),
            ("segment.ms", "500".to_owned()),
        ],
        EVENTS => {
            vec![("retention.ms", RETENTION_MS.to_string()), ("segment.ms", "500".to_owned())]
        }
        _ => vec![("segment.ms", "3000".to_owned())],
    };
    let configs = configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let creatable = CreatableTopic::default()
        .with_name(TopicName(text(topic)))
        .with_num_partitions(partitions)
        .with_replication_factor(3)
        .with_configs(configs.collect());
    let request =
        m::CreateTopicsRequest::default().with_topics(vec![creatable]).with_timeout_ms(TIMEOUT_MS);
    eventually("no topic", async || {
        let response = site.client().call_any(7, &request).await?;
        ensure!(exists(site, topic), "{response:?}");
        Ok(())
    })
    .await;
}

pub(super) async fn delete(site: &Site, topic: Topic) {
    let request = m::DeleteTopicsRequest::default()
        .with_topic_names(vec![TopicName(text(topic))])
        .with_timeout_ms(TIMEOUT_MS);
    eventually("a topic is not deleted", async || {
        let response = site.client().call_any(5, &request).await?;
        ensure!(!exists(site, topic), "{response:?}");
        Ok(())
    })
    .await;
}

pub(super) async fn grow(site: &Site, topic: Topic, count: i32) {
    let grown = CreatePartitionsTopic::default()
        .with_name(TopicName(text(topic)))
        .with_count(count)
        .with_assignments(None);
    let request =
        m::CreatePartitionsRequest::default().with_topics(vec![grown]).with_timeout_ms(TIMEOUT_MS);
    eventually("no new partitions", async || {
        let response = site.client().call_any(3, &request).await?;
        ensure!(partition_count(site, topic) >= count, "{response:?}");
        Ok(())
    })
    .await;
}

/// Sets a config of a topic or of a group, or removes it.
pub(super) async fn configure(
    site: &Site,
    (kind, resource): (i8, &str),
    (name, value): (&str, Option<&str>),
) {
    let config = AlterableConfig::default()
        .with_name(text(name))
        .with_config_operation(value.is_none().into())
        .with_value(value.map(text));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(resource))
        .with_configs(vec![config]);
    let request = m::IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    eventually("a config does not change", async || {
        Ok(check(site.client().call_any(1, &request).await?.responses[0].error_code, &[])?)
    })
    .await;
}
