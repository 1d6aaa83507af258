//! What is asked of a leader next (KIP-227): with a session only what it does not know yet.

use std::collections::BTreeSet;

use protocol_compat::hot::replication::Place;

/// Requests that may wait for answers: one, and one for what is followed since.
const PIPELINE: usize = 2;

/// What one request names.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Plan {
    /// The session; 0 for a new one.
    pub session_id: i32,
    /// Its epoch.
    pub session_epoch: i32,
    /// Partitions with another offset, or new ones.
    pub wanted: Vec<Place>,
    /// Partitions that are followed no longer.
    pub forgotten: Vec<Place>,
}

/// The partitions that follow one leader, and what its session knows of them.
#[derive(Debug, Default)]
pub(crate) struct Session {
    id: i32,
    epoch: i32,
    followed: BTreeSet<Place>,
    changed: BTreeSet<Place>,
    known: BTreeSet<Place>,
    forgotten: BTreeSet<Place>,
    /// Requests that have named all.
    full: usize,
}

impl Session {
    /// Follows a partition; whether that is news.
    pub(crate) fn add(&mut self, place: Place) -> bool {
        if self.forgotten.remove(&place) {
            self.known.insert(place);
        }
        self.changed.insert(place);
        self.followed.insert(place)
    }

    /// Follows it no longer.
    pub(crate) fn remove(&mut self, place: Place) {
        self.followed.remove(&place);
        self.changed.remove(&place);
        if self.known.remove(&place) {
            self.forgotten.insert(place);
        }
    }

    /// Its log ends elsewhere now.
    pub(crate) fn touch(&mut self, place: Place) {
        if self.followed.contains(&place) {
            self.changed.insert(place);
        }
    }

    /// The partitions that the next request lists. They include all that have just got records.
    pub(super) fn changed(&self) -> Vec<Place> {
        if self.id == 0 { &self.followed } else { &self.changed }.iter().copied().collect()
    }

    /// Whether nothing is followed.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.followed.is_empty()
    }

    /// Whether a request may leave while so many are not answered: only a session knows what those before have asked.
    #[must_use]
    pub(crate) fn may_ask(&self, under_way: usize) -> bool {
        under_way == 0 || self.id != 0 && under_way < PIPELINE
    }

    /// The next request.
    pub(crate) fn plan(&mut self) -> Plan {
        if self.id == 0 {
            self.known.clone_from(&self.followed);
            self.changed.clear();
            self.forgotten.clear();
            let mut wanted: Vec<_> = self.followed.iter().copied().collect();
            // The first have all of an answer where they are far behind: each has its turn.
            let first = self.full % wanted.len().max(1);
            wanted.rotate_left(first);
            self.full += 1;
            return Plan { wanted, ..Plan::default() };
        }
        let forgotten = std::mem::take(&mut self.forgotten).into_iter().collect();
        let wanted: Vec<_> = std::mem::take(&mut self.changed).into_iter().collect();
        self.known.extend(&wanted);
        let session_epoch = self.epoch;
        self.epoch = if self.epoch == i32::MAX { 1 } else { self.epoch + 1 };
        Plan { session_id: self.id, session_epoch, wanted, forgotten }
    }

    /// The leader has answered, from this session.
    pub(crate) fn answered(&mut self, session_id: i32) {
        if self.id != session_id {
            (self.id, self.epoch) = (session_id, 1);
        }
    }

    /// The leader knows nothing any more: all is named again.
    pub(crate) fn reset(&mut self) {
        self.id = 0;
        self.changed.clone_from(&self.followed);
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};

    use super::*;

    fn place(index: i32) -> Place {
        (TopicId(Uuid::from_u128(7)), PartitionIndex(index))
    }

    #[test]
    fn only_what_has_changed_is_named() {
        let mut session = Session::default();
        assert!(session.add(place(0)) && session.add(place(1)) && !session.add(place(0)));
        let full = Plan { wanted: vec![place(0), place(1)], ..Plan::default() };
        assert_eq!(session.plan(), full);
        session.answered(5);
        let plan = |session: &mut Session| {
            let Plan { session_id, session_epoch, wanted, forgotten } = session.plan();
            assert_eq!(session_id, 5);
            (session_epoch, wanted, forgotten)
        };
        assert_eq!(plan(&mut session), (1, vec![], vec![]));
        session.touch(place(1));
        session.add(place(2));
        assert_eq!(plan(&mut session), (2, vec![place(1), place(2)], vec![]));
        session.remove(place(1));
        session.touch(place(1));
        session.answered(5);
        assert_eq!(plan(&mut session), (3, vec![], vec![place(1)]));
        session.reset();
        assert_eq!(session.plan(), Plan { wanted: vec![place(2), place(0)], ..Plan::default() });
    }

    #[test]
    fn without_a_session_all_is_named_each_time() {
        let mut session = Session::default();
        session.add(place(0));
        for _ in 0..2 {
            assert_eq!(session.plan().wanted, [place(0)]);
            session.answered(0);
        }
    }
}
