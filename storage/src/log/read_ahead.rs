//! Cold reads through the disk engine, verified in memory and served from there.
//!
//! A [`Scan`] follows one reader through one segment and reads ahead once the reader returns. It
//! bypasses the page cache, unless another reader has just read the same range. Whatever a scan
//! cannot read or verify goes to [`Cold::warm`](super::Cold::warm), which alone reports damage.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader, CRC_START};
use protocol_compat::ids::Offset;
use rustix::fs::{Advice, fadvise};

use super::files::SegmentFiles;
use super::pieces::{IoBudget, MemoryCharge, MemoryUse, Pieces, Position, charged};
use super::verify::Extent;
use crate::disk::open_files::DirectFile;
use crate::disk::overlay::index;
use crate::disk::{Done, File, Op, aligned};
use crate::format::journal::BLOCK;
use crate::format::manifest::{Checksum, HeaderRules};

const SCANS_MAX: usize = 4;
const READ_BYTES_MAX: u64 = 1 << 20;
/// The most that is read ahead of a reader, and the most that one request may ask for.
const AHEAD_BYTES_MAX: u64 = 3 << 20;
const WANTED_BYTES_MAX: u64 = 16 << 20;
/// A scan remembers batch boundaries at this distance, so that slices can end at them.
const BOUNDARY_DISTANCE: u64 = 4 << 10;
/// A scan needs no direct handle if this much at its start is in the page cache.
const PROBED_BYTES: u32 = 1 << 20;
/// The same on a paced disk. The kernel's read-ahead fills less, and each read of that prolongs it.
const PACED_PROBED_BYTES: u32 = 32 << 20;
const IDLE_TICKS_MAX: u8 = 2;
const HEADER_BYTES: u64 = BATCH_OVERHEAD_BYTES as u64;

/// Identifies a read for [`Log::read_done`](super::Log::read_done), and holds its memory.
#[derive(Debug)]
pub struct PendingRead {
    scan: u64,
    position: u64,
    charge: MemoryCharge,
}

#[derive(Debug)]
struct Scan {
    id: u64,
    files: Arc<SegmentFiles>,
    extent: Extent,
    rules: HeaderRules,
    direct: Option<DirectFile>,
    /// A read has bypassed the page cache, so the verification says nothing about the page cache.
    has_bypassed: bool,
    /// Consecutive reads that are not verified to their ends; `None` while in flight.
    reads: VecDeque<(u64, Option<Bytes>)>,
    requested_end: u64,
    verified: Pieces,
    /// A batch is verified once the next header has confirmed its base offset.
    verified_end: u64,
    /// The next batch to verify, its expected base offset, and the end of the bytes that it needs.
    cursor: u64,
    next_offset: Option<Offset>,
    needed_end: u64,
    boundaries: VecDeque<(u64, Offset)>,
    /// The start of the first slice that was served.
    first_served: Option<u64>,
    has_failed: bool,
    idle_ticks: u8,
}

/// The scans of a log, the most recently used one last.
#[derive(Debug)]
pub(super) struct ReadAhead {
    budget: Arc<dyn IoBudget>,
    may_bypass: bool,
    scans: Vec<Scan>,
    next_id: u64,
    /// What direct reads have covered since the log last had no scan.
    bypassed: Option<Range<Position>>,
    unstarted: Vec<(PendingRead, Op)>,
}

impl ReadAhead {
    pub(super) fn new(budget: Arc<dyn IoBudget>, may_bypass: bool) -> Self {
        let (scans, next_id, bypassed, unstarted) = Default::default();
        Self { budget, may_bypass, scans, next_id, bypassed, unstarted }
    }

