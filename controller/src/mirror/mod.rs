//! The metadata of mirrors: links, their topics, notes on single partitions, and the homes of groups.
//!
//! Each is a JSON value among the configs of [`crate::history`], which Kafka and earlier releases keep
//! and ignore. No value has an address or a credential.

mod change;
pub(crate) mod configs;
mod difference;
mod groups;
mod risk;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{BrokerRegistrationRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ids::{BrokerId, PartitionIndex, TopicId, Uuid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::change::{Change, NoteChange, SettingsChange, SourceAcl, SourceTopic};
pub use self::configs::{Configs, normalized_config};
pub use self::difference::{Cause, Difference, Omissions, Severity};
pub(crate) use self::groups::is_released;
pub use self::groups::{
    GroupHome, awaits_acls, configured_groups, copied_group_configs, followers, follows, group,
    group_configs, groups_awaiting_acls, groups_of, home, released_groups,
};
pub use self::risk::{Risk, Risks, Unaccepted};
use crate::acl::AccessControlEntry;
use crate::image::MetadataImage;
use crate::image::configs::ConfigMap;
use crate::image::features::KELDA_FEATURE;
use crate::records::MetadataRecord;
use crate::{history, stated};

/// The resource type with which IncrementalAlterConfigs changes a link. Kafka's types are powers of two.
pub const RESOURCE_TYPE: i8 = 96;
/// Marks the registration of a broker that keeps mirrored topics read-only.
pub(crate) const FEATURE: &str = "kelda.mirror";
/// The feature's level from which brokers know the keys and fields of format 6.
const FORMAT_6: i16 = 2;
/// The level from which brokers copy share groups, group configs and the minimum ISR, and check a
/// promotion's [`Risk`]s.
const WHOLE_COPIES: i16 = 3;

const PREFIX: &str = "kelda.mirror.";
pub(crate) const LINK: &str = "kelda.mirror.link.";
pub(crate) const TOPIC: &str = "kelda.mirror.topic.";
pub(crate) const NOTE: &str = "kelda.mirror.partition.";
pub(crate) const GROUP: &str = "kelda.mirror.group.";
pub(crate) const ACL: &str = "kelda.mirror.acl.";
pub(crate) const HOME: &str = "kelda.mirror.home.";
pub(crate) const FOLLOWER: &str = "kelda.mirror.follower.";
pub(crate) const AWAITS_ACLS: &str = "kelda.mirror.awaits-acls.";
pub(crate) const GROUP_CONFIGS: &str = "kelda.mirror.group-configs.";
pub(crate) const RELEASED: &str = "kelda.mirror.released.";
pub(crate) const OMISSIONS: &str = "kelda.mirror.omissions.";

/// The most producers that a return uses for one partition: one for each open transaction.
pub const PRODUCERS_MAX: usize = 200;

/// The topics of a new link without `--topics`: all but those of the source's vendor. With this
/// pattern, a link also leaves out what the source calls internal.
pub const DEFAULT_TOPICS: &str = r"(?!_confluent[-_.]|_redpanda\.|_dek_registry_keys$).*";

/// A higher leader epoch of a source counts as unknown, because it would leave no room for elections.
pub const SOURCE_EPOCH_MAX: i32 = 1_600_000_000;

/// A string of the protocol has at most 32,767 bytes.
const CHUNK_BYTES: usize = 32_000;

/// The topic configs that follow the source in every link. See also [`LinkSettings::follows_config`].
pub const COPIED_CONFIGS: &[&str] = &[
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.ms",
];

/// What an operator chooses for a link.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkSettings {
    /// A regular expression for the whole name.
    pub topics: String,
    /// As `topics`. An empty one selects no group.
    pub groups: String,
    /// Whether the ACLs of the selected topics and groups are copied.
    pub acls: bool,
    /// Records wait while the copy is open to more clients than its source. `acls` is then turned
    /// on as soon as the source has an authorizer.
    #[serde(skip_serializing_if = "is_default")]
    pub is_guarded: bool,
    /// Whether the schemas are copied, through their topic or from a registry in the link's file.
    pub schemas: bool,
    /// `schemas` is on only by default, so a source may have none.
    #[serde(skip_serializing_if = "is_default")]
    pub schemas_are_optional: bool,
    /// An operator has turned `schemas` off by name.
    #[serde(skip_serializing_if = "is_default")]
    pub omits_schemas: bool,
    /// Whether the start offsets of share groups are copied. Here and in the next two, `None` is the
    /// value of an earlier release's link, which copies nothing although nobody has chosen that.
    #[serde(skip_serializing_if = "is_default")]
    pub share_groups: Option<bool>,
    /// Whether the configs of the selected groups are copied.
    #[serde(skip_serializing_if = "is_default")]
    pub group_configs: Option<bool>,
    /// Whether the topics' `min.insync.replicas` is copied.
    #[serde(skip_serializing_if = "is_default")]
    pub min_isr: Option<bool>,
    /// Whether local retention replaces the source's log start offset.
    pub keep: bool,
    /// The bytes per second that each broker may fetch.
    pub rate: Option<u64>,
    /// For new topics.
    pub replication_factor: Option<i16>,
    /// Topic configs that replace or add to those of the source.
    pub configs: BTreeMap<String, String>,
    /// Whether the brokers leave the source alone.
    pub paused: bool,
    /// The source's cluster id, from the first contact on.
    pub cluster_id: Option<String>,
}

impl LinkSettings {
    /// The settings of a new link, before the operator's choices.
    #[must_use]
    pub fn initial() -> Self {
        Self {
            schemas: true,
            schemas_are_optional: true,
            share_groups: Some(true),
            group_configs: Some(true),
            min_isr: Some(true),
            ..Self::guarded()
        }
    }

