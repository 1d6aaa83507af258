//! Verification and repair of partition directories without a broker: `kelda log verify|repair`.

mod filler;
mod inspect;

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use protocol_compat::ids::{Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, Uuid};

pub use self::inspect::Inspection;
use self::inspect::{Inspector, Piece};
use super::{DirError, Lock, Provenance, kept_page_cache};
use crate::checkpointer::Checkpoints;
use crate::disk::{FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::names::{
    self, INDEX_SUFFIX, LOG_SUFFIX, PartitionDirKind, PartitionDirName, SNAPSHOT_SUFFIX, TMP_SUFFIX,
};
use crate::format::{partition_metadata, producer_snapshot};
use crate::journal::{list, replay};
use crate::log::evidence::{self, Evidence};
use crate::log::tracker::{Home, Tracker};
use crate::log::{
    CleanupPolicy, Damage, DirectoryFailed, Log, LogConfig, LogError, OpenArgs, clean, truncate,
};
use crate::set_aside::Reason;
use crate::small_files;

/// A log directory as a tool sees it. Opening it leaves the clean-shutdown marker in place.
#[derive(Debug)]
pub struct OfflineDir {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    checkpoints: Arc<Checkpoints>,
    in_cache: bool,
    /// Keeps brokers out of the directory.
    lock: Option<Box<dyn Debug + Send + Sync>>,
}

impl OfflineDir {
    /// Opens a log directory for inspection only.
    ///
    /// # Errors
    /// A failing disk.
    pub fn read(fs: Arc<dyn FileSystem>, path: &Path) -> Result<Self, DirError> {
        let mut this = Self::open(fs, path)?;
        this.in_cache = this.in_cache && replay::is_redundant(&*this.fs, path, &this.checkpoints);
        Ok(this)
    }

    fn open(fs: Arc<dyn FileSystem>, path: &Path) -> Result<Self, DirError> {
        let checkpoints = Arc::new(Checkpoints::read(fs.clone(), path.to_owned())?);
        let in_cache = kept_page_cache(&*fs, path)?;
        if replay::find(&*fs, path)?.is_empty() {
            checkpoints.durable().journals_replayed();
        }
        Ok(Self { fs, path: path.to_owned(), checkpoints, in_cache, lock: None })
    }

    fn open_locked(fs: Arc<dyn FileSystem>, path: &Path) -> Result<Self, DirError> {
        Ok(Self { lock: Some(Box::new(Lock::take(&*fs, path)?)), ..Self::open(fs, path)? })
    }

    /// Opens a log directory for repairs, replays its journals, and keeps brokers out until it is dropped.
    ///
    /// # Errors
    /// A broker uses the directory, or the disk fails.
    pub fn lock(fs: Arc<dyn FileSystem>, path: &Path) -> Result<Self, DirError> {
        let this = Self::open_locked(fs, path)?;
        list::require(&*this.fs, path, &this.checkpoints)?;
        replay::run(&*this.fs, path, &[], &this.checkpoints)?;
        Ok(this)
    }

    /// Describes the problem and its remedies, if a crashed broker's dot files are missing.
    ///
    /// # Errors
    /// A failing disk.
    pub fn missing_journal(&self) -> Result<Option<String>, DirectoryFailed> {
        list::left_behind(&*self.fs, &self.path, &self.checkpoints)
    }

    /// Lets a log directory open without its missing journal. Every log in it then counts as
    /// damaged, until it is replicated again or repaired. Returns the number of those logs, and
    /// changes nothing if no journal is missing.
    ///
    /// # Errors
    /// A broker uses the directory, or the disk fails.
    pub fn abandon_journal(fs: Arc<dyn FileSystem>, path: &Path) -> Result<usize, DirError> {
        let this = Self::open_locked(fs, path)?;
        if this.missing_journal()?.is_none() {
            return Ok(0);
        }
        let (fs, partitions) = (&*this.fs, this.partitions()?);
        for dir in &partitions {
            let committed = this.checkpoints.get(&partition_of(dir)).unwrap_or_default();
            evidence::mark_journal_lost(fs, dir, committed.high_watermark)?;
        }
        // Dot files of another run say nothing about this one.
        for name in [names::CLEAN_SHUTDOWN, names::PAGE_CACHE] {
            small_files::remove(fs, &path.join(name))?;
        }
        small_files::sync_dir(fs, path)?;
        list::remove(fs, path)?;
        Ok(partitions.len())
    }

    /// The partition directories that exist or that a checkpoint names, except the metadata log
    /// and directories that are no replicas.
    ///
    /// # Errors
    /// A failing disk.
    pub fn partitions(&self) -> Result<Vec<PathBuf>, DirectoryFailed> {
        let mut all = evidence::current_partitions(&*self.fs, &self.path)?;
        all.retain(|it| {
            let dir = self.path.join(names::partition_dir(&it.topic, it.partition));
            match Provenance::of(&*self.fs, &dir, &self.checkpoints, it) {
                Ok(provenance) => provenance != Provenance::Foreign,
                Err(error) => error.cause.kind() != io::ErrorKind::PermissionDenied,
            }
        });
        all.extend(self.checkpoints.partitions());
        let names = all.iter().map(|it| names::partition_dir(&it.topic, it.partition));
        Ok(names.filter(|name| !name.contains('/')).map(|name| self.path.join(name)).collect())
    }

    /// Whether the segments may lack records that only a journal has.
    ///
    /// # Errors
    /// A failing disk.
    pub fn needs_replay(&self) -> Result<bool, DirectoryFailed> {
        Ok(!self.in_cache && !replay::find(&*self.fs, &self.path)?.is_empty())
    }

    fn evidence(&self, dir: &Path) -> Result<Evidence, DirectoryFailed> {
        Evidence::gather(&*self.fs, dir, &self.checkpoints, &partition_of(dir), self.in_cache)
    }

    /// The damage, if a copy of another partition stands in the place of a checkpointed log.
    fn misplaced(&self, dir: &Path) -> Result<Option<Damage>, DirectoryFailed> {
        let is_recorded = self.checkpoints.durable().get(&partition_of(dir)).is_some();
        let is_misplaced = is_recorded && evidence::has_own_name(&*self.fs, dir)? == Some(false);
        let reason =
            "the directory is a copy of another partition: move it out of the log directory";
        Ok(is_misplaced.then(|| Damage::new(dir.join(names::MANIFEST), 0, reason)))
    }

    /// Reads every file of a partition directory, and changes nothing.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn inspect(&self, dir: &Path) -> Result<Inspection, DirectoryFailed> {
        if let Some(damage) = self.misplaced(dir)? {
            return Ok(Inspection { damage: vec![damage], ..Inspection::default() });
        }
        let evidence = self.evidence(dir)?;
        // Nothing says what was durable in files that were copied out of their log directory.
        let is_unknown = evidence.manifest.is_none() && evidence.expected_end == Offset(0);
        Inspector::run(&*self.fs, dir, &evidence, self.in_cache || is_unknown)
    }

    /// Rewrites damaged segments from their intact batches, and rebuilds derived files. Returns what
    /// was found, and the `-stray` directory with the original segments. An interrupted repair can
    /// be repeated.
    ///
    /// # Errors
    /// The directory was not opened with [`OfflineDir::lock`], or the disk fails.
    pub fn repair(
        &self,
        dir: &Path,
        unique: Uuid,
    ) -> Result<(Inspection, Option<PathBuf>), LogError> {
        if self.lock.is_none() {
            return Err(failed(
                "repair of",
                dir,
                io::Error::other("the log directory is not locked"),
            )
            .into());
        }
        if let Some(damage) = self.misplaced(dir)? {
            return Err(failed("repair of", dir, io::Error::other(damage.reason)).into());
        }
        let fs = &*self.fs;
        clean::recover(fs, dir, &evidence::list(fs, dir)?)?;
        let found = self.inspect(dir)?;
        if found.damage.is_empty() && found.rebuildable.is_empty() {
            return Ok((found, None));
        }
        let mut evidence = self.evidence(dir)?;
        let recorded = self.checkpoints.durable().get(&partition_of(dir));
        let topic_id = evidence::topic_id(fs, dir)?.or_else(|| recorded.map(|it| it.topic_id));
        let home = Home {
            fs: self.fs.clone(),
            dir: dir.to_owned(),
            partition: partition_of(dir),
            checkpoints: self.checkpoints.clone(),
            set_aside: Arc::default(),
            unique,
            index_interval_bytes: LogConfig::default().index_interval_bytes,
        };
        small_files::create_dir(fs, dir).map_err(|cause| failed("creation of", dir, cause))?;
        let mut stray = None;
        if let Some(first) = found.damage.first() {
            // If the repair is interrupted, the next one must reach the same end offset.
            evidence::write_marker(fs, dir, first, found.end)?;
        }
        // First, because the next repair would no longer find the loss.
        forget_lost_batches(fs, dir, &found.lost)?;
        if !found.rewrites.is_empty() || !found.superseded.is_empty() {
            let originals = stray.insert(home.create_stray_dir(Reason::Truncated)?);
            for name in found.superseded.iter().map(|base| names::file_name(*base, LOG_SUFFIX)) {
                small_files::move_file(fs, &dir.join(&name), &originals.join(&name))
                    .and_then(|()| fs.sync_dir(dir))
                    .map_err(|cause| failed("repair of", dir, cause))?;
            }
            for (base, pieces) in found.rewrites.iter().rev() {
                rewrite(fs, dir, originals, *base, pieces)
                    .map_err(|cause| failed("repair of", dir, cause))?;
            }
            evidence.suspect = found.rewrites.keys().next().map(|base| (*base, u64::MAX));
        }
        (evidence.doubt, evidence.is_repair) = (None, true);
        // The topic may be tiered. If it is not, the broker moves the log start to the first segment.
        evidence.remote_start = evidence.remote_start.or(evidence.checkpointed_start);
        for path in &found.rebuildable {
            // Without a manifest, only a missing offset index makes recovery rebuild the others.
            let is_index =
                path.extension().is_some_and(|it| it.to_string_lossy().ends_with("index"));
            let path = if is_index { path.with_extension("index") } else { path.clone() };
            small_files::remove(fs, &path)?;
        }
        if let Some(start) = evidence.remote_start {
            ensure_first_snapshot(fs, dir, start)?;
        }
        if let Some(manifest) = &mut evidence.manifest {
            manifest.segments.retain(|base, _| !found.rewrites.contains_key(base));
            if let Some(last) = found.lost.last() {
                manifest.rules.contiguous_from = manifest.rules.contiguous_from.max(last.end);
            }
        }
        reopen(home, topic_id, evidence)?;
        evidence::remove_marker(fs, dir)?;
        Ok((found, stray))
    }
}

