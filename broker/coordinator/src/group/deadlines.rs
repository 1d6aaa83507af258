//! The next deadline of each group, ordered by time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

#[derive(Clone, Debug, Default)]
pub(super) struct Deadlines {
    by_group: BTreeMap<Arc<str>, Instant>,
    by_time: BTreeSet<(Instant, Arc<str>)>,
}

impl Deadlines {
    /// Replaces the group's deadline.
    pub(super) fn insert(&mut self, group: Arc<str>, deadline: Instant) {
        match self.by_group.insert(Arc::clone(&group), deadline) {
            Some(old) if old == deadline => return,
            Some(old) => _ = self.by_time.remove(&(old, Arc::clone(&group))),
            None => {}
        }
        self.by_time.insert((deadline, group));
    }

    pub(super) fn remove(&mut self, group: &str) {
        if let Some((group, deadline)) = self.by_group.remove_entry(group) {
            self.by_time.remove(&(deadline, group));
        }
    }

    pub(super) fn first(&self) -> Option<Instant> {
        self.by_time.first().map(|(deadline, _)| *deadline)
    }

    /// The groups whose deadlines have been reached.
    pub(super) fn due(&self, now: Instant) -> Vec<Arc<str>> {
        let due = self.by_time.iter().take_while(|(deadline, _)| *deadline <= now);
        due.map(|(_, group)| Arc::clone(group)).collect()
    }
}
