//! Member ids that were given out and have not joined yet (KIP-394).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

/// The ids, and until when each may be used.
#[derive(Clone, Debug, Default)]
pub struct Invited {
    until: BTreeMap<Arc<str>, Instant>,
    order: BTreeSet<(Instant, Arc<str>)>,
}

impl Invited {
    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.until.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.until.is_empty()
    }

    /// Whether an id was given out.
    #[must_use]
    pub fn contains(&self, id: &str) -> bool {
        self.until.contains_key(id)
    }

    /// Gives out a new id.
    pub fn insert(&mut self, id: Arc<str>, until: Instant) {
        self.order.insert((until, Arc::clone(&id)));
        self.until.insert(id, until);
    }

    /// An id is used, or will not be; whether it was given out.
    pub fn remove(&mut self, id: &str) -> bool {
        let Some((id, until)) = self.until.remove_entry(id) else { return false };
        self.order.remove(&(until, id));
        true
    }

    /// When the first is out of time.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.order.first().map(|(until, _)| *until)
    }

    /// Forgets those that are out of time; how many they were.
    pub fn expire(&mut self, now: Instant) -> usize {
        let mut count = 0;
        while self.next_deadline().is_some_and(|until| until <= now)
            && let Some((_, id)) = self.order.pop_first()
        {
            self.until.remove(&id);
            count += 1;
        }
        count
    }
}
