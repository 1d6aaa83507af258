//! Ownership and repair of partition directories: which topic id a directory name stands for.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use controller::MetadataImage;
use controller::image::PartitionImage;
use controller::image::topics::is_directory;
use protocol_compat::batch::BATCH_OVERHEAD_BYTES;
use protocol_compat::ids::{BrokerId, DirectoryId, PartitionIndex, TopicId, TopicPartition};
use storage::dirs::{FoundPartition, LogDir, Provenance};
use storage::disk::FileSystem;
use storage::format::names::{LOG_SUFFIX, PartitionDirKind};
use storage::log::{Damage, DirectoryFailed};
use storage::mutation::Safeguard;
use storage::set_aside::Reason;
use uuid::Uuid;

use super::{Directories, Directory};

impl Directory {
    /// Leaves these partitions, and any that are marked deleted, to the next [`Self::sweep`].
    pub(super) fn delete_later(&self, names: &[TopicPartition]) {
        if !names.is_empty() {
            self.undeleted.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(names);
        }
        self.needs_sweep.store(true, Ordering::Release);
    }

    /// Leaves the removal of a directory with a unique name to the next [`Self::sweep`].
    pub(super) fn remove_later(&self, path: PathBuf) {
        self.abandoned.lock().unwrap_or_else(PoisonError::into_inner).push(path);
        self.delete_later(&[]);
    }

    /// Renames the directories of deferred deletions, so that other partitions can take the names.
    pub(super) fn finish_deletions(&self) -> Result<(), DirectoryFailed> {
        let mut undeleted = self.undeleted.lock().unwrap_or_else(PoisonError::into_inner);
        if !undeleted.is_empty() {
            self.mark_deleted(&undeleted)?;
            undeleted.clear();
        }
        Ok(())
    }

    /// Frees a partition's name. Its directory is deleted only if the log in `kept` has its records.
    pub(super) fn retire_duplicate(
        &self,
        name: &TopicPartition,
        kept: &Path,
    ) -> Result<(), DirectoryFailed> {
        let names = std::slice::from_ref(name);
        if self.log_dir.is_redundant(name, kept) {
            self.delete_later(names);
            return self.finish_deletions();
        }
        let set_aside = self.log_dir.set_aside(names, Reason::Duplicate, Uuid::new_v4)?;
        tracing::warn!(partition = %name, ?set_aside, "set aside a duplicate replica: the copy in use may lack its records");
        Ok(())
    }

    /// Retries every deletion that failed.
    pub(super) fn sweep(&self) -> Result<(), DirectoryFailed> {
        self.finish_deletions()?;
        let next = || self.abandoned.lock().unwrap_or_else(PoisonError::into_inner).pop();
        while let Some(path) = next() {
            self.log_dir.remove(&path).inspect_err(|_| self.remove_later(path))?;
        }
        let found = self.log_dir.partitions()?;
        let mut deleted = found.iter().filter(|it| it.kind == PartitionDirKind::Deleted);
        deleted.try_for_each(|it| self.log_dir.remove(&it.path))
    }
}

fn has_no_records(fs: &dyn FileSystem, found: &FoundPartition) -> bool {
    let Ok(entries) = fs.list(&found.path) else { return false };
    let segments: Vec<_> = entries.iter().filter(|entry| entry.name.contains(LOG_SUFFIX)).collect();
    segments.is_empty() || matches!(segments[..], [only] if only.size == 0)
}

