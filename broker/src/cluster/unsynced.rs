//! Records the topics that do not use fsync, before this broker writes to them.

use std::sync::Arc;

use controller::image::TopicImage;
use controller::image::configs::ConfigResourceKind;
use controller::{MetadataDelta, MetadataImage};
use kelda_config::BrokerConfig;
use kelda_config::topic::EffectiveConfigs;
use protocol_compat::ids::TopicId;
use storage::log::Durability;

use crate::core::Core;

/// Those of `topics` whose acknowledged records a power failure can lose.
pub(super) fn among<'a>(
    config: &BrokerConfig,
    image: &MetadataImage,
    topics: impl Iterator<Item = &'a Arc<TopicImage>>,
) -> Vec<TopicId> {
    let mut configs = EffectiveConfigs::new(config, image.configs());
    let unsynced = topics.filter(|it| configs.of(it.name()).log.durability != Durability::Fsync);
    unsynced.map(|topic| topic.id()).collect()
}

/// Records the topics that a metadata change creates or configures. After a failure, only the
/// current settings tell the next start that a topic did not use fsync.
pub(super) async fn record(core: &Core, image: &MetadataImage, delta: &MetadataDelta) {
    let of_kind = |kind| delta.changed_configs.iter().filter(move |it| it.kind == kind);
    let topics = image.topics();
    let ids = if delta.from_start || of_kind(ConfigResourceKind::Broker).next().is_some() {
        among(core.config(), image, topics.iter())
    } else {
        let created = delta.created_topics.iter().filter_map(|id| topics.by_id(*id));
        let configured =
            of_kind(ConfigResourceKind::Topic).filter_map(|it| topics.by_name(&it.name));
        among(core.config(), image, created.chain(configured))
    };
    if ids.is_empty() {
        return;
    }
    let shared = Arc::clone(&core.shared);
    let add = move || {
        // Another core may be ahead of this one.
        let newest = shared.controller.image();
        shared.unsynced_topics.add(&ids, |id| newest.topics().by_id(id).is_some())
    };
    if let Ok(Err(error)) = core.shared.pool.call(add).await {
        tracing::warn!(%error, "failed to record the topics that use kelda.durability=page-cache");
    }
}
