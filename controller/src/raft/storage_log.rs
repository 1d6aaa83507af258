//! [`LogPort`] over [`storage::log::Log`]: runs the log's work in place and maintains its durable end.
//!
//! The log is always opened as after a crash: it is read whole at the start anyway, and snapshots keep it short.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::batch::{BatchIter, TimestampType, produce::CheckedBatch};
use protocol_compat::ids::{Offset, Timestamp};
use storage::disk::{File, FileSystem};
use storage::log::{
    CleanupPolicy, DirectoryFailed, Durability, Log, LogConfig, LogError, LogIo, OpenArgs,
    ReadError,
};

use super::batch::BATCH_BYTES_MAX;
use super::log_port::LogPort;
use super::markers::DurableEnd;
use super::quorum::messages::LogEnd;
use crate::controller::ControllerConfig;
use crate::error::{ControllerError, io_error, sync_error};

/// Bytes of one read of the log at start.
const READ_BYTES: u32 = 4 << 20;
/// Largest segment that the format can index.
const SEGMENT_BYTES_MAX: u64 = 0x7fff_ffff;
/// Least size of a segment: the largest batch must fit into one.
const SEGMENT_BYTES_MIN: u64 = 8 << 20;
/// A segment preallocates this much, so that appends go on when another program fills the disk,
const AHEAD_BYTES: u64 = 1 << 20;
/// but at most this fraction of the free space.
const AHEAD_DIVISOR: u64 = 64;

/// Opens the metadata log in a directory.
pub(crate) fn open(
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    config: &ControllerConfig,
) -> Result<Box<dyn LogPort>, ControllerError> {
    let log_config = LogConfig {
        segment_bytes: u32::try_from(
            config.log_segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
        )
        .unwrap_or(u32::MAX),
        segment_ms: i64::try_from(config.log_segment_ms).unwrap_or(i64::MAX),
        // Only snapshots move the start of this log.
        retention_ms: None,
        retention_bytes: None,
        cleanup_policy: CleanupPolicy { delete: true, compact: false },
        timestamp_type: TimestampType::CreateTime,
        durability: Durability::Fsync,
        // Kafka's tools read it while it is written to.
        zeros_ahead: false,
        ..LogConfig::default()
    };
    let durable = DurableEnd::open(&*fs, &dir)?;
    Ok(Box::new(StorageLog { fs, dir, config: log_config, log: None, durable, reserved: 0..0 }))
}

#[derive(Debug)]
struct StorageLog {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    config: LogConfig,
    /// A log takes no work after an error, so it is dropped, and the retry opens it again.
    log: Option<Log>,
    durable: DurableEnd,
    /// The positions in the active segment at which a write needs no new preallocation.
    reserved: Range<u64>,
}

fn storage_error(attempt: &str, error: impl std::fmt::Display) -> ControllerError {
    ControllerError::Io { attempt: attempt.to_owned(), source: io::Error::other(error.to_string()) }
}

/// Keeps the errno, which decides whether the operation is retried.
fn directory_error(error: DirectoryFailed) -> ControllerError {
    match error.cause.raw_os_error().map(io::Error::from_raw_os_error) {
        Some(source) => ControllerError::Io { attempt: error.attempt, source },
        None => storage_error("metadata log", error),
    }
}

impl StorageLog {
    fn take_log(&mut self) -> Result<Log, ControllerError> {
        if let Some(log) = self.log.take() {
            return Ok(log);
        }
        let args = OpenArgs {
            recovery_point: Offset(0),
            log_start: Offset(0),
            clean_shutdown: false,
            in_cache: false,
            now: Timestamp(crate::clock::now_ms()),
        };
        match Log::open(Arc::clone(&self.fs), self.dir.clone(), self.config.clone(), args) {
            Ok((log, _)) => Ok(log),
            Err(LogError::Directory(error)) => Err(directory_error(error)),
            Err(error) => Err(storage_error("open the metadata log", error)),
        }
    }

    fn log(&mut self) -> Result<&mut Log, ControllerError> {
        let log = self.take_log()?;
        Ok(self.log.insert(log))
    }

    /// The size of the file stays, so that Kafka's tools can read it. A failure changes nothing.
    fn preallocate(&mut self, file: &dyn File, position: u64) {
        if !self.reserved.contains(&position) {
            let ahead = AHEAD_BYTES.min(self.fs.free_bytes(&self.dir).unwrap_or(0) / AHEAD_DIVISOR);
            let is_reserved = ahead > 0 && file.reserve(position, ahead).is_ok();
            self.reserved.end = position + if is_reserved { ahead / 2 } else { 0 };
        }
        // A lower position is in a new or a truncated segment.
        self.reserved.start = position;
    }

    /// Does all work that the log asks for.
    fn drive(&mut self) -> Result<(), ControllerError> {
        let mut log = self.take_log()?;
        while let Some(io) = log.next_io() {
            match io {
                LogIo::Write { file, pos, chunks } => {
                    self.preallocate(&*file, pos);
                    log.write_done(file.write_all_at(&chunks, pos))
                }
                LogIo::Sync { file } => {
                    file.sync_data().map_err(sync_error(&self.dir))?;
                    log.sync_done(Ok(()))
                }
                LogIo::Job(job) => log.job_done(job.run()),
            }
            .map_err(directory_error)?;
        }
        self.log = Some(log);
        Ok(())
    }

