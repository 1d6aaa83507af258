//! What the settings files of a cluster's nodes state about replication and authorization.
//!
//! The controller decides for all brokers, but its own file may lack their settings. A node therefore
//! registers each such setting as a feature, whose highest level is the value. Every controller stores
//! features that it does not know, including Kafka's.

use std::collections::BTreeMap;

use protocol_compat::ids::BrokerId;
use protocol_compat::system_topics::{self, Owner, TopicRules};

use crate::copies::{DEFAULT_FACTOR, FULL_FACTOR, MIN_ISR};
use crate::image::MetadataImage;
use crate::image::cluster::SupportedLevels;

/// The feature of a node that registers its settings and applies [`crate::copies`].
pub(crate) const FEATURE: &str = "kelda.copies";
/// The feature of a controller that is not a broker.
const CONTROLLER_ONLY: &str = "kelda.controller.only";
/// The feature of a node that cannot serve a cluster with ACLs.
const REFUSES_ACLS: &str = "kelda.refuses.acls";
/// The setting that lets a node without an authorizer serve such a cluster.
pub const IGNORE_ACLS: &str = "kelda.ignore.acls";
/// Precedes the name of a setting in the name of its feature.
const PREFIX: &str = "kelda.stated.";
/// Its value counts as 1.
const SCHEMA_REGISTRY: &str = "kelda.schema.registry.listener";

/// The explicit settings of one node.
pub type OwnSettings = BTreeMap<String, String>;

/// The features that stand for a node's settings: name, lowest and highest level.
pub(crate) fn features(own: &OwnSettings) -> impl Iterator<Item = (String, i16, i16)> {
    let of_topics =
        system_topics::TABLE.iter().flat_map(|it| [it.factor_setting, it.min_isr_setting]);
    let mut names = vec![DEFAULT_FACTOR, MIN_ISR, SCHEMA_REGISTRY];
    names.extend(of_topics.flatten());
    names.sort_unstable();
    names.dedup();
    let stated = names.into_iter().filter_map(|name| {
        let level = i16::try_from(own_value(own, name)?).unwrap_or(i16::MAX);
        Some((format!("{PREFIX}{name}"), 0, level))
    });
    let role = (!is_broker(own)).then(|| (CONTROLLER_ONLY.to_owned(), 0, 1));
    let refuses_acls = list(own, "authorizer.class.name").next().is_none()
        && !list(own, IGNORE_ACLS).any(|it| it.eq_ignore_ascii_case("true"));
    stated.chain(role).chain(refuses_acls.then(|| (REFUSES_ACLS.to_owned(), 0, 1)))
}

fn own_value(own: &OwnSettings, name: &str) -> Option<usize> {
    let text = own.get(name).map(|text| text.trim()).filter(|text| !text.is_empty())?;
    if name == SCHEMA_REGISTRY { Some(1) } else { text.parse().ok() }
}

fn list<'a>(own: &'a OwnSettings, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let items = own.get(name).into_iter().flat_map(|text| text.split(','));
    items.map(str::trim).filter(|item| !item.is_empty())
}

fn is_broker(own: &OwnSettings) -> bool {
    !list(own, "process.roles").eq(["controller"])
}

/// The files of this node and of all registered brokers.
#[derive(Clone, Copy)]
pub struct Files<'a> {
    image: &'a MetadataImage,
    own: &'a OwnSettings,
}

/// Omits the settings, which include passwords.
impl std::fmt::Debug for Files<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Files").finish_non_exhaustive()
    }
}

impl<'a> Files<'a> {
    /// The view of the node that has the settings `own`.
    #[must_use]
    pub fn new(image: &'a MetadataImage, own: &'a OwnSettings) -> Self {
        Self { image, own }
    }

    /// False while a broker of Kafka or of an earlier release is registered.
    #[must_use]
    pub fn are_all_known(self) -> bool {
        self.image.brokers().all(|broker| broker.features.contains_key(FEATURE))
    }

    /// A running broker that would stop at the cluster's first ACL.
    pub(crate) fn broker_without_authorizer(self) -> Option<BrokerId> {
        let mut running = self.image.brokers().filter(|broker| !broker.fenced);
        running.find(|broker| broker.features.contains_key(REFUSES_ACLS)).map(|broker| broker.id)
    }

    /// Whether a controller is registered as one that applies these rules.
    #[must_use]
    pub fn is_known_controller(self, id: BrokerId) -> bool {
        self.image.cluster().controller(id).is_some_and(|it| it.features.contains_key(FEATURE))
    }

    /// The highest value that a file states for one of the registered settings.
    pub(crate) fn highest(self, name: &str) -> Option<usize> {
        let feature = format!("{PREFIX}{name}");
        let levels = self.image.brokers().filter_map(|broker| broker.features.get(&feature));
        let values = levels.filter_map(|levels| usize::try_from(levels.max).ok());
        values.chain(own_value(self.own, name)).max()
    }

    /// The replication factor of an ordinary topic that is created without one.
    #[must_use]
    pub fn default_factor(self) -> usize {
        let stated = own_value(self.own, DEFAULT_FACTOR).or_else(|| self.highest(DEFAULT_FACTOR));
        stated.unwrap_or_else(|| self.unset_factor())
    }

    /// The replication factor of any topic that is created without one.
    pub(crate) fn factor_of(self, topic: &str) -> usize {
        match self.factor_setting(system_topics::rules(topic)) {
            Some(setting) => self.highest(setting).unwrap_or_else(|| self.unset_factor()),
            None => self.default_factor(),
        }
    }

    /// The replication factor to which a system topic grows; `None` for other topics.
    pub(crate) fn final_factor(self, topic: &TopicRules) -> Option<usize> {
        Some(self.highest(self.factor_setting(topic)?).unwrap_or(FULL_FACTOR))
    }

    fn factor_setting(self, topic: &TopicRules) -> Option<&'static str> {
        // Without the built-in registry, `_schemas` belongs to a client.
        let is_foreign =
            topic.owner == Some(Owner::SchemaRegistry) && self.highest(SCHEMA_REGISTRY).is_none();
        topic.factor_setting.filter(|_| !is_foreign)
    }

    /// Three, or all brokers if there are fewer. Brokers that are down or late count.
    #[must_use]
    pub fn unset_factor(self) -> usize {
        self.image.brokers().count().max(self.brokers_in_quorum()).clamp(1, FULL_FACTOR)
    }

    /// The controllers in this node's settings that are brokers too. One that has not registered yet is
    /// assumed to have this node's roles.
    fn brokers_in_quorum(self) -> usize {
        let has_both_roles = is_broker(self.own) && !list(self.own, "process.roles").eq(["broker"]);
        // Controllers do not register below metadata.version 3.7-IV0, so their roles stay unknown.
        if !has_both_roles || self.image.cluster().controllers().next().is_none() {
            return 0;
        }
        let named = match list(self.own, "controller.quorum.voters").count() {
            0 => list(self.own, "controller.quorum.bootstrap.servers").count(),
            voters => voters,
        };
        let may_be_broker = |features: &BTreeMap<String, SupportedLevels>| {
            features.contains_key(FEATURE) && !features.contains_key(CONTROLLER_ONLY)
        };
        let controllers = self.image.cluster().controllers();
        let dedicated = controllers
            .filter(|it| self.image.broker(it.id).is_none() && !may_be_broker(&it.features));
        named.saturating_sub(dedicated.count())
    }
}
