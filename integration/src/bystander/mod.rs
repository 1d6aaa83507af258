//! A well-behaved client beside one party that is slow, stalled, huge, numerous, gone or not logged
//! in. `docs/bench/bystander.md` has the method and the targets.
//!
//! ```text
//!   rig.rs        the brokers of one cell, their container and their slow link
//!   clients.rs    producers, consumers and followers
//!   http.rs       registry clients, console users and scrapers
//!   jobs.rs       background jobs
//!   mirror.rs     a mirror and its source
//! ```

mod clients;
mod http;
mod jobs;
mod mirror;
mod rig;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use self::rig::Rig;
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::requests::fetch_request;
use crate::wire::{Client, await_leaders};

/// Parties connect from this address, and the bystander from 127.0.0.1.
const PARTY: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));
const BYSTANDER_TOPIC: &str = "bystander";
/// Large enough to need admission.
const RECORD_BYTES: usize = 100_000;

/// Which broker runs, and with how much memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Setup {
    /// Kelda on default settings.
    Default,
    /// Kelda on default settings in a memory cgroup of 256 MiB. Needs root.
    Container,
    /// Kelda with a budget of 100 MiB, which needs no privileges.
    SmallBudget,
    /// Apache Kafka.
    Kafka,
}

/// What a cell needs besides one broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Needs {
    Nothing,
    /// Three nodes, and a link to node 3 that carries this many bytes a second.
    Follower(usize),
    /// Settings that Apache Kafka does not have.
    Kelda(&'static [(&'static str, &'static str)]),
}

/// One party with one behaviour.
#[derive(Clone, Copy, Debug)]
pub struct Cell {
    name: &'static str,
    needs: Needs,
    /// The party works as fast as it can, so the bystander's fair throughput is half of its own.
    is_busy: bool,
    threads: usize,
    prepare: fn(&Rig) -> Result<()>,
    /// Fails if the party is merely slow and was not served.
    act: fn(&Party<'_>) -> Result<()>,
}

/// A cell with the defaults of all fields but its name and its behaviour.
const fn cell(name: &'static str, threads: usize, act: fn(&Party<'_>) -> Result<()>) -> Cell {
    Cell { name, needs: Needs::Nothing, is_busy: false, threads, prepare: |_| Ok(()), act }
}

/// One thread of a party.
struct Party<'a> {
    rig: &'a Rig,
    number: usize,
    is_over: &'a AtomicBool,
}

impl Party<'_> {
    fn connect(&self, address: &str) -> Result<Client> {
        Client::connect_from(PARTY, address)?.with_patience(Duration::from_secs(180))
    }

    /// Repeats a step until the bystander's window ends. The broker may reject each of them.
    fn repeat<T>(&self, pause: Duration, mut step: impl FnMut() -> Result<T>) -> Result<()> {
        while !self.is_over.load(Relaxed) {
            let kept = step();
            thread::sleep(pause);
            drop(kept);
        }
        Ok(())
    }

    /// Keeps connections until the window ends.
    fn keep<T>(&self, _connections: T) -> Result<()> {
        self.repeat(Duration::from_millis(100), || Ok(()))
    }
}

/// What happened in a cell.
#[derive(Debug)]
pub struct Outcome {
    /// The bystander's throughput, as a fraction of its fair throughput, or its first error.
    pub bystander: Result<f64>,
    /// The party's threads that were merely slow, and were not served.
    pub failures: Vec<String>,
    /// The growth of the broker's anonymous memory, as a fraction of the budget.
    pub memory: f64,
}

/// Every cell of the matrix.
#[must_use]
pub fn cells() -> Vec<Cell> {
    [clients::CELLS, http::CELLS, jobs::CELLS, mirror::CELLS].concat()
}

impl Cell {
    /// `PARTY/BEHAVIOUR`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Whether Apache Kafka has the party.
    #[must_use]
    pub fn applies_to_kafka(&self) -> bool {
        !matches!(self.needs, Needs::Kelda(_))
    }

    /// Measures the bystander alone, and then for `window` beside the party.
    ///
    /// # Errors
    /// The set-up failed, or the bystander was not served even alone.
    pub fn run(&self, setup: Setup, window: Duration) -> Result<Outcome> {
        let rig = Rig::start(setup, self.needs)?;
        let mut bystander = Bystander::new(&rig)?;
        let idle_bytes = rig.anonymous_bytes();
        (self.prepare)(&rig)?;
        bystander.rate(window / 4)?;
        let fair = bystander.rate(window / 4)? / if self.is_busy { 2.0 } else { 1.0 };
        let is_over = &AtomicBool::new(false);
        thread::scope(|scope| {
            let (rig, act) = (&rig, self.act);
            let spawn = |number| scope.spawn(move || act(&Party { rig, number, is_over }));
            let threads: Vec<_> = (0..self.threads).map(spawn).collect();
            let watcher = scope.spawn(move || {
                let rate = bystander.rate(window);
                is_over.store(true, Relaxed);
                rate
            });
            let mut peak_bytes = idle_bytes;
            while !watcher.is_finished() || threads.iter().any(|it| !it.is_finished()) {
                peak_bytes = peak_bytes.max(rig.anonymous_bytes());
                is_over.fetch_or(watcher.is_finished(), Relaxed);
                thread::sleep(Duration::from_millis(20));
            }
            let panicked = |_| anyhow!("a thread panicked");
            let results = threads.into_iter().map(|it| it.join().map_err(panicked)?);
            let failures = results.filter_map(Result::err).map(|it| format!("{it:#}")).collect();
            let rate = watcher.join().map_err(panicked)?;
            let is_alive = rig.anonymous_bytes() > 0.0;
            Ok(Outcome {
                bystander: if is_alive {
                    rate.map(|it| it / fair)
                } else {
                    Err(anyhow!("the broker has ended"))
                },
                failures,
                memory: (peak_bytes - idle_bytes) / rig.budget_bytes(),
            })
        })
    }
}

fn batch_of(value_bytes: usize) -> Vec<u8> {
    Batch::of(vec![Record::value(&"v".repeat(value_bytes)).at(now_ms())]).bytes()
}

/// Writes a record with `acks=all` and reads it back. Every tenth time, it also calls each HTTP
/// listener.
struct Bystander<'a> {
    rig: &'a Rig,
    client: Client,
    batch: Vec<u8>,
}

impl<'a> Bystander<'a> {
    fn new(rig: &'a Rig) -> Result<Self> {
        let mut client = Client::connect(&rig.address)?;
        await_leaders(&mut client, BYSTANDER_TOPIC, 1);
        http::await_registry(rig)?;
        Ok(Self { rig, client, batch: batch_of(RECORD_BYTES) })
    }

    /// Round trips per second.
    fn rate(&mut self, window: Duration) -> Result<f64> {
        let (began, mut trips) = (Instant::now(), 0_u32);
        while began.elapsed() < window {
            let written = self.client.try_produce(9, BYSTANDER_TOPIC, 0, -1, self.batch.clone())?;
            ensure!(written.error_code == 0, "Produce failed with {}", written.error_code);
            let read = self
                .client
                .try_call(12, &fetch_request(BYSTANDER_TOPIC, 0, written.base_offset))?;
            let records = read.responses[0].partitions[0].records.as_ref();
            ensure!(records.is_some_and(|it| it.len() >= RECORD_BYTES), "Fetch returned no record");
            if trips % 10 == 0 {
                http::call_each(self.rig)?;
            }
            trips += 1;
        }
        Ok(f64::from(trips) / began.elapsed().as_secs_f64())
    }
}
