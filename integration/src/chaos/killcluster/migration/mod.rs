//! Replaces the nodes of an Apache Kafka cluster with Kelda under load, and rolls back.

mod clients;
mod tiers;

use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use kafka_protocol::messages as m;

use self::clients::{Consumer, Producer, TOPIC};
use self::tiers::Tiers;
use super::{Load, PARTITIONS, leaders};
use crate::chaos::lanes::{Lane, Target, final_event, producer_id, read_everything, settle};
use crate::harness::{
    self, Broker, Controllers, Kind, PluginStore, build_kelda, eventually, kafka_nodes, retry_write,
};
use crate::history::{Event, Rules, check};
use crate::wire::batch::now_ms;
use crate::wire::requests::{text, topic_name};
use crate::wire::router::{Router, success};
use crate::wire::transactions::Generation;
use crate::wire::{set_topic_config, unique};

const BROKERS: usize = 3;
const SPREAD: &[&[i32]] = &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
const PACE: Duration = Duration::from_millis(500);
/// The timeouts between nodes keep their defaults.
const SETTINGS: &[(&str, &str)] = &[
    ("min.insync.replicas", "2"),
    ("auto.create.topics.enable", "false"),
    ("offsets.topic.num.partitions", "3"),
    ("offsets.topic.replication.factor", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.min.isr", "2"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "10000"),
    ("group.consumer.session.timeout.ms", "300000"),
    ("group.consumer.max.session.timeout.ms", "300000"),
    ("log.retention.check.interval.ms", "300000"),
    ("log.cleaner.dedupe.buffer.size", "2097152"),
    // Each implementation must read the other's snapshots.
    ("metadata.log.max.record.bytes.between.snapshots", "10000"),
    ("kelda.scrub.interval.ms", "2000"),
];
/// Overrides that Kafka 3.9 accepts and Kafka 4.0 does not.
const REMOVED_CONFIGS: &[(&str, &str)] =
    &[("message.downconversion.enable", "false"), ("segment.bytes", "100000")];
/// An idle topic, whose leader epoch files Kafka leaves empty.
const IDLE: &str = "idle";
const IDEMPOTENT: &str = "idempotent";

/// One migration.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// The release of Apache Kafka, such as `3.9.1`.
    pub release: &'static str,
    /// How the controllers are set up.
    pub controllers: Controllers,
    /// Whether nodes are killed while the cluster is mixed.
    pub kills: bool,
}

impl Case {
    /// Parses `RELEASE`, `RELEASE:separate`, `RELEASE:dynamic` or `RELEASE:killed`.
    ///
    /// # Errors
    /// The variant is unknown.
    pub fn parse(name: &'static str) -> Result<Self> {
        let (release, variant) = name.split_once(':').unwrap_or((name, ""));
        let controllers = match variant {
            "" | "killed" => Controllers::Combined,
            "separate" => Controllers::Separate,
            "dynamic" => Controllers::Dynamic,
            _ => bail!("unknown variant {variant}"),
        };
        Ok(Self { release, controllers, kills: variant == "killed" })
    }

    fn is_before_4(self) -> bool {
        self.release.starts_with("3.")
    }
}

/// Runs a migration, and returns a summary of what was verified.
///
/// # Errors
/// A record was lost or duplicated, a transaction hung, or a client or admin request failed.
///
/// # Panics
/// When a node does not start or does not stop cleanly.
pub fn run(case: Case) -> Result<String> {
    run_with(case, SETTINGS, None)
}

/// As [`run`], with Aiven's plugin and topics whose sealed segments are only remote.
///
/// # Errors
/// As [`run`], or a broker does not upload, or does not serve what another one uploaded.
///
/// # Panics
/// As [`run`].
pub fn run_tiered(case: Case) -> Result<String> {
    let mut store = PluginStore::new()?;
    let summary = run_with(case, &[SETTINGS, &store.settings()].concat(), Some(Tiers::new()));
    let summary = summary.with_context(|| store.keep())?;
    let is_manifest =
        |it: &&std::path::PathBuf| it.extension().is_some_and(|it| it == "rsm-manifest");
    Ok(format!("{} remote segments, {summary}", store.objects().iter().filter(is_manifest).count()))
}

fn run_with(case: Case, settings: &[(&str, &str)], tiers: Option<Tiers>) -> Result<String> {
    let nodes = kafka_nodes(case.release, case.controllers, settings);
    let addresses: Vec<_> = nodes[..BROKERS].iter().map(Broker::address).collect();
    let router = Router::new(addresses.clone());
    let mut cluster = Mixed { case, nodes, addresses, router, tiers, started: Instant::now() };
    cluster.nodes.iter_mut().for_each(Broker::spawn);
    cluster.nodes[..BROKERS].iter_mut().for_each(Broker::wait_until_served);
    cluster.migrate().with_context(|| harness::save_logs(&cluster.nodes))
}

