//! Frees space on a disk that is nearly full, without waiting for the intervals and delays that
//! suit other times. It deletes only what retention, compaction or the object store make needless.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kelda_config::topic::is_retention_paused;

use crate::core::Core;
use crate::log_dirs::space::usage::TopicSizes;
use crate::log_dirs::space::volume::Volume;
use crate::partition::place::truncate_as_leader;
use crate::partition::{Partition, mirrored};
use crate::runtime::clock::monotonic;
use crate::runtime::tasks;

const INTERVAL: Duration = Duration::from_secs(1);
/// The passes get at most a tenth of a core.
const REST_FACTOR: u32 = 9;
/// The partitions that a pass visits before the core serves requests again.
const STEP_PARTITIONS: usize = 256;

/// Runs on each core until the broker stops.
pub(crate) async fn run(core: Rc<Core>) {
    let mut pause = INTERVAL;
    loop {
        tasks::pause(pause).await;
        let begin = monotonic();
        for volume in core.shared.directories.volumes.all() {
            let is_due = (volume.space.is_tight() || volume.needs_attention())
                && core.shared.state.has_recovered();
            let sizes = if is_due { pass(&core, volume).await } else { TopicSizes::new() };
            volume.usage.replace(core.id, sizes);
        }
        pause = INTERVAL.max((monotonic() - begin) * REST_FACTOR);
    }
}

/// Visits this core's partitions on one file system. Returns the sizes of their topics.
async fn pass(core: &Rc<Core>, volume: &Volume) -> TopicSizes {
    let here = core.partitions.all().into_iter().filter(|it| Arc::ptr_eq(&it.space, &volume.space));
    let mut partitions: Vec<_> =
        here.map(|it| (it.replica.borrow().log().size_bytes(), Rc::downgrade(&it))).collect();
    // The largest logs give up their uploaded segments first.
    partitions.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
    let may_evict = !is_retention_paused(core.config(), core.image().configs());
    let share = volume.space.shortfall_bytes().div_ceil(core.shared.placement.count() as u64);
    let (mut wanted_bytes, mut sizes) = (if may_evict { share } else { 0 }, TopicSizes::new());
    for (count, (bytes, partition)) in (1..).zip(partitions) {
        if count % STEP_PARTITIONS == 0 {
            tokio::task::yield_now().await;
        }
        let Some(partition) = partition.upgrade() else { continue };
        *sizes.entry(Arc::clone(&partition.topic.name)).or_default() += bytes;
        // A partition that is being closed has left its place.
        let is_open = partition.topic.place(partition.index).here().is_some();
        if is_open && volume.space.is_tight() && !core.shared.is_stopping() {
            wanted_bytes = wanted_bytes.saturating_sub(reclaim(core, &partition, wanted_bytes));
        }
    }
    sizes
}

/// Starts the work that frees a log's space. Returns the bytes of the uploaded segments that it has
/// evicted, which it does until they make up `wanted_bytes`.
fn reclaim(core: &Rc<Core>, partition: &Rc<Partition>, wanted_bytes: u64) -> u64 {
    partition.check_clock(core);
    let (now, space) = (core.wall_clock(), &partition.space);
    let is_needed = mirrored::awaits_return(core, partition);
    let is_copied = partition.is_being_copied(core);
    let mut replica = partition.replica.borrow_mut();
    let log = replica.log_mut();
    if log.is_retention_blocked(now) {
        // Their producers have got an error, and no other replica has fetched them from here.
        let written = log.written();
        drop(replica);
        truncate_as_leader(core, partition, Ok(written));
        return 0;
    }
    log.start_urgent_retention(now, || space.may_roll_to_delete());
    let evicted = if is_needed { 0 } else { log.evict_uploaded(wanted_bytes) };
    if log.config().cleanup_policy.compact
        && space.is_low()
        && !is_copied
        && space.is_worth_compacting(log.active_segment_bytes())
    {
        log.roll_active_segment(now);
    }
    if log.is_freeing_space() {
        core.partitions.mark_dirty(core, partition);
    }
    evicted
}
