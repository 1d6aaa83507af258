//! A write-ahead journal of a log directory, for one core or for all (docs/journal.md).
//!
//! A log writes its batches to the segment without a sync, and hands them to [`Journal::append`].
//! One durable write of a frame then covers all of its logs. [`Journal`] is a state machine:
//! its shell performs what [`Journal::next_io`] returns, and reports the results.

mod backlog;
mod drain;
mod eraser;
mod frame;
pub(crate) mod list;
mod regions;
pub(crate) mod replay;
mod restore;
mod waiting;

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use bytes::Bytes;
use protocol_compat::ids::Uuid;

use self::backlog::{Activity, Backlog};
pub use self::drain::STEP;
use self::eraser::Eraser;
use self::frame::{FrameBuilder, Spare};
use self::regions::Regions;
pub use self::regions::{GrowJob, Grown};
use crate::dirs::LogDir;
use crate::disk::Op;
use crate::failure::failed;
use crate::format::journal::{
    BLOCK, ENTRY_HEADER_BYTES, Entry, FRAME_HEADER_BYTES, FrameHeader, MARKS,
};
use crate::log::{BUFFER_BYTES_MAX, BufferOffer, DeferredBytes, DirectoryFailed, Log};
use crate::mutation::Safeguard;

const FRAME_BYTES_MAX: usize = 1 << 20;
/// Frames in memory. Producers that do not wait for the disk bypass the journal beyond this.
const FRAMES_MAX: usize = 8;
const FRAMES_IN_FLIGHT_MAX: usize = 4;
/// A smaller frame collects more entries until the frames before it are durable.
const CONCURRENT_FRAME_BYTES_MIN: usize = 256 << 10;
/// Below this frame size, the metadata update of a first write would dominate its latency.
const SMALL_FRAME_BYTES: usize = 64 << 10;
/// The write buffers of all logs together.
const BUFFERS_BYTES: usize = 64 << 20;
/// Logs buffer their writes while a tick fills this fraction of the journal's maximum size.
const BUSY_DIVISOR: u64 = 1024;
/// A burst that also exceeds this size does not wait for the end of the tick.
const BURST_BYTES_MIN: u64 = 1 << 20;
/// The write id of a mark or of zeros, of which one is in flight at most. Frames use their sequence.
const UPKEEP: u64 = 0;

/// Work for the shell. `O` identifies a log.
#[derive(Debug)]
pub enum JournalIo<O> {
    /// Submit the operation, and pass the id to [`Journal::write_done`].
    Write(u64, Op),
    /// Call [`Log::release_journal`] on this log.
    Release(O),
    /// Run the job on a pool thread, and pass its result to [`Journal::grown`].
    Grow(GrowJob),
}

/// What a journal has done since the last [`Journal::tick`].
#[derive(Clone, Copy, Default, Debug)]
pub struct JournalStats {
    /// Frames that were written.
    pub frames: u64,
    /// Their size, including padding.
    pub written_bytes: u64,
    /// Bytes of batches whose segment was synced instead.
    pub bypassed_bytes: u64,
    /// Bytes by which the file has grown.
    pub allocated_bytes: u64,
    /// Appends that [`Journal::defer`] took.
    pub deferred_appends: u64,
    /// The [`JournalIo::Release`]s that were returned.
    pub segment_syncs: u64,
}

#[derive(Debug)]
struct Queued<O> {
    position: u64,
    builder: FrameBuilder,
    owners: Vec<O>,
}

#[derive(Debug)]
struct InFlight<O> {
    /// The position and the bytes, until the frame is written.
    write: Option<(u64, Bytes)>,
    owners: Vec<O>,
}

/// The writes that found the disk full.
#[derive(Debug, Default)]
struct Stall {
    frames: Vec<u64>,
    /// Whether they wait for the next tick.
    is_paused: bool,
    unreported: Option<DirectoryFailed>,
}

