//! A checksummed record of how far each log of a directory was flushed and committed.
//!
//! Recovery needs it to tell damage to acknowledged records from an unfinished write. One file is
//! replaced and synced with Kafka's checkpoints. A second file holds the changes since then; it is
//! overwritten in place, and synced only in place of a checkpoint that is postponed.
//! Every line states something that was already true when
//! it was written, so a lost line weakens detection and never causes a false alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use protocol_compat::ids::{Offset, PartitionIndex, TopicId, TopicPartition};

use crate::disk::{FileRef, FileSystem, OpenMode};
use crate::failure::{DirectoryFailed, failed};
use crate::format::checked_line::{self, Fields};
use crate::format::manifest::{Offsets, is_later_generation};
use crate::format::names::{DURABLE_OFFSETS, OFFSETS_CHECKPOINT};
use crate::small_files;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The recorded offsets of one log. They apply only to a manifest of the same generation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Recorded {
    pub(crate) topic_id: TopicId,
    pub(crate) generation: u64,
    pub(crate) offsets: Offsets,
    /// The log reaches this offset once the journals are replayed.
    pub(crate) journaled: Offset,
}

/// The current offsets of one log, which its core updates without a lock.
#[derive(Debug)]
pub(crate) struct SharedOffsets {
    topic_id: TopicId,
    generation: AtomicU64,
    offsets: [AtomicI64; 4],
    journaled: AtomicI64,
    /// Set once the log is registered.
    partition: OnceLock<TopicPartition>,
    /// Whether the log is in `changes`.
    is_listed: AtomicBool,
    changes: Arc<Changes>,
}

/// The logs of a directory whose offsets changed recently. Each adds itself once.
#[derive(Debug, Default)]
struct Changes {
    /// Whether the unsynced file is out of date.
    any: AtomicBool,
    logs: Mutex<Vec<TopicPartition>>,
}

impl SharedOffsets {
    pub(crate) fn get(&self) -> Recorded {
        // The generation is read first and written last, so a new one never has old offsets.
        let generation = self.generation.load(SeqCst);
        let offsets = Offsets::from_array(self.offsets.each_ref().map(|it| it.load(SeqCst)));
        let journaled = Offset(self.journaled.load(SeqCst));
        Recorded { topic_id: self.topic_id, generation, offsets, journaled }
    }

    /// The topic id, and the generation of the manifest on disk.
    pub(crate) fn identity(&self) -> (TopicId, u64) {
        (self.topic_id, self.generation.load(SeqCst))
    }

    pub(crate) fn set_journaled(&self, offset: Offset) {
        self.journaled.store(offset.0, SeqCst);
        self.touch();
    }

    pub(crate) fn raise(&self, offsets: Offsets) {
        for (shared, offset) in self.offsets.iter().zip(offsets.to_array()) {
            if shared.load(SeqCst) < offset {
                shared.fetch_max(offset, SeqCst);
                self.touch();
            }
        }
    }

    pub(crate) fn set(&self, offsets: Offsets) {
        for (shared, offset) in self.offsets.iter().zip(offsets.to_array()) {
            shared.store(offset, SeqCst);
        }
        self.set_journaled(Offset(0));
    }

    pub(crate) fn set_generation(&self, generation: u64) {
        if self.generation.swap(generation, SeqCst) != generation {
            self.touch();
        }
    }

    fn touch(&self) {
        if !self.is_listed.load(SeqCst)
            && let Some(partition) = self.partition.get()
        {
            self.is_listed.store(true, SeqCst);
            lock(&self.changes.logs).push(partition.clone());
            self.changes.any.store(true, SeqCst);
        }
    }
}

/// Which run of the broker wrote the synced file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Run {
    /// There is no such file.
    #[default]
    Missing,
    /// An earlier release wrote it.
    Unnamed,
    /// The name of the last journal that was the first of its run, or `-`.
    Named(String),
}

#[derive(Debug, Default)]
struct State {
    run: Run,
    /// Numbers the writes of both files. The line with the highest number wins.
    sequence: u64,
    logs: BTreeMap<TopicPartition, Arc<SharedOffsets>>,
    /// The contents of the synced file, once this process has written it.
    synced: Option<BTreeMap<TopicPartition, Recorded>>,
    /// With [`Changes::logs`], the logs that may differ from the synced file.
    changed: BTreeSet<TopicPartition>,
    /// A log was removed, which only the synced file can state.
    has_removals: bool,
}

impl State {
    /// Call before reading the offsets: a log that changes afterwards lists itself again.
    fn collect(&mut self, changes: &Changes) {
        let listed = std::mem::take(&mut *lock(&changes.logs));
        for partition in listed {
            if let Some(shared) = self.logs.get(&partition) {
                shared.is_listed.store(false, SeqCst);
                self.changed.insert(partition);
            }
        }
    }

    /// The offsets of a log, if they differ from the synced file.
    fn unsynced(&self, partition: &TopicPartition) -> Option<Recorded> {
        let recorded = self.logs.get(partition)?.get();
        let synced = self.synced.as_ref().and_then(|all| all.get(partition));
        (synced != Some(&recorded)).then_some(recorded)
    }
}

