//! One log in a log directory on the simulated disk, and everything that clients can see of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{BatchHeader, BatchIter};
use protocol_compat::ids::{
    BrokerId, DirectoryId, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition,
    Uuid,
};

use super::testkit::{DIR, Spec, batch, marker};
use crate::dirs::{DirError, LogDir};
use crate::disk::sim::{PowerLoss, SimDisk};
use crate::disk::{FileSystem, OpenMode};
use crate::format::meta_properties::MetaProperties;
use crate::log::{
    AbortedTransaction, DirectoryFailed, LeaderAppend, Log, LogConfig, LogError, Lookup,
    ProducerView, ReadError, ScrubCursor,
};
use crate::small_files;

pub(super) const ROOT: &str = "/data";
pub(super) const TOPIC: TopicId = TopicId(Uuid::from_u128(5));
pub(super) const UNIQUE: Uuid = Uuid::from_u128(9);
pub(super) const NOW: Timestamp = Timestamp(2000);
const ID: DirectoryId = DirectoryId(Uuid::from_u128(777));

pub(super) type Fallible<T = ()> = Result<T, DirectoryFailed>;

pub(super) fn partition() -> TopicPartition {
    TopicPartition { topic: "t".into(), partition: PartitionIndex(0) }
}

pub(super) fn config() -> LogConfig {
    LogConfig { segment_bytes: 1000, index_interval_bytes: 200, ..LogConfig::default() }
}

pub(super) fn formatted(seed: u64) -> SimDisk {
    let disk = SimDisk::varied(seed);
    let identity =
        MetaProperties { cluster_id: "c".into(), node_id: BrokerId(1), directory_id: Some(ID) };
    LogDir::format(&disk, ROOT.as_ref(), &identity).expect("formatted");
    disk
}

pub(super) fn open_dir(disk: &SimDisk) -> Fallible<LogDir> {
    LogDir::open(Arc::new(disk.clone()), ROOT.into(), ID).map_err(|error| match error {
        DirError::Disk(failure) => failure,
        error => panic!("{error}"),
    })
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stop {
    Clean,
    Kill,
    PowerLoss,
}

#[derive(PartialEq, Debug)]
pub(super) struct View {
    /// The log start, the last stable offset and the log end.
    pub(super) offsets: [Offset; 3],
    pub(super) batches: BTreeMap<Offset, Bytes>,
    pub(super) aborted: Vec<AbortedTransaction>,
    epochs: Vec<Option<LeaderEpoch>>,
    by_time: Vec<Option<Offset>>,
    producers: Vec<ProducerView>,
}

impl View {
    /// The base offsets of the batches that a `read_committed` consumer delivers.
    pub(super) fn committed(&self) -> Vec<Offset> {
        let (mut pending, mut aborting) = (self.aborted.clone(), BTreeSet::new());
        let mut delivered = Vec::new();
        for (offset, bytes) in self.batches.range(..self.offsets[1]) {
            let header = BatchHeader::parse(bytes).expect("a batch");
            let begun = pending.extract_if(.., |it| it.first_offset <= header.last_offset());
            aborting.extend(begun.map(|it| it.producer_id));
            if header.attributes.is_control() {
                let marker = crate::format::marker::parse(&header, bytes).expect("a marker");
                if marker.is_some_and(|marker| marker.aborted) {
                    aborting.remove(&header.producer_id);
                }
            } else if header.records_count > 0 && !aborting.contains(&header.producer_id) {
                delivered.push(*offset);
            }
        }
        delivered
    }
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) disk: SimDisk,
    pub(super) dir: LogDir,
    pub(super) log: Log,
}

impl Node {
    pub(super) fn start(disk: &SimDisk, config: LogConfig) -> Fallible<Self> {
        let dir = open_dir(disk)?;
        let (mut log, _) = match dir.open_log(&partition(), TOPIC, config, UNIQUE, NOW) {
            Err(LogError::Directory(failure)) => return Err(failure),
            opened => opened.expect("a supported format"),
        };
        dir.recovered();
        log.run_blocking()?;
        Ok(Self { disk: disk.clone(), dir, log })
    }

