//! The followers that a core's leaders do without (docs/self-healing.md): it collects the evidence
//! of each partition, and gives each the verdicts.

mod silence;

use std::cell::RefCell;
use std::collections::BTreeSet;

use controller::facts::{Cause, Facts, Scope};
use controller::ranking::Ranking;
use protocol_compat::ids::BrokerId;
use storage::mutation::Safeguard;

use self::silence::{Outlook, Silences};
use super::Partition;
use crate::core::Core;
use crate::health::laggards::RENEWED_WITHIN;
use crate::health::laggards::slowness::Timing;
use crate::replica::Replica;
use crate::replica::isr::Isr;

/// A smaller part of a copy does not delay the other partitions of its follower.
const COPY_BYTES_MIN: u32 = 64 << 10;

/// The state of one core.
#[derive(Debug, Default)]
pub(crate) struct Laggards {
    silences: RefCell<Silences>,
    /// The evidence since the last step, and the followers that have got a part of a copy.
    samples: RefCell<Vec<(BrokerId, Timing)>>,
    copying: RefCell<BTreeSet<BrokerId>>,
    /// The table as of the last step. It is empty while no follower could be excluded.
    facts: RefCell<Facts>,
}

impl Laggards {
    /// A follower has sent a Fetch request for a partition of this core.
    #[inline]
    pub(crate) fn fetched(&self, id: BrokerId, is_copy: bool) {
        self.silences.borrow_mut().heard(id, is_copy);
    }

    /// A follower is about to get so many bytes of a partition.
    #[inline]
    pub(crate) fn sent(&self, core: &Core, isr: &Isr, id: BrokerId, bytes: u32) {
        self.silences.borrow_mut().sent(id, bytes, core.now());
        if bytes >= COPY_BYTES_MIN && isr.is_copying(id) {
            self.copying.borrow_mut().insert(id);
        }
    }

    /// Call when a replica of a partition with followers has advanced, if this broker leads it.
    #[inline]
    pub(super) fn observe<T>(&self, core: &Core, partition: &Partition, replica: &mut Replica<T>) {
        self.samples.borrow_mut().extend(replica.observe_delays(core.now()).into_iter().flatten());
        let Some(isr) = replica.isr() else { return };
        let mut silences = self.silences.borrow_mut();
        for id in isr.behind(replica.log().written()) {
            silences.lacks_records(id, isr.holder() == Some(id));
        }
        if !self.facts.borrow().0.is_empty() && isr.ranking.is_none() {
            replica.rank(ranking(core, partition, &self.facts.borrow()));
        }
    }

    /// Call every [`storage::journal::STEP`]. Returns whether the facts have changed.
    pub(crate) fn step(&self, core: &Core) -> bool {
        let (shared, image, me) = (&core.shared, core.image(), core.shared.node_id());
        let observe = |id, cause| {
            image.broker(id).is_some_and(|it| shared.peers().observe(it, cause, RENEWED_WITHIN))
        };
        self.copying.take().into_iter().for_each(|id| _ = observe(id, Cause::CatchingUp));
        shared.laggards.note(self.samples.take(), core.now());
        let mut facts = shared.peers().facts(&image, me);
        let is_enabled = shared.laggards.is_enabled();
        let acts = is_enabled && !Safeguard::SilentFollowers.is_disabled();
        let outlook = |id| match facts.0.contains(&(id, Cause::Unreachable, Scope::SeenBy(me))) {
            _ if !acts || !image.broker(id).is_some_and(|it| it.is_active()) => Outlook::Ignored,
            true => Outlook::Unreachable,
            false => Outlook::InService,
        };
        let is_missed = |id, holds: bool| {
            let misses = |replica: &Replica<_>| {
                let is_behind = |isr: &Isr| isr.behind(replica.log().written()).any(|it| it == id);
                replica.isr().is_some_and(|isr| match holds {
                    true => isr.holder() == Some(id),
                    false => is_behind(isr) || isr.has_follower(id) && !isr.members().contains(&id),
                })
            };
            core.partitions.all().iter().any(|it| misses(&it.replica.borrow()))
        };
        let mut silences = self.silences.borrow_mut();
        silences.step(outlook, is_missed);
        silences.doubted().for_each(|id| shared.peers().doubt(id));
        // Each core has its own connections, so only its own verdicts of silence count here.
        facts.0.retain(|it| ![Cause::Silent, Cause::CatchingUp, Cause::Missed].contains(&it.1));
        for id in silences.silent() {
            facts.0.push((id, Cause::Silent, Scope::SeenBy(me)));
            if observe(id, Cause::Silent) {
                tracing::warn!(broker = %id, "a follower holds the high watermark, and has stopped fetching: removing it where the ISR allows");
            }
        }
        let causes = [Cause::Full, Cause::Slow, Cause::Silent];
        let is_needed = is_enabled && facts.0.iter().any(|it| it.0 != me && causes.contains(&it.1));
        let facts = if is_needed { facts.with_metadata(&image) } else { Facts::default() };
        self.facts.replace(facts) != *self.facts.borrow()
    }
}

#[cold]
fn ranking(core: &Core, partition: &Partition, facts: &Facts) -> Option<Ranking> {
    let image = core.image();
    let state = image.topics().partition(partition.topic.id, partition.index)?;
    Some(Ranking::of(facts, state, partition.topic.minimum(&image, state)).with_racks(&image))
}
