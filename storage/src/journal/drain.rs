//! Syncs the segments of a burst as soon as it has ended, in the gaps between later frames.
//!
//! Otherwise the kernel, or any program that calls `sync`, would write all of their dirty pages at
//! once, and frames would wait behind them.

use std::time::Duration;

/// The interval at which a journal measures its rate.
pub const STEP: Duration = Duration::from_millis(50);
/// The rate is that of this many steps.
const WINDOW_STEPS: usize = 4;
/// A burst writes this much in a window, or this fraction of a small journal.
const BURST_BYTES: u64 = 4 << 20;
const BURST_DIVISOR: u64 = 16;
/// A burst has ended when the rate has fallen to this fraction of its peak.
const END_DIVISOR: u64 = 8;
/// One sync for each millisecond, so that those of a gap tend to end before the next frame.
const SYNCS_PER_STEP: u64 = STEP.as_secs() * 1000 + STEP.subsec_millis() as u64;

#[derive(Debug, Default)]
pub(super) struct Drain {
    /// What the journal had consumed at each step of the window, oldest first.
    window: [u64; WINDOW_STEPS],
    peak_bytes: u64,
    /// What the journal had consumed when the last burst ended.
    end: u64,
    /// That burst goes on if a window has this much.
    resumed_bytes: u64,
    /// The frames of this step.
    frames: u64,
    syncs_per_gap: u64,
    /// The syncs that may still start before the next frame.
    budget: u64,
}

impl Drain {
    /// Whether a log that has needed the journal since `consumed_bytes` should sync now.
    pub(super) fn is_due(&self, consumed_bytes: u64) -> bool {
        self.budget > 0 && consumed_bytes < self.end
    }

    pub(super) fn sync_started(&mut self) {
        self.budget = self.budget.saturating_sub(1);
    }

    pub(super) fn note_durable_frame(&mut self) {
        (self.frames, self.budget) = (self.frames + 1, self.syncs_per_gap);
    }

    pub(super) fn step(&mut self, consumed_bytes: u64, capacity: u64) {
        let start = std::mem::replace(&mut self.window[0], consumed_bytes);
        self.window.rotate_left(1);
        let bytes = consumed_bytes - start;
        self.peak_bytes = self.peak_bytes.max(bytes);
        let is_burst = self.peak_bytes >= BURST_BYTES.min(capacity / BURST_DIVISOR);
        if is_burst && bytes < self.peak_bytes / END_DIVISOR {
            (self.end, self.resumed_bytes, self.peak_bytes) = (start, self.peak_bytes / 4, 0);
        } else if bytes >= self.resumed_bytes {
            self.end = 0;
        }
        self.syncs_per_gap = SYNCS_PER_STEP / self.frames.max(1);
        if std::mem::take(&mut self.frames) == 0 {
            self.budget = self.syncs_per_gap;
        }
    }
}
