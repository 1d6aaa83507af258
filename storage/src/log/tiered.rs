//! A log whose oldest records are only in remote storage (KIP-405).
//!
//! ```text
//! log start <= local log start <= log end
//! ```
//!
//! Inside this crate `log_start` always means the local log start, so recovery and the damage
//! checks expect no file below it. A lower log start is one more field of the manifest, and it
//! bounds only the epoch history. Both offsets are durable before a segment is deleted.

use std::ops::Range;
use std::sync::Arc;

use protocol_compat::ids::{Offset, Timestamp};

use super::log::Log;
use super::remote_part::{RemotePart, UnreadRemotePart};
use super::start_offsets::LocalRetention;
use super::truncation_state::Cut;
use super::types::Starts;
use crate::format::epoch_checkpoint::EpochEntry;
use crate::format::names::{self, SNAPSHOT_SUFFIX};

impl Log {
    /// Starts or ends tiering. Without it, retention deletes segments whether or not they were
    /// uploaded, and moves the log start past the remote records.
    pub fn set_local_retention(&mut self, retention: Option<LocalRetention>) {
        self.starts.set_local_retention(retention);
    }

    /// Whether local retention applies: see [`Log::set_local_retention`].
    #[must_use]
    pub fn is_tiered(&self) -> bool {
        self.starts.local_retention().is_some()
    }

    /// Declares that remote storage has every local record below `end`. Local retention stops
    /// there. A truncation withdraws the declaration.
    pub fn set_remote_end(&mut self, end: Offset) {
        if !self.is_cutting() {
            self.starts.set_remote_end(end);
        }
    }

    /// The first offset that is not known to be in remote storage or deleted.
    #[must_use]
    pub fn remote_end(&self) -> Offset {
        self.starts.remote_end()
    }

    /// Where each leader epoch starts, down to the log start.
    #[must_use]
    pub fn leader_epochs(&self) -> &[EpochEntry] {
        self.side_files.epochs().entries()
    }

    /// When the oldest segment with records at or above `offset` got its first record. After a
    /// restart this is the timestamp of its first batch.
    #[must_use]
    pub fn first_append_from(&self, offset: Offset) -> Option<Timestamp> {
        let later = &self.segments[self.segments.partition_point(|it| it.end <= offset)..];
        later.iter().find(|segment| segment.size > 0).map(|segment| segment.first_append())
    }

    /// The offsets, the size and the age for retention of each local segment, oldest first.
    pub fn local_segments(&self) -> impl Iterator<Item = (Range<Offset>, u64, Timestamp)> {
        self.segments.iter().map(|it| (it.base..it.end, it.written.into(), it.newest()))
    }

    /// The bytes of the segments that have records at or above `offset`.
    #[must_use]
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        let later = &self.segments[self.segments.partition_point(|it| it.end <= offset)..];
        later.iter().map(|segment| u64::from(segment.written)).sum()
    }

    /// The number of full segments that have records at or above `offset`.
    #[must_use]
    pub fn full_segments_from(&self, offset: Offset) -> usize {
        let full = &self.segments[..self.segments.len() - 1];
        full.len() - full.partition_point(|it| it.end <= offset)
    }

    /// Starts a new segment unless the active one is empty. Returns whether it did.
    pub fn roll_active_segment(&mut self, now: Timestamp) -> bool {
        let has_records = self.segments.last().is_some_and(|it| it.size > 0 && it.created);
        let rolls = has_records && self.refusal().is_none();
        if rolls {
            self.roll(self.staged, now);
        }
        rolls
    }

    /// Drops every local record and continues after `part`. As with [`Log::truncate_to`], a job
    /// changes the files, and appends are rejected until it has ended.
    pub fn restart_after_remote(&mut self, part: RemotePart) {
        self.start_cut(Cut::StartAt(part.end), Some(part));
    }

    /// The records below the first segment, if the log start is there.
    pub(crate) fn remote_part(&self) -> Option<UnreadRemotePart> {
        let Starts { local: end, remote } = self.starts.current();
        let part = RemotePart::new(remote?, end, self.leader_epochs(), Vec::new());
        let snapshot = self.dir.join(names::file_name(end, SNAPSHOT_SUFFIX));
        Some(UnreadRemotePart { part, fs: Arc::clone(&self.fs), snapshot })
    }
}
