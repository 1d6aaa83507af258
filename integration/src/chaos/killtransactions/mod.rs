//! Transactions while the broker is killed and paused and their producers die, sleep and come back; what became of them is checked.
//!
//! Each history has a broker of its own, a few transactional ids with a group each, and readers of committed records. In a
//! transaction a producer writes to some partitions, reads some, and commits how far its group has read; another writes between
//! them without transactions. Some transactions are aborted, some producers are thrown away, also with their commit on its way;
//! some sleep until another has begun under their id, or until their transaction has timed out, and go on as if nothing was.
//! Requests that clients have given up reach a broker that was paused all the same. In the end everything is read, and the
//! history checked ([`crate::history`]).

pub mod cluster;
mod line;
mod producer;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, Result, anyhow, ensure};
use fastrand::Rng;
use kafka_protocol::messages::{FetchRequest, FetchResponse};

use crate::chaos::lanes::producer_id;
use crate::harness::{Broker, Program, wait_for};
use crate::history::{End, Event, Outcome, Process, Rules, Value, Verdict, check};
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::requests::{committed_of, fetch_request, produce_request};
use crate::wire::{Client, create_topic};
use line::{LIMIT, Line};

const PARTITIONS: i32 = 3;
const IDS: u32 = 4;
/// More ids, of stock clients.
const STOCK_IDS: u32 = 2;
const READERS: u32 = 2;
/// Readers have numbers of their own.
const FIRST_READER: Process = 1_000_000;
/// The producer without transactions.
const PLAIN: Process = 2_000_000;
/// Transactions between two faults, at most.
const CALM: usize = 25;

/// What was done in transactions of one or many histories.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Histories.
    pub histories: u32,
    /// Transactions that were committed.
    pub committed: u64,
    /// That were aborted.
    pub aborted: u64,
    /// Of which the producer never heard how they ended.
    pub unknown: u64,
    /// That took too long.
    pub timed_out: u64,
    /// Producers that went on after another had begun under their id.
    pub zombies: u64,
    /// Those that stock clients have committed.
    pub by_stock_clients: u64,
    /// Times that the broker was killed.
    pub kills: u64,
    /// Times that it was paused.
    pub pauses: u64,
    /// Requests that clients gave up.
    pub given_up: u64,
}

impl Counts {
    fn add(&mut self, other: &Self) {
        self.histories += other.histories;
        self.committed += other.committed;
        self.aborted += other.aborted;
        self.unknown += other.unknown;
        self.timed_out += other.timed_out;
        self.zombies += other.zombies;
        self.by_stock_clients += other.by_stock_clients;
        self.kills += other.kills;
        self.pauses += other.pauses;
        self.given_up += other.given_up;
    }
}

/// Who takes part in a history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Clients {
    /// Those that send request by request.
    Raw,
    /// Beside them Kafka's own, in Java (`integration/apps/transactions`).
    Stock,
    /// Raw ones, which also read what is aborted later: the checks must find it.
    ReadUncommitted,
}

/// What all clients of a history share.
struct Scene {
    clients: Clients,
    address: String,
    topic: String,
    is_over: AtomicBool,
    /// Transactions that have ended.
    transactions: AtomicU64,
    given_up: AtomicU64,
}

impl Scene {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    fn count_transaction(&self) {
        self.transactions.fetch_add(1, Ordering::Relaxed);
    }

    fn group(&self, id: u32) -> String {
        format!("{}-group-{id}", self.topic)
    }

    /// A fetch of a few records.
    fn fetch_request(&self, partition: i32, position: i64, wait_ms: i32) -> FetchRequest {
        let mut request = fetch_request(&self.topic, partition, position)
            .with_isolation_level(i8::from(self.clients != Clients::ReadUncommitted))
            .with_max_wait_ms(wait_ms);
        request.topics[0].partitions[0].partition_max_bytes = 1_000;
        request
    }
}

/// Where a reader goes on, and what it was given.
fn fetched(mut answer: FetchResponse, position: i64) -> Result<(i64, Vec<(i64, Value)>)> {
    let answer = answer.responses.pop().and_then(|mut topic| topic.partitions.pop());
    let answer = answer.context("an answer without a partition")?;
    ensure!(answer.error_code == 0, "code {} to a fetch at {position}", answer.error_code);
    let (next, records) = committed_of(&answer, position);
    let records = records.into_iter().map(|record| {
        let text = String::from_utf8(record.value.context("a value")?)?;
        Ok((record.offset, text.parse()?))
    });
    Ok((next, records.collect::<Result<_>>()?))
}

/// What is wrong with a history.
#[derive(Debug)]
pub struct Anomalies {
    /// By this number it is run again; its course follows from it only as far as processes allow.
    pub seed: u64,
    /// What was found.
    pub verdicts: BTreeSet<Verdict>,
    /// The history, as JSON.
    pub file: PathBuf,
}

