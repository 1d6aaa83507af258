//! Recognizes readers that move forward through an object, and divides the read-ahead among them.
//!
//! A scan reads ahead no more than twice what it has read, and no more than its share of the memory.
//! With so many scans that a share is no larger than a read, each read downloads only its own range.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::parts::PartId;

/// The most scans that are followed, and the most of one object that a read is compared with.
const MAX_SCANS: usize = 16_384;
const MAX_SCANS_OF_OBJECT: usize = 256;
const MAX_AHEAD_PARTS: u64 = 8;
/// A reader that has read this many parts in sequence is not expected to return to them.
const LONG_SCAN_PARTS: u64 = 4;
/// A scan has ended after this time without a read, or after so many rounds of the other scans.
const IDLE: Duration = Duration::from_secs(60);
const IDLE_ROUNDS: u64 = 8;

struct Scan {
    last: Range<u64>,
    /// How far the scan has come.
    bytes: u64,
    /// The size of its reads.
    read_bytes: u64,
    /// The parts that end up to this position are marked as passed.
    passed: u64,
    /// The time and [`Scans::served`] at its last read.
    used_at: (Instant, u64),
}

/// What the cache should do after a read.
pub(super) struct Plan {
    /// The scan will not return to this range.
    pub(super) passed: Range<u64>,
    /// This range should be downloaded, in requests of `step` bytes.
    pub(super) ahead: Range<u64>,
    pub(super) step: u64,
}

pub(super) struct Scans {
    part_bytes: u64,
    /// The memory that the scans share.
    room: u64,
    /// The scans by their object, and a number that grows with each read.
    scans: BTreeMap<(Arc<str>, u64), Scan>,
    order: BTreeMap<u64, Arc<str>>,
    number: u64,
    /// The bytes of all reads so far.
    served: u64,
    round_bytes: u64,
}

impl Scans {
    pub(super) fn new(part_bytes: u64, room: u64) -> Self {
        let (scans, order, number, served, round_bytes) = Default::default();
        Self { part_bytes, room, scans, order, number, served, round_bytes }
    }

    /// The bytes of one read by each scan.
    pub(super) fn round_bytes(&mut self) -> u64 {
        self.expire();
        self.round_bytes
    }

    /// Records a read.
    pub(super) fn record(&mut self, read: &PartId) -> Plan {
        self.served += read.len();
        let previous = self.take_continued(read);
        let (bytes, end, from) =
            previous.as_ref().map_or((read.len(), read.end, read.start), |it| {
                let new = read.end.saturating_sub(it.last.end.max(read.start));
                (it.bytes + new, it.last.end.max(read.end), it.passed)
            });
        let (share, is_finished) = (self.share(read.len()), read.end == read.object_size);
        let passed = match previous {
            Some(_) if bytes < share.min(LONG_SCAN_PARTS * self.part_bytes) => from,
            Some(_) if is_finished => read.end,
            _ => read.start.max(from),
        };
        if !is_finished {
            self.insert(&read.key, read.start..end, bytes, read.len(), passed);
        }
        // A single read is no scan yet.
        let wanted = if previous.is_some() { 2 * bytes } else { 0 };
        Plan { passed: from..passed, ..self.plan(read.end, wanted, share, read.len()) }
    }

    /// Records a scan that is about to start with this range.
    pub(super) fn announce(&mut self, range: &PartId) -> Plan {
        self.take_continued(range);
        let read_bytes = range.len().min(self.part_bytes / 4);
        let share = self.share(read_bytes);
        let plan = self.plan(range.start, range.len(), share, read_bytes);
        let bytes = (plan.ahead.end - plan.ahead.start) / 2;
        self.insert(&range.key, range.start..range.start, bytes, read_bytes, range.start);
        plan
    }

    fn plan(&self, start: u64, wanted: u64, share: u64, read_bytes: u64) -> Plan {
        let most = share.saturating_sub(read_bytes).min(MAX_AHEAD_PARTS * self.part_bytes);
        let bytes = wanted.min(most);
        let step = (bytes / 2).max(read_bytes).clamp(self.part_bytes / 16, self.part_bytes);
        Plan { passed: start..start, ahead: start..start.saturating_add(bytes), step }
    }

    /// The share of a scan that is not in the list, in proportion to the size of its reads.
    fn share(&mut self, read_bytes: u64) -> u64 {
        let all = u128::from(self.round_bytes() + read_bytes).max(1);
        (u128::from(self.room) * u128::from(read_bytes) / all) as u64
    }

    /// A read continues a scan if it starts within that scan's last read, as a Fetch does after a
    /// partial batch, or at most a part after it.
    fn take_continued(&mut self, read: &PartId) -> Option<Scan> {
        let own = self.scans.range((read.key.clone(), 0)..=(read.key.clone(), u64::MAX));
        let ((_, number), _) = own.rev().take(MAX_SCANS_OF_OBJECT).find(|(_, scan)| {
            (scan.last.start..=scan.last.end.saturating_add(self.part_bytes)).contains(&read.start)
        })?;
        self.remove(*number)
    }

    fn insert(
        &mut self,
        key: &Arc<str>,
        last: Range<u64>,
        bytes: u64,
        read_bytes: u64,
        passed: u64,
    ) {
        self.number += 1;
        self.round_bytes += read_bytes;
        self.order.insert(self.number, key.clone());
        let scan = Scan { last, bytes, read_bytes, passed, used_at: (Instant::now(), self.served) };
        self.scans.insert((key.clone(), self.number), scan);
    }

    fn remove(&mut self, number: u64) -> Option<Scan> {
        let key = self.order.remove(&number)?;
        let scan = self.scans.remove(&(key, number))?;
        self.round_bytes -= scan.read_bytes;
        Some(scan)
    }

    fn expire(&mut self) {
        let idle_bytes = IDLE_ROUNDS * (self.round_bytes + self.part_bytes);
        while let Some((&number, key)) = self.order.first_key_value()
            && let Some(Scan { used_at: (time, served), .. }) =
                self.scans.get(&(key.clone(), number))
            && (self.order.len() >= MAX_SCANS
                || time.elapsed() > IDLE
                || self.served - served > idle_bytes)
        {
            self.remove(number);
        }
    }
}
