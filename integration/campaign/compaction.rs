//! `compaction [MB [KEYS [ROUNDS]]]`: one log, compacted by Apache Kafka and by Kelda in turn; what it costs each of them.
//!
//! The log is written once, in complete segments, and put back before each run. Both must leave the same bytes. CPU time is that of the
//! broker's process from the moment at which the topic becomes due until its log is clean.

use std::fs;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Kind, wait_for};
use integration::wire::batch::{Batch, Record};
use integration::wire::{Client, create_topic_with, set_topic_config};
use protocol_compat::batch::crc32c;

const LIMIT: Duration = Duration::from_secs(900);
const SEGMENT_BYTES: u64 = 1 << 30;
const VALUE_BYTES: usize = 1000;
/// A batch of about 16 KiB, the default of clients.
const RECORDS: usize = 16;
const WRITERS: u64 = 4;
const RATIO: &str = "min.cleanable.dirty.ratio";

pub(crate) fn main() -> Result<()> {
    let mut words = crate::arguments();
    let mut number = |default: u64| words.next().map_or(Ok(default), |word| word.parse());
    let (megabytes, keys, rounds) = (number(5000)?, number(1_000_000)?, number(3)?);
    let settings = [
        ("log.cleaner.backoff.ms", "500"),
        ("kelda.durability", "page-cache"),
        ("log.retention.check.interval.ms", "300000"),
    ];
    let mut broker = Broker::start_kind(Kind::Kelda, &settings);
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", &SEGMENT_BYTES.to_string()),
        ("file.delete.delay.ms", "1000"),
        (RATIO, "1"),
    ];
    let topic = create_topic_with(&mut broker.connect(), "compaction", 1, &configs);
    let dir = broker.data().join(format!("{topic}-0"));
    // What stands in the last segment is not compacted.
    let segments = (megabytes * 1_000_000).div_ceil(SEGMENT_BYTES);
    write(&broker.address(), &topic, keys, || logs(&dir).len() as u64 > segments)?;
    broker.stop();
    let kept = broker.data().with_file_name("kept");
    copy(&dir, &kept)?;
    let all = logs(&dir);
    let bytes: u64 = all[..all.len() - 1].iter().map(|(_, size)| size).sum();
    println!("{} MB in {} segments, {keys} keys", bytes / 1_000_000, all.len() - 1);
    println!("| broker | CPU s | MB/CPU-s | s | MB left | memory before, most |");
    println!("| --- | --- | --- | --- | --- | --- |");

    let mut left = None;
    for round in 0..rounds {
        let kinds = [Kind::Kafka, Kind::Kelda];
        for at in 0..kinds.len() as u64 {
            let kind = kinds[usize::try_from((round + at) % 2)?];
            copy(&kept, &dir)?;
            fs::write(broker.data().join("cleaner-offset-checkpoint"), "0\n0\n")?;
            broker.become_kind(kind);
            broker.start_again();
            let pid = broker.pid().context("it runs")?;
            settle(pid)?;
            fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
            let (before, cpu, begin) = (memory(pid, "VmRSS:")?, cpu_seconds(pid)?, Instant::now());
            set_topic_config(&mut broker.connect(), &topic, RATIO, "0");
            wait_for(LIMIT, || broker.cleaned_to(&topic)).context("it cleans")?;
            let (cpu, took) = (cpu_seconds(pid)? - cpu, begin.elapsed().as_secs_f64());
            let most = memory(pid, "VmHWM:")?;
            // Not again at the next start.
            set_topic_config(&mut broker.connect(), &topic, RATIO, "1");
            broker.stop();
            let digest = digest(&dir)?;
            println!(
                "| {kind:?} | {cpu:.1} | {:.0} | {took:.0} | {} | {before}, {most} MB |",
                bytes as f64 / 1e6 / cpu,
                digest.iter().map(|(_, size, _)| size).sum::<u64>() / 1_000_000,
            );
            let first = left.get_or_insert_with(|| digest.clone());
            ensure!(*first == digest, "not the same bytes: {first:?} and {digest:?}");
        }
    }
    println!("each time the same bytes were left");
    Ok(())
}

/// Writes keys at random until there is enough.
fn write(address: &str, topic: &str, keys: u64, is_enough: impl Fn() -> bool) -> Result<()> {
    let writer = |seed: u64| -> JoinHandle<Result<()>> {
        let (address, topic) = (address.to_owned(), topic.to_owned());
        std::thread::spawn(move || {
            let mut client = Client::connect(&address)?;
            let mut random = fastrand::Rng::with_seed(seed);
            // Some hundred batches between looks at the folder.
            for _ in 0..1000 {
                let record = |_| {
                    let dice = random.u64(..);
                    let value = format!("{dice:020}{}", "v".repeat(VALUE_BYTES - 20));
                    Record::keyed(&format!("key-{:08}", (dice >> 20) % keys), &value)
                };
                let batch = Batch::of((0..RECORDS).map(record).collect());
                let answer = client.try_produce(9, &topic, 0, 1, batch.bytes())?;
                ensure!(answer.error_code == 0, "{answer:?}");
            }
            Ok(())
        })
    };
    let mut seed = 0;
    while !is_enough() {
        let running: Vec<_> = (0..WRITERS).map(|at| writer(seed + at)).collect();
        seed += WRITERS;
        for thread in running {
            thread.join().map_err(|_| anyhow::anyhow!("a writer panicked"))??;
        }
    }
    Ok(())
}

/// Names and sizes of the segments.
fn logs(dir: &Path) -> Vec<(String, u64)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut logs: Vec<_> = entries
        .filter_map(|entry| {
            let (name, size) =
                (entry.file_name().into_string().ok()?, entry.metadata().ok()?.len());
            name.ends_with(".log").then_some((name, size))
        })
        .collect();
    logs.sort();
    logs
}

/// Makes `to` what `from` is. Complete segments are never written to again: a second name for them does.
fn copy(from: &Path, to: &Path) -> Result<()> {
    let _ = fs::remove_dir_all(to);
    fs::create_dir_all(to)?;
    let active = logs(from).pop().map(|(name, _)| name);
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name());
        let is_sealed = Path::new(&name).extension().is_some_and(|end| end == "log")
            && name.to_str() != active.as_deref();
        if is_sealed {
            fs::hard_link(&path, to.join(&name))?;
        } else {
            fs::copy(&path, to.join(&name))?;
        }
    }
    Ok(())
}

/// What stands in the segments.
fn digest(dir: &Path) -> Result<Vec<(String, u64, u32)>> {
    let logs = logs(dir).into_iter();
    logs.map(|(name, size)| {
        let crc = crc32c(&fs::read(dir.join(&name))?);
        Ok((name, size, crc))
    })
    .collect()
}

/// Waits until the work of the start is done.
fn settle(pid: u32) -> Result<()> {
    let mut before = (Instant::now(), cpu_seconds(pid)?);
    let is_quiet = wait_for(LIMIT, || {
        let (since, cpu) = before;
        if since.elapsed() < Duration::from_secs(2) {
            return None;
        }
        before = (Instant::now(), cpu_seconds(pid).ok()?);
        (before.1 - cpu < 0.1).then_some(())
    });
    is_quiet.context("the broker is busy with something else")
}

fn cpu_seconds(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(')').context("a name")?;
    let times = fields.split_whitespace().skip(11).take(2);
    Ok(times.filter_map(|field| field.parse::<f64>().ok()).sum::<f64>() / 100.0)
}

/// Megabytes.
fn memory(pid: u32, name: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(name)).context("a line")?;
    let kilobytes: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kilobytes * 1024 / 1_000_000)
}