/// A journal. `O` identifies a log to the shell.
#[derive(Debug)]
pub struct Journal<O> {
    regions: Regions,
    backlog: Backlog<O>,
    eraser: Eraser,
    /// The first sequence that is not durable. The frames in flight and the queued ones follow.
    durable: u64,
    in_flight: VecDeque<InFlight<O>>,
    queued: VecDeque<Queued<O>>,
    mean_frame_bytes: usize,
    spare: Spare,
    /// The first needed sequence according to the last durable mark, and to the mark in flight.
    marked: u64,
    marking: Option<u64>,
    marks_written: usize,
    is_idle: bool,
    is_busy: bool,
    busy_bytes: u64,
    /// The bounds on memory: see [`Journal::limit_memory`].
    buffers_bytes: usize,
    deferred_bytes: DeferredBytes,
    frame_bytes_max: usize,
    frames_max: usize,
    has_failed: bool,
    waits_for_space: bool,
    stall: Option<Stall>,
    stats: JournalStats,
}

impl<O> Journal<O> {
    /// A journal of at most `max_bytes`. Its file is created after the first append.
    #[must_use]
    pub fn new(dir: &LogDir, max_bytes: u64, random: Uuid) -> Self {
        Self {
            regions: Regions::new(dir, max_bytes, random),
            backlog: Backlog::default(),
            eraser: Eraser::default(),
            durable: 1,
            in_flight: VecDeque::new(),
            queued: VecDeque::new(),
            mean_frame_bytes: 0,
            spare: Spare::default(),
            marked: 1,
            marking: None,
            marks_written: 0,
            is_idle: false,
            is_busy: false,
            busy_bytes: max_bytes / BUSY_DIVISOR,
            buffers_bytes: BUFFERS_BYTES,
            deferred_bytes: DeferredBytes::default(),
            frame_bytes_max: FRAME_BYTES_MAX,
            frames_max: FRAMES_MAX,
            has_failed: false,
            waits_for_space: false,
            stall: None,
            stats: JournalStats::default(),
        }
    }

