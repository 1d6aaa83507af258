//! Follows what the brokers find at the source: topics, partitions and configs.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use protocol_compat::ErrorCode;
use protocol_compat::ids::TopicId;

use super::{Decided, Editor, invalid};
use crate::copies::MIN_ISR;
use crate::decide::{configs, eligibility, partitions, text, topics};
use crate::error::RequestError;
use crate::image::TopicImage;
use crate::image::configs::ConfigResourceKind;
use crate::mirror::configs::RETENTION;
use crate::mirror::{self, MirroredTopic, Phase, SourceTopic};
use crate::records::MetadataRecord;
use crate::records::metadata::ConfigRecord;

/// The most partitions that one change may create.
const PARTITIONS_MAX: usize = 10_000;
const TEXT_BYTES_MAX: usize = 1_000;

fn config(topic: &TopicImage, name: String, value: String) -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        resource_type: ConfigResourceKind::Topic as i8,
        resource_name: topic.name().to_string(),
        name,
        value: Some(value),
    })
}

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

    fn create_topic(&mut self, source: &SourceTopic) -> Decided {
        let configs = self.link.settings.new_configs(&source.configs);
        let configs = configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        let factor = self.link.settings.new_replication_factor(self.context.files());
        let request = CreatableTopic::default()
            .with_name(TopicName(text(&source.name)))
            .with_num_partitions(i32::try_from(source.partitions).unwrap_or(0))
            .with_replication_factor(factor)
            .with_configs(configs.collect());
        let (created, mut records) = topics::create_one(self.context, &request)?;
        let epoch = self.epoch_above(source.epoch.clamp(0, mirror::SOURCE_EPOCH_MAX));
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
            has_old_records: false,
            is_unawaited: false,
            skipped_offsets: 0,
            translates: false,
            awaits_acls: self.needs_acls(),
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
        let before = BTreeMap::from_iter(overrides.map(|(k, v)| (k.to_string(), v.to_string())));
        let mut all = before.clone();
        all.extend(self.link.settings.followed_configs(&source.configs));
        if all == before {
            return Ok(());
        }
        self.link.settings.fit_local_retention(&before, &mut all);
        configs::validate_topic(self.context, &all)
            .map_err(|refusal| RequestError::new(refusal.code, refusal.message))?;
        all.retain(|name, value| before.get(name) != Some(value));
        let clears_elr = all.contains_key(MIN_ISR) && self.context.elr_enabled();
        let records = all.into_iter().map(|(name, value)| config(local, name, value)).collect();
        self.records.extend(match clears_elr {
            true => eligibility::with_cleared_elr(image, Some(local.name()), records),
            false => records,
        });
        Ok(())
    }

    /// The copies' own retention begins to apply, so it must not be the source's.
    pub(super) fn lift_retention(&mut self) {
        let image = self.context.image;
        for (id, _) in self.topics_in(Phase::is_copying) {
            let Some(topic) = image.topics().by_id(id) else { continue };
            for (name, _) in RETENTION {
                let value =
                    self.link.settings.configs.get(name).map_or("-1", String::as_str).to_owned();
                self.records.push(config(topic, name.to_owned(), value));
            }
        }
    }
}
