//! The metadata of mirrors: links, their topics, notes on single partitions, and the homes of groups.
//!
//! Each is a JSON value among the configs of [`crate::history`], which Kafka and earlier releases keep
//! and ignore. No value has an address or a credential.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{BrokerRegistrationRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ids::{PartitionIndex, TopicId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::history;
use crate::image::MetadataImage;
use crate::image::configs::ConfigMap;
use crate::records::MetadataRecord;

/// The resource type with which IncrementalAlterConfigs changes a link. Kafka's types are powers of two.
pub const RESOURCE_TYPE: i8 = 96;
/// Marks the registration of a broker that keeps mirrored topics read-only.
pub(crate) const FEATURE: &str = "kelda.mirror";

const PREFIX: &str = "kelda.mirror.";
pub(crate) const LINK: &str = "kelda.mirror.link.";
pub(crate) const TOPIC: &str = "kelda.mirror.topic.";
pub(crate) const NOTE: &str = "kelda.mirror.partition.";
pub(crate) const GROUP: &str = "kelda.mirror.group.";
pub(crate) const ACL: &str = "kelda.mirror.acl.";

/// A string of the protocol has at most 32,767 bytes.
const CHUNK_BYTES: usize = 32_000;

/// The topic configs that follow the source. The others concern this cluster's hardware.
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
#[non_exhaustive]
pub struct LinkSettings {
    /// A regular expression for the whole name.
    pub topics: String,
    /// As `topics`. An empty one selects no group.
    pub groups: String,
    /// Whether the ACLs of the selected topics and groups are copied.
    pub acls: bool,
    /// Whether the schema registry's topic is copied.
    pub schemas: bool,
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

/// A link to a source cluster.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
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
}

/// A request to make topics writable without a loss.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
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
}

/// The state of a link when its source became unreachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outage {
    /// The time of the last contact.
    pub since_ms: i64,
    /// The records that the source was known to have beyond the copy.
    pub lag_records: i64,
}

/// Which side writes to a mirrored topic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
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
#[non_exhaustive]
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
}

/// Why a partition is not copied until an operator decides.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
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
#[non_exhaustive]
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
}

/// A limit for the offsets of all groups in a partition, beyond which a resync replaces the records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rewind {
    /// The highest offset that a group may have.
    pub offset: i64,
    /// A later rewind has a higher id. `None` once all coordinators have applied this one.
    pub pending_id: Option<i64>,
}

/// A transactional id, a producer id and its epoch.
pub type ReturnProducer = (Option<String>, i64, i16);

/// The cluster in which a selected group consumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum GroupHome {
    /// Its offsets follow the source's, and its members wait.
    Source,
    /// Its offsets are being written back, and its members wait.
    Leaving,
    /// The mirror leaves it alone.
    Here,
}

/// The links and topics whose metadata differs between two images.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MirrorChanges {
    /// By name.
    pub links: BTreeSet<String>,
    /// Those with a changed note too.
    pub topics: BTreeSet<TopicId>,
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

/// The link that has seen a group at its source, and the group's home.
#[must_use]
pub fn group(image: &MetadataImage, id: &str) -> Option<(String, GroupHome)> {
    get(image, &format!("{GROUP}{id}"))
}

/// The groups of a link.
#[must_use]
pub fn groups_of(image: &MetadataImage, link: &str) -> BTreeMap<String, GroupHome> {
    let all = entries::<(String, GroupHome)>(image, GROUP);
    all.filter(|(_, (of, _))| of == link).map(|(id, (_, home))| (id.to_owned(), home)).collect()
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

/// The request for one change of a link. `decide/mirrors/` lists the changes.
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
    request.features.push(feature.with_name(text(FEATURE)).with_max_supported_version(1));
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
            format!("Topic {name} is read-only: it is returning to the source of mirror {link}.")
        }
        _ => format!(
            "Topic {name} is a read-only copy of mirror {link}. Change it at the source, or run \
             `kelda mirror promote {link}`."
        ),
    }
}
