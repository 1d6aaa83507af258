//! A cluster with the topics and clients that the operations use. Node 1 leads every partition.

use std::{fs, thread};

use anyhow::{Result, ensure};
use integration::harness::{Broker, Cluster};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::{Router, success};
use integration::wire::{Client, set_topic_config, unique};
use kafka_protocol::protocol::Request;

use super::groups::{ClassicGroup, SESSION_MS, consumer_join};
use super::history::History;
use super::meter::Meter;
use super::partitions::{self, LIMIT, Partitions, retry};

/// The topic of most operations: one partition with one replica, which holds the history.
pub(crate) const TOPIC: &str = "work";
/// One partition with three replicas.
pub(crate) const REPLICATED: &str = "replicated";
/// [`WIDE_PARTITIONS`] partitions with three replicas.
pub(crate) const WIDE: &str = "wide";
pub(crate) const WIDE_PARTITIONS: i32 = 64;
pub(crate) const REPLICAS: &[i32] = &[1, 2, 3];
const INTERNAL: [&str; 3] = ["__consumer_offsets", "__transaction_state", "__share_group_state"];

/// The defaults of the intervals that the test harness shortens.
pub(crate) const DEFAULTS: [(&str, &str); 2] = [
    ("log.retention.check.interval.ms", "300000"),
    ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "10000"),
];
/// Keeps leaders in place while set-up saturates the machine.
pub(crate) const PATIENT: [(&str, &str); 2] =
    [("broker.session.timeout.ms", "60000"), ("kelda.stall.timeout.ms", "60000")];
/// The kernel does not count io_uring's bytes for a process, and it would count the scrubber's.
pub(crate) const COUNTABLE: [(&str, &str); 2] =
    [("kelda.engine", "plain"), ("kelda.scrub.bytes.per.second", "0")];

/// Configures a cluster without starting it. Later settings replace earlier ones.
pub(crate) fn configure(nodes: usize, settings: &[&[(&str, &str)]]) -> Cluster {
    let cluster = Cluster::unstarted(nodes, &DEFAULTS);
    for node in &cluster.nodes {
        node.set("default.replication.factor", &nodes.to_string());
        node.set("offsets.topic.replication.factor", &nodes.to_string());
        settings.concat().iter().for_each(|(name, value)| node.set(name, value));
    }
    cluster
}

/// A router, once all nodes are unfenced.
pub(crate) fn router(nodes: &[Broker]) -> Result<Router> {
    unfenced(nodes.iter().map(Broker::address).collect(), nodes.len())
}

/// A router, once this many brokers are unfenced.
pub(crate) fn unfenced(bootstrap: Vec<String>, count: usize) -> Result<Router> {
    let router = Router::new(bootstrap).with_timeout(LIMIT);
    retry(|| {
        let brokers = router.any()?.try_metadata(12, &[])?.brokers.len();
        ensure!(brokers == count, "only {brokers} brokers are unfenced");
        Ok(())
    })?;
    Ok(router)
}

/// Kills the nodes and deletes their partitions, for which one thread would need many minutes.
pub(crate) fn remove(mut cluster: Cluster) {
    const THREADS: usize = 32;
    cluster.nodes.iter_mut().filter(|node| node.pid().is_some()).for_each(Broker::end_anyhow);
    let entries = cluster.nodes.iter().flat_map(|node| fs::read_dir(node.data())).flatten();
    let paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    thread::scope(|scope| {
        for paths in paths.chunks(paths.len() / THREADS + 1) {
            scope.spawn(move || paths.iter().for_each(|path| _ = fs::remove_dir_all(path)));
        }
    });
}

/// Sends requests in batches without waiting for each response.
pub(crate) fn pipeline<R: Request>(
    client: &mut Client,
    version: i16,
    requests: impl Iterator<Item = R>,
) -> Result<Vec<R::Response>> {
    let mut responses = Vec::new();
    for requests in requests.collect::<Vec<_>>().chunks(100) {
        let sent = requests.iter().map(|request| client.send(version, request));
        for id in sent.collect::<Result<Vec<_>>>()? {
            responses.push(client.receive::<R>(version, id)?);
        }
    }
    Ok(responses)
}

pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) router: Router,
    pub(crate) history: History,
    /// Partitions without traffic, which fetch and share sessions include.
    pub(crate) idle: Partitions,
    pub(crate) classic: ClassicGroup,
    pub(crate) connections: Vec<Client>,
    /// The newest timestamp in [`TOPIC`], which rolls move ahead of the clock.
    timestamp: i64,
}

impl Rig {
    /// Starts nodes that have only [`TOPIC`].
    pub(crate) fn start(nodes: usize, cores: i32, history: History) -> Result<Self> {
        let (cores, session) = (cores.to_string(), SESSION_MS.to_string());
        let own = [
            ("kelda.cores", &*cores),
            ("group.consumer.max.session.timeout.ms", &session),
            ("group.consumer.session.timeout.ms", &session),
            ("log.segment.delete.delay.ms", "0"),
        ];
        let mut cluster = configure(nodes, &[&PATIENT, &COUNTABLE, &own]);
        cluster.start_all();
        let router = router(&cluster.nodes)?;
        router.create(TOPIC, &[&[1]], &[])?;
        let node = cluster.node(1);
        retry(|| node.connect().try_offset(TOPIC, 0, -1))?;
        node.stop();
        history.write(&node.data().join(format!("{TOPIC}-0")))?;
        node.start_again();
        let end = retry(|| node.connect().try_offset(TOPIC, 0, -1))?;
        ensure!(end == history.records(), "the history ends at offset {end}");
        let (idle, classic, connections) = Default::default();
        Ok(Self { cluster, router, history, idle, classic, connections, timestamp: 0 })
    }

    /// Starts three nodes with everything that the matrix needs.
    pub(crate) fn start_full(cores: i32, history: History) -> Result<Self> {
        let mut rig = Self::start(3, cores, history)?;
        for topic in INTERNAL {
            rig.router.create(topic, &[&[1]], &[("cleanup.policy", "compact")])?;
        }
        rig.router.create(REPLICATED, &[REPLICAS], &[])?;
        rig.router.create(WIDE, &[REPLICAS; WIDE_PARTITIONS as usize], &[])?;
        rig.idle.insert(WIDE.to_owned(), (0..WIDE_PARTITIONS).collect());
        partitions::write(&rig.router, rig.idle.clone(), -1)?;
        rig.add_members(1)?;
        Ok(rig)
    }

    pub(crate) fn connect(&self) -> Result<Client> {
        Client::connect(&self.cluster.nodes[0].address())
    }

    pub(crate) fn meter(&self) -> Meter {
        Meter::of(&self.cluster.nodes)
    }

    /// Adds members to the classic group and to the consumer group.
    pub(crate) fn add_members(&mut self, count: i32) -> Result<()> {
        for _ in 0..count {
            self.classic.add(self.connect()?)?;
        }
        self.classic.rebalance()?;
        let joins = (0..count).map(|_| consumer_join(&unique("member"), WIDE));
        let responses = pipeline(&mut self.connect()?, 1, joins)?;
        responses.iter().try_for_each(|it| success("ConsumerGroupHeartbeat", it.error_code))
    }

    /// Sets `kelda.durability` on every topic that an operation writes.
    pub(crate) fn set_durability(&self, mode: &str) -> Result<()> {
        let mut client = self.connect()?;
        for topic in [TOPIC, REPLICATED, WIDE].into_iter().chain(INTERNAL) {
            set_topic_config(&mut client, topic, "kelda.durability", mode);
        }
        Ok(())
    }

    /// A batch of one 100-byte record, at least `gap_ms` newer than all earlier ones.
    pub(crate) fn batch(&mut self, gap_ms: i64) -> Batch {
        self.timestamp = self.timestamp.max(now_ms()) + gap_ms;
        Batch::of(vec![Record::value(&"v".repeat(100)).at(self.timestamp)])
    }

    /// Writes a record to partition 0 with `acks=all`, and returns its offset.
    pub(crate) fn write(&mut self, client: &mut Client, topic: &str, gap_ms: i64) -> Result<i64> {
        let response = client.try_produce(9, topic, 0, -1, self.batch(gap_ms).bytes())?;
        success("Produce", response.error_code)?;
        Ok(response.base_offset)
    }
}
