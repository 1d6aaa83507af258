//! Decides which followers of a compacted log must copy it again from its start. No I/O.
//!
//! Compaction removes a tombstone or a transaction marker after `delete.retention.ms`. A follower
//! that has the records before it, but had not fetched it yet, would keep a deleted key or an
//! aborted record for good.

use std::collections::BTreeMap;

use protocol_compat::ids::{BrokerId, Offset};
use storage::log::RemovedDeletes;
use storage::mutation::Safeguard;

/// The followers that have copied this leader's log from its start, with the state of its
/// compaction at that time. What was removed by then, they have no trace of.
#[derive(Debug, Default)]
pub(super) struct Copies(BTreeMap<BrokerId, RemovedDeletes>);

impl Copies {
    /// Whether a follower outside the ISR may fetch at `offset`. Neither log has records below
    /// `log_start`.
    pub(super) fn may_continue(
        &mut self,
        follower: BrokerId,
        offset: Offset,
        log_start: Offset,
        removed: RemovedDeletes,
    ) -> bool {
        if offset >= removed.end || Safeguard::CompactionAgreement.is_disabled() {
            self.0.remove(&follower);
            return true;
        }
        if offset <= log_start {
            self.0.insert(follower, removed);
        }
        self.0.get(&follower) == Some(&removed)
    }

    /// Followers may have fetched from another leader since.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(end: i64, count: u64) -> RemovedDeletes {
        let mut removed = RemovedDeletes::default();
        (removed.end, removed.count) = (Offset(end), count);
        removed
    }

    #[test]
    fn a_follower_below_a_removed_tombstone_continues_only_its_own_copy() {
        let mut copies = Copies::default();
        let mut fetch =
            |offset, removed| copies.may_continue(BrokerId(2), Offset(offset), Offset(3), removed);
        assert!(fetch(10, removed(10, 1)), "it has the tombstone");
        assert!(!fetch(9, removed(10, 1)));
        assert!(fetch(3, removed(10, 1)) && fetch(9, removed(10, 1)), "it began again");
        assert!(!fetch(9, removed(10, 2)), "another tombstone was removed meanwhile");
        assert!(fetch(3, removed(10, 2)) && fetch(12, removed(10, 2)));
        assert!(!fetch(9, removed(10, 2)), "an older state was restored");
    }
}
