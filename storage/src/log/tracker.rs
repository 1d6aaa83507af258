//! Keeps the manifest of an open log up to date. Logs opened through a log directory have one.
//!
//! Jobs add a statement to the manifest after it has become true on disk, and remove it before
//! they make it false. Everything that takes the lock may block and is for pool threads.
//!
//! A segment's entry or a new leader epoch is appended to the file. Every other change replaces the
//! file: see [`crate::format::manifest`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use protocol_compat::ids::{Offset, TopicId, TopicPartition, Uuid};

use super::DirectoryFailed;
use super::evidence::{self, Evidence};
use super::types::Starts;
use crate::checkpointer::Checkpoints;
use crate::disk::{FileRef, FileSystem, OpenMode};
use crate::durable_offsets::{Recorded, SharedOffsets, lock};
use crate::failure::failed;
use crate::format::epoch_checkpoint::{self, EpochEntry};
use crate::format::manifest::{
    GENERATION_STEP_END, HeaderRules, Manifest, Offsets, SegmentEntry, is_later_generation,
};
use crate::format::names::{self, EPOCH_CHECKPOINT, MANIFEST};
use crate::mutation::Safeguard;
use crate::set_aside::{self, Reason};
use crate::small_files;
use crate::syncs::{self, Syncs};

/// A log's place in its log directory.
#[derive(Debug)]
pub(crate) struct Home {
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) dir: PathBuf,
    pub(crate) partition: TopicPartition,
    pub(crate) checkpoints: Arc<Checkpoints>,
    /// Counts the truncations that set committed records aside.
    pub(crate) set_aside: Arc<AtomicU64>,
    /// Seeds generations and the names of `-stray` directories.
    pub(crate) unique: Uuid,
    pub(crate) index_interval_bytes: u32,
}

impl Home {
    /// Creates a new `-stray` directory beside the log.
    pub(crate) fn create_stray_dir(&self, reason: Reason) -> Result<PathBuf, DirectoryFailed> {
        let Self { fs, dir, partition, unique, .. } = self;
        let parent = dir.parent().unwrap_or_else(|| Path::new(""));
        let mut id = unique.as_u128();
        let mut create = || loop {
            let unique = Uuid::from_u128(id);
            let name = names::stray_partition_dir(&partition.topic, partition.partition, unique);
            let path = parent.join(name);
            if !fs.exists(&path)? {
                return small_files::create_dir(&**fs, &path).map(|()| path);
            }
            id = id.wrapping_add(1);
        };
        let path = create().map_err(|cause| failed("creation of a directory in", parent, cause))?;
        let topic_id = evidence::intact_topic_id(&**fs, dir);
        set_aside::note_with_topic(&**fs, &path, reason, topic_id);
        Ok(path)
    }
}

#[derive(Debug)]
struct State {
    manifest: Manifest,
    /// A copy of the manifest's rules that readers share.
    rules: Arc<HeaderRules>,
    /// `None` until this process has replaced the file, which may end in a torn line.
    file: Option<FileSize>,
    /// The file differs from `manifest`.
    is_dirty: bool,
    /// The directory may belong to another log now.
    is_detached: bool,
}

