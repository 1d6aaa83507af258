//! The next deadline of each group, or of each member of a group, ordered by time.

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

    /// Sets the deadline unless an earlier one is set.
    pub(super) fn lower(&mut self, id: &Arc<str>, deadline: Instant) {
        if self.by_group.get(id).is_none_or(|old| deadline < *old) {
            self.insert(Arc::clone(id), deadline);
        }
    }

    /// The first deadline, where the stored ones are only lower bounds of the `actual` ones. So a
    /// heartbeat, which postpones a deadline, need not reorder anything.
    pub(super) fn first_actual(
        &mut self,
        actual: impl Fn(&str) -> Option<Instant>,
    ) -> Option<(Instant, Arc<str>)> {
        loop {
            let (stored, id) = self.by_time.first().cloned()?;
            super::visits::count();
            match actual(&id) {
                Some(deadline) if deadline <= stored => return Some((deadline, id)),
                Some(deadline) => self.insert(id, deadline),
                None => self.remove(&id),
            }
        }
    }

    /// Removes and returns the ids whose `actual` deadlines have been reached.
    pub(super) fn take_due(
        &mut self,
        now: Instant,
        actual: impl Fn(&str) -> Option<Instant>,
    ) -> Vec<Arc<str>> {
        let mut due = Vec::new();
        while let Some((_, id)) = self.first_actual(&actual).filter(|(at, _)| *at <= now) {
            self.remove(&id);
            due.push(id);
        }
        due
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