/// The checkpoints say nothing about a directory that is not a current partition.
fn partition_of(dir: &Path) -> TopicPartition {
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    match PartitionDirName::parse(&name).filter(|it| it.kind == PartitionDirKind::Current) {
        Some(it) => TopicPartition { topic: it.topic.into(), partition: it.partition },
        None => TopicPartition { topic: name.into(), partition: PartitionIndex(i32::MAX) },
    }
}

/// Replaces a segment atomically, after a copy of the original is durable.
fn rewrite(
    fs: &dyn FileSystem,
    dir: &Path,
    originals: &Path,
    base: Offset,
    pieces: &[Piece],
) -> io::Result<()> {
    let name = names::file_name(base, LOG_SUFFIX);
    let (path, temporary) = (dir.join(&name), dir.join(format!("{name}{TMP_SUFFIX}")));
    if fs.exists(&path)? {
        small_files::copy_tail(fs, &path, 0, &originals.join(&name))?;
    }
    let file = fs.open(&temporary, OpenMode::Truncate)?;
    for piece in pieces {
        match piece {
            Piece::Kept(range) => {
                small_files::append_range(&*fs.open_uncached(&path)?, range.clone(), &*file)?
            }
            Piece::New(bytes) => file.write_all_at(std::slice::from_ref(bytes), file.size()?)?,
        }
    }
    file.sync_data()?;
    small_files::remove_if_present(fs, &dir.join(names::file_name(base, INDEX_SUFFIX)))?;
    fs.sync_dir(dir)?;
    fs.rename(&temporary, &path)?;
    fs.sync_dir(dir)
}

