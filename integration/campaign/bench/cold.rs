//! Consumers that read a topic from the disk, alone and beside a producer.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use integration::harness::damage::files_in;
use integration::wire::Client;
use protocol_compat::batch::BatchIter;
use rustix::fs::{Advice, fadvise};

use super::bare;
use super::limits::pair;
use super::loads::Session;
use super::produce::PACED;

const TOPIC: &str = "cold";

/// Reads a partition from its start to its end. Returns the bytes of its batches.
pub(crate) fn consume(bootstrap: &str, partition: i32) -> Result<usize> {
    let (mut client, mut offset, mut bytes) = (Client::connect(bootstrap)?, 0, 0);
    loop {
        let fetched = client.fetch(TOPIC, partition, offset);
        let records = fetched.records.unwrap_or_default();
        let last = BatchIter::new(&records).map_while(Result::ok).last().context("no batch")?;
        bytes += last.position + last.bytes.len();
        offset = last.header.next_offset().0;
        if offset >= fetched.high_watermark {
            return Ok(bytes);
        }
    }
}

fn read_file(path: &PathBuf) -> Result<usize> {
    let (mut file, mut buffer, mut bytes) = (File::open(path)?, vec![0; 1 << 20], 0);
    while let count @ 1.. = file.read(&mut buffer)? {
        bytes += count;
    }
    Ok(bytes)
}

/// Sends a file to a loopback client that discards it. Adds the sender's CPU time to `cpu`.
fn send_file(path: &PathBuf, cpu: &Mutex<Duration>) -> Result<usize> {
    let (mut client, server) = pair()?;
    let reader = std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 20];
        while client.read(&mut buffer).is_ok_and(|count| count > 0) {}
    });
    let file = File::open(path)?;
    let bytes = usize::try_from(file.metadata()?.len())?;
    bare::send_file(&server, &file, bytes)?;
    *cpu.lock().map_err(|_| anyhow!("panicked"))? += bare::cpu();
    drop(server);
    reader.join().map_err(|_| anyhow!("panicked"))?;
    Ok(bytes)
}

/// Evicts the segments and runs one reader for each. Returns megabytes and seconds.
pub(crate) fn read_cold(
    segments: &[PathBuf],
    read: impl Fn(i32, &PathBuf) -> Result<usize> + Copy + Send,
) -> Result<(f64, f64)> {
    for segment in segments {
        fadvise(File::open(segment)?, 0, None, Advice::DontNeed)?;
    }
    let start = Instant::now();
    let bytes = std::thread::scope(|scope| {
        let spawn = |(partition, segment)| scope.spawn(move || read(partition, segment));
        let readers: Vec<_> = (0..).zip(segments).map(spawn).collect();
        let results = readers.into_iter().map(|it| it.join().map_err(|_| anyhow!("panicked"))?);
        results.sum::<Result<usize>>()
    })?;
    Ok((bytes as f64 / 1e6, start.elapsed().as_secs_f64()))
}

impl Session<'_> {
    pub(crate) fn cold(&mut self) -> Result<()> {
        self.preload(TOPIC, 2, "--preload-mb 1024")?;
        rustix::fs::sync();
        let directory = |partition| self.broker.data().join(format!("{TOPIC}-{partition}"));
        let mut segments: Vec<_> = (0..2).flat_map(|it| files_in(&directory(it))).collect();
        segments.retain(|path| path.extension().is_some_and(|it| it == "log"));
        let (bootstrap, pid) = (self.broker.bootstrap(), self.broker.pid()?);
        let pass = || read_cold(&segments, |partition, _| consume(&bootstrap, partition));

        // These passes are also the warm-up.
        let beside = std::thread::scope(|scope| {
            let producer = scope.spawn(|| self.window(&[pid], &PACED));
            while !producer.is_finished() {
                pass()?;
            }
            producer.join().map_err(|_| anyhow!("panicked"))?
        })?;
        self.note_from("cold.p99", &beside, "/latency_ms/p99")?;
        self.kelda(&["topic", "delete", PACED.name])?;

        let (mb, seconds) = read_cold(&segments, |_, segment| read_file(segment))?;
        self.note("cold.device-mb", mb / seconds);
        let cpu = Mutex::default();
        let (mb, _) = read_cold(&segments, |_, segment| send_file(segment, &cpu))?;
        self.note("cold.served-cpu", mb / cpu.into_inner()?.as_secs_f64());
        let before = self.broker.cpu_seconds()?;
        let (mb, seconds) = pass()?;
        let cpu = self.broker.cpu_seconds()? - before;
        self.note("cold.mb", mb / seconds);
        self.note("cold.cpu", mb / cpu);
        self.kelda(&["topic", "delete", TOPIC]).map(drop)
    }
}