impl State {
    fn share_rules(&mut self) {
        if *self.rules != self.manifest.rules {
            self.rules = Arc::new(self.manifest.rules.clone());
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct FileSize {
    first_line: u64,
    appended: u64,
}

#[derive(Debug)]
pub(crate) struct Tracker {
    pub(crate) home: Home,
    pub(crate) offsets: Arc<SharedOffsets>,
    state: Mutex<State>,
    rebuilt_transaction_indexes: AtomicU64,
    /// See [`Tracker::sync_epochs`].
    has_unsynced_epochs: AtomicBool,
    is_discarded: AtomicBool,
}

/// Exclusive access to the manifest and to the files that it describes.
pub(crate) struct Locked<'a> {
    tracker: &'a Tracker,
    state: MutexGuard<'a, State>,
}

impl Tracker {
    pub(crate) fn new(home: Home, topic_id: TopicId, evidence: &Evidence) -> Arc<Self> {
        let generation = evidence.manifest.as_ref().map_or(0, |manifest| manifest.generation);
        let recorded =
            Recorded { topic_id, generation, offsets: evidence.offsets, journaled: Offset(0) };
        let offsets = home.checkpoints.durable().share(recorded);
        let earlier = home.checkpoints.durable().get(&home.partition).map_or(0, |it| it.generation);
        let mut manifest = evidence.manifest.clone().unwrap_or_else(|| Manifest::new(topic_id));
        // A repair of an outdated directory must overtake the recorded generation.
        if evidence.manifest.is_none() || is_later_generation(earlier, generation) {
            manifest.generation = next_generation(earlier, home.unique);
        }
        let name = names::partition_dir(&home.partition.topic, home.partition.partition);
        manifest.name_crc.get_or_insert_with(|| evidence::name_crc(&name));
        manifest.has_epoch_lines = false;
        let is_dirty = evidence.manifest.as_ref() != Some(&manifest);
        let rules = Arc::new(manifest.rules.clone());
        let state = Mutex::new(State { manifest, rules, file: None, is_dirty, is_detached: false });
        let (rebuilt_transaction_indexes, has_unsynced_epochs, is_discarded) = Default::default();
        Arc::new(Self {
            home,
            offsets,
            state,
            rebuilt_transaction_indexes,
            has_unsynced_epochs,
            is_discarded,
        })
    }

    /// Makes the log directory record this log's offsets.
    pub(crate) fn register(&self) {
        let Home { checkpoints, partition, .. } = &self.home;
        checkpoints.durable().register(partition.clone(), Arc::clone(&self.offsets));
    }

    /// Waits for a running update and refuses later ones. Reads and scrubs can outlive their log.
    pub(crate) fn detach(&self) {
        lock(&self.state).is_detached = true;
    }

    /// Notes that the log's files will be deleted. Never blocks.
    pub(super) fn discard(&self) {
        self.is_discarded.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_discarded(&self) -> bool {
        self.is_discarded.load(Ordering::SeqCst)
    }

    pub(crate) fn lock(&self) -> Result<Locked<'_>, DirectoryFailed> {
        let state = lock(&self.state);
        if state.is_detached {
            return Err(failed("update of", &self.home.dir, io::ErrorKind::NotFound.into()));
        }
        Ok(Locked { tracker: self, state })
    }

    pub(super) fn rules(&self) -> Arc<HeaderRules> {
        Arc::clone(&lock(&self.state).rules)
    }

    /// Never blocks.
    pub(super) fn has_unsynced_epochs(&self) -> bool {
        self.has_unsynced_epochs.load(Ordering::SeqCst)
    }

    /// Notes that Kafka's file lacks the manifest's last epoch, which may then not be durable.
    pub(super) fn distrust_epochs(&self) {
        self.has_unsynced_epochs.store(true, Ordering::SeqCst);
    }

    /// Makes the epochs of [`Locked::add_epoch`] durable. Their batches must not count as flushed
    /// before that.
    pub(super) fn sync_epochs(&self) -> Result<(), DirectoryFailed> {
        syncs::alone(async |syncs| self.sync_epochs_with(syncs).await)
    }

    pub(super) async fn sync_epochs_with(&self, syncs: &Syncs) -> Result<(), DirectoryFailed> {
        if !self.has_unsynced_epochs() {
            return Ok(());
        }
        // A detached log's directory is about to be deleted or opened again.
        let Ok(mut locked) = self.lock() else { return Ok(()) };
        locked.sync_epochs(syncs).await
    }

    /// Makes the next update leave a file of one line, all of which earlier releases read.
    pub(super) fn stop_appending(&self) {
        let mut state = lock(&self.state);
        state.is_dirty |= state.file.take().is_some_and(|size| size.appended > 0);
    }

    /// Notes that a rebuild found aborted transactions in a segment that was known to have none.
    pub(super) fn count_rebuilt_transaction_index(&self) {
        self.rebuilt_transaction_indexes.fetch_add(1, Ordering::SeqCst);
    }

    /// Never blocks.
    pub(super) fn rebuilt_transaction_indexes(&self) -> u64 {
        self.rebuilt_transaction_indexes.load(Ordering::SeqCst)
    }

    pub(super) fn entry(&self, base: Offset) -> Option<SegmentEntry> {
        lock(&self.state).manifest.segments.get(&base).copied()
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Manifest) -> T) -> T {
        read(&lock(&self.state).manifest)
    }

    /// Takes over what loading found in a log that ends at `end`, without writing. Returns whether
    /// the manifest must be written before the next append.
    pub(super) fn loaded(&self, end: Offset, edit: impl FnOnce(&mut Manifest)) -> bool {
        let mut state = lock(&self.state);
        let mut manifest = state.manifest.clone();
        edit(&mut manifest);
        let offsets = manifest.offsets.merged(self.offsets.get().offsets);
        if offsets != offsets.truncated(end) {
            manifest.offsets = offsets.truncated(end);
            manifest.generation = next_generation(manifest.generation, self.home.unique);
        }
        self.offsets.set(offsets.truncated(end));
        state.is_dirty |= manifest != state.manifest;
        state.manifest = manifest;
        state.share_rules();
        state.is_dirty
    }

    /// Durably withdraws every statement about offsets from `end` on, before a truncation.
    /// `shortened` describes what stays of a segment whose entry reaches beyond `end`.
    pub(super) fn lower(
        &self,
        end: Offset,
        shortened: Option<(Offset, SegmentEntry)>,
    ) -> Result<(), DirectoryFailed> {
        self.lower_checkpoints(end, end)?;
        self.reset(self.offsets.get().offsets.truncated(end), |manifest| {
            manifest.segments.retain(|_, entry| entry.end <= end);
            manifest.segments.extend(shortened);
        })
    }

    /// Starts a new generation with these offsets.
    pub(super) fn reset(
        &self,
        offsets: Offsets,
        edit: impl FnOnce(&mut Manifest),
    ) -> Result<(), DirectoryFailed> {
        let mut locked = self.lock()?;
        self.offsets.set(offsets);
        let written = locked.update(|manifest| {
            manifest.offsets = offsets;
            manifest.generation = next_generation(manifest.generation, self.home.unique);
            edit(manifest);
        });
        written.map(drop)
    }

    pub(super) fn lower_checkpoints(
        &self,
        recovery_point: Offset,
        end: Offset,
    ) -> Result<(), DirectoryFailed> {
        if Safeguard::CheckpointOrder.is_disabled() {
            return Ok(());
        }
        self.home.checkpoints.lower(&self.home.partition, recovery_point, end)
    }

    /// Makes a new log start durable. `first_segment` is the oldest segment that stays.
    ///
    /// Returns the durable offsets, which on a full disk can be lower than `new`. In either case,
    /// the segments below `first_segment` may then be deleted. If the start cannot be recorded
    /// without that, this function calls `delete` itself.
    pub(super) fn save_log_start(
        &self,
        (durable, new): (Starts, Starts),
        first_segment: Offset,
        delete: impl FnOnce() -> Result<(), DirectoryFailed>,
    ) -> Result<Starts, DirectoryFailed> {
        let mut locked = self.lock()?;
        let written = locked.update(|manifest| {
            manifest.offsets.log_start = new.local;
            manifest.remote_start = new.remote;
            manifest.segments.retain(|base, _| *base >= first_segment);
        });
        match written {
            Ok(_) => Ok(new),
            Err(error) if !error.is_disk_full() => Err(error),
            Err(_) if durable.local >= first_segment => Ok(durable),
            // Retention must be able to free a full disk. The next update restores the manifest.
            Err(error) => {
                let Home { fs, dir, .. } = &self.home;
                small_files::remove_if_present(&**fs, &dir.join(MANIFEST))
                    .and_then(|()| fs.sync_dir(dir))
                    .map_err(|_| error)?;
                // Only the deletion proves the new start, and it leaves remote segments alone.
                delete()?;
                let remote = new.remote.or(durable.remote).map(|_| durable.log_start());
                Ok(Starts { local: first_segment, remote })
            }
        }
    }

    pub(super) fn count_set_aside(&self) {
        self.home.set_aside.fetch_add(1, Ordering::Relaxed);
    }
}

impl Locked<'_> {
    pub(super) fn manifest(&self) -> &Manifest {
        &self.state.manifest
    }

