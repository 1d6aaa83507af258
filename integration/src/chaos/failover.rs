//! How long a producer waits when something fails: stock librdkafka writes without a pause to a cluster of three whose leader is killed,
//! stopped or cut off, or whose active controller is killed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{Cluster, Kind, Network, repository, run as run_command, wait_for};
use crate::wire::Client;

const LIMIT: Duration = Duration::from_secs(60);
/// After such a gap the logs are printed.
const LOUD: Duration = Duration::from_secs(2);
/// For how long acknowledgements are at least watched after a failure.
const WATCHED: Duration = Duration::from_secs(5);
/// A failure ends after this time, even if the producer still waits.
const FAILURE_MAX: Duration = Duration::from_secs(45);
/// How long the producer runs undisturbed before each fault.
const SETTLING: Duration = Duration::from_secs(1);

/// What fails.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Failure {
    /// `kill -9` of the leader.
    KilledLeader,
    /// SIGTERM to the leader.
    StoppedLeader,
    /// `kill -9` of the active controller, which leads nothing that is written to.
    KilledController,
    /// The leader and the others do not hear of each other; the producer reaches all.
    IsolatedLeader,
}

/// All of them.
pub const FAILURES: [Failure; 4] = [
    Failure::KilledLeader,
    Failure::StoppedLeader,
    Failure::KilledController,
    Failure::IsolatedLeader,
];

/// What a run came to.
#[derive(Debug, Default)]
pub struct Gaps {
    /// The longest time between two acknowledgements, for each failure.
    pub gaps: BTreeMap<Failure, Vec<Duration>>,
    /// The time from the death of the active controller to the next topic.
    pub changes: Vec<Duration>,
    /// Acknowledged records. All of them were found once, in their order.
    pub acked: usize,
}

/// An acknowledgement: when, of what, at which offset.
struct Ack {
    at: Duration,
    value: u64,
    offset: i64,
}

/// The producer, killed when dropped.
struct Producer {
    child: Child,
    acks: PathBuf,
}

impl Producer {
    fn start(address: &str, topic: &str, folder: &Path) -> Result<Self> {
        let acks = folder.join("acks");
        let child = Command::new(python()?)
            .arg(repository().join("integration/failover/acks.py"))
            .args([address, topic])
            .stdout(Stdio::from(File::create(&acks)?))
            .spawn()?;
        Ok(Self { child, acks })
    }

    fn acks(&self) -> Result<Vec<Ack>> {
        let text = fs::read_to_string(&self.acks)?;
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        let ack = |line: &str| {
            let mut words = line.split(' ');
            Some(Ack {
                at: Duration::from_nanos(words.next()?.parse().ok()?),
                value: words.next()?.parse().ok()?,
                offset: words.next()?.parse().ok()?,
            })
        };
        whole.lines().map(|line| ack(line).with_context(|| line.to_owned())).collect()
    }

    /// The longest time without an acknowledgement since then, the one that goes on included.
    fn gap_since(&self, then: Duration) -> Result<Duration> {
        // Parsing takes time, which is no part of the last gap.
        let end = now();
        let times: Vec<_> = self.acks()?.iter().map(|ack| ack.at).chain([end]).collect();
        let pairs = times.windows(2).filter(|pair| pair[1] > then);
        pairs.map(|pair| pair[1].saturating_sub(pair[0])).max().context("no acknowledgement")
    }

    /// Whether another acknowledgement arrives within `limit`.
    fn advances(&self, limit: Duration) -> bool {
        let size = || self.acks.metadata().map_or(0, |it| it.len());
        let before = size();
        wait_for(limit, || (size() > before).then_some(())).is_some()
    }