    /// As [`Self::initial`], in a cluster whose nodes do not all [`copy_whole`].
    pub(crate) fn guarded() -> Self {
        Self { is_guarded: true, ..Self::default() }
    }

    /// Whether the link watches for its source to get an authorizer.
    #[must_use]
    pub fn awaits_authorizer(&self) -> bool {
        self.is_guarded && !self.acls
    }

    /// Whether a topic's records wait until the access to it has been compared with the source's.
    #[must_use]
    pub fn follows_access(&self) -> bool {
        self.is_guarded || self.acls
    }
}

/// A link to a source cluster.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorLink {
    /// The operator's choices.
    pub settings: LinkSettings,
    /// All topics were promoted or failed over, so new topics of the source are not copied.
    pub is_closed: bool,
    /// The source's groups no longer count either.
    pub has_failed_over: bool,
    /// The promotion in progress.
    pub promotion: Option<Promotion>,
    /// Why the last promotion changed nothing.
    pub promotion_failure: Option<String>,
    /// The id of the comparison of all records that is in progress.
    pub verification: Option<i64>,
    /// A pause or a failover has ended the last verification.
    pub is_verification_cancelled: bool,
    /// What the brokers knew when they lost the source. It outlasts their restarts.
    pub outage: Option<Outage>,
    /// The source's transactions take offsets that no consumer gets, so none can return exactly.
    #[serde(skip_serializing_if = "is_default")]
    pub hides_offsets: bool,
    /// A copied record has a schema id, and the link knew no registry of the source then.
    #[serde(skip_serializing_if = "is_default")]
    pub has_schema_ids: bool,
    /// What the operator has accepted for the promotion in progress.
    #[serde(skip_serializing_if = "is_default")]
    pub accepted: Risks,
}

/// A request to make topics writable without a loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Promotion {
    /// Unique for the link. It changes when a topic joins the promotion.
    pub id: i64,
    /// The id that it started with.
    #[serde(default)]
    pub first_id: i64,
    /// How long the source's end offsets must not change.
    pub quiet_ms: u64,
    /// How long the promotion may go without progress.
    pub timeout_ms: u64,
    /// Whether it includes all topics of the link.
    pub is_whole: bool,
    /// Whether it accepts [`Risk::EXPIRY`]. Earlier releases know no other risk.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allows_expiry: bool,
}