/// A client that takes paced steps on its own thread.
struct Paced<T> {
    steps: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<T>>,
}

impl<T: Send + 'static> Paced<T> {
    fn start(mut client: T, step: fn(&mut T) -> Result<()>) -> Self {
        let (steps, stop) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (counter, stopped) = (Arc::clone(&steps), Arc::clone(&stop));
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                step(&mut client).inspect_err(|error| eprintln!("a client failed: {error:#}"))?;
                counter.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(PACE);
            }
            Ok(client)
        });
        Self { steps, stop, thread }
    }

    fn finish(self) -> Result<T> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("a client panicked"))?
    }
}

/// All clients.
struct Clients {
    idempotent: Load,
    producers: Vec<Paced<Producer>>,
    consumers: Vec<Paced<Consumer>>,
    /// While set, the producers abort no transaction.
    only_commits: Arc<AtomicBool>,
}

impl Clients {
    /// Waits until each client has begun and completed a step.
    fn await_progress(&self) -> Result<()> {
        let counts = || {
            let producers = self.producers.iter().map(|it| (&it.steps, it.thread.is_finished()));
            let consumers = self.consumers.iter().map(|it| (&it.steps, it.thread.is_finished()));
            let all = producers.chain(consumers);
            all.map(|(steps, ended)| (!ended).then(|| steps.load(Ordering::Relaxed))).collect()
        };
        let before: Vec<Option<u64>> = counts();
        self.idempotent.await_progress(BROKERS)?;
        eventually(|| {
            let now: Vec<Option<u64>> = counts();
            let advanced = now.iter().zip(&before).all(|(now, then)| *now > then.map(|it| it + 1));
            ensure!(advanced || now.contains(&None), "clients stalled: {before:?}, then {now:?}");
            Ok(())
        })?;
        ensure!(!counts().contains(&None), "a client failed");
        Ok(())
    }
}

struct Mixed {
    case: Case,
    nodes: Vec<Broker>,
    addresses: Vec<String>,
    router: Router,
    tiers: Option<Tiers>,
    started: Instant,
}

impl Mixed {
    fn migrate(&mut self) -> Result<String> {
        let target = self.create_topics()?;
        let resent = Arc::default();
        let clients = self.start_clients(&target, &resent)?;
        clients.await_progress()?;
        self.check_tiers()?;
        self.await_healthy()?;
        let report =
            self.kelda(&["migrate", "check", &self.nodes[0].settings().to_string_lossy()])?;
        ensure!(
            report.contains("(0 on Kelda)") && report.contains("active controller"),
            "{report}"
        );
        for changed in [REMOVED_CONFIGS[0].0, "log.message.timestamp.after.max.ms"] {
            ensure!(report.contains(changed) == self.case.is_before_4(), "{report}");
        }

        for kind in [Kind::Kelda, Kind::Kafka] {
            self.replace_all(kind, &clients)?;
        }

        let Clients { idempotent, producers, consumers, .. } = clients;
        let mut plain = Vec::new();
        let mut lanes = idempotent.stop(&mut plain)?;
        settle(&mut lanes, &target, &mut plain, &resent)?;
        let records = plain.len();
        plain.extend(read_everything(&target, PARTITIONS)?);
        verify(&plain, true)?;
        let transactions = self.verify_transactions(producers, consumers)?;
        let seconds = self.started.elapsed().as_secs();
        Ok(format!("{records} idempotent records, {transactions} transactions, {seconds} s"))
    }

    fn create_topics(&self) -> Result<Target> {
        let topic = IDEMPOTENT.to_owned();
        let tiered = if self.tiers.is_some() { PluginStore::TOPIC_CONFIGS } else { &[] };
        let removed = if self.case.is_before_4() { REMOVED_CONFIGS } else { &[] };
        for (name, configs) in [(&*topic, tiered), (TOPIC, tiered), (IDLE, removed)] {
            retry_write(|| self.router.create(name, SPREAD, configs))?;
        }
        let leader = leaders(self.addresses.clone(), topic.clone());
        Ok(Target { leader, topic, patience: Duration::from_secs(20), pace: Some(PACE / 2) })
    }

