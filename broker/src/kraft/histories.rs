//! Keeps this node apart from nodes whose metadata belongs to another history of the quorum.

use std::collections::BTreeSet;

use controller::peers::Lineage;
use protocol_compat::ids::BrokerId;

/// What the log and `/readyz` say about such a node.
pub(crate) const OTHER_HISTORY: &str = "belongs to another history of the metadata quorum: the \
    quorum was formed twice, or only some nodes were restored from a backup. Histories are never \
    merged. Choose one, and give the nodes of the other empty log directories; see \"Two \
    histories\" in docs/cluster.md";
/// What a restored voter says about a candidate whose metadata would undo the restore.
pub(super) const NOT_RESTORED: &str = "gets no vote, because this node was restored from a backup \
    and that one was not: restore it too, and run `kelda log mark-restored` on it";

#[derive(Debug, Default)]
pub(super) struct Histories {
    pub(super) own: Lineage,
    /// The controllers whose latest response came from another history.
    foreign: BTreeSet<BrokerId>,
}

impl Histories {
    /// Notes the lineage of a controller's response, and returns whether it is foreign.
    pub(super) fn check_response(&mut self, from: BrokerId, lineage: &Lineage) -> bool {
        let is_foreign = self.own.conflicts_with(lineage);
        if is_foreign {
            self.foreign.insert(from);
        } else {
            self.foreign.remove(&from);
        }
        is_foreign
    }

    pub(super) fn is_foreign(&self, controller: BrokerId) -> bool {
        self.foreign.contains(&controller)
    }

    pub(super) fn has_foreign(&self) -> bool {
        !self.foreign.is_empty()
    }
}
