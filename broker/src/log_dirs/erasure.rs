//! Deletes set-aside data once its records are provably erased: the metadata log records the
//! deletion of their topic, or the log start offset of their partition has passed them.
//!
//! Only a log start that this broker has seen rise counts. A repair or a resync may have started the
//! log above the records that it set aside, and nobody has erased those.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kelda_config::topic::is_retention_paused;
use protocol_compat::ids::{BrokerId, Offset, PartitionIndex, TopicId};
use storage::set_aside::{self, Entry, Reason};

use crate::core::Core;
use crate::net::link::PeerError;
use crate::net::nodes;
use crate::net::peer::CONSUMER;
use crate::net::peer::requests::EARLIEST;
use crate::runtime::background::Background;

/// What is known of an entry whose topic exists.
#[derive(Clone, Copy, Debug)]
struct Checked {
    at: Instant,
    /// No lower log start frees any of its segments. `None` until the leader has responded.
    needed_start: Option<Offset>,
}

#[derive(Debug, Default)]
pub(super) struct Erasure {
    checked: BTreeMap<PathBuf, Checked>,
    /// The leaders that did not respond in this pass.
    silent: BTreeSet<BrokerId>,
}

impl Erasure {
    /// Visits the entries of one pass. `is_listed` tells whether an entry still exists.
    pub(super) async fn run(
        &mut self,
        core: &Rc<Core>,
        entries: Vec<Entry>,
        is_listed: impl Fn(&Path) -> bool,
    ) {
        self.checked.retain(|path, _| is_listed(path));
        self.silent.clear();
        if entries.is_empty() || is_retention_paused(core.config(), core.image().configs()) {
            return;
        }
        let deleted = BTreeSet::from_iter(core.image().topics().deleted());
        for entry in entries {
            self.visit(core, entry, &deleted).await;
        }
    }

    async fn visit(
        &mut self,
        core: &Rc<Core>,
        entry: Entry,
        deleted: &BTreeSet<TopicId>,
    ) -> Option<()> {
        let (key, path) = (entry.partition?, entry.path.clone());
        let start = match core.image().topics().by_id(key.0) {
            // The start has kept it despite the deletion: an operator may have put it here.
            None if entry.reason == Reason::UnknownTopic => return None,
            None if deleted.contains(&key.0) => None,
            // The topic may have been lost with the metadata.
            None => return None,
            // The log start says nothing about these records.
            Some(_) if entry.reason.has_other_offsets() => return None,
            Some(_) => Some(self.new_log_start(core, &path, key).await?),
        };
        let (fs, now) = (Arc::clone(&core.shared.fs), core.wall_clock());
        let erase = move || match start {
            _ if !entry.is_settled(&*fs, now)? => Ok(Some(Offset(0))),
            Some(start) => set_aside::erase_below(&*fs, &entry, start),
            None => set_aside::purge(&*fs, &entry, now).map(|()| None),
        };
        match core.shared.pool.call_in(Background::Scan, erase).await.ok()? {
            Ok(Some(start)) => {
                let needed = &mut self.checked.get_mut(&path)?.needed_start;
                *needed = Some(start).max(*needed);
            }
            Ok(None) => {
                tracing::info!(path = %path.display(), "deleted set-aside data whose records were deleted");
            }
            Err(error) => tracing::warn!(%error, "failed to delete set-aside data: retrying"),
        }
        Some(())
    }

    /// Asks the partition's leader once in each retention interval. `None` unless a segment may go.
    async fn new_log_start(
        &mut self,
        core: &Rc<Core>,
        path: &Path,
        (topic, index): (TopicId, PartitionIndex),
    ) -> Option<Offset> {
        let interval = Duration::from_millis(core.config().log_retention_check_interval_ms);
        let last = self.checked.get(path).copied();
        if last.is_some_and(|it| core.now().saturating_duration_since(it.at) < interval) {
            return None;
        }
        let (leader, partition) = nodes::leader_of(core.image().topics().by_id(topic), index)
            .ok()
            .filter(|(leader, _)| !self.silent.contains(leader))?;
        let needed_start = last.and_then(|it| it.needed_start);
        self.checked.insert(path.to_owned(), Checked { at: core.now(), needed_start });
        let start = nodes::peer(core, leader).list_offset(CONSUMER, &partition, EARLIEST).await;
        if start.is_err_and(|it| !matches!(it, PeerError::Rejected(_))) {
            self.silent.insert(leader);
        }
        // The request names the topic, and another topic may have taken the name meanwhile.
        core.image().topics().by_id(topic)?;
        let (start, checked) = (start.ok()?, self.checked.get_mut(path)?);
        let needed = *checked.needed_start.get_or_insert_with(|| Offset(start.0.saturating_add(1)));
        (start >= needed).then_some(start)
    }
}
