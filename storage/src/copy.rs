//! A partition on its way into another log directory: a copy that is made while the log serves, under a name that no start
//! takes for the partition, and that gets the partition's name once it is whole.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::batch::BatchIter;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::ids::{Offset, Timestamp, TopicId, TopicPartition, Uuid};

use crate::dirs::LogDir;
use crate::failure::failed;
use crate::format::{names, partition_metadata};
use crate::log::evidence::Evidence;
use crate::log::remote_part::UnreadRemotePart;
use crate::log::tracker::Tracker;
use crate::log::{DirectoryFailed, Log, LogConfig, LogError, LogSlice, OpenArgs, ReadError};

/// Bytes that are copied at a time.
pub const STEP_BYTES: u32 = 4 << 20;

/// A copy could not go on.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// The directory that it is in failed.
    #[error("{0}")]
    Target(#[from] DirectoryFailed),
    /// What is copied cannot be read, or is damaged.
    #[error("the log cannot be copied: {0}")]
    Source(String),
}

impl From<LogError> for CopyError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Directory(failure) => Self::Target(failure),
            error @ LogError::OldMagic { .. } => Self::Source(error.to_string()),
        }
    }
}

/// The copy. Everything blocks.
#[derive(Debug)]
pub struct LogCopy {
    log: Log,
    /// Whether it is known where the log begins.
    has_begun: bool,
    source_start: Option<Offset>,
    /// The source's records below `source_start`, if it is tiered.
    source_remote: Option<UnreadRemotePart>,
    /// The source's count of rewrites when the copy began.
    source_rewrites: Option<u64>,
}

impl LogCopy {
    /// The first offset that it does not have.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.log.written()
    }

    /// The temporary directory of the copy.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.log.dir().to_owned()
    }

    /// Its size.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.log.size_bytes()
    }

    /// Keeps the source's log start offset even if compaction has removed the first records.
    /// Consumers positioned there would otherwise get OFFSET_OUT_OF_RANGE.
    pub(crate) fn set_source_start(&mut self, offset: Offset) {
        self.source_start = Some(offset);
    }

    /// Whether the copy is still a prefix of `source`, which it is not after a truncation or a
    /// compaction. Call this before each read of the source. Never blocks.
    #[must_use]
    pub fn follows(&mut self, source: &Log) -> bool {
        self.set_source_start(source.local_log_start_offset());
        self.source_remote = source.remote_part();
        let rewrites = source.rewrites();
        *self.source_rewrites.get_or_insert(rewrites) == rewrites && !source.is_cutting()
    }

    /// Takes the batches of a slice of the log.
    ///
    /// # Errors
    /// The copy is of no use any more.
    pub fn take(&mut self, slice: &LogSlice, now: Timestamp) -> Result<(), CopyError> {
        let mut bytes = vec![0; usize::try_from(slice.len).unwrap_or(usize::MAX)];
        let read = slice.file.read_at(&mut bytes, slice.pos);
        let read = read.map_err(|error| CopyError::Source(error.to_string()))?;
        bytes.truncate(read);
        let bytes = Bytes::from(bytes);
        for batch in BatchIter::new(&bytes) {
            let batch = batch.map_err(|error| CopyError::Source(error.to_string()))?;
            if !batch.header.crc_matches(batch.bytes) {
                let offset = batch.header.base_offset;
                return Err(CopyError::Source(format!("the batch at offset {offset} is damaged")));
            }
            // The slice may begin before the copy's end: where it was cut, or where a batch holds the log's start.
            if self.has_begun && batch.header.next_offset() <= self.log.staged() {
                continue;
            }
            self.begin(batch.header.base_offset)?;
            let bytes = bytes.slice_ref(batch.bytes);
            let batch = CheckedBatch { bytes, header: batch.header, unfinished: None };
            let staged = self.log.stage_replicated(batch, now);
            staged.map_err(|error| CopyError::Source(error.to_string()))?;
        }
        Ok(self.log.run_blocking()?)
    }

    /// Writes what the copy has taken to the disk now, instead of in one burst later.
    ///
    /// # Errors
    /// The copy is of no use any more.
    pub fn sync(&mut self) -> Result<(), CopyError> {
        self.log.request_sync();
        Ok(self.log.run_blocking()?)
    }

    /// Takes all that is left of a log that nobody writes to.
    ///
    /// # Errors
    /// The copy is of no use any more.
    pub fn take_rest(&mut self, log: &mut Log, now: Timestamp) -> Result<(), CopyError> {
        if !self.follows(log) {
            return Err(CopyError::Source("it was truncated or compacted meanwhile".to_owned()));
        }
        loop {
            let from = self.end().max(log.local_log_start_offset());
            match log.read(from, STEP_BYTES, log.written(), true) {
                Ok(slice) if slice.len == 0 => break,
                Ok(slice) => self.take(&slice, now)?,
                Err(ReadError::Cold(cold)) => {
                    cold.warm().map_err(|error| CopyError::Source(error.to_string()))?;
                }
                Err(error) => return Err(CopyError::Source(error.to_string())),
            }
        }
        // Records that are gone leave their offsets: these are not given again.
        if self.end() < log.written() {
            if self.end() > log.local_log_start_offset() {
                return Err(CopyError::Source(
                    "the log ends in offsets without records".to_owned(),
                ));
            }
            self.has_begun = true;
            self.start_at(log.written())?;
        }
        self.sync()?;
        self.log.advance_high_watermark(log.high_watermark());
        self.log.advance_log_start(log.log_start_offset());
        Ok(self.log.run_blocking()?)
    }

    fn begin(&mut self, offset: Offset) -> Result<(), CopyError> {
        let offset = self.source_start.map_or(offset, |start| start.min(offset));
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        // Retention has overtaken the copy. The gap may have held the marker of a transaction that
        // the copy would then keep open forever.
        let is_overtaken = self.source_start.is_some() && offset > self.log.staged();
        if (is_first && offset != self.log.staged()) || is_overtaken {
            self.start_at(offset)?;
        }
        Ok(())
    }

    fn start_at(&mut self, offset: Offset) -> Result<(), CopyError> {
        match self.source_remote.as_ref().map(UnreadRemotePart::read) {
            Some(Ok(part)) => self.log.restart_after_remote(part),
            Some(Err(error)) => return Err(CopyError::Source(error.to_string())),
            None => self.log.truncate_fully_and_start_at(offset),
        }
        Ok(self.log.run_blocking()?)
    }
}

