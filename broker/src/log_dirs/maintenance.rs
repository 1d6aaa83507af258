//! Periodic work on the log directories: durable offsets, and retries of deletions.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Directory;
use super::space::Urgency;
use crate::core::Core;
use crate::runtime::background::Background;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::tasks::Task;

/// How far the recorded durable offsets may lag behind the logs.
const DURABLE_OFFSETS_INTERVAL: Duration = Duration::from_millis(100);
/// A write lists every changed log, so each of these many logs adds one interval.
const LOGS_PER_INTERVAL: usize = 500;

pub(crate) fn start(core: &Rc<Core>) {
    core.supervise(Task::DurableOffsets, record_durable_offsets);
    core.supervise(Task::DeletionRetries, retry_deletions);
    core.supervise(Task::SetAside, super::set_aside::run);
}

/// Lets recovery recognise the loss of records that are newer than the checkpoints.
async fn record_durable_offsets(core: Rc<Core>) {
    let is_due = |it: &&Directory| !it.is_offline() && it.log_dir.has_new_durable_offsets();
    while !core.shared.is_stopping() {
        if core.shared.directories.all().any(|it| is_due(&it)) {
            let shared = Arc::clone(&core.shared);
            let write = move || {
                for directory in shared.directories.all().filter(is_due) {
                    if let Err(error) = directory.log_dir.write_durable_offsets()
                        && !error.is_shortage()
                    {
                        shared.directory_failed(directory.id(), &error);
                    }
                }
            };
            let _ = core.shared.pool.call(write).await;
        }
        let logs = core.shared.directories.all().map(|it| it.partitions.load(Ordering::Relaxed));
        let steps =
            u32::try_from(logs.sum::<usize>().div_ceil(LOGS_PER_INTERVAL)).unwrap_or(u32::MAX);
        tokio::time::sleep(DURABLE_OFFSETS_INTERVAL * steps.clamp(1, 50)).await;
    }
}

async fn retry_deletions(core: Rc<Core>) {
    let lines = Quiet::new(1, Duration::from_secs(60));
    while !core.shared.is_stopping() {
        for (at, directory) in core.shared.directories.all().enumerate() {
            if directory.is_offline() || !directory.needs_sweep.swap(false, Ordering::Acquire) {
                continue;
            }
            let directories = Arc::clone(&core.shared.directories);
            let sweep = move || directories.list[at].sweep();
            if let Ok(Err(error)) = core.shared.pool.call_in(Background::Removal, sweep).await {
                directory.delete_later(&[]);
                if error.is_disk_full() {
                    directory.space().note_full(Urgency::Background);
                }
                if lines.line(core.now()).is_some() {
                    tracing::warn!(%error, "failed to remove a deleted partition: retrying");
                }
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
