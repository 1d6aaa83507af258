//! Restores segments from the journals of a log directory, before any log is opened.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::io;
use std::path::Path;

use protocol_compat::ids::{PartitionIndex, TopicId, TopicPartition};

use super::restore::{Target, read};
use crate::checkpointer::Checkpoints;
use crate::dirs::{current_partitions, failed};
use crate::disk::{FileRef, FileSystem};
use crate::format::journal::{self, BLOCK, Entry, FrameHeader, Layout, MARKS};
use crate::format::names;
use crate::log::{DirectoryFailed, evidence};

type Result<T> = std::result::Result<T, DirectoryFailed>;
type Key = (TopicId, PartitionIndex);

/// With this many logs, one pass over the file system is quicker than a sync of each segment.
const WRITE_BACK_FROM_LOGS: usize = 200;

/// The names of the journals in a log directory.
pub(crate) fn find(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<String>> {
    let files = evidence::list(fs, dir)?.into_iter().filter(|entry| !entry.is_dir);
    Ok(files.map(|entry| entry.name).filter(|name| name.starts_with(journal::PREFIX)).collect())
}

/// Durably removes the journals. Their entries must be in synced segments.
pub(crate) fn remove(fs: &dyn FileSystem, dir: &Path) -> Result<()> {
    find(fs, dir)?.into_iter().try_for_each(|name| {
        let path = dir.join(name);
        let removed = fs.remove_file(&path).and_then(|()| fs.sync_dir(dir));
        removed.map_err(|cause| failed("removal of", &path, cause))
    })
}

/// Replays and removes every journal. Returns whether a segment was changed. The call can be
/// repeated after a crash or an error.
pub(crate) fn run(fs: &dyn FileSystem, dir: &Path, checkpoints: &Checkpoints) -> Result<bool> {
    let mut replay = Replay::new(fs, dir, checkpoints, Target::apply);
    let (journals, mut is_damaged) = (find(fs, dir)?, false);
    if !journals.is_empty() && current_partitions(fs, dir)?.len() >= WRITE_BACK_FROM_LOGS {
        fs.write_back(dir);
    }
    for name in &journals {
        let path = dir.join(name);
        if replay.journal(&path, name)? {
            is_damaged = true;
            tracing::error!(
                path = %path.display(),
                "the journal is damaged: this replica may lack its last records"
            );
        }
    }
    if replay.logs.values().flatten().filter(|log| log.needs_sync).count() >= WRITE_BACK_FROM_LOGS {
        fs.write_back(dir);
    }
    let mut restored_bytes = 0;
    for (key, log) in replay.logs {
        restored_bytes += log.map_or(Ok(0), |log| log.finish(key.0, checkpoints))?;
    }
    checkpoints.durable().journals_replayed();
    if is_damaged {
        // Only these offsets will show which logs have lost records.
        checkpoints.write()?;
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
    let mut is_held = |name: &String| matches!(replay.journal(&dir.join(name), name), Ok(false));
    find(fs, dir).is_ok_and(|journals| journals.iter().all(&mut is_held))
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
    /// The partitions of the directory, once an entry needs them.
    names: Option<BTreeMap<Key, TopicPartition>>,
    /// `None` for a log that was deleted or moved.
    logs: BTreeMap<Key, Option<Target>>,
}

impl<'a> Replay<'a> {
    fn new(
        fs: &'a dyn FileSystem,
        dir: &'a Path,
        checkpoints: &'a Checkpoints,
        visit: Visit,
    ) -> Self {
        Self { visit, fs, dir, checkpoints, names: None, logs: BTreeMap::new() }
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
        let Self { visit, fs, dir, checkpoints, .. } = *self;
        let key = (entry.topic_id, entry.partition);
        let log = match self.logs.entry(key) {
            Occupied(known) => known.into_mut(),
            Vacant(new) => {
                let names = self.names.take().map_or_else(|| partitions_by_id(fs, dir), Ok)?;
                let name = self.names.insert(names).remove(&key);
                new.insert(name.map(|name| Target::new(fs, dir, checkpoints, name)).transpose()?)
            }
        };
        let Some(log) = log else { return Ok(()) };
        visit(log, fs, entry, batches)
            .map_err(|cause| failed("journal replay to", &log.path, cause))
    }
}

fn partitions_by_id(fs: &dyn FileSystem, dir: &Path) -> Result<BTreeMap<Key, TopicPartition>> {
    let mut by_id = BTreeMap::new();
    for name in current_partitions(fs, dir)? {
        let path = dir.join(names::partition_dir(&name.topic, name.partition));
        by_id.extend(evidence::topic_id(fs, &path)?.map(|id| ((id, name.partition), name)));
    }
    Ok(by_id)
}
