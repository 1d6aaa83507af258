//! Name episodes: nodes restart with other addresses while the name servers are slow, stale, wrong
//! or down. Half of the episodes have TLS and ACLs between the nodes.
//!
//! Two nodes must serve whatever the name servers do. A node that can reach no other must say why.
//! Once the names are usable, every ISR must fill again, and no acknowledged record may be lost.

mod plan;
mod site;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use kafka_protocol::messages::ElectLeadersRequest;

use self::plan::{Plan, Stop};
use self::site::{Security, Site};
use super::{Load, leaders};
use crate::chaos::lanes::{Lane, Target, producer_id, read_everything, settle};
use crate::harness::{Broker, eventually, http, retry_write};
use crate::history::{Event, Rules, check};

const TOPIC: &str = "load";
/// Each node leads one partition, so each node connects to both others.
const ASSIGNMENT: [&[i32]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
const EPISODES_PER_CLUSTER: u32 = 5;
/// The pause of each producer between batches.
const PACE: Duration = Duration::from_millis(80);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long stale answers last if some nodes can still reach each other.
const STALE_FOR: Duration = Duration::from_secs(3);
const SETTINGS: [(&str, &str); 4] = [
    ("kelda.cores", "2"),
    ("min.insync.replicas", "2"),
    ("auto.create.topics.enable", "false"),
    ("auto.leader.rebalance.enable", "false"),
];

/// What a run without an anomaly did.
#[derive(Debug, Default)]
pub struct Summary {
    /// The episodes that ran. None can run without root.
    pub episodes: u32,
    /// How often each kind of answer, move, stop and security occurred.
    pub faults: BTreeMap<String, u32>,
    /// Acknowledged records that were verified.
    pub records: usize,
    /// For each secured episode that changed all addresses before the names: the milliseconds from
    /// correct names until every partition had acknowledged new records. Sorted.
    pub secured_serving_ms: Vec<u128>,
    /// The longest time from correct names until every ISR was full.
    pub healed_max: Duration,
}

/// Runs `episodes` episodes; `seed` chooses their faults.
///
/// # Errors
/// The first anomaly. The message names the directory with the brokers' logs.
///
/// # Panics
/// When a broker cannot be started or an address cannot be changed.
pub fn run(episodes: u32, seed: u64) -> Result<Summary> {
    let (mut random, mut summary) = (Rng::with_seed(seed), Summary::default());
    let secured = episodes.div_ceil(2);
    while summary.episodes < episodes {
        let done = summary.episodes;
        let (security, end) = match done / EPISODES_PER_CLUSTER % 2 {
            _ if done >= secured => (Security::Plaintext, episodes),
            0 => (Security::SaslSsl, secured),
            _ => (Security::Ssl, secured),
        };
        let Some(site) = Site::start(security, &SETTINGS)? else { break };
        let mut run = Run { site, security, summary: &mut summary };
        run.play(EPISODES_PER_CLUSTER.min(end - done), &mut random)
            .with_context(|| format!("seed {seed}, {}", run.site.cluster.save_logs()))?;
    }
    summary.secured_serving_ms.sort_unstable();
    Ok(summary)
}

struct Run<'a> {
    site: Site,
    security: Security,
    summary: &'a mut Summary,
}

