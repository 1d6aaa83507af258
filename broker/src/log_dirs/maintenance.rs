//! Periodic work on the log directories: checkpoints, free space, and retries of deletions.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol_compat::ids::TopicPartition;
use storage::checkpointer::{Load, Pace};

use super::Directory;
use crate::core::Core;
use crate::runtime::background::Background;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::stats::counters::Flow;

/// How far the recorded durable offsets may lag behind the logs.
const DURABLE_OFFSETS_INTERVAL: Duration = Duration::from_millis(100);
/// A write lists every changed log, so each of these many logs adds one interval.
const LOGS_PER_INTERVAL: usize = 500;

/// Advances the recovery points in the background and writes the checkpoint files. Runs on the first core.
pub async fn checkpoint_regularly(core: Rc<Core>) {
    tokio::task::spawn_local(record_durable_offsets(Rc::clone(&core)));
    tokio::task::spawn_local(retry_deletions(Rc::clone(&core)));
    tokio::task::spawn_local(super::set_aside::run(Rc::clone(&core)));
    let config = core.config();
    let every = config
        .replica_high_watermark_checkpoint_interval_ms
        .min(config.log_flush_offset_checkpoint_interval_ms)
        .min(config.log_flush_start_offset_checkpoint_interval_ms)
        .max(1000);
    let (mut since_write, mut loads) = (0, vec![Load::default(); core.shared.placement.count()]);
    for call in 1_u32.. {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if core.shared.is_stopping() {
            return;
        }
        let (directories, mark) = (Arc::clone(&core.shared.directories), config.low_space_bytes);
        let _ = core.shared.pool.call(move || directories.refresh_space(mark)).await;
        for (owner, load) in core.shared.placement.cores().zip(&mut loads) {
            let before = *load;
            let noted = core.on_core(owner, move |core| {
                note_positions(core);
                request_checkpoints(core, call, before)
            });
            *load = noted.await.unwrap_or(before);
        }
        since_write += 1000;
        if since_write >= every {
            since_write = 0;
            let directories = Arc::clone(&core.shared.directories);
            let written = core.shared.pool.call(move || directories.write_checkpoints()).await;
            for (directory, error) in written.unwrap_or_default() {
                core.shared.directory_failed(directory, &error);
            }
        }
    }
}

/// Requests the checkpoints that are due. Many small logs are not visited every second.
fn request_checkpoints(core: &Rc<Core>, call: u32, before: Load) -> Load {
    let produced = core.counters.traffic.view()[Flow::BytesIn as usize];
    let appended = produced + core.counters.replication.bytes_in.get();
    let (pace, load) = (Pace::default(), before.next(appended));
    if !pace.is_visit_due(call, load, core.partitions.track_unscanned()) {
        return load;
    }
    let mut unscanned = core.partitions.unscanned();
    // The files of many checkpoints could take the last free blocks.
    unscanned.retain(|partition| !partition.space.is_low());
    let mut replicas: Vec<_> = unscanned.iter().map(|it| it.replica.borrow_mut()).collect();
    pace.request_under_load(call, load, replicas.iter_mut().map(|replica| replica.log_mut()));
    let unscanned_bytes = replicas.iter().map(|it| it.log().unscanned_bytes()).sum();
    for (partition, replica) in unscanned.iter().zip(replicas) {
        if !replica.log().is_idle() {
            core.partitions.mark_dirty(core, partition);
        }
    }
    pace.visited(load, unscanned_bytes)
}

fn note_positions(core: &Core) {
    for partition in core.partitions.active() {
        let positions = partition.replica.borrow().log().positions();
        if partition.noted.replace(Some(positions)) == Some(positions) {
            continue;
        }
        if let Some(directory) = core.shared.directories.get(partition.directory) {
            let name = TopicPartition {
                topic: Arc::clone(&partition.topic.name),
                partition: partition.index,
            };
            directory.log_dir.checkpoints().note(name, positions);
        }
    }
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
            if directory.is_offline() || !directory.needs_sweep.swap(false, Ordering::Relaxed) {
                continue;
            }
            let directories = Arc::clone(&core.shared.directories);
            let sweep = move || directories.list[at].sweep();
            if let Ok(Err(error)) = core.shared.pool.call_in(Background::Removal, sweep).await {
                directory.delete_later(&[]);
                if lines.line(core.now()).is_some() {
                    tracing::warn!(%error, "failed to remove a deleted partition: retrying");
                }
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
