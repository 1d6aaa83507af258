//! Cuts the power of a broker's [`VolatileDisk`] under load, also after write errors.
//!
//! Idempotent producers with `acks=all` write small batches, which take the journal, medium ones,
//! which can take a write buffer, and large ones, which are written directly. After each cut, and
//! before any producer retries, every acknowledged record must be at its offset.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use super::killloop::{check_recreated, has_restored_from_journal, recreate};
use super::lanes::{Driven, Lane, Target, drive, producer_id, read_everything, settle};
use crate::harness::{
    Broker, DiskRequest, FileSystem, VolatileDisk, free_port_pair, http, wait_for,
};
use crate::history::{Event, Outcome, Rules, Verdict, check};
use crate::scrape::Scrape;
use crate::wire::{await_leaders, create_topic};

/// Each producer's partition, the size of its values, and its pause after each batch of a long
/// round. A batch has 20 values.
const LANES: [(i32, usize, Duration); 5] = [
    (0, 0, Duration::from_millis(3)),
    (0, 0, Duration::from_millis(3)),
    (1, 30, Duration::from_millis(3)),
    (2, 800, Duration::from_millis(3)),
    (3, 3000, Duration::from_millis(20)),
];
const PARTITIONS: i32 = 4;
/// Then a new disk and broker take over, because each round reads all records again.
const ROUNDS_PER_DISK: u32 = 10;
/// One round in this many lasts long enough for the logs to buffer their writes.
const LONG_EVERY: u32 = 5;
const LONG_ROUND: Duration = Duration::from_millis(2200);
/// Enough large batches for direct writes to start.
const BATCHES_MAX: u64 = 40;
/// How long a broker runs after an error that it neither reports nor gets past.
const AFTER_ERROR: Duration = Duration::from_secs(3);
const JOURNAL_BYTES: &str = "kelda_journal_written_bytes_total";
const DIRECT_BYTES: &str = "kelda_direct_written_bytes_total";
const SHARED_JOURNAL: &str = "kelda_log_dir_shared_journal";
const OPERATIONS: &str = "kelda.disk.operations.per.second";
const LIMIT: Duration = Duration::from_secs(60);

/// What happens to the disk in each round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Faults {
    /// Its power is cut.
    Cuts,
    /// It fails writes or flushes. The broker may restart, and then the power is cut.
    ErrorsAndCuts,
}

/// The totals of a run.
#[derive(Default, Debug)]
pub struct Summary {
    /// Power cuts.
    pub cuts: u32,
    /// Acknowledged records.
    pub acked: usize,
    /// Sectors whose newest write a cut dropped.
    pub lost_sectors: usize,
    /// Writes and flushes that the disk failed.
    pub failed_requests: usize,
    /// Starts that served between an error and the cut.
    pub restarts: u32,
    /// Starts that restored records from the journal.
    pub replays: u32,
    /// Rounds in which the metrics showed direct writes.
    pub direct_rounds: u32,
    /// Rounds in which the cores began to share a journal.
    pub shared_rounds: u32,
    /// What is wrong. The run ends with the first round that has any.
    pub verdicts: BTreeSet<Verdict>,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} cuts, {} records acknowledged, {} sectors dropped, {} requests failed, \
             {} restarts before a cut, {} journal replays, {} rounds with direct writes, \
             {} with a shared journal, {} anomalies",
            self.cuts,
            self.acked,
            self.lost_sectors,
            self.failed_requests,
            self.restarts,
            self.replays,
            self.direct_rounds,
            self.shared_rounds,
            self.verdicts.len()
        )
    }
}