    /// There is a client for each partition of the coordinators' topics.
    fn start_clients(&self, target: &Target, resent: &Arc<AtomicU64>) -> Result<Clients> {
        let (mut lanes, mut producers, mut consumers) = (Vec::new(), Vec::new(), Vec::new());
        let only_commits = Arc::default();
        for (partition, address) in (0..PARTITIONS).zip(&self.addresses) {
            let number = partition.unsigned_abs();
            lanes.push(Lane::new(number, partition, producer_id(address)?));
            let is_old = self.case.is_before_4() || number == 0;
            let generation = if is_old { Generation::First } else { Generation::Second };
            producers.push(Producer::start(
                &self.addresses,
                number,
                generation,
                Arc::clone(&only_commits),
            )?);
            consumers.push(if is_old {
                Consumer::classic(&self.addresses, number)?
            } else {
                Consumer::modern(&self.addresses, number)
            });
        }
        Ok(Clients {
            only_commits,
            idempotent: Load::start(lanes, target, resent),
            producers: producers
                .into_iter()
                .map(|it| Paced::start(it, Producer::transact))
                .collect(),
            consumers: consumers.into_iter().map(|it| Paced::start(it, Consumer::poll)).collect(),
        })
    }

    /// Replaces a standby controller, then the active one, so that a mixed quorum must elect.
    /// Separate brokers alternate with the controllers.
    fn replace_all(&mut self, kind: Kind, clients: &Clients) -> Result<()> {
        for round in 0..BROKERS {
            if self.case.controllers == Controllers::Separate {
                self.replace(round, kind, clients)?;
            }
            let active = self.active()?;
            let voters = self.nodes.len() - BROKERS..self.nodes.len();
            let left = voters.filter(|at| self.nodes[*at].kind() != kind);
            let next = left.max_by_key(|at| (*at == active) == (round > 0));
            self.replace(next.context("a controller is left")?, kind, clients)?;
            if self.case.kills && round < BROKERS - 1 {
                self.kill(kind, round, clients)?;
            }
        }
        if kind == Kind::Kelda {
            self.check_kelda()?;
        }
        Ok(())
    }

    fn replace(&mut self, at: usize, kind: Kind, clients: &Clients) -> Result<()> {
        let node = &mut self.nodes[at];
        node.stop();
        node.become_kind(kind);
        if let Some(tiers) = &self.tiers {
            if kind == Kind::Kafka {
                // Kafka's follower deletes the producer snapshot that it has just downloaded, and
                // would not index the abort of a transaction that is open at its new local start.
                clients.only_commits.store(true, Ordering::Relaxed);
                clients.await_progress()?;
            }
            // The node must then rebuild its epochs and producers from another broker's upload.
            tiers.await_only_remote(&self.router)?;
        }
        self.start(at, clients)?;
        clients.only_commits.store(false, Ordering::Relaxed);
        self.check_tiers()?;
        let topic = unique("admin");
        let through = Router::new(vec![self.addresses[at % BROKERS].clone()]);
        retry_write(|| through.create(&topic, &SPREAD[..1], &[]))?;
        through.delete(&topic)?;
        set_topic_config(&mut through.any()?, IDLE, "retention.ms", &format!("{}000000", at + 1));
        Ok(())
    }

    fn check_tiers(&mut self) -> Result<()> {
        self.tiers.as_mut().map_or(Ok(()), |tiers| tiers.check(&self.router))
    }

    /// Kills the active controller on the way in. On the way back, kills the only node of its kind.
    fn kill(&mut self, kind: Kind, round: usize, clients: &Clients) -> Result<()> {
        let single = if round == 0 { Kind::Kafka } else { Kind::Kelda };
        let at = match kind {
            Kind::Kelda => self.active()?,
            Kind::Kafka => {
                self.nodes.iter().position(|it| it.kind() == single).context("a node")?
            }
        };
        eprintln!("killing node {} ({:?})", at + 1, self.nodes[at].kind());
        self.nodes[at].kill();
        clients.await_progress().context("while a node is down")?;
        self.start(at, clients)
    }

    /// Starts a node, gives it back its partitions, and waits until all clients make progress.
    fn start(&mut self, at: usize, clients: &Clients) -> Result<()> {
        let started = now_ms();
        self.nodes[at].spawn();
        if at < BROKERS {
            self.nodes[at].wait_until_served();
        } else {
            let address = self.nodes[at].controller();
            harness::wait_for(Duration::from_secs(120), || TcpStream::connect(&address).ok())
                .context("a controller does not start")?;
        }
        eventually(|| {
            let quorum = self.quorum()?;
            let voters = &quorum.current_voters;
            ensure!(voters.iter().all(|it| it.last_caught_up_timestamp > started), "{voters:?}");
            Ok(())
        })?;
        self.await_healthy()?;
        let (seconds, active) = (self.started.elapsed().as_secs(), self.active()?);
        let kinds: Vec<_> = self.nodes.iter().map(Broker::kind).collect();
        eprintln!("{seconds} s: {kinds:?}; the active controller is node {}", active + 1);
        clients.await_progress()
    }

