//! The backup of the cluster metadata. Any broker writes it if the newest object is outdated.

use std::collections::BTreeMap;

use bytes::Bytes;
use controller::MetadataImage;
use controller::image::configs::ConfigResourceKind;
use controller::image::{ConfigsImage, snapshot_io};
use controller::records::MetadataRecord;
use kelda_config::{BrokerConfig, TopicConfig, describe, dynamic};
use kelda_coordinator::topics::{TRANSACTION_TOPIC, is_internal};
use kelda_objects::{Object, PutMode, Store};
use protocol_compat::ids::BrokerId;
use protocol_compat::wire::structures;

use crate::owner::{Claim, Owner};
use crate::{Error, format, intact};

/// The newest object, and one to fall back on.
const KEPT: usize = 2;
const CLEANUP_POLICY: &str = "cleanup.policy";

structures! {
    pub(crate) struct Backup {
        owner: Claim,
        brokers: Vec<BrokerId>,
        defaults: BTreeMap<String, String>,
        has_security: bool,
        /// KRaft records, in the order of a snapshot.
        records: Vec<Bytes>,
    }
}

/// A broker's defaults for the topic configs that delete records. They may come from a file that is
/// lost with the broker.
#[derive(Debug)]
pub struct Defaults(pub(crate) BTreeMap<String, String>);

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
        Self(values.map(|(name, value)| (name.to_owned(), value)).into())
    }

    /// Whether the backup copies a topic's records. A restore ends all transactions and fences their
    /// producers, so it has no use for their state.
    #[must_use]
    pub fn is_copied(&self, configs: &ConfigsImage, topic: &str) -> bool {
        let own = configs.of_topic(topic).and_then(|it| it.get(CLEANUP_POLICY)).map(|it| &**it);
        let policy = own.or_else(|| self.0.get(CLEANUP_POLICY).map(String::as_str));
        topic != TRANSACTION_TOPIC
            && (is_internal(topic) || policy.is_some_and(|it| it.contains("compact")))
    }
}

/// Whether a record still applies on other machines, and may be stored in the bucket.
fn is_included(record: &MetadataRecord, has_security: bool) -> bool {
    match record {
        MetadataRecord::Config(it) if it.resource_type == ConfigResourceKind::Broker as i8 => {
            let is_listener = ["listener", "ssl.", "sasl."].iter().any(|p| it.name.starts_with(p));
            it.resource_name.is_empty() && !is_listener && !describe::is_sensitive(&it.name)
        }
        MetadataRecord::Config(it) => !it.name.ends_with(".replication.throttled.replicas"),
        MetadataRecord::AccessControlEntry(_) | MetadataRecord::UserScramCredential(_) => {
            has_security
        }
        MetadataRecord::FeatureLevel(_)
        | MetadataRecord::Topic(_)
        | MetadataRecord::Partition(_)
        | MetadataRecord::ClientQuota(_)
        | MetadataRecord::ProducerIds(_) => true,
        _ => false,
    }
}

/// An encoded image.
#[derive(Debug)]
pub struct Snapshot {
    name: String,
    /// What `bytes` encodes.
    source: (Claim, MetadataImage, bool),
    bytes: Bytes,
    /// The object that is known to have these bytes.
    stored: Option<Object>,
    /// The key of a later snapshot that the store had instead.
    later: Option<String>,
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
        let same = last.filter(|Self { source, .. }| {
            (&source.0, source.2) == (&owner.0, has_security) && source.1.has_same_content(image)
        });
        let bytes = match same {
            Some(last) => last.bytes.clone(),
            None => Self::encode(owner, config, image, has_security),
        };
        let (at, source) = (image.provenance(), (owner.0.clone(), image.clone(), has_security));
        let name = format!("metadata/{:010}-{:020}", at.epoch.0, at.offset.0);
        Self { name, source, bytes, stored: None, later: None }
    }

    fn encode(
        owner: &Owner,
        config: &BrokerConfig,
        image: &MetadataImage,
        has_security: bool,
    ) -> Bytes {
        let version = image.features().metadata_version();
        let records = snapshot_io::to_records(image).into_iter();
        let records = records.filter(|record| is_included(record, has_security));
        let backup = Backup {
            owner: owner.0.clone(),
            brokers: image.brokers().map(|broker| broker.id).collect(),
            defaults: Defaults::of(config, image.configs()).0,
            has_security,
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
        let (key, objects) = (format::key(store, &self.name), list(store).await?);
        if let Some(newest) = objects.last() {
            let was_later = last.as_ref().is_some_and(|it| it.later.as_ref() == Some(&newest.key));
            let known = last.filter(|last| last.stored.as_ref() == Some(newest));
            let content = match known {
                Some(last) => last.bytes,
                None => store.get(&newest.key, None).await?,
            };
            if content == self.bytes {
                self.stored = Some(newest.clone());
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
        let older = objects.iter().rev().map(|it| &it.key).filter(|it| **it < key);
        Ok(store.delete(&Vec::from_iter(older.skip(KEPT - 1))).await?)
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

/// The newest intact backup, with its Raft epoch and offset.
pub(crate) async fn newest(
    store: &Store,
    damage: &mut Vec<String>,
) -> Result<Option<((i32, i64), Backup)>, Error> {
    for object in list(store).await?.iter().rev() {
        if let Some(backup) = intact(format::get(store, &object.key).await, damage)? {
            return Ok(format::numbers(&object.key).map(|at| (at, backup)));
        }
    }
    Ok(None)
}
