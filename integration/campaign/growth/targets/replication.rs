//! A light replicated load beside idle partitions, on Kelda and on Apache Kafka.

use std::sync::OnceLock;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::harness::{Broker, Controllers, kafka_nodes};
use integration::usage::compiler_cpu_seconds;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::{Router, success};

use super::Measured;
use crate::growth::counts::figure;
use crate::growth::meter::Meter;
use crate::growth::options::Options;
use crate::growth::partitions::{self, TOPIC_MAX, retry};
use crate::growth::rig::{self, DEFAULTS, PATIENT};
use crate::growth::sampler::settle;

/// Each node leads a third of the partitions.
pub(super) const SPREAD: &[&[i32]] = &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
const TOPIC: &str = "busy";
const IDLE_PARTITIONS: i32 = 10_000;
/// The interval of each of the three producers.
const INTERVAL: Duration = Duration::from_millis(10);
/// The same for a load that Kafka can serve on two CPUs.
const SLOW_INTERVAL: Duration = Duration::from_millis(250);
const WINDOW: Duration = Duration::from_secs(2);
const WINDOWS: usize = 5;
const COMPILER_SHARE_MAX: f64 = 0.05;
const WARM_UP_MAX: Duration = Duration::from_secs(300);

/// One window of the load. A broker that cannot keep up gets fewer writes.
#[derive(Clone, Copy)]
struct Window {
    cpu_us_per_write: f64,
    writes_per_second: f64,
    compiler_share: f64,
}

impl Window {
    fn cpu_percent(self) -> f64 {
        self.cpu_us_per_write * self.writes_per_second / 1e4
    }

    fn words(self, of: &str) -> String {
        format!("µs a write at {}/s {of}", figure(self.writes_per_second))
    }
}

fn produce_for_a_window(router: &Router, partition: i32, interval: Duration) -> Result<u32> {
    let mut client = router.leader(TOPIC, partition)?;
    // The producers take turns, so that no request carries two writes.
    sleep(interval * partition.cast_unsigned() / 3);
    let (start, mut writes) = (Instant::now(), 0);
    while start.elapsed() < WINDOW {
        let batch = Batch::of(vec![Record::value(&"v".repeat(100)).at(now_ms())]).bytes();
        success("Produce", client.try_produce(9, TOPIC, partition, -1, batch)?.error_code)?;
        writes += 1;
        sleep((interval * writes).saturating_sub(start.elapsed()));
    }
    Ok(writes)
}

fn window(router: &Router, meter: &Meter, interval: Duration) -> Result<Window> {
    let compiled = || meter.pids().iter().map(|pid| compiler_cpu_seconds(*pid)).sum::<f64>();
    let (compiled_before, cpu_before, start) = (compiled(), meter.cpu()?, Instant::now());
    let writes = thread::scope(|scope| {
        let producers =
            [0, 1, 2].map(|it| scope.spawn(move || produce_for_a_window(router, it, interval)));
        let counts = producers.map(|it| it.join().expect("a producer does not panic"));
        counts.into_iter().sum::<Result<u32>>().map(f64::from)
    })?;
    let cpu = (meter.cpu()? - cpu_before).as_secs_f64();
    Ok(Window {
        cpu_us_per_write: cpu * 1e6 / writes,
        writes_per_second: writes / start.elapsed().as_secs_f64(),
        compiler_share: (compiled() - compiled_before) / cpu,
    })
}

/// The median of the first windows in which a JIT compiler is nearly idle.
fn steady(router: &Router, meter: &Meter, interval: Duration) -> Result<Window> {
    settle(meter)?;
    let (start, mut windows) = (Instant::now(), Vec::new());
    loop {
        windows.push(window(router, meter, interval)?);
        let Some(last) = windows.last_chunk_mut::<WINDOWS>() else { continue };
        let share = last.iter().map(|it| it.compiler_share).sum::<f64>() / WINDOWS as f64;
        if share < COMPILER_SHARE_MAX {
            last.sort_by(|a, b| a.cpu_us_per_write.total_cmp(&b.cpu_us_per_write));
            return Ok(last[WINDOWS / 2]);
        }
        ensure!(start.elapsed() < WARM_UP_MAX, "the JVMs are still compiling");
        println!("  the JIT compilers use {:.0}% of the CPU time", share * 100.0);
    }
}

fn prepare(nodes: &[Broker]) -> Result<(Router, Meter)> {
    let router = rig::router(nodes)?;
    router.create(TOPIC, SPREAD, &[])?;
    partitions::write(&router, [(TOPIC.to_owned(), vec![0, 1, 2])].into(), -1)?;
    Ok((router, Meter::of(nodes)))
}

/// The cost of the full load and of the slow load.
fn beside_idle(options: &Options, router: &Router, meter: &Meter) -> Result<[Window; 2]> {
    partitions::create(router, options.size(IDLE_PARTITIONS), TOPIC_MAX, SPREAD)?;
    retry(|| router.all_in_sync())?;
    let windows = [steady(router, meter, INTERVAL)?, steady(router, meter, SLOW_INTERVAL)?];
    // A write to fewer replicas would be cheaper.
    router.all_in_sync()?;
    Ok(windows)
}

/// Kelda's cost without and with the idle partitions, which a run measures once.
fn kelda(options: &Options) -> Result<(Window, [Window; 2])> {
    static MEASURED: OnceLock<(Window, [Window; 2])> = OnceLock::new();
    if let Some(windows) = MEASURED.get() {
        return Ok(*windows);
    }
    let mut cluster = rig::configure(3, &[&PATIENT]);
    cluster.start_all();
    let (router, meter) = prepare(&cluster.nodes)?;
    let windows = (steady(&router, &meter, INTERVAL)?, beside_idle(options, &router, &meter)?);
    Ok(*MEASURED.get_or_init(|| windows))
}

pub(super) fn beside_idle_partitions(options: &Options) -> Result<Vec<Measured>> {
    let (alone, [beside, _]) = kelda(options)?;
    let words = format!("beside {}", figure(options.size(IDLE_PARTITIONS).into()));
    Ok(vec![Measured::ratio(
        (beside.cpu_us_per_write, &beside.words(&words)),
        (alone.cpu_us_per_write, &alone.words("beside none")),
    )?])
}

pub(super) fn against_kafka(options: &Options) -> Result<Vec<Measured>> {
    let (_, kelda) = kelda(options)?;
    let mut nodes = kafka_nodes("", Controllers::Combined, &[DEFAULTS, PATIENT].concat());
    for node in &mut nodes {
        // Kafka's own JVM options instead of those for tests. A compiler thread that exits would
        // take its CPU time out of the compilers' share.
        node.set_variable("KAFKA_QUICK", "");
        node.set_variable("KAFKA_HEAP_OPTS", "-Xmx1G -Xms1G");
        node.set_variable("KAFKA_OPTS", "-XX:-UseDynamicNumberOfCompilerThreads");
        node.spawn();
    }
    nodes.iter_mut().for_each(Broker::wait_until_served);
    let (router, meter) = prepare(&nodes)?;
    let kafka = beside_idle(options, &router, &meter)?;
    // A saturated Kafka gets fewer writes, so the ratio per write would overstate its cost.
    let words =
        |it: Window, of| format!("percent of a CPU at {}/s {of}", figure(it.writes_per_second));
    let ratio = |(kafka, kelda): (Window, Window)| {
        Measured::ratio(
            (kafka.cpu_percent(), &words(kafka, "for Apache Kafka 4.4.0")),
            (kelda.cpu_percent(), &words(kelda, "for Kelda")),
        )
    };
    kafka.into_iter().zip(kelda).map(ratio).collect()
}
