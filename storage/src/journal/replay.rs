//! Restores segments from the journals of a log directory, before any log is opened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use protocol_compat::ids::{PartitionIndex, TopicId, TopicPartition};
use rustix::process::{Resource, getrlimit};

use super::list;
use super::restore::{self, Target, read};
use super::waiting::Waiting;
use crate::ballast;
use crate::checkpointer::Checkpoints;
use crate::disk::{FileRef, FileSystem};
use crate::durable_offsets::Run;
use crate::failure::failed;
use crate::format::journal::{self, BLOCK, Entry, FrameHeader, Layout, MARKS};
use crate::format::manifest::is_later_generation;
use crate::format::names;
use crate::log::DirectoryFailed;
use crate::log::evidence::{self, current_partitions};
use crate::mutation::Safeguard;
use crate::set_aside::JOURNAL_SUFFIX;

type Result<T> = std::result::Result<T, DirectoryFailed>;
type Key = (TopicId, PartitionIndex);

/// With this many logs, one pass over the file system is quicker than a sync of each segment.
const WRITE_BACK_FROM_LOGS: usize = 200;

/// The names of the journals in a log directory, in order. A log that has changed its journal
/// has its later entries in the later one.
pub(crate) fn find(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<String>> {
    let files = evidence::list(fs, dir)?.into_iter().filter(|entry| !entry.is_dir);
    Ok(files.map(|entry| entry.name).filter(|name| name.starts_with(journal::PREFIX)).collect())
}

/// Durably removes the journals. Their entries must be in synced segments.
pub(crate) fn remove(fs: &dyn FileSystem, dir: &Path) -> Result<()> {
    ballast::release_journals(fs, dir);
    list::remove(fs, dir)?;
    find(fs, dir)?.into_iter().try_for_each(|name| {
        let path = dir.join(name);
        let removed = fs.remove_file(&path).and_then(|()| fs.sync_dir(dir));
        removed.map_err(|cause| failed("removal of", &path, cause))
    })
}

/// Replays and removes every journal. Returns whether a segment was changed. The call can be
/// repeated after a crash or an error. `others` are the node's other log directories, to which an
/// operator may have moved a partition.
pub(crate) fn run(
    fs: &dyn FileSystem,
    dir: &Path,
    others: &[&Path],
    checkpoints: &Checkpoints,
) -> Result<bool> {
    // The segments may need this space for the entries that they lack.
    ballast::release_journals(fs, dir);
    let mut restored_bytes = restore::resume(fs, dir, &[&[dir], others].concat())?;
    let mut replay = Replay { others, ..Replay::new(fs, dir, checkpoints, Target::apply) };
    let (journals, mut damaged, mut orphans) = (find(fs, dir)?, BTreeSet::new(), BTreeSet::new());
    if !journals.is_empty() && current_partitions(fs, dir)?.len() >= WRITE_BACK_FROM_LOGS {
        fs.write_back(dir);
    }
    let mut has_set_aside = false;
    let read = |replay: &mut Replay<'_>, name: &str| {
        let path = dir.join(name);
        tracing::info!(path = %path.display(), logs_done = replay.is_found.len(), "reading the journal");
        if replay.journal(&path, name)? && damaged.insert(name.to_owned()) {
            tracing::error!(
                path = %path.display(),
                "the journal is damaged: this replica may lack its last records"
            );
        }
        orphans.extend(std::mem::take(&mut replay.has_unknown_entries).then(|| name.to_owned()));
        Ok(())
    };
    replay.run(&journals, read, |logs| {
        has_set_aside |= logs.values().any(Target::has_set_aside);
        if logs.values().filter(|log| log.needs_sync).count() >= WRITE_BACK_FROM_LOGS {
            fs.write_back(dir);
        }
        for (key, log) in logs {
            restored_bytes += log.finish(fs, key.0, checkpoints)?;
        }
        Ok(())
    })?;
    checkpoints.durable().journals_replayed();
    if !damaged.is_empty() || has_set_aside {
        // Only these offsets will show which logs have lost records.
        checkpoints.write()?;
    }
    list::remove(fs, dir)?;
    for name in orphans {
        let from = dir.join(&name);
        let to = dir.join(format!("{}{JOURNAL_SUFFIX}", name.trim_start_matches('.')));
        let renamed = fs.rename(&from, &to).and_then(|()| fs.sync_dir(dir));
        renamed.map_err(|cause| failed("renaming of", &from, cause))?;
        tracing::warn!(
            journal = %from.display(), set_aside = %to.display(),
            "set aside a journal whose partitions are not in this log directory: if they were \
             moved, move the journal to them under its old name"
        );
    }
    if !journals.is_empty() {
        remove(fs, dir)?;
        tracing::info!(path = %dir.display(), restored_bytes, "replayed the journal");
    }
    Ok(restored_bytes > 0)
}

