//! Group commit for the small direct writes of one core.
//!
//! Writes that start together share a flush of the disk's cache and a commit of the file system.
//! While such a round is in flight in a log directory, later writes wait and form the next one.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::DirectoryId;

/// This many partitions wait no longer, so that the disk's latency does not limit the throughput.
const WAITING_MAX: usize = 8;

#[derive(Debug, Default)]
struct Round {
    in_flight: usize,
    is_closed: bool,
    /// The slots of the partitions that wait.
    waiting: BTreeSet<u32>,
}

#[derive(Debug, Default)]
pub(super) struct WriteRounds(BTreeMap<DirectoryId, Round>);

impl WriteRounds {
    /// Call before the core starts its partitions' work. Returns those whose wait has ended.
    pub(super) fn begin_pass(&mut self) -> Vec<u32> {
        let mut released = Vec::new();
        if self.0.is_empty() {
            return released;
        }
        self.0.retain(|_, round| {
            round.is_closed = round.in_flight > 0 && round.waiting.len() < WAITING_MAX;
            if !round.is_closed {
                released.extend(std::mem::take(&mut round.waiting));
            }
            round.in_flight > 0
        });
        released
    }

    /// Whether the partition may write in this pass. If not, a later pass releases it.
    pub(super) fn admit(&mut self, directory: DirectoryId, slot: u32) -> bool {
        let closed = self.0.get_mut(&directory).filter(|round| round.is_closed);
        closed.map(|round| round.waiting.insert(slot)).is_none()
    }

    pub(super) fn write_started(&mut self, directory: DirectoryId) {
        self.0.entry(directory).or_default().in_flight += 1;
    }

    /// Call for a failed write, too.
    pub(super) fn write_done(&mut self, directory: DirectoryId) {
        self.0.entry(directory).and_modify(|round| round.in_flight -= 1);
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Uuid;

    use super::*;

    const DISK: DirectoryId = DirectoryId(Uuid::from_u128(1000));

    fn with_two_writes() -> WriteRounds {
        let mut rounds = WriteRounds::default();
        for slot in [100, 101] {
            assert!(rounds.admit(DISK, slot));
            rounds.write_started(DISK);
        }
        assert!(rounds.begin_pass().is_empty());
        rounds
    }

    #[test]
    fn writes_wait_for_the_whole_round_of_their_own_directory() {
        let mut rounds = with_two_writes();
        assert!([3, 4, 3].into_iter().all(|slot| !rounds.admit(DISK, slot)));
        assert!(rounds.admit(DirectoryId(Uuid::from_u128(1001)), 5));
        rounds.write_done(DISK);
        assert!(rounds.begin_pass().is_empty());
        rounds.write_done(DISK);
        assert_eq!(rounds.begin_pass(), [3, 4]);
        assert!(rounds.admit(DISK, 3) && rounds.0.is_empty());
    }

    #[test]
    fn a_full_round_starts_beside_the_previous_one() {
        let mut rounds = with_two_writes();
        assert!((0..).take(WAITING_MAX).all(|slot| !rounds.admit(DISK, slot)));
        assert_eq!(rounds.begin_pass().len(), WAITING_MAX);
        assert!(rounds.admit(DISK, 0));
        assert!(rounds.begin_pass().is_empty() && !rounds.admit(DISK, 0));
    }
}
