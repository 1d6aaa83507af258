//! Ownership and repair of partition directories: which topic id a directory name stands for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use controller::MetadataImage;
use protocol_compat::ids::{BrokerId, DirectoryId, TopicId, TopicPartition};
use storage::dirs::FoundPartition;
use storage::disk::FileSystem;
use storage::format::names::{LOG_SUFFIX, PartitionDirKind};
use storage::log::{Damage, DirectoryFailed};
use uuid::Uuid;

use super::{Directories, Directory};
use crate::metadata::apply;

impl Directory {
    /// Leaves these partitions, and any that are marked deleted, to the next [`Self::sweep`].
    pub(super) fn delete_later(&self, names: &[TopicPartition]) {
        if !names.is_empty() {
            self.undeleted.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(names);
        }
        self.needs_sweep.store(true, Ordering::Relaxed);
    }

    /// Renames the directories of deferred deletions, so that other partitions can take the names.
    pub(super) fn finish_deletions(&self) -> Result<(), DirectoryFailed> {
        let mut undeleted = self.undeleted.lock().unwrap_or_else(PoisonError::into_inner);
        if !undeleted.is_empty() {
            self.log_dir.mark_deleted(&undeleted, Uuid::new_v4)?;
            undeleted.clear();
        }
        Ok(())
    }

    /// Retries every deletion that failed.
    pub(super) fn sweep(&self) -> Result<(), DirectoryFailed> {
        self.finish_deletions()?;
        let found = self.log_dir.partitions()?;
        let mut deleted = found.iter().filter(|it| it.kind == PartitionDirKind::Deleted);
        deleted.try_for_each(|it| self.log_dir.remove(&it.path))
    }
}

fn has_no_records(fs: &dyn FileSystem, found: &FoundPartition) -> bool {
    let Ok(entries) = fs.list(&found.path) else { return false };
    let segments: Vec<_> = entries.iter().filter(|entry| entry.name.contains(LOG_SUFFIX)).collect();
    entries.is_empty() || matches!(segments[..], [only] if only.size == 0)
}

impl Directories {
    /// Matches the partitions on disk with current metadata, before any log is opened.
    pub(crate) fn reconcile(&mut self, fs: &dyn FileSystem, image: &MetadataImage, node: BrokerId) {
        self.reconciled_offset = image.offset().0;
        // An unknown topic id alone is no proof of deletion: the metadata may be incomplete.
        let deleted: BTreeSet<TopicId> = image.topics().deleted().collect();
        self.delete_found(|found| match found.topic_id {
            Some(id) => {
                let partition = image.topics().partition(id, found.partition.partition);
                deleted.contains(&id) || partition.is_some_and(|it| !it.replicas.contains(&node))
            }
            // A partition gets its topic id with its first record.
            None => !apply::is_known(image, node, found) && has_no_records(fs, found),
        });
        self.set_strays_aside(|found| apply::is_known(image, node, found));
        self.set_copies_aside(|found| apply::directory_of(image, node, found));
        self.tell_missing(apply::assigned(image, node));
    }

    /// The metadata offset of [`Self::reconcile`]. Older metadata must not touch any directory.
    pub(crate) fn reconciled_offset(&self) -> i64 {
        self.reconciled_offset
    }

    fn delete_found(&mut self, is_obsolete: impl Fn(&FoundPartition) -> bool) {
        let obsolete = self.found.extract_if(.., |(_, found)| {
            found.kind == PartitionDirKind::Current && is_obsolete(found)
        });
        let mut names: BTreeMap<DirectoryId, Vec<TopicPartition>> = BTreeMap::new();
        obsolete.for_each(|(id, found)| names.entry(id).or_default().push(found.partition));
        for directory in &self.list {
            let Some(names) = names.remove(&directory.id()) else { continue };
            tracing::info!(
                path = %directory.path().display(), count = names.len(), first = %names[0],
                "deleting replicas that were removed while the broker was down"
            );
            directory.delete_later(&names);
        }
    }

    /// The directory that held a partition when the broker started, even if its files were gone.
    pub(crate) fn known_holder(
        &self,
        name: &TopicPartition,
        topic: TopicId,
    ) -> Option<DirectoryId> {
        let found = || {
            self.found.iter().find(|(_, found)| {
                found.kind == PartitionDirKind::Current
                    && found.partition == *name
                    && found.topic_id.is_none_or(|id| id == topic)
            })
        };
        let checkpointed = self.all().find(|it| it.log_dir.checkpoints().get(name).is_some());
        checkpointed.map(Directory::id).or_else(|| found().map(|(id, _)| *id))
    }

    /// Whether writes that the previous process did not flush are still readable.
    pub(crate) fn kept_unflushed_writes(&self) -> bool {
        let mut all = self.all().map(|directory| &directory.log_dir);
        all.all(|it| it.previous_broker_epoch().is_some() || it.kept_page_cache())
    }

    pub(crate) fn mark_damaged(
        &self,
        id: DirectoryId,
        name: &TopicPartition,
        damage: &Damage,
    ) -> Result<(), DirectoryFailed> {
        self.get(id).map_or(Ok(()), |directory| directory.log_dir.mark_damaged(name, damage))
    }

    /// Sets the damaged part of a log aside, so that the leader can replace it.
    pub(crate) fn repair(
        &self,
        id: DirectoryId,
        name: &TopicPartition,
        topic: TopicId,
    ) -> Result<(), DirectoryFailed> {
        let Some(Directory { log_dir, .. }) = self.get(id) else { return Ok(()) };
        if let Some(failure) = log_dir.failure() {
            return Err(failure.clone());
        }
        let set_aside = log_dir.repair_for_replication(name, topic, Uuid::new_v4())?;
        let set_aside = set_aside.as_ref().map(|path| tracing::field::display(path.display()));
        tracing::warn!(partition = %name, set_aside, "truncated a damaged log: replicating from the leader");
        Ok(())
    }

    pub(crate) fn set_aside_count(&self) -> u64 {
        self.all().map(|directory| directory.log_dir.set_aside_count()).sum()
    }
}
