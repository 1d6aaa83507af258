//! Three combined broker and controller nodes, and their settings.

use std::cell::OnceCell;
use std::path::PathBuf;
use std::rc::Rc;

use kelda_config::BrokerConfig;
use kelda_config::settings::Settings;
use protocol_compat::ids::BrokerId;
use tokio::task::spawn_local;

use super::model::MetadataModel;
use super::node::Node;
use super::os::network::address;
use super::random;

pub(super) const BROKER_PORT: u16 = 9092;
pub(super) const CONTROLLER_PORT: u16 = 9093;

/// Timeouts keep their defaults. Background work runs often enough to happen within a run.
const SETTINGS: &[&str] = &[
    "kelda.admin.listener=",
    "kelda.cluster.id=MkU3OEVBNTcwNTJENDM2Qg",
    "kelda.scrub.interval.ms=5000",
    "kelda.backup.interval.ms=0",
    "kelda.pool.threads=3",
    "auto.create.topics.enable=false",
    "group.initial.rebalance.delay.ms=0",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "log.roll.ms=8000",
    "log.cleaner.backoff.ms=2000",
    "log.cleaner.dedupe.buffer.size=1100000",
    "log.cleaner.io.buffer.size=16384",
    "log.index.interval.bytes=256",
    "log.index.size.max.bytes=4096",
    "log.retention.check.interval.ms=1000",
    "log.segment.delete.delay.ms=500",
];

/// Frequent snapshots, so that lagging voters have to fetch one.
const SNAPSHOT_SETTINGS: &[&str] = &[
    "metadata.log.max.record.bytes.between.snapshots=4096",
    "metadata.log.segment.ms=3000",
    "metadata.max.retention.bytes=4096",
];

