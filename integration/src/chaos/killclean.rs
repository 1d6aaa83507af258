//! Kills a broker again and again while it compacts logs under load, and checks that the newest acknowledged value of each key is
//! there, or a newer one that was sent.
//!
//! Idempotent producers write their own keys over and over, in segments of a megabyte; the cleaner is held to a pace at which it
//! is never done. A kill comes when the cleaner is seen at work: in most rounds while it writes, in the others while it puts its
//! segments in place. What it was caught at is told by the files that it left.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};

use crate::chaos::lanes::producer_id;
use crate::harness::{Broker, wait_for};
use crate::wire::batch::{Batch, Record};
use crate::wire::{Client, create_topic_with};

const PARTITIONS: i32 = 2;
const KEYS: u64 = 40;
/// Records of a batch, each of about [`VALUE_BYTES`].
const RECORDS: u64 = 10;
const VALUE_BYTES: usize = 4000;
const SEGMENT_BYTES: u64 = 1 << 20;

/// What a run came to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcomes {
    /// Deaths.
    pub rounds: u32,
    /// Of them, how many left segments that were being cleaned.
    pub while_cleaning: u32,
    /// Of them, how many left segments that were being put in place.
    pub while_replacing: u32,
    /// Acknowledged records.
    pub acked: u64,
    /// Records that stayed in the end.
    pub left: usize,
}

/// The producer of one partition, and what it knows.
struct Writer {
    partition: i32,
    id: i64,
    sequence: i32,
    /// The number that the next record gets.
    next: u64,
    /// Sent and not answered.
    pending: Option<(i32, u64)>,
    /// Newest acknowledged number of each key, with its offset.
    acked: HashMap<u64, (u64, i64)>,
}

fn key(number: u64) -> u64 {
    // Some keys are written often, some seldom.
    let spread = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
    (spread % KEYS).min((spread / KEYS) % KEYS)
}