/// Keeps the retry of a lost batch from being acknowledged as a duplicate. The producer's last
/// sequence number stays, so that its next batch is accepted.
fn forget_lost_batches(
    fs: &dyn FileSystem,
    dir: &Path,
    lost: &[Range<Offset>],
) -> Result<(), DirectoryFailed> {
    /// No batch that a producer sends is this long.
    const MATCHES_NO_RETRY: i32 = i32::MAX;
    for entry in evidence::list(fs, dir)? {
        let offset = names::parse_file_name(&entry.name, SNAPSHOT_SUFFIX);
        if offset.zip(lost.first()).is_none_or(|(offset, first)| offset <= first.start) {
            continue;
        }
        let path = dir.join(&entry.name);
        let bytes = evidence::read(fs, &path)?.unwrap_or_default();
        let Ok(mut producers) = producer_snapshot::parse(&bytes) else { continue };
        for producer in &mut producers {
            if lost.iter().any(|it| it.contains(&producer.last_offset)) {
                producer.offset_delta = MATCHES_NO_RETRY;
            }
        }
        let changed = producer_snapshot::encode(&producers);
        if changed != bytes {
            small_files::replace(fs, &path, changed)
                .map_err(|cause| failed("repair of", &path, cause))?;
        }
    }
    Ok(())
}

