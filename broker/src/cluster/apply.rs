//! Brings a core to the newest metadata: opens, closes and configures the partitions that it owns.
//!
//! Every core gets every change, in order, and applies it by itself. What it has applied, logs opened, it tells in
//! [`Shared::applied`](crate::core::shared::Shared): requests that change topics wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use controller::image::configs::{ConfigResource, ConfigResourceKind};
use controller::image::{PartitionImage, TopicImage};
use controller::{MetadataDelta, MetadataImage};
use kelda_config::dynamic;
use protocol_compat::ids::{TopicId, TopicPartition};
use storage::log::Log;
use storage::mutation::Safeguard;
use storage::set_aside::Reason;
use tokio::task::JoinSet;

use super::topic_configs::TopicConfigs;
use crate::coordination::host;
use crate::core::Core;
use crate::core::mailbox::Mailbox;
use crate::log_dirs;
use crate::net::limits::{LimitConfig, room_for_connections};
use crate::partition::place::{Fate, place, release};
use crate::partition::{Place, Topic};
use crate::replication::alter_partition;
use crate::runtime::clock::monotonic;
use crate::runtime::placement::CoreId;
use crate::runtime::tasks;

/// What the controller calls with each change: hands it to all cores.
pub(crate) fn publisher(
    mailboxes: Vec<Mailbox>,
) -> impl FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send + 'static {
    move |image, delta| {
        for mailbox in &mailboxes {
            let (image, delta) = (Arc::clone(&image), Arc::clone(&delta));
            mailbox.answer(move |core| {
                core.acls.replace(image.acls().clone());
                core.updates.queue.borrow_mut().push_back((image, delta));
                core.updates.notify.notify_one();
            });
        }
    }
}

/// Applies changes until the core ends.
pub(crate) async fn run(core: Rc<Core>) {
    let mut has_skipped = false;
    loop {
        let next = core.updates.queue.borrow_mut().pop_front();
        match next {
            // A starting node replays history, in which a directory name may mean another topic.
            Some((image, _))
                if image.offset().0 < core.shared.directories.reconciled_offset()
                    && !Safeguard::TopicIdentity.is_disabled() =>
            {
                has_skipped = true;
            }
            Some((image, mut delta)) => {
                if std::mem::take(&mut has_skipped) {
                    let all = MetadataDelta::between(&MetadataImage::default(), &image);
                    delta = Arc::new(MetadataDelta { from_start: true, ..all });
                }
                let offset = image.offset().0;
                let busy = core.updates.hold().await;
                apply(&core, image, &delta).await;
                drop(busy);
                core.shared.applied[core.id.index()].send_replace(offset);
            }
            None => tasks::idle(core.updates.notify.notified()).await,
        }
    }
}

async fn apply(core: &Rc<Core>, image: Arc<MetadataImage>, delta: &MetadataDelta) {
    if !delta.changed_brokers.is_empty() {
        core.departed.note(&core.image(), &image, core.now());
    }
    let before = core.image();
    core.set_image(Arc::clone(&image));
    let mirrors = controller::mirror::changes(&before, &image);
    crate::mirror::links_changed(core, &mirrors);
    core.each_coordinator(|coordinators| coordinators.metadata_changed(core, &image, delta));
    if !delta.deleted_topics.is_empty() {
        delete_topics(core, &delta.deleted_topics).await;
        delta.deleted_topics.keys().for_each(|id| core.shared.owners.release(*id));
        core.shared.deleted[core.id.index()].send_replace(image.offset().0);
    }
    if !delta.created_topics.is_empty() && !Safeguard::TopicIdentity.is_disabled() {
        wait_for_deletions(core).await;
    }
    super::unsynced::record(core, &image, delta).await;
    let mut configs = TopicConfigs::new(core, &image);
    configs.apply(&before, delta.changed_configs.iter());
    configs.apply_mirrors(&before, &mirrors);
    let of_broker = |resource: &ConfigResource| resource.kind == ConfigResourceKind::Broker;
    if core.id == CoreId(0) && (delta.from_start || delta.changed_configs.iter().any(of_broker)) {
        configure_broker(core, &image).await;
    }
    if core.id == CoreId(0) && (delta.from_start || delta.client_quotas_changed) {
        let (shared, image) = (Arc::clone(&core.shared), Arc::clone(&image));
        // Host names are resolved.
        let read = move || shared.quotas.configure(image.client_quotas());
        if let Err(error) = core.shared.pool.call(read).await {
            tracing::debug!(%error, "failed to update client quotas");
        }
    }
    let of_clients = |it: &ConfigResource| it.kind == ConfigResourceKind::ClientMetrics;
    if core.id == CoreId(0) && (delta.from_start || delta.changed_configs.iter().any(of_clients)) {
        let (shared, image) = (Arc::clone(&core.shared), Arc::clone(&image));
        let read = move || shared.telemetry.configure(image.configs());
        if let Err(error) = core.shared.pool.call(read).await {
            tracing::debug!(%error, "failed to update client metrics subscriptions");
        }
    }
    let changed: BTreeSet<TopicId> = if delta.from_start {
        image.topics().iter().map(|topic| topic.id()).collect()
    } else {
        let changed = delta.created_topics.iter().chain(delta.changed_partitions.keys());
        changed.copied().collect()
    };
    if !delta.changed_brokers.is_empty() {
        alter_partition::brokers_changed(core, &image);
    }
    let mut opening = JoinSet::new();
    for id in changed {
        let Some(topic_image) = image.topics().by_id(id) else { continue };
        let known = core.partitions.topic_by_id(id);
        let indexes = delta.changed_partitions.get(&id);
        let partitions: Vec<_> = match indexes.filter(|_| known.is_some() && !delta.from_start) {
            Some(indexes) => {
                indexes.iter().filter_map(|it| Some((*it, topic_image.partition(*it)?))).collect()
            }
            None => topic_image.partitions().collect(),
        };
        let topic = known.unwrap_or_else(|| {
            let name = topic_image.name();
            let topic = Rc::new(Topic::new(Arc::clone(name), id, configs.of(name)));
            configs.configure(&topic);
            core.partitions.add_topic(Rc::clone(&topic));
            topic
        });
        for (index, partition) in partitions {
            let is_held =
                matches!(topic.place(index), Place::Offline) || topic.place(index).here().is_some();
            if is_held
                && !partition.replicas.contains(&core.shared.node_id())
                && !before.topics().partition(id, index).is_some_and(|old| follows(old, partition))
                && let Some((directory, files)) =
                    release(core, &topic, index, Place::NotLeader, Fate::Kept).await
            {
                log_dirs::set_aside::keep(core, directory, vec![files], Reason::Reassigned).await;
            }
            place(core, &topic, index, partition, &mut opening);
        }
    }
    crate::mirror::topics_changed(core, &mirrors);
    while let Some(ended) = tasks::idle(opening.join_next()).await {
        if let Err(error) = ended {
            tracing::error!(%error, "failed to open partition");
        }
    }
}

