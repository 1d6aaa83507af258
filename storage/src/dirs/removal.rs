//! Takes partition directories out of service, and tells what their files prove about them.

use std::io;
use std::path::{Path, PathBuf};

use protocol_compat::ids::{Offset, PartitionIndex, TopicPartition, Uuid};

use super::{FoundPartition, LogDir, failed};
use crate::checkpointer::Checkpoints;
use crate::disk::FileSystem;
use crate::format::manifest::is_later_generation;
use crate::format::names::{self, LOG_SUFFIX};
use crate::log::{DirectoryFailed, evidence, tail};
use crate::mutation::Safeguard;
use crate::set_aside::{self, Reason};
use crate::small_files::{self, if_present};

/// What the files of a directory with a partition's name prove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Provenance {
    /// A broker created it under this name.
    Own,
    /// It has only the files of a log that never had a record.
    Unused,
    /// It holds a log of unknown origin.
    Unproven,
    /// It holds no log, is a copy of a log under another name, or cannot be read.
    Foreign,
}

impl Provenance {
    pub(crate) fn of(
        fs: &dyn FileSystem,
        dir: &Path,
        checkpoints: &Checkpoints,
        partition: &TopicPartition,
    ) -> Result<Self, DirectoryFailed> {
        let (entries, is_listed) = (evidence::list(fs, dir)?, checkpoints.lists(partition));
        let has_own_name = evidence::has_own_name(fs, dir)?;
        let has_records = entries.iter().any(|entry| {
            let Some((base, _)) = entry.name.split_once(LOG_SUFFIX) else { return false };
            names::parse_file_name(base, "").is_some_and(|base| base > Offset(0) || entry.size > 0)
        });
        let is_log = entries.iter().all(|it| !it.is_dir && names::is_partition_file(&it.name));
        Ok(match has_own_name {
            Some(false) => Self::Foreign,
            _ if !has_records && is_log && (is_listed || !entries.is_empty()) => Self::Unused,
            Some(true) => Self::Own,
            None if !has_records && evidence::topic_id(fs, dir)?.is_none() => Self::Foreign,
            None if is_listed => Self::Own,
            None => Self::Unproven,
        })
    }
}

impl LogDir {
    fn path_of(&self, partition: &TopicPartition) -> PathBuf {
        self.partition_path(&partition.topic, partition.partition)
    }

    /// Whether a partition directory was copied from one with another name.
    pub(super) fn is_copy(&self, dir: &Path) -> Result<bool, DirectoryFailed> {
        Ok(!Safeguard::FileProvenance.is_disabled()
            && evidence::has_own_name(&*self.fs, dir)? == Some(false))
    }

    /// What the files under a partition's name prove.
    #[must_use]
    pub fn provenance(&self, partition: &TopicPartition) -> Provenance {
        Provenance::of(&*self.fs, &self.path_of(partition), &self.checkpoints, partition)
            .unwrap_or(Provenance::Foreign)
    }

    /// Leaves a directory that is no replica alone: a clean shutdown does not wait for its recovery.
    pub fn ignore(&self, partition: &TopicPartition) {
        self.needs_no_recovery(partition);
    }

    /// Whether a partition's directory and `other` are the same, because of a symbolic link.
    #[must_use]
    pub fn is_linked(&self, partition: &TopicPartition, other: &Path) -> bool {
        self.fs.resolve(&self.path_of(partition)) == self.fs.resolve(other)
    }

    /// Whether a partition has no files here, or the log in `other` provably has its records.
    #[must_use]
    pub fn is_redundant(&self, partition: &TopicPartition, other: &Path) -> bool {
        let (fs, dir) = (&*self.fs, self.path_of(partition));
        if evidence::list(fs, &dir).is_ok_and(|it| it.is_empty())
            || Safeguard::ProofOfDeletion.is_disabled()
        {
            return true;
        }
        match (self.provenance(partition), tail::end(fs, &dir)) {
            (Provenance::Foreign, _) | (_, Ok(tail::End::Unknown) | Err(_)) => false,
            (_, Ok(tail::End::Empty)) => true,
            (_, Ok(tail::End::Batch(_))) => tail::holds_all(fs, other, &dir).unwrap_or(false),
        }
    }

    /// Keeps a log offline until it is repaired, because the log directory is an old copy.
    ///
    /// # Errors
    /// A failing disk.
    pub fn mark_outdated(&self, partition: &TopicPartition) -> Result<(), DirectoryFailed> {
        evidence::mark_journal_lost(&*self.fs, &self.path_of(partition), Offset(0))
    }

    /// Takes over how far `from` knew a log to be durable, if that log was moved here by hand. An
    /// older copy of the log then counts as damaged. Durable on return.
    ///
    /// # Errors
    /// A failing disk.
    pub fn inherit(&self, partition: &TopicPartition, from: &Self) -> Result<(), DirectoryFailed> {
        let Some(recorded) = from.checkpoints.durable().get(partition) else { return Ok(()) };
        let manifest = evidence::read_manifest(&*self.fs, &self.path_of(partition))?;
        let is_same_log = manifest.is_some_and(|it| {
            it.generation == recorded.generation
                || is_later_generation(recorded.generation, it.generation)
        });
        if !is_same_log || Safeguard::FileProvenance.is_disabled() {
            return Ok(());
        }
        self.checkpoints.durable().adopt(partition, recorded);
        self.checkpoints.write()
    }

