//! Bare programs for the loads of [`super::small`]. They do the IO that Kelda's formats need.

use std::fs::{self, File};
use std::hint::black_box;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, crc32c};
use protocol_compat::compression::{Codec, Unpacker};
use storage::disk::plain::PlainFs;
use storage::disk::{
    Buffer, Completion, EngineSetting, FileRef, FileSystem, Op, OpenMode, Ticket, open_engine,
};

use super::bare::{keep_in_flight, preallocated, wait};
use super::clients::client;
use crate::bench::device::{self, BLOCK};
use crate::bench::limits::{pair, quantile_ms};

const IN_FLIGHT: usize = 10;
pub(super) const JOURNAL_BYTES: u64 = 24 << 20;
/// A partition that has the memory for it writes this many bytes directly.
const DIRECT_BYTES: usize = 256 << 10;
const DIRECT_FILE_BYTES: u64 = 256 << 20;
/// The write buffers of all partitions together.
const BUFFER_BYTES: usize = 64 << 20;
const SYNC_INTERVAL: Duration = Duration::from_micros(500);
const FRAME: Ticket = Ticket(u64::MAX);

/// The requests of a load.
pub(super) struct Requests {
    /// A batch that a broker has stored under that load.
    pub(super) batch: Vec<u8>,
    pub(super) codec: Codec,
    pub(super) batches_per_request: usize,
    pub(super) partitions: usize,
}

/// A server that journals batches, and appends them to their partitions' files in the background.
pub(super) struct Journaled<'a> {
    dir: &'a Path,
    requests: &'a Requests,
    journal: FileRef,
    partitions: Vec<Partition>,
}

struct Partition {
    file: FileRef,
    position: u64,
    buffer: Pending,
}

enum Pending {
    /// The memory, and how much of it is used.
    Direct(Buffer, usize),
    PageCache(Vec<u8>),
}

impl<'a> Journaled<'a> {
    pub(super) fn create(dir: &'a Path, requests: &'a Requests) -> Result<Self> {
        let (path, journal) = (dir.join("bare"), device::written_file(dir, JOURNAL_BYTES)?);
        let partition = |_| {
            let (file, buffer) = if requests.partitions * DIRECT_BYTES <= BUFFER_BYTES {
                let buffer = Pending::Direct(Buffer::new(DIRECT_BYTES), 0);
                (preallocated(dir, DIRECT_FILE_BYTES)?, buffer)
            } else {
                let file = PlainFs.open(&path, OpenMode::Truncate)?;
                fs::remove_file(&path)?;
                (file, Pending::PageCache(Vec::new()))
            };
            Ok(Partition { file, position: 0, buffer })
        };
        let partitions = (0..requests.partitions).map(partition).collect::<Result<_>>()?;
        Ok(Self { dir, requests, journal, partitions })
    }