/// The state of a link when its source became unreachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outage {
    /// The time of the last contact.
    pub since_ms: i64,
    /// The records that the source was known to have beyond the copy.
    pub lag_records: i64,
}

impl Outage {
    /// An outage since this last contact, with this lag.
    #[must_use]
    pub fn new(since_ms: i64, lag_records: i64) -> Self {
        Self { since_ms, lag_records }
    }
}

/// Which side writes to a mirrored topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The source. The topic is read-only here.
    Mirroring,
    /// As [`Self::Mirroring`], while a promotion waits for the source's last records.
    Promoting,
    /// This cluster, which had all of the source's records at the cut.
    Promoted,
    /// This cluster, which may lack records of the source.
    FailedOver,
    /// This cluster, while its leaders write the new records back to the source.
    PreparingReturn,
    /// Neither: the leaders write the last records back.
    Returning,
}

impl Phase {
    /// Whether the leaders copy from the source.
    #[must_use]
    pub fn is_copying(self) -> bool {
        matches!(self, Self::Mirroring | Self::Promoting)
    }

    /// Whether the leaders write to the source.
    #[must_use]
    pub fn is_writing_back(self) -> bool {
        matches!(self, Self::PreparingReturn | Self::Returning)
    }

    /// Whether clients may not write.
    #[must_use]
    pub fn is_read_only(self) -> bool {
        self.is_copying() || self == Self::Returning
    }
}

/// A topic that is, or was, a copy of a source's topic.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MirroredTopic {
    /// Empty once the link is deleted.
    pub link: String,
    /// The topic's id at the source, if the source tells it.
    pub source_id: Option<String>,
    /// Which side writes.
    pub phase: Phase,
    /// Lower leader epochs are the source's.
    pub first_epoch: i32,
    /// The leader epoch that the last change of the writing side gave all partitions.
    pub epoch: i32,
    /// When the leaders last began to copy.
    pub since_ms: i64,
    /// The first leader epoch in which clients wrote here, and the time of that cut.
    pub cut: Option<(i32, i64)>,
    /// Batches of lower epochs may have other producer ids at the source, after a return.
    pub returned_epoch: i32,
    /// A resync may have kept records from before `since_ms`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_old_records: bool,
    /// The group offsets do not wait for this topic's records.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_unawaited: bool,
    /// The offsets that the source has deleted before they were copied.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skipped_offsets: u64,
    /// The current return may continue at other offsets.
    #[serde(default, skip_serializing_if = "is_default")]
    pub translates: bool,
    /// The link has not copied the topic's ACLs since `epoch`, so its records wait.
    #[serde(default, skip_serializing_if = "is_default")]
    pub awaits_acls: bool,
}

impl MirroredTopic {
    /// Without the fields that earlier releases lack.
    pub(crate) fn in_format_4(&self) -> Self {
        let (has_old_records, is_unawaited, skipped_offsets, translates) = Default::default();
        let topic = Self { awaits_acls: false, ..self.clone() };
        Self { has_old_records, is_unawaited, skipped_offsets, translates, ..topic }
    }
}

/// Why a partition is not copied until an operator decides.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopCause {
    /// The source has other records, or fewer, than the copy.
    Diverged,
    /// The source's topic has another id.
    Recreated,
    /// Compaction may have removed tombstones or markers before they were copied.
    Stale,
    /// The source has deleted records before they were copied.
    Overtaken,
}

