//! Several logs share journals while operations complete in any order. They are truncated,
//! recreated and reopened, and the process ends at any step by a kill, a power loss, a failed sync,
//! ENOSPC or EMFILE, also during replay. Each start has a new number of journals, and in half of the
//! seeds the logs change between direct writes and the page cache.
//!
//! `KELDA_SEEDS=10000 cargo test -p storage journal_crash` runs more seeds; `KELDA_SEED=17` one.

mod deferred;
mod direct_buffer;
mod erasure;
mod full_disk;
mod shared;
mod write_ahead;
mod write_buffer;

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition, Uuid};

use super::node::{Fallible, Harm, NOW, ROOT, config, files_in, formatted, open_dir};
use super::power_loss::Dice;
use super::testkit::{DIR, Limits, Spec, batch};
use crate::dirs::{LogDir, OfflineDir};
use crate::disk::sim::{Call, Fault, Latency, PowerLoss, SimDisk, SimEngine};
use crate::disk::{Engine, FileSystem, Op, OpenMode, Ticket};
use crate::format::journal::{BLOCK, MARKS};
use crate::format::names::{EPOCH_CHECKPOINT, LOG_SUFFIX, MANIFEST};
use crate::journal::{GrowJob, Journal, JournalIo, replay};
use crate::log::{LeaderAppend, Log, LogConfig, LogError, LogIo, LogJob};
use crate::log::{Lookup, PendingRead, ReadError, ScrubCursor};
use crate::testkit::seeds;

const LOGS: usize = 3;

/// What one log must contain.
#[derive(Clone, Default)]
struct Expected {
    topic: u128,
    epoch: i32,
    /// The CRC of the batch at each offset.
    batches: Vec<u32>,
    acknowledged: Offset,
    /// The batches before an interrupted truncation, which only the next write makes durable.
    before_truncation: Option<Vec<u32>>,
}

enum Submitted {
    Write(usize),
    Sync(usize),
    Direct(usize, u8),
    Read(usize, PendingRead),
    Frame(usize, u64),
}

enum Job {
    Log(usize, LogJob),
    Grow(usize, GrowJob),
}

/// What outlives a process.
struct World {
    dice: Dice,
    disk: SimDisk,
    config: LogConfig,
    expected: [Expected; LOGS],
    /// With this, writes of this mean size are direct, and reads use the engine.
    direct: Option<(Arc<Limits>, usize)>,
    /// The percentage of turns in which appends may be deferred.
    deferred_percent: u64,
    /// Whether the journals take small appends before the page cache does, in most turns.
    writes_ahead: bool,
}

struct Process<'a> {
    world: &'a mut World,
    dir: LogDir,
    logs: Vec<Log>,
    journals: Vec<Journal<usize>>,
    engine: SimEngine,
    submitted: BTreeMap<Ticket, Submitted>,
    jobs: Vec<Job>,
    /// The journal of each log. While `shares` is set, the logs move to the last one.
    lanes: [usize; LOGS],
    shares: bool,
}

fn name(log: usize) -> TopicPartition {
    TopicPartition { topic: "t".into(), partition: PartitionIndex(log.try_into().expect("small")) }
}

impl World {
    fn new(seed: u64, segment_bytes: u32) -> Self {
        let config = LogConfig { segment_bytes, ..config() };
        let expected = std::array::from_fn(|_| Expected { topic: 5, ..Expected::default() });
        Self {
            dice: Dice::new(seed),
            disk: formatted(seed),
            config,
            expected,
            direct: None,
            deferred_percent: 0,
            writes_ahead: false,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.dice.roll(end as u64).try_into().expect("small")
    }

    fn unique(&mut self) -> Uuid {
        Uuid::from_u64_pair(1, self.dice.roll(u64::MAX))
    }

    fn open(&mut self, dir: &LogDir, at: usize) -> Fallible<Log> {
        let topic = TopicId(Uuid::from_u128(self.expected[at].topic));
        let mut log = match dir.open_log(&name(at), topic, self.config.clone(), self.unique(), NOW)
        {
            Err(LogError::Directory(failure)) => return Err(failure),
            opened => opened.expect("a supported format").0,
        };
        log.use_journal();
        if let Some((limits, bytes_min)) = &self.direct {
            log.use_direct_writes(limits.clone(), *bytes_min);
            log.use_engine_reads(limits.clone(), true);
        }
        let expected = &mut self.expected[at];
        assert!(log.written() >= expected.acknowledged, "an acknowledged record is lost");
        if let Some(batches) = &expected.before_truncation {
            expected.batches.clone_from(batches);
        }
        expected.batches.truncate(log.written().0.try_into().expect("small"));
        Ok(log)
    }

    fn start(&mut self, cores: usize, journal_bytes: u64) -> Fallible<Process<'_>> {
        self.disk.set_latency(Latency { write: 0..=4, sync: 0..=6, read: 0..=2 });
        let dir = open_dir(&self.disk)?;
        let logs = (0..LOGS).map(|at| self.open(&dir, at)).collect::<Fallible<_>>()?;
        dir.recovered();
        let mut journals =
            Vec::from_iter((0..cores).map(|_| Journal::new(&dir, journal_bytes, self.unique())));
        journals.sort_by(|a, b| a.path().cmp(b.path()));
        let lanes = std::array::from_fn(|at| at % cores);
        let (engine, (submitted, jobs)) = (self.disk.engine(), Default::default());
        Ok(Process {
            world: self,
            dir,
            logs,
            journals,
            engine,
            submitted,
            jobs,
            lanes,
            shares: false,
        })
    }

