//! Opens offline replicas again, after a repair if they are damaged.
//!
//! An attempt can take minutes, so it does not hold the core's metadata updates. Whoever removes
//! the replica meanwhile cancels the attempt, and waits only for its current job.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{DirectoryId, PartitionIndex};
use storage::log::Log;
use storage::mutation::Safeguard;
use tokio::sync::Mutex;

use super::place;
use super::repair::{History, Repair};
use super::restoring::{self, Restoring};
use super::{Place, Topic, offline};
use crate::core::Core;
use crate::health::replicas::Cause;
use crate::log_dirs::{OpenError, OpenLog};
use crate::runtime::lock;
use crate::runtime::tasks;

/// The time between two attempts.
const BACKOFF: Duration = Duration::from_secs(1);
/// That time while the disk stays full, when thousands of new replicas may wait.
const FULL_BACKOFF_SECONDS: u8 = 5;

/// The attempts in progress on one core.
#[derive(Debug, Default)]
pub(crate) struct Attempts(RefCell<BTreeMap<Key, Rc<Attempt>>>);

#[derive(Debug, Default)]
pub(super) struct Attempt {
    is_cancelled: Arc<AtomicBool>,
    /// Held while a job works on the replica's files.
    job: Mutex<()>,
    pub(super) opened: OpenedLog,
}

/// A log that an attempt has opened. Whoever cancels the attempt closes it.
pub(super) type OpenedLog = Arc<std::sync::Mutex<Option<(OpenLog, DirectoryId, Log)>>>;

impl Attempt {
    /// Runs a job on the replica's files, on a thread of its own if it may take long. Returns
    /// `None` if the job panicked or the attempt was cancelled, which the job can see in its argument.
    pub(super) async fn run<R: Send + 'static>(
        &self,
        core: &Core,
        is_slow: bool,
        job: impl FnOnce(&AtomicBool) -> R + Send + 'static,
    ) -> Option<R> {
        let _running = self.job.lock().await;
        let stop = Some(Arc::clone(&self.is_cancelled)).filter(|_| !self.is_cancelled())?;
        let (pool, job) = (&core.shared.pool, move || tasks::contain(|| job(&stop)));
        let result = if is_slow { pool.call_slow(job).await } else { pool.call(job).await };
        result.ok()?.ok().filter(|_| !self.is_cancelled())
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }
}

impl Attempts {
    /// On return, no attempt touches the replica's files.
    pub(crate) async fn cancel(&self, core: &Core, key: Key) {
        let Some(attempt) = self.0.borrow_mut().remove(&key) else { return };
        attempt.is_cancelled.store(true, Ordering::Relaxed);
        let _no_job = attempt.job.lock().await;
        let Some((request, directory, mut log)) = lock(&attempt.opened).take() else { return };
        let directories = Arc::clone(&core.shared.directories);
        let close = move || {
            // No core drives this log, so the work that its recovery has queued is still pending.
            if !log.is_idle() {
                log.run_blocking()?;
            }
            directories.close_log(directory, &request.topic, request.index, log)
        };
        if let Ok(Err(error)) = core.shared.pool.call(close).await {
            core.shared.directory_failed(directory, &error);
        }
    }

    pub(crate) async fn cancel_all(&self, core: &Core) {
        let keys: Vec<Key> = self.0.borrow().keys().copied().collect();
        for key in keys {
            self.cancel(core, key).await;
        }
    }
}

/// Makes attempts until one has tried to open the log, or the replica is no longer offline.
pub(super) async fn run(
    core: Rc<Core>,
    topic: Rc<Topic>,
    index: PartitionIndex,
    directory: Option<DirectoryId>,
) {
    let (key, attempts) = ((topic.id, index), &core.partitions.attempts);
    let mut history = History::default();
    let cause = core.shared.replicas.offline(key).map(|it| it.cause);
    // Such a replica has not failed.
    let mut is_due = cause == Some(Cause::Restoring);
    if let Some(id) = directory.filter(|_| cause == Some(Cause::NoSpace)) {
        core.shared.directories.space(id).wait_while_low(FULL_BACKOFF_SECONDS).await;
        is_due = true;
    }
    loop {
        if !std::mem::take(&mut is_due) {
            tokio::time::sleep(BACKOFF).await;
        }
        let still = tasks::idle(core.updates.hold()).await;
        let is_offline = matches!(topic.place(index), Place::Offline);
        if core.shared.is_stopping() || !is_offline || attempts.0.borrow().contains_key(&key) {
            return;
        }
        let metadata = core.image();
        let Some(image) = metadata.topics().partition(topic.id, index) else { return };
        if !offline::may_reopen(&core, key, image) {
            continue;
        }
        let attempt = Rc::new(Attempt::default());
        attempts.0.borrow_mut().insert(key, Rc::clone(&attempt));
        let still = Some(still).filter(|_| Safeguard::RepairBudget.is_disabled());
        let opened = open(&core, &topic, index, directory, &attempt, &mut history).await;
        drop(still);
        let _still = tasks::idle(core.updates.hold()).await;
        if attempt.is_cancelled() {
            return;
        }
        attempts.0.borrow_mut().remove(&key);
        let metadata = core.image();
        let Some(image) = metadata.topics().partition(topic.id, index) else { return };
        let log = lock(&attempt.opened).take().map(|(_, directory, log)| (directory, log));
        if let Some(opened) = opened.and_then(|it| it.map(|()| log).transpose()) {
            return place::opened(&core, &topic, index, image, opened);
        }
    }
}

/// Leaves the log in the attempt. Returns `None` if the repair has to be tried again.
async fn open(
    core: &Rc<Core>,
    topic: &Rc<Topic>,
    index: PartitionIndex,
    directory: Option<DirectoryId>,
    attempt: &Attempt,
    history: &mut History,
) -> Option<Result<(), OpenError>> {
    let offline = core.shared.replicas.offline((topic.id, index));
    let directory = offline.as_ref().and_then(|it| it.directory).or(directory);
    let is_damaged = offline.is_some_and(|it| matches!(it.cause, Cause::Damaged(_)));
    let mut _turn = None;
    if let Some(directory) = directory.filter(|_| is_damaged) {
        _turn = Some(tasks::idle(core.shared.replicas.repair_turns.acquire()).await.ok()?);
        Repair { core, topic, index, directory, attempt }.run(history).await?;
    }
    let request = place::open_request(core, topic, index, directory);
    let directories = Arc::clone(&core.shared.directories);
    let is_tiered = topic.tiered.get().is_enabled;
    let slot = Arc::clone(&attempt.opened);
    let open = move |_: &_| {
        let (directory, log) = directories.open_log(&request, is_tiered)?;
        *lock(&slot) = Some((request, directory, log));
        Ok(directory)
    };
    let opened = attempt.run(core, is_damaged, open).await?;
    let metadata = core.image();
    if let (Ok(directory), Some(image)) = (&opened, metadata.topics().partition(topic.id, index))
        && restoring::is_needed(core, topic, index, image)
    {
        Restoring { core, topic, index, directory: *directory, attempt }.run().await;
    }
    Some(opened.map(drop))
}
