//! Compound episodes: several faults at once on three multi-core nodes, under a paced load with
//! topic churn and reassignment.
//!
//! After each episode every ISR must be full again, and every acknowledged record, topic and
//! committed offset must be there. A node that lost data is made the leader for that check.

mod churn;
mod inject;
mod plan;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use fastrand::Rng;

use self::plan::{Loss, Plan};
use super::faults::Faults;
use super::{Load, leaders};
use crate::chaos::lanes::{Lane, Target, final_event, producer_id, settle};
use crate::harness::{FAST_SCRUBBER, eventually, retry_write};
use crate::history::{Event, Rules, check};
use crate::wire::unique;

const ALL_NODES: &[i32] = &[1, 2, 3];
const ASSIGNMENT: [&[i32]; 4] = [ALL_NODES, &[2, 3, 1], &[3, 1, 2], ALL_NODES];
/// The last partition is reassigned. With two replicas it cannot take writes while one is down.
const REASSIGNED: i32 = 3;
/// Episodes for each topic. The whole topic is read after each episode.
const TOPIC_LASTS: u32 = 6;
/// The pause of each producer between batches.
const PACE: Duration = Duration::from_millis(80);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Rolls, snapshots and checkpoints are frequent, so that faults hit them.
const SETTINGS: [(&str, &str); 11] = [
    ("kelda.cores", "3"),
    ("min.insync.replicas", "2"),
    ("auto.create.topics.enable", "false"),
    ("auto.leader.rebalance.enable", "false"),
    ("offsets.topic.num.partitions", "1"),
    ("log.flush.offset.checkpoint.interval.ms", "2000"),
    ("log.segment.delete.delay.ms", "100"),
    ("replica.high.watermark.checkpoint.interval.ms", "1000"),
    ("metadata.log.max.record.bytes.between.snapshots", "20000"),
    ("metadata.log.segment.ms", "10000"),
    ("metadata.max.retention.bytes", "100000"),
];

/// What a run without an anomaly did.
#[derive(Debug, Default)]
pub struct Summary {
    /// How often each fault was injected.
    pub faults: BTreeMap<String, u32>,
    /// Acknowledged records that were verified.
    pub records: usize,
    /// Acknowledged topic creations and offset commits that were verified.
    pub changes: usize,
    /// The longest time from the end of the faults until every ISR was full.
    pub healed_max: Duration,
}

/// Runs `episodes` episodes; `seed` chooses their faults.
///
/// # Errors
/// The first anomaly. The message names the directory with the brokers' logs.
///
/// # Panics
/// When a broker cannot be started or a fault cannot be injected.
pub fn run(episodes: u32, seed: u64) -> Result<Summary> {
    let faults = Faults::new(seed, &[&SETTINGS[..], FAST_SCRUBBER].concat());
    let mut run = Run { faults, random: Rng::with_seed(seed), summary: Summary::default() };
    for first in (1..=episodes).step_by(TOPIC_LASTS as usize) {
        run.play(first..=episodes.min(first + TOPIC_LASTS - 1))
            .with_context(|| format!("seed {seed}, {}", run.faults.cluster.save_logs()))?;
    }
    Ok(std::mem::take(&mut run.summary))
}

struct Run {
    faults: Faults,
    random: Rng,
    summary: Summary,
}

impl Drop for Run {
    fn drop(&mut self) {
        // The disks go first: a broker cannot be killed while its disk hangs.
        self.faults.disks.clear();
    }
}

impl Run {
    /// Runs these episodes on a new topic.
    fn play(&mut self, episodes: RangeInclusive<u32>) -> Result<()> {
        let router = self.faults.cluster.router();
        let topic = unique("load");
        router.create(&topic, &ASSIGNMENT, &[("internal.segment.bytes", "20000")])?;
        // Creates the offsets topic while all nodes are up.
        retry_write(|| router.commit("first", &topic, 0))?;
        let addresses = self.faults.cluster.addresses();
        let mut lanes = Vec::new();
        for (process, partition) in (1..).zip(0..=REASSIGNED) {
            lanes.push(Lane::new(process, partition, producer_id(&addresses[0])?));
        }
        let leader = leaders(addresses, topic.clone());
        let target = Target { topic, leader, patience: REQUEST_TIMEOUT, pace: Some(PACE) };
        let mut events = Vec::new();
        for episode in episodes {
            let plan = Plan::draw(&mut self.random, !self.faults.disks.is_empty());
            eprintln!("episode {episode}: {plan:?}");
            lanes = self
                .episode(&plan, lanes, &target, &mut events)
                .with_context(|| format!("episode {episode}"))?;
            for name in plan.names() {
                *self.summary.faults.entry(name).or_default() += 1;
            }
        }
        self.summary.records += events.len();
        retry_write(|| router.delete(&target.topic))
    }

    fn episode(
        &mut self,
        plan: &Plan,
        lanes: Vec<Lane>,
        target: &Target,
        events: &mut Vec<Event>,
    ) -> Result<Vec<Lane>> {
        let (topic, resent) = (&*target.topic, Arc::default());
        let load = Load::start(lanes, target, &resent);
        let (mut for_faults, for_churn) = (self.random.fork(), self.random.fork());
        let impatient = self.faults.cluster.router().with_timeout(REQUEST_TIMEOUT);
        let (injected, changes) = std::thread::scope(|scope| {
            let (stop, stopped) = mpsc::channel();
            let churn = scope.spawn(move || churn::run(&impatient, topic, for_churn, &stopped));
            let await_service = || load.await_progress(REASSIGNED as usize);
            let injected = self.faults.inject(plan, &mut for_faults, topic, await_service);
            drop(stop);
            (injected.map(|()| Instant::now()), churn.join())
        });
        let healed = injected.and_then(|since| self.heal(plan, topic, since));
        let resumed = healed.and_then(|()| load.await_progress(ASSIGNMENT.len()));
        // A producer's own error explains a lack of progress best.
        let mut lanes = load.stop(events)?;
        resumed?;
        settle(&mut lanes, target, events, &resent)?;

        let router = self.faults.cluster.router();
        if let Some((_, node)) = plan.loss {
            retry_write(|| router.lead_all(ALL_NODES[node]))?;
        }
        let mut history = events.clone();
        for index in 0..=REASSIGNED {
            history.push(eventually(|| {
                let mut leader = router.leader(topic, index)?;
                let (position, records) = leader.try_read(topic, index, false)?;
                final_event(index, leader.try_offset(topic, index, -1)?, position, records)
            })?);
        }
        let verdicts = check(&history, Rules { idempotent: true, dense: true });
        let first: Vec<_> = verdicts.iter().take(10).collect();
        ensure!(first.is_empty(), "{} anomalies, the first: {first:?}", verdicts.len());
        let changes = changes.map_err(|_| anyhow!("the churn thread panicked"))??;
        self.summary.changes += changes.verify(&router)?;
        Ok(lanes)
    }

    /// Waits until every node has a complete copy of everything again.
    fn heal(&mut self, plan: &Plan, topic: &str, since: Instant) -> Result<()> {
        let cluster = &mut self.faults.cluster;
        cluster.await_healthy()?;
        let healed = since.elapsed();
        eprintln!("  in sync after {} ms", healed.as_millis());
        self.summary.healed_max = self.summary.healed_max.max(healed);
        let router = cluster.router();
        retry_write(|| router.reassign(topic, REASSIGNED, ALL_NODES))?;
        if let Some((Loss::DamagedFiles, node)) = plan.loss {
            // Only the scrubber reads sealed segments.
            cluster.await_scrub(ALL_NODES[node])?;
        }
        cluster.await_healthy()
    }
}