    /// Plans a fault within about `calls` calls.
    fn arm(&mut self, calls: u64) {
        let after = u32::try_from(self.dice.roll(calls / 3)).expect("small");
        let (call, errno) = match self.dice.roll(8) {
            0 => (Call::Open, libc::EMFILE),
            1 => (Call::Write, libc::ENOSPC),
            2 | 3 => (Call::Sync, libc::EIO),
            _ => return self.disk.power_off_at(self.disk.changes() + self.dice.roll(calls)),
        };
        self.disk.inject(Fault { call, path_part: String::new(), after, times: 1, errno });
    }

    fn crash(&mut self, ended: Fallible) {
        assert_eq!(ended.as_ref().err().and_then(|failure| failure.damage()), None);
        self.disk = match self.dice.roll(4) {
            0 => self.disk.kill(),
            1 => self.disk.power_loss(PowerLoss::DropUnsynced),
            _ => self.disk.power_loss(PowerLoss::Random),
        };
    }

    fn journals(&self) -> Vec<String> {
        replay::find(&self.disk, ROOT.as_ref()).expect("listed")
    }
}

impl Process<'_> {
    fn check_segments(&self) {
        for (log, expected) in self.logs.iter().zip(&self.world.expected) {
            let segments = files_in(&self.world.disk, log.dir(), LOG_SUFFIX);
            let batches = segments.values().flat_map(|bytes| BatchIter::new(bytes));
            let intact = batches.map_while(Result::ok).filter(|it| it.header.crc_matches(it.bytes));
            let headers: Vec<_> = intact.map(|it| it.header).collect();
            assert_eq!(Vec::from_iter(headers.iter().map(|it| it.crc)), expected.batches);
            for header in headers {
                let epoch = log.leader_epoch_at(header.base_offset);
                assert!(epoch.is_none_or(|epoch| epoch == header.partition_leader_epoch));
            }
        }
    }

    fn submit(&mut self, what: Submitted, op: Op) {
        let ticket = Ticket(self.submitted.last_key_value().map_or(0, |(last, _)| last.0 + 1));
        self.submitted.insert(ticket, what);
        self.engine.submit(ticket, op);
    }

    /// The journal that may take a log's batches now.
    fn lane(&mut self, at: usize) -> Option<usize> {
        let last = self.journals.len() - 1;
        if self.shares && self.lanes[at] != last {
            self.lanes[at] = self.logs[at].leave_journal().then_some(last)?;
        }
        Some(self.lanes[at])
    }

    fn start_work(&mut self) {
        for at in 0..LOGS {
            let Some(lane) = self.lane(at) else { continue };
            let (journal, log) = (&mut self.journals[lane], &mut self.logs[at]);
            let percent = self.world.deferred_percent;
            let defers = percent > 0 && self.world.dice.chance(percent);
            let writes_ahead = self.world.writes_ahead && self.world.dice.chance(80);
            if journal.buffer(log, || at) || (defers && journal.defer(log, || at)) {
                self.world.expected[at].before_truncation = None;
            } else if writes_ahead && journal.buffer_in_pass(log, || at, true) {
                write_ahead::COUNT.set(write_ahead::COUNT.get() + 1);
                self.world.expected[at].before_truncation = None;
            }
        }
        for at in 0..self.journals.len() {
            while let Some(io) = self.journals[at].next_io() {
                match io {
                    JournalIo::Write(id, op) => self.submit(Submitted::Frame(at, id), op),
                    JournalIo::Release(log) => self.logs[log].release_journal(),
                    JournalIo::Grow(job) => self.jobs.push(Job::Grow(at, job)),
                }
            }
        }
        for at in 0..LOGS {
            while let Some((id, op)) = self.logs[at].next_direct_piece(None) {
                if !self.logs[at].is_cutting() {
                    self.world.expected[at].before_truncation = None;
                }
                self.submit(Submitted::Direct(at, id), op);
            }
            while let Some((read, op)) = self.logs[at].next_read() {
                self.submit(Submitted::Read(at, read), op);
            }
            while let Some(io) = self.logs[at].next_io() {
                match io {
                    LogIo::Write { file, pos, chunks } => {
                        if !self.logs[at].is_cutting() {
                            self.world.expected[at].before_truncation = None;
                        }
                        self.submit(Submitted::Write(at), Op::Write { file, pos, chunks });
                    }
                    LogIo::Sync { file } => self.submit(Submitted::Sync(at), Op::SyncData { file }),
                    LogIo::Job(job) => self.jobs.push(Job::Log(at, job)),
                }
            }
        }
    }

    /// Returns whether there was any work.
    fn turn(&mut self) -> Fallible<bool> {
        self.start_work();
        let is_busy = !self.submitted.is_empty() || !self.jobs.is_empty();
        let mut completions = Vec::new();
        self.engine.flush();
        self.engine.reap(&mut completions);
        for completion in completions {
            let submitted = self.submitted.remove(&completion.ticket).expect("submitted");
            if let Submitted::Read(at, read) = submitted {
                self.logs[at].read_done(read, completion.result);
                continue;
            }
            let result = completion.result.map(drop);
            match submitted {
                Submitted::Read(..) => {}
                Submitted::Direct(at, id) => self.logs[at].direct_write_done(id, result)?,
                Submitted::Write(at) => {
                    self.logs[at].write_done(result)?;
                    match self.lane(at) {
                        Some(lane) => self.journals[lane].append(&mut self.logs[at], || at),
                        None => self.logs[at].bypass_journal(),
                    }
                }
                Submitted::Sync(at) => self.logs[at].sync_done(result)?,
                Submitted::Frame(at, id) => {
                    for log in self.journals[at].write_done(id, result)? {
                        self.journals[self.lanes[log]].acknowledge(&mut self.logs[log]);
                    }
                }
            }
        }
        let job = self.world.below(self.jobs.len() + 1);
        match (job < self.jobs.len()).then(|| self.jobs.swap_remove(job)) {
            Some(Job::Log(at, job)) => {
                let expected = &mut self.world.expected[at];
                let truncates = job.name() == "truncate";
                if truncates && expected.before_truncation.is_none() {
                    expected.before_truncation = Some(expected.batches.clone());
                }
                let mut done = job.run();
                match done.take_retry() {
                    Some(job) => self.jobs.push(Job::Log(at, job)),
                    None => self.logs[at].job_done(done)?,
                }
                expected.before_truncation.take_if(|_| truncates);
            }
            Some(Job::Grow(at, job)) => self.journals[at].grown(job.run())?,
            None => {}
        }
        for (log, expected) in self.logs.iter().zip(&mut self.world.expected) {
            if !log.is_cutting() {
                expected.acknowledged = expected.acknowledged.max(log.durable());
                expected.batches.truncate(log.staged().0.try_into().expect("small"));
            }
        }
        Ok(is_busy)
    }

    fn finish_work(&mut self) -> Fallible {
        // Work that lacked a descriptor is retried one turn later.
        while self.turn()? || self.turn()? {}
        assert!(self.logs.iter().all(|log| log.is_idle() && log.durable() == log.staged()));
        Ok(())
    }

    fn append(&mut self, at: usize, value_bytes: usize) {
        let fill = u8::try_from(1 + self.world.below(255)).expect("a byte");
        let batch = batch(Spec { value_bytes, fill, ..Spec::default() });
        let (crc, expected) = (batch.header.crc, &mut self.world.expected[at]);
        let leader = LeaderAppend { leader_epoch: LeaderEpoch(expected.epoch), now: NOW };
        if self.logs[at].stage(batch, leader).is_ok() {
            self.logs[at].request_durability();
            expected.batches.push(crc);
        }
    }

    fn step(&mut self) -> Fallible {
        let (at, size) = (self.world.below(LOGS), self.world.below(700));
        for journal in self.journals.iter_mut().filter(|_| size % 70 == 0) {
            DRAINS.set(DRAINS.get() + u64::from([(); 5].map(|()| journal.step()).contains(&true)));
        }
        match self.world.below(100) {
            0..=69 => self.append(at, size),
            // Larger than a region of a small journal.
            70..=73 => self.append(at, 4500),
            74 => (0..3).for_each(|_| self.append(at, size * 20)),
            75..=76 => self.logs[at].request_checkpoint(),
            77..=80 => self.dir.write_durable_offsets()?,
            81 => self.dir.checkpoints().write()?,
            82..=84 => self.journals.iter_mut().for_each(|journal| _ = journal.tick()),
            85..=87 if !self.logs[at].is_cutting() => {
                let end = self.logs[at].written().0 - self.world.dice.roll(5).cast_signed();
                let (end, expected) = (Offset(end.max(0)), &mut self.world.expected[at]);
                expected.acknowledged = expected.acknowledged.min(end);
                expected.epoch += 1;
                self.logs[at].truncate_to(end);
            }
            88..=89 => {
                self.finish_work()?;
                self.logs[at].last_sync().map_or(Ok(()), |job| job.run().into_result())?;
                if size % 2 == 0 {
                    let topic = self.world.expected[at].topic + 1;
                    self.world.expected[at] = Expected { topic, ..Expected::default() };
                    self.dir.mark_deleted(&[name(at)], || self.world.unique())?;
                }
                self.logs[at] = self.world.open(&self.dir, at)?;
            }
            90 => (0..=size % 12).for_each(|_| self.logs[at].tick(NOW)),
            91..=95 if !self.logs[at].is_cutting() => self.read_back(at, size % 5)?,
            96..=98 => self.world.expected[at].epoch += 1,
            99 if size % 2 == 0 => self.logs[at].skip_write_buffer(),
            // The replica leads an epoch without records, and then follows an older one.
            99 if self.world.deferred_percent > 0 && !self.logs[at].is_cutting() => {
                self.logs[at].start_leader_epoch(LeaderEpoch(self.world.expected[at].epoch + 1));
                self.turn()?;
                let end = self.logs[at].staged();
                self.logs[at].truncate_to(end);
            }
            _ => {}
        }
        if self.world.dice.chance(70) { self.turn().map(drop) } else { Ok(()) }
    }

    /// Each kind of reader must find all that is written, and no damage.
    fn read_back(&mut self, at: usize, reader: usize) -> Fallible {
        let (log, expected) = (&mut self.logs[at], &self.world.expected[at].batches);
        let end = log.written();
        let read = match reader {
            _ if end == Offset(0) => Ok(()),
            0 => log.lookup(Lookup::MaxTimestamp, end).run().map(|found| assert!(found.is_some())),
            1 => {
                let scrub = log.scrub(&ScrubCursor::default(), u64::MAX);
                return scrub.map_or(Ok(()), |job| job.run().map(drop));
            }
            _ => {
                let (from, max_bytes) =
                    (self.world.dice.roll(end.0.cast_unsigned()), 1 << (4 * reader));
                let from = Offset(from.cast_signed());
                log.read(from, max_bytes, end, true).map(|slice| {
                    let next = log.offset_after(&slice).ok();
                    let mut bytes = vec![0; slice.len as usize];
                    let Ok(count) = slice.file.read_at(&mut bytes, slice.pos) else { return };
                    let batches = BatchIter::new(&bytes[..count]).map_while(Result::ok);
                    let intact =
                        batches.map(|it| it.header.crc_matches(it.bytes).then_some(it.header.crc));
                    let found: Vec<_> = intact.collect::<Option<_>>().expect("intact batches");
                    let expected = &expected[usize::try_from(from.0).expect("small")..];
                    assert!(!found.is_empty() && expected.starts_with(&found));
                    assert!(
                        next.is_none_or(|it| usize::try_from(it.0 - from.0) == Ok(found.len()))
                    );
                })
            }
        };
        match read {
            Ok(()) => Ok(()),
            Err(ReadError::Cold(cold)) if log.start_read(&cold) => Ok(()),
            Err(ReadError::Cold(cold)) => {
                cold.warm().or_else(|cause| log.read_failure(cause).map_or(Ok(()), Err))
            }
            Err(ReadError::Directory(failure)) => Err(failure),
            Err(error) => panic!("{error}"),
        }
    }

    fn stop(mut self) -> Fallible {
        self.finish_work()?;
        for (at, log) in self.logs.into_iter().enumerate() {
            self.dir.close_log(&name(at), log)?;
        }
        self.dir.close(1)
    }

    fn fail_writeback(&mut self) -> Fallible {
        self.finish_work()?;
        let log = &self.logs[self.world.below(LOGS)];
        let name = crate::format::names::file_name(log.active_segment_offset(), LOG_SUFFIX);
        self.world.disk.fail_writeback(&log.dir().join(name));
        Ok(())
    }

    /// Stops as a broker with many partitions does.
    fn stop_in_group(mut self) -> Fallible {
        self.logs.iter_mut().for_each(Log::prepare_close);
        self.finish_work()?;
        let (sender, results) = std::sync::mpsc::channel();
        let queued = Vec::from_iter(self.logs.into_iter().enumerate().map(|(at, log)| {
            let sender = sender.clone();
            self.dir.queue_close(name(at), log, move |it| sender.send(it).expect("awaited"))
        }));
        queued.into_iter().for_each(|job| self.dir.run_queued(job, 2, || ()));
        results.try_iter().collect::<Fallible>().and_then(|()| self.dir.close(1))
    }

    /// Appends to the first log, one frame at a time.
    fn commit(&mut self, batches: usize) {
        for _ in 0..batches {
            self.append(0, 100);
            self.finish_work().expect("durable");
        }
    }
}