/// Runs as many histories, the first of this seed; ends with the first that is wrong.
///
/// # Errors
/// The broker does not come back, or answers what it must not.
///
/// # Panics
/// When the broker cannot be started.
pub fn run(histories: u32, seed: u64, clients: Clients) -> Result<(Counts, Option<Anomalies>)> {
    let mut all = Counts::default();
    for seed in seed..seed + u64::from(histories) {
        let (events, counts) = history(seed, clients).with_context(|| format!("seed {seed}"))?;
        all.add(&counts);
        let verdicts = check(&events, Rules { idempotent: true, dense: false });
        if !verdicts.is_empty() {
            let file = std::env::temp_dir().join(format!("kelda-history-{seed}.json"));
            std::fs::write(&file, serde_json::to_vec(&events)?)?;
            return Ok((all, Some(Anomalies { seed, verdicts, file })));
        }
        if all.histories.is_multiple_of(20) {
            eprintln!("seed {seed}: {all:?}");
        }
    }
    Ok((all, None))
}

fn history(seed: u64, clients: Clients) -> Result<(Vec<Event>, Counts)> {
    let mut random = Rng::with_seed(seed);
    let mut broker = Broker::start(&[]);
    let topic = create_topic(&mut broker.connect(), "transactions", PARTITIONS);
    let scene = Scene {
        clients,
        address: broker.address(),
        topic,
        is_over: AtomicBool::new(false),
        transactions: AtomicU64::new(0),
        given_up: AtomicU64::new(0),
    };
    let mut counts = Counts { histories: 1, ..Counts::default() };
    let mut events = Vec::new();
    let folder = tempfile::tempdir()?;
    let stock = (clients == Clients::Stock)
        .then(|| start_stock(&scene, seed, folder.path().join("log")))
        .transpose()?;
    std::thread::scope(|threads| {
        let seeds: Vec<_> = (0..IDS).map(|id| (id, random.u64(..))).collect();
        let scene = &scene;
        let producers: Vec<_> = seeds
            .into_iter()
            .map(|(id, seed)| threads.spawn(move || producer::drive(scene, id, seed)))
            .collect();
        let readers: Vec<_> =
            (0..READERS).map(|reader| threads.spawn(move || read(scene, reader))).collect();
        let plain = threads.spawn(move || write(scene));
        let done = faults(&mut broker, scene, &mut random, &mut counts, || {
            producers.iter().any(|producer| producer.is_finished())
        });
        scene.is_over.store(true, Ordering::Relaxed);
        for producer in producers {
            let ended = producer.join().map_err(|_| anyhow!("a producer panicked"))?;
            let (new, more) = ended?;
            events.extend(new);
            counts.add(&more);
        }
        for reader in readers.into_iter().chain([plain]) {
            events.extend(reader.join().map_err(|_| anyhow!("a client panicked"))??);
        }
        done
    })?;
    if let Some(mut stock) = stock {
        stock.stop();
        let (new, committed) = said_by(&stock)?;
        counts.by_stock_clients = committed;
        events.extend(new);
    }
    counts.given_up = scene.given_up.load(Ordering::Relaxed);
    events.extend(finals(&scene)?);
    broker.stop();
    Ok((events, counts))
}

/// Starts Kafka's own clients, and waits for their first transactions.
fn start_stock(scene: &Scene, seed: u64, log: PathBuf) -> Result<Program> {
    let arguments = [
        scene.address.clone(),
        scene.topic.clone(),
        PARTITIONS.to_string(),
        IDS.to_string(),
        STOCK_IDS.to_string(),
        seed.to_string(),
    ];
    let stock = Program::start("transactions", "Transactions", &arguments, log);
    let begun = wait_for(2 * LIMIT, || stock.log().contains("{\"Transaction").then_some(()));
    ensure!(begun.is_some(), "stock clients do not begin:\n{}", stock.log());
    Ok(stock)
}

/// What stock clients have done, and how many of their transactions were committed.
fn said_by(stock: &Program) -> Result<(Vec<Event>, u64)> {
    let said = stock.log();
    let events = said.lines().filter(|line| line.starts_with("{\""));
    let events = events.map(serde_json::from_str).collect::<Result<Vec<Event>, _>>()?;
    let is_committed =
        |event: &&Event| matches!(event, Event::Transaction { end: End::Committed, .. });
    let committed = events.iter().filter(is_committed).count();
    Ok((events, u64::try_from(committed)?))
}

