//! Repairs a damaged replica that nothing relies on, within the free space of its log directory.
//!
//! | Step | Used when | Fetches | Needs space for |
//! | --- | --- | --- | --- |
//! | patch the segment in place | the leader has the same batches | the damaged range | nothing |
//! | truncate, and set the rest aside | the disk has room for both copies | the rest | the rest |
//! | truncate, and delete the rest | the leader has served the rest intact | the rest, twice | nothing |
//!
//! Otherwise the replica stays offline until there is room.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{DirectoryId, Offset, PartitionIndex};
use storage::dirs::{DamagedLog, LogDir};
use storage::log::{DirectoryFailed, Patch, PatchStep};
use storage::mutation::Safeguard;
use uuid::Uuid;

use super::reopen::Attempt;
use super::{Topic, offline};
use crate::core::Core;
use crate::log_dirs::confirm::{self, Budget, Confirmation, Fetched};
use crate::log_dirs::space::{Need, Promise};
use crate::runtime::tasks::{self, Task};

/// Attempts in which the leader did not serve a patch, before the log is truncated instead.
const FAILED_PATCHES_MAX: u32 = 5;

/// What earlier attempts to repair a replica have left.
#[derive(Debug, Default)]
pub(super) struct History {
    failed_patches: u32,
    /// The survey of a log that waits for space or a leader, so that the log is read only once.
    waiting: Option<DamagedLog>,
    confirmation: Confirmation,
    has_warned: bool,
}

pub(super) struct Repair<'a> {
    pub(super) core: &'a Rc<Core>,
    pub(super) topic: &'a Topic,
    pub(super) index: PartitionIndex,
    pub(super) directory: DirectoryId,
    pub(super) attempt: &'a Attempt,
}

impl Repair<'_> {
    /// Returns `None` if the log is still damaged.
    pub(super) async fn run(&self, history: &mut History) -> Option<()> {
        let may_patch = history.failed_patches < FAILED_PATCHES_MAX
            && history.waiting.is_none()
            && !Safeguard::RepairBudget.is_disabled();
        history.failed_patches += u32::from(may_patch);
        if !(may_patch && self.patch().await?) {
            self.truncate(history).await?;
        }
        self.core.shared.replicas.count_repair();
        Some(())
    }

    /// Returns false if the log must be truncated instead.
    async fn patch(&self) -> Option<bool> {
        let (name, id) = (self.topic.partition_name(self.index), self.topic.id);
        let config = self.topic.config().log.clone();
        let begun = self.job(move |dir, _| dir.begin_patch(&name, id, &config, Uuid::new_v4()));
        let Some(mut patch) = begun.await? else { return Some(false) };
        let space = self.core.shared.directories.space(self.directory);
        let (mut records, mut fetched_bytes) = (Bytes::new(), 0);
        loop {
            let advanced = self.job(move |_, stop| Ok((patch.advance(&records, stop), patch)));
            let step;
            (step, patch) = advanced.await?;
            let PatchStep::Fetch(offset) = step else {
                return Some(self.finish_patch(&patch, step, fetched_bytes));
            };
            records = self.fetch(offset).await?;
            fetched_bytes += records.len();
            if records.is_empty() || !space.take_for(Need::Recovery, records.len() as u64) {
                return Some(false);
            }
        }
    }

    fn finish_patch(&self, patch: &Patch, step: PatchStep, fetched_bytes: usize) -> bool {
        let (partition, segment) = (self.topic.partition_name(self.index), patch.path().display());
        if step == PatchStep::Done {
            tracing::warn!(%partition, %segment, fetched_bytes, "repaired a damaged segment from the leader");
        }
        step == PatchStep::Done
    }

    /// The records are empty if the leader will not serve the offset. `None` after a retriable error.
    async fn fetch(&self, offset: Offset) -> Option<Bytes> {
        Some(match confirm::fetch(self.core, (self.topic.id, self.index), offset).await? {
            Fetched::Records(records) => records,
            Fetched::OutOfRange | Fetched::Denied => Bytes::new(),
        })
    }

    async fn truncate(&self, history: &mut History) -> Option<()> {
        let (partition, id) = (self.topic.partition_name(self.index), self.topic.id);
        let log = match history.waiting.take() {
            Some(log) => log,
            None => {
                let name = partition.clone();
                self.job(move |dir, stop| dir.survey_damage(&name, id, Uuid::new_v4(), stop))
                    .await?
            }
        };
        let bytes = log.truncated_bytes();
        let promise = self.core.shared.directories.space(self.directory).promise(bytes);
        let sets_aside = bytes == 0 || promise.is_some() || Safeguard::RepairBudget.is_disabled();
        if !sets_aside && !self.is_on_leader(&log, &mut history.confirmation).await {
            if !std::mem::replace(&mut history.has_warned, true) {
                tracing::error!(%partition, bytes, "too little disk space to set a damaged log aside, and the leader may lack its records: the repair waits for free space");
            }
            history.waiting = Some(log);
            return None;
        }
        // The partition may have lost its leader while this repair waited or read the log.
        let (key, metadata) = ((id, self.index), self.core.image());
        if !offline::may_reopen(self.core, key, metadata.topics().partition(id, self.index)?) {
            history.waiting = Some(log);
            return None;
        }
        history.confirmation = Confirmation::default();
        let path = self.job(move |dir, _| dir.truncate_damaged(log, sets_aside)).await?;
        if let Some(promise) = promise {
            tasks::spawn(Task::Step, keep_until_in_sync(Rc::clone(self.core), key, promise));
        }
        let set_aside = path.as_ref().map(|path| tracing::field::display(path.display()));
        let deleted_bytes = (!sets_aside).then_some(bytes);
        tracing::warn!(%partition, set_aside, deleted_bytes, "truncated a damaged log: replicating from the leader");
        Some(())
    }

    async fn is_on_leader(&self, log: &DamagedLog, confirmation: &mut Confirmation) -> bool {
        let Some(end) = log.committed_end() else { return false };
        let (key, range) = ((self.topic.id, self.index), (log.truncated_from(), end));
        // The replica fetches these records again anyway, so its size limits the cost.
        let budget = &mut Budget::of(usize::MAX);
        confirmation.advance(self.core, key, range, budget).await == Some(true)
    }

    async fn job<R: Send + 'static>(
        &self,
        job: impl FnOnce(&LogDir, &AtomicBool) -> Result<R, DirectoryFailed> + Send + 'static,
    ) -> Option<R> {
        let (directories, id) = (Arc::clone(&self.core.shared.directories), self.directory);
        let run = move |stop: &AtomicBool| Some(job(directories.online(id)?, stop));
        match self.attempt.run(self.core, true, run).await?? {
            Ok(result) => return Some(result),
            Err(error) => self.core.shared.directory_failed(id, &error),
        }
        None
    }
}

/// Keeps other repairs from counting on the space that a truncated replica is going to fill.
async fn keep_until_in_sync(core: Rc<Core>, (topic, index): Key, _promise: Promise) {
    let me = core.shared.node_id();
    let is_catching_up = || {
        let metadata = core.image();
        let image = metadata.topics().partition(topic, index);
        image.is_some_and(|it| it.replicas.contains(&me) && !it.isr.contains(&me))
    };
    while is_catching_up() && !core.shared.is_stopping() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
