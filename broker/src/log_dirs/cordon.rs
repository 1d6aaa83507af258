//! Applies `cordoned.log.dirs` (KIP-1066) to the log directories, and reports it to the controller.

use std::sync::atomic::Ordering;

use controller::MetadataImage;
use kelda_config::Settings;
use kelda_config::cordon::{CORDONED_LOG_DIRS, covers};
use protocol_compat::ids::{BrokerId, Uuid};

use super::{Directories, Directory};

impl Directory {
    /// Whether the directory receives no new partitions.
    pub(crate) fn is_cordoned(&self) -> bool {
        self.is_cordoned.load(Ordering::Relaxed)
    }
}

impl Directories {
    /// Cordons and uncordons directories as the effective settings say.
    pub(crate) fn cordon(&self, settings: &Settings) {
        for directory in self.all() {
            let is_cordoned = covers(settings.text(CORDONED_LOG_DIRS), directory.path());
            if directory.is_cordoned.swap(is_cordoned, Ordering::Relaxed) != is_cordoned {
                let change = if is_cordoned { "cordoned" } else { "uncordoned" };
                tracing::info!(path = %directory.path().display(), "{change} a log directory");
            }
        }
    }

    /// The cordoned directories, if the cluster can record them and has recorded others.
    pub(crate) fn unreported_cordon(
        &self,
        image: &MetadataImage,
        node: BrokerId,
    ) -> Option<Vec<Uuid>> {
        let cordoned = self.all().filter(|directory| directory.is_cordoned());
        let mut cordoned: Vec<_> = cordoned.map(|directory| directory.id().0).collect();
        cordoned.sort_unstable();
        let recorded = image.broker(node)?.cordoned_log_dirs.iter().flatten().map(|id| &id.0);
        (image.features().has_cordoned_log_dirs() && !recorded.eq(&cordoned)).then_some(cordoned)
    }
}
