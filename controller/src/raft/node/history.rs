//! What a [`Node`] knows about the history that its log belongs to.

use protocol_compat::ids::{LeaderEpoch, Uuid};

use super::Node;
use crate::{MetadataImage, history};

impl Node {
    pub(crate) fn quorum_id(&self) -> Option<Uuid> {
        self.lineage.quorum_id
    }

    /// Takes the quorum id of a committed image. The id is stored, because a node that restarts
    /// does not know how much of its log is committed.
    pub(crate) fn adopt_quorum_id(&mut self, committed: &MetadataImage) {
        let Some(id) = history::quorum_id(committed) else { return };
        if self.lineage.quorum_id.replace(id) != Some(id) {
            tracing::info!(quorum_id = %id, "stored the id of the metadata quorum");
            self.state.quorum_id = Some(id.to_string());
            self.disk.store(self.state.clone());
            self.publish_lineage();
        }
    }

    pub(super) fn publish_lineage(&self) {
        if let Some(peers) = &self.peers {
            peers.set_lineage(&self.lineage);
        }
    }

    /// The first epoch after the latest gap that a restore or a repair made in the Raft epochs.
    pub(crate) fn epoch_after_last_loss(&self) -> Option<LeaderEpoch> {
        let epochs: Vec<_> = self.quorum.log_epochs().chain([self.epoch()]).collect();
        let gap = epochs.windows(2).rfind(|pair| history::is_after_loss(pair[0], pair[1]));
        gap.map(|pair| pair[1])
    }

    /// The Raft epoch of the backup from which this node was last restored.
    pub(crate) fn restored_from(&self) -> Option<LeaderEpoch> {
        self.state.restored_from.map(LeaderEpoch)
    }
}