fn run(seed: u64) {
    run_deferring(seed, 0);
}

fn run_deferring(seed: u64, percent: u64) {
    run_with(seed, percent, false);
}

fn run_with(seed: u64, deferred_percent: u64, writes_ahead: bool) {
    let world = random_world(seed, deferred_percent, writes_ahead);
    crash_repeatedly(world, seed, 400, |process| process.step());
}

fn random_world(seed: u64, deferred_percent: u64, writes_ahead: bool) -> World {
    let world = World::new(seed, if seed.is_multiple_of(3) { 6000 } else { 60_000 });
    let mut world = World { deferred_percent, writes_ahead, ..world };
    if seed % 2 == 1 {
        let memory = [20_000, 1 << 20, 1 << 20][world.below(3)];
        world.direct = Some((Limits::new(memory), [1, 400, 800][world.below(3)]));
    }
    world
}

/// Each process meets a fault within about `calls` calls of the disk.
fn crash_repeatedly(
    mut world: World,
    seed: u64,
    calls: u64,
    step: fn(&mut Process<'_>) -> Fallible,
) {
    for _ in 0..5 {
        let tool = OfflineDir::read(Arc::new(world.disk.clone()), ROOT.as_ref()).expect("opened");
        assert_eq!(tool.inspect(DIR.as_ref()).expect("read").damage, []);
        let (cores, bytes) = (1 + world.below(3), 16 << (10 + world.below(4)));
        if world.deferred_percent > 0 && world.dice.chance(30) {
            world.disk.open_files().expect("a cache").set_capacity(4);
        }
        let mut process = world.start(cores, bytes).expect("no record is lost or damaged");
        process.check_segments();
        process.world.arm(calls);
        let cache = Arc::clone(process.world.disk.open_files().expect("a cache"));
        if process.world.dice.chance(50) {
            cache.set_capacity(4);
        }
        let step = |_| {
            if process.world.dice.chance(10) {
                cache.shrink_to(0);
            }
            step(&mut process)
        };
        let ended = (0..120).try_for_each(step).and_then(|()| {
            if seed % 5 > 1 {
                return process.stop();
            }
            if process.world.dice.chance(30) {
                process.fail_writeback()?;
            } else {
                process.world.arm(60);
            }
            process.stop_in_group()
        });
        world.crash(ended);
        while world.dice.chance(30) {
            world.arm(24);
            let ended = world.start(1, 0).map(drop);
            world.crash(ended);
        }
    }
}

#[test]
fn a_power_failure_after_a_crashed_truncation_is_no_damage() {
    [3178, 5582, 7442, 7833].into_iter().for_each(run);
}

#[test]
fn appends_after_a_failed_sync_of_recovery_are_durable() {
    run_deferring(5194, 80);
}

#[test]
fn no_crash_loses_a_journaled_record_or_restores_a_truncated_one() {
    let failed = seeds(0..60).filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed.take(8).collect::<Vec<_>>(), [0; 0], "failed seeds; run one with KELDA_SEED");
}

