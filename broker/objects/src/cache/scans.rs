//! Recognizes readers that move forward through an object.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The most scans that are followed.
const MAX_SCANS: usize = 256;
/// A scan has ended once the cache has served this many reads for each scan, without one of its own.
const IDLE_READS_PER_SCAN: u64 = 16;

struct Scan {
    key: Arc<str>,
    last: Range<u64>,
    bytes: u64,
    /// A single read is no scan yet.
    has_continued: bool,
    used_at: u64,
}

/// The scan that a read belongs to.
pub(super) struct Progress {
    /// How far the scan has come, including this read.
    pub(super) bytes: u64,
    /// Where the scan's previous read started.
    pub(super) previous_start: u64,
}

/// Recent scans, least recently used first.
#[derive(Default)]
pub(super) struct Scans {
    scans: VecDeque<Scan>,
    clock: u64,
}

impl Scans {
    /// Records a read. It continues a scan if it starts within that scan's last read, as a Fetch
    /// does after a partial batch, or at most `slack` bytes after it.
    pub(super) fn record(&mut self, key: &Arc<str>, range: &Range<u64>, slack: u64) -> Progress {
        self.clock += 1;
        let continued = self.scans.iter().rposition(|scan| {
            let reach = scan.last.start..=scan.last.end.saturating_add(slack);
            reach.contains(&range.start) && scan.key == *key
        });
        let (bytes, previous_start, end) = match continued.and_then(|at| self.scans.remove(at)) {
            Some(Scan { last, bytes, .. }) => {
                let new = range.end.saturating_sub(last.end.max(range.start));
                (bytes + new, last.start, last.end.max(range.end))
            }
            None => (range.end - range.start, range.start, range.end),
        };
        let idle_reads = IDLE_READS_PER_SCAN * (self.scans.len() as u64 + 1);
        while self.scans.len() >= MAX_SCANS
            || self.scans.front().is_some_and(|scan| self.clock - scan.used_at > idle_reads)
        {
            self.scans.pop_front();
        }
        let (key, last) = (key.clone(), range.start..end);
        self.scans.push_back(Scan {
            key,
            last,
            bytes,
            has_continued: continued.is_some(),
            used_at: self.clock,
        });
        Progress { bytes, previous_start }
    }

    /// Stops counting the scan that was recorded last, which has reached the end of its object.
    pub(super) fn finish(&mut self) {
        self.scans.pop_back();
    }

    /// How many scans have read at least `bytes`.
    pub(super) fn longer_than(&self, bytes: u64) -> u64 {
        self.scans.iter().filter(|scan| scan.has_continued && scan.bytes >= bytes).count() as u64
    }
}