    /// Gives half of `bytes` to the logs' write buffers and half to frames, of which there are at
    /// least two of 64 KiB.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.buffers_bytes = BUFFERS_BYTES.min(bytes / 2);
        self.frame_bytes_max =
            (bytes / 4).clamp(SMALL_FRAME_BYTES, FRAME_BYTES_MAX) / BLOCK * BLOCK;
        self.frames_max = (bytes / 2 / self.frame_bytes_max).clamp(2, FRAMES_MAX);
    }

    /// Changes how far the file may grow. Returns that limit, which is never below its size.
    pub fn set_max_bytes(&mut self, max_bytes: u64) -> u64 {
        self.regions.set_max_bytes(max_bytes)
    }

    /// On a disk with known limits, the syncs of segments should not come in waves.
    pub fn spread_syncs(&mut self, is_even: bool) {
        self.backlog.is_even = is_even;
    }

    /// The journals of a log directory are replayed in the order of their paths.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.regions.path()
    }

    /// Makes a write that finds the disk full wait for the next [`Journal::tick`], instead of failing.
    /// The logs sync their segments meanwhile. Only a copy-on-write file system needs space for it.
    pub fn wait_for_space(&mut self) {
        self.waits_for_space = true;
    }

    /// Returns the error of each such write once.
    #[inline]
    pub fn take_space_error(&mut self) -> Option<DirectoryFailed> {
        self.stall.as_mut()?.unreported.take()
    }

    /// Takes what a log has staged and leaves the write to its segment for later, if that is
    /// worthwhile. Call before [`Log::next_io`]. Returns whether [`Log::written`] has advanced.
    pub fn buffer(&mut self, log: &mut Log, owner: impl Fn() -> O) -> bool {
        self.buffer_in_pass(log, owner, false)
    }

    /// As [`Journal::buffer`]. A small append of a log that `is_alone` in the shell's pass is taken
    /// even if its write must follow at once, so that [`Journal::lone_frame`] can overlap that write.
    pub fn buffer_in_pass(&mut self, log: &mut Log, owner: impl Fn() -> O, is_alone: bool) -> bool {
        let room = self.buffers_bytes.saturating_sub(self.deferred_bytes.get());
        let is_buffered = log.buffer_staged(BufferOffer {
            share_bytes: room / self.backlog.len().max(1),
            is_busy: self.is_busy,
            is_lone: is_alone && self.in_flight.is_empty() && self.regions.has_file(),
        });
        if is_buffered {
            self.append(log, owner);
        }
        is_buffered
    }

    /// As [`Journal::buffer`], for a log whose write would need a job or the disk. The log's files
    /// stay untouched until its next sync. Call this while many logs wait for such jobs.
    pub fn defer(&mut self, log: &mut Log, owner: impl Fn() -> O) -> bool {
        let is_deferred = self.deferred_bytes.get() < self.buffers_bytes / 2
            && log
                .deferrable_bytes(BUFFER_BYTES_MAX)
                .and_then(|bytes| self.make_room(bytes.try_into().ok()?))
                .is_some();
        if is_deferred {
            log.defer_staged(&self.deferred_bytes);
            self.append(log, owner);
            self.stats.deferred_appends += 1;
        }
        is_deferred
    }

    /// The [`JournalIo::Write`] of a frame that need not wait for the end of the shell's pass,
    /// because the journal has taken all batches of the only log with work.
    pub fn lone_frame(&mut self, log: &Log) -> Option<(u64, Op)> {
        (log.written() == log.staged()).then(|| self.next_frame())?
    }

    /// Call after each tick while the disk is nearly full. Deferred appends are written at once if
    /// they fit well into `free_bytes`, and otherwise stay in the journal until they do.
    pub fn note_low_space(&mut self, free_bytes: u64) {
        if let deferred @ 1.. = self.deferred_bytes.get() as u64 {
            self.backlog.force(deferred < free_bytes / 2);
        }
    }

    /// Takes the write that [`Log::write_done`] has just completed. If the write is large or the
    /// journal has no room, the log syncs its segment instead.
    pub fn append(&mut self, log: &mut Log, owner: impl Fn() -> O) {
        let Some((entry, batches, bytes)) = log.completed_write() else { return };
        if log.prefers_own_sync() || self.push(&entry, batches, bytes).is_none() {
            self.stats.bypassed_bytes += u64::from(bytes);
            return log.bypass_journal();
        }
        self.is_idle = false;
        let sequence = self.next_sequence() - 1;
        let pin = || self.backlog.pin(owner(), sequence, self.regions.consumed_bytes());
        if log.journaled(sequence, pin)
            && let Some(frame) = self.queued.back_mut()
        {
            frame.owners.push(owner());
        }
        if Safeguard::JournalAcknowledgement.is_disabled() {
            log.frames_durable(sequence + 1);
        }
    }

    fn next_sequence(&self) -> u64 {
        self.durable + (self.in_flight.len() + self.queued.len()) as u64
    }

    /// Ensures that the last queued frame can take an entry, which must follow at once.
    fn make_room(&mut self, bytes: u32) -> Option<()> {
        if self.stall.is_some() {
            return None;
        }
        if !self.queued.back().is_some_and(|frame| frame.builder.has_room(bytes)) {
            let size = FRAME_HEADER_BYTES + ENTRY_HEADER_BYTES + bytes as usize;
            if self.in_flight.len() + self.queued.len() >= self.frames_max
                || size > self.frame_bytes_max
            {
                return None;
            }
            let (position, room) = self.regions.start_frame(self.next_sequence(), size)?;
            let expected = self.mean_frame_bytes.max(size);
            let builder = self.spare.start_frame(expected, room.min(self.frame_bytes_max));
            self.queued.push_back(Queued { position, builder, owners: Vec::new() });
        }
        Some(())
    }

    fn push(&mut self, entry: &Entry, batches: &[Bytes], bytes: u32) -> Option<()> {
        self.make_room(bytes)?;
        let frame = self.queued.back_mut()?;
        frame.builder.push(entry, batches, bytes);
        self.regions.set_frame_size(frame.builder.padded_len());
        Some(())
    }

    /// The next work for the shell. Call until `None`, after the appends of a turn.
    pub fn next_io(&mut self) -> Option<JournalIo<O>> {
        if self.has_failed {
            return None;
        }
        self.backlog.drop_released();
        let (consumed, capacity) = (self.regions.consumed_bytes(), self.regions.capacity_bytes());
        let zeroes = self.mean_frame_bytes < SMALL_FRAME_BYTES;
        let activity = match self.in_flight.len() + self.queued.len() {
            _ if self.is_idle => Activity::Idle,
            0 => Activity::BetweenFrames,
            _ => Activity::Writing,
        };
        self.next_retry()
            .or_else(|| self.next_frame())
            .map(|(id, write)| JournalIo::Write(id, write))
            .or_else(|| self.next_mark())
            .or_else(|| self.next_zeros())
            .or_else(|| self.regions.next_job(zeroes).map(JournalIo::Grow))
            .or_else(|| {
                let owner = self.backlog.next(consumed, capacity, activity)?;
                self.stats.segment_syncs += 1;
                Some(JournalIo::Release(owner))
            })
    }

    fn header(&self) -> FrameHeader {
        let needed = self.backlog.oldest_sequence().unwrap_or(u64::MAX).min(self.durable);
        let sequence = self.durable + self.in_flight.len() as u64;
        FrameHeader { sequence, durable: self.durable, needed }
    }

    fn in_flight_mut(&mut self, id: u64) -> Option<&mut InFlight<O>> {
        self.in_flight.get_mut(usize::try_from(id.checked_sub(self.durable)?).ok()?)
    }

    fn next_retry(&mut self) -> Option<(u64, Op)> {
        let Some(id) = self.stall.as_mut().filter(|stall| !stall.is_paused)?.frames.pop() else {
            self.stall = None;
            return None;
        };
        let (pos, bytes) = self.in_flight_mut(id)?.write.clone()?;
        Some((id, Op::Write { file: self.regions.file()?, pos, chunks: vec![bytes] }))
    }

    fn next_frame(&mut self) -> Option<(u64, Op)> {
        let may_write = !self.has_failed && self.stall.is_none();
        let size = self.queued.front().filter(|_| may_write)?.builder.padded_len();
        let is_complete = self.queued.len() > 1 || size >= CONCURRENT_FRAME_BYTES_MIN;
        if self.in_flight.len() >= if is_complete { FRAMES_IN_FLIGHT_MAX } else { 1 } {
            return None;
        }
        let (header, file) = (self.header(), self.regions.file()?);
        let Queued { position, builder, owners } =
            self.queued.pop_front_if(|frame| self.eraser.admit_frame(frame.position, size))?;
        let bytes = self.spare.finish_frame(builder, self.regions.salt(), header);
        self.in_flight.push_back(InFlight { write: Some((position, bytes.clone())), owners });
        self.mean_frame_bytes = (self.mean_frame_bytes * 7 + size) / 8;
        self.stats.frames += 1;
        self.stats.written_bytes += size as u64;
        self.is_busy |= self.stats.written_bytes > self.busy_bytes.max(BURST_BYTES_MIN);
        Some((header.sequence, Op::Write { file, pos: position, chunks: vec![bytes] }))
    }

    fn may_start_upkeep(&self) -> bool {
        self.marking.is_none() && !self.eraser.is_writing() && self.stall.is_none()
    }

    /// A mark must be durable before a region is reused or erased, or replay would miss the region's
    /// frames and report damage.
    fn next_mark(&mut self) -> Option<JournalIo<O>> {
        let header = self.header();
        let is_empty = self.is_idle && header.needed == self.durable && self.marked < self.durable;
        let is_awaited =
            self.eraser.awaited().is_some_and(|it| self.marked < it && it <= header.needed);
        if !self.may_start_upkeep()
            || !(is_empty || is_awaited || self.regions.can_free(header.needed))
        {
            return None;
        }
        let (file, pos) = (self.regions.file()?, (self.marks_written % MARKS * BLOCK) as u64);
        self.marking = Some(header.needed);
        let bytes = FrameBuilder::new(0, BLOCK).finish(self.regions.salt(), header);
        Some(JournalIo::Write(UPKEEP, Op::Write { file, pos, chunks: vec![bytes] }))
    }

    fn next_zeros(&mut self) -> Option<JournalIo<O>> {
        let marked = if Safeguard::JournalErasure.is_disabled() { u64::MAX } else { self.marked };
        let (pos, size) = self.may_start_upkeep().then(|| self.eraser.next_write(marked))??;
        let (file, chunks) = (self.regions.file()?, vec![regions::zeros(size)]);
        Some(JournalIo::Write(UPKEEP, Op::Write { file, pos, chunks }))
    }

    /// Takes the result of a write. Returns the logs to pass to [`Journal::acknowledge`].
    ///
    /// # Errors
    /// The write failed. The journal does no more work, and its log directory must go offline.
    pub fn write_done(
        &mut self,
        id: u64,
        result: io::Result<()>,
    ) -> Result<Vec<O>, DirectoryFailed> {
        if id == UPKEEP {
            self.eraser.write_done(result.is_ok());
        }
        if let Err(cause) = result {
            return self.write_failed(id, failed("write to", self.regions.path(), cause));
        }
        if self.has_failed {
            return Ok(Vec::new());
        }
        if let Some(needed) = self.marking.take_if(|_| id == UPKEEP) {
            (self.marked, self.marks_written) = (needed, self.marks_written + 1);
            self.regions.free_before(needed);
        }
        if let Some(frame) = self.in_flight_mut(id) {
            frame.write = None;
        }
        let mut owners = Vec::new();
        while let Some(mut frame) = self.in_flight.pop_front_if(|frame| frame.write.is_none()) {
            self.durable += 1;
            self.backlog.note_durable_frame();
            if owners.is_empty() { owners = frame.owners } else { owners.append(&mut frame.owners) }
        }
        Ok(owners)
    }

    fn write_failed(&mut self, id: u64, error: DirectoryFailed) -> Result<Vec<O>, DirectoryFailed> {
        if !(self.waits_for_space && error.is_disk_full()) {
            self.has_failed = true;
            return Err(error);
        }
        let stall = self.stall.get_or_insert_default();
        (stall.is_paused, stall.unreported) = (true, Some(error));
        match id {
            UPKEEP => self.marking = None,
            frame => stall.frames.push(frame),
        }
        self.backlog.force(true);
        Ok(Vec::new())
    }

    /// Advances [`Log::durable`] over the log's entries in durable frames.
    pub fn acknowledge(&self, log: &mut Log) {
        log.frames_durable(self.durable);
    }

    /// Takes the result of a [`GrowJob`].
    ///
    /// # Errors
    /// As for [`Journal::write_done`]. A lack of space or descriptors is not an error.
    pub fn grown(&mut self, grown: Grown) -> Result<(), DirectoryFailed> {
        let added = self.regions.grown(grown).inspect_err(|_| self.has_failed = true)?;
        self.stats.allocated_bytes += added;
        Ok(())
    }

    /// Call every [`STEP`]. Returns whether [`Journal::next_io`] may have new work.
    pub fn step(&mut self) -> bool {
        self.eraser.step(self.marked)
            | self.backlog.step(self.regions.consumed_bytes(), self.regions.capacity_bytes())
    }

    /// Call about once a second.
    pub fn tick(&mut self) -> JournalStats {
        self.is_idle = self.stats.frames == 0;
        self.is_busy = self.stats.written_bytes > self.busy_bytes;
        self.stall.iter_mut().for_each(|stall| stall.is_paused = false);
        self.backlog.tick();
        self.regions.tick();
        self.eraser.tick(self.header().sequence);
        std::mem::take(&mut self.stats)
    }
}
