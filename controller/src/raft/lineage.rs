//! Tells two histories of a metadata log apart.
//!
//! Raft assumes that two logs with the same epoch at the same offset are equal up to there. That
//! fails when a quorum forms twice, or when a majority goes back to a backup. Nodes therefore send
//! their [`Lineage`] with every Raft message, and ignore a peer whose lineage conflicts.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{LeaderEpoch, Uuid};
use storage::mutation::Safeguard;

use crate::history::is_after_loss;

/// How many of the latest epochs a node remembers and sends.
const EPOCHS_MAX: usize = 64;
const EPOCH_BYTES: usize = 8;
/// Stands in the place of an epoch in the entry that holds `restored_from`.
const RESTORED: LeaderEpoch = LeaderEpoch(-1);

/// The identity of a node's metadata history. That of an empty node conflicts with none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    /// Set only once it is committed: Raft may still replace an uncommitted id.
    pub(crate) quorum_id: Option<Uuid>,
    /// The CRC of each epoch's first batch, which covers the leader and the time of its election.
    /// Within one history an epoch has only one first batch, committed or not.
    epochs: BTreeMap<LeaderEpoch, u32>,
    /// The Raft epoch of the backup that this node was restored from, until its log has a later one.
    pub(crate) restored_from: Option<LeaderEpoch>,
}

impl Lineage {
    /// Whether the two logs cannot come from one history.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let ids_differ = self.quorum_id.zip(other.quorum_id).is_some_and(|(a, b)| a != b);
        let differs = |(epoch, crc)| other.epochs.get(epoch).is_some_and(|theirs| theirs != crc);
        (ids_differ || self.epochs.iter().any(differs)) && !Safeguard::QuorumIdentity.is_disabled()
    }

    /// Whether this node was restored from a backup, and a candidate whose log ends in `last` was
    /// not. That candidate's longer log would win the election and undo the restore.
    #[must_use]
    pub fn is_undone_by(&self, candidate: &Self, last: LeaderEpoch) -> bool {
        // Kafka and earlier releases send no lineage.
        let is_unmarked = candidate.restored_from.is_none() && *candidate != Self::default();
        self.restored_from.is_some_and(|backup| is_unmarked && !is_after_loss(backup, last))
    }

    /// Notes a batch that follows one of `previous`. Returns whether the lineage changed.
    pub(crate) fn append(&mut self, previous: LeaderEpoch, batch: &BatchHeader) -> bool {
        let begins_epoch = batch.partition_leader_epoch > previous;
        if begins_epoch {
            self.restored_from.take_if(|backup| batch.partition_leader_epoch > *backup);
            self.epochs.insert(batch.partition_leader_epoch, batch.crc);
            if self.epochs.len() > EPOCHS_MAX {
                self.epochs.pop_first();
            }
        }
        begins_epoch
    }

    /// Forgets the epochs after the last one that the log still has.
    pub(crate) fn truncate(&mut self, last: LeaderEpoch) {
        self.epochs.retain(|epoch, _| *epoch <= last);
    }

    /// Empty for an empty node, whose messages then have no tagged field.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        if *self != Self::default() {
            out.put_u128(self.quorum_id.unwrap_or_default().as_u128());
            let restored = self.restored_from.map(|epoch| (RESTORED, epoch.0.cast_unsigned()));
            for (epoch, crc) in restored.into_iter().chain(self.epochs.clone()) {
                out.put_i32(epoch.0);
                out.put_u32(crc);
            }
        }
        out.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let Some((id, epochs)) = bytes.split_first_chunk() else { return Self::default() };
        let epoch = |mut bytes: &[u8]| (LeaderEpoch(bytes.get_i32()), bytes.get_u32());
        let mut epochs: BTreeMap<_, _> =
            epochs.chunks_exact(EPOCH_BYTES).take(EPOCHS_MAX + 1).map(epoch).collect();
        Self {
            quorum_id: Some(Uuid::from_bytes(*id)).filter(|id| !id.is_nil()),
            restored_from: epochs.remove(&RESTORED).map(|epoch| LeaderEpoch(epoch.cast_signed())),
            epochs,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lineage(id: u128, epochs: &[(i32, u32)]) -> Lineage {
        let own = Lineage {
            quorum_id: (id > 0).then(|| Uuid::from_u128(id)),
            epochs: epochs.iter().map(|&(epoch, crc)| (LeaderEpoch(epoch), crc)).collect(),
            restored_from: None,
        };
        assert_eq!(Lineage::decode(&own.encode()), own);
        own
    }

    #[test]
    fn a_restored_voter_rejects_only_a_candidate_that_missed_the_restore() {
        let other = lineage(7, &[(3, 30)]);
        let restored = Lineage { restored_from: Some(LeaderEpoch(3)), ..other.clone() };
        assert_eq!(Lineage::decode(&restored.encode()), restored);
        assert!(restored.is_undone_by(&other, LeaderEpoch(5)));
        assert!(!restored.is_undone_by(&other, LeaderEpoch(200_000_000)));
        assert!(!restored.is_undone_by(&restored, LeaderEpoch(3)));
        assert!(!restored.is_undone_by(&Lineage::default(), LeaderEpoch(5)));
        assert!(!other.is_undone_by(&other, LeaderEpoch(5)));
    }

    #[test]
    fn only_another_id_or_another_start_of_an_epoch_conflicts() {
        let own = lineage(7, &[(1, 10), (3, 30)]);
        for (other, conflicts) in [
            (lineage(0, &[]), false),
            (lineage(0, &[(1, 10), (2, 20)]), false),
            (lineage(7, &[(4, 40)]), false),
            (lineage(8, &[]), true),
            (lineage(0, &[(1, 11)]), true),
            (lineage(7, &[(1, 10), (3, 31)]), true),
        ] {
            assert_eq!(own.conflicts_with(&other), conflicts, "{other:?}");
            assert_eq!(other.conflicts_with(&own), conflicts, "{other:?}");
        }
    }
}