    /// Keeps the kernel from reading ahead while reads take turns at the disk, because it would not.
    pub(super) fn restrain_kernel(&self, file: &dyn File) {
        if let Some(fd) = self.budget.read_bytes_max().and_then(|_| file.fd()) {
            let _ = fadvise(fd, 0, None, Advice::Random);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.scans.is_empty()
    }

    /// Forgets all scans. The results of their reads will be ignored.
    pub(super) fn clear(&mut self) {
        (self.scans, self.bypassed, self.unstarted) = Default::default();
    }

    pub(super) fn tick(&mut self) {
        if self.scans.is_empty() {
            return;
        }
        // A slow disk keeps a reader waiting, which is not idleness.
        let are_started = self.unstarted.is_empty();
        self.scans.retain_mut(|scan| {
            scan.idle_ticks += u8::from(!(are_started && scan.is_reading()));
            scan.idle_ticks <= IDLE_TICKS_MAX
        });
        if self.scans.is_empty() {
            self.clear();
        }
    }

    pub(super) fn pieces(&self) -> impl Iterator<Item = &Pieces> {
        self.scans.iter().map(|scan| &scan.verified)
    }

    /// The last known start of a batch in `range` or at its end, and the batch's offset.
    pub(super) fn last_boundary(
        &self,
        segment: Offset,
        range: &Range<u64>,
    ) -> Option<(u64, Offset)> {
        let scans = self.scans.iter().filter(|scan| scan.files.base == segment);
        let last = scans.filter_map(|scan| {
            let after = scan.boundaries.partition_point(|(position, _)| *position <= range.end);
            scan.boundaries.get(after.checked_sub(1)?)
        });
        last.filter(|(position, _)| *position >= range.start).max().copied()
    }

    /// Reads a range that starts with a batch. Returns false if no read will complete for it.
    pub(super) fn start(
        &mut self,
        files: &Arc<SegmentFiles>,
        extent: Extent,
        range: Range<u64>,
        rules: impl FnOnce() -> HeaderRules,
    ) -> bool {
        let continued = self.scans.iter().position(|scan| {
            Arc::ptr_eq(&scan.files, files)
                && (scan.verified_end..=scan.requested_end).contains(&range.start)
                && range.start < scan.extent.size.into()
        });
        if continued.is_none() && self.scans.len() == SCANS_MAX {
            let is_spare =
                |it: &Scan| !it.is_reading() && (it.first_served.is_some() || it.idle_ticks > 0);
            let Some(spare) = self.scans.iter().position(is_spare) else { return false };
            self.scans.remove(spare);
        }
        let mut scan = match continued {
            Some(at) => self.scans.remove(at),
            None => self.new_scan(files, extent, range.start, rules()),
        };
        // The batch at the end of the range probably ends a little later.
        let wanted = range.end.min(range.start + WANTED_BYTES_MAX);
        let wanted = (wanted + (wanted - range.start) / 16).max(scan.needed_end);
        scan.idle_ticks = 0;
        self.request(&mut scan, wanted);
        let is_reading = scan.is_reading();
        if is_reading {
            self.scans.push(scan);
        }
        is_reading
    }

    fn new_scan(
        &mut self,
        files: &Arc<SegmentFiles>,
        extent: Extent,
        start: u64,
        rules: HeaderRules,
    ) -> Scan {
        let is_shared = self.bypassed.as_ref().is_some_and(|it| it.contains(&(files.base, start)));
        let file = files.log().filter(|_| self.may_bypass && !is_shared);
        let left = u32::try_from(u64::from(extent.size).saturating_sub(start)).unwrap_or(0);
        let probed =
            self.budget.read_bytes_max().map_or(PROBED_BYTES, |_| left.min(PACED_PROBED_BYTES));
        files.log().inspect(|file| self.restrain_kernel(&**file));
        self.next_id += 1;
        Scan {
            id: self.next_id,
            direct: file
                .filter(|it| !it.is_cached(start, probed))
                .and_then(|it| files.open_direct(&*it)),
            files: Arc::clone(files),
            extent,
            rules,
            has_bypassed: false,
            reads: VecDeque::new(),
            requested_end: start - start % BLOCK as u64,
            verified: Pieces::default(),
            verified_end: start,
            cursor: start,
            next_offset: (start == 0).then_some(extent.base),
            needed_end: start + HEADER_BYTES,
            boundaries: VecDeque::new(),
            first_served: None,
            has_failed: false,
            idle_ticks: 0,
        }
    }

    /// Adds the reads up to `end`, as far as memory allows.
    fn request(&mut self, scan: &mut Scan, end: u64) {
        let end = end.min(scan.extent.size.into()).next_multiple_of(BLOCK as u64);
        let paced_bytes = self.budget.read_bytes_max();
        let len_max = paced_bytes
            .unwrap_or(READ_BYTES_MAX)
            .clamp(1, READ_BYTES_MAX)
            .next_multiple_of(BLOCK as u64);
        while scan.requested_end < end && !scan.has_failed {
            let (position, len) = (scan.requested_end, (end - scan.requested_end).min(len_max));
            let Some(file) = scan.files.log() else { return };
            let memory =
                self.budget.take_memory(MemoryUse::ReadAhead, aligned::memory_for(index(len)));
            let Some(charge) = memory else { return };
            let is_cached = || file.is_cached(position, u32::try_from(len).unwrap_or(u32::MAX));
            let direct = scan
                .direct
                .as_ref()
                .filter(|_| paced_bytes.is_some() || !is_cached())
                .map(DirectFile::handle);
            if direct.is_some() {
                let read = (scan.files.base, position)..(scan.files.base, position + len);
                let all = self.bypassed.get_or_insert_with(|| read.clone());
                *all = read.start.min(all.start)..read.end.max(all.end);
                scan.has_bypassed = true;
            }
            let op = Op::Read { file: direct.unwrap_or(file), pos: position, len: index(len) };
            self.unstarted.push((PendingRead { scan: scan.id, position, charge }, op));
            scan.reads.push_back((position, None));
            scan.requested_end += len;
        }
    }

    pub(super) fn next_read(&mut self) -> Option<(PendingRead, Op)> {
        (!self.unstarted.is_empty()).then(|| self.unstarted.remove(0))
    }

    pub(super) fn read_done(&mut self, read: PendingRead, result: io::Result<Done>) {
        let Some(scan) = self.scans.iter_mut().find(|scan| scan.id == read.scan) else { return };
        let Some(at) = scan.reads.iter().position(|it| it.0 == read.position) else { return };
        let end = scan.reads.get(at + 1).map_or(scan.requested_end, |(next, _)| *next);
        let len = index(end.min(scan.extent.size.into()) - read.position);
        scan.idle_ticks = 0;
        match result {
            Ok(Done::Read(bytes)) if bytes.len() >= len && !scan.has_failed => {
                scan.reads[at].1 = Some(charged(bytes.slice(..len), read.charge));
                scan.has_failed = scan.verify().is_none();
            }
            _ => scan.has_failed = true,
        }
    }

    /// A reader got this range. Releases what it has passed, and reads ahead of it.
    pub(super) fn served(&mut self, segment: Offset, range: Range<u64>) {
        let has_start = |scan: &Scan| {
            scan.verified.after((segment, range.start)).next().is_some_and(|it| it.0 <= range.start)
        };
        let Some(at) = self.scans.iter().position(has_start) else { return };
        let mut scan = self.scans.remove(at);
        let is_scarce = self.budget.is_scarce(MemoryUse::ReadAhead);
        // The response may have no room for the slice, which is then read again.
        let passed = if is_scarce { range.end } else { range.start };
        scan.verified.drop_before((segment, passed), 0);
        while scan.boundaries.pop_front_if(|(position, _)| *position <= passed).is_some() {}
        scan.idle_ticks = 0;
        // The distance doubles with what the reader has consumed. Each read is a large one.
        let consumed = range.start.saturating_sub(*scan.first_served.get_or_insert(range.start));
        let ahead = (2 * consumed).min(AHEAD_BYTES_MAX);
        let step = (ahead / 2).min(READ_BYTES_MAX);
        let next = scan.requested_end..scan.requested_end + 1;
        if !is_scarce && step > 0 && scan.files.first_unverified(&next).is_some() {
            let end = scan.requested_end;
            self.request(&mut scan, end + (range.end + ahead).saturating_sub(end) / step * step);
        }
        self.scans.push(scan);
    }
}

impl Scan {
    fn is_reading(&self) -> bool {
        !self.has_failed && self.reads.iter().any(|(_, bytes)| bytes.is_none())
    }

