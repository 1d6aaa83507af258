//! Writes the bucket's records to a replica's log before the replica goes online: after the loss of
//! the only replica, and for a topic that `kelda restore` has created.
//!
//! The metadata keeps the reason until the replica is online, so a restart continues the work.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::history;
use controller::image::PartitionImage;
use controller::image::topics::{DIRECTORY_LOST, DIRECTORY_WITHDRAWN, is_directory};
use kelda_backup::Error;
use kelda_backup::restore::{BROKER_EPOCH, Fill, Step};
use protocol_compat::ids::{DirectoryId, PartitionIndex};

use super::Topic;
use super::reopen::Attempt;
use crate::core::Core;
use crate::health::replicas::{Cause, Offline};
use crate::kraft::assignments;
use crate::replica::eligibility;
use crate::runtime::lock;

pub(super) const REASON: &str = "its records are being restored from the object store";
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// After the failures that lead to this backoff, the replica lets the others go on without it.
const YIELD_AFTER: Duration = Duration::from_secs(8);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Whether no other replica has the records of a log that this broker lacks: an operator has created
/// its directory on a disk that replaced its own, or has left this node out of a restore.
fn has_lost_log(core: &Core, topic: &Topic, index: PartitionIndex, image: &PartitionImage) -> bool {
    let (me, directories) = (core.shared.node_id(), &core.shared.directories);
    let is_lost = match image.directory(me) {
        Some(DIRECTORY_LOST | DIRECTORY_WITHDRAWN) => false,
        Some(id) if is_directory(id) => {
            directories.is_gone(id) && directories.found_in(topic.id, index).is_some()
        }
        _ => {
            let metadata = core.image();
            image.replicas.len() == 1
                && history::restore_epoch(&metadata).is_some_and(|it| image.leader_epoch >= it)
                && directories.previous_broker_epoch() != Some(BROKER_EPOCH)
                && assignments::are_supported(&metadata)
        }
    };
    is_lost && !eligibility::may_replicate_again(me, image)
}

pub(super) fn is_needed(
    core: &Core,
    topic: &Topic,
    index: PartitionIndex,
    image: &PartitionImage,
) -> bool {
    let storage = core.shared.remote_storage.as_ref();
    storage
        .is_some_and(|it| it.may_have_records(core, topic, has_lost_log(core, topic, index, image)))
}

/// One replica whose log is open, but not in service.
pub(super) struct Restoring<'a> {
    pub(super) core: &'a Rc<Core>,
    pub(super) topic: &'a Topic,
    pub(super) index: PartitionIndex,
    pub(super) directory: DirectoryId,
    pub(super) attempt: &'a Attempt,
}

impl Restoring<'_> {
    /// Retries until the log is complete, or the attempt is cancelled.
    pub(super) async fn run(&self) {
        let (mut plan, mut backoff) = (None, BACKOFF_MIN);
        self.report(REASON.to_owned());
        while let Err(error) = self.fill(&mut plan).await {
            if self.attempt.is_cancelled() {
                return;
            }
            let partition = self.topic.partition_name(self.index);
            tracing::warn!(%partition, %error, "failed to restore a replica from the object store: retrying");
            self.report(format!("{REASON}: {error}"));
            if backoff >= YIELD_AFTER && self.yields() && plan.is_some() {
                // The leader has the records, and may have committed later ones.
                break;
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Leaves the ISR if the partition can do without this replica. Returns whether it has, and
    /// another replica leads.
    fn yields(&self) -> bool {
        let (shared, metadata) = (&self.core.shared, self.core.image());
        let (me, key) = (shared.node_id(), (self.topic.id, self.index));
        let Some(image) = metadata.topics().partition(key.0, key.1) else { return false };
        if image.isr.contains(&me) && self.topic.can_spare(me, &metadata, image) {
            shared.assignments.queue(&metadata, key, DIRECTORY_WITHDRAWN);
        }
        image.leader.is_some_and(|leader| leader != me) && !image.isr.contains(&me)
    }

    fn report(&self, reason: String) {
        if !self.attempt.is_cancelled() {
            let (name, directory) = (self.topic.partition_name(self.index), Some(self.directory));
            let offline = Offline { name, directory, cause: Cause::Restoring, reason };
            self.core.shared.replicas.set_offline((self.topic.id, self.index), offline);
        }
    }

    /// `plan` keeps the plan of a new topic, so that the loss of its config cannot end the restore.
    async fn fill(&self, plan: &mut Option<Rc<Fill>>) -> Result<(), Error> {
        let Self { core, topic, index, directory, attempt } = *self;
        let storage = core.shared.remote_storage.as_ref().ok_or(Error::Cancelled)?;
        let _turn = storage.refill_turn().await;
        let metadata = core.image();
        let image = metadata.topics().partition(topic.id, index).ok_or(Error::Cancelled)?;
        let is_lost = has_lost_log(core, topic, index, image);
        let found = match plan.clone() {
            None => storage
                .find_records(core, topic, (index, image.leader_epoch), is_lost)
                .await?
                .map(Rc::new),
            known => known,
        };
        *plan = found.clone().filter(|it| it.is_new_topic());
        let Some(fill) = found else { return Ok(()) };
        // No job runs now, so the lock is free.
        let from =
            lock(&attempt.opened).as_ref().map(|(.., log)| fill.extends(log).then(|| log.staged()));
        let Some(from) = from.ok_or(Error::Cancelled)? else { return Ok(()) };
        let space = core.shared.directories.space(directory);
        let apply = async |step: Step| {
            if step.size_bytes() > 0 && !space.take(step.size_bytes()) {
                return Err(Error::Failed("the log directory is low on space".to_owned()));
            }
            let slot = Arc::clone(&attempt.opened);
            let job = move |_: &_| lock(&slot).as_mut().map(|(.., log)| step.apply(log));
            attempt.run(core, true, job).await.flatten().ok_or(Error::Cancelled)?
        };
        fill.run(from, storage.refill_downloads(), apply).await?;
        let partition = topic.partition_name(index);
        for finding in fill.findings() {
            tracing::warn!(%partition, finding, "the restored replica differs from the lost one");
        }
        tracing::info!(%partition, log_end_offset = %fill.end_offset(), "restored a replica from the object store");
        Ok(())
    }
}
