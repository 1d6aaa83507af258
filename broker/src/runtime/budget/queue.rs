//! The order in which waiting charges are served. No IO.
//!
//! The queue divides the granted bytes equally between owners, and an owner's part equally between
//! its waiters. A small charge therefore overtakes a large one, but only a bounded number of times.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;

/// The unit of fairness: a principal, or an address where there is no login.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Owner(u64);

impl Owner {
    /// The work of the node itself.
    pub(crate) const NODE: Self = Self(0);

    pub(crate) fn principal(name: &str) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::default().hash_one(name))
    }

    pub(crate) fn address(address: IpAddr) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::default().hash_one(address.to_canonical()))
    }
}

/// The virtual time at which a waiter is due, and its arrival number.
type Position = (u64, u64);

/// Identifies a waiter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket(Owner, Position);

/// The waiters of one owner.
#[derive(Debug)]
struct Line<T> {
    /// The queue's virtual time when the owner came, plus the bytes that it has got since.
    served: u64,
    /// The bytes that one of its waiters would have got if it had always waited.
    virtual_time: u64,
    waiters: BTreeMap<Position, (usize, T)>,
}

impl<T> Line<T> {
    fn due(&self) -> Option<u64> {
        self.waiters.first_key_value().map(|(_, (bytes, _))| self.served + *bytes as u64)
    }
}

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    lines: BTreeMap<Owner, Line<T>>,
    turns: BTreeSet<(u64, Owner)>,
    /// These owners are served only while no other one waits.
    pub(super) sated: BTreeSet<Owner>,
    /// The bytes that an owner would have got if it had always waited.
    virtual_time: u64,
    arrivals: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        let (lines, turns, sated) = Default::default();
        Self { lines, turns, sated, virtual_time: 0, arrivals: 0 }
    }
}

impl<T> FairQueue<T> {
    /// Changes an owner's line, and moves the owner to its new turn.
    fn edit<R>(&mut self, owner: Owner, change: impl FnOnce(&mut Line<T>) -> R) -> R {
        let new = Line { served: self.virtual_time, virtual_time: 0, waiters: BTreeMap::new() };
        let line = self.lines.entry(owner).or_insert(new);
        if let Some(due) = line.due() {
            self.turns.remove(&(due, owner));
        }
        let result = change(line);
        match line.due() {
            Some(due) => drop(self.turns.insert((due, owner))),
            None => drop(self.lines.remove(&owner)),
        }
        result
    }

    pub(super) fn push(&mut self, owner: Owner, bytes: usize, waiter: T) -> Ticket {
        self.arrivals += 1;
        let arrival = self.arrivals;
        self.edit(owner, |line| {
            let position = (line.virtual_time + bytes as u64, arrival);
            line.waiters.insert(position, (bytes, waiter));
            Ticket(owner, position)
        })
    }

    pub(super) fn remove(&mut self, Ticket(owner, position): Ticket) -> Option<T> {
        self.edit(owner, |line| line.waiters.remove(&position)).map(|(_, waiter)| waiter)
    }

    /// Takes the next waiter if `fits` accepts its size, given whether its owner is sated.
    pub(super) fn pop_if(&mut self, fits: impl FnOnce(usize, bool) -> bool) -> Option<(usize, T)> {
        let other = self.turns.iter().find(|(_, owner)| !self.sated.contains(owner));
        let &(_, owner) = other.or_else(|| self.turns.first())?;
        let &(bytes, _) = self.lines.get(&owner)?.waiters.first_key_value()?.1;
        if !fits(bytes, other.is_none()) {
            return None;
        }
        self.virtual_time += bytes.div_ceil(self.lines.len()) as u64;
        self.edit(owner, |line| {
            line.served += bytes as u64;
            line.virtual_time += bytes.div_ceil(line.waiters.len()) as u64;
            line.waiters.pop_first().map(|(_, first)| first)
        })
    }

    /// The first waiter of each owner, with its size.
    pub(super) fn fronts(&self) -> impl Iterator<Item = (Owner, usize, &T)> {
        self.lines.iter().filter_map(|(owner, line)| {
            line.waiters.first_key_value().map(|(_, (bytes, waiter))| (*owner, *bytes, waiter))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_get_equal_bytes_whatever_their_number_of_waiters() {
        let mut queue = FairQueue::default();
        for _ in 0..100 {
            queue.push(Owner(1), 1_000, 'a');
        }
        for _ in 0..6 {
            queue.push(Owner(2), 500, 'b');
        }
        let order: String = (0..9).filter_map(|_| Some(queue.pop_if(|_, _| true)?.1)).collect();
        assert_eq!(order, "babbabbab");
    }

    #[test]
    fn a_sated_owner_blocks_nobody() {
        let mut queue = FairQueue::default();
        queue.push(Owner(1), 10, 'a');
        queue.push(Owner(2), 500, 'b');
        queue.sated.insert(Owner(1));
        assert_eq!(queue.pop_if(|_, is_sated| !is_sated), Some((500, 'b')));
        assert_eq!(queue.pop_if(|_, is_sated| is_sated), Some((10, 'a')));
    }

    #[test]
    fn a_removed_waiter_leaves_nothing_behind() {
        let mut queue = FairQueue::default();
        let ticket = queue.push(Owner(1), 10, ());
        assert_eq!(queue.pop_if(|bytes, _| bytes < 10), None);
        assert_eq!((queue.remove(ticket), queue.remove(ticket)), (Some(()), None));
        assert!(queue.lines.is_empty() && queue.turns.is_empty());
    }
}