    /// The parts of a range, up to the first read that is in flight.
    fn parts(&self, range: Range<u64>) -> impl Iterator<Item = (u64, Bytes)> {
        let complete = self.reads.iter().map_while(|(start, it)| Some((*start, it.as_ref()?)));
        complete.filter_map(move |(start, bytes)| {
            let part = range.start.max(start)..range.end.min(start + bytes.len() as u64);
            let cut = || bytes.slice(index(part.start - start)..index(part.end - start));
            (!part.is_empty()).then(|| (part.start, cut()))
        })
    }

    /// Verifies the batches that are in memory. `None` if one is not intact.
    fn verify(&mut self) -> Option<()> {
        let start = self.verified_end;
        let verdict = self.verify_batches();
        let (segment, verified) = (self.files.base, start..self.verified_end);
        for (position, bytes) in self.parts(verified.clone()).collect::<Vec<_>>() {
            self.verified.push((segment, position), bytes);
        }
        let is_passed = |(start, bytes): &mut (u64, Option<Bytes>)| {
            bytes.as_ref().is_some_and(|bytes| *start + bytes.len() as u64 <= verified.end)
        };
        while self.reads.pop_front_if(is_passed).is_some() {}
        if !self.has_bypassed && !verified.is_empty() {
            self.files.edit_unverified(|ranges| ranges.remove(&verified));
        }
        verdict
    }