/// Whether the segments are known to hold every entry of the journals. Changes nothing.
pub(crate) fn is_redundant(fs: &dyn FileSystem, dir: &Path, checkpoints: &Checkpoints) -> bool {
    let mut replay = Replay::new(fs, dir, checkpoints, Target::compare);
    let Ok(journals) = find(fs, dir) else { return false };
    let read = |replay: &mut Replay<'_>, name: &str| {
        let path = dir.join(name);
        if replay.journal(&path, name)? {
            return Err(failed("reading of", &path, io::ErrorKind::InvalidData.into()));
        }
        Ok(())
    };
    replay.run(&journals, read, |_| Ok(())).is_ok()
}

/// How many logs replay may keep open. Each may need two descriptors.
fn open_logs_max(fs: &dyn FileSystem) -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|it| usize::try_from(it / 3).ok());
    let capacity = fs.open_files().map(|cache| cache.capacity() / 3 * 2);
    limit.into_iter().chain(capacity).min().unwrap_or(usize::MAX).max(1)
}

struct Reader<'a> {
    file: FileRef,
    path: &'a Path,
    layout: Layout,
}

impl Reader<'_> {
    fn read(&self, position: u64, size: usize) -> Result<Vec<u8>> {
        read(&*self.file, position, size).map_err(|cause| failed("reading of", self.path, cause))
    }

    /// The first sequence and the position of each region that has frames, oldest first.
    fn regions(&self) -> Result<Vec<(u64, u64)>> {
        let (Layout { region_bytes, salt }, mut regions) = (self.layout, Vec::new());
        for position in (0..).map(|index| self.layout.region_position(index)) {
            let block = self.read(position, BLOCK)?;
            let first = match FrameHeader::parse(salt, &block) {
                _ if block.is_empty() => break,
                Some((header, ..)) => Some(header),
                None => {
                    let region = self.read(position, region_bytes)?;
                    journal::frames(salt, &region).map(|(header, _)| header).next()
                }
            };
            regions.extend(first.map(|header| (header.sequence, position)));
        }
        regions.sort_unstable();
        Ok(regions)
    }
}

/// What to do with an entry and its batches.
type Visit = fn(&mut Target, &dyn FileSystem, &Entry, &[u8]) -> io::Result<()>;

struct Replay<'a> {
    visit: Visit,
    fs: &'a dyn FileSystem,
    dir: &'a Path,
    checkpoints: &'a Checkpoints,
    others: &'a [&'a Path],
    /// The partitions of each log directory, once an entry needs them.
    names: BTreeMap<&'a Path, BTreeMap<Key, TopicPartition>>,
    /// The partitions that the checkpoints name, once an entry needs them.
    recorded: Option<BTreeMap<Key, (TopicPartition, u64)>>,
    /// The open logs.
    logs: BTreeMap<Key, Target>,
    logs_max: usize,
    has_checkpoint: bool,
    /// The logs of all passes so far; false for one that the broker deleted or moved.
    is_found: BTreeMap<Key, bool>,
    waiting: Waiting<Key>,
    needs_pass: bool,
    /// A log is missing, and no checkpoint exists that could show its deletion.
    has_unknown_entries: bool,
}

impl<'a> Replay<'a> {
    fn new(
        fs: &'a dyn FileSystem,
        dir: &'a Path,
        checkpoints: &'a Checkpoints,
        visit: Visit,
    ) -> Self {
        let (others, names, recorded, logs, is_found, has_unknown_entries) = Default::default();
        Self {
            visit,
            fs,
            dir,
            checkpoints,
            others,
            names,
            recorded,
            logs,
            logs_max: open_logs_max(fs),
            has_checkpoint: checkpoints.durable().run() != Run::Missing,
            is_found,
            waiting: Waiting::default(),
            needs_pass: true,
            has_unknown_entries,
        }
    }

    /// Visits the entries of as many waiting logs as may be open. Returns whether any log is open.
    fn open_waiting(&mut self) -> Result<bool> {
        while self.logs.len() < self.logs_max
            && let Some(entries) = self.waiting.pop()
        {
            entries.iter().try_for_each(|(entry, batches)| self.entry(entry, batches))?;
        }
        Ok(!self.logs.is_empty())
    }

    /// Reads the journals until every log has been visited. `close` gets the logs whose entries
    /// have all been visited.
    fn run(
        &mut self,
        journals: &[String],
        mut read: impl FnMut(&mut Self, &str) -> Result<()>,
        mut close: impl FnMut(BTreeMap<Key, Target>) -> Result<()>,
    ) -> Result<()> {
        while std::mem::take(&mut self.needs_pass) {
            self.waiting = Waiting::default();
            journals.iter().try_for_each(|name| read(self, name))?;
            while self.open_waiting()? {
                close(std::mem::take(&mut self.logs))?;
            }
        }
        Ok(())
    }

