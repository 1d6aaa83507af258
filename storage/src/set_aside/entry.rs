//! Lists, measures and removes what is set aside in a log directory.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::{JOURNAL_SUFFIX, Reason, is_stray, read_note};
use crate::dirs::Lock;
use crate::disk::{FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::journal;
use crate::format::names::{self, PartitionDirName, SET_ASIDE_NOTE};
use crate::log::{DirectoryFailed, evidence, tail};
use crate::small_files::{self, if_present};

const METADATA_DIR: &str = "__cluster_metadata-0";
/// A running broker may still be filling a directory that changed this recently.
const SETTLED_AFTER_MS: i64 = 60_000;

/// A directory or file that is set aside.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Its path relative to the log directory.
    pub name: String,
    /// Its full path.
    pub path: PathBuf,
    /// The size of its files.
    pub size_bytes: u64,
    /// When it was set aside.
    pub since: Timestamp,
    /// Why it was set aside.
    pub reason: Reason,
    /// The partition of its records, if its files tell.
    pub partition: Option<(TopicId, PartitionIndex)>,
    log_dir: PathBuf,
    is_dir: bool,
}

/// Where a set-aside replica ends.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaEnd {
    /// The id of its topic.
    pub topic_id: TopicId,
    /// Its partition.
    pub partition: PartitionIndex,
    /// Its log start offset.
    pub start: Offset,
    /// The leader epoch of its last batch, and its log end offset. `None` if it has no records.
    pub last: Option<(LeaderEpoch, Offset)>,
}

/// The names of everything that is set aside in a log directory, with two directory listings.
///
/// # Errors
/// A failing disk.
pub fn names(fs: &dyn FileSystem, log_dir: &Path) -> Result<Vec<String>, DirectoryFailed> {
    let top = evidence::list(fs, log_dir)?.into_iter().filter(|entry| match entry.is_dir {
        true => is_stray(&entry.name),
        false => is_journal(&entry.name),
    });
    let metadata = evidence::list(fs, &log_dir.join(METADATA_DIR))?.into_iter().filter(|entry| {
        !entry.is_dir && names::starts_with_offset(&entry.name) && entry.name.ends_with(".damaged")
    });
    let metadata = metadata.map(|entry| format!("{METADATA_DIR}/{}", entry.name));
    Ok(top.map(|entry| entry.name).chain(metadata).collect())
}

fn is_journal(name: &str) -> bool {
    name.strip_suffix(JOURNAL_SUFFIX)
        .is_some_and(|name| journal::Layout::parse(&format!(".{name}")).is_some())
}

/// Everything that is set aside in a log directory.
///
/// # Errors
/// A failing disk.
pub fn list(fs: &dyn FileSystem, log_dir: &Path) -> Result<Vec<Entry>, DirectoryFailed> {
    let entries = names(fs, log_dir)?.into_iter().map(|name| Entry::read(fs, log_dir, name));
    entries.filter_map(Result::transpose).collect()
}

impl Entry {
    /// Measures one of [`names`] without reading records. `None` if it is gone or is no such name.
    ///
    /// # Errors
    /// A failing disk.
    pub fn read(
        fs: &dyn FileSystem,
        log_dir: &Path,
        name: String,
    ) -> Result<Option<Self>, DirectoryFailed> {
        let (path, is_dir) = (log_dir.join(&name), is_stray(&name));
        let (reason, noted_id) = match name.strip_prefix(METADATA_DIR) {
            _ if is_dir => read_note(fs, &path)?,
            Some(file) if file.ends_with(".damaged") => (Reason::Metadata, None),
            None if is_journal(&name) => (Reason::OrphanJournal, None),
            _ => return Ok(None),
        };
        let index = PartitionDirName::parse(&name).filter(|_| is_dir).map(|it| it.partition);
        let topic_id = || noted_id.or_else(|| evidence::intact_topic_id(fs, &path));
        let partition = index.and_then(|index| Some((topic_id()?, index)));
        let measure = || -> io::Result<(u64, Timestamp)> {
            if !is_dir {
                return Ok((fs.open(&path, OpenMode::Read)?.size()?, fs.modified(&path)?));
            }
            let files = fs.list(&path)?.into_iter().filter(|it| it.name != SET_ASIDE_NOTE);
            let since = fs.modified(&path.join(SET_ASIDE_NOTE)).or_else(|_| fs.modified(&path))?;
            Ok((files.map(|file| file.size).sum(), since))
        };
        let measured = if_present(measure()).map_err(|cause| failed("reading of", &path, cause))?;
        let Some((size_bytes, since)) = measured else { return Ok(None) };
        let log_dir = log_dir.to_owned();
        Ok(Some(Self { name, path, size_bytes, since, reason, partition, log_dir, is_dir }))
    }