    /// Four segments with committed and aborted transactions, several leader epochs, deleted
    /// records, and records above the last checkpoint.
    pub(super) fn filled() -> Self {
        let mut node = Self::start(&formatted(1), config()).expect("started");
        for round in 0..13 {
            let (timestamp, epoch) = (1000 + i64::from(round), round / 4);
            let plain = Spec { timestamp, fill: 7, ..Spec::default() };
            let producer = Some((5, 0, round * 2));
            let data = batch(Spec { records: 2, producer, attributes: 0x10, ..plain });
            for batch in [data, marker(5, 0, round % 2 == 1, timestamp), batch(plain)] {
                node.append(batch, epoch).expect("appended");
            }
            if round == 11 {
                node.log.advance_log_start(Offset(4));
                node.log.request_checkpoint();
                node.log.run_blocking().and_then(|()| node.checkpoint()).expect("checkpointed");
            }
        }
        node.dir.write_durable_offsets().expect("written");
        node
    }

    pub(super) fn append(&mut self, batch: CheckedBatch, epoch: i32) -> Fallible {
        let leader = LeaderAppend { leader_epoch: LeaderEpoch(epoch), now: NOW };
        self.log.stage(batch, leader).expect("staged");
        self.commit()
    }

    pub(super) fn commit(&mut self) -> Fallible {
        self.log.request_sync();
        self.log.run_blocking()?;
        self.log.advance_high_watermark(self.log.flushed());
        Ok(())
    }

    pub(super) fn checkpoint(&self) -> Fallible {
        self.dir.checkpoints().note(partition(), self.log.positions());
        self.dir.checkpoints().write()
    }

    pub(super) fn close(self) -> Fallible {
        self.dir.close_log(&partition(), self.log)?;
        self.dir.close(1)
    }

    /// The disk after the stop. [`SimDisk::kill`] makes copies of it.
    pub(super) fn stop(self, stop: Stop) -> SimDisk {
        let disk = self.disk.clone();
        match stop {
            Stop::Clean => self.close().expect("closed"),
            Stop::Kill => return disk.kill(),
            Stop::PowerLoss => self.checkpoint().expect("written"),
        }
        disk.power_loss(PowerLoss::DropUnsynced)
    }

    fn warmed<T>(&mut self, read: impl Fn(&mut Log) -> Result<T, ReadError>) -> Fallible<T> {
        loop {
            match read(&mut self.log) {
                Err(ReadError::Cold(cold)) => {
                    cold.warm().map_err(|cause| self.log.read_failure(cause).expect("a failure"))?
                }
                Err(ReadError::Directory(failure)) => return Err(failure),
                other => return Ok(other.expect("readable")),
            }
        }
    }

    /// Reads like a client that checks no CRC. It goes backwards, so that each read uses the index.
    pub(super) fn batches(&mut self) -> Fallible<BTreeMap<Offset, Bytes>> {
        let (start, end) = (self.log.log_start_offset(), self.log.written());
        let mut batches = BTreeMap::new();
        for offset in (start.0..end.0).rev() {
            let slice = self.warmed(|log| log.read(Offset(offset), 1, end, true))?;
            for batch in BatchIter::new(&super::testkit::T::bytes(&slice)) {
                let batch = batch.expect("a batch");
                assert!(batch.header.crc_matches(batch.bytes), "a damaged batch was served");
                batches.insert(batch.header.base_offset, Bytes::copy_from_slice(batch.bytes));
            }
        }
        Ok(batches)
    }