    /// Makes the next update write the file. Returns whether the file was believed to be current.
    pub(super) fn invalidate(&mut self) -> bool {
        !std::mem::replace(&mut self.state.is_dirty, true)
    }

    /// Takes back the entries that a failed update was to remove.
    pub(super) fn restore_segments(&mut self, entries: Vec<(Offset, SegmentEntry)>) {
        self.state.manifest.segments.extend(entries);
    }

    /// Edits the manifest and writes it if it differs from the file. Returns whether it was
    /// written, in which case the partition directory was synced.
    pub(crate) fn update(
        &mut self,
        edit: impl FnOnce(&mut Manifest),
    ) -> Result<bool, DirectoryFailed> {
        syncs::alone(async |syncs| self.update_with(syncs, edit).await)
    }

    pub(super) async fn update_with(
        &mut self,
        syncs: &Syncs,
        edit: impl FnOnce(&mut Manifest),
    ) -> Result<bool, DirectoryFailed> {
        let State { manifest, is_dirty, .. } = &mut *self.state;
        let before = manifest.clone();
        edit(manifest);
        *is_dirty |= *manifest != before;
        self.state.share_rules();
        self.replace_if_dirty(syncs).await
    }

    /// Records the last of `epochs` without a sync, so that a leader change costs no disk write.
    /// Returns false if the manifest lacks more than that epoch, or must be replaced.
    pub(super) fn add_epoch(&mut self, epochs: &[EpochEntry]) -> Result<bool, DirectoryFailed> {
        let Tracker { home, has_unsynced_epochs, .. } = self.tracker;
        let State { manifest, file, is_dirty, .. } = &mut *self.state;
        let ([first, later @ ..], Some(size), false) = (epochs, file, *is_dirty) else {
            return Ok(false);
        };
        let (new, mut known) = (*later.last().unwrap_or(first), manifest.rules.epochs.clone());
        // The log start may have passed the oldest epochs.
        let is_next = new.add_to(&mut known)
            && known
                .strip_suffix(later)
                .and_then(<[_]>::last)
                .is_some_and(|it| it.epoch == first.epoch && it.start_offset <= first.start_offset);
        if !is_next {
            return Ok(false);
        }
        *is_dirty = true;
        if append(home, size, Manifest::encode_epoch(new))?.is_none() {
            return Ok(false);
        }
        (manifest.rules.epochs, *is_dirty) = (known, false);
        has_unsynced_epochs.store(true, Ordering::SeqCst);
        self.state.share_rules();
        Ok(true)
    }