#[test]
#[cfg(debug_assertions)]
#[should_panic = "record is lost"]
fn an_early_acknowledgement_after_a_change_of_the_journal_is_found() {
    crate::mutation::Safeguard::JournalHandover.disable();
    // Other seeds leave an append that never becomes durable.
    let mut panics =
        (0..1000).filter_map(|seed| std::panic::catch_unwind(|| shared::run(seed)).err());
    let loss = panics.find(|it| it.downcast_ref::<&str>().is_some_and(|it| it.contains("is lost")));
    if let Some(loss) = loss {
        std::panic::resume_unwind(loss);
    }
}

#[test]
fn no_crash_loses_a_deferred_append() {
    let run = |seed: u64| run_deferring(seed, if seed % 5 < 2 { 100 } else { 80 });
    let failed = seeds(0..60).filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed.take(8).collect::<Vec<_>>(), [0; 0], "failed seeds; run one with KELDA_SEED");
}

thread_local! {
    /// How often a journal had the segments of a burst to sync.
    static DRAINS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

#[test]
fn the_crash_model_reaches_the_syncs_after_a_burst() {
    (0..20).for_each(run);
    assert!(DRAINS.get() > 10, "{}", DRAINS.get());
}

#[cfg(debug_assertions)]
#[test]
#[should_panic = "record is lost"]
fn an_early_acknowledgement_is_found() {
    crate::mutation::Safeguard::JournalAcknowledgement.disable();
    (0..60).for_each(run);
}

#[cfg(debug_assertions)]
#[test]
#[should_panic = "record is lost"]
fn an_early_acknowledgement_of_a_direct_write_is_found() {
    crate::mutation::Safeguard::DirectAcknowledgement.disable();
    (0..60).for_each(run);
}

/// After a power loss, the first log has one batch in its segment and five in the journal.
fn journaled_only() -> World {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(6);
    assert_eq!((process.logs[0].flushed(), process.logs[0].durable()), (Offset(1), Offset(6)));
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    world
}

fn assert_damaged(world: &mut World) {
    for _ in 0..2 {
        let failure = world.start(1, 0).err().expect("the log does not open");
        assert!(failure.damage().is_some(), "{failure}");
        world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    }
}

#[test]
fn a_damaged_frame_is_damage_to_the_log_that_needed_it() {
    for byte in [0, 20, 40, 100, BLOCK + 5, 3 * BLOCK + 200] {
        let mut world = journaled_only();
        let path = format!("{ROOT}/{}", world.journals()[0]);
        Harm::Flip(MARKS * BLOCK + byte).apply(&world.disk, path.as_ref());
        assert_damaged(&mut world);
    }
}

#[test]
fn a_lost_journal_matters_only_if_the_page_cache_is_lost_too() {
    for harm in [Harm::Remove, Harm::Truncate(3 * BLOCK)] {
        let mut world = World::new(1, 1 << 20);
        let mut process = world.start(1, 1 << 20).expect("started");
        process.commit(6);
        process.dir.checkpoints().write().expect("written");
        harm.apply(&world.disk, format!("{ROOT}/{}", world.journals()[0]).as_ref());
        let killed = world.disk.kill();
        world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
        assert_damaged(&mut world);
        world.disk = killed;
        world.start(1, 0).expect("started").check_segments();
    }
}

fn batches_in_segment(process: &Process<'_>) -> usize {
    let segments = files_in(&process.world.disk, DIR.as_ref(), LOG_SUFFIX);
    segments.values().flat_map(|bytes| BatchIter::new(bytes)).map_while(Result::ok).count()
}

#[test]
fn a_new_leader_epoch_needs_no_sync_and_survives_any_crash() {
    for is_power_lost in [false, true] {
        let mut world = World::new(1, 1 << 20);
        let mut process = world.start(1, 1 << 20).expect("started");
        process.commit(3);
        let (path_part, errno) = ("t-0".to_owned(), libc::EIO);
        let fault = Fault { call: Call::Sync, path_part, after: 0, times: u32::MAX, errno };
        process.world.disk.inject(fault);
        process.world.expected[0].epoch = 7;
        process.commit(2);
        world.disk = match is_power_lost {
            true => world.disk.power_loss(PowerLoss::DropUnsynced),
            false => world.disk.kill(),
        };
        world.start(1, 0).expect("started").check_segments();
        world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
        let kafkas = files_in(&world.disk, DIR.as_ref(), EPOCH_CHECKPOINT).into_values();
        assert_eq!(Vec::from_iter(kafkas), [b"0\n2\n0 0\n7 3\n"]);
        world.start(1, 0).expect("started").check_segments();
    }
}

#[test]
fn replay_restores_an_unsynced_leader_epoch_without_the_manifest() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(3);
    process.dir.checkpoints().write().expect("written");
    process.world.expected[0].epoch = 7;
    process.commit(2);
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    Harm::Remove.apply(&world.disk, format!("{DIR}/{MANIFEST}").as_ref());
    world.start(1, 0).expect("started").check_segments();
}