/// Runs so many rounds on a file system. `seed` decides the faults and the broker's settings, but
/// not the timing. `None` if [`VolatileDisk::new`] reports a skip.
///
/// # Errors
/// The disk cannot be mounted, or the broker gives a response that it must not.
///
/// # Panics
/// The broker does not start after a cut.
pub fn run(
    kind: FileSystem,
    faults: Faults,
    rounds: u32,
    seed: u64,
    settings: &[(&str, &str)],
) -> Result<Option<Summary>> {
    let (mut random, mut summary) = (fastrand::Rng::with_seed(seed), Summary::default());
    while summary.cuts < rounds && summary.verdicts.is_empty() {
        let Some(disk) = VolatileDisk::new(kind, 1024, random.u64(..))? else { return Ok(None) };
        let mut node = Node::start(disk, settings, random.fork())?;
        if node.is_durable {
            node.await_both_paths()?;
        }
        let end = rounds.min(summary.cuts + ROUNDS_PER_DISK);
        while summary.cuts < end && summary.verdicts.is_empty() {
            summary.cuts += 1;
            node.round(faults, &mut summary).with_context(|| format!("round {}", summary.cuts))?;
        }
        if summary.verdicts.is_empty() {
            summary.verdicts = node.finish()?;
        }
        summary.acked += node.acked.len();
        eprintln!("{kind:?}: {summary}");
    }
    Ok(Some(summary))
}

/// A broker on one disk, with its producers.
struct Node {
    /// Dropped first, so that the disk is free.
    broker: Broker,
    disk: VolatileDisk,
    admin: String,
    target: Target,
    /// Empty while a [`Load`] has them.
    lanes: Vec<Lane>,
    acked: Vec<Event>,
    random: fastrand::Rng,
    is_durable: bool,
    /// The settings make the cores share a journal.
    shares_journal: bool,
    /// The faults and the broker's logs of the round. Printed unless the round passes.
    evidence: String,
}

impl Node {
    fn start(disk: VolatileDisk, settings: &[(&str, &str)], random: fastrand::Rng) -> Result<Self> {
        let directory = disk.path().join("data").display().to_string();
        let admin = format!("127.0.0.1:{}", free_port_pair());
        let own = [
            ("log.dirs", &*directory),
            ("kelda.admin.listener", &admin),
            ("kelda.low.space.bytes", "0"),
            // Some cuts then hit a roll.
            ("log.segment.bytes", "4194304"),
        ];
        let broker = Broker::start(&[&own, settings].concat());
        let topic = create_topic(&mut broker.connect(), "power", PARTITIONS);
        let target = Target::at(&broker.address(), &topic);
        let lanes = (0..).zip(LANES).map(|(process, (partition, size, _))| {
            Ok(Lane::new(process, partition, producer_id(&broker.address())?).padded(size))
        });
        let lanes = lanes.collect::<Result<_>>()?;
        Ok(Self {
            broker,
            disk,
            admin,
            target,
            lanes,
            acked: Vec::new(),
            random,
            is_durable: !settings.contains(&("kelda.durability", "page-cache")),
            shares_journal: false,
            evidence: String::new(),
        })
    }

    fn round(&mut self, faults: Faults, summary: &mut Summary) -> Result<()> {
        let round = summary.cuts;
        let is_long = round.is_multiple_of(LONG_EVERY);
        let mut load = self.load(is_long || self.shares_journal);
        let mut batches = self.random.u64(1..=BATCHES_MAX);
        if self.shares_journal {
            // The cut follows while the logs change their journals, or soon after.
            let is_shared = || self.has_counted(SHARED_JOURNAL).then_some(());
            wait_for(LIMIT, is_shared).context("the cores do not share a journal")?;
            batches += load.batches();
            summary.shared_rounds += 1;
        }
        let end = Instant::now() + LONG_ROUND * u32::from(is_long);
        let loaded = wait_for(LIMIT, || {
            (load.has_ended() || load.batches() >= batches && Instant::now() >= end).then_some(())
        });
        ensure!(loaded.is_some() && !load.has_ended(), "no progress:\n{}", self.broker.log_tail());
        let recreated = self.random.bool().then(|| recreate(&self.broker, round)).transpose()?;
        summary.direct_rounds += u32::from(self.has_counted(DIRECT_BYTES));
        if faults == Faults::ErrorsAndCuts {
            self.fail_requests(&load)?;
            if self.random.bool() {
                load = self.restart(load, summary)?;
            }
            summary.failed_requests += self.disk.failed();
        }

        let freeze = |broker: &mut Broker| {
            if broker.is_running() {
                broker.freeze();
            }
        };
        summary.lost_sectors +=
            self.disk.power_cycle(&mut self.broker, freeze, Broker::end_anyhow)?;
        self.join(load)?;
        self.change_settings();
        self.save_log();
        self.broker.start_again();
        summary.replays += u32::from(has_restored_from_journal(&self.broker));
        await_leaders(&mut self.broker.connect(), &self.target.topic, PARTITIONS);
        summary.verdicts = lost(&self.acked, &read_everything(&self.target, PARTITIONS)?);
        if summary.verdicts.is_empty() {
            recreated.map(|it| check_recreated(&self.broker, round, &it)).transpose()?;
            self.evidence.clear();
        }
        Ok(())
    }