    /// Renames the directories of partitions whose logs are dropped so that they are deleted, now by [`LogDir::remove`] or at
    /// the next start. Gives the new paths of those that were there. Durable on return.
    ///
    /// If the disk is too full for that, their segments are removed first.
    ///
    /// # Errors
    /// A failing disk.
    pub fn mark_deleted(
        &self,
        partitions: &[TopicPartition],
        mut unique: impl FnMut() -> Uuid,
    ) -> Result<Vec<PathBuf>, DirectoryFailed> {
        let mut renamed = Vec::with_capacity(partitions.len());
        let mut rename = || {
            self.rename_partitions(
                partitions,
                names::deleted_partition_dir,
                &mut unique,
                &mut renamed,
            )
        };
        match rename() {
            Err(error) if error.is_disk_full() => {
                partitions.iter().try_for_each(|partition| self.remove_segments(partition))?;
                rename()?;
            }
            result => result?,
        }
        Ok(renamed)
    }

    /// Leaves the files that name the topic, by which the next start knows what the directory is.
    fn remove_segments(&self, partition: &TopicPartition) -> Result<(), DirectoryFailed> {
        let dir = self.path_of(partition);
        let entries = evidence::list(&*self.fs, &dir)?;
        let files = entries.iter().filter(|it| !it.is_dir && names::starts_with_offset(&it.name));
        let mut files = files.peekable();
        // After a crash, nothing else tells this log from one that has lost its segments.
        if files.peek().is_some() {
            tracing::warn!(%partition, "no space to record a deletion: removing the segments first");
        }
        files.try_for_each(|file| small_files::remove(&*self.fs, &dir.join(&file.name)))
    }

    /// As [`LogDir::mark_deleted`], for partitions that the metadata does not place here: they are kept.
    ///
    /// # Errors
    /// A failing disk.
    pub(crate) fn mark_stray(
        &self,
        partitions: &[TopicPartition],
        unique: impl FnMut() -> Uuid,
    ) -> Result<Vec<PathBuf>, DirectoryFailed> {
        let mut renamed = Vec::with_capacity(partitions.len());
        self.rename_partitions(partitions, names::stray_partition_dir, unique, &mut renamed)?;
        Ok(renamed)
    }

    /// As [`LogDir::mark_stray`], and records the reason.
    ///
    /// # Errors
    /// A failing disk.
    pub fn set_aside(
        &self,
        partitions: &[TopicPartition],
        reason: Reason,
        unique: impl FnMut() -> Uuid,
    ) -> Result<Vec<PathBuf>, DirectoryFailed> {
        for partition in partitions {
            set_aside::note(&*self.fs, &self.path_of(partition), reason);
        }
        self.mark_stray(partitions, unique)
    }

    /// Sets the `-future` directory of an unfinished move aside. Returns its new path.
    ///
    /// # Errors
    /// A failing disk.
    pub fn set_future_aside(
        &self,
        found: &FoundPartition,
        reason: Reason,
        unique: Uuid,
    ) -> Result<PathBuf, DirectoryFailed> {
        let TopicPartition { topic, partition } = &found.partition;
        let to = self.path.join(names::stray_partition_dir(topic, *partition, unique));
        set_aside::note(&*self.fs, &found.path, reason);
        let renamed = self.fs.rename(&found.path, &to).and_then(|()| self.fs.sync_dir(&self.path));
        renamed.map(|()| to).map_err(|cause| failed("renaming of", &found.path, cause))
    }

    /// Whether another log stands in the place of the one that the checkpoint names. The entry is
    /// then the only evidence that a replica is missing.
    fn hides_loss(&self, partition: &TopicPartition) -> bool {
        let Some(recorded) = self.checkpoints.durable().get(partition) else { return false };
        let dir = self.path_of(partition);
        !Safeguard::FileProvenance.is_disabled()
            && (matches!(self.topic_id(&dir), Ok(Some(id)) if id != recorded.topic_id)
                || self.is_copy(&dir).unwrap_or(false))
    }

    fn rename_partitions(
        &self,
        partitions: &[TopicPartition],
        name: fn(&str, PartitionIndex, Uuid) -> String,
        mut unique: impl FnMut() -> Uuid,
        renamed: &mut Vec<PathBuf>,
    ) -> Result<(), DirectoryFailed> {
        if partitions.is_empty() {
            return Ok(());
        }
        for partition in partitions {
            self.detach(partition);
            if !self.hides_loss(partition) {
                self.checkpoints.forget(partition);
            }
            let mut state = self.state();
            state.open.remove(partition);
            state.closed.remove(partition);
        }
        // On the disk too, and first: a new topic may get the name, and must not begin where the old one did.
        self.checkpoints.write()?;
        for partition in partitions {
            let from = self.partition_path(&partition.topic, partition.partition);
            let to = self.path.join(name(&partition.topic, partition.partition, unique()));
            match self.fs.rename(&from, &to) {
                Ok(()) => renamed.push(to),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(cause) => return Err(failed("renaming of", &from, cause)),
            }
        }
        small_files::sync_dir(&*self.fs, &self.path)?;
        partitions.iter().for_each(|partition| self.needs_no_recovery(partition));
        Ok(())
    }

    /// Removes a directory that was marked deleted.
    ///
    /// # Errors
    /// A failing disk.
    pub fn remove(&self, path: &Path) -> Result<(), DirectoryFailed> {
        let removed = if_present(self.fs.remove_dir_all(path));
        removed.map(drop).map_err(|cause| failed("removal of", path, cause))
    }
}
