//! The backup of the cluster metadata. Any broker writes it if the newest object is outdated.

use std::collections::BTreeMap;

use bytes::Bytes;
use controller::MetadataImage;
use controller::config_defs::restore::PLAN as PLAN_CONFIG;
use controller::image::configs::ConfigResourceKind;
use controller::image::{ConfigsImage, snapshot_io};
use controller::records::MetadataRecord;
use kelda_config::tiered::{TOPIC_ENABLE, TieredConfig};
use kelda_config::{BrokerConfig, TopicConfig, describe, dynamic};
use kelda_objects::{ErrorKind, Object, PutMode, Store};
use protocol_compat::ids::{BrokerId, Timestamp, TopicId};
use protocol_compat::system_topics;
use protocol_compat::wire::structures;

use crate::owner::{Claim, Owner};
use crate::{Error, format, intact};

/// The newest object, and one to fall back on.
const KEPT: usize = 2;
const CLEANUP_POLICY: &str = "cleanup.policy";
/// The second byte of a TopicRecord.
const TOPIC_RECORD: u8 = 2;

structures! {
    pub(crate) struct Backup {
        owner: Claim,
        brokers: Vec<BrokerId>,
        defaults: BTreeMap<String, String>,
        /// The records include the ACLs and the SCRAM credentials.
        has_security: bool,
        /// KRaft records, in the order of a snapshot.
        records: Vec<Bytes>,
        @0 has_all_topics: bool,
        /// They include only the ACLs. An earlier release has saved both or neither.
        @1 has_only_acls: bool,
        /// The cluster denied a resource without ACLs. An earlier release has not recorded that.
        @2 is_closed: bool,
    }
}

impl Backup {
    /// The id and the name of each topic.
    pub(crate) fn topics(&self) -> Vec<(TopicId, String)> {
        let records = self.records.iter().filter(|it| it.get(1) == Some(&TOPIC_RECORD));
        let topics = records.filter_map(|it| match MetadataRecord::decode(it) {
            Ok(MetadataRecord::Topic(topic)) => Some((TopicId(topic.topic_id), topic.name)),
            _ => None,
        });
        topics.collect()
    }

    pub(crate) fn has_acls(&self) -> bool {
        self.has_security || self.has_only_acls
    }

    pub(crate) fn former_defaults(&self) -> Defaults {
        Defaults { values: self.defaults.clone(), has_all_topics: self.has_all_topics }
    }
}

/// A broker's defaults for the topic configs that delete records. They may come from a file that is
/// lost with the broker.
#[derive(Debug)]
pub struct Defaults {
    pub(crate) values: BTreeMap<String, String>,
    pub(crate) has_all_topics: bool,
}

impl Defaults {
    /// The effective defaults, even while retention is paused.
    #[must_use]
    pub fn of(config: &BrokerConfig, configs: &ConfigsImage) -> Self {
        let settings = dynamic::effective(&config.settings, configs, config.node_id);
        let log = TopicConfig::of_settings(&settings).log;
        let policies =
            [(log.cleanup_policy.compact, "compact"), (log.cleanup_policy.delete, "delete")];
        let policies: Vec<_> = policies.iter().filter(|it| it.0).map(|it| it.1).collect();
        let values = [
            (CLEANUP_POLICY, policies.join(",")),
            ("retention.ms", log.retention_ms.unwrap_or(-1).to_string()),
            ("retention.bytes", log.retention_bytes.map_or(-1, i128::from).to_string()),
        ];
        let has_all_topics =
            TieredConfig::of(&config.settings).is_some_and(|it| it.backup_includes_all_topics);
        Self { values: values.map(|(name, value)| (name.to_owned(), value)).into(), has_all_topics }
    }

    /// The defaults under the cluster's policy, which `config` has.
    #[must_use]
    pub fn under(self, config: &TieredConfig) -> Self {
        Self { has_all_topics: config.backup_includes_all_topics, ..self }
    }

    /// Whether the backup copies a topic's records. A restore ends all transactions and fences their
    /// producers, so it has no use for their state.
    #[must_use]
    pub fn is_copied(&self, configs: &ConfigsImage, topic: &str) -> bool {
        let own = |name| configs.of_topic(topic).and_then(|it| it.get(name)).map(|it| &**it);
        let policy =
            own(CLEANUP_POLICY).or_else(|| self.values.get(CLEANUP_POLICY).map(String::as_str));
        let is_tiered = own(TOPIC_ENABLE).is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
        match system_topics::rules(topic).backup {
            system_topics::Backup::ByConfig => {
                policy.is_some_and(|it| it.contains("compact")) || self.has_all_topics && !is_tiered
            }
            rule => rule == system_topics::Backup::Always,
        }
    }
}