    fn save_log(&mut self) {
        self.evidence += &self.broker.log_tail();
        self.evidence += "\n--- the broker has ended\n";
        self.broker.clear_log();
    }

    fn load(&mut self, is_paced: bool) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let producers = self.lanes.drain(..).zip(LANES).map(|(lane, (_, _, pause))| {
            let target = Target { pace: is_paced.then_some(pause), ..self.target.clone() };
            let (stop, acked) = (stop.clone(), Arc::new(AtomicU64::new(0)));
            let counter = acked.clone();
            let drive = move || drive(lane, &target, &stop, &counter, &AtomicU64::new(0));
            (std::thread::spawn(drive), acked)
        });
        Load { producers: producers.collect(), stop }
    }

    fn join(&mut self, load: Load) -> Result<()> {
        load.stop.store(true, Relaxed);
        for (thread, _) in load.producers {
            let (lane, acked) = thread.join().map_err(|_| anyhow!("a producer panicked"))??;
            self.lanes.push(lane);
            self.acked.extend(acked);
        }
        Ok(())
    }

    /// Fails unless the load takes both the journal and direct writes with the default settings.
    fn await_both_paths(&mut self) -> Result<()> {
        let load = self.load(true);
        let are_used = || [JOURNAL_BYTES, DIRECT_BYTES].iter().all(|it| self.has_counted(it));
        let used = wait_for(LIMIT, || {
            // A scrape is costly, so some batches pass between two.
            load.await_batches(10);
            are_used().then_some(())
        });
        self.join(load)?;
        used.context("the load misses the journal or direct writes")
    }

    fn has_counted(&self, counter: &str) -> bool {
        let page = http::get(&self.admin, "/metrics").map(|it| it.body).unwrap_or_default();
        Scrape::parse(&page).is_ok_and(|scrape| scrape.of(counter).any(|(_, count)| count > 0.0))
    }

    /// Fails one request, a few or all, and gives the broker time to acknowledge what it must not.
    fn fail_requests(&mut self, load: &Load) -> Result<()> {
        type Filter = fn(&DiskRequest<'_>) -> bool;
        let kinds: [(_, Filter); 4] = [
            ("requests", |_| true),
            ("writes", |request| matches!(request, DiskRequest::Write { .. })),
            ("flushes", |request| matches!(request, DiskRequest::Flush)),
            ("writes to the file system's journal", |request| request.is_file_system_journal()),
        ];
        let (name, is_chosen) = kinds[self.random.usize(..kinds.len())];
        let first = self.random.u32(..8);
        let failing = first..first + [1, 1, 1, 5, 1 << 30][self.random.usize(..5)];
        self.evidence += &format!("--- the disk fails the {name} {failing:?}\n");
        let mut index = 0;
        self.disk.fail(move |request| {
            is_chosen(&request) && {
                index += 1;
                failing.contains(&(index - 1))
            }
        });
        wait_for(LIMIT, || (self.disk.failed() > 0).then_some(())).context("no request failed")?;
        load.await_batches(self.random.u64(1..=BATCHES_MAX));
        Ok(())
    }

    /// Restarts the broker on a disk that works again, as a supervisor would. The page cache may
    /// now hold data that the disk lacks. On a file system that has shut down, the broker exits.
    fn restart(&mut self, load: Load, summary: &mut Summary) -> Result<Load> {
        self.broker.end_anyhow();
        self.join(load)?;
        self.disk.fail(|_| false);
        self.save_log();
        self.broker.spawn();
        let serves = wait_for(LIMIT, || {
            let has_started = self.broker.has_logged("Kelda started");
            (has_started || !self.broker.is_running()).then_some(has_started)
        });
        let serves = serves.with_context(|| format!("no start:\n{}", self.broker.log_tail()))?;
        summary.restarts += u32::from(serves);
        let load = self.load(false);
        load.await_batches(self.random.u64(1..=BATCHES_MAX));
        Ok(load)
    }

    fn change_settings(&mut self) {
        let (broker, random) = (&self.broker, &mut self.random);
        let cores = random.u8(1..=4);
        broker.set("kelda.cores", &cores.to_string());
        self.shares_journal = self.is_durable && cores > 1 && random.u8(..3) == 0;
        if self.shares_journal {
            broker.set(OPERATIONS, "20")
        } else {
            broker.unset(OPERATIONS)
        }
        broker.set("kelda.journal.bytes", &(1_u32 << random.u8(18..=25)).to_string());
        broker.set("kelda.engine", ["auto", "auto", "plain"][random.usize(..3)]);
        // No direct writes, only those, or also the write buffers for small batches.
        match ["0", "1", "600"].get(random.usize(..6)) {
            Some(bytes) => broker.set("kelda.direct.io.min.bytes", bytes),
            None => broker.unset("kelda.direct.io.min.bytes"),
        }
    }

    /// Retries what is pending, and checks the whole history, also for duplicates and order.
    fn finish(&mut self) -> Result<BTreeSet<Verdict>> {
        settle(&mut self.lanes, &self.target, &mut self.acked, &AtomicU64::new(0))?;
        let history = [self.acked.clone(), read_everything(&self.target, PARTITIONS)?].concat();
        self.broker.stop();
        Ok(check(&history, Rules { idempotent: true, dense: true }))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        eprint!("{}", self.evidence);
    }
}