/// A log with remote records opens only with a producer snapshot at its first segment.
fn ensure_first_snapshot(
    fs: &dyn FileSystem,
    dir: &Path,
    log_start: Offset,
) -> Result<(), DirectoryFailed> {
    let segments = evidence::segment_sizes(&evidence::list(fs, dir)?);
    match segments.first() {
        Some(&(base, _)) if base > log_start && !truncate::has_snapshot(fs, dir, base)? => {
            let path = dir.join(names::file_name(base, SNAPSHOT_SUFFIX));
            small_files::replace(fs, &path, producer_snapshot::encode(&[]))
                .map_err(|cause| failed("repair of", &path, cause))
        }
        _ => Ok(()),
    }
}

/// Recovers and closes the log, which rebuilds the derived files and proves that it opens.
fn reopen(home: Home, topic_id: Option<TopicId>, evidence: Evidence) -> Result<(), LogError> {
    // The topic's settings are unknown. With these, recovery accepts gaps and expires no producer.
    let cleanup_policy = CleanupPolicy { delete: false, compact: true };
    let config = LogConfig { cleanup_policy, ..LogConfig::default() };
    let args = OpenArgs {
        recovery_point: evidence.recovery_point(),
        log_start: evidence.offsets.log_start,
        clean_shutdown: false,
        in_cache: false,
        now: Timestamp(0),
    };
    let (fs, dir) = (home.fs.clone(), home.dir.clone());
    let tracker = topic_id.map(|topic_id| Tracker::new(home, topic_id, &evidence));
    let (mut log, _) = Log::open_with(fs, dir, config, args, evidence, tracker.clone())?;
    if let Some(topic_id) = topic_id {
        log.set_identity(partition_metadata::encode(topic_id).into_bytes());
    }
    log.run_blocking()?;
    log.close().run().into_result()?;
    if let Some(tracker) = tracker {
        // Closing a log without records does not write its manifest.
        tracker.lock()?.update(|_| {})?;
    }
    Ok(())
}
