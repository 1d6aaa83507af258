//! Producers at a fixed rate: on many cores, and beside jobs that could fill the volume alone.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, anyhow, ensure};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::success;
use integration::wire::set_topic_config;
use serde_json::Value;

use super::Measures;
use super::rig::{Rig, Size};
use crate::bench::Options;
use crate::bench::broker::Kind;
use crate::bench::produce::number;
use crate::bench::store::clients::Consumer;

/// The base limits of Amazon's gp3.
const USUAL: Size = (12, 125, 3000);
const TOPIC: &str = "paced";
const PARTITIONS: i32 = 100;
/// Eight connections send 10 MB/s in batches of 1 KB, and 40 MB/s in batches of 16 KB.
const LIGHT: &str = "-n 8 --rate 1100 -r 10 -s 100";
const HEAVY: &str = "-n 8 --rate 303 -r 16 -s 1024";
/// The topic of the job.
const OLD: &str = "old";
const OLD_PARTITIONS: i32 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Job {
    Read,
    Leave,
    Arrive,
    Compaction,
}

impl Job {
    pub(super) const ALL: [Self; 4] = [Self::Read, Self::Leave, Self::Arrive, Self::Compaction];

    pub(super) fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Read => ("read", "a catch-up read"),
            Self::Leave => ("leave", "a reassignment from its broker"),
            Self::Arrive => ("arrive", "a reassignment to its broker"),
            Self::Compaction => ("compaction", "compaction"),
        }
    }

    /// The number of nodes, and the one that has the job's topic first.
    fn nodes(self) -> (u16, i32) {
        match self {
            Self::Read | Self::Compaction => (1, 1),
            Self::Leave => (3, 1),
            Self::Arrive => (3, 2),
        }
    }

    /// Starts the job. A consumer reads until `is_done`.
    fn run(self, rig: &Rig, is_done: &AtomicBool) -> Result<()> {
        let move_to =
            |node| (0..OLD_PARTITIONS).try_for_each(|it| rig.router.reassign(OLD, it, &[node]));
        match self {
            Self::Read => {
                let mut consumer =
                    Consumer::at_start(&rig.brokers[0].bootstrap(), OLD, OLD_PARTITIONS)?;
                while !is_done.load(Ordering::Relaxed) && consumer.poll()? > 0 {}
                Ok(())
            }
            Self::Leave => move_to(2),
            Self::Arrive => move_to(1),
            Self::Compaction => {
                set_topic_config(&mut rig.router.any()?, OLD, "cleanup.policy", "compact");
                Ok(())
            }
        }
    }
}

/// Runs a load. Returns its report, and the bytes and operations a second of the first volume.
fn produce(options: &Options, rig: &Rig, load: &str, seconds: u32) -> Result<(Value, [f64; 2])> {
    let arguments = format!(
        "bench paced {load} -a all -i 0 --topic {TOPIC} -p {PARTITIONS} -d {seconds} -w 0.5 --quiet --json"
    );
    let mut command = Command::new(&options.kelda);
    command.args(arguments.split(' ')).env("KAFKA_BOOTSTRAP_SERVERS", rig.brokers[0].bootstrap());
    rig.measure(1, || {
        let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output()?;
        ensure!(output.status.success(), "kelda {arguments} failed");
        serde_json::from_slice(&output.stdout).context("the report of kelda bench")
    })
}

fn window_seconds(options: &Options) -> u32 {
    if options.is_quick { 6 } else { 15 }
}

pub(super) fn many_cores(options: &Options) -> Result<Measures> {
    let rig = Rig::start(options, Kind::Fsync, (1, USUAL), &["kelda.cores=16"])?;
    rig.create(TOPIC, PARTITIONS, |_| vec![1], &[])?;
    produce(options, &rig, LIGHT, 10)?;
    let (report, [bytes, operations]) = produce(options, &rig, LIGHT, window_seconds(options))?;
    Ok(vec![
        ("operations", 100.0 * operations / rig.volumes[0].limits()[1]),
        ("amplification", bytes / 1e6 / number(&report, "/mb_per_s")?),
        ("p50", number(&report, "/latency_ms/p50")?),
        ("p99", number(&report, "/latency_ms/p99")?),
    ])
}

/// Writes keyed records, of which compaction keeps about nine in ten.
fn preload(rig: &Rig, index: i32, megabytes: u32) -> Result<()> {
    let (mut leader, value) = (rig.router.leader(OLD, index)?, "x".repeat(10_000));
    for _ in 0..megabytes {
        let record =
            |_| Record::keyed(&fastrand::u32(..500 * megabytes).to_string(), &value).at(now_ms());
        let batch = Batch::of((0..100).map(record).collect()).bytes();
        success("Produce", leader.try_produce(9, OLD, index, -1, batch)?.error_code)?;
    }
    Ok(())
}

pub(super) fn beside(options: &Options, job: Job) -> Result<Measures> {
    let ((nodes, holder), seconds) = (job.nodes(), window_seconds(options));
    let rig = Rig::start(options, Kind::Fsync, (nodes, USUAL), &["log.cleaner.backoff.ms=100"])?;
    rig.create(TOPIC, PARTITIONS, |_| vec![1], &[])?;
    rig.create(OLD, OLD_PARTITIONS, |_| vec![holder], &[("segment.bytes", "33554432")])?;
    // The job must outlast the window even if it takes the whole volume.
    let megabytes = (seconds + 5) * 80 / OLD_PARTITIONS.unsigned_abs();
    std::thread::scope(|scope| {
        let rig = &rig;
        let loads = Vec::from_iter(
            (0..OLD_PARTITIONS).map(|it| scope.spawn(move || preload(rig, it, megabytes))),
        );
        loads
            .into_iter()
            .try_for_each(|it| it.join().map_err(|_| anyhow!("a producer panicked"))?)
    })?;
    produce(options, &rig, HEAVY, 5)?;
    rustix::fs::sync();
    std::fs::write("/proc/sys/vm/drop_caches", "1")?;
    produce(options, &rig, HEAVY, 1)?;
    let (alone, [alone_bytes, _]) = produce(options, &rig, HEAVY, seconds)?;
    let is_done = AtomicBool::new(false);
    let (report, [bytes, _]) = std::thread::scope(|scope| {
        let running = scope.spawn(|| job.run(&rig, &is_done));
        let measured =
            produce(options, &rig, HEAVY, 5).and_then(|_| produce(options, &rig, HEAVY, seconds));
        is_done.store(true, Ordering::Relaxed);
        running.join().map_err(|_| anyhow!("the job panicked"))?.and(measured)
    })?;
    let [p99, alone_p99] = [&report, &alone].map(|it| number(it, "/latency_ms/p99"));
    let (p99, alone_p99) = (p99?, alone_p99?);
    Ok(vec![
        ("p50", number(&report, "/latency_ms/p50")?),
        ("p99", p99),
        ("alone-p99", alone_p99),
        ("slowdown", p99 / alone_p99),
        ("share", 100.0 * (bytes - alone_bytes) / (rig.volumes[0].limits()[0] - alone_bytes)),
    ])
}