    /// Returns megabytes and seconds.
    pub(super) fn serve(&mut self, time: Duration) -> Result<(f64, f64)> {
        let Requests { batch, codec, batches_per_request, partitions } = self.requests;
        let request = batch.repeat(*batches_per_request);
        let request_bytes = request.len();
        let frame_bytes = (IN_FLIGHT * request_bytes).next_power_of_two();
        let piece_bytes = BUFFER_BYTES / partitions.next_power_of_two();
        let mut engine = open_engine(EngineSetting::Auto, self.dir)?.0;
        let (producer, mut socket) = pair()?;
        let sender =
            thread::spawn(client(move || keep_in_flight(producer, &request, IN_FLIGHT, time)));
        let (mut frame, mut position, mut done) = (Buffer::new(frame_bytes), 0, Vec::new());
        let (mut received, mut queued, mut writing) = (0, 0, 0);
        let mut unpacker = Unpacker::default();
        loop {
            if wait(&mut *engine, Some(&socket), &mut done)? {
                let request = &mut frame.bytes()[queued * request_bytes..][..request_bytes];
                if socket.read_exact(request).is_err() {
                    break;
                }
                for batch in request.chunks(batch.len()) {
                    black_box(crc32c(batch));
                    black_box(unpacker.unpack(
                        *codec,
                        &batch[BATCH_OVERHEAD_BYTES..],
                        BUFFER_BYTES,
                    )?);
                    let partition = &mut self.partitions[received % partitions];
                    if let Some(write) = partition.append(batch, piece_bytes)? {
                        engine.submit(Ticket(received as u64), write);
                    }
                    received += 1;
                }
                queued += 1;
            }
            for Completion { ticket, result } in done.drain(..) {
                result?;
                if ticket == FRAME {
                    // The producer may have ended.
                    let _ = socket.write_all(&[0; IN_FLIGHT][..std::mem::take(&mut writing)]);
                }
            }
            if writing == 0 && queued > 0 {
                let size = (queued * request_bytes).next_multiple_of(BLOCK);
                let full = std::mem::replace(&mut frame, Buffer::new(frame_bytes));
                let (file, chunks) = (self.journal.clone(), vec![full.freeze(size)]);
                engine.submit(FRAME, Op::Write { file, pos: position, chunks });
                position = (position + size as u64) % (JOURNAL_BYTES - frame_bytes as u64);
                writing = std::mem::take(&mut queued);
            }
        }
        self.partitions.iter_mut().try_for_each(|it| it.write(usize::MAX))?;
        sender.join().map_err(|_| anyhow!("the producer panicked"))?
    }
}

impl Partition {
    /// Returns the direct write that this batch completes.
    fn append(&mut self, batch: &[u8], piece_bytes: usize) -> Result<Option<Op>> {
        let (buffer, used) = match &mut self.buffer {
            Pending::Direct(buffer, used) => (buffer, used),
            Pending::PageCache(buffer) => {
                buffer.extend_from_slice(batch);
                if buffer.len() >= piece_bytes {
                    self.write(piece_bytes)?;
                }
                return Ok(None);
            }
        };
        let (first, rest) = batch.split_at(batch.len().min(DIRECT_BYTES - *used));
        buffer.bytes()[*used..][..first.len()].copy_from_slice(first);
        *used += first.len();
        if *used < DIRECT_BYTES {
            return Ok(None);
        }
        let chunks = vec![std::mem::replace(buffer, Buffer::new(DIRECT_BYTES)).freeze(*used)];
        buffer.bytes()[..rest.len()].copy_from_slice(rest);
        *used = rest.len();
        let pos = self.position;
        self.position += DIRECT_BYTES as u64;
        Ok(Some(Op::Write { file: self.file.clone(), pos, chunks }))
    }

    /// Moves at most the first `bytes` of a buffer for the page cache there.
    fn write(&mut self, bytes: usize) -> io::Result<()> {
        let Pending::PageCache(buffer) = &mut self.buffer else { return Ok(()) };
        let (bytes, mut rest) = (bytes.min(buffer.len()), Vec::with_capacity(buffer.capacity()));
        rest.extend(buffer.drain(bytes..));
        self.file.write_all_at(&[std::mem::replace(buffer, rest).into()], self.position)?;
        self.position += bytes as u64;
        Ok(())
    }
}

/// The median latency of a server that makes one block durable for each request. Unless it
/// `blocks` in the write, it uses the disk engine, so that a hung disk does not stop its thread.
pub(super) fn round_trip_ms(
    (dir, file): (&Path, &FileRef),
    time: Duration,
    blocks: bool,
) -> Result<f64> {
    let mut buffer = Buffer::new(BLOCK);
    buffer.bytes().fill(0x5a);
    let (chunks, mut done) = (vec![buffer.freeze(BLOCK)], Vec::new());
    let mut engine = open_engine(EngineSetting::Auto, dir)?.0;
    let mut positions = (0..JOURNAL_BYTES).step_by(BLOCK).cycle();
    let times = device::serve(time, || {
        let pos = positions.next().unwrap_or(0);
        if blocks {
            return file.write_all_at(&chunks, pos);
        }
        engine.submit(FRAME, Op::Write { file: file.clone(), pos, chunks: chunks.clone() });
        while done.is_empty() {
            wait(&mut *engine, None, &mut done).map_err(io::Error::other)?;
        }
        done.drain(..).try_for_each(|it| it.result.map(drop))
    })?;
    Ok(quantile_ms(times, 500))
}

