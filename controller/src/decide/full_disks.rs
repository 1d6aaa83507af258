//! The log directories that reject producers for lack of space. Their replicas lead a partition
//! only if no other can.
//!
//! Brokers report them with each heartbeat, so the metadata log needs no record of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::{BrokerId, DirectoryId};

use crate::image::topics::is_directory;

/// A clone is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct FullDisks(Arc<BTreeMap<BrokerId, BTreeSet<DirectoryId>>>);

impl FullDisks {
    pub(super) fn replace(&mut self, broker: BrokerId, full: BTreeSet<DirectoryId>) {
        if !full.is_empty() {
            Arc::make_mut(&mut self.0).insert(broker, full);
        } else if self.has_any(broker) {
            Arc::make_mut(&mut self.0).remove(&broker);
        }
    }

    pub(super) fn has_any(&self, broker: BrokerId) -> bool {
        self.0.contains_key(&broker)
    }

    /// A replica without an assigned directory may be in any of its broker's.
    pub(super) fn holds(&self, broker: BrokerId, directory: Option<DirectoryId>) -> bool {
        let directory = directory.filter(|id| is_directory(*id));
        self.0.get(&broker).is_some_and(|full| directory.is_none_or(|id| full.contains(&id)))
    }
}
