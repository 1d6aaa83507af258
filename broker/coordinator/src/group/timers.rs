//! What members of consumer, share and streams groups must do in time. Soft: a coordinator that takes over begins all of it anew.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::deadlines::Deadlines;
use super::timeline::Silence;

/// When a late member is reported again, if its removal has failed.
const RETRY: Duration = Duration::from_secs(1);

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
    /// A lower bound for the first deadline of each member. Heartbeats only make deadlines later.
    order: Deadlines,
}

impl Timers {
    fn note(&mut self, id: &str, deadline: Instant) {
        if let Some((id, _)) = self.members.get_key_value(id) {
            self.order.lower(id, deadline);
        }
    }

    /// A member is there: its session begins, if it has none.
    pub(super) fn begin(&mut self, id: &Arc<str>, session: Instant) {
        if !self.members.contains_key(id) {
            let timers = MemberTimers { session, revoke: None, join: None, sync: None };
            self.members.insert(Arc::clone(id), timers);
            self.note(id, session);
        }
    }

    /// A member has gone.
    pub(super) fn forget(&mut self, id: &str) {
        self.members.remove(id);
        self.order.remove(id);
    }

    /// A member was heard of.
    pub(super) fn touch(&mut self, id: &str, until: Instant) {
        if let Some(timers) = self.members.get_mut(id) {
            timers.session = until;
            self.note(id, until);
        }
    }

    /// A member has to give up what it is to lose, or has nothing to lose.
    pub(super) fn revoke(&mut self, id: &str, until: Option<Instant>) {
        let Some(timers) = self.members.get_mut(id) else { return };
        timers.revoke = until;
        if let Some(until) = until {
            self.note(id, until);
        }
    }

    /// A member of the classic protocol has to join again, from now on or from when it was told first.
    pub(super) fn await_join(&mut self, id: &str, until: Instant) {
        if let Some(timers) = self.members.get_mut(id) {
            let deadline = *timers.join.get_or_insert(until);
            self.note(id, deadline);
        }
    }

    /// A member of the classic protocol has joined and has to ask for its assignment.
    pub(super) fn await_sync(&mut self, id: &str, until: Instant) {
        if let Some(timers) = self.members.get_mut(id) {
            timers.join = None;
            timers.sync = Some(until);
            self.note(id, until);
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
        self.order.first()
    }

    /// The members that are out of time, and for what.
    pub(super) fn expired(&mut self, now: Instant) -> Vec<(Arc<str>, Silence)> {
        let late = self.order.take_due(now, |id| Some(self.members.get(id)?.first().0));
        late.iter().for_each(|id| self.order.insert(Arc::clone(id), now + RETRY));
        late.into_iter().map(|id| (Arc::clone(&id), self.members[&id].first().1)).collect()
    }
}