    /// Returns whether frames are missing that were durable and needed.
    fn journal(&mut self, path: &Path, name: &str) -> Result<bool> {
        let unreadable = |cause| failed("replay of", path, cause);
        let layout = Layout::parse(name).ok_or_else(|| {
            let advice = "unknown journal format: start and stop the Kelda version that wrote it";
            unreadable(io::Error::other(advice))
        })?;
        let reader =
            Reader { file: self.fs.open_uncached(path).map_err(unreadable)?, path, layout };
        let (mut needed, mut durable, mut is_truncated) = (1, 1, false);
        for (mark, _) in journal::frames(layout.salt, &reader.read(0, MARKS * BLOCK)?) {
            (needed, durable) = (mark.needed.max(needed), mark.durable.max(durable));
        }
        let (regions, mut intact) = (reader.regions()?, Vec::new());
        let first = regions.partition_point(|(sequence, _)| *sequence <= needed).saturating_sub(1);
        for (_, position) in &regions[first..] {
            let region = reader.read(*position, layout.region_bytes)?;
            is_truncated |= region.len() < layout.region_bytes;
            for (header, body) in journal::frames(layout.salt, &region) {
                (needed, durable) = (header.needed.max(needed), header.durable.max(durable));
                if header.sequence >= needed {
                    intact.push(header.sequence);
                    journal::entries(body)
                        .try_for_each(|(entry, data)| self.entry(&entry, data))?;
                }
            }
        }
        intact.retain(|sequence| (needed..durable).contains(sequence));
        Ok(is_truncated || (intact.len() as u64) < durable.saturating_sub(needed))
    }

    fn entry(&mut self, entry: &Entry, batches: &[u8]) -> Result<()> {
        let key = (entry.topic_id, entry.partition);
        if !self.is_found.contains_key(&key) {
            if self.logs.len() >= self.logs_max {
                // Without a checkpoint, an unknown log must be found while its journal is read.
                self.needs_pass |= !self.has_checkpoint || !self.waiting.push(key, *entry, batches);
                return Ok(());
            }
            let target = self.target(key)?;
            self.is_found.insert(key, target.is_some());
            self.logs.extend(target.map(|target| (key, target)));
        }
        let Some(log) = self.logs.get_mut(&key) else {
            self.has_unknown_entries |= !self.is_found[&key]
                && !self.has_checkpoint
                && !Safeguard::ProofOfDeletion.is_disabled();
            return Ok(());
        };
        (self.visit)(log, self.fs, entry, batches)
            .map_err(|cause| failed("journal replay to", &log.path, cause))
    }

    /// The broker removes a log from the checkpoints before it renames the log's directory. A
    /// missing log that they still name was therefore moved or lost.
    fn target(&mut self, key: Key) -> Result<Option<Target>> {
        let Self { fs, dir, checkpoints, others, .. } = *self;
        let target = |holder, name| Target::new(fs, [holder, dir], checkpoints, name).map(Some);
        if let Some(name) = self.name_in(dir, key)? {
            return target(dir, name);
        }
        let durable = checkpoints.durable();
        if !self.has_checkpoint || Safeguard::ProofOfDeletion.is_disabled() {
            return Ok(None);
        }
        let recorded = self.recorded.get_or_insert_with(|| {
            let all = durable.partitions().into_iter();
            all.filter_map(|name| {
                let recorded = durable.get(&name)?;
                Some(((recorded.topic_id, name.partition), (name, recorded.generation)))
            })
            .collect()
        });
        let recorded = recorded.remove(&key);
        // The failure of another disk is no reason to fail this one.
        for &other in others {
            let Ok(Some(name)) = self.name_in(other, key) else { continue };
            let path = other.join(names::partition_dir(&name.topic, name.partition));
            let Ok(Some(manifest)) = evidence::read_manifest(fs, &path) else { continue };
            let found = manifest.generation;
            if recorded
                .as_ref()
                .is_none_or(|(_, it)| *it == found || is_later_generation(found, *it))
                && let Ok(moved) = target(other, name)
            {
                return Ok(moved);
            }
        }
        recorded.map_or(Ok(None), |(name, _)| target(dir, name))
    }

    fn name_in(&mut self, dir: &'a Path, key: Key) -> Result<Option<TopicPartition>> {
        if !self.names.contains_key(dir) {
            self.names.insert(dir, partitions_by_id(self.fs, dir, self.checkpoints)?);
        }
        Ok(self.names.get_mut(dir).and_then(|names| names.remove(&key)))
    }
}

fn partitions_by_id(
    fs: &dyn FileSystem,
    dir: &Path,
    checkpoints: &Checkpoints,
) -> Result<BTreeMap<Key, TopicPartition>> {
    let mut by_id = BTreeMap::new();
    for name in current_partitions(fs, dir)? {
        let path = dir.join(names::partition_dir(&name.topic, name.partition));
        let is_listed = checkpoints.lists(&name);
        let id = match evidence::topic_id(fs, &path) {
            Err(error) if !is_listed && error.cause.kind() == io::ErrorKind::PermissionDenied => {
                None
            }
            id => id?,
        };
        let Some(key) = id.map(|id| (id, name.partition)) else { continue };
        // A copy under another name has the same topic id.
        if evidence::has_own_name(fs, &path)?
            .unwrap_or_else(|| is_listed || !by_id.contains_key(&key))
        {
            by_id.insert(key, name);
        }
    }
    Ok(by_id)
}
