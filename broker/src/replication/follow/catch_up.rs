//! Paces a follower outside the ISR by the turns of its disk (docs/volumes.md).
//!
//! Each response takes a turn for the next one. The follower fetches shortly before that turn, and
//! writes when it comes, so a round trip neither delays the writes nor gathers them into bursts.

use std::rc::{Rc, Weak};
use std::time::Duration;

use protocol_compat::ids::Offset;
use tokio::time::sleep;

use crate::core::Core;
use crate::partition::Partition;
use crate::runtime::budget::Kind;
use crate::runtime::device::{Priority, Turn};
use crate::runtime::tasks::{self, Task};

/// A follower that gets less is near the leader's log end, and must not wait in order to reach it.
const BYTES_MIN: usize = 64 << 10;
/// A follower fetches once the work before its turn takes the disk no longer than this. That also
/// bounds the records that wait in memory.
const FETCH_LEAD: Duration = Duration::from_millis(50);
/// What the first response of a new replica counts for. The disk's measured use corrects the rest.
const FIRST_BYTES: u64 = 256 << 10;
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// Gives a replica that a reassignment adds the turn for its first response, which may be its only
/// large one. Returns whether it must [`wait`] for that turn.
#[inline]
pub(super) fn take_first_turn(core: &Core, partition: &Partition) -> bool {
    let device = &partition.space.device;
    if partition.is_in_isr.get() || !device.is_pacing() || partition.disk_turn.get().is_some() {
        return false;
    }
    let (metadata, me) = (core.image(), core.shared.node_id());
    let image = metadata.topics().partition(partition.topic.id, partition.index);
    if is_empty(partition) && image.is_some_and(|it| it.adding_replicas.contains(&me)) {
        partition.disk_turn.set(device.join(Priority::Replication, FIRST_BYTES));
    }
    fetch_delay(core, partition).is_some()
}

/// Whether a follower that has just staged so many bytes is outside the ISR, and far behind.
pub(super) fn is_copy(partition: &Partition, bytes: usize) -> bool {
    bytes >= BYTES_MIN && !partition.is_in_isr.get() && partition.replica.borrow().lag() > 0
}

/// Takes the size of the records that a follower has just staged. Returns whether it is paced.
pub(super) fn take_turn(core: &Rc<Core>, partition: &Rc<Partition>, bytes: usize) -> bool {
    let device = &partition.space.device;
    let yields = bytes >= BYTES_MIN && may_yield(core, partition);
    let next = yields.then(|| device.join(Priority::Replication, bytes as u64)).flatten();
    let own = partition.disk_turn.replace(next).filter(|_| next.is_some());
    if let Some(turn) = own.filter(|it| device.delay(*it).is_none_or(is_near)) {
        partition.awaits_turn.set(true);
        tasks::spawn(Task::Step, write_at(Rc::clone(core), Rc::downgrade(partition), turn, bytes));
    }
    next.is_some()
}

async fn write_at(core: Rc<Core>, partition: Weak<Partition>, turn: Turn, bytes: usize) {
    let _charge = core.memory.force(Kind::FollowerFetch, bytes);
    while let Some(delay) = partition.upgrade().and_then(|it| delay(&core, &it, turn)) {
        sleep(delay).await;
    }
    // A late response brings the records of several turns that have passed.
    if let Some(gap) = partition.upgrade().and_then(|it| it.space.device.space_out(bytes as u64)) {
        sleep(gap).await;
    }
    if let Some(partition) = partition.upgrade() {
        partition.awaits_turn.set(false);
        core.partitions.mark_dirty(&core, &partition);
    }
}

/// Whether a follower must [`wait`] before its next Fetch request.
pub(super) fn must_wait(core: &Core, partition: &Partition) -> bool {
    partition.disk_turn.get().is_some()
        && (!partition.replica.borrow().is_settled() || fetch_delay(core, partition).is_some())
}

/// Returns once a paced follower has synced its records and its next turn is near.
pub(super) async fn wait(core: &Core, partition: &Weak<Partition>) {
    if let Some(paced) = partition.upgrade().filter(|it| it.disk_turn.get().is_some()) {
        paced.settled().await;
    }
    while let Some(delay) = partition.upgrade().and_then(|it| fetch_delay(core, &it)) {
        sleep(delay).await;
    }
}

fn is_near(delay: Duration) -> bool {
    delay <= FETCH_LEAD + TIMER_RESOLUTION
}

fn fetch_delay(core: &Core, partition: &Partition) -> Option<Duration> {
    let delay = delay(core, partition, partition.disk_turn.get()?)?;
    (!is_near(delay)).then(|| delay.saturating_sub(FETCH_LEAD))
}

/// The time until a follower should check a turn again; `None` once it need not wait.
fn delay(core: &Core, partition: &Partition, turn: Turn) -> Option<Duration> {
    partition.space.device.delay(turn).filter(|_| may_yield(core, partition))
}

/// Whether no producer waits for this follower: it lags outside an ISR that has its minimum. One that
/// has left early gets the time to catch up that it would have had as a member.
fn may_yield(core: &Core, partition: &Partition) -> bool {
    let (metadata, me) = (core.image(), core.shared.node_id());
    let image = || metadata.topics().partition(partition.topic.id, partition.index);
    let has_just_left = |at| core.now() < at + core.config().replica_lag_time_max;
    (partition.replica.borrow().lag() > 0 || is_empty(partition))
        && image()
            .is_some_and(|it| !it.isr.contains(&me) && partition.topic.can_spare(me, &metadata, it))
        && !partition.left_isr.get().is_some_and(has_just_left)
}

fn is_empty(partition: &Partition) -> bool {
    partition.replica.borrow().log().staged() == Offset(0)
}
