//! Visits the partitions of every core for their checkpoints.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ids::TopicPartition;
use storage::checkpointer::{Load, Pace};
use storage::log::Log;

use crate::core::Core;
use crate::partition::Partition;
use crate::partition::steps::start_in_steps;
use crate::runtime::stats::counters::Flow;

/// Advances the recovery points in the background and writes the checkpoint files. Runs on the first core.
pub(crate) async fn checkpoint_regularly(core: Rc<Core>) {
    crate::log_dirs::maintenance::start(&core);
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
        core.shared.directories.count_logs();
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
    unscanned.retain(|it| !it.space.is_low());
    let bytes_of = |it: &Rc<Partition>| it.replica.borrow().log().checkpoint_bytes();
    let due = pace.select(call, load, unscanned.iter().map(|it| (bytes_of(it), Rc::downgrade(it))));
    start_in_steps(core, due, Log::request_checkpoint);
    pace.visited(load, unscanned.iter().map(|it| it.replica.borrow().log().unscanned_bytes()).sum())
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
