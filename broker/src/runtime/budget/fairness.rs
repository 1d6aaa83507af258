//! Decides which owners must give up memory although their connections make progress. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::ledger::Waiting;
use super::queue::Owner;

/// How long an owner waits before another owner's connections are closed for it.
const GRACE: Duration = Duration::from_secs(1);
/// The same for an owner's only connection.
const LAST_CONNECTION_GRACE: Duration = Duration::from_secs(3);
/// The same for a request that would itself exceed a fair part. Two of them would otherwise close
/// each other for ever. This is the time after which a default producer gives up on a record.
const OVERSIZED_GRACE: Duration = Duration::from_secs(120);

/// What the connections of one owner hold of one kind, and would release if they were closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Holding {
    pub(crate) bytes: usize,
    pub(crate) connections: usize,
}

impl std::ops::AddAssign for Holding {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.connections += other.connections;
    }
}

/// The owners that are served last, because they hold a fair part or more. One other owner is
/// always expected.
pub(super) fn sated(capacity: usize, holdings: &BTreeMap<Owner, Holding>) -> BTreeSet<Owner> {
    let fair = capacity / holdings.len().max(2);
    holdings.iter().filter(|(_, holding)| holding.bytes >= fair).map(|(owner, _)| *owner).collect()
}

/// For each owner above its fair part of `capacity`: the bytes to take from it, and the most
/// connections that may be closed for them.
pub(super) fn excess(
    capacity: usize,
    holdings: &BTreeMap<Owner, Holding>,
    waiters: &[Waiting],
    now: Instant,
) -> Vec<(Owner, Holding)> {
    let owners: BTreeSet<_> = holdings.keys().chain(waiters.iter().map(|it| &it.owner)).collect();
    let fair = capacity / owners.len().max(1);
    let waited = |it: &Waiting| now.saturating_duration_since(it.since);
    let is_starved = |it: &&Waiting| {
        let own = holdings.get(&it.owner).map_or(0, |own| own.bytes);
        waited(it) >= GRACE && own + it.bytes <= fair || waited(it) >= OVERSIZED_GRACE && own == 0
    };
    let starved = || waiters.iter().filter(is_starved);
    let wanted: usize = starved().map(|it| it.bytes).sum();
    let spared = usize::from(starved().all(|it| waited(it) < LAST_CONNECTION_GRACE));
    let surplus = holdings.iter().map(|(owner, holding)| {
        let bytes = holding.bytes.saturating_sub(fair).min(wanted);
        (*owner, Holding { bytes, connections: holding.connections.saturating_sub(spared) })
    });
    surplus.filter(|(_, it)| it.bytes > 0 && it.connections > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::monotonic;

    /// What owner `a` must give up of 100 bytes, while `waiter` waits for 10.
    fn taken(held: &[(&str, usize, usize)], waiter: &str, waited: Duration) -> Option<Holding> {
        let holding = |&(name, bytes, connections): &(&str, usize, usize)| {
            (Owner::principal(name), Holding { bytes, connections })
        };
        let waiting = Waiting { owner: Owner::principal(waiter), bytes: 10, since: monotonic() };
        let holdings = held.iter().map(holding).collect();
        let found = excess(100, &holdings, &[waiting], waiting.since + waited);
        assert!(found.iter().all(|(owner, _)| *owner == Owner::principal("a")));
        found.first().map(|(_, holding)| *holding)
    }

    #[test]
    fn an_owner_gives_up_only_its_excess_and_only_for_another_owner() {
        assert_eq!(taken(&[("a", 95, 5)], "b", GRACE), Some(Holding { bytes: 10, connections: 4 }));
        assert_eq!(taken(&[("a", 95, 5)], "b", GRACE / 2), None);
        assert_eq!(taken(&[("a", 95, 5)], "a", 99 * GRACE), None);
        assert_eq!(taken(&[("a", 50, 5), ("b", 45, 5)], "b", 99 * GRACE), None);
        assert_eq!(taken(&[("a", 60, 5), ("b", 50, 5)], "b", 99 * GRACE), None);
    }

    #[test]
    fn requests_above_a_fair_part_do_not_close_each_other() {
        let holdings = [(Owner::principal("a"), Holding { bytes: 70, connections: 1 })].into();
        let waiting = Waiting { owner: Owner::principal("b"), bytes: 70, since: monotonic() };
        let after = |waited| excess(100, &holdings, &[waiting], waiting.since + waited).len();
        assert_eq!([after(OVERSIZED_GRACE - GRACE), after(OVERSIZED_GRACE)], [0, 1]);
    }

    #[test]
    fn the_only_connection_of_an_owner_gets_more_time() {
        assert_eq!(taken(&[("a", 95, 1)], "b", LAST_CONNECTION_GRACE - GRACE), None);
        assert!(taken(&[("a", 95, 1)], "b", LAST_CONNECTION_GRACE).is_some());
    }
}