impl LogDir {
    /// Begins a copy of a partition in this directory.
    ///
    /// # Errors
    /// A failing disk.
    pub fn begin_copy(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
        unique: Uuid,
        now: Timestamp,
    ) -> Result<LogCopy, CopyError> {
        let name = names::future_partition_dir(&partition.topic, partition.partition, unique);
        let args = OpenArgs {
            recovery_point: Offset(0),
            log_start: Offset(0),
            clean_shutdown: true,
            in_cache: false,
            now,
        };
        let (fs, dir, evidence) =
            (Arc::clone(self.fs()), self.path().join(name), Evidence::default());
        let tracker =
            Tracker::new(self.home(partition, &dir, &config, unique), topic_id, &evidence);
        let (mut log, _) = Log::open_with(fs, dir, config, args, evidence, Some(tracker))?;
        log.set_identity(partition_metadata::encode(topic_id).into_bytes());
        Ok(LogCopy {
            log,
            has_begun: false,
            source_start: None,
            source_remote: None,
            source_rewrites: None,
        })
    }

    /// Gives a whole copy the partition's name. Durable on return; the partition can be opened then.
    ///
    /// # Errors
    /// A failing disk.
    pub fn finish_copy(
        &self,
        partition: &TopicPartition,
        copy: LogCopy,
    ) -> Result<(), DirectoryFailed> {
        let from = copy.log.dir().to_owned();
        self.checkpoints().forget(partition);
        self.close_log(partition, copy.log)?;
        let to = self.partition_path(&partition.topic, partition.partition);
        let rename = || {
            self.fs().rename(&from, &to)?;
            self.fs().sync_dir(self.path())
        };
        rename().map_err(|cause: io::Error| failed("renaming of", &from, cause))
    }

    /// Removes what there is of a copy.
    pub fn drop_copy(&self, copy: LogCopy) {
        let path: PathBuf = copy.log.dir().to_owned();
        drop(copy);
        if let Err(error) = self.remove(&path) {
            tracing::warn!(%error, "failed to delete future replica: retrying at the next startup");
        }
    }
}