    fn verify_batches(&mut self) -> Option<()> {
        let Extent { base, end, size } = self.extent;
        let complete = self.reads.iter().map_while(|(at, it)| Some(at + it.as_ref()?.len() as u64));
        let available = complete.last().unwrap_or(0);
        while self.cursor < size.into() {
            self.needed_end = self.cursor + HEADER_BYTES;
            if self.needed_end > available {
                return (self.needed_end <= size.into()).then_some(());
            }
            let mut bytes = [0; BATCH_OVERHEAD_BYTES];
            for (start, part) in self.parts(self.cursor..self.needed_end) {
                bytes[index(start - self.cursor)..][..part.len()].copy_from_slice(&part);
            }
            let header = BatchHeader::parse(&bytes).ok().filter(|it| {
                it.last_offset_delta >= 0
                    && (base..end).contains(&it.base_offset)
                    && it.base_offset.checked_add(i64::from(it.last_offset_delta) + 1).is_some()
            })?;
            let previous = self.next_offset.unwrap_or(header.base_offset);
            self.rules.check(&header, previous, &(base..end)).ok()?;
            self.confirm();
            let batch_bytes =
                Some(header.batch_size() as u64).filter(|it| *it <= WANTED_BYTES_MAX)?;
            let batch_end = Some(self.cursor + batch_bytes).filter(|it| *it <= size.into())?;
            if batch_end > available {
                self.needed_end = batch_end + HEADER_BYTES;
                return Some(());
            }
            let parts = self.parts(self.cursor + CRC_START as u64..batch_end);
            let checksum = parts.fold(Checksum::of(&[]), |sum, (_, part)| sum.extended(&part));
            checksum.crc.filter(|crc| *crc == header.crc)?;
            (self.cursor, self.next_offset) = (batch_end, Some(header.next_offset()));
        }
        self.rules.may_follow(self.next_offset?, end).then(|| self.confirm())
    }

    /// Counts all before the cursor as verified.
    fn confirm(&mut self) {
        self.verified_end = self.cursor;
        let Some(offset) = self.next_offset else { return };
        // The last boundary is always the end of what is verified.
        let second_last = self.boundaries.len().checked_sub(2).map(|at| self.boundaries[at].0);
        if second_last.is_some_and(|it| self.cursor - it <= BOUNDARY_DISTANCE) {
            self.boundaries.pop_back();
        }
        if self.boundaries.back().is_none_or(|(last, _)| *last < self.cursor) {
            self.boundaries.push_back((self.cursor, offset));
        }
    }
}
