//! The loads of `make bench-store`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use integration::harness::damage::files_in;
use integration::harness::eventually;
use integration::wire::unique;
use serde_json::Value;

use super::clients::{Consumer, client, throughput};
use super::{
    BARE, BEFORE, Contest, Entrant, KAFKA, KAFKA_SYNC, Measures, PLAIN, RING, bare, cores, small,
};
use crate::bench::broker::kafka_script;
use crate::bench::cold::{consume, read_cold};
use crate::bench::produce::number;

pub(super) struct Load {
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) nodes: usize,
    /// The start of the `kelda bench` command line, without the topic.
    command: &'static str,
    pub(super) run: fn(&mut Contest<'_>, &Load) -> Result<()>,
}

const fn load(
    name: &'static str,
    title: &'static str,
    command: &'static str,
    run: fn(&mut Contest<'_>, &Load) -> Result<()>,
) -> Load {
    Load { name, title, nodes: 1, command, run }
}

const fn on_three(load: Load) -> Load {
    Load { nodes: 3, ..load }
}

const LARGE: &str = "produce -a all -r 500 -p 6";
/// About the 16 KB of the Java producer's default batch.
const DEFAULT: &str = "produce -a all -r 150 -p 6";
const GZIP: &str = "produce -a all -r 150 -p 6 -z gzip";
const PACED: &str = "paced -a all --rate 125 -r 10 -p 100 --partitions-per-request 10";
const WIDE: &str = "produce -a all -r 10 -p 100 --partitions-per-request 50";
pub(super) const WIDEST: &str = "produce -a all -r 10 -p 1000 --partitions-per-request 100";
const FETCH: &str = "fetch --partition-max-bytes 1048576 --preload-mb 128";

pub(super) const ALL: &[Load] = &[
    load("large", "6 partitions, 500 records a batch", LARGE, large),
    load("tail", "500 records a batch, with a consumer at the tail", LARGE, large),
    load("cold", "fetch from the disk", "", cold),
    load("tls", "fetch over TLS", FETCH, tls),
    load("paced", "25,000 records/s over 100 partitions", PACED, paced),
    load("backfill", "25,000 records/s beside a fetch from the disk", PACED, paced),
    load(
        "lagging",
        "a consumer 5 s behind 110 MB/s",
        "paced -a all --rate 1000 -r 500 -p 6",
        lagging,
    ),
    load("batch-150", "6 partitions, 150 records a batch", DEFAULT, small::default_batches),
    load("tail-150", "150 records a batch, with a consumer at the tail", DEFAULT, with_consumer),
    load("gzip", "150 records a batch, gzip", GZIP, small::default_batches),
    load(
        "batch-1",
        "6 partitions, 1 record a batch, 2 connections with 20 in flight each",
        "produce -a all -r 1 -p 6 -i 20",
        other,
    ),
    load(
        "alone",
        "1 record a batch, one request in flight",
        "produce -a all -r 1 -p 1 -n 1 -i 1",
        small::round_trip,
    ),
    load(
        "commit",
        "offset commits, one request in flight",
        "commits -g 1 -n 1 -i 1",
        small::round_trip,
    ),
    load("groups", "50 groups at the tail of one topic", "", small::groups),
    load("burst", "25,000 records/s after a burst on 1,000 partitions", PACED, small::after_burst),
    load("acks-1", "500 records a batch, `acks=1`", "produce -a 1 -r 500", other),
    load("wide-100", "100 partitions, 10 records a batch", WIDE, other),
    load("wide-1000", "1,000 partitions, 10 records a batch", WIDEST, small::many_partitions),
    load("new-10000", "10,000 new partitions", "", small::new_partitions),
    load("cores", "three nodes, a record to each of 64 partitions", "", cores::compare),
    load("fetch-1m", "fetch from the page cache, 1 MiB", FETCH, other),
    load(
        "fetch-64k",
        "fetch from the page cache, 64 KiB",
        "fetch --partition-max-bytes 65536 --preload-mb 128",
        other,
    ),
    on_three(load(
        "replicated",
        "three nodes, 6 partitions, 500 records a batch",
        "produce -a all -r 500 -p 6 -n 3",
        large,
    )),
    on_three(load(
        "replicated-150",
        "three nodes, 150 records a batch",
        "produce -a all -r 150 -p 6 -n 3",
        other,
    )),
    on_three(load(
        "first",
        "three nodes, first appends to 300 new partitions",
        "paced -a all -n 3 --rate 20 -r 10 -p 300 --partitions-per-request 10",
        first,
    )),
    on_three(load(
        "java",
        "three nodes, Java clients, 5,000 records/s of 1 KB, 100 partitions",
        "",
        java,
    )),
];

const ALL_ENTRANTS: &[&str] = &[KAFKA, BEFORE, RING, PLAIN, BARE];
const BROKERS: &[&str] = &[KAFKA, BEFORE, RING, PLAIN];
/// A sync changes only Kafka's writes, so that entrant takes no part in reads.
pub(super) const ALL_WRITERS: &[&str] = &[KAFKA, KAFKA_SYNC, BEFORE, RING, PLAIN, BARE];
const WRITING_BROKERS: &[&str] = &[KAFKA, KAFKA_SYNC, BEFORE, RING, PLAIN];
pub(super) const WINDOW: Duration = Duration::from_secs(1);
const LAG: Duration = Duration::from_secs(5);
/// After this pause, a reader of the same records no longer counts as a second reader.
const COLD_PAUSE: Duration = Duration::from_millis(3200);

/// Each measure's name and its label.
const MEASURES: [(&str, &str); 19] = [
    ("rate", "MB per second"),
    ("cpu", "MB per CPU-second"),
    ("memory", "resident MB"),
    ("deliveries", "batches delivered per CPU-second"),
    ("p50", "median ms"),
    ("ring-p50", "median ms, if the bare program uses io_uring"),
    ("requests", "requests per CPU-second"),
    ("p99", "p99 ms"),
    ("quiet-p99", "p99 ms before the burst"),
    ("slowdown", "p99 after to p99 before"),
    ("cpu-1", "CPU ms for a request, 1 core"),
    ("cpu-100", "CPU ms for a request, 100 cores"),
    ("growth", "100 cores to 1"),
    ("first-write", "s for the first write"),
    ("shutdown", "s from SIGTERM to the exit"),
    ("publish-p50", "publish p50 ms"),
    ("publish-p99", "publish p99 ms"),
    ("delivery-p50", "end-to-end p50 ms"),
    ("delivery-p99", "end-to-end p99 ms"),
];

/// The title of a figure.
pub(super) fn describe(id: &str) -> Option<String> {
    let (name, measure) = id.split_once('.')?;
    let load = ALL.iter().find(|load| load.name == name)?;
    Some(format!("{}: {}", load.title, MEASURES.iter().find(|it| it.0 == measure)?.1))
}

impl Load {
    pub(super) fn run_on(&self, entrant: &Entrant, time: Duration, more: &str) -> Result<Value> {
        entrant.bench(time.as_secs_f64(), &format!("{} --topic {}{more}", self.command, self.name))
    }

    /// The megabytes and the seconds of one run.
    pub(super) fn transfer(&self, entrant: &Entrant) -> Result<(f64, f64)> {
        let found = self.run_on(entrant, WINDOW, "")?;
        let seconds = number(&found, "/seconds")?;
        Ok((number(&found, "/mb_per_s")? * seconds, seconds))
    }

    /// `kelda bench fetch` writes its records first, so only the broker's own CPU time during the
    /// fetches can count. They cause no work in the background.
    fn fetch(&self, entrant: &Entrant, more: &str) -> Result<Measures> {
        let more = format!("{more} --pid {}", entrant.brokers[0].pid()?);
        let found = self.run_on(entrant, WINDOW, &more)?;
        rustix::fs::sync();
        Ok(vec![
            ("rate", number(&found, "/mb_per_s")?),
            ("cpu", number(&found, "/broker/mb_per_cpu_s")?),
        ])
    }

    /// Deletes the topic, and waits until its files have left the disk.
    pub(super) fn end(&self, contest: &Contest<'_>) -> Result<()> {
        contest.each(&format!("topic delete {} --if-exists", self.name))?;
        thread::sleep(2 * WINDOW);
        rustix::fs::sync();
        Ok(())
    }
}

/// Runs `main` while `beside` runs as a client, until its flag is set.
fn beside<T, U: Send>(
    main: impl FnOnce() -> Result<T>,
    beside: impl FnOnce(&AtomicBool) -> Result<U> + Send,
) -> Result<(T, U)> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let other = scope.spawn(client(|| beside(&is_done)));
        let result = main();
        is_done.store(true, Ordering::Relaxed);
        Ok((result?, other.join().map_err(|_| anyhow!("a client panicked"))??))
    })
}