/// What a partition's next leader must know.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionNote {
    /// With a sentence for the operator.
    pub stopped: Option<(StopCause, String)>,
    /// The leader must set aside what the source lacks.
    pub needs_resync: bool,
    /// It must set aside all records.
    pub needs_new_copy: bool,
    /// It must set aside the records from this leader epoch on, which clients wrote here.
    pub cut_epoch: Option<i32>,
    /// What the groups must do before the leader may set records aside.
    pub rewind: Option<Rewind>,
    /// The producers that a return uses at the source.
    pub producers: Vec<ReturnProducer>,
    /// The time of the cut at `cut_epoch`.
    #[serde(skip_serializing_if = "is_default")]
    pub cut_ms: Option<i64>,
    /// The resync must copy the partition anew if the source's log starts earlier.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_source_start: bool,
    /// The return was cancelled, and the leader must end its transactions at the source.
    #[serde(skip_serializing_if = "is_default")]
    pub is_closing: bool,
    /// The source has other offsets after the cut.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_translation: bool,
    /// How the return continues at those offsets.
    #[serde(skip_serializing_if = "is_default")]
    pub translation: Option<Translation>,
    /// The producer ids of the translations that it has replaced.
    #[serde(skip_serializing_if = "is_default")]
    pub earlier_producers: Vec<i64>,
}

impl PartitionNote {
    /// Whether consumers and group offsets must wait, because the records may be replaced.
    #[must_use]
    pub fn is_resyncing(&self) -> bool {
        self.needs_resync && self.stopped.is_none()
    }

    /// The note that starts a resync of a topic with this cut.
    pub(crate) fn of_resync(cut: Option<(i32, i64)>) -> Self {
        let (cut_epoch, cut_ms) = cut.unzip();
        Self { needs_resync: true, cut_epoch, cut_ms, ..Self::default() }
    }

    /// The first producer writes no transactions, and a translation starts by ending them all.
    pub(crate) fn may_have_open_transactions(&self) -> bool {
        self.producers.len() > 1 && self.translation.is_none()
    }

    /// Without the fields that earlier releases lack.
    pub(crate) fn in_format_4(&self) -> Self {
        let (cut_ms, needs_source_start, is_closing, needs_translation, translation) =
            Default::default();
        Self {
            cut_ms,
            needs_source_start,
            is_closing,
            needs_translation,
            translation,
            ..self.clone()
        }
    }
}

/// Where a return continues at other offsets. One producer appends the committed records that the
/// source lacks, so its sequence there tells the next leader how many it has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Translation {
    /// Both sides have the same offsets below this one.
    pub equal_end: i64,
    /// The source has the committed records below this local offset, apart from `aborted`.
    pub written_end: i64,
    /// The first offsets of the transactions below `written_end` that the source has aborted.
    pub aborted: Vec<i64>,
    /// The source's end offset when the translation began.
    pub source_start: i64,
    /// The producer id and its epoch.
    pub producer: (i64, i16),
}

/// A limit for the offsets of all groups in a partition, beyond which a resync replaces the records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Rewind {
    /// The highest offset that a group may have.
    pub offset: i64,
    /// A later rewind has a higher id. `None` once all coordinators have applied this one.
    pub pending_id: Option<i64>,
}

/// A transactional id, a producer id and its epoch.
pub type ReturnProducer = (Option<String>, i64, i16);

/// The links and topics whose metadata differs between two images.
#[derive(Debug, Default)]
pub struct MirrorChanges {
    /// By name.
    pub links: BTreeSet<String>,
    /// Those with a changed note too.
    pub topics: BTreeSet<TopicId>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn configs(image: &MetadataImage) -> Option<&ConfigMap> {
    image.configs().of(&history::resource())
}

fn get<T: DeserializeOwned>(image: &MetadataImage, key: &str) -> Option<T> {
    serde_json::from_str(configs(image)?.get(key)?).ok()
}

/// The values whose keys start with `prefix`, by the rest of their keys.
pub(crate) fn entries<'a, T: DeserializeOwned>(
    image: &'a MetadataImage,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, T)> {
    let from = move || (Bound::Included(Arc::<str>::from(prefix)), Bound::Unbounded);
    let all = configs(image).into_iter().flat_map(move |it| it.range::<_, Arc<str>>(from()));
    all.map_while(move |(key, value)| Some((key.strip_prefix(prefix)?, value)))
        .filter_map(|(rest, value)| Some((rest, serde_json::from_str(value).ok()?)))
}

