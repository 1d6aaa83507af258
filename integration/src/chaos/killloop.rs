//! Kills a broker again and again under load, and checks that no acknowledged record is lost, doubled or moved: by SIGKILL, or
//! by shutting its file system down. [`super::power_loss`] also loses the cache of the disk.
//!
//! Each round: idempotent producers, acks=all, several requests in flight, onto a few partitions; a death at a random moment;
//! a start on the same folder; the producers send again what was not answered, with the same sequences, and go on. At the
//! end (and every [`CHECK_EVERY`] rounds) everything is read and the history checked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kafka_protocol::messages::DeleteTopicsRequest;

use crate::chaos::lanes::{Driven, Lane, Target, drive, producer_id, read_everything, settle};
use crate::harness::{Broker, LoopDisk, wait_for};
use crate::history::{Rules, Verdict, check};
use crate::wire::batch::{Batch, Record};
use crate::wire::requests::topic_name;
use crate::wire::{await_leaders, create_named, create_topic};

const PARTITIONS: i32 = 3;
const PRODUCERS: u32 = 2;
const RECREATED: &str = "recreated";
/// Rounds between two readings of everything.
const CHECK_EVERY: u32 = 20;
/// One round in this many lasts long enough for the logs to buffer their writes.
const LONG_EVERY: u32 = 5;
const LONG_ROUND: Duration = Duration::from_millis(2200);

/// What a run came to.
#[derive(Debug)]
pub struct Outcomes {
    /// Deaths.
    pub rounds: u32,
    /// Acknowledged records.
    pub acked: usize,
    /// Batches sent a second time.
    pub resent: u64,
    /// Longest time from the death until the broker served again.
    pub restart_max: Duration,
    /// What is wrong.
    pub verdicts: BTreeSet<Verdict>,
}