/// Whether a record still applies on other machines, and may be stored in the bucket.
fn is_included(record: &MetadataRecord, has_security: bool) -> bool {
    match record {
        MetadataRecord::Config(it) if it.resource_type == ConfigResourceKind::Broker as i8 => {
            let is_listener = ["listener", "ssl.", "sasl."].iter().any(|p| it.name.starts_with(p));
            it.resource_name.is_empty() && !is_listener && !describe::is_sensitive(&it.name)
        }
        MetadataRecord::Config(it) => {
            !it.name.ends_with(".replication.throttled.replicas") && it.name != PLAN_CONFIG
        }
        MetadataRecord::UserScramCredential(_) => has_security,
        MetadataRecord::AccessControlEntry(_)
        | MetadataRecord::FeatureLevel(_)
        | MetadataRecord::Topic(_)
        | MetadataRecord::Partition(_)
        | MetadataRecord::ClientQuota(_)
        | MetadataRecord::ProducerIds(_) => true,
        _ => false,
    }
}

/// Whether a backup has all topics, and whether it has the users.
type Includes = (bool, bool);

/// An encoded image.
#[derive(Debug)]
pub struct Snapshot {
    name: String,
    /// What `bytes` encodes.
    source: (Claim, MetadataImage, Includes),
    bytes: Bytes,
    /// The object that is known to have these bytes.
    stored: Option<Object>,
    /// The key of a later snapshot that the store had instead.
    later: Option<String>,
    /// The time of the snapshot, and that of the oldest state that must stay.
    retention: Option<(Timestamp, Timestamp)>,
    /// The time of the object that stands for this snapshot. Another broker may have saved it.
    pub(crate) saved_at: Timestamp,
}

impl Snapshot {
    /// Encodes an image, which visits every partition, unless `last` has the same content.
    #[must_use]
    pub fn of(
        owner: &Owner,
        config: &BrokerConfig,
        image: &MetadataImage,
        has_security: bool,
        last: Option<&Self>,
    ) -> Self {
        let has_all_topics = Defaults::of(config, image.configs()).has_all_topics;
        Self::including(owner, config, image, (has_all_topics, has_security), last)
    }

    /// As [`Self::of`], under the cluster's policy, which `tiered` has.
    #[must_use]
    pub fn under(
        owner: &Owner,
        (config, tiered): (&BrokerConfig, &TieredConfig),
        image: &MetadataImage,
        last: Option<&Self>,
    ) -> Self {
        let includes = (tiered.backup_includes_all_topics, tiered.backup_includes_security);
        Self::including(owner, config, image, includes, last)
    }

    fn including(
        owner: &Owner,
        config: &BrokerConfig,
        image: &MetadataImage,
        includes: Includes,
        last: Option<&Self>,
    ) -> Self {
        let same = last.filter(|Self { source, .. }| {
            (&source.0, source.2) == (&owner.0, includes) && source.1.has_same_content(image)
        });
        let bytes = match same {
            Some(last) => last.bytes.clone(),
            None => Self::encode(owner, config, image, includes),
        };
        let (at, source) = (image.provenance(), (owner.0.clone(), image.clone(), includes));
        let name = format!("metadata/{:010}-{:020}", at.epoch.0, at.offset.0);
        let (stored, later, retention, saved_at) = Default::default();
        Self { name, source, bytes, stored, later, retention, saved_at }
    }

    /// Dates the snapshot, and keeps the earlier ones that the states from `since` on need.
    #[must_use]
    pub fn retaining(self, now: Timestamp, since: Timestamp) -> Self {
        Self { retention: Some((now, since)), ..self }
    }

    fn encode(
        owner: &Owner,
        config: &BrokerConfig,
        image: &MetadataImage,
        (has_all_topics, has_security): Includes,
    ) -> Bytes {
        let version = image.features().metadata_version();
        let records = snapshot_io::to_records(image).into_iter();
        let records = records.filter_map(|record| {
            let of_mirror = controller::mirror::for_backup(&record);
            of_mirror.or_else(|| is_included(&record, has_security).then_some(record))
        });
        let Defaults { values, .. } = Defaults::of(config, image.configs());
        let backup = Backup {
            has_all_topics,
            owner: owner.0.clone(),
            brokers: image.brokers().map(|broker| broker.id).collect(),
            defaults: values,
            has_security,
            has_only_acls: !has_security,
            is_closed: !config.opens_without_acls(),
            records: records.map(|record| record.encode(version).into()).collect(),
        };
        format::encode(&backup)
    }