/// All links, by name.
pub fn links(image: &MetadataImage) -> impl Iterator<Item = (&str, MirrorLink)> {
    entries(image, LINK)
}

/// The link with this name.
#[must_use]
pub fn link(image: &MetadataImage, name: &str) -> Option<MirrorLink> {
    get(image, &format!("{LINK}{name}"))
}

/// `None` for a topic that was never mirrored.
#[must_use]
pub fn topic(image: &MetadataImage, id: TopicId) -> Option<MirroredTopic> {
    get(image, &format!("{TOPIC}{id}"))
}

/// The existing topics of a link, by name.
#[must_use]
pub fn topics_of(
    image: &MetadataImage,
    link: &str,
) -> BTreeMap<Arc<str>, (TopicId, MirroredTopic)> {
    let own = entries::<MirroredTopic>(image, TOPIC).filter(|(_, topic)| topic.link == link);
    own.filter_map(|(id, mirrored)| {
        let topic = image.topics().by_id(id.parse().ok()?)?;
        Some((Arc::clone(topic.name()), (topic.id(), mirrored)))
    })
    .collect()
}

/// The note on a partition; most have the default.
#[must_use]
pub fn note(image: &MetadataImage, id: TopicId, index: PartitionIndex) -> PartitionNote {
    get(image, &format!("{NOTE}{id}.{index}")).unwrap_or_default()
}

/// The partitions of a topic whose notes are not the default.
#[must_use]
pub fn notes(image: &MetadataImage, id: TopicId) -> Vec<(PartitionIndex, PartitionNote)> {
    let prefix = format!("{NOTE}{id}.");
    let notes = entries(image, &prefix);
    notes.filter_map(|(index, it)| Some((PartitionIndex(index.parse().ok()?), it))).collect()
}

/// What the last comparison found missing.
#[must_use]
pub fn omissions(image: &MetadataImage, link: &str) -> Omissions {
    get(image, &format!("{OMISSIONS}{link}")).unwrap_or_default()
}

/// The ids of the ACLs that a link has created.
#[must_use]
pub fn copied_acls(image: &MetadataImage, link: &str) -> BTreeSet<Uuid> {
    entries::<bool>(image, &format!("{ACL}{link}.")).filter_map(|(id, _)| id.parse().ok()).collect()
}

pub(crate) fn is_copied_acl(image: &MetadataImage, link: &str, id: Uuid) -> bool {
    get::<bool>(image, &format!("{ACL}{link}.{id}")).is_some()
}

/// An ACL without its pattern type.
#[must_use]
pub fn literal_acl(entry: &AccessControlEntry) -> SourceAcl {
    let it = entry.clone();
    (it.resource_type, it.resource_name, it.principal, it.host, it.operation, it.permission_type)
}

/// Whether all brokers know format 6, without which waves, translations and the stored comparison
/// are unavailable.
#[must_use]
pub fn is_upgraded(image: &MetadataImage) -> bool {
    broker_below(image, FORMAT_6).is_none()
}

/// Whether all nodes can copy share groups, group configs and the minimum ISR, and know [`Risk`]s.
#[must_use]
pub fn copy_whole(image: &MetadataImage) -> bool {
    earlier_node(image).is_none()
}

/// A node that keeps [`copy_whole`] false. An earlier controller drops the settings that it does not
/// know from each link that it changes, whereas Kafka's changes no link.
pub(crate) fn earlier_node(image: &MetadataImage) -> Option<BrokerId> {
    // Controllers register no level of `FEATURE`. `stated::FEATURE` came with the same release.
    let mut dedicated = image.cluster().controllers().filter(|it| image.broker(it.id).is_none());
    let earlier = dedicated.find(|it| {
        it.features.contains_key(KELDA_FEATURE) && !it.features.contains_key(stated::FEATURE)
    });
    broker_below(image, WHOLE_COPIES).or_else(|| earlier.map(|it| it.id))
}