    fn finish(&mut self) -> Result<Vec<Ack>> {
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        let ended = wait_for(2 * LIMIT, || self.child.try_wait().ok().flatten());
        let ended = ended.context("the producer does not end")?;
        ensure!(ended.success(), "the producer ended with {ended}");
        self.acks()
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// The interpreter that has the stock Python clients.
pub(super) fn python() -> Result<PathBuf> {
    let mut clients = Command::new(repository().join("integration/compat/compat.sh"));
    clients.args(["--installed", "python"]);
    Ok(Path::new(run_command(&clients, 10 * LIMIT)?.trim()).join("venv/bin/python"))
}

/// The clock of the producer.
pub(super) fn now() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    Duration::try_from(now).unwrap_or_default()
}

/// Each failure so often, one after the other.
///
/// # Errors
/// The producer ends, or a record that was acknowledged is not there once and in its order.
///
/// # Panics
/// When a broker cannot be started, or the cluster does not heal.
pub fn run(rounds: u32, settings: &[(&str, &str)]) -> Result<Gaps> {
    run_on(Kind::Kelda, rounds, settings)
}

/// As [`run`], on either kind of broker. Only Kelda's [`Gaps::changes`] are measured.
///
/// # Errors
/// As [`run`].
///
/// # Panics
/// As [`run`].
pub fn run_on(kind: Kind, rounds: u32, settings: &[(&str, &str)]) -> Result<Gaps> {
    let network = Network::new(3).context("only root may cut a network")?;
    let mut cluster = Cluster::unstarted_in(kind, &network, settings);
    cluster.start_all();
    let router = cluster.router();
    let has_all = || router.metadata().ok().filter(|it| it.brokers.len() == cluster.nodes.len());
    wait_for(LIMIT, has_all).context("a broker stays fenced")?;
    let topic = cluster.create_topic("failover", 1, &[("min.insync.replicas", "2")]);
    let folder = tempfile::tempdir()?;
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| node.address()).collect();
    let mut producer = Producer::start(&addresses.join(","), &topic, folder.path())?;
    let written = wait_for(LIMIT, || producer.acks().ok().filter(|acks| acks.len() > 100));
    ensure!(written.is_some(), "the producer does not begin");
    let mut gaps = Gaps::default();
    for failure in (0..rounds).flat_map(|_| FAILURES) {
        if failure == Failure::KilledController {
            let other = cluster.controller() % 3 + 1;
            cluster.reassign(&topic, &[other, other % 3 + 1, (other + 1) % 3 + 1]);
            cluster.elect_preferred(&topic);
        }
        ensure!(producer.advances(2 * LIMIT), "the producer does not resume");
        std::thread::sleep(SETTLING);
        let (leader, controller) = (cluster.leader(&topic, 0), cluster.controller());
        let index = usize::try_from(leader - 1)?;
        let begin = now();
        match failure {
            Failure::KilledLeader => cluster.node(leader).kill(),
            Failure::StoppedLeader => cluster.node(leader).stop(),
            Failure::KilledController if kind == Kind::Kafka => cluster.node(controller).kill(),
            Failure::KilledController => {
                cluster.node(controller).kill();
                let died = Instant::now();
                cluster.request_topic(&crate::wire::unique("next"), 1, &[]);
                gaps.changes.push(died.elapsed());
            }
            Failure::IsolatedLeader => network.isolate(index),
        }
        std::thread::sleep(WATCHED);
        producer.advances((begin + FAILURE_MAX).saturating_sub(now()));
        let gap = producer.gap_since(begin)?;
        println!("{failure:?} of {leader}, controller {controller}: {} ms", gap.as_millis());
        if gap > LOUD && kind == Kind::Kelda {
            cluster.nodes.iter().for_each(|node| eprintln!("{}\n", node.log_tail()));
        }
        gaps.gaps.entry(failure).or_default().push(gap);
        match failure {
            Failure::KilledLeader | Failure::StoppedLeader => cluster.node(leader).start_again(),
            Failure::KilledController => cluster.node(controller).start_again(),
            Failure::IsolatedLeader => network.heal(),
        }
        cluster.await_in_sync(&topic);
    }
    let acks = producer.finish()?;
    let leader = cluster.leader(&topic, 0);
    check(&acks, &mut cluster.node(leader).connect(), &topic)?;
    gaps.acked = acks.len();
    Ok(gaps)
}

fn check(acks: &[Ack], client: &mut Client, topic: &str) -> Result<()> {
    let (_, records) = client.read_all(topic, 0, 0);
    ensure!(
        records.len() == acks.len(),
        "{} records of {} acknowledged",
        records.len(),
        acks.len()
    );
    for (ack, record) in acks.iter().zip(&records) {
        let value = record.value.as_deref().unwrap_or_default();
        ensure!(
            (ack.offset, ack.value.to_string().as_bytes()) == (record.offset, value),
            "{} was acknowledged at {}, where {value:?} is",
            ack.value,
            ack.offset
        );
    }
    Ok(())
}