/// Whether a partition's state continues the one before. If the metadata was restored or repaired,
/// the partition epoch falls or jumps, and a missing replica is no proof of a reassignment.
fn follows(old: &PartitionImage, new: &PartitionImage) -> bool {
    const STEP_MAX: i32 = 64;
    (1..=STEP_MAX).contains(&new.partition_epoch.saturating_sub(old.partition_epoch))
        || Safeguard::ProofOfDeletion.is_disabled()
}

/// Waits until every core has renamed the directories of the topics deleted so far. A new topic
/// with the same name has another id, so other cores may own its partitions.
async fn wait_for_deletions(core: &Core) {
    let own = *core.shared.deleted[core.id.index()].borrow();
    for other in &core.shared.deleted {
        let _ = tasks::idle(other.subscribe().wait_for(|offset| *offset >= own)).await;
    }
}

/// Takes the broker's own dynamic configs.
async fn configure_broker(core: &Rc<Core>, image: &Arc<MetadataImage>) {
    let (shared, image) = (Arc::clone(&core.shared), Arc::clone(image));
    // Host names are resolved.
    let read = move || {
        let node = shared.node_id();
        let settings = dynamic::effective(&shared.config.settings, image.configs(), node);
        shared.cleaner.configure(&settings);
        shared.remote_storage.iter().for_each(|storage| storage.configure(&settings));
        shared.directories.cordon(&settings);
        shared.throttles.configure(&settings, monotonic());
        shared
            .connections
            .configure(LimitConfig::of(&settings, room_for_connections(shared.placement)));
    };
    if let Err(error) = core.shared.pool.call(read).await {
        tracing::debug!(%error, "failed to update connection limits");
    }
}

/// Closes and marks the partitions of deleted topics, so that others may have their names. Their files go later.
async fn delete_topics(core: &Rc<Core>, deleted: &BTreeMap<TopicId, Arc<TopicImage>>) {
    let mut closing = JoinSet::new();
    let mut removed = Vec::new();

    // A topic that is merely absent from a snapshot may have been lost with the metadata.
    let proven: BTreeSet<_> =
        core.image().topics().deleted().filter(|id| deleted.contains_key(id)).collect();
    for (id, image) in deleted {
        let is_proven = proven.contains(id) || Safeguard::ProofOfDeletion.is_disabled();
        let Some(topic) = core.partitions.remove_topic(*id) else { continue };
        for partition in topic.here() {
            if partition.replica.borrow().leads() {
                removed.push(partition.all_removed());
            }
        }
        for (index, _) in image.partitions() {
            if core.shared.owners.get(*id, index) != Some(core.id) {
                topic.set_place(index, Place::Absent);
                continue;
            }
            let (core, topic) = (Rc::clone(core), Rc::clone(&topic));
            tasks::spawn_part(&mut closing, async move {
                let (directory, files) =
                    release(&core, &topic, index, Place::Absent, Fate::Deleted).await?;
                Some(((directory, is_proven), files))
            });
        }
    }
    host::tell_removed(core, removed);
    let mut closed: BTreeMap<_, Vec<(TopicPartition, Option<Log>)>> = BTreeMap::new();
    for (directory, partition) in tasks::idle(closing.join_all()).await.into_iter().flatten() {
        closed.entry(directory).or_default().push(partition);
    }
    for ((directory, is_proven), partitions) in closed {
        if is_proven {
            log_dirs::discard(core, directory, partitions).await;
        } else {
            log_dirs::set_aside::keep(core, directory, partitions, Reason::UnknownTopic).await;
        }
    }
}
