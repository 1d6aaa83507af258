//! What compaction reports to the broker.

use protocol_compat::ids::Offset;

/// How much a log wants to be cleaned.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Cleanable {
    /// Whether it is to be cleaned now.
    pub is_due: bool,
    /// Share of what was never cleaned in all that could be.
    pub dirty_ratio: f64,
    /// What was never cleaned and could be. Bytes.
    pub dirty_bytes: u64,
    /// For how long its records have waited beyond `max.compaction.lag.ms`. Milliseconds.
    pub delay_ms: i64,
}

/// What a cleaning did.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct CleaningReport {
    /// Where the dirty part began.
    pub from: Offset,
    /// Offset before which the log is clean now.
    pub upto: Offset,
    /// Keys in that part.
    pub keys: usize,
    /// The part of the map's memory that they took.
    pub map_utilization: f64,
    /// Bytes read to map them.
    pub mapped_bytes: u64,
    /// Bytes of the segments that were cleaned.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
    /// Bytes that the log has fewer.
    pub freed_bytes: u64,
    /// Records looked at.
    pub records_read: u64,
    /// Records that stayed.
    pub records_kept: u64,
    /// Records without a key, which were dropped.
    pub keyless: u64,
}

/// The tombstones and transaction markers that compaction has removed from a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RemovedDeletes {
    /// None was removed at or above this offset.
    pub end: Offset,
    /// Rises whenever more are removed while the log is open.
    pub count: u64,
}

/// How a cleaning ended.
#[derive(Clone, PartialEq, Debug)]
pub enum CleaningOutcome {
    /// All that could be cleaned is, or as much as there was memory for.
    Done(Box<CleaningReport>),
    /// It was stopped; the log is as good as before.
    Stopped,
    /// There was no room for it now. What was missing.
    NoRoom(String),
    /// The log holds what cannot be cleaned, and is not tried again before it is opened anew. What it holds.
    Uncleanable(String),
}
