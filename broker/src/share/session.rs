//! Share sessions: which partitions a consumer reads. Each request names only what has changed.
//!
//! A session belongs to the connection that began it, and ends with it: then all that the consumer has is given to others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use indexmap::IndexSet;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::marks::{Access, Marks};
use super::queue::Ticket;
use crate::runtime::budget::{Budget, Charge, Kind};

/// A consumer of a group.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Reader {
    /// The group.
    pub group: Arc<str>,
    /// The member.
    pub member: Arc<str>,
}

/// Partitions in the order in which they were added. The last takes the place of a removed one.
pub(crate) type Places = IndexSet<(TopicId, PartitionIndex)>;

/// A partition that a request must visit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Marked {
    pub(crate) place: (TopicId, PartitionIndex),
    /// The position in the session, which the partition's watch reports.
    pub(super) position: usize,
    pub(super) number: u64,
}

/// Partitions that have left a session, but still have the watches of its poll.
#[derive(Debug)]
pub(super) struct Dropped {
    pub(super) poll: u64,
    pub(super) places: Places,
    pub(super) is_closed: bool,
}

/// A session that has ended, whose records are to be released.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) places: Places,
    pub(crate) started: Instant,
}

#[derive(Debug)]
pub(super) struct Session {
    /// Of the next request.
    epoch: i32,
    connection: u64,
    /// Orders the sessions of a member that has reconnected to another core.
    pub(super) started: Instant,
    places: Places,
    /// Partitions that were added, or have failed, since a response last listed them as healthy.
    unreported: Places,
    /// Where the next fetch begins, so that no partition starves.
    turn: usize,
    marks: Marks,
    /// The number of the poll that the session's watches report to.
    pub(super) poll: Option<u64>,
    pub(super) ticket: Arc<Ticket>,
}

impl Session {
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    /// The watch of a removed partition may still fire, which costs at most one visit.
    pub(super) fn mark(&mut self, positions: Vec<u32>) {
        let known =
            positions.into_iter().map(|at| at as usize).filter(|at| *at < self.places.len());
        known.for_each(|position| self.marks.set(position));
    }

    /// The partitions that were marked after the mark with the number `seen`.
    pub(super) fn marked_after(&self, seen: u64) -> Vec<Marked> {
        let marked = |(position, number)| Marked { place: self.places[position], position, number };
        self.marks.after(seen, self.turn).map(marked).collect()
    }

    /// The partitions of a new request. Each request begins with another one.
    pub(super) fn begin_visits(&mut self, access: Access, now: Instant) -> Vec<Marked> {
        self.marks.refresh(self.places.len(), access, now);
        let marked = self.marked_after(0);
        self.turn = marked.first().map_or(0, |first| first.position + 1);
        marked
    }

    /// Lets a partition wait for its watch, unless it has been marked again.
    pub(super) fn set_at_rest(&mut self, marked: Marked) {
        self.marks.clear(marked.position, marked.number);
    }
}

/// The sessions of one core.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    sessions: HashMap<Reader, Session>,
    partition_count: usize,
    charge: Option<Charge>,
    /// The partitions that fit the memory budget.
    affordable: Option<usize>,
    dropped: Vec<Dropped>,
}

/// Partitions in all sessions of a core.
const PLACES_MAX: usize = 500_000;

/// The memory of a partition in a session, with its mark and its watch.
const PLACE_BYTES: usize = 256;
/// The epoch that begins a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// The epoch that ends it.
pub(crate) const FINAL_EPOCH: i32 = -1;

