//! Applies changed configs to a core's topics.

use std::rc::Rc;

use controller::MetadataImage;
use controller::image::configs::{ConfigResource, ConfigResourceKind};
use controller::mirror::{self, MirrorChanges};
use kelda_config::topic::{EffectiveConfigs, TopicConfig, is_topic_default, min_insync_racks};
use storage::log::LocalRetention;

use crate::core::Core;
use crate::partition::{self, Topic};

/// The configs of one image.
pub(super) struct TopicConfigs<'a> {
    core: &'a Rc<Core>,
    image: &'a MetadataImage,
    effective: EffectiveConfigs<'a>,
}

impl<'a> TopicConfigs<'a> {
    pub(super) fn new(core: &'a Rc<Core>, image: &'a MetadataImage) -> Self {
        Self { core, image, effective: EffectiveConfigs::new(core.config(), image.configs()) }
    }

    pub(super) fn of(&mut self, topic: &str) -> Rc<TopicConfig> {
        self.effective.of(topic)
    }

    /// Reconfigures the topics whose phase, or whose link's choice of retention, has changed.
    pub(super) fn apply_mirrors(&mut self, before: &MetadataImage, changes: &MirrorChanges) {
        let (image, mut ids) = (self.image, changes.topics.clone());
        for name in &changes.links {
            let keeps = |image| mirror::link(image, name).map(|it| it.settings.keep);
            if keeps(before) != keeps(image) {
                ids.extend(mirror::topics_of(image, name).values().map(|(id, _)| *id));
            }
        }
        let topics = ids.into_iter().filter_map(|id| self.core.partitions.topic_by_id(id));
        Vec::from_iter(topics).iter().for_each(|topic| self.configure(topic));
    }

    /// Reconfigures the topics that the changes since `before` affect.
    pub(super) fn apply<'r>(
        &mut self,
        before: &MetadataImage,
        changed: impl Iterator<Item = &'r ConfigResource>,
    ) {
        let own =
            [ConfigResource::broker(self.core.shared.node_id()), ConfigResource::broker_default()];
        let mut has_new_defaults = false;
        for resource in changed {
            if resource.kind == ConfigResourceKind::Topic {
                let topic = self.core.partitions.topic_by_name(&resource.name);
                topic.iter().for_each(|topic| self.configure(topic));
            } else if own.contains(resource) {
                has_new_defaults |= !defaults(before, resource).eq(defaults(self.image, resource));
            }
        }
        for topic in self.image.topics().iter().take_while(|_| has_new_defaults) {
            let topic = self.core.partitions.topic_by_id(topic.id());
            topic.iter().for_each(|topic| self.configure(topic));
        }
    }

    pub(super) fn configure(&mut self, topic: &Topic) {
        topic.schema_ids.configure(topic.rules, self.image.configs().of_topic(&topic.name));
        let mut config = self.of(&topic.name);
        let tiered = config.tiered(self.core.config(), self.image.configs(), &topic.name);
        let mirrored = mirror::topic(self.image, topic.id);
        // A copy follows its source's log start offset, and a return needs all records after the cut.
        let suspends_retention = mirrored.as_ref().is_some_and(|it| {
            let keeps = || mirror::link(self.image, &it.link).is_some_and(|it| it.settings.keep);
            it.phase.is_writing_back() || it.phase.is_copying() && !keeps()
        });
        let limits = LocalRetention::new(config.log.retention_ms, config.log.retention_bytes);
        topic.suspended_retention.set(suspends_retention.then_some(limits));
        if suspends_retention {
            let log = &mut Rc::make_mut(&mut config).log;
            (log.retention_ms, log.retention_bytes) = (None, None);
        }
        let notes = mirrored.iter().flat_map(|_| mirror::notes(self.image, topic.id));
        let resyncing =
            notes.filter(|(_, note)| note.is_resyncing()).map(|(index, _)| index).collect();
        topic.set_mirrored(mirrored, resyncing);
        let before = topic.config();
        topic.set_config(Rc::clone(&config));
        let racks = min_insync_racks(self.core.config(), self.image.configs(), &topic.name);
        let has_same_racks = topic.min_insync_racks.replace(racks) == racks;
        // Replicas keep copies of only these configs.
        if topic.tiered.replace(tiered) == tiered
            && has_same_racks
            && config.log == before.log
            && config.min_insync_replicas == before.min_insync_replicas
        {
            return;
        }
        for partition in topic.here() {
            partition.update_min_racks(self.image);
            {
                let mut replica = partition.replica.borrow_mut();
                replica.set_min_isr(partition.min_isr());
                replica.set_log_config(config.log.clone());
                replica.log_mut().set_local_retention(topic.local_retention(self.core));
            }
            // A lower minimum ISR or durability can commit records that a coordinator waits for.
            partition::progress(self.core, &partition);
            self.core.partitions.mark_dirty(self.core, &partition);
        }
    }
}

/// The dynamic configs of a broker that topics inherit.
fn defaults<'a>(
    image: &'a MetadataImage,
    broker: &ConfigResource,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let all = image.configs().of(broker).into_iter().flatten();
    all.map(|(name, value)| (&**name, &**value)).filter(|(name, _)| is_topic_default(name))
}
