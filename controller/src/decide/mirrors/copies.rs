//! Follows what the brokers find at the source: topics, partitions, configs and ACLs.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{CreateAclsRequest, TopicName};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};
use serde::Deserialize;

use super::{Decided, Editor, invalid, note_key};
use crate::acl::PatternType;
use crate::config_defs::{is_topic_config, tiered};
use crate::decide::{acls, configs, partitions, text, topics};
use crate::error::RequestError;
use crate::image::TopicImage;
use crate::image::configs::ConfigResourceKind;
use crate::mirror::{self, MirroredTopic, Phase, ReturnProducer, Rewind, StopCause};
use crate::records::MetadataRecord;
use crate::records::metadata::{ConfigRecord, RemoveAccessControlEntryRecord};

/// The most partitions that one change may create.
const PARTITIONS_MAX: usize = 10_000;
const PRODUCERS_MAX: usize = 200;
const TEXT_BYTES_MAX: usize = 1_000;
const RETENTION: [&str; 2] = ["retention.ms", "retention.bytes"];

#[derive(Deserialize)]
pub(super) struct SourceTopic {
    name: String,
    id: Option<String>,
    partitions: usize,
    /// The highest leader epoch of its partitions.
    epoch: i32,
    configs: BTreeMap<String, String>,
}

/// A leader's change of the note on its partition.
#[derive(Deserialize)]
pub(super) struct NoteChange {
    topic: String,
    partition: i32,
    leader_epoch: i32,
    stopped: Option<(StopCause, String)>,
    #[serde(default)]
    needs_resync: bool,
    /// The offset from which the resync must replace the records.
    rewind_to: Option<i64>,
    #[serde(default)]
    is_resynced: bool,
    /// A new producer, with the number of those before it.
    producer: Option<(usize, ReturnProducer)>,
}

/// A literal ACL: resource type and name, principal, host, operation and permission.
pub(super) type SourceAcl = (i8, String, String, String, i8, i8);

impl Editor<'_, '_> {
    pub(super) fn follow_topics(
        &mut self,
        cluster_id: Option<String>,
        topics: &[SourceTopic],
    ) -> Decided {
        let pinned = &mut self.link.settings.cluster_id;
        if pinned.is_some() && *pinned != cluster_id {
            return Err(invalid("The source has another cluster id than before."));
        }
        *pinned = cluster_id.filter(|id| id.len() <= TEXT_BYTES_MAX);
        let (mut seen, mut added) = (BTreeSet::new(), 0_usize);
        for source in topics.iter().filter(|it| seen.insert(it.name.replace('.', "_"))) {
            let local = self.context.image.topics().by_name(&source.name);
            let count = local.map_or(0, |it| it.partition_count());
            added = added.saturating_add(source.partitions.saturating_sub(count));
            if added > PARTITIONS_MAX || source.id.as_ref().is_some_and(|id| id.len() > 22) {
                let message = format!("Topic {} has too many partitions.", source.name);
                return Err(RequestError::new(ErrorCode::PolicyViolation, message));
            }
            match local {
                Some(local) => self.follow_topic(local, source)?,
                None if self.link.is_closed => {}
                None => self.create_topic(source)?,
            }
        }
        Ok(())
    }

    /// The source's values that are valid here, below the operator's.
    fn configs_of(&self, source: &SourceTopic) -> BTreeMap<String, String> {
        let mut configs = source.configs.clone();
        configs.retain(|name, value| {
            mirror::COPIED_CONFIGS.contains(&name.as_str())
                && is_topic_config(name, value)
                && !(self.link.settings.keep && name.starts_with("retention."))
        });
        configs.extend(self.link.settings.configs.clone());
        // A compacted topic cannot be tiered.
        if configs.get("cleanup.policy").is_some_and(|it| it.contains("compact")) {
            configs.retain(|name, _| name != tiered::TOPIC_ENABLE && !name.starts_with("local."));
        }
        configs
    }

