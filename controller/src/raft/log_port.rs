//! The small door to the metadata log's storage. Calls block; after startup only disk jobs make them.

use std::fmt::Debug;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::Offset;
use storage::disk::FileSystem;

use super::quorum::messages::LogEnd;
use crate::error::ControllerError;

/// The metadata log as the node uses it.
pub(crate) trait LogPort: Send + Debug {
    /// The offsets that the log holds.
    fn range(&mut self) -> Result<Range<Offset>, ControllerError>;

    /// Bytes of all segments.
    fn size_bytes(&mut self) -> Result<u64, ControllerError>;

    /// Whole batches from the one that holds `from` on; empty at the end.
    fn read(&mut self, from: Offset) -> Result<Bytes, ControllerError>;

    /// Writes whole batches, skipping those that a failed attempt has written.
    fn append(&mut self, batches: &Bytes, now_ms: i64) -> Result<(), ControllerError>;

    /// Drops what is at `end` and behind.
    fn truncate(&mut self, end: LogEnd) -> Result<(), ControllerError>;

    /// Makes the log, which ends at `end`, durable.
    fn flush(&mut self, end: LogEnd) -> Result<(), ControllerError>;

    /// Everything before `start` is in a snapshot: whole segments below it may go.
    fn trim(&mut self, start: Offset, now_ms: i64) -> Result<(), ControllerError>;

    /// Drops everything and starts anew at the end of a durable snapshot.
    fn reset(&mut self, start: LogEnd) -> Result<(), ControllerError>;

    /// Timed work of the log; called about once a second.
    fn tick(&mut self, now_ms: i64) -> Result<(), ControllerError>;

    /// The clean stop, after a flush.
    fn close(&mut self) -> Result<(), ControllerError>;
}

/// Makes the log of a directory.
pub(crate) type OpenLog = dyn FnOnce(
        Arc<dyn FileSystem>,
        PathBuf,
        &crate::controller::ControllerConfig,
    ) -> Result<Box<dyn LogPort>, ControllerError>
    + Send;
