//! Applies changed configs to a core's topics.

use std::rc::Rc;

use controller::MetadataImage;
use controller::image::configs::{ConfigResource, ConfigResourceKind};
use kelda_config::tiered::TieredTopic;
use kelda_config::topic::{EffectiveConfigs, TopicConfig, is_topic_default};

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

    pub(super) fn tiered(&self, topic: &str, config: &TopicConfig) -> TieredTopic {
        config.tiered(self.core.config(), self.image.configs(), topic)
    }

    pub(super) fn set_validation(&self, topic: &Topic) {
        topic.schema_ids.configure(topic.rules, self.image.configs().of_topic(&topic.name));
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

    fn configure(&mut self, topic: &Topic) {
        self.set_validation(topic);
        let config = self.of(&topic.name);
        let tiered = self.tiered(&topic.name, &config);
        let before = topic.config();
        topic.set_config(Rc::clone(&config));
        // Replicas keep copies of only these configs.
        if topic.tiered.replace(tiered) == tiered
            && config.log == before.log
            && config.min_insync_replicas == before.min_insync_replicas
        {
            return;
        }
        for partition in topic.here() {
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