    /// Waits until every ISR is full and every partition has its preferred leader.
    fn await_healthy(&self) -> Result<()> {
        eventually(|| {
            let result = self.router.all_in_sync().and_then(|()| {
                let topics = self.router.metadata()?.topics;
                let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
                if partitions.all(|it| it.replica_nodes.first() == Some(&it.leader_id)) {
                    return Ok(());
                }
                let elect = m::ElectLeadersRequest::default().with_topic_partitions(None);
                bail!("leaders are not preferred: {:?}", self.router.any()?.try_call(2, &elect)?)
            });
            // Each attempt costs a JVM several connections.
            result.inspect_err(|_| std::thread::sleep(PACE))
        })
    }

    fn quorum(&self) -> Result<m::describe_quorum_response::PartitionData> {
        let mut response = self.router.any()?.try_call(1, &kelda_client::membership::describe())?;
        success("DescribeQuorum", response.error_code)?;
        let quorum = response.topics.pop().and_then(|mut it| it.partitions.pop());
        quorum.filter(|it| it.error_code == 0 && it.leader_id.0 > 0).context("no active controller")
    }

    /// The index of the active controller.
    fn active(&self) -> Result<usize> {
        Ok(usize::try_from(eventually(|| self.quorum())?.leader_id.0 - 1)?)
    }

    fn kelda(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(build_kelda());
        command.args(arguments).args(["-b", &self.addresses[0]]);
        harness::run(&command, Duration::from_secs(120))
    }

    /// Checks a cluster in which every node runs Kelda.
    fn check_kelda(&self) -> Result<()> {
        let report =
            self.kelda(&["migrate", "check", &self.nodes[0].settings().to_string_lossy()])?;
        ensure!(report.contains("(3 on Kelda)"), "{report}");
        for line in ["the peer supports", "the peer lacks", "rebuilding a damaged", "panicked at"] {
            ensure!(!self.nodes.iter().any(|node| node.has_logged(line)), "a node logged: {line}");
        }
        if self.case.is_before_4() {
            // Kafka 3.9 could not load the records of such a group.
            let join = m::ConsumerGroupHeartbeatRequest::default()
                .with_group_id(m::GroupId(text("new")))
                .with_member_id(text("member"))
                .with_rebalance_timeout_ms(1_000)
                .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]))
                .with_topic_partitions(Some(Vec::new()));
            eventually(|| {
                let code = self.router.coordinator(0, "new")?.try_call(1, &join)?.error_code;
                ensure!(code == 35, "ConsumerGroupHeartbeat returned error code {code}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the number of committed transactions.
    fn verify_transactions(
        &self,
        producers: Vec<Paced<Producer>>,
        consumers: Vec<Paced<Consumer>>,
    ) -> Result<i64> {
        let (mut history, mut committed, mut visible) = (Vec::new(), 0, Vec::new());
        for producer in producers {
            let producer = producer.finish()?;
            history.extend(producer.events);
            committed += producer.committed;
        }
        eventually(|| {
            let open =
                self.kelda(&["txn", "list", "--state=Ongoing,PrepareCommit,PrepareAbort"])?;
            ensure!(open.trim().is_empty(), "transactions do not complete:\n{open}");
            Ok(())
        })?;
        let hanging = self.kelda(&["txn", "hanging", "--older-than=0s"])?;
        ensure!(hanging.trim().is_empty(), "transactions hang:\n{hanging}");
        for partition in 0..PARTITIONS {
            let (end, (position, records)) = eventually(|| {
                let mut leader = self.router.leader(TOPIC, partition)?;
                let end = leader.try_offset(TOPIC, partition, -1)?;
                Ok((end, leader.try_read(TOPIC, partition, true)?))
            })?;
            let read = final_event(partition, end, position, records)?;
            if let Event::Final { records, .. } = &read {
                visible.extend(records.iter().map(|(_, value)| *value));
            }
            history.push(read);
        }
        verify(&history, false)?;
        visible.sort_unstable();
        ensure!(i64::try_from(visible.len())? == committed * i64::from(PARTITIONS));
        for consumer in consumers {
            let mut consumer = consumer.finish()?;
            consumer.poll()?;
            consumer.received.sort_unstable();
            let (received, written) = (consumer.received.len(), visible.len());
            ensure!(consumer.received == visible, "a group got {received} of {written} records");
        }
        Ok(committed)
    }
}

fn verify(history: &[Event], dense: bool) -> Result<()> {
    let verdicts = check(history, Rules { idempotent: true, dense });
    let first: Vec<_> = verdicts.iter().take(10).collect();
    ensure!(first.is_empty(), "{} anomalies, the first: {first:?}", verdicts.len());
    Ok(())
}