impl Directories {
    /// Matches the partitions on disk with current metadata, before any log is opened.
    pub(crate) fn reconcile(&mut self, fs: &dyn FileSystem, image: &MetadataImage, node: BrokerId) {
        self.reconciled_offset = image.offset().0;
        // An unknown topic id alone is no proof of deletion: the metadata may be incomplete.
        let deleted: BTreeSet<TopicId> = image.topics().deleted().collect();
        self.sort_out(image, node, &deleted);
        self.set_found_aside(Reason::Reassigned, |found| !is_reassigned(image, node, found));
        self.set_strays_aside(|found| is_known(image, node, found));
        self.keep_futures_without_source(fs, |found| match found.topic_id {
            Some(id) if deleted.contains(&id) => None,
            _ if is_reassigned(image, node, found) => Some(Reason::Reassigned),
            _ => Some(Reason::UnfinishedMove),
        });
        self.keep_only_copies_with_records(fs);
        self.retire_duplicates(|found| directory_of(image, node, found));
        self.find_old_copies(image, node);
        self.tell_missing(assigned(image, node));
        let current = self.found.iter().filter(|(_, it)| it.kind == PartitionDirKind::Current);
        self.holders = current
            .filter_map(|(id, it)| {
                let topic = image.topics().by_name(&it.partition.topic)?.id();
                Some(((topic, it.partition.partition), *id))
            })
            .collect();
        self.prune_checkpoints(|name| {
            let topic = image.topics().by_name(&name.topic);
            let partition = topic.and_then(|topic| topic.partition(name.partition));
            partition.is_some_and(|it| it.replicas.contains(&node))
        });
    }

    /// The lack of descriptors or of space that kept [`Self::reconcile`] from finishing. The disk itself works,
    /// so the broker must not run without that directory.
    pub(crate) fn shortage(&self) -> Option<DirectoryFailed> {
        let mut failures = self.all().filter_map(|directory| directory.log_dir.failure());
        failures.find(|failure| failure.is_shortage() || failure.is_disk_full()).cloned()
    }

    /// A broker removes the clean shutdown file before it registers, so a file that precedes the
    /// last registration comes from a backup. The controller no longer trusts this broker's logs;
    /// a sole replica has no other log to be compared with, and stays offline.
    fn find_old_copies(&mut self, image: &MetadataImage, node: BrokerId) {
        let last = image.broker(node).filter(|it| controller::log_report::sends_reports(it));
        let Some(last) = last.filter(|_| !Safeguard::FileProvenance.is_disabled()) else { return };
        for directory @ Directory { log_dir, .. } in &self.list {
            let epoch = log_dir.previous_broker_epoch().filter(|epoch| *epoch < last.epoch.0);
            if epoch.is_none() || !last.log_dirs.contains(&log_dir.id()) {
                continue;
            }
            self.outdated_epoch = epoch;
            let here = self
                .found
                .iter()
                .filter(|(id, it)| *id == log_dir.id() && it.kind == PartitionDirKind::Current);
            let sole: Vec<_> = here
                .map(|(_, found)| &found.partition)
                .filter(|name| {
                    let topic = image.topics().by_name(&name.topic);
                    let partition = topic.and_then(|topic| topic.partition(name.partition));
                    partition.is_some_and(|it| it.replicas == [node])
                })
                .collect();
            tracing::error!(
                path = %log_dir.path().display(),
                sole_replicas = sole.len(),
                "the log directory is a copy from before this broker's last start: its sole \
                 replicas stay offline; see \"A log directory is an old copy\" in docs/runbook.md"
            );
            if let Err(error) = sole.iter().try_for_each(|name| log_dir.mark_outdated(name)) {
                directory.fail_at_startup(&error);
            }
        }
    }

    /// The PreviousBrokerEpoch of this broker's registration.
    pub(crate) fn epoch_to_register(&self) -> i64 {
        self.outdated_epoch.or_else(|| self.previous_broker_epoch()).unwrap_or(-1)
    }

