//! Bounds what a start after a crash must scan, however fast records arrive.
//!
//! The periodic checkpoints usually stay well within the bound. When they fall behind in a log
//! directory, a core checkpoints its largest logs there without pause. Near the bound, appends wait.

mod rule;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use protocol_compat::ids::DirectoryId;
use protocol_compat::system_topics::LowSpace;
use storage::log::Durability;
use tokio::sync::Notify;

use self::rule::{Backlog, Rate, Verdict};
use super::Partition;
use crate::core::Core;
use crate::runtime::host;
use crate::runtime::tasks::{self, Task};

/// The time between two visits while the checkpoints are behind, and what each log adds to it.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_PER_LOG: Duration = Duration::from_micros(2);

/// The logs that share a bound: those of a log directory under `fsync` durability, or the others.
type Group = (DirectoryId, bool);

fn group(partition: &Partition) -> Group {
    (partition.directory, partition.replica.borrow().log().config().durability == Durability::Fsync)
}

/// The state of one core.
#[derive(Debug, Default)]
pub(crate) struct ScanBound {
    /// The bytes that were ever appended, and their number at which the logs must be visited.
    appended: Cell<u64>,
    next_visit: Cell<u64>,
    rate: Cell<Rate>,
    /// The groups whose checkpoints are behind.
    backlogs: RefCell<BTreeMap<Group, Backlog>>,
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

/// Whether the checkpoints of any group are behind, so that appends may have to wait.
#[inline]
pub(crate) fn is_behind(core: &Core) -> bool {
    !core.partitions.scan_bound.backlogs.borrow().is_empty()
}

/// Whether an append of so many bytes must [`wait`]. Those to the broker's own topics never do.
#[inline]
pub(crate) fn holds(core: &Core, partition: &Partition, bytes: usize) -> bool {
    is_behind(core) && is_over_share(core, partition, bytes)
}

fn is_over_share(core: &Core, partition: &Partition, bytes: usize) -> bool {
    let state = &core.partitions.scan_bound;
    let mut backlogs = state.backlogs.borrow_mut();
    // Under `page-cache`, a checkpoint can wait minutes for the kernel's writeback of a burst.
    let backlog = backlogs.get_mut(&group(partition)).filter(|_| group(partition).1);
    let Some((backlog, unscanned)) = backlog.zip(unscanned_bytes(partition)) else { return false };
    let had_waits = backlog.has_waits();
    let holds = partition.topic.rules.low_space == LowSpace::RefusesAll
        && backlog.holds(state.appended.get(), (partition.slot, unscanned), bytes as u64);
    if holds && !had_waits {
        core.shared.metrics.checkpoint_stalls.inc();
        tracing::debug!(directory = %partition.directory, "appends wait for checkpoints");
    }
    holds
}

/// Waits until a partition may take an append, or is closed.
pub(crate) async fn wait(core: &Core, partition: &Weak<Partition>, bytes: usize) {
    while partition.upgrade().is_some_and(|it| holds(core, &it, bytes)) {
        core.partitions.scan_bound.visited.notified().await;
    }
}

/// `None` for a log that cannot be checkpointed, because waiting would not help.
fn unscanned_bytes(partition: &Partition) -> Option<u64> {
    let replica = partition.replica.borrow();
    let log = replica.log();
    let is_stuck = replica.is_offline() || log.is_cutting() || log.stall().is_some();
    (!is_stuck && !partition.space.is_low()).then(|| log.unscanned_bytes())
}

async fn catch_up(core: Rc<Core>) {
    let state = &core.partitions.scan_bound;
    while !core.shared.is_stopping() {
        let logs = visit(&core);
        if !is_behind(&core) {
            break;
        }
        state.visited.notify_waiters();
        tokio::time::sleep(PAUSE + PAUSE_PER_LOG * logs).await;
    }
    state.backlogs.take();
    state.visited.notify_waiters();
}

/// Judges each group, and requests its urgent checkpoints. Returns the number of logs.
fn visit(core: &Rc<Core>) -> u32 {
    let (state, mut groups) = (&core.partitions.scan_bound, BTreeMap::<_, Vec<_>>::new());
    let count = core.partitions.track_unscanned();
    for partition in core.partitions.unscanned() {
        let logs = groups.entry(group(&partition)).or_default();
        logs.extend(unscanned_bytes(&partition).map(|bytes| (bytes, partition)));
    }
    let (appended, mut rate) = (state.appended.get(), state.rate.get());
    rate.note(appended, core.now());
    state.rate.set(rate);
    let (bound, mut earlier) = (rate.bound() / host::scan_bound_divisor(), state.backlogs.take());
    let mut room = rule::room(bound, 0);
    for (group, logs) in groups {
        match rule::judge(earlier.remove(&group), (bound, appended), logs) {
            Verdict::Within { room: own } => room = room.min(own),
            Verdict::Behind { due, backlog } => {
                state.backlogs.borrow_mut().insert(group, backlog);
                for partition in due {
                    partition.replica.borrow_mut().log_mut().request_checkpoint();
                    core.partitions.mark_dirty(core, &partition);
                }
            }
        }
    }
    if !is_behind(core) {
        state.next_visit.set(appended + room);
    }
    count.try_into().unwrap_or(u32::MAX)
}