#[test]
fn replay_works_without_the_manifest() {
    let mut world = journaled_only();
    Harm::Remove.apply(&world.disk, format!("{DIR}/{MANIFEST}").as_ref());
    world.start(1, 0).expect("started").check_segments();
}

#[test]
fn replay_leaves_a_log_alone_that_another_broker_has_continued() {
    for (appended, log_start) in [(2, 0), (9, 0), (9, 3), (9, 8), (2, 3)] {
        continue_without_replay(appended, Offset(log_start));
    }
}

fn continue_without_replay(appended: usize, log_start: Offset) {
    let mut world = journaled_only();
    let journal = format!("{ROOT}/{}", world.journals()[0]);
    world.disk.rename(journal.as_ref(), "/hidden".as_ref()).expect("renamed");
    (world.expected[0].acknowledged, world.expected[0].epoch) = (Offset(1), 1);
    let mut other = world.start(1, 0).expect("started");
    other.commit(appended);
    other.logs[0].advance_high_watermark(log_start);
    other.logs[0].advance_log_start(log_start);
    other.commit(1);
    world.disk = world.disk.kill();
    world.disk.rename("/hidden".as_ref(), journal.as_ref()).expect("renamed");
    // Kafka removes the manifest when it loads the log.
    Harm::Remove.apply(&world.disk, format!("{DIR}/{MANIFEST}").as_ref());
    world.start(1, 0).expect("started").check_segments();
    assert_eq!(world.expected[0].batches.len(), appended + 2);
    let entries = world.disk.list(ROOT.as_ref()).expect("listed");
    let stray = entries.iter().find(|entry| entry.name.ends_with("-stray")).expect("set aside");
    let files = files_in(&world.disk, format!("{ROOT}/{}", stray.name).as_ref(), LOG_SUFFIX);
    assert_eq!(files.values().flat_map(|bytes| BatchIter::new(bytes)).count(), 5);
}

