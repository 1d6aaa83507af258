//! What members of consumer, share and streams groups must do in time. Soft: a coordinator that takes over begins all of it anew.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::timeline::Silence;

#[derive(Clone, Debug)]
struct MemberTimers {
    /// Until when it must be heard of.
    session: Instant,
    /// Until when it must have given up what it is to lose.
    revoke: Option<Instant>,
    /// Until when a member of the classic protocol must join again.
    join: Option<Instant>,
    /// Until when it must ask for its assignment.
    sync: Option<Instant>,
}

impl MemberTimers {
    /// What is due first, and when.
    fn first(&self) -> (Instant, Silence) {
        let others = [
            self.revoke.map(|at| (at, Silence::Revoke)),
            self.join.map(|at| (at, Silence::Join)),
            self.sync.map(|at| (at, Silence::Sync)),
        ];
        let session = (self.session, Silence::Session);
        others.into_iter().flatten().fold(session, |a, b| if b.0 < a.0 { b } else { a })
    }
}

/// The timers of a group's members.
#[derive(Clone, Debug, Default)]
pub(super) struct Timers {
    members: BTreeMap<Arc<str>, MemberTimers>,
    /// Nothing is due before. Heartbeats only make deadlines later, so it is looked at anew when it has come.
    next: Option<Instant>,
}

impl Timers {
    fn note(&mut self, deadline: Instant) {
        self.next = Some(self.next.map_or(deadline, |next| next.min(deadline)));
    }

    /// A member is there: its session begins, if it has none.
    pub(super) fn begin(&mut self, id: &Arc<str>, session: Instant) {
        if !self.members.contains_key(id) {
            let timers = MemberTimers { session, revoke: None, join: None, sync: None };
            self.members.insert(Arc::clone(id), timers);
            self.note(session);
        }
    }

    /// A member has gone.
    pub(super) fn forget(&mut self, id: &str) {
        self.members.remove(id);
    }

    /// A member was heard of.
    pub(super) fn touch(&mut self, id: &str, until: Instant) {
        if let Some(timers) = self.members.get_mut(id) {
            timers.session = until;
            self.note(until);
        }
    }

    /// A member has to give up what it is to lose, or has nothing to lose.
    pub(super) fn revoke(&mut self, id: &str, until: Option<Instant>) {
        let Some(timers) = self.members.get_mut(id) else { return };
        timers.revoke = until;
        if let Some(until) = until {
            self.note(until);
        }
    }

    /// A member of the classic protocol has to join again, from now on or from when it was told first.
    pub(super) fn await_join(&mut self, id: &str, until: Instant) {
        if let Some(timers) = self.members.get_mut(id) {
            let deadline = *timers.join.get_or_insert(until);
            self.note(deadline);
        }
    }

    /// A member of the classic protocol has joined and has to ask for its assignment.
    pub(super) fn await_sync(&mut self, id: &str, until: Instant) {
        if let Some(timers) = self.members.get_mut(id) {
            timers.join = None;
            timers.sync = Some(until);
            self.note(until);
        }
    }

    /// A member of the classic protocol has its assignment.
    pub(super) fn synced(&mut self, id: &str) {
        if let Some(timers) = self.members.get_mut(id) {
            timers.sync = None;
        }
    }

    /// When something may be due.
    #[must_use]
    pub(super) fn next(&self) -> Option<Instant> {
        self.next
    }

    /// The members that are out of time, and for what.
    pub(super) fn expired(&mut self, now: Instant) -> Vec<(Arc<str>, Silence)> {
        if self.next.is_none_or(|next| next > now) {
            return Vec::new();
        }
        let mut late = Vec::new();
        self.next = None;
        for (id, timers) in &self.members {
            let (at, silence) = timers.first();
            if at <= now {
                late.push((Arc::clone(id), silence));
            } else {
                self.next = Some(self.next.map_or(at, |next| next.min(at)));
            }
        }
        late
    }
}
