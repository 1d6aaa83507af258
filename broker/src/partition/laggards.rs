//! The followers that a core's leaders do without (docs/self-healing.md): it collects the evidence
//! of each partition, and gives each the verdicts.

mod silence;

use std::cell::{Cell, RefCell};

use protocol_compat::ids::BrokerId;
use storage::mutation::Safeguard;

use self::silence::Silences;
use super::Partition;
use crate::core::Core;
use crate::health::laggards::Samples;
use crate::replica::Replica;
use crate::replica::isr::Isr;
use crate::replica::laggard::Exclusion;

/// A smaller part of a copy does not delay the other partitions of its response.
const COPY_BYTES_MIN: u32 = 64 << 10;

/// The state of one core.
#[derive(Debug, Default)]
pub(crate) struct Laggards {
    silences: RefCell<Silences>,
    /// The evidence since the last step.
    samples: RefCell<Samples>,
    /// The slow follower that the partitions know of.
    slow: Cell<Option<BrokerId>>,
    /// A verdict has ended since the last step.
    has_news: Cell<bool>,
}

impl Laggards {
    /// A follower has sent a Fetch request for a partition of this core.
    #[inline]
    pub(crate) fn fetched(&self, core: &Core, id: BrokerId) {
        if self.silences.borrow_mut().heard(id) {
            core.shared.laggards.set_silent(core.id, id, false);
            self.has_news.set(true);
        }
    }

    /// A follower is about to get so many bytes of a partition.
    #[inline]
    pub(crate) fn sent(&self, core: &Core, isr: &Isr, id: BrokerId, bytes: u32) {
        self.silences.borrow_mut().sent(id, bytes, core.now());
        if bytes >= COPY_BYTES_MIN && isr.is_copying(id) {
            self.samples.borrow_mut().add_copy(id);
        }
    }

    /// Call when a replica of a partition with followers has advanced, if this broker leads it.
    #[inline]
    pub(super) fn observe<T>(&self, core: &Core, partition: &Partition, replica: &mut Replica<T>) {
        for (id, timing) in replica.observe_delays(core.now()).into_iter().flatten() {
            self.samples.borrow_mut().add(id, timing);
        }
        let Some(isr) = replica.isr() else { return };
        let mut silences = self.silences.borrow_mut();
        let holder = isr.holder().filter(|id| isr.has_follower(*id));
        holder.into_iter().for_each(|id| silences.holds(id));
        let silent = holder.filter(|id| silences.is_silent(*id));
        let slow = self.slow.get().filter(|id| isr.has_follower(*id));
        if isr.exclusion() != silent.or(slow) {
            replica.exclude(silent.or(slow).and_then(|it| exclusion(core, partition, it)));
        }
    }

    /// Call every [`storage::journal::STEP`]. Returns whether the verdicts have changed.
    pub(crate) fn step(&self, core: &Core) -> bool {
        let shared = &core.shared.laggards;
        shared.note(self.samples.take(), core.now());
        let slow = shared.slow().filter(|id| *id != core.shared.node_id());
        let mut has_news = self.has_news.take() | (self.slow.replace(slow) != slow);
        let is_enabled = shared.is_enabled() && !Safeguard::SilentFollowers.is_disabled();
        let is_in_service =
            |id| is_enabled && core.image().broker(id).is_some_and(|it| it.is_active());
        let is_missed = |id, or_outside: bool| {
            let misses = |isr: &Isr| {
                isr.holder() == Some(id)
                    || or_outside && isr.has_follower(id) && !isr.members().contains(&id)
            };
            core.partitions.all().iter().any(|it| it.replica.borrow().isr().is_some_and(misses))
        };
        let changes = self.silences.borrow_mut().step(is_in_service, is_missed);
        for (id, is_silent) in changes {
            shared.set_silent(core.id, id, is_silent);
            has_news = true;
        }
        has_news
    }
}

#[cold]
fn exclusion(core: &Core, partition: &Partition, id: BrokerId) -> Option<Exclusion> {
    let image = core.image();
    let state = image.topics().partition(partition.topic.id, partition.index)?;
    // A reassignment must be able to end.
    if state.is_awaited_by_reassignment(id) {
        return None;
    }
    let replicas = (core.shared.node_id(), &state.replicas[..]);
    let is_unreachable = core.shared.laggards.is_unreachable(id);
    let minimum = (partition.min_isr(), partition.topic.min_racks(&image, state));
    Some(Exclusion::new(&image, replicas, id, minimum, is_unreachable))
}

/// Makes the next progress of a leader derive its exclusion from the current metadata.
pub(crate) fn forget_exclusion(partition: &Partition) {
    partition.replica.borrow_mut().exclude(None);
}