    /// The offsets from the first to the last readable batch header, if there is any.
    #[must_use]
    pub fn offsets(&self, fs: &dyn FileSystem) -> Option<Range<Offset>> {
        let mut files = vec![self.path.clone()];
        if self.is_dir {
            files = tail::segments(fs, &self.path).ok()?.into_iter().map(|it| it.1).collect();
        }
        let first = files.iter().find_map(|path| tail::first_of(fs, path).ok()?)?;
        let last = files.iter().rev().find_map(|path| tail::last_of(fs, path).ok()?)?;
        Some(first.base_offset..last.next_offset())
    }

    /// Where a whole replica ends. `None` if its topic id or its end cannot be established.
    ///
    /// # Errors
    /// A failing disk.
    pub fn replica_end(&self, fs: &dyn FileSystem) -> Result<Option<ReplicaEnd>, DirectoryFailed> {
        let found = evidence::topic_id(fs, &self.path)?.zip(PartitionDirName::parse(&self.name));
        let Some((topic_id, PartitionDirName { partition, .. })) = found else { return Ok(None) };
        let last = match tail::end(fs, &self.path)? {
            tail::End::Empty => None,
            tail::End::Batch(last) => Some((last.partition_leader_epoch, last.next_offset())),
            tail::End::Unknown => return Ok(None),
        };
        let start = tail::start(fs, &self.path)?;
        Ok(Some(ReplicaEnd { topic_id, partition, start, last }))
    }

    /// Whether no running broker can still be filling it.
    ///
    /// # Errors
    /// A failing disk.
    pub fn is_settled(&self, fs: &dyn FileSystem, now: Timestamp) -> Result<bool, DirectoryFailed> {
        if !self.is_dir || !self.reason.is_gradual() {
            return Ok(true);
        }
        let files = evidence::list(fs, &self.path)?.into_iter().map(|it| self.path.join(it.name));
        let mut times = files.chain([self.path.clone()]).filter_map(|it| fs.modified(&it).ok());
        Ok(times.all(|time| now.0.saturating_sub(time.0) >= SETTLED_AFTER_MS))
    }
}

/// Deletes an entry. A broker may be running on its log directory.
///
/// # Errors
/// A running broker may still be writing to the entry, or the disk fails.
pub fn purge(fs: &dyn FileSystem, entry: &Entry, now: Timestamp) -> Result<(), DirectoryFailed> {
    let Entry { path, log_dir, .. } = entry;
    let mut _lock = None;
    if !entry.is_settled(fs, now)? {
        _lock = Some(Lock::take(fs, log_dir).map_err(|error| {
            let advice = format!("it changed in the last minute, and {error}: try again later");
            failed("removal of", path, io::Error::other(advice))
        })?);
    }
    purge_settled(fs, entry)
}

pub(super) fn purge_settled(fs: &dyn FileSystem, entry: &Entry) -> Result<(), DirectoryFailed> {
    let Entry { path, is_dir, .. } = entry;
    let removed = if *is_dir { fs.remove_dir_all(path) } else { fs.remove_file(path) };
    let synced = if_present(removed.and_then(|()| small_files::sync_parent(fs, path)));
    synced.map(drop).map_err(|cause| failed("removal of", path, cause))
}
