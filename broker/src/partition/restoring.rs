//! Writes the bucket's records to a replica's log before the replica goes online: after the loss of
//! the only replica, and for a topic that `kelda restore` has created.
//!
//! The metadata keeps the reason until the replica is online, so a restart continues the work.

use std::rc::Rc;
use std::time::Duration;

use controller::image::PartitionImage;
use controller::image::topics::{DIRECTORY_WITHDRAWN, is_directory};
use kelda_backup::Error;
use kelda_backup::restore::Step;
use protocol_compat::ids::{DirectoryId, PartitionIndex};
use storage::log::Log;

use super::Topic;
use super::reopen::Attempt;
use crate::core::Core;
use crate::health::replicas::{Cause, Offline};
use crate::replica::eligibility;

pub(super) const REASON: &str = "its records are being restored from the object store";
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Whether an operator has created the replica's directory on a disk that replaced its own.
fn has_lost_log(core: &Core, topic: &Topic, index: PartitionIndex, image: &PartitionImage) -> bool {
    let (me, directories) = (core.shared.node_id(), &core.shared.directories);
    let assigned = image.directory(me).filter(|id| is_directory(*id) && *id != DIRECTORY_WITHDRAWN);
    assigned.is_some_and(|id| directories.is_gone(id))
        && directories.found_in(topic.id, index).is_some()
        && !eligibility::may_replicate_again(me, image)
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
    /// Retries until the log is complete. Returns `None` if the attempt was cancelled.
    pub(super) async fn run(&self, log: Log) -> Option<Log> {
        let (mut log, mut backoff) = (Some(log), BACKOFF_MIN);
        self.report(REASON.to_owned());
        while let Err(error) = self.fill(&mut log).await {
            if log.is_none() || self.attempt.is_cancelled() || self.core.shared.is_stopping() {
                return None;
            }
            let partition = self.topic.partition_name(self.index);
            tracing::warn!(%partition, %error, "failed to restore a replica from the object store: retrying");
            self.report(format!("{REASON}: {error}"));
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
        log
    }

    fn report(&self, reason: String) {
        if !self.attempt.is_cancelled() {
            let (name, directory) = (self.topic.partition_name(self.index), Some(self.directory));
            let offline = Offline { name, directory, cause: Cause::Restoring, reason };
            self.core.shared.replicas.set_offline((self.topic.id, self.index), offline);
        }
    }

    async fn fill(&self, slot: &mut Option<Log>) -> Result<(), Error> {
        let Self { core, topic, index, directory, attempt } = *self;
        let storage = core.shared.remote_storage.as_ref().ok_or(Error::Cancelled)?;
        let _turn = storage.refill_turn().await;
        let metadata = core.image();
        let image = metadata.topics().partition(topic.id, index).ok_or(Error::Cancelled)?;
        let is_lost = has_lost_log(core, topic, index, image);
        let found = storage.find_records(core, topic, (index, image.leader_epoch), is_lost).await?;
        let log = slot.as_ref().ok_or(Error::Cancelled)?;
        let Some(fill) = found.filter(|it| it.extends(log)) else { return Ok(()) };
        let (space, from) = (core.shared.directories.space(directory), log.staged());
        let apply = async |step: Step| {
            if step.size_bytes() > 0 && !space.take(step.size_bytes()) {
                return Err(Error::Failed("the log directory is low on space".to_owned()));
            }
            let mut log = slot.take().ok_or(Error::Cancelled)?;
            let job = move |_: &_| (step.apply(&mut log), log);
            let (result, log) = attempt.run(core, true, job).await.ok_or(Error::Cancelled)?;
            *slot = Some(log);
            result
        };
        fill.run(from, apply).await?;
        let partition = topic.partition_name(index);
        for finding in fill.findings() {
            tracing::warn!(%partition, finding, "the restored replica differs from the lost one");
        }
        tracing::info!(%partition, log_end_offset = %fill.end_offset(), "restored a replica from the object store");
        Ok(())
    }
}
