//! Bare programs for the loads of [`super::small`]. They do the IO that Kelda's formats need.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use protocol_compat::batch::crc32c;
use storage::disk::plain::PlainFs;
use storage::disk::{
    Buffer, Completion, EngineSetting, FileRef, FileSystem, Op, OpenMode, Ticket, open_engine,
};

use super::bare::{BLOCK, keep_in_flight, wait};
use super::clients::client;
use crate::bench::device;
use crate::bench::limits::{pair, quantile_ms};

/// About 150 records of 100 bytes.
const BATCH_BYTES: usize = 16_500;
const IN_FLIGHT: usize = 10;
const PARTITIONS: usize = 6;
const FRAME_BYTES: usize = 256 << 10;
const JOURNAL_BYTES: u64 = 24 << 20;
/// A partition's batches go to the page cache in pieces of this size, and each piece is synced.
const PIECE_BYTES: usize = 512 << 10;
const SYNC_INTERVAL: Duration = Duration::from_millis(20);
const FRAME: Ticket = Ticket(u64::MAX);

/// A server that journals batches, and appends them to their partitions' files in the background.
pub(super) struct Journaled {
    dir: PathBuf,
    journal: FileRef,
    partitions: Vec<Partition>,
}

struct Partition {
    file: FileRef,
    position: u64,
    buffer: Vec<u8>,
}

impl Journaled {
    pub(super) fn create(dir: &Path) -> Result<Self> {
        let (path, journal) = (dir.join("bare"), device::written_file(dir, JOURNAL_BYTES)?);
        let partition = |_| {
            let file = PlainFs.open(&path, OpenMode::Truncate)?;
            fs::remove_file(&path).map(|()| Partition { file, position: 0, buffer: Vec::new() })
        };
        let partitions = (0..PARTITIONS).map(partition).collect::<io::Result<_>>()?;
        Ok(Self { dir: dir.to_owned(), journal, partitions })
    }

    /// Returns megabytes and seconds.
    pub(super) fn serve(&mut self, time: Duration) -> Result<(f64, f64)> {
        let mut engine = open_engine(EngineSetting::Auto, &self.dir)?.0;
        let (producer, mut socket) = pair()?;
        let sender =
            thread::spawn(client(move || keep_in_flight(producer, BATCH_BYTES, IN_FLIGHT, time)));
        let (mut frame, mut position, mut done) = (Buffer::new(FRAME_BYTES), 0, Vec::new());
        let (mut received, mut queued, mut writing) = (0, 0, 0);
        loop {
            if wait(&mut *engine, Some(&socket), &mut done)? {
                let batch = &mut frame.bytes()[queued * BATCH_BYTES..][..BATCH_BYTES];
                if socket.read_exact(batch).is_err() {
                    break;
                }
                std::hint::black_box(crc32c(batch));
                if let Some(sync) = self.partitions[received % PARTITIONS].append(batch)? {
                    engine.submit(Ticket(received as u64), sync);
                }
                (received, queued) = (received + 1, queued + 1);
            }
            for Completion { ticket, result } in done.drain(..) {
                result?;
                if ticket == FRAME {
                    // The producer may have ended.
                    let _ = socket.write_all(&[0; IN_FLIGHT][..std::mem::take(&mut writing)]);
                }
            }
            if writing == 0 && queued > 0 {
                let size = (queued * BATCH_BYTES).next_multiple_of(BLOCK);
                let full = std::mem::replace(&mut frame, Buffer::new(FRAME_BYTES));
                let (file, chunks) = (self.journal.clone(), vec![full.freeze(size)]);
                engine.submit(FRAME, Op::Write { file, pos: position, chunks });
                position = (position + size as u64) % (JOURNAL_BYTES - FRAME_BYTES as u64);
                writing = std::mem::take(&mut queued);
            }
        }
        sender.join().map_err(|_| anyhow!("the producer panicked"))?
    }
}

impl Partition {
    /// Returns the sync of the piece that this batch completes.
    fn append(&mut self, batch: &[u8]) -> Result<Option<Op>> {
        self.buffer.extend_from_slice(batch);
        if self.buffer.len() < PIECE_BYTES {
            return Ok(None);
        }
        let mut rest = Vec::with_capacity(PIECE_BYTES + BATCH_BYTES);
        rest.extend(self.buffer.drain(PIECE_BYTES..));
        self.file
            .write_all_at(&[std::mem::replace(&mut self.buffer, rest).into()], self.position)?;
        self.position += PIECE_BYTES as u64;
        Ok(Some(Op::SyncData { file: self.file.clone() }))
    }
}

/// The median latency of a server that makes one block durable for each request. Unless it
/// `blocks` in the write, it uses the disk engine, so that a hung disk does not stop its thread.
pub(super) fn round_trip_ms(dir: &Path, blocks: bool) -> Result<f64> {
    let (file, mut buffer) = (device::written_file(dir, JOURNAL_BYTES)?, Buffer::new(BLOCK));
    buffer.bytes().fill(0x5a);
    let (chunks, mut done) = (vec![buffer.freeze(BLOCK)], Vec::new());
    let mut engine = open_engine(EngineSetting::Auto, dir)?.0;
    let mut positions = (0..JOURNAL_BYTES).step_by(BLOCK).cycle();
    let times = device::serve(|| {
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

    /// Writes for `time`, and leaves as much in the page cache as the journal's backlog does.
    /// Returns the thread that syncs those files during the same time again, at the journal's pace.
    pub(super) fn burst(&self, time: Duration) -> Result<thread::JoinHandle<io::Result<()>>> {
        let (start, bytes) = (Instant::now(), vec![0x5a; 128 << 10]);
        let write = |dir: &Path| overwrite(&dir.join("log"), &bytes);
        while start.elapsed() < time {
            self.durably(write)?;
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