impl Sessions {
    /// How many there are.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Partitions in all of them.
    #[must_use]
    pub(crate) fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// Whether there is none.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Begins a session; one that was there has ended.
    ///
    /// # Errors
    /// There are `max` already.
    pub(crate) fn begin(
        &mut self,
        reader: &Reader,
        connection: u64,
        max: usize,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        if !self.sessions.contains_key(reader) && self.sessions.len() >= max {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        let session = Session {
            epoch: 1,
            connection,
            started: now,
            places: Places::new(),
            unreported: Places::new(),
            turn: 0,
            marks: Marks::default(),
            poll: None,
            ticket: Arc::default(),
        };
        self.remove(reader);
        self.sessions.insert(reader.clone(), session);
        Ok(())
    }

    /// Only the connection that began a session may use it.
    fn owned(&mut self, reader: &Reader, connection: u64) -> Result<&mut Session, ErrorCode> {
        let session = self.get(reader).filter(|session| session.connection == connection);
        session.ok_or(ErrorCode::ShareSessionNotFound)
    }

    /// Goes on with a session.
    ///
    /// # Errors
    /// The connection has none, or it is at another epoch.
    pub(crate) fn go_on(
        &mut self,
        reader: &Reader,
        connection: u64,
        epoch: i32,
    ) -> Result<(), ErrorCode> {
        let session = self.owned(reader, connection)?;
        if epoch != session.epoch {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        session.epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
        Ok(())
    }

    /// Changes what a session reads, and gives all of it, each time beginning with another.
    ///
    /// # Errors
    /// There is no such session, or all of them read more than they may.
    #[cfg(test)]
    pub(crate) fn plan(
        &mut self,
        reader: &Reader,
        added: impl Iterator<Item = (TopicId, PartitionIndex)>,
        forgotten: impl Iterator<Item = (TopicId, PartitionIndex)>,
    ) -> Result<Places, ErrorCode> {
        self.update(reader, added, forgotten)?;
        let session = self.get(reader).ok_or(ErrorCode::ShareSessionNotFound)?;
        let count = session.places.len().max(1);
        let turn = session.turn % count;
        session.turn = turn + 1;
        let (front, back) = (session.places.iter().take(turn), session.places.iter().skip(turn));
        Ok(back.chain(front).copied().collect())
    }

    /// Adds and removes partitions.
    pub(crate) fn update(
        &mut self,
        reader: &Reader,
        added: impl Iterator<Item = (TopicId, PartitionIndex)>,
        forgotten: impl Iterator<Item = (TopicId, PartitionIndex)>,
    ) -> Result<(), ErrorCode> {
        let session = self.sessions.get_mut(reader).ok_or(ErrorCode::ShareSessionNotFound)?;
        for place in added {
            let max = self.affordable.unwrap_or(PLACES_MAX).min(PLACES_MAX);
            if self.partition_count >= max && !session.places.contains(&place) {
                return Err(ErrorCode::ShareSessionLimitReached);
            }
            if let (position, true) = session.places.insert_full(place) {
                session.unreported.insert(place);
                session.marks.set(position);
                self.partition_count += 1;
            }
        }
        let mut places = Places::new();
        for place in forgotten {
            let Some((position, _)) = session.places.swap_remove_full(&place) else { continue };
            session.unreported.swap_remove(&place);
            session.marks.swapped(position, session.places.len());
            self.partition_count -= 1;
            places.insert(place);
        }
        if let Some(poll) = session.poll.filter(|_| !places.is_empty()) {
            self.dropped.push(Dropped { poll, places, is_closed: false });
        }
        Ok(())
    }

    /// Charges the sessions to the memory budget. A quarter of the share is left to followers.
    pub(super) fn account(&mut self, memory: &Arc<Budget>) {
        let charge = self.charge.get_or_insert_with(|| memory.force(Kind::Session, 0));
        charge.resize(self.partition_count * PLACE_BYTES);
        let room = (memory.limit(Kind::Session) / 4 * 3).saturating_sub(memory.used(Kind::Session));
        self.affordable = Some(self.partition_count + room / PLACE_BYTES);
    }

    pub(super) fn get(&mut self, reader: &Reader) -> Option<&mut Session> {
        self.sessions.get_mut(reader)
    }

    pub(super) fn take_dropped(&mut self) -> Vec<Dropped> {
        std::mem::take(&mut self.dropped)
    }

    /// Records a partition's outcome, and returns whether the response must list the partition
    /// even without records.
    pub(crate) fn report(
        &mut self,
        reader: &Reader,
        place: (TopicId, PartitionIndex),
        has_failed: bool,
    ) -> bool {
        let Some(session) = self.sessions.get_mut(reader) else { return true };
        if has_failed {
            session.unreported.insert(place);
        }
        has_failed || session.unreported.swap_remove(&place)
    }

    /// Ends a session at its member's request.
    ///
    /// # Errors
    /// The connection has none.
    pub(crate) fn end(&mut self, reader: &Reader, connection: u64) -> Result<Ended, ErrorCode> {
        self.owned(reader, connection)?;
        self.remove(reader).ok_or(ErrorCode::ShareSessionNotFound)
    }

    fn remove(&mut self, reader: &Reader) -> Option<Ended> {
        let session = self.sessions.remove(reader)?;
        self.partition_count -= session.places.len();
        if let Some(poll) = session.poll {
            self.dropped.push(Dropped { poll, places: session.places.clone(), is_closed: true });
        }
        Some(Ended { places: session.places, started: session.started })
    }

    /// Ends those of a connection.
    pub(crate) fn connection_ended(&mut self, connection: u64) -> Vec<(Reader, Ended)> {
        if self.sessions.is_empty() {
            return Vec::new();
        }
        let ended: Vec<_> = self
            .sessions
            .iter()
            .filter(|(_, session)| session.connection == connection)
            .map(|(reader, _)| reader.clone())
            .collect();
        ended
            .into_iter()
            .filter_map(|reader| self.remove(&reader).map(|ended| (reader, ended)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Uuid;

    use super::*;
    use crate::runtime::clock::monotonic;

    fn place(partition: i32) -> (TopicId, PartitionIndex) {
        (TopicId(Uuid::from_u128(1)), PartitionIndex(partition))
    }

    #[test]
    fn epochs_follow_each_other() {
        let mut sessions = Sessions::default();
        let reader = Reader { group: "g".into(), member: "m".into() };
        assert_eq!(sessions.go_on(&reader, 1, 1), Err(ErrorCode::ShareSessionNotFound));
        sessions.begin(&reader, 1, 1, monotonic()).expect("the first");
        assert_eq!(sessions.go_on(&reader, 1, 1), Ok(()));
        assert_eq!(sessions.go_on(&reader, 1, 1), Err(ErrorCode::InvalidShareSessionEpoch));
        assert_eq!(sessions.go_on(&reader, 1, 2), Ok(()));
        let other = Reader { group: "g".into(), member: "n".into() };
        assert_eq!(
            sessions.begin(&other, 1, 1, monotonic()),
            Err(ErrorCode::ShareSessionLimitReached)
        );
        sessions.begin(&reader, 2, 1, monotonic()).expect("in its own place");
        assert_eq!(sessions.go_on(&reader, 1, 1), Err(ErrorCode::ShareSessionNotFound));
        assert_eq!(sessions.end(&reader, 1).err(), Some(ErrorCode::ShareSessionNotFound));
        assert!(sessions.connection_ended(1).is_empty());
        assert_eq!(sessions.connection_ended(2).len(), 1);
        assert!(sessions.is_empty());
    }

    #[test]
    fn partitions_take_turns() {
        let mut sessions = Sessions::default();
        let reader = Reader { group: "g".into(), member: "m".into() };
        sessions.begin(&reader, 1, 9, monotonic()).expect("room");
        let mut first = |added: &[i32], gone: &[i32]| {
            let places = sessions
                .plan(&reader, added.iter().map(|p| place(*p)), gone.iter().map(|p| place(*p)))
                .expect("a session");
            (places.len(), places.first().map(|(_, p)| p.0))
        };
        assert_eq!(first(&[0, 1, 2], &[]), (3, Some(0)));
        assert_eq!(first(&[], &[]), (3, Some(1)));
        assert_eq!(first(&[2], &[]), (3, Some(2)));
        assert_eq!(first(&[], &[0, 1]), (1, Some(2)));
    }
}
