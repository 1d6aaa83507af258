//! Two consumers that read the remote part of a topic from its start.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use integration::harness::s3::{BUCKET, S3Server, signed_headers};
use integration::wire::Client;
use integration::wire::requests::{fetch_request, list_offsets_request};
use integration::wire::router::success;
use protocol_compat::batch::{BatchIter, crc32c};
use rustix::fs::{Advice, fadvise};
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

use super::{DIRECTORY, MINIO, minio_settings, segments_in};
use crate::bench::broker::Kind;
use crate::bench::limits::pair;
use crate::bench::store::{BARE, Contest, Entrant, KAFKA, Measures};

const TOPIC: &str = "history";
const EARLIEST_LOCAL: i64 = -4;
const BUFFER_BYTES: usize = 1 << 20;
const SEGMENT_BYTES: u32 = 120 << 20;
/// The size of Kelda's GETs.
const PART_BYTES: usize = 4 << 20;
const PARALLEL_GETS: usize = 4;
const KAFKA_UNCACHED: &str = "kafka-uncached";

/// Without a cache, the plugin reads whole chunks for each Fetch, so they must be small.
const KAFKA_SETTINGS: [(&str, &str); 2] = [
    (
        KAFKA,
        "rsm.config.fetch.chunk.cache.class=io.aiven.kafka.tieredstorage.fetch.cache.MemoryChunkCache
rsm.config.fetch.chunk.cache.size=134217728
rsm.config.fetch.chunk.cache.prefetch.max.size=16777216",
    ),
    (KAFKA_UNCACHED, "rsm.config.chunk.size=262144"),
];

fn preload(contest: &Contest<'_>) -> Result<()> {
    for entrant in &contest.entrants {
        entrant.create(TOPIC, SEGMENT_BYTES)?;
        entrant.preload(TOPIC, 2, if contest.options.is_quick { 512 } else { 1024 })?;
    }
    contest.entrants.iter().try_for_each(|it| it.await_local_segments(TOPIC, 1))?;
    rustix::fs::sync();
    Ok(())
}

/// Runs readers that return their bytes. Returns megabytes, and megabytes per second.
pub(super) fn parallel(
    count: usize,
    read: impl Fn(usize) -> Result<usize> + Sync,
) -> Result<(f64, f64)> {
    let (start, read) = (Instant::now(), &read);
    let bytes = thread::scope(|scope| {
        let readers: Vec<_> = (0..count).map(|at| scope.spawn(move || read(at))).collect();
        let results = readers.into_iter().map(|it| it.join().map_err(|_| anyhow!("panicked"))?);
        results.sum::<Result<usize>>()
    })?;
    ensure!(bytes > 0, "nothing is remote");
    Ok((bytes as f64 / 1e6, bytes as f64 / 1e6 / start.elapsed().as_secs_f64()))
}

fn consume(bootstrap: &str, partition: i32) -> Result<usize> {
    let (mut client, mut offset, mut bytes) = (Client::connect(bootstrap)?, 0, 0);
    let local = client.try_call(9, &list_offsets_request(TOPIC, partition, EARLIEST_LOCAL))?;
    while offset < local.topics[0].partitions[0].offset {
        let request = fetch_request(TOPIC, partition, offset).with_max_wait_ms(500);
        // Like the baselines' clients, this one verifies no checksum.
        let topic = client.try_call(12, &request)?.responses.pop().context("no topic")?;
        success("Fetch", topic.partitions[0].error_code)?;
        let records = topic.partitions[0].records.clone().unwrap_or_default();
        if let Some(last) = BatchIter::new(&records).map_while(Result::ok).last() {
            bytes += last.position + last.bytes.len();
            offset = last.header.next_offset().0;
        }
    }
    Ok(bytes)
}

fn catch_up(entrant: &Entrant) -> Result<Measures> {
    let (broker, bootstrap) = (&entrant.brokers[0], entrant.bootstrap());
    let before = broker.cpu_seconds()?;
    let (megabytes, rate) = parallel(2, |at| consume(&bootstrap, at.try_into()?))?;
    Ok(vec![("rate", rate), ("cpu", megabytes / (broker.cpu_seconds()? - before))])
}

fn buffered<R: Read>(source: R) -> BufReader<R> {
    BufReader::with_capacity(BUFFER_BYTES, source)
}

/// Returns the number of bytes.
fn drain(mut from: impl BufRead, to: Sink<'_>) -> Result<usize> {
    let mut total = 0;
    while let bytes @ [_, ..] = from.fill_buf()? {
        let count = to(bytes).map(|()| bytes.len())?;
        from.consume(count);
        total += count;
    }
    Ok(total)
}