fn broker_below(image: &MetadataImage, level: i16) -> Option<BrokerId> {
    let below = image.brokers().find(|it| it.features.get(FEATURE).is_none_or(|it| it.max < level));
    below.map(|it| it.id)
}

/// What differs between two images. The cost follows the difference.
#[must_use]
pub fn changes(before: &MetadataImage, after: &MetadataImage) -> MirrorChanges {
    let (empty, mut changes) = (ConfigMap::new(), MirrorChanges::default());
    for item in configs(before).unwrap_or(&empty).diff(configs(after).unwrap_or(&empty)) {
        let (DiffItem::Add(key, _)
        | DiffItem::Remove(key, _)
        | DiffItem::Update { new: (key, _), .. }) = item;
        changes.links.extend(key.strip_prefix(LINK).map(str::to_owned));
        let id = key.strip_prefix(TOPIC).or_else(|| key.strip_prefix(NOTE)?.split('.').next());
        changes.topics.extend(id.and_then(|id| id.parse::<TopicId>().ok()));
    }
    changes
}

/// The request for one change of a link, given as the JSON of a [`Change`].
#[must_use]
pub fn request(link: &str, change: &serde_json::Value) -> IncrementalAlterConfigsRequest {
    let (json, mut chunks) = (change.to_string(), Vec::new());
    let mut rest = json.as_str();
    while !rest.is_empty() {
        let end = (0..=CHUNK_BYTES.min(rest.len())).rfind(|end| rest.is_char_boundary(*end));
        let (chunk, later) = rest.split_at(end.unwrap_or(rest.len()));
        let name = text(change["op"].as_str().unwrap_or_default());
        chunks.push(AlterableConfig::default().with_name(name).with_value(Some(text(chunk))));
        rest = later;
    }
    let resource = AlterConfigsResource::default()
        .with_resource_type(RESOURCE_TYPE)
        .with_resource_name(text(link))
        .with_configs(chunks);
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// Announces that the broker supports mirrors.
pub fn announce(request: &mut BrokerRegistrationRequest) {
    let feature = kafka_protocol::messages::broker_registration_request::Feature::default();
    request
        .features
        .push(feature.with_name(text(FEATURE)).with_max_supported_version(WHOLE_COPIES));
}

/// A mirror's record as a backup stores it, or `None` for other records. Links are paused, so that
/// a restored copy of a cluster neither reads nor writes the source unasked.
#[must_use]
pub fn for_backup(record: &MetadataRecord) -> Option<MetadataRecord> {
    let MetadataRecord::Config(config) = record else { return None };
    if config.resource_name != history::RESOURCE || !config.name.starts_with(PREFIX) {
        return None;
    }
    if !config.name.starts_with(LINK) {
        return Some(record.clone());
    }
    let mut link: MirrorLink = serde_json::from_str(config.value.as_ref()?).ok()?;
    link.settings.paused = true;
    Some(history::record(&config.name, &serde_json::to_string(&link).ok()?))
}

/// Why a name cannot be a link's. It is also the name of a file.
#[must_use]
pub fn name_error(name: &str) -> Option<&'static str> {
    let is_valid = (1..=64).contains(&name.len())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || matches!(it, b'-' | b'_'));
    (!is_valid).then_some("The name of a mirror has 1 to 64 letters, digits, '-' and '_'.")
}

/// The message for a change that a read-only topic rejects.
#[must_use]
pub fn read_only_message(name: &str, topic: &MirroredTopic) -> String {
    let link = &topic.link;
    match topic.phase {
        Phase::Returning => {
            format!(
                "Topic {name} is read-only: it is returning to the source of mirror {link}. \
                 `kelda mirror return {link} --cancel` makes it writable."
            )
        }
        _ => format!(
            "Topic {name} is a read-only copy of mirror {link}. Change it at the source, or run \
             `kelda mirror promote {link}`."
        ),
    }
}