    /// Leaves directories alone that are no replicas, and deletes the provably obsolete ones.
    fn sort_out(&mut self, image: &MetadataImage, node: BrokerId, deleted: &BTreeSet<TopicId>) {
        let (mut foreign, mut obsolete) = (BTreeSet::new(), BTreeSet::new());
        for (id, found) in &self.found {
            let is_unknown =
                found.kind == PartitionDirKind::Current && !is_known(image, node, found);
            let Some(Directory { log_dir, .. }) = self.get(*id).filter(|_| is_unknown) else {
                continue;
            };
            let topic = found.topic_id.and_then(|id| image.topics().by_id(id));
            let is_copy = topic.is_some_and(|topic| *topic.name() != found.partition.topic);
            let provenance = log_dir.provenance(&found.partition);
            let is_deleted = found.topic_id.is_some_and(|id| deleted.contains(&id));
            if Safeguard::ProofOfDeletion.is_disabled() {
                if is_deleted || found.topic_id.is_none() || is_reassigned(image, node, found) {
                    obsolete.insert(found.path.clone());
                }
            } else if is_copy || provenance == Provenance::Foreign {
                tracing::info!(path = %found.path.display(), "ignoring a directory that is no replica");
                log_dir.ignore(&found.partition);
                foreign.insert(found.path.clone());
            } else if provenance == Provenance::Unused
                || (provenance == Provenance::Own && is_deleted)
            {
                obsolete.insert(found.path.clone());
            }
        }
        self.found.retain(|(_, found)| !foreign.contains(&found.path));
        self.delete_found(|found| obsolete.contains(&found.path));
    }

    /// An unfinished move starts again from its source. Without one, its copy may be the only one.
    fn keep_futures_without_source(
        &mut self,
        fs: &dyn FileSystem,
        reason: impl Fn(&FoundPartition) -> Option<Reason>,
    ) {
        let mut kept = BTreeSet::new();
        for (id, future) in self.found.iter().filter(|(_, it)| it.kind == PartitionDirKind::Future)
        {
            let has_source = self.found.iter().any(|(_, it)| {
                it.kind == PartitionDirKind::Current
                    && (it.topic_id, it.partition.partition)
                        == (future.topic_id, future.partition.partition)
                    && !has_no_records(fs, it)
            });
            if has_source || has_no_records(fs, future) || Safeguard::ProofOfDeletion.is_disabled()
            {
                continue;
            }
            let Some((directory, reason)) = self.get(*id).zip(reason(future)) else { continue };
            kept.insert(future.path.clone());
            match directory.log_dir.set_future_aside(future, reason, Uuid::new_v4()) {
                Ok(path) => {
                    tracing::warn!(path = %path.display(), "set aside an unfinished move whose source is missing")
                }
                Err(error) => tracing::warn!(%error, "failed to set aside an unfinished move"),
            }
        }
        self.found.retain(|(_, found)| !kept.contains(&found.path));
    }

    /// Forgets partitions that an operator, Kafka or an earlier release moved or deleted. Their
    /// entries would make the next replica of the same name look damaged.
    fn prune_checkpoints(&self, is_replica: impl Fn(&TopicPartition) -> bool) {
        let mut holders: BTreeMap<&TopicPartition, Vec<DirectoryId>> = BTreeMap::new();
        for (id, found) in self.found.iter().filter(|(_, it)| it.kind == PartitionDirKind::Current)
        {
            holders.entry(&found.partition).or_default().push(*id);
        }
        for directory in self.all().filter(|directory| !directory.is_offline()) {
            let pruned = directory.log_dir.checkpoints().prune(|name| match holders.get(name) {
                Some(holders) => {
                    let mut moved_to = holders.iter().filter_map(|id| self.get(*id));
                    !holders.contains(&directory.id())
                        && moved_to.all(|to| to.log_dir.inherit(name, &directory.log_dir).is_ok())
                }
                // The entry of a replica that is in no directory is the evidence of its loss.
                None => !is_replica(name),
            });
            if let Err(error) = pruned {
                tracing::warn!(%error, "failed to remove stale checkpoint entries");
            }
        }
    }

