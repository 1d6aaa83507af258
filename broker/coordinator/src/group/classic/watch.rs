//! Finds a group's next deadline and its missing members without visiting every member.
//!
//! A rebalance has a request from each member, so anything that a request does for all members
//! makes the rebalance quadratic.

use std::sync::Arc;
use std::time::{Duration, Instant};

use indexmap::IndexMap;

use super::{ClassicGroup, Member};
use crate::group::deadlines::Deadlines;
use crate::group::visits;

#[derive(Clone, Debug, Default)]
pub(super) struct Watch {
    /// A lower bound for the end of each running session. `None` after a change of all members,
    /// until the next use.
    sessions: Option<Deadlines>,
    /// The index of the member that a rebalance was last found waiting for. Only a hint.
    awaited: usize,
}

impl Watch {
    /// Must follow a change that starts the sessions of many members.
    pub(super) fn reset(&mut self) {
        self.sessions = None;
    }

    /// Must follow a change that starts or shortens one member's session.
    pub(super) fn note(&mut self, id: &Arc<str>, deadline: Instant) {
        if let Some(sessions) = &mut self.sessions {
            sessions.lower(id, deadline);
        }
    }

    pub(super) fn forget(&mut self, id: &str) {
        if let Some(sessions) = &mut self.sessions {
            sessions.remove(id);
        }
    }

    fn sessions(&mut self, members: &IndexMap<Arc<str>, Member>) -> &mut Deadlines {
        self.sessions.get_or_insert_with(|| {
            let mut sessions = Deadlines::default();
            for (id, member) in members {
                if let Some(end) = member.session_end() {
                    sessions.insert(Arc::clone(id), end);
                }
            }
            sessions
        })
    }
}

impl ClassicGroup {
    /// As [`Self::next_deadline`], in amortized logarithmic time.
    pub(crate) fn watched_deadline(&mut self) -> Option<Instant> {
        let sessions = self.watch.sessions(&self.members);
        let session = sessions.first_actual(|id| self.members.get(id)?.session_end());
        session.map(|(end, _)| end).into_iter().chain(self.timers()).min()
    }

    /// The members whose sessions have expired, with their timeouts. The caller must remove them.
    pub(super) fn take_silent(&mut self, now: Instant) -> Vec<(Arc<str>, Duration)> {
        let sessions = self.watch.sessions(&self.members);
        let silent = sessions.take_due(now, |id| self.members.get(id)?.session_end());
        silent.into_iter().map(|id| (Arc::clone(&id), self.members[&id].session_timeout)).collect()
    }

    /// Whether every member has joined. The search goes on where the last one ended, so all searches of a
    /// rebalance together visit each member about twice.
    pub(super) fn awaits_nobody(&mut self) -> bool {
        if !self.invited.is_empty() {
            return false;
        }
        let (count, from) = (self.members.len(), self.watch.awaited.min(self.members.len()));
        let mut indexes = (from..count).chain(0..from).inspect(|_| visits::count());
        let awaited = indexes.find(|index| self.members[*index].joining.is_none());
        self.watch.awaited = awaited.unwrap_or(0);
        awaited.is_none()
    }

    /// Gives a member another id and state, in the same position. Returns the previous ones.
    pub(super) fn replace_member(
        &mut self,
        old: &str,
        new: Arc<str>,
        member: Member,
    ) -> Option<(Arc<str>, Member)> {
        let index = self.members.get_index_of(old)?;
        self.watch.forget(old);
        self.watch.note(&new, member.deadline);
        self.members.insert(new, member);
        self.members.swap_remove_index(index)
    }
}