/// The running producers, each with its count of acknowledged batches.
struct Load {
    producers: Vec<(JoinHandle<Result<Driven>>, Arc<AtomicU64>)>,
    stop: Arc<AtomicBool>,
}

impl Load {
    /// The count of the slowest producer.
    fn batches(&self) -> u64 {
        self.producers.iter().map(|(_, acked)| acked.load(Relaxed)).min().unwrap_or(0)
    }

    /// A producer ends at its first error.
    fn has_ended(&self) -> bool {
        self.producers.iter().all(|(thread, _)| thread.is_finished())
    }

    /// Waits until each producer has ended or got so many more responses, or for [`AFTER_ERROR`].
    fn await_batches(&self, count: u64) {
        let goal = self.batches() + count;
        let is_done = |(thread, acked): &(JoinHandle<_>, Arc<AtomicU64>)| {
            thread.is_finished() || acked.load(Relaxed) >= goal
        };
        wait_for(AFTER_ERROR, || self.producers.iter().all(is_done).then_some(()));
    }
}

/// The acknowledged records that are not at their offsets in `logs`, which has one read for each
/// partition in order.
fn lost(acked: &[Event], logs: &[Event]) -> BTreeSet<Verdict> {
    let missing = acked.iter().filter_map(|event| {
        let &Event::Send { partition, value, outcome: Outcome::Acked(offset), .. } = event else {
            return None;
        };
        let found = || {
            let Event::Final { records, .. } = logs.get(usize::try_from(partition).ok()?)? else {
                return None;
            };
            records
                .get(usize::try_from(offset?).ok()?)
                .filter(|it| Some(**it) == offset.zip(Some(value)))
        };
        found().is_none().then_some(Verdict::Lost { partition, value, offset })
    });
    missing.collect()
}