    /// Of two copies of a partition, the metadata names the one to keep. An empty copy, such as a
    /// repair leaves at the old place of a moved partition, must not displace one with records.
    fn keep_only_copies_with_records(&mut self, fs: &dyn FileSystem) {
        let mut copies: BTreeMap<&TopicPartition, Vec<&FoundPartition>> = BTreeMap::new();
        for (_, found) in self.found.iter().filter(|(_, it)| it.kind == PartitionDirKind::Current) {
            copies.entry(&found.partition).or_default().push(found);
        }
        // A repair covers lost offsets with one batch that has only a header.
        let is_placeholder = |found: &FoundPartition| {
            fs.list(&found.path).is_ok_and(|entries| {
                let segments = entries.iter().filter(|entry| entry.name.ends_with(LOG_SUFFIX));
                segments.map(|entry| entry.size).sum::<u64>() == BATCH_OVERHEAD_BYTES as u64
            })
        };
        let contested = copies.into_values().filter(|all| {
            all.len() > 1 && all.iter().any(|it| !is_placeholder(it) && !has_no_records(fs, it))
        });
        let empty: BTreeSet<_> =
            contested.flatten().filter(|it| is_placeholder(it)).map(|it| it.path.clone()).collect();
        self.delete_found(|found| empty.contains(&found.path));
        for directory in self.all().filter(|_| !empty.is_empty()) {
            if let Err(error) = directory.finish_deletions() {
                directory.fail_at_startup(&error);
            }
        }
    }

    /// Leaves one copy of each partition: the one in its assigned directory. A replica that was
    /// added again has no assigned directory, and keeps the copy that has the others' records.
    fn retire_duplicates(&mut self, assigned: impl Fn(&FoundPartition) -> Option<DirectoryId>) {
        let mut unassigned: BTreeMap<&TopicPartition, Vec<(&LogDir, &Path)>> = BTreeMap::new();
        for (id, found) in self.found.iter().filter(|(_, it)| it.kind == PartitionDirKind::Current)
        {
            if let Some(log_dir) = self.online(*id).filter(|_| assigned(found).is_none()) {
                unassigned.entry(&found.partition).or_default().push((log_dir, &found.path));
            }
        }
        let mut kept = BTreeMap::new();
        for (name, copies) in unassigned.into_iter().filter(|(_, copies)| copies.len() > 1) {
            let complete = copies.iter().find(|(_, path)| {
                copies.iter().all(|(log_dir, at)| at == path || log_dir.is_redundant(name, path))
            });
            kept.insert(name.clone(), complete.unwrap_or(&copies[0]).0.id());
        }
        self.set_copies_aside(|it| assigned(it).or_else(|| kept.get(&it.partition).copied()));
    }

