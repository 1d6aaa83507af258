//! The consumers of the loads, and the CPU time that the machine spends on anything but clients.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use integration::wire::Client;
use integration::wire::requests::fetch_request;
use integration::wire::router::success;
use protocol_compat::batch::BatchIter;

use super::Measures;

/// The CPU time of the client threads that have ended.
static CLIENT_THREADS: Mutex<Duration> = Mutex::new(Duration::ZERO);

/// Wraps the body of a thread whose CPU time is a client's.
pub(super) fn client<T>(run: impl FnOnce() -> T) -> impl FnOnce() -> T {
    move || {
        let result = run();
        *CLIENT_THREADS.lock().expect("no client panics") += crate::bench::bare::cpu();
        result
    }
}

/// The seconds that were idle, stolen or a client's, and the number of CPUs.
fn other_seconds() -> Result<(f64, f64)> {
    let sum = |line: &str, fields: &[usize]| {
        let all: Vec<f64> = line.split_whitespace().map(|it| it.parse().unwrap_or(0.0)).collect();
        fields.iter().map(|at| all[*at] / 100.0).sum::<f64>()
    };
    let machine = std::fs::read_to_string("/proc/stat")?;
    let own = std::fs::read_to_string("/proc/self/stat")?;
    let children = sum(own.rsplit(')').next().unwrap_or_default(), &[13, 14]);
    let threads = CLIENT_THREADS.lock().expect("no client panics").as_secs_f64();
    let cpus = machine.lines().filter(|line| line.starts_with("cpu")).count() - 1;
    Ok((sum(&machine, &[4, 5, 8]) + children + threads, cpus as f64))
}

/// Measures a run that returns megabytes and seconds. Its CPU time includes the writeback of what
/// it has left in the page cache.
pub(super) fn throughput(run: impl FnOnce() -> Result<(f64, f64)>) -> Result<Measures> {
    let (start, (before, cpus)) = (Instant::now(), other_seconds()?);
    let (megabytes, seconds) = run()?;
    rustix::fs::sync();
    let cpu = start.elapsed().as_secs_f64() * cpus - (other_seconds()?.0 - before);
    Ok(vec![("rate", megabytes / seconds), ("cpu", megabytes / cpu.max(0.01))])
}

/// A consumer of all partitions of a topic on one broker.
pub(super) struct Consumer {
    client: Client,
    topic: &'static str,
    offsets: Vec<i64>,
}

impl Consumer {
    pub(super) fn at_end(bootstrap: &str, topic: &'static str, partitions: i32) -> Result<Self> {
        let mut consumer = Self { client: Client::connect(bootstrap)?, topic, offsets: Vec::new() };
        consumer.offsets = consumer.ends(partitions)?;
        Ok(consumer)
    }

    pub(super) fn at_start(bootstrap: &str, topic: &'static str, partitions: i32) -> Result<Self> {
        let offsets = vec![0; partitions.try_into()?];
        Ok(Self { client: Client::connect(bootstrap)?, topic, offsets })
    }

    fn ends(&mut self, partitions: i32) -> Result<Vec<i64>> {
        (0..partitions).map(|index| self.client.try_offset(self.topic, index, -1)).collect()
    }

    pub(super) fn offsets(&self) -> &[i64] {
        &self.offsets
    }

    /// One long poll of all partitions, with the wait of a stock consumer.
    pub(super) fn poll(&mut self) -> Result<usize> {
        self.fetch_within(&vec![i64::MAX; self.offsets.len()], 500)
    }

    fn fetch(&mut self, limits: &[i64]) -> Result<usize> {
        self.fetch_within(limits, 20)
    }

    /// Fetches the partitions that are before their `limits`. Returns the bytes of whole batches.
    fn fetch_within(&mut self, limits: &[i64], wait_ms: i32) -> Result<usize> {
        let mut request = fetch_request(self.topic, 0, 0).with_max_wait_ms(wait_ms);
        let template = request.topics[0].partitions.remove(0);
        let wanted = (0..).zip(&self.offsets).zip(limits).filter(|((_, at), limit)| at < limit);
        request.topics[0].partitions.extend(
            wanted.map(|((index, at), _)| {
                template.clone().with_partition(index).with_fetch_offset(*at)
            }),
        );
        let mut bytes = 0;
        for part in
            self.client.try_call(12, &request)?.responses.into_iter().flat_map(|it| it.partitions)
        {
            success("Fetch", part.error_code)?;
            let records = part.records.unwrap_or_default();
            if let Some(last) = BatchIter::new(&records).map_while(Result::ok).last() {
                bytes += last.position + last.bytes.len();
                self.offsets[usize::try_from(part.partition_index)?] = last.header.next_offset().0;
            }
        }
        Ok(bytes)
    }

    /// Follows the log end, and once `is_done` reads all that is left.
    pub(super) fn follow(mut self, is_done: &AtomicBool) -> Result<()> {
        let unlimited = vec![i64::MAX; self.offsets.len()];
        while !is_done.load(Ordering::Relaxed) {
            self.fetch(&unlimited)?;
        }
        let ends = self.ends(self.offsets.len().try_into()?)?;
        while self.offsets != ends {
            self.fetch(&ends)?;
        }
        Ok(())
    }

    /// Falls behind until it reads what was written `lag` ago. Returns the megabytes per second of
    /// its requests from then on.
    pub(super) fn lag(mut self, lag: Duration, is_done: &AtomicBool) -> Result<f64> {
        let (start, mut ends) = (Instant::now(), VecDeque::new());
        let (mut bytes, mut waited) = (0, Duration::ZERO);
        while !is_done.load(Ordering::Relaxed) {
            ends.push_back((Instant::now(), self.ends(self.offsets.len().try_into()?)?));
            let delay = lag.min(start.elapsed() * 4 / 5);
            while ends.get(1).is_some_and(|(at, _)| at.elapsed() >= delay) {
                ends.pop_front();
            }
            let limits = &ends.front().context("no end offsets")?.1;
            while self.offsets.iter().zip(limits).any(|(at, limit)| at < limit) {
                let began = Instant::now();
                let fetched = self.fetch(limits)?;
                if delay == lag {
                    (bytes, waited) = (bytes + fetched, waited + began.elapsed());
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(bytes as f64 / 1e6 / waited.as_secs_f64())
    }
}