    pub(super) fn view(&mut self) -> Fallible<View> {
        self.commit()?;
        let (start, end) = (self.log.log_start_offset(), self.log.written());
        let by_time = (1000..1014).map(|time| {
            let found =
                self.warmed(|log| log.lookup(Lookup::AtLeast(Timestamp(time)), end).run())?;
            Ok(found.map(|found| found.offset))
        });
        Ok(View {
            by_time: by_time.collect::<Fallible<_>>()?,
            offsets: [start, self.log.last_stable_offset(), end],
            batches: self.batches()?,
            aborted: self.warmed(|log| log.aborted_transactions(start, end))?,
            epochs: (start.0..end.0).map(|it| self.log.leader_epoch_at(Offset(it))).collect(),
            producers: self.log.producers(),
        })
    }

    /// One pass. Returns the number of rebuilt files.
    pub(super) fn scrub(&self) -> Fallible<u32> {
        self.scrub_from(ScrubCursor::default())
    }

    /// The quick pass that follows a start.
    pub(super) fn check_deferred(&self) -> Fallible<u32> {
        self.scrub_from(ScrubCursor::of_deferred_checks())
    }

    pub(super) fn scrub_from(&self, mut cursor: ScrubCursor) -> Fallible<u32> {
        let mut rebuilt = 0;
        while let Some(job) = self.log.scrub(&cursor, 400) {
            let step = job.run()?;
            (cursor, rebuilt) = (step.cursor, rebuilt + step.rebuilt_files);
        }
        Ok(rebuilt)
    }
}

/// The files of the log directory and of the partition whose names end in `suffix`.
pub(super) fn files(disk: &SimDisk, suffix: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    [ROOT, DIR].into_iter().flat_map(|dir| files_in(disk, dir.as_ref(), suffix)).collect()
}

pub(super) fn files_in(disk: &SimDisk, dir: &Path, suffix: &str) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = disk.list(dir).unwrap_or_default().into_iter();
    let paths =
        entries.filter(|it| !it.is_dir && it.name.ends_with(suffix)).map(|it| dir.join(it.name));
    paths.map(|path| (path.clone(), small_files::read(disk, &path).expect("read"))).collect()
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Harm {
    /// Flips the lowest bit of this byte, which turns a digit into another digit.
    Flip(usize),
    Truncate(usize),
    Remove,
}

impl Harm {
    pub(super) fn apply(self, disk: &SimDisk, path: &Path) {
        let file = disk.open(path, OpenMode::ReadWrite).expect("opened");
        let done = match self {
            Self::Flip(at) => {
                let byte = small_files::read(disk, path).expect("read")[at];
                file.write_all_at(&[vec![byte ^ 1].into()], at as u64)
            }
            Self::Truncate(len) => file.set_len(len as u64),
            Self::Remove => disk.remove_file(path),
        };
        done.and_then(|()| file.sync_data())
            .and_then(|()| small_files::sync_parent(disk, path))
            .expect("damaged");
    }

    /// For a segment: every kind of field of its first, second and last batch, and cuts at and
    /// within them. For another file: bytes all over it.
    pub(super) fn all(path: &Path, bytes: &[u8]) -> Vec<Self> {
        let mut all = vec![Self::Remove];
        if path.extension().is_some_and(|it| it == "log") {
            let starts: Vec<usize> =
                BatchIter::new(bytes).map_while(|it| Some(it.ok()?.position)).collect();
            for start in starts.iter().take(2).chain(starts.last()) {
                all.extend([2, 6, 7, 10, 11, 15, 16, 18, 26, 70].map(|at| Self::Flip(start + at)));
                all.extend([Self::Truncate(*start), Self::Truncate(start + 65)]);
            }
        } else if let Some(last) = bytes.len().checked_sub(1) {
            all.extend([0, bytes.len() / 2, last].map(Self::Truncate));
            all.extend((0..=last).rev().step_by(1 + last / 14).map(Self::Flip));
        }
        all
    }
}

/// Prepares the damaged log for replication, and returns the directory with the removed segments.
pub(super) fn truncate_damaged(dir: &LogDir) -> Result<Option<PathBuf>, DirectoryFailed> {
    let log = dir.survey_damage(&partition(), TOPIC, UNIQUE, &AtomicBool::new(false))?;
    dir.truncate_damaged(log, true)
}
