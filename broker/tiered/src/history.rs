//! A replica's leader epochs, which decide whether a remote segment belongs to its log.

use protocol_compat::ids::Offset;

use crate::EpochEntry;

/// The leader epochs of a log, from its log start offset to its log end offset.
///
/// After an unclean election, remote segments can hold other records than the log at the same
/// offsets. Two logs that have the same epoch at an offset are identical up to that offset.
#[derive(Clone, Copy, Debug)]
pub struct History<'a> {
    epochs: &'a [EpochEntry],
    pub(crate) log_end: Offset,
}

impl<'a> History<'a> {
    /// The history of a log with these ascending epochs, whose next record gets `log_end`.
    #[must_use]
    pub fn new(epochs: &'a [EpochEntry], log_end: Offset) -> Self {
        Self { epochs, log_end }
    }

    /// The epochs of a segment with the offsets `start..=end`, for its metadata record.
    #[must_use]
    pub fn of_segment(&self, start: Offset, end: Offset) -> Vec<EpochEntry> {
        let epochs = self.through(end);
        let first = epochs.partition_point(|it| it.start_offset <= start).saturating_sub(1);
        let clamp =
            |it: &EpochEntry| EpochEntry { start_offset: it.start_offset.max(start), ..*it };
        epochs[first..].iter().map(clamp).collect()
    }

    /// The epochs that began at or before `end`, for the leader epoch index of a segment.
    #[must_use]
    pub fn through(&self, end: Offset) -> &'a [EpochEntry] {
        &self.epochs[..self.epochs.partition_point(|it| it.start_offset <= end)]
    }

    /// The last offset up to which a segment with these epochs and offsets equals the log.
    pub(crate) fn shared_end(&self, epochs: &[EpochEntry], start: i64, end: i64) -> Option<i64> {
        let mut limit = end.saturating_add(1).min(self.log_end.0);
        for theirs in epochs.iter().rev() {
            if let Ok(at) = self.epochs.binary_search_by_key(&theirs.epoch, |it| it.epoch) {
                // A replica of a log that Kafka compacted starts an epoch at its first batch that is
                // left, which may be after the uploader's start.
                let from = self.epochs[0].start_offset.max(theirs.start_offset).0.max(start);
                let next = self.epochs.get(at + 1);
                let until = next.map_or(limit, |next| next.start_offset.0.min(limit));
                if from < until {
                    return Some(until - 1);
                }
            }
            limit = limit.min(theirs.start_offset.0);
        }
        None
    }
}