/// The two files of one log directory.
#[derive(Debug)]
pub(crate) struct DurableOffsets {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    state: Mutex<State>,
    changes: Arc<Changes>,
    unsynced: Mutex<Option<FileRef>>,
}

impl DurableOffsets {
    pub(crate) fn read(fs: Arc<dyn FileSystem>, dir: &Path) -> Result<Self, DirectoryFailed> {
        let mut newest: BTreeMap<TopicPartition, (u64, Recorded)> = BTreeMap::new();
        let (mut highest, mut run) = (0, Run::Missing);
        for name in [OFFSETS_CHECKPOINT, DURABLE_OFFSETS] {
            let path = dir.join(name);
            let bytes = small_files::read_if_present(&*fs, &path)
                .map_err(|cause| failed("reading of", &path, cause))?;
            if let Some(bytes) = bytes.as_ref().filter(|_| name == OFFSETS_CHECKPOINT) {
                run = parse_run(bytes).map_or(Run::Unnamed, Run::Named);
            }
            // Lines older than the synced file may describe a partition that was deleted since.
            let superseded = highest;
            for mut fields in checked_line::parse(&bytes.unwrap_or_default()) {
                let Some(sequence) = fields.take().filter(|it| *it > superseded) else { continue };
                highest = u64::max(highest, sequence);
                if let Some((partition, recorded)) = parse_line(fields)
                    && newest.get(&partition).is_none_or(|(known, _)| *known < sequence)
                {
                    newest.insert(partition, (sequence, recorded));
                }
            }
        }
        let state = Mutex::new(State { run, sequence: highest, ..State::default() });
        let (changes, unsynced) = Default::default();
        let this = Self { fs, dir: dir.to_owned(), state, changes, unsynced };
        for (partition, (_, recorded)) in newest {
            this.register(partition, this.share(recorded));
        }
        Ok(this)
    }

    pub(crate) fn share(&self, recorded: Recorded) -> Arc<SharedOffsets> {
        Arc::new(SharedOffsets {
            topic_id: recorded.topic_id,
            generation: AtomicU64::new(recorded.generation),
            offsets: recorded.offsets.to_array().map(AtomicI64::new),
            journaled: AtomicI64::new(recorded.journaled.0),
            partition: OnceLock::new(),
            is_listed: AtomicBool::new(false),
            changes: Arc::clone(&self.changes),
        })
    }

    pub(crate) fn register(&self, partition: TopicPartition, offsets: Arc<SharedOffsets>) {
        offsets.partition.get_or_init(|| partition.clone());
        let mut state = lock(&self.state);
        offsets.is_listed.store(false, SeqCst);
        state.changed.insert(partition.clone());
        state.logs.insert(partition, offsets);
        self.changes.any.store(true, SeqCst);
    }

    /// Adds what a journal says about the current generation of a log.
    pub(crate) fn merge(&self, partition: TopicPartition, mut recorded: Recorded) {
        let known = self.get(&partition).filter(|it| it.topic_id == recorded.topic_id);
        if known.is_some_and(|it| is_later_generation(it.generation, recorded.generation)) {
            // The record is the evidence that the directory is outdated.
            return;
        }
        if let Some(known) = self.get(&partition).filter(|it| it.generation == recorded.generation)
        {
            recorded = Recorded { journaled: known.journaled.max(recorded.journaled), ..known };
        }
        self.register(partition, self.share(recorded));
    }

    /// From now on, the segments must hold what was journaled.
    pub(crate) fn journals_replayed(&self) {
        for shared in lock(&self.state).logs.values() {
            shared.raise(Offsets { flushed: shared.get().journaled, ..Offsets::default() });
        }
    }

    pub(crate) fn get(&self, partition: &TopicPartition) -> Option<Recorded> {
        lock(&self.state).logs.get(partition).map(|shared| shared.get())
    }

    pub(crate) fn partitions(&self) -> Vec<TopicPartition> {
        lock(&self.state).logs.keys().cloned().collect()
    }

    pub(crate) fn forget(&self, partition: &TopicPartition) {
        let mut state = lock(&self.state);
        state.has_removals |= state.logs.remove(partition).is_some();
    }

    /// Takes over what another log directory recorded about a log that was moved here by hand.
    pub(crate) fn adopt(&self, partition: &TopicPartition, recorded: Recorded) {
        // The high watermark counts only with the page cache marker of its own directory.
        let offsets = Offsets { high_watermark: Offset(0), ..recorded.offsets };
        let known = self.get(partition).filter(|it| it.generation == recorded.generation);
        let offsets = known.map_or(offsets, |known| known.offsets.merged(offsets));
        self.register(partition.clone(), self.share(Recorded { offsets, ..recorded }));
    }

    pub(crate) fn run(&self) -> Run {
        lock(&self.state).run.clone()
    }