    /// The directory in which the broker found a partition when it started.
    pub(crate) fn found_in(&self, topic: TopicId, index: PartitionIndex) -> Option<DirectoryId> {
        self.holders.get(&(topic, index)).copied()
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
        let checkpointed = self.all().find(|it| it.log_dir.checkpoints().get(name).is_some());
        checkpointed.map(Directory::id).or_else(|| self.found_in(topic, name.partition))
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

    /// A log directory, unless it has failed.
    pub(crate) fn online(&self, id: DirectoryId) -> Option<&LogDir> {
        self.get(id).filter(|it| !it.is_offline()).map(|it| &it.log_dir)
    }

    pub(crate) fn set_aside_count(&self) -> u64 {
        self.all().map(|directory| directory.log_dir.set_aside_count()).sum()
    }
}

/// Whether the metadata has this partition on other brokers only. The metadata may be stale.
fn is_reassigned(image: &MetadataImage, node: BrokerId, found: &FoundPartition) -> bool {
    let partition =
        found.topic_id.and_then(|id| image.topics().partition(id, found.partition.partition));
    partition.is_some_and(|it| !it.replicas.contains(&node))
}

/// Whether a partition that was found in a log directory belongs there.
#[must_use]
pub(crate) fn is_known(image: &MetadataImage, node: BrokerId, found: &FoundPartition) -> bool {
    let topic = image.topics().by_name(&found.partition.topic);
    topic.filter(|topic| found.topic_id.is_none_or(|id| id == topic.id())).is_some_and(|topic| {
        let partition = topic.partition(found.partition.partition);
        partition.is_some_and(|partition| partition.replicas.contains(&node))
    })
}

/// The directory of a partition that was found, as the metadata knows it.
#[must_use]
pub(crate) fn directory_of(
    image: &MetadataImage,
    node: BrokerId,
    found: &FoundPartition,
) -> Option<DirectoryId> {
    let topic = image.topics().by_name(&found.partition.topic)?;
    let directory = topic.partition(found.partition.partition)?.directory(node);
    directory.filter(|id| is_directory(*id))
}

/// The directory of each partition that only this node has whole.
pub(crate) fn assigned(image: &MetadataImage, node: BrokerId) -> impl Iterator<Item = DirectoryId> {
    let partitions = image.topics().iter().flat_map(|topic| topic.partitions());
    let is_only_here = move |partition: &PartitionImage| partition.isr.iter().all(|id| *id == node);
    let partitions = partitions.filter(move |(_, partition)| is_only_here(partition));
    partitions.filter_map(move |(_, partition)| partition.directory(node))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use controller::bootstrap::{BootstrapConfig, prepare};
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
    use protocol_compat::ids::{Offset, PartitionIndex, Timestamp};
    use storage::disk::OpenMode;
    use storage::disk::sim::SimDisk;
    use storage::log::LogConfig;

    use super::*;
    use kelda_config::BrokerConfig;
    use kelda_config::bootstrap::bootstrap_config;

    #[test]
    fn a_replica_without_an_assigned_directory_keeps_only_its_longest_copy() {
        for (lengths, longest) in [([1, 2], 1), ([2, 1], 0), ([2, 2], 0)] {
            let disk = SimDisk::new(1);
            let log_dirs = vec!["/d0".into(), "/d1".into()];
            let config = BootstrapConfig { log_dirs, ..bootstrap_config(&BrokerConfig::default()) };
            let identity = prepare(&config, &disk).expect("formatted");
            for (at, length) in lengths.into_iter().enumerate() {
                let batch = |offset| {
                    let options = BatchOptions { base_offset: Offset(offset), ..<_>::default() };
                    let mut builder = BatchBuilder::new(options);
                    builder.push(NewRecord::default()).expect("a record");
                    builder.build().expect("a batch")
                };
                let dir = PathBuf::from(format!("/d{at}/t-0"));
                disk.create_dir_all(&dir).expect("created");
                let file = disk.open(&dir.join("00000000000000000000.log"), OpenMode::Create);
                let batches = Vec::from_iter((0..length).map(batch));
                file.and_then(|file| file.write_all_at(&batches, 0)).expect("written");
            }
            let fs: Arc<dyn FileSystem> = Arc::new(disk.clone());
            Directories::open(&fs, &identity).expect("opened").retire_duplicates(|_| None);

            let remains = [0, 1].map(|at| disk.exists(format!("/d{at}/t-0").as_ref()).ok());
            assert_eq!(remains, [0, 1].map(|at| Some(at == longest)), "{lengths:?}");
        }
    }

    #[test]
    fn checkpoints_forget_moved_and_deleted_partitions_but_not_lost_ones() {
        let disk = SimDisk::new(1);
        let log_dirs = vec!["/d1".into(), "/d2".into()];
        let config = BootstrapConfig { log_dirs, ..bootstrap_config(&BrokerConfig::default()) };
        let identity = prepare(&config, &disk).expect("formatted");
        let entries = "0\n4\ndeleted 0 9\nemptied 0 9\nlost 0 9\nmoved 0 9\n";
        let file = disk.open("/d1/recovery-point-offset-checkpoint".as_ref(), OpenMode::Create);
        file.and_then(|file| file.write_all_at(&[entries.into()], 0)).expect("written");
        for dir in ["/d1/emptied-0", "/d2/moved-0"] {
            disk.create_dir_all(dir.as_ref()).expect("created");
        }
        let open = |fs: Arc<dyn FileSystem>| Directories::open(&fs, &identity).expect("opened");
        open(Arc::new(disk.clone())).prune_checkpoints(|name| &*name.topic != "deleted");

        let directories = open(Arc::new(disk.kill()));
        let opens = ["deleted", "moved", "emptied", "lost"].map(|topic| {
            let name = TopicPartition { topic: topic.into(), partition: PartitionIndex(0) };
            let (dir, id) = (&directories.list[0].log_dir, Uuid::from_u128(7));
            dir.open_log(&name, TopicId(id), LogConfig::default(), id, Timestamp(0)).is_ok()
        });
        assert_eq!(opens, [true, true, false, false]);
    }
}