/// The URL only enables tiered storage: nodes get the simulated bucket.
const TIERED_SETTINGS: &[&str] = &[
    "kelda.remote.storage.url=file:///bucket",
    "remote.log.manager.task.interval.ms=900",
    "rlmm.config.remote.log.metadata.topic.num.partitions=1",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Durability {
    Fsync,
    PageCache,
}

pub(super) struct Cluster {
    pub nodes: [Rc<Node>; 3],
    /// A broker that is no controller. Only the scenario that adds it checks it.
    fourth: OnceCell<Rc<Node>>,
    pub durability: Durability,
    pub takes_snapshots: bool,
    pub is_tiered: bool,
    pub metadata: MetadataModel,
    settings: Vec<String>,
    overrides: Vec<String>,
}

impl Cluster {
    pub(super) fn start(durability: Durability) -> Rc<Self> {
        Self::start_with(durability, false, &[])
    }

    /// A cluster under `fsync` in which every node can move a replica.
    pub(super) fn start_with_two_log_dirs() -> Rc<Self> {
        let log_dirs = [(); 3].map(|()| vec!["/a".into(), "/b".into()]);
        Self::start_on(0, Some(log_dirs), (Durability::Fsync, false), Vec::new())
    }

    pub(super) fn start_tiered(durability: Durability) -> Rc<Self> {
        Self::start_with(durability, true, &[])
    }

    /// A cluster under `fsync` whose `overrides` replace the random choices of those settings.
    pub(super) fn start_configured(overrides: &'static [&'static str]) -> Rc<Self> {
        Self::start_with(Durability::Fsync, false, overrides)
    }

    /// A tiered cluster on three further machines for each `number`. It may be a copy of `like`.
    pub(super) fn site(number: u8, overrides: &[String], like: Option<&Self>) -> Rc<Self> {
        let log_dirs = like.map(|it| it.nodes.each_ref().map(|node| node.log_dirs.clone()));
        Self::start_on(number * 3, log_dirs, (Durability::Fsync, true), overrides.to_vec())
    }

    /// As [`Self::site`], without tiered storage.
    pub(super) fn untiered_site(number: u8, overrides: &[String]) -> Rc<Self> {
        Self::start_on(number * 3, None, (Durability::Fsync, false), overrides.to_vec())
    }

    pub(super) fn start_with(
        durability: Durability,
        is_tiered: bool,
        overrides: &[&str],
    ) -> Rc<Self> {
        let overrides = overrides.iter().map(ToString::to_string).collect();
        Self::start_on(0, None, (durability, is_tiered), overrides)
    }

    fn start_on(
        machines: u8,
        log_dirs: Option<[Vec<PathBuf>; 3]>,
        (durability, is_tiered): (Durability, bool),
        overrides: Vec<String>,
    ) -> Rc<Self> {
        let takes_snapshots = random::one_in(2);
        let voters =
            [1, 2, 3].map(|id| format!("{id}@{}", address(machines + id, CONTROLLER_PORT)));
        let mode = if durability == Durability::Fsync { "fsync" } else { "page-cache" };
        let mut settings = vec![
            format!("controller.quorum.voters={}", voters.join(",")),
            format!("kelda.durability={mode}"),
            format!("kelda.low.space.bytes={}", random::pick(&[0, 16_384])),
            format!("replica.lag.time.max.ms={}", random::pick(&[2000, 30_000])),
            format!(
                "replica.high.watermark.checkpoint.interval.ms={}",
                random::pick(&[1000, 5000, 5000])
            ),
        ];
        if is_tiered {
            settings.extend(TIERED_SETTINGS.iter().map(ToString::to_string));
            settings
                .push(format!("follower.fetch.last.tiered.offset.enable={}", random::one_in(2)));
        }
        tracing::info!(?settings, takes_snapshots, "SIM cluster");
        let fixed = SETTINGS.iter().chain(SNAPSHOT_SETTINGS.iter().filter(|_| takes_snapshots));
        settings.extend(fixed.map(ToString::to_string));
        let original = |id: u8| log_dirs.as_ref().map(|it| it[usize::from(id) - 1].clone());
        let nodes = [1, 2, 3].map(|id| Node::new(id, machines + id, original(id)));
        let metadata = MetadataModel::default();
        let cluster = Rc::new(Self {
            nodes,
            fourth: OnceCell::new(),
            durability,
            takes_snapshots,
            is_tiered,
            metadata,
            settings,
            overrides,
        });
        for node in &cluster.nodes {
            spawn_local(Rc::clone(node).supervise(Rc::clone(&cluster)));
        }
        cluster
    }

    /// Starts node 4 on the next machine.
    pub(super) fn add_broker(self: &Rc<Self>) -> Rc<Node> {
        let node = self.fourth.get_or_init(|| Node::new(4, self.nodes[2].machine.id + 1, None));
        spawn_local(Rc::clone(node).supervise(Rc::clone(self)));
        Rc::clone(node)
    }

    pub(super) fn node(&self, id: BrokerId) -> &Rc<Node> {
        self.nodes
            .iter()
            .chain(self.fourth.get())
            .find(|node| node.id == id)
            .expect("a node of the cluster")
    }

    /// The settings for one start of a node.
    pub(super) fn config(&self, node: &Node) -> BrokerConfig {
        let [broker, controller] =
            [BROKER_PORT, CONTROLLER_PORT].map(|port| address(node.machine.id, port));
        let log_dirs: Vec<_> = node.log_dirs.iter().map(|dir| dir.to_string_lossy()).collect();
        let mut settings = self.settings.clone();
        settings.extend([
            format!("node.id={}", node.id),
            match node.id.0 {
                4 => format!("listeners=PLAINTEXT://{broker}"),
                _ => format!("listeners=PLAINTEXT://{broker},CONTROLLER://{controller}"),
            },
            format!("advertised.listeners=PLAINTEXT://{broker}"),
            format!("log.dirs={}", log_dirs.join(",")),
            format!("kelda.direct.io.min.bytes={}", random::pick(&[0, 1, 200])),
            format!("kelda.cores={}", random::within(if self.is_tiered { 1..3 } else { 1..5 })),
            format!("kelda.journal.bytes={}", random::pick(&[0, 128 << 10, 512 << 10, 512 << 10])),
        ]);
        settings.extend((node.id.0 == 4).then(|| "process.roles=broker".to_owned()));
        // Nodes with three cores soon share a journal, and their other work takes turns.
        let has_own_cores = self.overrides.iter().any(|it| it.starts_with("kelda.cores="));
        if settings.iter().any(|it| it == "kelda.cores=3") && !has_own_cores {
            settings.push("kelda.disk.operations.per.second=200".to_owned());
        }
        // `ID:NAME=VALUE` applies to one node.
        let prefix = format!("{}:", node.id);
        let own = self.overrides.iter().map(|it| it.strip_prefix(&prefix).unwrap_or(it));
        for setting in own.filter(|it| !it.starts_with(|first: char| first.is_ascii_digit())) {
            settings.retain(|it| it.split('=').next() != setting.split('=').next());
            settings.push(setting.to_owned());
        }
        let settings = Settings::load(None, [], &settings).expect("known settings");
        BrokerConfig::of(settings).expect("valid settings")
    }
}
