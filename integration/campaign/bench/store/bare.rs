//! Loopback servers that do only the IO and the checks that a load needs, without any protocol.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use protocol_compat::batch::crc32c;
use rustix::event::{PollFd, PollFlags, poll};
use storage::disk::plain::PlainFs;
use storage::disk::{
    Buffer, Completion, Done, Engine, EngineSetting, FileRef, FileSystem, Op, OpenMode, Ticket,
    open_engine,
};

use super::clients::client;
use crate::bench::device::BLOCK;
use crate::bench::limits::{pair, quantile_ms};

/// About 500 records of 100 bytes.
const BATCH_BYTES: usize = 55_000;
const PARTITIONS: usize = 6;
/// Room for a partition's share of the batches in flight.
const STAGED_BYTES: usize = 256 << 10;
const FILE_BYTES: u64 = 512 << 20;
const RESPONSE_BYTES: usize = 1 << 20;
/// The load has 64 MiB in each partition.
const CACHED_RESPONSES: u64 = 62;
const READS_AHEAD: u64 = 2;
const TLS_RECORD_BYTES: usize = 16 << 10;
const TAG_BYTES: usize = 16;
/// The interval between the requests of the paced load.
const PACE: Duration = Duration::from_millis(4);

pub(super) fn direct(path: &Path, mode: OpenMode) -> Result<FileRef> {
    PlainFs.open(path, mode)?.open_direct().context("the file system refuses O_DIRECT")
}

/// A file without a name, for direct writes.
pub(super) fn preallocated(dir: &Path, bytes: u64) -> Result<FileRef> {
    let file = direct(&dir.join("bare"), OpenMode::Truncate)?;
    std::fs::remove_file(dir.join("bare"))?;
    file.reserve(0, bytes).and_then(|()| file.set_len(bytes))?;
    Ok(file)
}

/// Waits until the engine has a completion, or the socket has bytes. Returns whether it has.
pub(super) fn wait(
    engine: &mut dyn Engine,
    socket: Option<&TcpStream>,
    done: &mut Vec<Completion>,
) -> Result<bool> {
    engine.flush();
    engine.reap(done);
    if !done.is_empty() {
        return Ok(false);
    }
    let mut watched =
        vec![PollFd::from_borrowed_fd(engine.readiness().context("no readiness")?, PollFlags::IN)];
    watched.extend(socket.map(|socket| PollFd::new(socket, PollFlags::IN)));
    while poll(&mut watched, None).is_err_and(|error| error == rustix::io::Errno::INTR) {}
    Ok(watched.get(1).is_some_and(|socket| !socket.revents().is_empty()))
}

/// Sends a batch for each byte of a response. Returns megabytes and seconds.
pub(super) fn keep_in_flight(
    mut socket: TcpStream,
    batch: &[u8],
    in_flight: usize,
    time: Duration,
) -> Result<(f64, f64)> {
    let (start, mut count) = (Instant::now(), 0);
    (0..in_flight).try_for_each(|_| socket.write_all(batch))?;
    while start.elapsed() < time {
        socket.read_exact(&mut [0]).and_then(|()| socket.write_all(batch))?;
        count += 1;
    }
    Ok(((count * batch.len()) as f64 / 1e6, start.elapsed().as_secs_f64()))
}

struct Partition {
    replicas: Vec<FileRef>,
    position: u64,
    /// The last partial block and the batches after it, and their size.
    staged: (Buffer, usize),
    /// How many batches were received, submitted, and made durable.
    counts: [usize; 3],
    writes: usize,
}