fn large(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (options, has_consumer) = (contest.options, load.name == "tail");
    contest.each(&format!("topic create {} -p 6 --config file.delete.delay.ms=0", load.name))?;
    contest.interleave(load.name, (ALL_WRITERS, options.rounds), |entrant| match entrant {
        None => {
            let (in_flight, readers) =
                if load.nodes == 1 { (10, has_consumer.into()) } else { (15, 2) };
            throughput(|| bare::produce(&options.scratch, WINDOW, in_flight, (load.nodes, readers)))
        }
        Some(entrant) if has_consumer => followed(entrant, load),
        Some(entrant) => throughput(|| load.transfer(entrant)),
    })?;
    load.end(contest)
}

fn followed(entrant: &Entrant, load: &Load) -> Result<Measures> {
    let consumer = eventually(|| Consumer::at_end(&entrant.bootstrap(), load.name, 6))?;
    throughput(|| Ok(beside(|| load.transfer(entrant), |it| consumer.follow(it))?.0))
}

fn with_consumer(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    contest.each(&format!("topic create {} -p 6 --config file.delete.delay.ms=0", load.name))?;
    contest.interleave(load.name, (&[KAFKA, BEFORE, RING], contest.options.rounds), |entrant| {
        followed(entrant.context("no broker")?, load)
    })?;
    load.end(contest)
}

