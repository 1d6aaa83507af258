//! [`SyncState`]: which syncs of a log's segments are requested, and the one in flight.

use protocol_compat::ids::{Offset, Timestamp};

use crate::disk::open_files::Lease;

/// At most one sync is in flight. Requests that arrive meanwhile share the next one.
#[derive(Debug, Default)]
pub(super) struct SyncState {
    /// The offset that the sync in flight reaches.
    target: Option<Offset>,
    /// Lets the disk engine hold the file of that sync.
    lease: Option<Lease>,
    /// The least and the greatest offset that are requested and not yet flushed.
    wanted: Option<(Offset, Offset)>,
    /// The last sync lacked a descriptor. It is retried with the next work, not at once.
    is_sync_deferred: bool,
    /// The same for reopening the segment that is written to.
    is_open_deferred: bool,
    /// The shell lets no sync start.
    is_held: bool,
    /// Records since the last sync was asked for, for `flush.messages`.
    unflushed_records: u64,
    /// When the oldest unsynced data was staged, for `flush.ms`.
    unflushed_since: Option<Timestamp>,
}

impl SyncState {
    /// Requests the sync of whatever a log that was just loaded has after `flushed`.
    pub(super) fn new(flushed: Offset, end: Offset) -> Self {
        Self { wanted: (flushed < end).then_some((flushed, end)), ..Self::default() }
    }

    /// The offset that the sync in flight reaches.
    #[inline]
    pub(super) fn in_flight(&self) -> Option<Offset> {
        self.target
    }

    #[inline]
    pub(super) fn is_wanted(&self) -> bool {
        self.wanted.is_some()
    }

    /// The greatest offset that is requested and not yet flushed.
    pub(super) fn wanted_end(&self) -> Option<Offset> {
        self.wanted.map(|(_, high)| high)
    }

    /// Requests a sync up to `upto`, unless a completed or running sync covers that offset.
    #[inline]
    pub(super) fn want(&mut self, upto: Offset, flushed: Offset) {
        if upto <= flushed || self.target.is_some_and(|target| target >= upto) {
            return;
        }
        let (low, high) = self.wanted.unwrap_or((upto, upto));
        self.wanted = Some((low.min(upto), high.max(upto)));
    }

    /// As [`Self::want`] for all that is staged, which restarts the count of `flush.messages`.
    #[inline]
    pub(super) fn want_all(&mut self, staged: Offset, flushed: Offset) {
        self.unflushed_records = 0;
        self.want(staged, flushed);
    }

    pub(super) fn cancel_requests(&mut self) {
        self.wanted = None;
    }

    /// Whether a sync is to start now. A deferred sync skips one turn.
    #[inline]
    pub(super) fn take_turn(&mut self, flushed: Offset, written: Offset) -> bool {
        self.wanted.is_some_and(|(low, _)| written >= low)
            && self.target.is_none()
            && !self.is_held
            && written > flushed
            && !std::mem::take(&mut self.is_sync_deferred)
    }

    #[inline]
    pub(super) fn start(&mut self, target: Offset, lease: Option<Lease>) {
        (self.target, self.lease) = (Some(target), lease);
    }

    /// Ends the sync in flight, and returns its target.
    #[inline]
    pub(super) fn finish(&mut self) -> Option<Offset> {
        self.lease = None;
        self.target.take()
    }

    #[inline]
    pub(super) fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    pub(super) fn defer_sync(&mut self) {
        self.is_sync_deferred = true;
    }

    pub(super) fn defer_open(&mut self) {
        self.is_open_deferred = true;
    }

    /// Whether the segment may be reopened now. A deferred open skips one turn.
    pub(super) fn take_open_turn(&mut self) -> bool {
        !std::mem::take(&mut self.is_open_deferred)
    }

    /// Drops the requests that `flushed` satisfies. The age of the other records counts from `now`.
    #[inline]
    pub(super) fn note_flushed(&mut self, flushed: Offset, staged: Offset, now: Timestamp) {
        let open = self.wanted.filter(|(_, high)| *high > flushed);
        self.wanted = open.map(|(low, high)| (low.max(Offset(flushed.0 + 1)).min(high), high));
        self.unflushed_since = (flushed < staged).then_some(now);
    }

    /// Notes a staged batch. Returns whether `flush.messages` is reached.
    #[inline]
    pub(super) fn note_batch(&mut self, last_delta: i32, now: Timestamp, max: Option<u64>) -> bool {
        self.unflushed_since.get_or_insert(now);
        let Some(max) = max else { return false };
        self.unflushed_records += i64::from(last_delta).unsigned_abs() + 1;
        self.unflushed_records >= max
    }

    /// Returns whether `flush.ms` is reached.
    pub(super) fn tick(&mut self, now: Timestamp, flush_ms: Option<i64>) -> bool {
        // A wall clock that was set back must not postpone a flush.
        self.unflushed_since = self.unflushed_since.map(|since| since.min(now));
        let age_ms = self.unflushed_since.map(|since| now.0.saturating_sub(since.0));
        age_ms.zip(flush_ms).is_some_and(|(age_ms, flush_ms)| age_ms >= flush_ms)
    }
}
