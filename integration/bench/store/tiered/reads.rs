//! Two consumers that read the remote part of a topic from its start.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use integration::harness::s3::{BUCKET, S3Server, signed_headers};
use integration::wire::Client;
use integration::wire::requests::{fetch_request, list_offsets_request};
use protocol_compat::batch::BatchIter;
use rustix::fs::{Advice, fadvise};

use super::{DIRECTORY, MINIO, minio_settings, segments_in};
use crate::broker::Kind;
use crate::limits::pair;
use crate::store::{BARE, Contest, Entrant, KAFKA, Measures};

const TOPIC: &str = "history";
const EARLIEST_LOCAL: i64 = -4;
const BUFFER_BYTES: usize = 1 << 20;
const PARALLEL_GETS: usize = 4;
pub(super) const KAFKA_UNCACHED: &str = "kafka-uncached";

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
        entrant.create(TOPIC, 120 << 20)?;
        entrant.preload(TOPIC, 2, if contest.options.is_quick { 512 } else { 1024 })?;
    }
    contest.entrants.iter().try_for_each(|it| it.await_local_segments(TOPIC, 1))?;
    rustix::fs::sync();
    Ok(())
}

/// Runs readers that return their bytes. Returns megabytes, and megabytes per second.
fn parallel(count: usize, read: impl Fn(usize) -> Result<usize> + Sync) -> Result<(f64, f64)> {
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
        let records = client.try_fetch(12, &request)?.records.unwrap_or_default();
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

/// Returns the number of bytes.
fn copy(mut from: impl Read, mut to: impl Write) -> Result<usize> {
    let (mut buffer, mut bytes) = (vec![0; BUFFER_BYTES], 0);
    while let count @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..count])?;
        bytes += count;
    }
    Ok(bytes)
}

/// Sends the sources over loopback to a client that discards them.
fn relay(sources: impl Iterator<Item = Result<impl Read>>) -> Result<usize> {
    let (client, server) = pair()?;
    let client = thread::spawn(|| copy(client, std::io::sink()));
    for source in sources {
        copy(source?, &server)?;
    }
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
            let files = |at| objects[0].iter().skip(at).step_by(2).map(|it| Ok(File::open(it)?));
            let bare = || Ok(vec![("rate", parallel(2, |at| relay(files(at)))?.1)]);
            entrant.map_or_else(bare, catch_up)
        })?;
    }
    Ok(())
}

/// The response to a GET of a whole object, after its status.
fn get(address: &str, key: &str) -> Result<TcpStream> {
    let (mut stream, path) = (TcpStream::connect(address)?, format!("/{BUCKET}/{key}"));
    let headers = signed_headers(address, "GET", &path, "");
    let headers = headers.map(|(name, value)| format!("{name}: {value}\r\n")).concat();
    let head = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
    stream.write_all(format!("{head}{headers}\r\n").as_bytes())?;
    let mut status = [0; 12];
    stream.read_exact(&mut status)?;
    ensure!(status.ends_with(b"200"), "{key}: {}", status.escape_ascii());
    Ok(stream)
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
    let gets = |at| keys.iter().skip(at).step_by(PARALLEL_GETS).map(|key| get(&address, key));
    let bare = || {
        let discard = |at| gets(at).map(|body| copy(body?, std::io::sink())).sum();
        Ok(vec![
            ("rate", parallel(PARALLEL_GETS, discard)?.1),
            ("relayed", parallel(PARALLEL_GETS, |at| relay(gets(at)))?.1),
        ])
    };
    let rounds = contest.options.rounds;
    contest.interleave("minio", (&[MINIO, BARE], rounds), |it| it.map_or_else(bare, catch_up))
}