pub(super) type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// Checksums what `read` passes on, and sends it over loopback to a client that discards it.
fn relay(read: impl FnOnce(Sink<'_>) -> Result<usize>) -> Result<usize> {
    let (client, mut server) = pair()?;
    let client = thread::spawn(|| drain(buffered(client), &mut |_| Ok(())));
    read(&mut |bytes| {
        std::hint::black_box(crc32c(bytes));
        server.write_all(bytes)
    })?;
    drop(server);
    client.join().map_err(|_| anyhow!("panicked"))?
}

pub(super) fn directory(contest: &mut Contest<'_>) -> Result<()> {
    let options = contest.options;
    contest.enter(DIRECTORY, Kind::Fsync, 1, &contest.directory_settings(DIRECTORY)?)?;
    for (name, more) in KAFKA_SETTINGS.iter().filter(|_| options.brokers.contains(&Kind::Kafka)) {
        let settings = format!("{}\n{more}", contest.directory_settings(name)?);
        contest.enter(name, Kind::Kafka, 1, &settings)?;
    }
    preload(contest)?;
    let names = [DIRECTORY, KAFKA, KAFKA_UNCACHED, BARE];
    let objects = names.map(|name| segments_in(&contest.store_of(name)));
    for (load, is_cold) in [("cached", false), ("cold", true)] {
        contest.interleave(load, (&names, options.rounds), |entrant| {
            for object in objects.iter().flatten().filter(|_| is_cold) {
                fadvise(File::open(object)?, 0, None, Advice::DontNeed)?;
            }
            let read = |at, to: Sink<'_>| {
                let files = objects[0].iter().skip(at).step_by(2);
                files.map(|it| drain(buffered(File::open(it)?), to)).sum()
            };
            let bare = || Ok(vec![("rate", parallel(2, |at| relay(|to| read(at, to)))?.1)]);
            entrant.map_or_else(bare, catch_up)
        })?;
    }
    Ok(())
}

/// Reads an object over one connection, with a GET for each range. Returns its size.
pub(super) fn get(address: &str, key: &str, range_bytes: usize, to: Sink<'_>) -> Result<usize> {
    let (mut stream, path) = (buffered(TcpStream::connect(address)?), format!("/{BUCKET}/{key}"));
    let headers = signed_headers(address, "GET", &path, "");
    let headers = headers.map(|(name, value)| format!("{name}: {value}\r\n")).concat();
    let (mut position, mut size) = (0, usize::MAX);
    while position < size {
        let range = format!("Range: bytes={position}-{}", position + range_bytes - 1);
        let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n{range}\r\n{headers}\r\n");
        stream.get_mut().write_all(request.as_bytes())?;
        let lines = (&mut stream).lines().map_while(Result::ok);
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let total = head.iter().find_map(|it| it.strip_prefix("Content-Range:")?.split_once('/'));
        size = total.with_context(|| format!("{key}: {head:?}"))?.1.parse()?;
        position += drain((&mut stream).take(range_bytes.min(size - position) as u64), to)?;
    }
    Ok(size)
}

pub(super) fn minio(contest: &mut Contest<'_>) -> Result<()> {
    let server = S3Server::start();
    // A disk cache could serve the later rounds.
    let settings = format!("{}\nkelda.remote.cache.bytes=0", minio_settings(&server));
    contest.enter(MINIO, Kind::Fsync, 1, &settings)?;
    preload(contest)?;
    let query = format!("list-type=2&prefix=cluster%2F{TOPIC}");
    let listing = server.request("GET", &format!("/{BUCKET}"), &query).context("listing")?.body;
    let keys: Vec<_> = listing.split(['<', '>']).filter(|it| it.ends_with(".log")).collect();
    let address = server.address();
    let gets = |at, range_bytes, to: Sink<'_>| {
        let own = keys.iter().skip(at).step_by(PARALLEL_GETS);
        own.map(|key| get(&address, key, range_bytes, to)).sum()
    };
    let raw = |range_bytes| parallel(PARALLEL_GETS, |at| gets(at, range_bytes, &mut |_| Ok(())));
    let bare = || {
        Ok(vec![
            ("rate", raw(SEGMENT_BYTES as usize)?.1),
            ("ranged", raw(PART_BYTES)?.1),
            ("relayed", parallel(PARALLEL_GETS, |at| relay(|to| gets(at, PART_BYTES, to)))?.1),
        ])
    };
    let entrants = (&[MINIO, BARE][..], contest.options.rounds);
    contest.interleave("minio", entrants, |it| it.map_or_else(bare, catch_up))?;
    // Separate CPUs only explain the distance to the bare programs.
    if !contest.options.has_bare {
        return Ok(());
    }

    let all = sched_getaffinity(None)?;
    let cpus: Vec<_> = (0..CpuSet::MAX_CPU).filter(|cpu| all.is_set(*cpu)).collect();
    ensure!(cpus.len() > 1, "MinIO needs a CPU of its own");
    let (of_store, others) = cpus.split_at(cpus.len() / 2);
    pin(server.pid().context("MinIO has ended")?, of_store)?;
    pin(contest.entrants[0].brokers[0].pid()?, others)?;
    pin(std::process::id(), others)?;
    contest.interleave("apart", entrants, |it| it.map_or_else(bare, catch_up))?;
    pin(std::process::id(), &cpus)
}

/// Confines the threads of a process to these CPUs.
fn pin(process: u32, cpus: &[usize]) -> Result<()> {
    let mut set = CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    for task in std::fs::read_dir(format!("/proc/{process}/task"))? {
        let thread = Pid::from_raw(task?.file_name().to_string_lossy().parse()?);
        match sched_setaffinity(thread, &set) {
            Err(rustix::io::Errno::SRCH) => {}
            result => result?,
        }
    }
    Ok(())
}