/// A load that has no bare program.
fn other(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let is_read = load.command.starts_with("fetch");
    let names = if is_read { BROKERS } else { WRITING_BROKERS };
    contest.interleave(load.name, (names, contest.options.rounds), |entrant| {
        let entrant = entrant.context("no broker")?;
        if is_read {
            return load.fetch(entrant, "");
        }
        throughput(|| load.transfer(entrant))
    })?;
    load.end(contest)
}

fn segments(entrant: &Entrant, topic: &str) -> Vec<PathBuf> {
    let directory = |partition| entrant.brokers[0].data().join(format!("{topic}-{partition}"));
    let files = (0..2).flat_map(|partition| files_in(&directory(partition)));
    files.filter(|path| path.extension().is_some_and(|it| it == "log")).collect()
}

/// The segments of the first entrant, for a bare program.
fn any_segments(contest: &Contest<'_>, topic: &str) -> Result<Vec<PathBuf>> {
    let reader = contest.entrants.iter().find(|it| BROKERS.contains(&it.name));
    Ok(segments(reader.context("no broker")?, topic))
}

fn preload_cold(contest: &Contest<'_>) -> Result<()> {
    let megabytes = if contest.options.is_quick { 128 } else { 1024 };
    let preload = format!("bench fetch --topic cold -p 2 --preload-mb {megabytes} -d 0.01 -w 0");
    let readers = contest.entrants.iter().filter(|it| BROKERS.contains(&it.name));
    for entrant in readers.filter(|it| !it.brokers[0].data().join("cold-0").exists()) {
        entrant.kelda(&format!("{preload} --quiet"))?;
    }
    rustix::fs::sync();
    Ok(())
}

fn cold_pass(entrant: &Entrant) -> Result<(f64, f64)> {
    let bootstrap = entrant.bootstrap();
    read_cold(&segments(entrant, "cold"), |partition, _| {
        client(|| consume(&bootstrap, partition))()
    })
}

fn cold(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    preload_cold(contest)?;
    let (files, mut ended) = (any_segments(contest, "cold")?, BTreeMap::<_, Instant>::new());
    contest.interleave(load.name, (ALL_ENTRANTS, contest.options.rounds), |entrant| {
        let name = entrant.map(|it| it.name);
        thread::sleep(
            ended.get(&name).map_or(Duration::ZERO, |it| COLD_PAUSE.saturating_sub(it.elapsed())),
        );
        // The eviction of what the last pass has cached is no part of the run.
        read_cold(&entrant.map_or_else(|| files.clone(), |it| segments(it, "cold")), |_, _| Ok(0))?;
        let measures = throughput(|| {
            entrant.map_or_else(|| read_cold(&files, |_, it| bare::fetch_cold(it)), cold_pass)
        });
        ended.insert(name, Instant::now());
        measures
    })
}