    /// Makes the next write of the synced file name this run. The caller serializes the writes.
    pub(crate) fn set_run(&self, name: &str) {
        let mut state = lock(&self.state);
        (state.run, state.synced) = (Run::Named(name.to_owned()), None);
    }

    pub(crate) fn has_changed(&self) -> bool {
        self.changes.any.load(SeqCst)
    }

    /// How many logs may differ from the synced file; `None` if that file must be replaced.
    pub(crate) fn changed_logs(&self) -> Option<usize> {
        let mut state = lock(&self.state);
        state.collect(&self.changes);
        (state.synced.is_some() && !state.has_removals).then(|| state.changed.len())
    }

    /// Replaces the synced file if anything changed. The caller serializes calls.
    pub(crate) fn write_synced(&self) -> Result<(), DirectoryFailed> {
        let mut state = lock(&self.state);
        state.collect(&self.changes);
        let had_removals = std::mem::take(&mut state.has_removals);
        let all = state.logs.iter().map(|(partition, it)| (partition.clone(), it.get())).collect();
        if state.synced.as_ref() == Some(&all) {
            state.changed.clear();
            return Ok(());
        }
        state.sequence = state.sequence.saturating_add(1);
        let sequence = state.sequence;
        let run = if let Run::Named(name) = &state.run { name } else { "-" };
        let mut text = checked_line::encode(&format!("{sequence} {run}"));
        drop(state);
        text.extend(all.iter().map(|(partition, it)| encode_line(sequence, partition, it)));
        let path = self.dir.join(OFFSETS_CHECKPOINT);
        let written = small_files::replace(&*self.fs, &path, text.into_bytes());
        let mut state = lock(&self.state);
        if let Err(cause) = written {
            state.has_removals |= had_removals;
            return Err(failed("writing of", &path, cause));
        }
        state.synced = Some(all);
        let mut changed = std::mem::take(&mut state.changed);
        changed.retain(|partition| state.unsynced(partition).is_some());
        state.changed = changed;
        Ok(())
    }

    /// Makes the changes since the synced file durable, until the next write overwrites them.
    pub(crate) fn sync_changes(&self) -> Result<(), DirectoryFailed> {
        if self.has_changed() {
            self.write_unsynced()?;
        }
        let Some(file) = lock(&self.unsynced).clone() else { return Ok(()) };
        let synced = file.sync_data().and_then(|()| self.fs.sync_dir(&self.dir));
        synced.map_err(|cause| failed("sync of", &self.dir.join(DURABLE_OFFSETS), cause))
    }

    /// Writes the offsets that differ from the synced file.
    pub(crate) fn write_unsynced(&self) -> Result<(), DirectoryFailed> {
        let mut file = lock(&self.unsynced);
        self.changes.any.store(false, SeqCst);
        let mut state = lock(&self.state);
        state.collect(&self.changes);
        state.sequence = state.sequence.saturating_add(1);
        let line = |name| Some(encode_line(state.sequence, name, &state.unsynced(name)?));
        let text: String = match state.synced {
            Some(_) => state.changed.iter().filter_map(line).collect(),
            None => state.logs.keys().filter_map(line).collect(),
        };
        drop(state);
        let path = self.dir.join(DURABLE_OFFSETS);
        let write = || -> io::Result<()> {
            let open = file.take().map_or_else(|| self.fs.open(&path, OpenMode::Create), Ok)?;
            let len = text.len() as u64;
            open.write_all_at(&[text.into()], 0)?;
            if open.size()? > len {
                open.set_len(len)?;
            }
            *file = Some(open);
            Ok(())
        };
        write().or_else(|cause| {
            self.changes.any.store(true, SeqCst);
            let error = failed("writing of", &path, cause);
            if error.is_disk_full() || error.is_shortage() { Ok(()) } else { Err(error) }
        })
    }
}

fn encode_line(sequence: u64, partition: &TopicPartition, recorded: &Recorded) -> String {
    let TopicPartition { topic, partition } = partition;
    let Recorded { topic_id, generation, offsets, journaled } = recorded;
    let offsets = offsets.encode();
    checked_line::encode(&format!(
        "{sequence} {topic} {partition} {topic_id} {generation} {offsets} {journaled}"
    ))
}

/// The first line has the sequence and the run. The lines of logs have more fields.
fn parse_run(bytes: &[u8]) -> Option<String> {
    let mut fields = checked_line::parse(bytes).next()?;
    let (_, run) = (fields.take::<u64>()?, fields.take()?);
    fields.take::<String>().is_none().then_some(run)
}

fn parse_line(mut fields: Fields<'_>) -> Option<(TopicPartition, Recorded)> {
    let topic = fields.take::<String>()?.into();
    let partition = TopicPartition { topic, partition: PartitionIndex(fields.take()?) };
    let (topic_id, generation) = (fields.take()?, fields.take()?);
    let (offsets, journaled) = (Offsets::parse(&mut fields)?, fields.offset().unwrap_or_default());
    Some((partition, Recorded { topic_id, generation, offsets, journaled }))
}