    fn create_topic(&mut self, source: &SourceTopic) -> Decided {
        let mut configs = self.configs_of(source);
        if self.link.settings.keep {
            for name in RETENTION {
                configs.entry(name.to_owned()).or_insert_with(|| "-1".to_owned());
            }
        }
        let configs = configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        // Kafka's default of one replica would not survive what a standby is for.
        let brokers = i16::try_from(self.context.image.brokers().take(3).count()).unwrap_or(1);
        let default = self.context.settings.number("default.replication.factor", 1).max(brokers);
        let request = CreatableTopic::default()
            .with_name(TopicName(text(&source.name)))
            .with_num_partitions(i32::try_from(source.partitions).unwrap_or(0))
            .with_replication_factor(self.link.settings.replication_factor.unwrap_or(default))
            .with_configs(configs.collect());
        let (created, mut records) = topics::create_one(self.context, &request)?;
        let epoch = self.epoch_above(source.epoch);
        for record in &mut records {
            if let MetadataRecord::Partition(partition) = record {
                partition.leader_epoch = epoch;
            }
        }
        self.records.append(&mut records);
        // The topic joins a promotion of all topics, whose earlier checks then no longer count.
        let mut phase = Phase::Mirroring;
        if let Some(promotion) = self.link.promotion.as_mut().filter(|it| it.is_whole) {
            (phase, promotion.id) = (Phase::Promoting, self.context.next_offset);
        }
        let topic = MirroredTopic {
            link: self.name.to_owned(),
            source_id: source.id.clone(),
            phase,
            first_epoch: epoch,
            epoch,
            since_ms: self.now_ms,
            cut: None,
            returned_epoch: 0,
        };
        self.set_topic(TopicId(created.topic_id), &topic);
        Ok(())
    }

    fn follow_topic(&mut self, local: &TopicImage, source: &SourceTopic) -> Decided {
        let (image, id) = (self.context.image, local.id());
        let own =
            mirror::topic(image, id).filter(|it| it.link == self.name && it.phase.is_copying());
        let Some(topic) = own else { return Ok(()) };
        match (&topic.source_id, &source.id) {
            // The configs of another topic could compact the copy.
            (Some(known), Some(found)) if known != found => return Ok(()),
            (None, Some(_)) => {
                self.set_topic(
                    id,
                    &MirroredTopic { source_id: source.id.clone(), ..topic.clone() },
                );
            }
            _ => {}
        }
        let count = local.partition_count();
        if source.partitions > count {
            let first = local.partitions().next();
            let factor = first.map_or(1, |(_, it)| it.replicas.len() - it.removing_replicas.len());
            let leader_rack = self.context.topic_config(local.name(), crate::racks::LEADER_RACK);
            let size = (source.partitions - count, factor.max(1));
            let placed = partitions::place(self.context, size, leader_rack.as_deref())?;
            for (index, partition) in (i32::try_from(count).unwrap_or(i32::MAX)..).zip(&placed) {
                let mut record = partition.record(id, index);
                record.leader_epoch = topic.epoch;
                self.records.push(MetadataRecord::Partition(record));
            }
        }
        let overrides = image.configs().of_topic(local.name()).into_iter().flatten();
        let mut all = BTreeMap::from_iter(overrides.map(|(k, v)| (k.to_string(), v.to_string())));
        let mut changed = self.configs_of(source);
        changed.retain(|name, value| {
            mirror::COPIED_CONFIGS.contains(&name.as_str()) && all.get(name) != Some(value)
        });
        if changed.is_empty() {
            return Ok(());
        }
        all.extend(changed.clone());
        configs::validate_topic(self.context, &all)
            .map_err(|refusal| RequestError::new(refusal.code, refusal.message))?;
        changed.into_iter().for_each(|(name, value)| self.set_config(local, name, value));
        Ok(())
    }

    fn set_config(&mut self, topic: &TopicImage, name: String, value: String) {
        self.records.push(MetadataRecord::Config(ConfigRecord {
            resource_type: ConfigResourceKind::Topic as i8,
            resource_name: topic.name().to_string(),
            name,
            value: Some(value),
        }));
    }

    /// The copies' own retention begins to apply, so it must not be the source's.
    pub(super) fn lift_retention(&mut self) {
        let image = self.context.image;
        for (id, _) in self.topics_in(Phase::is_copying) {
            let Some(topic) = image.topics().by_id(id) else { continue };
            for name in RETENTION {
                let value =
                    self.link.settings.configs.get(name).map_or("-1", String::as_str).to_owned();
                self.set_config(topic, name.to_owned(), value);
            }
        }
    }