impl Writer {
    fn batch(&self, sequence: i32, first: u64) -> Vec<u8> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let record = |number: u64| {
            let value = format!("{number:020}{}", "v".repeat(VALUE_BYTES));
            Record::keyed(&key(number).to_string(), &value).at(i64::try_from(now).unwrap_or(0))
        };
        let records = (first..first + RECORDS).map(record).collect();
        Batch::of(records).from_producer(self.id, 0, sequence).bytes()
    }

    /// Writes until the broker is gone or it is told to stop.
    fn drive(
        &mut self,
        address: &str,
        topic: &str,
        stop: &AtomicBool,
        acks: &AtomicU64,
    ) -> Result<()> {
        let Ok(mut client) = Client::connect(address) else { return Ok(()) };
        loop {
            let (sequence, first) = match self.pending {
                Some(pending) => pending,
                None if stop.load(Ordering::Relaxed) => return Ok(()),
                None => (self.sequence, self.next),
            };
            self.pending = Some((sequence, first));
            (self.sequence, self.next) = (sequence + i32::try_from(RECORDS)?, first + RECORDS);
            let batch = self.batch(sequence, first);
            let Ok(answer) = client.try_produce(9, topic, self.partition, -1, batch) else {
                return Ok(());
            };
            match answer.error_code {
                0 => {}
                // Not ready yet after the start.
                3 | 5 | 6 | 7 | 56 => return Ok(()),
                other => bail!("code {other} ({:?}) for sequence {sequence}", answer.error_message),
            }
            for (offset, number) in (answer.base_offset..).zip(first..first + RECORDS) {
                self.acked.insert(key(number), (number, offset));
            }
            self.pending = None;
            acks.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Compares what a reader finds with what was acknowledged; the number of records found.
    fn check(&self, address: &str, topic: &str) -> Result<usize> {
        let (_, records) = Client::connect(address)?.read_all(topic, self.partition, 0);
        let mut newest = BTreeMap::new();
        for record in &records {
            let text = String::from_utf8(record.value.clone().context("a value")?)?;
            let number: u64 = text.get(..20).context("a number")?.parse()?;
            let name = String::from_utf8(record.key.clone().context("a key")?)?;
            ensure!(name == key(number).to_string(), "{number} under key {name}");
            let before = newest.insert(key(number), (number, record.offset));
            ensure!(before.is_none_or(|(before, _)| before < number), "{number} after {before:?}");
        }
        for (key, (number, offset)) in &self.acked {
            match newest.get(key) {
                Some((found, at)) if found == number && at == offset => {}
                Some((found, _)) if found > number && *found < self.next => {}
                other => {
                    bail!("key {key}: {number} at {offset} was acknowledged, {other:?} is there")
                }
            }
        }
        Ok(records.len())
    }
}

/// Files of segments that are being cleaned.
const CLEANED: &str = ".cleaned";
/// Files of segments that are being put in place.
const SWAP: &str = ".swap";

/// Whether the folders of a topic hold files with this ending.
fn has_left(data: &Path, topic: &str, ending: &str) -> bool {
    (0..PARTITIONS).any(|partition| {
        let dir = data.join(format!("{topic}-{partition}"));
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.into_iter().any(|entry| entry.file_name().to_string_lossy().ends_with(ending))
    })
}

/// Checks what is there until the cleaner, undisturbed, has come to its end: a record for each key is left, and what fits in the
/// segments that are written to. Gives their number.
fn settle(writers: &[Writer], address: &str, topic: &str) -> Result<usize> {
    let records_max = (KEYS + 2 * SEGMENT_BYTES / VALUE_BYTES as u64) * writers.len() as u64;
    let mut last = 0;
    let settled = wait_for(Duration::from_secs(60), || {
        let left: Result<Vec<usize>> =
            writers.iter().map(|writer| writer.check(address, topic)).collect();
        match left {
            Ok(left) => last = left.into_iter().sum(),
            Err(error) => return Some(Err(error)),
        }
        (last as u64 <= records_max).then_some(Ok(last))
    });
    settled.with_context(|| format!("{last} records are left"))?
}

/// Kills a broker `rounds` times; `seed` gives the moments.
///
/// # Errors
/// Something that was acknowledged is gone, or the broker does not come back.
///
/// # Panics
/// When the broker cannot be started.
pub fn run(rounds: u32, seed: u64) -> Result<Outcomes> {
    let mut broker = Broker::start(&[
        ("log.cleaner.backoff.ms", "1"),
        ("log.cleaner.threads", "2"),
        ("log.cleaner.io.max.bytes.per.second", "60000000"),
    ]);
    let address = broker.address();
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.bytes", &SEGMENT_BYTES.to_string()),
        ("min.cleanable.dirty.ratio", "0"),
        ("file.delete.delay.ms", "0"),
    ];
    let topic = create_topic_with(&mut broker.connect(), "killclean", PARTITIONS, &configs);
    let mut writers = Vec::new();
    for partition in 0..PARTITIONS {
        let id = producer_id(&address)?;
        let acked = HashMap::new();
        writers.push(Writer { partition, id, sequence: 0, next: 1, pending: None, acked });
    }
    let mut random = fastrand::Rng::with_seed(seed);
    let mut outcomes = Outcomes { rounds, ..Outcomes::default() };
    for round in 1..=rounds {
        let (stop, acks) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let running: Vec<JoinHandle<Result<Writer>>> = writers
            .drain(..)
            .map(|mut writer| {
                let (address, topic) = (address.clone(), topic.clone());
                let (stop, acks) = (stop.clone(), acks.clone());
                std::thread::spawn(move || {
                    while !stop.load(Ordering::Relaxed) {
                        writer.drive(&address, &topic, &stop, &acks)?;
                    }
                    Ok(writer)
                })
            })
            .collect();
        let due = 60 + random.u64(..200);
        let loaded = wait_for(Duration::from_secs(60), || {
            (acks.load(Ordering::Relaxed) >= due || running.iter().all(JoinHandle::is_finished))
                .then_some(())
        });
        ensure!(loaded.is_some(), "round {round}: too few answers");
        let wanted = if round % 4 == 0 { SWAP } else { CLEANED };
        // Without a pause: it is there for a moment only.
        let until = Instant::now() + Duration::from_secs(5);
        while !has_left(&broker.data(), &topic, wanted) && Instant::now() < until {}
        broker.kill();
        outcomes.while_cleaning += u32::from(has_left(&broker.data(), &topic, CLEANED));
        outcomes.while_replacing += u32::from(has_left(&broker.data(), &topic, SWAP));
        stop.store(true, Ordering::Relaxed);
        for thread in running {
            writers.push(thread.join().map_err(|_| anyhow::anyhow!("a producer panicked"))??);
        }
        outcomes.acked += acks.load(Ordering::Relaxed) * RECORDS;
        broker.start_again();
        for writer in &mut writers {
            let end = Instant::now() + Duration::from_secs(60);
            while writer.pending.is_some() {
                ensure!(Instant::now() < end, "round {round}: a pending batch is never answered");
                writer.drive(&address, &topic, &AtomicBool::new(true), &AtomicU64::new(0))?;
            }
        }
        outcomes.left = settle(&writers, &address, &topic)
            .with_context(|| format!("round {round}, seed {seed}"))?;
    }
    ensure!(!broker.has_logged("compaction failed"), "a partition could not be compacted");
    broker.stop();
    Ok(outcomes)
}