/// Makes batches durable in `replicas` preallocated files each, with one direct write of a file at a
/// time, and copies them to `readers` sockets. Returns megabytes and seconds.
pub(super) fn produce(
    dir: &Path,
    time: Duration,
    in_flight: usize,
    (replicas, readers): (usize, usize),
) -> Result<(f64, f64)> {
    let mut engine = open_engine(EngineSetting::Auto, dir)?.0;
    let create = |_| preallocated(dir, FILE_BYTES);
    let partition = |_| {
        let replicas = (0..replicas).map(create).collect::<Result<_>>()?;
        Ok(Partition {
            replicas,
            position: 0,
            staged: (Buffer::new(STAGED_BYTES), 0),
            counts: [0; 3],
            writes: 0,
        })
    };
    let mut partitions = (0..PARTITIONS).map(partition).collect::<Result<Vec<_>>>()?;
    let (producer, mut socket) = pair()?;
    thread::scope(|scope| {
        let mut sinks = Vec::new();
        for _ in 0..readers {
            let (mut reader, sink) = pair()?;
            let drain = move || {
                let mut buffer = vec![0; RESPONSE_BYTES];
                while reader.read(&mut buffer).is_ok_and(|count| count > 0) {}
            };
            // A follower's work is the cluster's, and a consumer's is not.
            drop(if replicas > 1 { scope.spawn(drain) } else { scope.spawn(client(drain)) });
            sinks.push(sink);
        }
        let batch = vec![0x5a; BATCH_BYTES];
        let sender = scope.spawn(client(move || keep_in_flight(producer, &batch, in_flight, time)));
        let (mut received, mut acknowledged, mut done) = (0, 0, Vec::new());
        loop {
            if wait(&mut *engine, Some(&socket), &mut done)? {
                let Partition { staged: (buffer, used), counts, .. } =
                    &mut partitions[received % PARTITIONS];
                let batch = &mut buffer.bytes()[*used..][..BATCH_BYTES];
                if socket.read_exact(batch).is_err() {
                    break;
                }
                *used += BATCH_BYTES;
                (0..replicas).for_each(|_| _ = std::hint::black_box(crc32c(batch)));
                sinks.iter_mut().try_for_each(|sink| sink.write_all(batch))?;
                (counts[0], received) = (counts[0] + 1, received + 1);
            }
            for Completion { ticket, result } in done.drain(..) {
                result?;
                let partition = &mut partitions[usize::try_from(ticket.0)? / replicas];
                partition.writes -= 1;
                partition.counts[2] = partition.counts[1 + usize::from(partition.writes > 0)];
            }
            while partitions[acknowledged % PARTITIONS].counts[2] > acknowledged / PARTITIONS {
                // The producer may have ended.
                let _ = socket.write_all(&[0]);
                acknowledged += 1;
            }
            for (at, partition) in partitions.iter_mut().enumerate() {
                if partition.writes == 0 && partition.counts[0] > partition.counts[1] {
                    partition.write(&mut *engine, at * replicas);
                }
            }
        }
        drop(sinks);
        sender.join().map_err(|_| anyhow!("the producer panicked"))?
    })
}

impl Partition {
    fn write(&mut self, engine: &mut dyn Engine, first_ticket: usize) {
        let next = (Buffer::new(STAGED_BYTES), self.staged.1 % BLOCK);
        let (mut buffer, used) = std::mem::replace(&mut self.staged, next);
        let partial = &buffer.bytes()[used / BLOCK * BLOCK..used];
        self.staged.0.bytes()[..partial.len()].copy_from_slice(partial);
        buffer.bytes()[used..used.next_multiple_of(BLOCK)].fill(0);
        let blocks = buffer.freeze(used.next_multiple_of(BLOCK));
        for (ticket, file) in (first_ticket as u64..).zip(&self.replicas) {
            let (file, chunks) = (file.clone(), vec![blocks.clone()]);
            engine.submit(Ticket(ticket), Op::Write { file, pos: self.position, chunks });
        }
        self.position += (used / BLOCK * BLOCK) as u64;
        (self.counts[1], self.writes) = (self.counts[0], self.replicas.len());
    }
}

/// Answers each request with the next megabyte of a file, read ahead past the page cache and
/// checksummed. Returns the number of bytes.
pub(super) fn fetch_cold(path: &Path) -> Result<usize> {
    let (file, mut engine) =
        (direct(path, OpenMode::ReadWrite)?, open_engine(EngineSetting::Auto, path)?.0);
    let (mut submitted, mut arrived) = (0, BTreeMap::new());
    let count = file.size()? / RESPONSE_BYTES as u64;
    serve(
        RESPONSE_BYTES,
        |_| Ok(()),
        |socket, number| {
            let mut done = Vec::new();
            while submitted < count.min(number + READS_AHEAD) {
                let (file, pos) = (file.clone(), submitted * RESPONSE_BYTES as u64);
                engine.submit(Ticket(submitted), Op::Read { file, pos, len: RESPONSE_BYTES });
                submitted += 1;
            }
            engine.flush();
            while number < count && !arrived.contains_key(&number) {
                wait(&mut *engine, None, &mut done)?;
                arrived.extend(done.drain(..).map(|it| (it.ticket.0, it.result)));
            }
            let Some(Done::Read(bytes)) = arrived.remove(&number).transpose()? else {
                return Ok(false);
            };
            std::hint::black_box(crc32c(&bytes));
            Ok(socket.write_all(&bytes).is_ok())
        },
    )
}