    /// Syncs all records and returns the log end offset.
    fn sync(&mut self) -> Result<Offset, ControllerError> {
        self.log()?.request_sync();
        self.drive()?;
        let log = self.log()?;
        if log.flushed() < log.staged() {
            // The log skips the sync of a segment that it cannot open. Reopening reports any other cause.
            self.log = None;
            return Err(io_error("sync", &self.dir)(io::Error::from_raw_os_error(libc::EMFILE)));
        }
        log.advance_high_watermark(log.flushed());
        Ok(log.flushed())
    }

    fn expect_end(&self, end: Offset, expected: Offset) -> Result<(), ControllerError> {
        if end == expected {
            return Ok(());
        }
        Err(ControllerError::Corrupt(format!(
            "{} ends at offset {end} instead of {expected}",
            self.dir.display()
        )))
    }
}

impl LogPort for StorageLog {
    fn range(&mut self) -> Result<Range<Offset>, ControllerError> {
        self.log().map(|log| log.log_start_offset()..log.staged())
    }

    fn size_bytes(&mut self) -> Result<u64, ControllerError> {
        Ok(self.log()?.size_bytes())
    }

    fn read(&mut self, from: Offset) -> Result<Bytes, ControllerError> {
        let log = self.log()?;
        loop {
            let end = log.written();
            match log.read(from, READ_BYTES, end, true) {
                Ok(slice) => {
                    let whole = slice.len.max(slice.first_batch_size);
                    let length = usize::try_from(whole).unwrap_or(usize::MAX);
                    if length > BATCH_BYTES_MAX {
                        return Err(ControllerError::Corrupt(format!(
                            "the batch at offset {from} has {length} bytes"
                        )));
                    }
                    let mut bytes = vec![0; length];
                    let read = slice
                        .file
                        .read_at(&mut bytes, slice.pos)
                        .map_err(|error| storage_error("read the metadata log", error))?;
                    bytes.truncate(read);
                    return Ok(whole_batches(bytes));
                }
                Err(ReadError::Cold(cold)) => {
                    cold.warm().map_err(|error| storage_error("read the metadata log", error))?;
                }
                Err(error) => return Err(storage_error("read the metadata log", error)),
            }
        }
    }

    fn append(&mut self, batches: &Bytes, now_ms: i64) -> Result<(), ControllerError> {
        for batch in BatchIter::new(batches) {
            let batch = batch.map_err(|error| ControllerError::Corrupt(error.to_string()))?;
            let end = self.log()?.staged();
            if batch.header.last_offset() < end {
                continue;
            }
            self.expect_end(end, batch.header.base_offset)?;
            let bytes = batches.slice_ref(batch.bytes);
            let checked = CheckedBatch { bytes, header: batch.header, unfinished: None };
            self.log()?
                .stage_replicated(checked, Timestamp(now_ms))
                .map_err(|error| storage_error("append to the metadata log", error))?;
        }
        self.drive()
    }

    fn truncate(&mut self, end: LogEnd) -> Result<(), ControllerError> {
        self.durable.lower(end)?;
        let log = self.log()?;
        // A failed attempt may have removed every segment.
        if log.size_bytes() == 0 {
            return self.reset(end);
        }
        log.truncate_to(end.offset);
        self.drive()
    }

    fn flush(&mut self, end: LogEnd) -> Result<(), ControllerError> {
        let flushed = self.sync()?;
        self.expect_end(flushed, end.offset)?;
        self.durable.advance(end)
    }

    fn trim(&mut self, start: Offset, now_ms: i64) -> Result<(), ControllerError> {
        self.sync()?;
        let log = self.log()?;
        log.advance_log_start(start);
        log.start_retention(Timestamp(now_ms));
        self.drive()
    }

    fn reset(&mut self, start: LogEnd) -> Result<(), ControllerError> {
        self.durable.lower(start)?;
        self.log()?.truncate_fully_and_start_at(start.offset);
        self.drive()
    }

    fn tick(&mut self, now_ms: i64) -> Result<(), ControllerError> {
        self.log()?.tick(Timestamp(now_ms));
        self.drive()
    }

    fn close(&mut self) -> Result<(), ControllerError> {
        self.drive()?;
        self.take_log()?.close().run().into_result().map_err(directory_error)
    }
}

/// Cuts a batch off that the end of the read cut.
fn whole_batches(mut bytes: Vec<u8>) -> Bytes {
    let mut iter = BatchIter::new(&bytes);
    while iter.by_ref().next().is_some_and(|batch| batch.is_ok()) {}
    let end = iter.position();
    // Bytes that are no batch stay: whoever decodes them says what is wrong.
    if end > 0 {
        bytes.truncate(end);
    }
    bytes.into()
}