#[test]
fn a_journal_of_a_later_version_stops_the_start() {
    let disk = formatted(1);
    disk.open(format!("{ROOT}/.kelda_journal-2").as_ref(), OpenMode::Create).expect("created");
    assert!(open_dir(&disk).is_err_and(|it| it.to_string().contains("unknown journal format")));
}

#[test]
fn a_journal_reuses_its_space_and_a_clean_stop_removes_it() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 64 << 10).expect("started");
    process.commit(1);
    let first = process.journals[0].tick();
    process.commit(200);
    let stats = process.journals[0].tick();
    assert_eq!((stats.frames, stats.bypassed_bytes), (200, 0));
    assert_eq!(first.allocated_bytes + stats.allocated_bytes, 64 << 10);
    process.stop().expect("stopped");
    assert_eq!(world.journals(), [""; 0]);
}

#[test]
fn logs_sync_their_segments_until_the_disk_has_room_for_a_journal() {
    let mut world = World::new(1, 1 << 20);
    world.disk.set_capacity(Some(100_000));
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(6);
    assert_eq!(process.logs[0].flushed(), Offset(6));
    assert_eq!(process.world.journals(), [""; 0]);
    process.world.disk.set_capacity(None);
    process.journals[0].tick();
    process.commit(3);
    assert_eq!(process.world.journals().len(), 1);
    assert!(process.logs[0].flushed() < Offset(9), "the last append needed no sync");
}