/// Directories with the files of a new partition. They are removed on drop.
pub(super) struct Directories {
    root: PathBuf,
    count: u32,
}

impl Directories {
    pub(super) fn create(dir: &Path, count: u32) -> Result<Self> {
        let all = Self { root: dir.join("partitions"), count };
        fs::create_dir(&all.root)?;
        all.durably(|dir| {
            fs::create_dir(dir)?;
            ["log", "index", "timeindex"].iter().try_for_each(|it| fs::write(dir.join(it), []))
        })?;
        Ok(all)
    }

    /// Runs `step` in each directory, on a thread for each CPU, and syncs the file system once.
    fn durably(&self, step: impl Fn(&Path) -> io::Result<()> + Sync) -> Result<()> {
        let threads = thread::available_parallelism()?.get();
        let run = |first| {
            let mut numbers = (0..self.count).skip(first).step_by(threads);
            numbers.try_for_each(|number| step(&self.root.join(number.to_string())))
        };
        thread::scope(|scope| {
            let all = Vec::from_iter((0..threads).map(|first| scope.spawn(move || run(first))));
            all.into_iter().try_for_each(|it| {
                anyhow::Ok(it.join().map_err(|_| anyhow!("a writer panicked"))??)
            })
        })?;
        Ok(rustix::fs::syncfs(File::open(&self.root)?)?)
    }

    /// Replaces each of `names` atomically. Also writes a few bytes to each of `direct` before that.
    fn replace(&self, direct: &[&str], names: &[&str]) -> Result<()> {
        let temporary = |dir: &Path, name| dir.join(format!("{name}.tmp"));
        self.durably(|dir| {
            direct.iter().try_for_each(|name| overwrite(&dir.join(name), &[1; 64]))?;
            names.iter().try_for_each(|name| fs::write(temporary(dir, name), [1; 64]))
        })?;
        self.durably(|dir| {
            names.iter().try_for_each(|it| fs::rename(temporary(dir, it), dir.join(it)))
        })
    }

    /// The files that precede a partition's first record. The journal makes the records durable.
    pub(super) fn first_write(&self) -> Result<()> {
        self.replace(&[], &["partition.metadata", "leader-epoch-checkpoint", "manifest"])
    }

    pub(super) fn close(&self) -> Result<()> {
        self.replace(&["log", "timeindex"], &["snapshot", "manifest"])
    }

    /// Appends for `time` at about Kelda's rate, and leaves as many dirty pages as the journal's
    /// backlog does. Returns the thread that syncs those files, at about the journal's pace.
    pub(super) fn burst(&self, time: Duration) -> Result<thread::JoinHandle<io::Result<()>>> {
        let (start, bytes) = (Instant::now(), vec![0x5a; 128 << 10]);
        let write =
            |dir: &Path| File::options().append(true).open(dir.join("log"))?.write_all(&bytes);
        for second in (1..=time.as_secs()).map(Duration::from_secs) {
            self.durably(write)?;
            thread::sleep(second.saturating_sub(start.elapsed()));
        }
        let dirs = Vec::from_iter((0..self.count).map(|it| self.root.join(it.to_string())));
        dirs.iter().try_for_each(|dir| write(dir))?;
        let end = Instant::now() + time;
        Ok(thread::spawn(move || {
            dirs.iter().take_while(|_| Instant::now() < end).try_for_each(|dir| {
                thread::sleep(SYNC_INTERVAL);
                File::open(dir.join("log"))?.sync_data()
            })
        }))
    }
}

fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    File::options().write(true).open(path)?.write_all_at(bytes, 0)
}

impl Drop for Directories {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}
