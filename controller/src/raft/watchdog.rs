//! Decides when a leader resigns because its own disk makes no progress.

use protocol_compat::ids::Offset;

/// The fetch timeouts for which a leader may lag behind what the other voters have committed, beyond
/// the duration of its previous sync. Equally slow disks thus cause no election.
const OVERTAKEN_TIMEOUTS: u64 = 3;
/// The fetch timeouts for which any sync may take. Waiting requests then fail instead of hanging.
const PENDING_TIMEOUTS: u64 = 15;

/// Both timers restart whenever a sync completes.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    flushed: Offset,
    last_sync_ms: u64,
    overtaken_since: Option<u64>,
    pending_since: Option<u64>,
}

impl Watchdog {
    pub(super) fn observe(&mut self, now: u64, flushed: Offset, high_watermark: Offset) {
        if flushed != self.flushed {
            let last_sync_ms = self.pending_since.map_or(0, |since| now.saturating_sub(since));
            *self = Self { flushed, last_sync_ms, ..Self::default() };
        }
        self.pending_since.get_or_insert(now);
        if high_watermark > flushed {
            self.overtaken_since.get_or_insert(now);
        }
    }

    pub(super) fn deadline(&self, fetch_ms: u64) -> u64 {
        let after = |since: Option<u64>, count| since.map_or(u64::MAX, |at| at + count * fetch_ms);
        after(self.overtaken_since, OVERTAKEN_TIMEOUTS)
            .saturating_add(self.last_sync_ms)
            .min(after(self.pending_since, PENDING_TIMEOUTS))
    }
}