/// Answers each request for `time` with a megabyte of a cached file, encrypted in place in records
/// of TLS's size. Returns the number of bytes.
pub(super) fn fetch_encrypted(path: &Path, time: Duration) -> Result<usize> {
    const RECORD: usize = TLS_RECORD_BYTES + TAG_BYTES;
    let key =
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[1; 32]).map_err(|_| anyhow!("no key"))?);
    let nonce = || Nonce::assume_unique_for_key([0; 12]);
    let (file, start, mut step) =
        (PlainFs.open(path, OpenMode::Read)?, Instant::now(), vec![0; 8 * RECORD]);
    let records = RESPONSE_BYTES / TLS_RECORD_BYTES;
    let open = |response: &mut [u8]| {
        let opened = response
            .chunks_mut(RECORD)
            .all(|it| key.open_in_place(nonce(), Aad::empty(), it).is_ok());
        opened.then_some(()).context("a record does not decrypt")
    };
    serve(records * RECORD, open, |socket, number| {
        for at in (0..records * RECORD).step_by(step.len()) {
            file.read_at(&mut step, number % CACHED_RESPONSES * RESPONSE_BYTES as u64 + at as u64)?;
            for record in step.chunks_mut(RECORD) {
                let (text, tag) = record.split_at_mut(TLS_RECORD_BYTES);
                let sealed = key.seal_in_place_separate_tag(nonce(), Aad::empty(), text);
                tag.copy_from_slice(sealed.map_err(|_| anyhow!("no encryption"))?.as_ref());
            }
            socket.write_all(&step)?;
        }
        Ok(start.elapsed() < time)
    })
}

/// Calls `respond` for each request of a client that has one in flight, until it returns false.
fn serve(
    response_bytes: usize,
    check: impl Fn(&mut [u8]) -> Result<()> + Send,
    mut respond: impl FnMut(&mut TcpStream, u64) -> Result<bool>,
) -> Result<usize> {
    // The servers of both consumers take turns, as on the one core of a broker with two CPUs.
    static CORE: Mutex<()> = Mutex::new(());
    let (mut consumer, mut socket) = pair()?;
    thread::scope(|scope| {
        let reader = scope.spawn(client(move || {
            let mut bytes = 0;
            while consumer.write_all(&[0]).is_ok() {
                // The brokers' consumer allocates each response, too.
                let mut response = vec![0; response_bytes];
                if consumer.read_exact(&mut response).is_err() {
                    break;
                }
                check(&mut response)?;
                bytes += RESPONSE_BYTES;
            }
            Ok(bytes)
        }));
        let mut number = 0;
        while socket.read_exact(&mut [0]).is_ok() {
            let _core = CORE.lock().map_err(|_| anyhow!("a server panicked"))?;
            if !respond(&mut socket, number)? {
                break;
            }
            number += 1;
        }
        drop(socket);
        reader.join().map_err(|_| anyhow!("the consumer panicked"))?
    })
}

/// The p99 in milliseconds of a durable write of three blocks, 250 times a second.
pub(super) fn write_p99(dir: &Path, time: Duration) -> Result<f64> {
    let file = PlainFs.open_synchronous(&dir.join("bare"))?;
    let mut buffer = Buffer::new(3 * BLOCK);
    buffer.bytes().fill(0x5a);
    let blocks = [buffer.freeze(3 * BLOCK)];
    file.write_all_at(&blocks, 0)?;
    // As in `kelda bench paced`, a latency counts from when its request was due, so a stall delays
    // every request that falls into it. One write serves all requests that wait.
    let start = Instant::now();
    let schedule = (1..).map(|count| PACE * count).take_while(|it| *it <= time);
    let (mut schedule, mut latencies) = (schedule.map(|it| start + it).peekable(), Vec::new());
    while let Some(next) = schedule.peek() {
        thread::sleep(next.saturating_duration_since(Instant::now()));
        let began = Instant::now();
        file.write_all_at(&blocks, 0)?;
        let ended = Instant::now();
        let served = std::iter::from_fn(|| schedule.next_if(|due| *due <= began));
        latencies.extend(served.map(|due| ended - due));
    }
    Ok(quantile_ms(latencies, 990))
}