    /// Uploads the snapshot unless the store has the same or a later one. `last` is the snapshot that
    /// this broker saved before.
    ///
    /// # Errors
    /// A request failed, or the metadata has still not reached the snapshot that `last` found.
    pub async fn save(&mut self, store: &Store, last: Option<Self>) -> Result<(), Error> {
        let time = self.retention.map(|(now, _)| format!(".{:020}", now.0)).unwrap_or_default();
        let (key, objects) = (format::key(store, &self.name) + &time, list(store).await?);
        if let Some(newest) = objects.last() {
            self.saved_at = time_of(&newest.key);
            let was_later = last.as_ref().is_some_and(|it| it.later.as_ref() == Some(&newest.key));
            let known = last.filter(|last| last.stored.as_ref() == Some(newest));
            let content = match known {
                Some(last) => last.bytes,
                None => store.get(&newest.key, None).await?,
            };
            if content == self.bytes {
                self.stored = Some(newest.clone());
                self.prune(store, &objects, &newest.key).await;
                return Ok(());
            }
            if newest.key > key {
                self.later = Some(newest.key.clone());
                // The offsets of equal images differ between brokers, so the key proves nothing.
                if was_later && topics(&content).is_some_and(|it| Some(it) != topics(&self.bytes)) {
                    return Err(Error::Failed(format!(
                        "object {} is ahead of this broker's metadata: if the log directories are \
                         from a backup, see `kelda log mark-restored` in docs/backup.md",
                        newest.key
                    )));
                }
                return Ok(());
            }
        }
        store.put(&key, self.bytes.clone(), PutMode::Overwrite).await?;
        self.saved_at = time_of(&key);
        self.prune(store, &objects, &key).await;
        Ok(())
    }

    /// Deletes the objects before `newest` that neither a retained state nor the fallback needs.
    async fn prune(&self, store: &Store, objects: &[Object], newest: &str) {
        let older = Vec::from_iter(objects.iter().map(|it| &*it.key).filter(|it| *it < newest));
        let mut count = older.len().saturating_sub(KEPT - 1);
        if let Some((_, since)) = self.retention {
            count = count.min(older.iter().rposition(|it| time_of(it) <= since).unwrap_or(0));
        }
        // A store that denies deletions must still get the backup. The next one tries again.
        let _ = store.delete(&older[..count]).await;
    }
}

/// The topic and partition records of an intact object. They depend on no broker's settings.
fn topics(object: &[u8]) -> Option<Vec<Bytes>> {
    let mut records = format::decode::<Backup>("", object).ok()?.records;
    records.retain(|it| {
        let record = MetadataRecord::decode(it);
        matches!(record, Ok(MetadataRecord::Topic(_) | MetadataRecord::Partition(_)))
    });
    Some(records)
}

async fn list(store: &Store) -> Result<Vec<Object>, Error> {
    let mut objects = store.list(&format::key(store, "metadata/")).await?;
    objects.retain(|it| format::numbers(&it.key).is_some());
    Ok(objects)
}

/// The start of time for an object that was saved without a retention.
fn time_of(key: &str) -> Timestamp {
    Timestamp(format::suffix(key).unwrap_or(0))
}

/// The highest Raft epoch of any backup.
pub(crate) async fn newest_epoch(store: &Store) -> Result<Option<i32>, Error> {
    Ok(list(store).await?.last().and_then(|it| Some(format::numbers(&it.key)?.0)))
}

/// The earliest time for which [`newest_at`] finds a backup, if there is any.
pub(crate) async fn first_time(store: &Store) -> Result<Option<Timestamp>, Error> {
    Ok(list(store).await?.iter().map(|it| time_of(&it.key)).min())
}

/// The newest intact backup, with its Raft epoch and offset.
pub(crate) async fn newest(
    store: &Store,
    damage: &mut Vec<String>,
) -> Result<Option<((i32, i64), Backup)>, Error> {
    newest_at(store, None, damage).await
}

/// As [`newest`], up to a time.
pub(crate) async fn newest_at(
    store: &Store,
    at: Option<Timestamp>,
    damage: &mut Vec<String>,
) -> Result<Option<((i32, i64), Backup)>, Error> {
    let mut objects = list(store).await?;
    while let Some(object) = objects.pop() {
        if at.is_some_and(|at| time_of(&object.key) > at) {
            continue;
        }
        let result = format::get(store, &object.key).await;
        if matches!(&result, Err(Error::Object(it)) if it.kind() == ErrorKind::NotFound) {
            // A running cluster has replaced the object.
            let current = list(store).await?;
            if !current.contains(&object) {
                objects = current;
                continue;
            }
        }
        if let Some(backup) = intact(result, damage)? {
            return Ok(format::numbers(&object.key).map(|at| (at, backup)));
        }
    }
    Ok(None)
}
