//! What changed between two images: names and ids only, the content is read from the new image (or, for
//! what is gone, from the delta itself).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::{BrokerId, PartitionIndex, TopicId};

use super::MetadataImage;
use super::configs::ConfigResource;
use super::topics::TopicImage;

/// Changes since the image that was published before.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct MetadataDelta {
    /// Topics that exist now and did not before.
    pub created_topics: BTreeSet<TopicId>,
    /// Topics that existed before and do not now, as they were.
    pub deleted_topics: BTreeMap<TopicId, Arc<TopicImage>>,
    /// Partitions that are new or differ, by topic; of created topics all partitions. Deleted ones are not here.
    pub changed_partitions: BTreeMap<TopicId, BTreeSet<PartitionIndex>>,
    /// Resources whose overrides differ, those that have none any more included.
    pub changed_configs: BTreeSet<ConfigResource>,
    /// Brokers registered, unregistered, fenced, unfenced or otherwise changed.
    pub changed_brokers: BTreeSet<BrokerId>,
    /// Controllers registered, unregistered or changed.
    pub changed_controllers: BTreeSet<BrokerId>,
    /// Whether a finalised feature level changed.
    pub features_changed: bool,
    /// Whether a block of producer ids was handed out.
    pub producer_ids_changed: bool,
    /// Whether quotas changed.
    pub client_quotas_changed: bool,
    /// Whether access control entries changed.
    pub acls_changed: bool,
    /// Whether SCRAM credentials changed.
    pub scram_changed: bool,
    /// The SCRAM credentials that were removed, by mechanism and user, even if they exist again.
    /// A snapshot cannot tell that from a new password, so there each changed one counts.
    pub removed_credentials: BTreeSet<(i8, Arc<str>)>,
    /// The ids of the delegation tokens that were created, changed or removed.
    pub changed_tokens: BTreeSet<Arc<str>>,
    /// Whether the image was loaded from the start (a snapshot or the whole log): everything counts as new.
    pub from_start: bool,
}

impl MetadataDelta {
    /// What an image that was read from the start has changed since another.
    #[must_use]
    pub fn between(before: &MetadataImage, now: &MetadataImage) -> Self {
        let known = before.topics();
        let (old, new): (Vec<_>, Vec<_>) =
            now.topics().iter().partition(|topic| known.by_id(topic.id()).is_some());
        let gone = known.iter().filter(|topic| now.topics().by_id(topic.id()).is_none());
        let all = |topic: &&Arc<TopicImage>| {
            (topic.id(), topic.partitions().map(|(index, _)| index).collect())
        };
        let configs = before.configs().iter().chain(now.configs().iter());
        let brokers = before.brokers().chain(now.brokers());
        let controllers = before.cluster().controllers().chain(now.cluster().controllers());
        let credentials = before.scram.credentials.iter();
        let removed = credentials.filter(|(key, it)| now.scram.credentials.get(*key) != Some(it));
        let tokens = [before, now].into_iter().flat_map(|it| it.delegation_tokens.tokens.keys());
        Self {
            created_topics: new.iter().map(|topic| topic.id()).collect(),
            deleted_topics: gone.map(|topic| (topic.id(), Arc::clone(topic))).collect(),
            changed_partitions: old.iter().chain(&new).map(all).collect(),
            changed_configs: configs.map(|(resource, _)| resource.clone()).collect(),
            changed_brokers: brokers.map(|broker| broker.id).collect(),
            changed_controllers: controllers.map(|controller| controller.id).collect(),
            features_changed: true,
            producer_ids_changed: true,
            client_quotas_changed: true,
            acls_changed: true,
            scram_changed: true,
            removed_credentials: removed.map(|(key, _)| key.clone()).collect(),
            changed_tokens: tokens.cloned().collect(),
            from_start: false,
        }
    }

    /// Whether nothing but the offset moved.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
