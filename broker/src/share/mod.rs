//! Share groups at work (KIP-932): what is done with the records of partitions that they read.
//!
//! ```text
//!   api/share_fetch.rs ─► session.rs       which partitions a consumer reads, on the core of its connection
//!                      └► take.rs          gives records, takes acknowledgements, on the core of the partition
//!                           ├► partition.rs   the rules, without IO
//!                           ├► state.rs       writes to the share coordinator, loads from it
//!                           └► letters.rs     letters of records that are given up, for the dead letter queue
//! ```

pub(crate) mod acquire;
pub(crate) mod dead_letter_queue;
pub(crate) mod long_poll;
mod marks;
mod queue;
pub(crate) mod remote;
pub(crate) mod session;
pub(crate) mod state;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use kelda_coordinator::share::ShareKey;
use kelda_coordinator::share_partition::{AckBatch, Acknowledge};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

use crate::core::Core;
use crate::core::alarms::Alarm;
use crate::partition::{Partition, Place};
use session::Sessions;
use state::Held;

/// What share groups have on one core.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    /// Sessions of consumers whose connections are here.
    pub sessions: RefCell<Sessions>,
    /// Share partitions whose partitions are here.
    held: RefCell<HeldPartitions>,
    /// Those of them that may have acquired records.
    locked: RefCell<BTreeSet<ShareKey>>,
    /// Share partitions that load in the background.
    loading: RefCell<BTreeSet<ShareKey>>,
    /// Records by what consumers said of them.
    acknowledged: Cell<[u64; ACKNOWLEDGEMENTS.len()]>,
}

/// Share partitions by partition, and then by group.
#[derive(Debug, Default)]
struct HeldPartitions(BTreeMap<(TopicId, PartitionIndex), ByGroup>);

type ByGroup = BTreeMap<Arc<str>, Rc<Held>>;

impl HeldPartitions {
    fn get(&self, key: &ShareKey) -> Option<&Rc<Held>> {
        self.0.get(&(key.topic, key.partition))?.get(&key.group)
    }

    fn insert(&mut self, key: ShareKey, held: Rc<Held>) {
        self.0.entry((key.topic, key.partition)).or_default().insert(key.group, held);
    }

    fn remove(&mut self, key: &ShareKey) -> Option<Rc<Held>> {
        self.0.get_mut(&(key.topic, key.partition))?.remove(&key.group)
    }
}

/// What consumers may say of a record, and Kafka's name for it in metrics.
const ACKNOWLEDGEMENTS: [(Acknowledge, &str); 4] = [
    (Acknowledge::Accept, "Accept"),
    (Acknowledge::Release, "Release"),
    (Acknowledge::Reject, "Reject"),
    (Acknowledge::Renew, "Renew"),
];

/// What a scrape sees of [`Shares`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShareView {
    /// Sessions.
    pub sessions: usize,
    /// Partitions in them.
    pub partitions: usize,
    acknowledged: [u64; ACKNOWLEDGEMENTS.len()],
}

impl ShareView {
    /// Records by what consumers said of them.
    pub(crate) fn acknowledged(&self) -> impl Iterator<Item = (&'static str, u64)> {
        ACKNOWLEDGEMENTS.iter().map(|(_, name)| *name).zip(self.acknowledged)
    }

    /// Adds those of another core.
    pub(crate) fn add(&mut self, other: &Self) {
        self.sessions += other.sessions;
        self.partitions += other.partitions;
        self.acknowledged.iter_mut().zip(other.acknowledged).for_each(|(all, one)| *all += one);
    }
}

impl Shares {
    /// What there is now.
    #[must_use]
    pub(crate) fn view(&self) -> ShareView {
        let sessions = self.sessions.borrow();
        ShareView {
            sessions: sessions.len(),
            partitions: sessions.partition_count(),
            acknowledged: self.acknowledged.get(),
        }
    }

    fn count(&self, batches: &[AckBatch]) {
        let mut counts = self.acknowledged.get();
        for batch in batches {
            // One type stands for all.
            let each = if batch.types.len() == 1 { batch.last - batch.first + 1 } else { 1 };
            for told in &batch.types {
                let at = ACKNOWLEDGEMENTS.iter().position(|(kind, _)| kind == told);
                if let Some(count) = at.and_then(|at| counts.get_mut(at)) {
                    *count += u64::try_from(each).unwrap_or(0);
                }
            }
        }
        self.acknowledged.set(counts);
    }

    /// Takes back records that consumers have had for too long.
    pub(crate) fn tick(&self, core: &Rc<Core>) {
        let now = core.now();
        if !core.alarms.take_due(Alarm::ShareLocks, now) {
            return;
        }
        for key in self.locked.take() {
            let Some(held) = self.held.borrow().get(&key).cloned() else { continue };
            let limits = held.limits(core);
            let expired = held.machine.borrow_mut().expire(now, &limits);
            if expired {
                held.is_doubtful.set(true);
                held.write(core);
                wake(core, &held.key);
            }
            if let Some(deadline) = held.machine.borrow().next_deadline() {
                self.expire_locks_at(core, key, deadline);
            }
        }
    }

    fn expire_locks_at(&self, core: &Core, key: ShareKey, deadline: Instant) {
        self.locked.borrow_mut().insert(key);
        core.alarms.set(Alarm::ShareLocks, Some(deadline));
    }

    /// A partition is led here no longer: its state is loaded anew where it is led.
    pub(crate) fn partition_lost(&self, partition: &Partition) {
        let lost = self.held.borrow_mut().0.remove(&(partition.topic.id, partition.index));
        lost.iter()
            .flat_map(ByGroup::values)
            .for_each(|it| it.fail(ErrorCode::NotLeaderOrFollower));
    }

    /// The state of a share partition was changed by others, or is gone.
    pub(crate) fn forget(&self, key: &ShareKey) {
        if let Some(held) = self.held.borrow_mut().remove(key) {
            held.fail(ErrorCode::FencedStateEpoch);
        }
    }
}

/// Drops a share partition whose state was reset or deleted, and makes its sessions load it again.
pub(crate) fn reset(core: &Core, key: &ShareKey) {
    core.shares.forget(key);
    wake(core, key);
}

/// Tells consumers that wait for records of a partition that there may be some for them.
fn wake(core: &Core, key: &ShareKey) {
    let Some(topic) = core.partitions.topic_by_id(key.topic) else { return };
    if let Place::Online(partition) = topic.place(key.partition) {
        partition.replica.borrow_mut().watchers().wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_counted_by_what_is_said_of_them() {
        let shares = Shares::default();
        let whole = AckBatch { first: 3, last: 7, types: vec![Acknowledge::Accept] };
        let types = vec![Acknowledge::Gap, Acknowledge::Reject, Acknowledge::Release];
        shares.count(&[whole, AckBatch { first: 8, last: 10, types }]);
        let mut all = shares.view();
        all.add(&shares.view());
        let counts: Vec<_> = all.acknowledged().collect();
        assert_eq!(counts, [("Accept", 10), ("Release", 2), ("Reject", 2), ("Renew", 0)]);
    }
}