    /// Records `epochs` so that they outlive the process. [`Tracker::sync_epochs`] must follow.
    pub(super) fn record_epochs(&mut self, epochs: &[EpochEntry]) -> Result<(), DirectoryFailed> {
        if self.add_epoch(epochs)? {
            return Ok(());
        }
        self.tracker.distrust_epochs();
        self.state.manifest.rules.epochs = epochs.to_vec();
        self.state.share_rules();
        syncs::alone(async |syncs| self.sync_epochs(syncs).await)
    }

    async fn sync_epochs(&mut self, syncs: &Syncs) -> Result<(), DirectoryFailed> {
        let Tracker { home, has_unsynced_epochs, .. } = self.tracker;
        self.invalidate();
        self.replace_if_dirty(syncs).await?;
        replace_epoch_checkpoint(syncs, &*home.fs, &home.dir, self.manifest()).await?;
        has_unsynced_epochs.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Durably records a segment, or a longer prefix of one. Returns as [`Locked::update`] does.
    pub(super) async fn add_segment(
        &mut self,
        syncs: &Syncs,
        base: Offset,
        entry: SegmentEntry,
    ) -> Result<bool, DirectoryFailed> {
        let Tracker { home, offsets, .. } = self.tracker;
        let State { manifest, file, is_dirty, .. } = &mut *self.state;
        let is_known = manifest.segments.insert(base, entry) == Some(entry);
        if is_known && manifest.offsets.flushed >= entry.end {
            return self.replace_if_dirty(syncs).await;
        }
        manifest.offsets.flushed = manifest.offsets.flushed.max(entry.end);
        // The file is replaced when it has doubled, so the cost of that is constant per line.
        let was_dirty = std::mem::replace(is_dirty, true);
        if let Some(size) = file.as_mut().filter(|it| !was_dirty && it.appended < it.first_line) {
            manifest.offsets = manifest.offsets.merged(offsets.get().offsets);
            if let Some(file) = append(home, size, manifest.encode_addition(base, &entry))? {
                let synced = syncs.file(file).await;
                synced.map_err(|cause| failed("writing of", &home.dir.join(MANIFEST), cause))?;
                *is_dirty = false;
                offsets.raise(manifest.offsets);
            }
        }
        self.replace_if_dirty(syncs).await
    }

    async fn replace_if_dirty(&mut self, syncs: &Syncs) -> Result<bool, DirectoryFailed> {
        let Tracker { home, offsets, .. } = self.tracker;
        let State { manifest, file, is_dirty, .. } = &mut *self.state;
        if !*is_dirty {
            return Ok(false);
        }
        manifest.offsets = manifest.offsets.merged(offsets.get().offsets);
        let (path, line) = (home.dir.join(MANIFEST), manifest.encode());
        let size = FileSize { first_line: line.len() as u64, appended: 0 };
        syncs
            .replace(&*home.fs, &path, line)
            .await
            .map_err(|cause| failed("writing of", &path, cause))?;
        (*is_dirty, *file) = (false, Some(size));
        offsets.raise(manifest.offsets);
        offsets.set_generation(manifest.generation);
        Ok(true)
    }
}

/// Appends a line to the manifest, and returns the file. `None` if the file is missing, has another
/// size or has an unreadable block, so that it must be replaced.
fn append(
    home: &Home,
    size: &mut FileSize,
    line: Vec<u8>,
) -> Result<Option<FileRef>, DirectoryFailed> {
    let (path, end) = (home.dir.join(MANIFEST), size.first_line + size.appended);
    let append = || {
        let file = match home.fs.open(&path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        if file.size()? != end || file.read_at(&mut [0], end - 1).is_err() {
            return Ok(None);
        }
        size.appended += line.len() as u64;
        file.write_all_at(&[line.into()], end).map(|()| Some(file))
    };
    append().map_err(|cause| failed("writing of", &path, cause))
}

/// Writes Kafka's copy of the epochs of a durable manifest. In this order, a copy that has the last
/// epoch proves to the next process that the manifest has it on the disk.
pub(crate) async fn replace_epoch_checkpoint(
    syncs: &Syncs,
    fs: &dyn FileSystem,
    dir: &Path,
    manifest: &Manifest,
) -> Result<(), DirectoryFailed> {
    let (path, text) =
        (dir.join(EPOCH_CHECKPOINT), epoch_checkpoint::encode(&manifest.rules.epochs));
    syncs
        .replace(fs, &path, text.into_bytes())
        .await
        .map_err(|cause| failed("writing of", &path, cause))
}

/// A step that differs between processes, so that none repeats a generation that a crash undid.
fn next_generation(generation: u64, unique: Uuid) -> u64 {
    let (high, low) = unique.as_u64_pair();
    let step = if generation == 0 { high ^ low } else { (high ^ low) % GENERATION_STEP_END };
    generation.wrapping_add(step | 1)
}