/// Kills a broker `rounds` times; `seed` gives the moments. With a disk, its power is cut each time,
/// just after a topic was recreated, and the broker restarts with another core count and journal size.
/// About half of the rounds write every batch directly.
///
/// # Errors
/// The broker does not come back, or answers what it must not.
///
/// # Panics
/// When the broker cannot be started.
pub fn run(
    rounds: u32,
    seed: u64,
    settings: &[(&str, &str)],
    disk: Option<&LoopDisk>,
) -> Result<Outcomes> {
    let directory = disk.map(|disk| disk.path().join("data").display().to_string());
    let on_disk = directory.as_ref().map(|path| ("log.dirs", path.as_str()));
    let settings: Vec<_> = settings.iter().copied().chain(on_disk).collect();
    let mut broker = Broker::start(&settings);
    let address = broker.address();
    let topic = create_topic(&mut broker.connect(), "killloop", PARTITIONS);
    let target = Target::at(&address, &topic);
    let mut lanes = Vec::new();
    for producer in 0..PRODUCERS {
        for partition in 0..PARTITIONS {
            let process = producer * 100 + u32::try_from(partition)?;
            lanes.push(Lane::new(process, partition, producer_id(&address)?));
        }
    }
    let mut random = fastrand::Rng::with_seed(seed);
    let (mut events, mut replays) = (Vec::new(), 0);
    let mut outcomes = Outcomes {
        rounds,
        acked: 0,
        resent: 0,
        restart_max: Duration::ZERO,
        verdicts: BTreeSet::new(),
    };
    let resent = Arc::new(AtomicU64::new(0));
    for round in 1..=rounds {
        let stop = Arc::new(AtomicBool::new(false));
        let acked = Arc::new(AtomicU64::new(0));
        let running: Vec<JoinHandle<Result<Driven>>> = lanes
            .drain(..)
            .map(|lane| {
                let target = target.clone();
                let (stop, acked, resent) = (stop.clone(), acked.clone(), resent.clone());
                std::thread::spawn(move || drive(lane, &target, &stop, &acked, &resent))
            })
            .collect();
        // Not before something was acknowledged, then at a random moment.
        let answers = 1 + random.u64(..200);
        let end = Instant::now() + LONG_ROUND * u32::from(round % LONG_EVERY == 0);
        let loaded = wait_for(Duration::from_secs(60), || {
            ((acked.load(Ordering::Relaxed) >= answers && Instant::now() >= end)
                || running.iter().all(JoinHandle::is_finished))
            .then_some(())
        });
        ensure!(loaded.is_some(), "round {round}: too few answers");
        let recreated = disk.map(|_| recreate(&broker, round)).transpose()?;
        match disk {
            None => broker.kill(),
            Some(disk) => {
                // The power of all goes at once: what a disk without power answers must not reach a client. A sync may even
                // succeed there, when the journal that it needs was given up a moment before.
                broker.freeze();
                disk.cut();
                broker.kill();
                disk.restore();
                broker.set("kelda.cores", &random.u8(1..=4).to_string());
                broker.set("kelda.journal.bytes", &(1_u32 << random.u8(18..=24)).to_string());
            }
        }
        // With the last value, the logs buffer journaled appends for their direct writes.
        let direct_from = ["0", "1", "600"][random.usize(..3)];
        broker.set("kelda.direct.io.min.bytes", direct_from);
        broker.clear_log();
        let begin = Instant::now();
        stop.store(true, Ordering::Relaxed);
        for thread in running {
            let (lane, new) =
                thread.join().map_err(|_| anyhow::anyhow!("a producer panicked"))??;
            events.extend(new);
            lanes.push(lane);
        }
        broker.start_again();
        outcomes.restart_max = outcomes.restart_max.max(begin.elapsed());
        if let Some(expected) = recreated {
            check_recreated(&broker, round, &expected)?;
        }
        replays += u32::from(has_restored_from_journal(&broker));
        if round % CHECK_EVERY == 0 || round == rounds {
            settle(&mut lanes, &target, &mut events, &resent)?;
            let mut history = events.clone();
            history.extend(read_everything(&target, PARTITIONS)?);
            outcomes.verdicts = check(&history, Rules { idempotent: true, dense: true });
            eprintln!(
                "round {round}: {} records, {} faults, {replays} starts needed the journal",
                events.len(),
                outcomes.verdicts.len()
            );
            if !outcomes.verdicts.is_empty() {
                outcomes.rounds = round;
                break;
            }
        }
    }
    outcomes.acked = events.len();
    outcomes.resent = resent.load(Ordering::Relaxed);
    broker.stop();
    Ok(outcomes)
}

pub(super) fn has_restored_from_journal(broker: &Broker) -> bool {
    broker.has_logged("restored_bytes=") && !broker.has_logged("restored_bytes=0")
}

/// Compares the topic of [`recreate`] with the values that it returned.
pub(super) fn check_recreated(broker: &Broker, round: u32, expected: &[String]) -> Result<()> {
    let mut client = broker.connect();
    await_leaders(&mut client, RECREATED, 1);
    let found = client.read_committed(RECREATED, 0);
    ensure!(found == expected, "round {round}: the recreated topic has {found:?}");
    Ok(())
}

/// Recreates a topic twice, so that the journal has entries of both. Returns the last one's values.
pub(super) fn recreate(broker: &Broker, round: u32) -> Result<Vec<String>> {
    let (mut client, mut values) = (broker.connect(), Vec::new());
    for count in [5, 3] {
        let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(RECREATED)]);
        client.call(5, &delete.with_timeout_ms(30_000));
        create_named(&mut client, RECREATED, 1, &[("kelda.durability", "fsync")]);
        values = (0..count).map(|index| format!("{round} {count} {index}")).collect();
        for value in &values {
            let response =
                client.produce(RECREATED, 0, Batch::of(vec![Record::value(value)]).bytes());
            ensure!(response.error_code == 0, "round {round}: {response:?}");
        }
    }
    Ok(values)
}