/// Kills and pauses between transactions.
fn faults(
    broker: &mut Broker,
    scene: &Scene,
    random: &mut Rng,
    counts: &mut Counts,
    has_failed: impl Fn() -> bool,
) -> Result<()> {
    let faults = 1 + random.usize(..3);
    for fault in 0..=faults {
        let begin = scene.transactions.load(Ordering::Relaxed);
        let calm = u64::try_from(1 + random.usize(..CALM))?;
        let passed = wait_for(LIMIT, || {
            let count = scene.transactions.load(Ordering::Relaxed);
            (count >= begin + calm || has_failed()).then_some(())
        });
        ensure!(passed.is_some(), "transactions do not go on");
        if has_failed() || fault == faults {
            return Ok(());
        }
        if random.usize(..3) > 0 {
            broker.kill();
            broker.start_again();
            counts.kills += 1;
        } else {
            // Until some have lost their patience.
            let given_up = scene.given_up.load(Ordering::Relaxed);
            let more = u64::try_from(1 + random.usize(..4))?;
            broker.freeze();
            let enough = || scene.given_up.load(Ordering::Relaxed) >= given_up + more;
            wait_for(LIMIT, || enough().then_some(()));
            broker.thaw();
            counts.pauses += 1;
        }
    }
    Ok(())
}

/// Writes outside of transactions, with sequences, until the scene is over.
fn write(scene: &Scene) -> Result<Vec<Event>> {
    let id = producer_id(&scene.address)?;
    let mut line = Line::new(&scene.address, false, &scene.given_up);
    let mut events = Vec::new();
    for sequence in 0.. {
        for partition in 0..PARTITIONS {
            if scene.is_over() {
                return Ok(events);
            }
            let value = (u64::from(PLAIN) << 32) + u64::try_from(events.len())?;
            let record = Record::value(&value.to_string()).at(now_ms());
            let batch = Batch::of(vec![record]).from_producer(id, 0, sequence);
            let request = produce_request(&scene.topic, partition, -1, batch.bytes());
            let (answer, _) = line
                .ask(9, &request, |answer| answer.responses[0].partition_responses[0].error_code)?;
            let answer = &answer.responses[0].partition_responses[0];
            ensure!(answer.error_code == 0, "code {} to a plain producer", answer.error_code);
            let (partition, outcome) =
                (partition.unsigned_abs(), Outcome::Acked(Some(answer.base_offset)));
            events.push(Event::Send { process: PLAIN, partition, value, outcome });
        }
    }
    Ok(events)
}

/// Reads all partitions in turn until the scene is over.
fn read(scene: &Scene, reader: u32) -> Result<Vec<Event>> {
    let process = FIRST_READER + reader;
    let mut line = Line::new(&scene.address, true, &scene.given_up);
    let mut positions = vec![0; usize::try_from(PARTITIONS)?];
    let mut events = Vec::new();
    while !scene.is_over() {
        for (partition, position) in (0..).zip(&mut positions) {
            let request = scene.fetch_request(partition, *position, 5);
            let (answer, _) =
                line.ask(12, &request, |answer| answer.responses[0].partitions[0].error_code)?;
            let (next, records) = fetched(answer, *position)?;
            *position = next;
            if !records.is_empty() {
                events.push(Event::Poll { process, partition: partition.unsigned_abs(), records });
            }
        }
    }
    Ok(events)
}

/// All that is in a partition once no transaction is open. What hangs is left to the checks.
fn final_of(scene: &Scene, client: &mut Client, partition: i32) -> Result<Event> {
    let end = client.list_offset(7, &scene.topic, partition, -1).offset;
    wait_for(LIMIT, || {
        let answer = client.fetch_committed(&scene.topic, partition, end);
        (answer.last_stable_offset >= answer.high_watermark).then_some(())
    });
    let end = client.list_offset(7, &scene.topic, partition, -1).offset;
    let (mut position, mut records) = (0, Vec::new());
    loop {
        let request = scene.fetch_request(partition, position, 0);
        let (next, more) = fetched(client.try_call(12, &request)?, position)?;
        if next == position {
            break;
        }
        position = next;
        records.extend(more);
    }
    let partition = partition.unsigned_abs();
    Ok(Event::Final { partition, start: 0, end, position, records })
}

/// All that is there once no transaction is open, and where the groups stand.
fn finals(scene: &Scene) -> Result<Vec<Event>> {
    let mut line = Line::new(&scene.address, false, &scene.given_up);
    let mut events = Vec::new();
    for partition in 0..PARTITIONS {
        events.push(final_of(scene, line.client()?, partition)?);
    }
    let stock = if scene.clients == Clients::Stock { STOCK_IDS } else { 0 };
    for group in 0..IDS + stock {
        for (partition, offset) in scene.committed(&mut line, group)? {
            events.push(Event::Position { group, partition: partition.unsigned_abs(), offset });
        }
    }
    Ok(events)
}
