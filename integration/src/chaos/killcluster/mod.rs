//! Breaks a cluster of three again and again under load, in every way that processes and networks break, and checks that no acknowledged
//! record is lost, doubled or moved, and that all replicas are in sync again soon after.

pub mod compound;
pub mod faults;
pub mod migration;
pub mod names;
pub mod operator;
pub mod upgrade;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};

use self::faults::{Fault, Faults};
use crate::chaos::lanes::{Driven, Lane, Target, drive, producer_id, read_everything, settle};
use crate::harness::eventually;
use crate::history::{Event, Rules, Verdict, check};
use crate::wire::Client;

const PARTITIONS: i32 = 3;
const PRODUCERS: u32 = 2;
/// Episodes between two readings of everything.
const CHECK_EVERY: u32 = 12;
/// Episodes for which a topic is written to: all of it is read each time.
const TOPIC_LASTS: u32 = 48;

/// What a run came to.
#[derive(Debug, Default)]
pub struct Outcomes {
    /// How often each fault was made.
    pub faults: BTreeMap<Fault, u32>,
    /// Acknowledged records.
    pub acked: usize,
    /// Batches sent a second time.
    pub resent: u64,
    /// Longest time until all replicas were in sync again.
    pub healed_max: Duration,
    /// What is wrong.
    pub verdicts: Vec<Verdict>,
}

/// The producers, each on a thread of its own until all are told to stop.
struct Load {
    stop: Arc<AtomicBool>,
    running: Vec<JoinHandle<Result<Driven>>>,
    /// Acknowledged batches of each producer.
    acked: Vec<Arc<AtomicU64>>,
}

impl Load {
    fn start(lanes: Vec<Lane>, target: &Target, resent: &Arc<AtomicU64>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acked: Vec<_> = lanes.iter().map(|_| Arc::default()).collect();
        let start = |(lane, acked): (Lane, Arc<AtomicU64>)| {
            let (target, stop, resent) = (target.clone(), stop.clone(), resent.clone());
            std::thread::spawn(move || run_lane(lane, &target, &stop, &acked, &resent))
        };
        let running = lanes.into_iter().zip(acked.clone()).map(start).collect();
        Self { stop, running, acked }
    }

    /// Waits until each of the first `producers` has written a new batch.
    fn await_progress(&self, producers: usize) -> Result<()> {
        let counts = || self.acked[..producers].iter().map(|it| it.load(Ordering::Relaxed));
        let before: Vec<_> = counts().collect();
        eventually(|| {
            for (producer, (now, before)) in counts().zip(&before).enumerate() {
                // The first response may have been sent before this call.
                ensure!(now > before + 1, "producer {producer} gets no acknowledgement");
            }
            Ok(())
        })
    }

    fn stop(self, events: &mut Vec<Event>) -> Result<Vec<Lane>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut lanes = Vec::new();
        for thread in self.running {
            let (lane, new) =
                thread.join().map_err(|_| anyhow::anyhow!("a producer panicked"))??;
            events.extend(new);
            lanes.push(lane);
        }
        Ok(lanes)
    }
}

fn run_lane(
    mut lane: Lane,
    target: &Target,
    stop: &AtomicBool,
    acked: &AtomicU64,
    resent: &AtomicU64,
) -> Result<Driven> {
    let mut events = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let (back, new) = drive(lane, target, stop, acked, resent)?;
        lane = back;
        events.extend(new);
        std::thread::sleep(target.pace.unwrap_or(Duration::from_millis(10)));
    }
    Ok((lane, events))
}

/// Who leads, as any node says that answers soon: the one that answered last is asked last.
fn leaders(
    addresses: Vec<String>,
    topic: String,
) -> Arc<dyn Fn(i32) -> Option<String> + Send + Sync> {
    let order = Mutex::new(addresses);
    Arc::new(move |partition| {
        let addresses = order.lock().unwrap_or_else(PoisonError::into_inner).clone();
        addresses.iter().find_map(|address| {
            let mut client =
                Client::connect(address).ok()?.with_patience(Duration::from_secs(2)).ok()?;
            order.lock().unwrap_or_else(PoisonError::into_inner).rotate_left(1);
            let answer = client.try_metadata(9, &[&topic]).ok()?;
            let partitions = &answer.topics.first()?.partitions;
            let leader = partitions.iter().find(|it| it.partition_index == partition)?.leader_id;
            let broker = answer.brokers.iter().find(|broker| broker.node_id == leader)?;
            Some(format!("{}:{}", broker.host, broker.port))
        })
    })
}

/// Makes `episodes` faults, one after the other; `seed` chooses them.
///
/// # Errors
/// The cluster does not come back, or answers what it must not.
///
/// # Panics
/// When a broker cannot be started.
pub fn run(episodes: u32, seed: u64, settings: &[(&str, &str)]) -> Result<Outcomes> {
    let mut scene = Scene { faults: Faults::new(seed, settings), outcomes: Outcomes::default() };
    let mut done = 0;
    while done < episodes && scene.outcomes.verdicts.is_empty() {
        let until = episodes.min(done + TOPIC_LASTS);
        scene.play(done + 1..=until)?;
        done = until;
    }
    let Faults { made, healed_max, .. } = scene.faults;
    Ok(Outcomes { faults: made, healed_max, ..scene.outcomes })
}

/// The cluster, and what came of it.
struct Scene {
    faults: Faults,
    outcomes: Outcomes,
}

impl Scene {
    /// Makes these faults while a new topic is written to.
    fn play(&mut self, episodes: RangeInclusive<u32>) -> Result<()> {
        let topic =
            self.faults.cluster.create_topic("faults", PARTITIONS, &[("min.insync.replicas", "2")]);
        let addresses: Vec<_> =
            self.faults.cluster.nodes.iter().map(|node| node.address()).collect();
        let leader = leaders(addresses.clone(), topic.clone());
        let target =
            Target { topic: topic.clone(), leader, patience: Duration::from_secs(3), pace: None };
        let mut lanes = Vec::new();
        for producer in 0..PRODUCERS {
            for partition in 0..PARTITIONS {
                let process = producer * 100 + u32::try_from(partition)?;
                lanes.push(Lane::new(process, partition, producer_id(&addresses[0])?));
            }
        }
        let (resent, mut events) = (Arc::new(AtomicU64::new(0)), Vec::new());
        let mut load = Load::start(lanes, &target, &resent);
        let last = *episodes.end();
        for episode in episodes {
            self.faults.episode(episode, &topic, PARTITIONS)?;
            if episode % CHECK_EVERY == 0 || episode == last {
                let mut lanes = load.stop(&mut events)?;
                settle(&mut lanes, &target, &mut events, &resent)?;
                let mut history = events.clone();
                history.extend(read_everything(&target, PARTITIONS)?);
                let verdicts = check(&history, Rules { idempotent: true, dense: true });
                self.outcomes.verdicts.extend(verdicts);
                let found = self.outcomes.verdicts.len();
                eprintln!("episode {episode}: {} records, {found} anomalies", events.len());
                load = Load::start(lanes, &target, &resent);
                if found > 0 {
                    break;
                }
            }
        }
        load.stop(&mut events)?;
        self.outcomes.acked += events.len();
        self.outcomes.resent += resent.load(Ordering::Relaxed);
        Ok(())
    }
}
