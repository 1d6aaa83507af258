//! The partitions of a share session that the next request visits. The others have a watch, as in
//! `fetch::incremental`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A visit also finds offsets that were reset through another broker, which fires no watch.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// The connection and the ACL version for which a session's partitions were authorized.
pub(crate) type Access = (u64, Option<[u64; 2]>);

/// Marks by position in the session. Each has a number, so that a visit clears no later mark.
#[derive(Debug, Default)]
pub(super) struct Marks {
    numbers: BTreeMap<usize, u64>,
    last: u64,
    refreshed: Option<(Access, Instant)>,
}

impl Marks {
    pub(super) fn set(&mut self, position: usize) {
        self.last += 1;
        self.numbers.insert(position, self.last);
    }

    /// Marks all `count` partitions if the access has changed or the interval has passed.
    pub(super) fn refresh(&mut self, count: usize, access: Access, now: Instant) {
        if self.refreshed.is_none_or(|(it, then)| it != access || now >= then + REFRESH_INTERVAL) {
            self.refreshed = Some((access, now));
            (0..count).for_each(|position| self.set(position));
        }
    }

    /// The positions and numbers of the marks after number `seen`, starting at position `first`.
    pub(super) fn after(&self, seen: u64, first: usize) -> impl Iterator<Item = (usize, u64)> {
        let rotated = self.numbers.range(first..).chain(self.numbers.range(..first));
        rotated.map(|(at, number)| (*at, *number)).filter(move |(_, number)| *number > seen)
    }

    pub(super) fn clear(&mut self, position: usize, number: u64) {
        if self.numbers.get(&position) == Some(&number) {
            self.numbers.remove(&position);
        }
    }

    /// The last of `count + 1` partitions has taken the place of a removed one.
    pub(super) fn swapped(&mut self, position: usize, count: usize) {
        self.set(position);
        self.numbers.remove(&count);
    }
}
