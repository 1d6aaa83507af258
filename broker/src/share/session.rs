//! Share sessions: which partitions a consumer reads. Each request names only what has changed.
//!
//! A session belongs to the connection that began it, and ends with it: then all that the consumer has is given to others.

use std::collections::HashMap;
use std::sync::Arc;

use indexmap::IndexSet;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

/// A consumer of a group.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Reader {
    /// The group.
    pub group: Arc<str>,
    /// The member.
    pub member: Arc<str>,
}

/// Partitions, in the order in which they were named.
pub type Places = IndexSet<(TopicId, PartitionIndex)>;

#[derive(Debug)]
struct Session {
    /// Of the next request.
    epoch: i32,
    connection: u64,
    places: Places,
    /// Partitions that were added, or have failed, since a response last listed them as healthy.
    unreported: Places,
    /// Where the next fetch begins, so that no partition starves.
    turn: usize,
}

/// The sessions of one core.
#[derive(Debug, Default)]
pub struct Sessions {
    sessions: HashMap<Reader, Session>,
}

/// Partitions in all sessions of a core.
const PLACES_MAX: usize = 500_000;

/// The epoch that begins a session.
pub const INITIAL_EPOCH: i32 = 0;
/// The epoch that ends it.
pub const FINAL_EPOCH: i32 = -1;

impl Sessions {
    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Partitions in all of them.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.sessions.values().map(|session| session.places.len()).sum()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Begins a session; one that was there has ended.
    ///
    /// # Errors
    /// There are `max` already.
    pub fn begin(&mut self, reader: &Reader, connection: u64, max: usize) -> Result<(), ErrorCode> {
        if !self.sessions.contains_key(reader) && self.sessions.len() >= max {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        let session = Session {
            epoch: 1,
            connection,
            places: Places::new(),
            unreported: Places::new(),
            turn: 0,
        };
        self.sessions.insert(reader.clone(), session);
        Ok(())
    }

    /// Goes on with a session.
    ///
    /// # Errors
    /// There is none, or it is at another epoch.
    pub fn go_on(&mut self, reader: &Reader, epoch: i32) -> Result<(), ErrorCode> {
        let session = self.sessions.get_mut(reader).ok_or(ErrorCode::ShareSessionNotFound)?;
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
    pub fn plan(
        &mut self,
        reader: &Reader,
        added: impl Iterator<Item = (TopicId, PartitionIndex)>,
        forgotten: impl Iterator<Item = (TopicId, PartitionIndex)>,
    ) -> Result<Places, ErrorCode> {
        let mut all: usize = self.sessions.values().map(|session| session.places.len()).sum();
        let session = self.sessions.get_mut(reader).ok_or(ErrorCode::ShareSessionNotFound)?;
        for place in added {
            if all >= PLACES_MAX {
                return Err(ErrorCode::ShareSessionLimitReached);
            }
            if session.places.insert(place) {
                session.unreported.insert(place);
                all += 1;
            }
        }
        for place in forgotten {
            session.places.shift_remove(&place);
            session.unreported.swap_remove(&place);
        }
        let count = session.places.len().max(1);
        let turn = session.turn % count;
        session.turn = turn + 1;
        let (front, back) = (session.places.iter().take(turn), session.places.iter().skip(turn));
        Ok(back.chain(front).copied().collect())
    }

    /// Removes the partitions that `keep` rejects from a session.
    pub(crate) fn retain(
        &mut self,
        reader: &Reader,
        keep: impl Fn(&(TopicId, PartitionIndex)) -> bool,
    ) {
        if let Some(session) = self.sessions.get_mut(reader) {
            session.places.retain(&keep);
            session.unreported.retain(&keep);
        }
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

    /// Ends a session; gives what it read.
    ///
    /// # Errors
    /// There is none.
    pub fn end(&mut self, reader: &Reader) -> Result<Places, ErrorCode> {
        let session = self.sessions.remove(reader).ok_or(ErrorCode::ShareSessionNotFound)?;
        Ok(session.places)
    }

    /// Ends those of a connection.
    pub fn connection_ended(&mut self, connection: u64) -> Vec<(Reader, Places)> {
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
            .filter_map(|reader| self.end(&reader).ok().map(|places| (reader, places)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Uuid;

    use super::*;

    fn place(partition: i32) -> (TopicId, PartitionIndex) {
        (TopicId(Uuid::from_u128(1)), PartitionIndex(partition))
    }

    #[test]
    fn epochs_follow_each_other() {
        let mut sessions = Sessions::default();
        let reader = Reader { group: "g".into(), member: "m".into() };
        assert_eq!(sessions.go_on(&reader, 1), Err(ErrorCode::ShareSessionNotFound));
        sessions.begin(&reader, 1, 1).expect("the first");
        assert_eq!(sessions.go_on(&reader, 1), Ok(()));
        assert_eq!(sessions.go_on(&reader, 1), Err(ErrorCode::InvalidShareSessionEpoch));
        assert_eq!(sessions.go_on(&reader, 2), Ok(()));
        let other = Reader { group: "g".into(), member: "n".into() };
        assert_eq!(sessions.begin(&other, 1, 1), Err(ErrorCode::ShareSessionLimitReached));
        sessions.begin(&reader, 2, 1).expect("in its own place");
        assert!(sessions.connection_ended(1).is_empty());
        assert_eq!(sessions.connection_ended(2).len(), 1);
        assert!(sessions.is_empty());
    }

    #[test]
    fn partitions_take_turns() {
        let mut sessions = Sessions::default();
        let reader = Reader { group: "g".into(), member: "m".into() };
        sessions.begin(&reader, 1, 9).expect("room");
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