    /// Only the current leader counts: a resync may have answered what an earlier one found.
    pub(super) fn change_note(&mut self, change: NoteChange) {
        let (image, index) = (self.context.image, PartitionIndex(change.partition));
        let Some(topic) = change.topic.parse().ok().and_then(|id| image.topics().by_id(id)) else {
            return;
        };
        if topic.partition(index).is_none_or(|it| it.leader_epoch.0 != change.leader_epoch)
            || mirror::topic(image, topic.id()).is_none_or(|it| it.link != self.name)
        {
            return;
        }
        let (key, before) = (note_key(topic.id(), index), mirror::note(image, topic.id(), index));
        let mut note = before.clone();
        if change.is_resynced && note.needs_resync {
            // The new epoch also makes the followers forget the high watermark of the removed records.
            self.raise_partition(topic, index, change.leader_epoch.saturating_add(1));
            return self.remove(&key);
        }
        if change.needs_resync && !note.needs_resync {
            // Followers notice a truncation only in a new epoch.
            self.raise_partition(topic, index, change.leader_epoch.saturating_add(1));
            note.needs_resync = true;
        }
        if let Some(offset) = change.rewind_to
            && note.needs_resync
            && note.rewind.is_none_or(|it| it.offset > offset)
        {
            note.rewind = Some(Rewind { offset, pending_id: Some(self.context.next_offset) });
        }
        if let Some((cause, reason)) = change.stopped {
            note.stopped
                .get_or_insert_with(|| (cause, reason.chars().take(TEXT_BYTES_MAX).collect()));
        }
        if let Some((count, producer)) = change.producer
            && count == note.producers.len()
            && count < PRODUCERS_MAX
            && producer.0.as_ref().is_none_or(|id| id.len() <= 100)
        {
            note.producers.push(producer);
        }
        if note != before {
            self.set(&key, &note);
        }
    }

    /// Creates the missing ACLs, and removes those that the link has created and the source has lost.
    pub(super) fn follow_acls(&mut self, wanted: Vec<SourceAcl>) -> Decided {
        let (image, wanted) = (self.context.image, BTreeSet::from_iter(wanted));
        if !self.link.settings.acls || self.link.is_closed {
            return Ok(());
        }
        let prefix = format!("{}{}.", mirror::ACL, self.name);
        let creations =
            wanted.iter().map(|(kind, name, principal, host, operation, permission)| {
                AclCreation::default()
                    .with_resource_type(*kind)
                    .with_resource_name(text(name))
                    .with_resource_pattern_type(PatternType::Literal.code())
                    .with_principal(text(principal))
                    .with_host(text(host))
                    .with_operation(*operation)
                    .with_permission_type(*permission)
            });
        let request = CreateAclsRequest::default().with_creations(creations.collect());
        let created = acls::create(self.context, &request);
        if let Some(failed) = created.response.results.iter().find(|it| it.error_code != 0) {
            return Err(invalid(failed.error_message.as_deref().unwrap_or("Invalid ACL.")));
        }
        for record in created.records {
            if let MetadataRecord::AccessControlEntry(entry) = &record {
                self.set(&format!("{prefix}{}", entry.id), &true);
            }
            self.records.push(record);
        }
        let mut copied =
            BTreeSet::from_iter(mirror::entries::<bool>(image, &prefix).map(|it| it.0));
        for (id, it) in image.acls().iter() {
            let (name, principal) = (it.resource_name.clone(), it.principal.clone());
            let acl = (
                it.resource_type,
                name,
                principal,
                it.host.clone(),
                it.operation,
                it.permission_type,
            );
            let key = id.to_string();
            if wanted.contains(&acl) {
                copied.remove(key.as_str());
            } else if copied.contains(key.as_str()) {
                let record = RemoveAccessControlEntryRecord { id };
                self.records.push(MetadataRecord::RemoveAccessControlEntry(record));
            }
        }
        copied.into_iter().for_each(|id| self.remove(&format!("{prefix}{id}")));
        Ok(())
    }
}