impl Run<'_> {
    fn play(&mut self, episodes: u32, random: &mut Rng) -> Result<()> {
        self.site.cluster.await_healthy()?;
        let (router, addresses) = (self.site.cluster.router(), self.site.cluster.addresses());
        retry_write(|| router.create(TOPIC, &ASSIGNMENT, &[]))?;
        let mut lanes = Vec::new();
        for (process, partition) in (1..).zip(0..3) {
            lanes.push(Lane::new(process, partition, producer_id(&addresses[0])?));
        }
        let (topic, leader) = (TOPIC.to_owned(), leaders(addresses, TOPIC.to_owned()));
        let target = Target { topic, leader, patience: REQUEST_TIMEOUT, pace: Some(PACE) };
        let mut events = Vec::new();
        for number in 0..episodes {
            let (plan, episode) = (Plan::draw(random, number == 0), self.summary.episodes + 1);
            eprintln!("episode {episode}: {:?} {plan:?}", self.security);
            lanes = self
                .episode(&plan, lanes, &target, &mut events)
                .with_context(|| format!("episode {episode}"))?;
            self.summary.episodes = episode;
            let Plan { answers, change, stop, .. } = plan;
            for name in format!("{answers:?} {change:?} {stop:?} {:?}", self.security).split(' ') {
                *self.summary.faults.entry(name.to_owned()).or_default() += 1;
            }
        }
        self.summary.records += events.len();
        Ok(())
    }

    fn episode(
        &mut self,
        plan: &Plan,
        lanes: Vec<Lane>,
        target: &Target,
        events: &mut Vec<Event>,
    ) -> Result<Vec<Lane>> {
        let resent = Arc::default();
        let load = Load::start(lanes, target, &resent);
        let outcome = self.restart(plan, &load).and_then(|()| self.recover(plan, &load));
        // A producer's own error explains a lack of progress best.
        let mut lanes = load.stop(events)?;
        outcome?;
        settle(&mut lanes, target, events, &resent)?;
        let history = [events.clone(), read_everything(target, 3)?].concat();
        let verdicts = check(&history, Rules { idempotent: true, dense: true });
        let first: Vec<_> = verdicts.iter().take(10).collect();
        ensure!(first.is_empty(), "{} anomalies, the first: {first:?}", verdicts.len());
        Ok(lanes)
    }

    /// Restarts the plan's nodes at their new addresses, under the plan's answers.
    fn restart(&mut self, plan: &Plan, load: &Load) -> Result<()> {
        load.await_progress(ASSIGNMENT.len())?;
        let site = &mut self.site;
        site.answer(plan.answers);
        let end = if plan.stop == Stop::Clean { Broker::stop } else { Broker::kill };
        for &node in &plan.nodes {
            if plan.stop == Stop::Vanish {
                site.detach(node);
            }
            end(&mut site.cluster.nodes[node]);
            if plan.stop != Stop::Vanish {
                site.detach(node);
            }
        }
        if plan.nodes.len() == 1 {
            load.await_progress(ASSIGNMENT.len()).context("with one node down")?;
        }
        site.reassign(plan.change, &plan.nodes);
        site.answer(plan.answers);
        for &node in &plan.nodes {
            site.attach(node);
            site.cluster.nodes[node].spawn();
        }
        Ok(())
    }

    fn recover(&mut self, plan: &Plan, load: &Load) -> Result<()> {
        if !plan.answers.are_usable() {
            match plan.causes() {
                Some(causes) => self.await_report(plan.nodes[0], causes)?,
                None => std::thread::sleep(STALE_FOR),
            }
            if plan.nodes.len() == 1 {
                load.await_progress(ASSIGNMENT.len()).context("with one node unreachable")?;
            }
            self.site.publish();
        }
        let since = Instant::now();
        load.await_progress(ASSIGNMENT.len())?;
        let serving = since.elapsed().as_millis();
        self.site.cluster.await_healthy()?;
        let healed = since.elapsed();
        eprintln!("  serving after {serving} ms, in sync after {} ms", healed.as_millis());
        if !plan.answers.are_usable() {
            self.summary.healed_max = self.summary.healed_max.max(healed);
            if self.security != Security::Plaintext && plan.nodes.len() == 3 {
                self.summary.secured_serving_ms.push(serving);
            }
        }
        self.restore_leaders()?;
        load.await_progress(ASSIGNMENT.len())?;
        self.site.cluster.await_healthy()?;
        self.site.publish();
        self.await_no_report()
    }

    /// Waits until a node names an unreachable controller in `/readyz` and in its log.
    fn await_report(&self, node: usize, causes: &[&str]) -> Result<()> {
        let (cluster, id) = (&self.site.cluster, i32::try_from(node)? + 1);
        let reports = |text: &str| {
            let mut lines = text.lines().filter(|line| line.contains("cannot reach controller "));
            lines.any(|line| causes.iter().any(|cause| line.contains(&format!(" s: {cause}: "))))
        };
        eventually(|| {
            let page = http::get(cluster.pages(id), "/readyz")?;
            // A node with an authorizer shows no address to another machine.
            let is_reported = match self.security {
                Security::Plaintext => reports(&page.body),
                _ => page.body.contains("a node is unreachable") && !reports(&page.body),
            };
            ensure!(page.status == 503 && is_reported, "node {id} says {}", page.body);
            ensure!(reports(&cluster.nodes[node].log()), "node {id} has not logged {causes:?}");
            Ok(())
        })
    }

    fn await_no_report(&self) -> Result<()> {
        eventually(|| {
            for id in 1..=3 {
                let body = http::get(self.site.cluster.pages(id), "/readyz")?.body;
                ensure!(body == "ready\n", "node {id} says {body}");
            }
            Ok(())
        })
    }

    fn restore_leaders(&self) -> Result<()> {
        let (router, election) = (self.site.cluster.router(), ElectLeadersRequest::default());
        eventually(|| {
            router.any()?.try_call(2, &election.clone().with_topic_partitions(None))?;
            for (index, replicas) in (0..).zip(ASSIGNMENT) {
                let leader = router.partition(TOPIC, index)?.leader_id.0;
                ensure!(leader == replicas[0], "node {leader} leads partition {index}");
            }
            Ok(())
        })
    }
}
