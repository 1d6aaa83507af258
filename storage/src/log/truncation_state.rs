//! [`TruncationState`]: the pending truncation of a log, and what earlier ones mean for readers.

use protocol_compat::ids::Offset;

/// What a truncation does to the files; the log is then read anew.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cut {
    /// Everything at and above the offset goes.
    To(Offset),
    /// Everything goes; the log starts anew at the offset.
    StartAt(Offset),
}

/// A truncation stays pending until the log is reloaded, and appends are rejected meanwhile.
#[derive(Debug, Default)]
pub(super) struct TruncationState {
    cut: Option<Cut>,
    /// The high watermark before the pending truncation. Records below it are set aside.
    committed_end: Offset,
    /// The pending truncation also sets aside the committed records below the log's new start.
    keeps_all: bool,
    /// Counts the completed truncations and the segment replacements of compaction.
    rewrites: u64,
    /// A reader was given uncommitted records, which `sendfile` may read from the file much later.
    has_lent_uncommitted: bool,
    /// The next batch starts a segment. After a truncation, a response that is still being sent
    /// would otherwise continue with the records that replace the truncated ones.
    must_roll: bool,
}

impl TruncationState {
    #[inline]
    pub(super) fn is_pending(&self) -> bool {
        self.cut.is_some()
    }

    /// The pending truncation, and the offset below which it sets records aside.
    pub(super) fn pending(&self) -> Option<(Cut, Offset)> {
        Some((self.cut?, self.committed_end))
    }

    /// Replaces a pending truncation, which may already have lowered `high_watermark`.
    pub(super) fn begin(&mut self, cut: Cut, high_watermark: Offset) {
        (self.cut, self.committed_end) = (Some(cut), self.committed_end.max(high_watermark));
    }

    /// Lets the pending truncation delete committed records.
    pub(super) fn discard_committed(&mut self) {
        self.committed_end = Offset(0);
    }

    pub(super) fn keep_all(&mut self) {
        self.keeps_all = true;
    }

    pub(super) fn keeps_all(&self) -> bool {
        self.keeps_all
    }

    /// The state of the reloaded log.
    pub(super) fn completed(&self) -> Self {
        // An earlier segment that a later truncation reaches may have been lent as well.
        let Self { rewrites, has_lent_uncommitted, .. } = *self;
        let must_roll = has_lent_uncommitted;
        Self { rewrites: rewrites + 1, has_lent_uncommitted, must_roll, ..Self::default() }
    }

    pub(super) fn note_compacted(&mut self) {
        self.rewrites += 1;
    }

    pub(super) fn rewrites(&self) -> u64 {
        self.rewrites
    }

    #[inline]
    pub(super) fn note_read(&mut self, lends_uncommitted: bool) {
        self.has_lent_uncommitted |= lends_uncommitted;
    }

    /// Whether the batch that is being staged must start a segment.
    #[inline]
    pub(super) fn take_roll(&mut self) -> bool {
        std::mem::take(&mut self.must_roll)
    }
}