fn tls(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    contest.entrants.iter().try_for_each(|it| load.fetch(it, "").map(drop))?;
    let (options, files) = (contest.options, any_segments(contest, load.name)?);
    let config = options.scratch.join("security/clients/app/client.properties");
    contest.interleave(load.name, (ALL_ENTRANTS, options.rounds), |entrant| {
        let Some(entrant) = entrant else {
            return throughput(|| {
                let serve = |at: usize| bare::fetch_encrypted(&files[at], WINDOW);
                let (one, other) = thread::scope(|scope| {
                    let (other, one) = (scope.spawn(move || serve(0)), serve(1));
                    anyhow::Ok((one?, other.join().map_err(|_| anyhow!("a server panicked"))??))
                })?;
                Ok(((one + other) as f64 / 1e6, WINDOW.as_secs_f64()))
            });
        };
        let more = format!(
            " -b 127.0.0.1:{} --command-config {}",
            entrant.options.port + 2,
            config.display()
        );
        load.fetch(entrant, &more)
    })?;
    load.end(contest)
}

fn p99(found: &Value) -> Result<Measures> {
    Ok(vec![("p99", number(found, "/latency_ms/p99")?)])
}

fn paced(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    let (options, has_backfill) = (contest.options, load.name == "backfill");
    if has_backfill {
        preload_cold(contest)?;
    }
    let files = if has_backfill { any_segments(contest, "cold")? } else { Vec::new() };
    contest.interleave(load.name, (ALL_ENTRANTS, options.rounds), |entrant| {
        let measure = || match entrant {
            Some(entrant) => p99(&load.run_on(entrant, WINDOW, "")?),
            None => Ok(vec![("p99", bare::write_p99(&options.scratch, WINDOW)?)]),
        };
        let backfill = |is_done: &AtomicBool| {
            while has_backfill && !is_done.load(Ordering::Relaxed) {
                entrant
                    .map_or_else(|| read_cold(&files, |_, it| bare::fetch_cold(it)), cold_pass)?;
            }
            Ok(())
        };
        Ok(beside(measure, backfill)?.0)
    })?;
    load.end(contest)
}

fn lagging(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    contest.each("topic create lagging -p 6 --config file.delete.delay.ms=0")?;
    contest.interleave(load.name, (&[BEFORE, RING], contest.options.long_rounds()), |entrant| {
        let entrant = entrant.context("no broker")?;
        let consumer = eventually(|| Consumer::at_end(&entrant.bootstrap(), load.name, 6))?;
        let produce = || load.run_on(entrant, LAG * 3 / 2, "");
        Ok(vec![("rate", beside(produce, |is_done| consumer.lag(LAG, is_done))?.1)])
    })?;
    load.end(contest)
}

fn first(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    contest.interleave(
        load.name,
        (&[BEFORE, RING, PLAIN], contest.options.rounds.div_ceil(2)),
        |entrant| {
            let command = format!("{} --topic {}", load.command, unique("first"));
            let found =
                entrant.context("no broker")?.bench(2.0 * WINDOW.as_secs_f64(), &command)?;
            rustix::fs::sync();
            // A run without any response reports no latency.
            let ms = Some(number(&found, "/latency_ms/p99")?).filter(|ms| *ms > 0.0);
            Ok(vec![("p99", ms.unwrap_or_else(|| 2e3 * WINDOW.as_secs_f64()))])
        },
    )
}

fn java(contest: &mut Contest<'_>, load: &Load) -> Result<()> {
    contest.each("topic create java -p 100")?;
    let mut program = Command::new(kafka_script().with_file_name("../java.sh"));
    program
        .args(["streams", "EndToEnd", load.name, "5000"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = program.spawn()?;
    let mut input = child.stdin.take().context("no input")?;
    let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let measured = contest.interleave(load.name, (BROKERS, contest.options.rounds), |entrant| {
        writeln!(input, "{}", entrant.context("no broker")?.bootstrap())?;
        let line = lines.next().context("the Java clients have ended")??;
        let values = line.split(' ').map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        ensure!(values.len() == 4, "the Java clients printed {line}");
        Ok(["publish-p50", "publish-p99", "delivery-p50", "delivery-p99"]
            .into_iter()
            .zip(values)
            .collect())
    });
    drop(input);
    child.wait()?;
    measured
}
