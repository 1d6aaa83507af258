//! Bounds what a start after a crash must scan, however fast records arrive.
//!
//! The periodic checkpoints usually stay well within the bound. When they fall behind, a core
//! checkpoints its largest logs without pause. Near the bound, appends to those logs wait.

mod rule;

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use protocol_compat::system_topics::LowSpace;
use tokio::sync::Notify;

use self::rule::{Bound, Verdict};
use super::Partition;
use crate::core::Core;
use crate::runtime::host;
use crate::runtime::tasks::{self, Task};

/// The time between two visits while the checkpoints are behind, and what each log adds to it.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_PER_LOG: Duration = Duration::from_micros(2);

/// The state of one core.
#[derive(Debug, Default)]
pub(crate) struct ScanBound {
    /// The bytes that were ever appended, and their number at which the logs must be visited.
    appended: Cell<u64>,
    next_visit: Cell<u64>,
    bound: Cell<Bound>,
    /// Appends wait in logs that have at least this many unscanned bytes.
    held_from: Cell<Option<u64>>,
    visited: Notify,
}

/// Counts the bytes of an append.
#[inline]
pub(crate) fn note(core: &Rc<Core>, bytes: u64) {
    let ScanBound { appended, next_visit, .. } = &core.partitions.scan_bound;
    appended.update(|total| total + bytes);
    if appended.get() > next_visit.get() {
        next_visit.set(u64::MAX);
        tasks::spawn(Task::Step, catch_up(Rc::clone(core)));
    }
}

/// Whether an append must [`wait`]. The broker's own topics never do.
#[inline]
pub(crate) fn holds(core: &Core, partition: &Partition) -> bool {
    core.partitions.scan_bound.held_from.get().is_some_and(|bytes| {
        partition.topic.rules.low_space == LowSpace::RefusesAll
            && unscanned_bytes(partition) >= bytes
    })
}

/// Whether appends to any log of this core wait.
pub(crate) fn is_holding(core: &Core) -> bool {
    core.partitions.scan_bound.held_from.get().is_some()
}

/// Waits until a partition may take appends, or is closed.
pub(crate) async fn wait(core: &Core, partition: &Weak<Partition>) {
    while partition.upgrade().is_some_and(|it| holds(core, &it)) {
        core.partitions.scan_bound.visited.notified().await;
    }
}

/// A log that cannot be checkpointed does not count: waiting would not help.
fn unscanned_bytes(partition: &Partition) -> u64 {
    let replica = partition.replica.borrow();
    let is_stuck = replica.is_offline() || replica.log().is_cutting() || partition.space.is_low();
    if is_stuck { 0 } else { replica.log().unscanned_bytes() }
}

async fn catch_up(core: Rc<Core>) {
    let state = &core.partitions.scan_bound;
    while let Some(logs) = visit(&core) {
        state.visited.notify_waiters();
        tokio::time::sleep(PAUSE + PAUSE_PER_LOG * logs).await;
    }
    state.held_from.set(None);
    state.visited.notify_waiters();
}

/// Returns the number of logs if the checkpoints are still behind.
fn visit(core: &Rc<Core>) -> Option<u32> {
    let state = &core.partitions.scan_bound;
    if core.shared.is_stopping() {
        return None;
    }
    core.partitions.track_unscanned();
    let logs = core.partitions.unscanned().into_iter().map(|it| (unscanned_bytes(&it), it));
    let logs = Vec::from_iter(logs.filter(|(bytes, _)| *bytes > 0));
    let (count, mut bound) = (u32::try_from(logs.len()).unwrap_or(u32::MAX), state.bound.get());
    bound.note(state.appended.get(), core.now());
    let verdict = bound.judge(logs, host::scan_bound_divisor());
    state.bound.set(bound);
    match verdict {
        Verdict::Within { room } => {
            state.next_visit.set(state.appended.get() + room);
            None
        }
        Verdict::Behind { due, held_from } => {
            if state.held_from.replace(held_from).is_none() && held_from.is_some() {
                core.shared.metrics.checkpoint_stalls.inc();
            }
            for partition in due {
                partition.replica.borrow_mut().log_mut().request_checkpoint();
                core.partitions.mark_dirty(core, &partition);
            }
            Some(count)
        }
    }
}
