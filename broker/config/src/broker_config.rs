//! What the broker uses, typed.

mod http;
pub(crate) mod intent;
mod network;
mod quorum;
mod security;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use controller::maintenance::{DEMOTED, MAINTENANCE};
use controller::{QuorumConfig, Timeouts};
use kelda_coordinator::group::GroupConfig;
use kelda_coordinator::txn::TxnConfig;
use kelda_exposition::dialect::Dialects;
use protocol_compat::compression::{Codec, Compression};
use protocol_compat::ids::BrokerId;
use storage::log::Durability;

use self::network::{Network, is_any};
use super::cordon::{self, CORDONED_LOG_DIRS};
use super::error::{ConfigError, Problem};
use super::listener::Listener;
use super::settings::Settings;
use super::topic::TopicConfig;
use super::{consumer_groups, host_name, relations, share_groups, streams_groups, tiered};

pub use storage::disk::EngineSetting;

/// `process.roles`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roles {
    /// It serves clients.
    pub broker: bool,
    /// It has a vote in the metadata quorum.
    pub controller: bool,
}

/// What the broker uses. Kafka's names in the docs of the fields; none of these changes while the broker runs; what does is
/// read from [`super::dynamic::effective`].
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// `node.id`, or `broker.id`.
    pub node_id: BrokerId,
    /// `process.roles`.
    pub roles: Roles,
    /// `kelda.cluster.id`: refuse directories of other clusters, format empty ones for this one.
    pub cluster_id: Option<String>,
    /// `log.dirs`, or `log.dir`.
    pub log_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`.
    pub metadata_log_dir: Option<PathBuf>,
    /// `listeners`, those of the controller too.
    pub listeners: Vec<Listener>,
    /// `advertised.listeners`, or `listeners` with this machine's name in place of no host. Without those of the controller.
    pub advertised_listeners: Vec<Listener>,
    /// Whether `advertised.listeners` was set.
    pub has_advertised_listeners: bool,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// `replica.selector.class`: whether consumers are sent to replicas in their own racks.
    pub reads_from_closest: bool,
    /// `controller.listener.names`.
    pub controller_listener_names: Vec<String>,
    /// Where others reach this node's controller.
    pub controller_listeners: Vec<Listener>,
    /// `controller.quorum.voters`, or a dynamic quorum without.
    pub quorum: QuorumConfig,
    /// `controller.quorum.bootstrap.servers`.
    pub bootstrap_controllers: Vec<(String, u16)>,
    /// `controller.quorum.auto.join.enable`.
    pub joins_quorum: bool,
    /// `controller.quorum.*.ms`.
    pub quorum_timeouts: Timeouts,
    /// `inter.broker.listener.name`; `None` is the first one that is advertised, a plaintext one.
    pub inter_broker_listener: Option<String>,
    /// `kelda.admin.listener`: host and port of `/metrics` and the health checks; `None` for none.
    pub admin_listener: Option<(String, u16)>,
    /// `kelda.metrics.dialects`.
    pub metrics_dialects: Dialects,
    /// `kelda.cores`.
    pub num_cores: Option<usize>,
    /// `kelda.pool.threads`.
    pub pool_threads: Option<usize>,
    /// `kelda.engine`.
    pub engine: EngineSetting,
    /// `kelda.low.space.bytes`; `None` leaves it to the size of the disk.
    pub low_space_bytes: Option<u64>,
    /// `kelda.durability`, the default of topics.
    pub durability: Durability,
    /// What a topic without overrides uses.
    pub topic_defaults: TopicConfig,
    /// `auto.create.topics.enable`.
    pub auto_create_topics_enable: bool,
    /// `delete.topic.enable`.
    pub delete_topic_enable: bool,
    /// `num.partitions`.
    pub num_partitions: i32,
    /// `default.replication.factor`.
    pub default_replication_factor: i16,
    /// `message.max.bytes`.
    pub message_max_bytes: usize,
    /// `socket.request.max.bytes`.
    pub socket_request_max_bytes: usize,
    /// `socket.send.buffer.bytes`; `None` leaves it to the system.
    pub socket_send_buffer_bytes: Option<usize>,
    /// `socket.receive.buffer.bytes`; `None` leaves it to the system.
    pub socket_receive_buffer_bytes: Option<usize>,
    /// `socket.listen.backlog.size`.
    pub socket_listen_backlog_size: i32,
    /// `connections.max.idle.ms`; below 0 in Kafka is never, here `Duration::MAX`.
    pub connections_max_idle: Duration,
    /// `queued.max.request.bytes`: bytes of requests that were read and not answered. Kafka's -1, no limit, is 256 MiB here.
    pub queued_max_bytes: usize,
    /// `fetch.max.bytes`.
    pub fetch_max_bytes: u32,
    /// `max.request.partition.size.limit`.
    pub max_request_partition_size_limit: usize,
    /// `max.incremental.fetch.session.cache.slots`.
    pub max_incremental_fetch_session_cache_slots: usize,
    /// `max.partitions.per.fetch.session`.
    pub max_partitions_per_fetch_session: usize,
    /// `offsets.topic.num.partitions`.
    pub offsets_topic_num_partitions: i32,
    /// Whether this broker is the only controller. Other brokers may have joined it.
    pub is_alone: bool,
    /// `offsets.topic.segment.bytes`.
    pub offsets_topic_segment_bytes: i32,
    /// `offsets.topic.compression.codec`.
    pub offsets_topic_compression: Compression,
    /// `offsets.commit.timeout.ms`.
    pub offsets_commit_timeout: Duration,
    /// Classic groups.
    pub group: GroupConfig,
    /// Transactions.
    pub transactions: TxnConfig,
    /// `log.retention.check.interval.ms`.
    pub log_retention_check_interval_ms: u64,
    /// `log.flush.offset.checkpoint.interval.ms`.
    pub log_flush_offset_checkpoint_interval_ms: u64,
    /// `log.flush.start.offset.checkpoint.interval.ms`.
    pub log_flush_start_offset_checkpoint_interval_ms: u64,
    /// `replica.lag.time.max.ms`: a follower that has not caught up for so long is not in sync.
    pub replica_lag_time_max: Duration,
    /// `replica.fetch.wait.max.ms`.
    pub replica_fetch_wait_max_ms: i32,
    /// `replica.fetch.min.bytes`.
    pub replica_fetch_min_bytes: i32,
    /// `replica.fetch.max.bytes`: of one partition.
    pub replica_fetch_max_bytes: i32,
    /// `replica.fetch.response.max.bytes`.
    pub replica_fetch_response_max_bytes: i32,
    /// `replica.high.watermark.checkpoint.interval.ms`.
    pub replica_high_watermark_checkpoint_interval_ms: u64,
    /// `broker.heartbeat.interval.ms`.
    pub broker_heartbeat_interval: Duration,
    /// `initial.broker.registration.timeout.ms`.
    pub initial_broker_registration_timeout: Duration,
    /// `broker.session.timeout.ms`.
    pub broker_session_timeout_ms: u64,
    /// `metadata.max.idle.interval.ms`.
    pub metadata_max_idle_interval_ms: u64,
    /// `metadata.log.max.record.bytes.between.snapshots`.
    pub metadata_snapshot_bytes_between: u64,
    /// `metadata.log.max.snapshot.interval.ms`.
    pub metadata_snapshot_interval_ms: u64,
    /// `metadata.log.segment.bytes`.
    pub metadata_log_segment_bytes: u64,
    /// `metadata.log.segment.ms`.
    pub metadata_log_segment_ms: u64,
    /// `metadata.max.retention.bytes`.
    pub metadata_max_retention_bytes: i64,
    /// `metadata.max.retention.ms`.
    pub metadata_max_retention_ms: i64,
    /// All values with their origins.
    pub settings: Arc<Settings>,
}

impl Default for BrokerConfig {
    /// A single node on loopback, port 9092, with its data in `./kelda-data`.
    fn default() -> Self {
        Self::of(Settings::default()).expect("the defaults are valid")
    }
}

impl BrokerConfig {
    /// Reads a `server.properties`, the environment and overrides, weakest first.
    ///
    /// # Errors
    /// The file cannot be read, or values are wrong: then all of them are named.
    pub fn load(file: Option<&Path>, overrides: &[String]) -> Result<Self, ConfigError> {
        let environment = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        });
        Self::of(Settings::load(file, environment, overrides)?)
    }

    /// Types what the settings say.
    ///
    /// # Errors
    /// Values that contradict each other, or that this release cannot honour.
    pub fn of(mut settings: Settings) -> Result<Self, ConfigError> {
        let mut reader = Reader { settings: &settings, problems: Vec::new(), warnings: Vec::new() };
        let node_id = reader.node_id();
        let roles = reader.roles();
        let bootstrap_controllers = reader.bootstrap_controllers();
        let quorum = reader.quorum(node_id, roles, !bootstrap_controllers.is_empty());
        let has_others = match &quorum {
            QuorumConfig::Static(voters) => voters.len() > 1,
            QuorumConfig::Dynamic | QuorumConfig::Joined(_) => bootstrap_controllers.len() > 1,
        };
        let mut network = reader.network(roles, has_others);
        network.name_controllers(node_id, &quorum);
        let is_on_one_host = quorum::is_on_loopback(&quorum, &bootstrap_controllers);
        if !is_on_one_host && (has_others || !roles.controller) {
            reader.require_reachable(&network);
        }
        let inter_broker_listener = reader.inter_broker_listener(&network, roles, is_on_one_host);
        reader.security(&network);
        reader.intent(&network, roles);
        reader.slips(&network);
        let cluster_id = reader.cluster_id();
        let admin_listener = reader.http_listener("kelda.admin.listener", 9404);
        reader.http_listener(http::SCHEMA_REGISTRY, 8081);
        reader.console_registry();
        let reads_from_closest = reader.reads_from_closest();
        reader.contradictions();
        reader.tiered_storage(roles, has_others);
        if !reader.problems.is_empty() {
            return Err(ConfigError::Invalid(reader.problems));
        }
        let warnings = reader.warnings;
        settings.warnings.extend(warnings);
        let read = Typed(&settings);
        let log_dirs =
            if settings.explicit_value("log.dirs").is_some() { "log.dirs" } else { "log.dir" };
        let optional_path =
            |name| Some(settings.text(name)).filter(|text| !text.is_empty()).map(PathBuf::from);
        let optional_count =
            |name| settings.optional_int(name).and_then(|n| usize::try_from(n).ok());
        let topic_defaults = TopicConfig::of_settings(&settings);
        let is_alone = roles.broker
            && roles.controller
            && match &quorum {
                QuorumConfig::Static(voters) => voters.len() == 1,
                QuorumConfig::Dynamic | QuorumConfig::Joined(_) => bootstrap_controllers.len() < 2,
            };
        Ok(Self {
            node_id,
            roles,
            cluster_id,
            log_dirs: settings.list(log_dirs).map(PathBuf::from).collect(),
            metadata_log_dir: optional_path("metadata.log.dir"),
            listeners: network.listeners,
            advertised_listeners: network.advertised,
            has_advertised_listeners: network.is_advertised,
            rack: Some(settings.text("broker.rack"))
                .filter(|rack| !rack.is_empty())
                .map(str::to_owned),
            reads_from_closest,
            controller_listener_names: network.controller_names,
            controller_listeners: network.controllers,
            quorum,
            bootstrap_controllers,
            joins_quorum: settings.flag("controller.quorum.auto.join.enable"),
            quorum_timeouts: Timeouts {
                election_ms: read.unsigned("controller.quorum.election.timeout.ms"),
                backoff_max_ms: read.unsigned("controller.quorum.election.backoff.max.ms"),
                fetch_ms: read.unsigned("controller.quorum.fetch.timeout.ms"),
                retry_ms: read.unsigned("controller.quorum.retry.backoff.ms"),
            },
            inter_broker_listener,
            admin_listener,
            metrics_dialects: Dialects::of(settings.list("kelda.metrics.dialects")),
            num_cores: optional_count("kelda.cores"),
            pool_threads: optional_count("kelda.pool.threads"),
            engine: match settings.text("kelda.engine") {
                "uring" => EngineSetting::Uring,
                "plain" => EngineSetting::Plain,
                _ => EngineSetting::Auto,
            },
            low_space_bytes: settings
                .optional_int("kelda.low.space.bytes")
                .and_then(|bytes| u64::try_from(bytes).ok()),
            durability: topic_defaults.log.durability,
            topic_defaults,
            auto_create_topics_enable: settings.flag("auto.create.topics.enable"),
            delete_topic_enable: settings.flag("delete.topic.enable"),
            num_partitions: read.int("num.partitions"),
            default_replication_factor: read.short("default.replication.factor"),
            message_max_bytes: read.size("message.max.bytes"),
            socket_request_max_bytes: read.size("socket.request.max.bytes"),
            socket_send_buffer_bytes: optional_count("socket.send.buffer.bytes"),
            socket_receive_buffer_bytes: optional_count("socket.receive.buffer.bytes"),
            socket_listen_backlog_size: read.int("socket.listen.backlog.size"),
            connections_max_idle: u64::try_from(settings.int("connections.max.idle.ms"))
                .map_or(Duration::MAX, Duration::from_millis),
            queued_max_bytes: optional_count("queued.max.request.bytes")
                .filter(|bytes| *bytes > 0)
                .unwrap_or(256 << 20),
            fetch_max_bytes: u32::try_from(settings.int("fetch.max.bytes")).unwrap_or(u32::MAX),
            max_request_partition_size_limit: read.size("max.request.partition.size.limit"),
            max_incremental_fetch_session_cache_slots: read
                .size("max.incremental.fetch.session.cache.slots"),
            max_partitions_per_fetch_session: read.size("max.partitions.per.fetch.session"),
            offsets_topic_num_partitions: read.int("offsets.topic.num.partitions"),
            is_alone,
            offsets_topic_segment_bytes: read.int("offsets.topic.segment.bytes"),
            offsets_topic_compression: u8::try_from(
                settings.int("offsets.topic.compression.codec"),
            )
            .ok()
            .and_then(Codec::from_id)
            .unwrap_or(Codec::None)
            .into(),
            offsets_commit_timeout: read.millis("offsets.commit.timeout.ms"),
            group: read.group(node_id),
            transactions: TxnConfig {
                timeout_max_ms: read.int("transaction.max.timeout.ms"),
                is_verified: settings.flag("transaction.partition.verification.enable"),
                ids_max: read.size("kelda.transactional.ids.max"),
                id_expiration: read.millis("transactional.id.expiration.ms"),
                expiry_check_interval: read
                    .millis("transaction.remove.expired.transaction.cleanup.interval.ms"),
            },
            log_retention_check_interval_ms: read.unsigned("log.retention.check.interval.ms"),
            log_flush_offset_checkpoint_interval_ms: read
                .unsigned("log.flush.offset.checkpoint.interval.ms"),
            log_flush_start_offset_checkpoint_interval_ms: read
                .unsigned("log.flush.start.offset.checkpoint.interval.ms"),
            replica_lag_time_max: read.millis("replica.lag.time.max.ms"),
            replica_fetch_wait_max_ms: read.int("replica.fetch.wait.max.ms"),
            replica_fetch_min_bytes: read.int("replica.fetch.min.bytes"),
            replica_fetch_max_bytes: read.int("replica.fetch.max.bytes"),
            replica_fetch_response_max_bytes: read.int("replica.fetch.response.max.bytes"),
            replica_high_watermark_checkpoint_interval_ms: read
                .unsigned("replica.high.watermark.checkpoint.interval.ms"),
            broker_heartbeat_interval: read.millis("broker.heartbeat.interval.ms"),
            initial_broker_registration_timeout: read
                .millis("initial.broker.registration.timeout.ms"),
            broker_session_timeout_ms: read.unsigned("broker.session.timeout.ms"),
            metadata_max_idle_interval_ms: read.unsigned("metadata.max.idle.interval.ms"),
            metadata_snapshot_bytes_between: read
                .unsigned("metadata.log.max.record.bytes.between.snapshots"),
            metadata_snapshot_interval_ms: read.unsigned("metadata.log.max.snapshot.interval.ms"),
            metadata_log_segment_bytes: read.unsigned("metadata.log.segment.bytes"),
            metadata_log_segment_ms: read.unsigned("metadata.log.segment.ms"),
            metadata_max_retention_bytes: settings.int("metadata.max.retention.bytes"),
            metadata_max_retention_ms: settings.int("metadata.max.retention.ms"),
            settings: Arc::new(settings),
        })
    }
}

/// Numbers whose bounds the table keeps; where Kafka keeps none, a negative one counts as 0.
struct Typed<'a>(&'a Settings);

impl Typed<'_> {
    fn int(&self, name: &str) -> i32 {
        i32::try_from(self.0.int(name)).unwrap_or(i32::MAX)
    }

    fn short(&self, name: &str) -> i16 {
        i16::try_from(self.0.int(name)).unwrap_or(i16::MAX)
    }

    fn unsigned(&self, name: &str) -> u64 {
        u64::try_from(self.0.int(name)).unwrap_or(0)
    }

    fn size(&self, name: &str) -> usize {
        usize::try_from(self.0.int(name)).unwrap_or(0)
    }

    fn millis(&self, name: &str) -> Duration {
        Duration::from_millis(self.unsigned(name))
    }

    fn group(&self, node: BrokerId) -> GroupConfig {
        GroupConfig {
            session_timeout_min: self.millis("group.min.session.timeout.ms"),
            session_timeout_max: self.millis("group.max.session.timeout.ms"),
            initial_rebalance_delay: self.millis("group.initial.rebalance.delay.ms"),
            size_max: self.size("group.max.size"),
            offset_metadata_max: self.size("offset.metadata.max.bytes"),
            offsets_retention: Duration::from_secs(
                self.unsigned("offsets.retention.minutes").saturating_mul(60),
            ),
            keeps_unread_offsets: self.0.explicit_value("offsets.retention.minutes").is_none(),
            offsets_retention_check_interval: self.millis("offsets.retention.check.interval.ms"),
            groups_max: self.size("kelda.group.groups.max"),
            members_max: self.size("kelda.group.members.max"),
            consumer: consumer_groups::read(self.0, node),
            share: share_groups::read(self.0, node),
            streams: streams_groups::read(self.0, node),
            ..GroupConfig::default()
        }
    }
}

/// Reads what is more than one value, and notes what is wrong.
struct Reader<'a> {
    settings: &'a Settings,
    problems: Vec<Problem>,
    warnings: Vec<String>,
}

impl Reader<'_> {
    fn refuse(&mut self, name: &str, valid: impl Into<String>) {
        self.problems.push(self.settings.problem(name, valid));
    }

    fn node_id(&mut self) -> BrokerId {
        let old = self.settings.explicit_value("broker.id").map(|_| self.settings.int("broker.id"));
        let new = self.settings.explicit_value("node.id").map(|_| self.settings.int("node.id"));
        match (new, old) {
            (Some(new), Some(old)) if new != old => {
                self.refuse(
                    "broker.id",
                    format!("node.id is {new}: remove broker.id, or set both to the same value"),
                );
            }
            (None, Some(old)) if old < 0 => {
                self.refuse("broker.id", "expected a number of at least 0")
            }
            _ => {}
        }
        let id = new.or(old).unwrap_or_else(|| self.settings.int("node.id"));
        BrokerId(i32::try_from(id).unwrap_or(0))
    }

    fn cluster_id(&mut self) -> Option<String> {
        let id = self.settings.get("kelda.cluster.id")?.trim().to_owned();
        // Kafka's own are 22 characters; it takes any text for one, and test tools give it `test-cluster`.
        if id.is_empty() || id.chars().any(char::is_control) {
            self.refuse(
                "kelda.cluster.id",
                "expected a non-empty string without control characters",
            );
        }
        Some(id)
    }

    fn reads_from_closest(&mut self) -> bool {
        const NAME: &str = "replica.selector.class";
        let class = self.settings.get(NAME).unwrap_or_default().trim();
        match class.strip_prefix("org.apache.kafka.common.replica.") {
            Some("RackAwareReplicaSelector") => true,
            Some("LeaderSelector") => false,
            None if class.is_empty() => false,
            _ => {
                self.refuse(
                    NAME,
                    "expected org.apache.kafka.common.replica.RackAwareReplicaSelector, or an empty value",
                );
                false
            }
        }
    }

    fn roles(&mut self) -> Roles {
        let has = |role: &str| self.settings.list("process.roles").any(|it| it == role);
        let roles = Roles { broker: has("broker"), controller: has("controller") };
        if !roles.broker && !roles.controller {
            self.refuse("process.roles", "expected broker, controller, or both");
        }
        roles
    }

    fn tiered_storage(&mut self, roles: Roles, has_others: bool) {
        for (name, reason) in tiered::problems(self.settings) {
            self.refuse(&name, reason);
        }
        let needs_store = roles.broker && tiered::is_enabled(self.settings);
        match tiered::default_directory(self.settings).filter(|_| needs_store) {
            Some(_) if has_others || !roles.controller => self.refuse(
                tiered::STORAGE_URL,
                "expected a store that all brokers share, such as s3://bucket/prefix",
            ),
            Some(directory) if tiered::is_outside_volume(self.settings) => self.refuse(
                tiered::STORAGE_URL,
                format!(
                    "expected a bucket, or file://DIRECTORY on a persistent disk: the default, {}, \
                     is outside the volume of the log directory",
                    directory.display()
                ),
            ),
            _ => {}
        }
    }

    fn contradictions(&mut self) {
        for name in ["log.dirs", "log.dir"] {
            if self.settings.explicit_value(name).is_some()
                && self.settings.list(name).next().is_none()
            {
                self.refuse(name, "expected a directory or a comma-separated list of directories");
            }
        }
        let is_plural = self.settings.explicit_value("log.dirs").is_some();
        let log_dirs: Vec<_> =
            self.settings.list(if is_plural { "log.dirs" } else { "log.dir" }).collect();
        if let Err(valid) = cordon::check(self.settings.text(CORDONED_LOG_DIRS), &log_dirs) {
            self.refuse(CORDONED_LOG_DIRS, valid);
        }
        let bandwidth = "kelda.disk.bytes.per.second";
        if self.settings.optional_int(bandwidth).is_some_and(|it| (1..1 << 20).contains(&it)) {
            self.refuse(bandwidth, "expected 0, or at least 1048576: the unit is bytes");
        }
        if self.settings.flag(MAINTENANCE) {
            self.refuse(
                MAINTENANCE,
                "expected only as a dynamic config; use `kelda broker maintenance`",
            );
        }
        if self.settings.explicit_value(DEMOTED).is_some() {
            self.refuse(DEMOTED, "expected only as a dynamic config, which the controller sets");
        }
        let mut violations = relations::violations(self.settings);
        if tiered::is_enabled(self.settings) {
            violations.extend(relations::tiered_violations(self.settings));
        }
        for (name, valid) in violations {
            self.refuse(name, valid);
        }
        if !matches!(self.settings.int("offsets.topic.compression.codec"), 0..=4) {
            self.refuse(
                "offsets.topic.compression.codec",
                "expected 0 none, 1 gzip, 2 snappy, 3 lz4 or 4 zstd",
            );
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn load(values: &[&str]) -> Result<BrokerConfig, String> {
        let values: Vec<_> = values.iter().map(|text| (*text).to_owned()).collect();
        let settings = Settings::load(None, [], &values).map_err(|error| error.to_string())?;
        BrokerConfig::of(settings).map_err(|error| error.to_string())
    }

    #[test]
    fn the_default_is_a_node_that_serves() {
        let config = BrokerConfig::default();
        assert_eq!(config.node_id, BrokerId(1));
        assert_eq!(config.log_dirs, [PathBuf::from("kelda-data")]);
        assert_eq!(config.listeners.len(), 1);
        assert_eq!(config.listeners[0].port, 9092);
        assert!(!config.has_advertised_listeners);
        assert_eq!(config.listeners[0].host, "127.0.0.1");
        assert_eq!(config.quorum, QuorumConfig::Dynamic);
        assert_eq!(config.group, GroupConfig::default());
        assert_eq!(config.durability, Durability::Fsync);
        assert!(config.is_alone);
        assert_eq!(config.connections_max_idle, Duration::from_secs(600));
    }

    #[test]
    fn the_sample_for_production_is_valid() {
        let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/ops/server.properties");
        let config = BrokerConfig::load(Some(Path::new(sample)), &[]).expect("valid");
        assert_eq!(config.log_dirs, [PathBuf::from("/var/lib/kelda")]);
    }

    #[test]
    fn a_single_nodes_file_of_kafka_is_read() {
        let config = load(&[
            "process.roles=broker,controller",
            "broker.id=3",
            "controller.quorum.voters=3@localhost:9093",
            "listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093",
            "advertised.listeners=PLAINTEXT://example.org:19092,CONTROLLER://example.org:9093",
            "controller.listener.names=CONTROLLER",
            "inter.broker.listener.name=PLAINTEXT",
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "log.dirs=/a, /b",
            "broker.rack=r1",
            "queued.max.request.bytes=500000000",
        ])
        .expect("fine");
        assert_eq!(config.node_id, BrokerId(3));
        assert_eq!(
            config.quorum,
            QuorumConfig::Static(vec![(BrokerId(3), "localhost".into(), 9093)])
        );
        assert_eq!(config.log_dirs, [PathBuf::from("/a"), PathBuf::from("/b")]);
        assert_eq!(config.advertised_listeners.len(), 1);
        assert_eq!(config.advertised_listeners[0].port, 19092);
        assert_eq!(config.rack.as_deref(), Some("r1"));
        assert_eq!(config.queued_max_bytes, 500_000_000);
    }

    #[test]
    fn nodes_of_a_cluster_have_roles() {
        let voters = "controller.quorum.voters=1@a:9093,2@b:9093,3@c:9093";
        let both = load(&["node.id=2", voters, "listeners=PLAINTEXT://:9092,CONTROLLER://:9093"]);
        assert!(!both.expect("fine").is_alone);
        let broker = ["node.id=4", "process.roles=broker", voters, "listeners=PLAINTEXT://:9092"];
        assert!(load(&broker[..3]).expect_err("on loopback").contains("other machines"));
        let broker = load(&broker).expect("fine");
        assert_eq!(broker.roles, Roles { broker: true, controller: false });
        let alone = ["process.roles=controller", voters, "listeners=CONTROLLER://:9093"];
        assert!(!load(&alone).expect("fine").roles.broker);
    }

    #[test]
    fn what_the_environment_advertises_is_listened_on() {
        let variable = |value: &str| [("KAFKA_ADVERTISED_LISTENERS".to_owned(), value.to_owned())];
        let settings =
            Settings::load(None, variable("PLAINTEXT://broker:19092"), &[]).expect("fine");
        let config = BrokerConfig::of(settings).expect("fine");
        assert_eq!((config.listeners[0].host.as_str(), config.listeners[0].port), ("", 19092));
        assert_eq!(config.advertised_listeners[0].host, "broker");
        let listens = ["listeners=PLAINTEXT://:9092".to_owned()];
        let settings =
            Settings::load(None, variable("PLAINTEXT://broker:19092"), &listens).expect("fine");
        assert_eq!(BrokerConfig::of(settings).expect("fine").listeners[0].port, 9092);
    }

    #[test]
    fn a_node_without_listeners_binds_only_what_its_clients_need() {
        for (values, host) in [
            (&["advertised.listeners=PLAINTEXT://localhost:1"][..], "127.0.0.1"),
            (&["advertised.listeners=PLAINTEXT://[::1]:1"], "::1"),
            (&["advertised.listeners=PLAINTEXT://broker:1"], ""),
            (&["kelda.bind.all.interfaces=true"], ""),
            (
                &["kelda.bind.all.interfaces=true", "advertised.listeners=PLAINTEXT://localhost:1"],
                "",
            ),
            (&["kelda.bind.all.interfaces=true", "listeners=PLAINTEXT://localhost:1"], "localhost"),
        ] {
            assert_eq!(load(values).expect("valid").listeners[0].host, host, "{values:?}");
        }
    }

    #[test]
    fn contradictions_are_named() {
        for (values, part) in [
            (&["node.id=1", "broker.id=2"][..], "broker.id=2: node.id is 1"),
            (&["kelda.disk.bytes.per.second=125"], "the unit is bytes"),
            (&["process.roles="], "broker, controller, or both"),
            (&["process.roles=broker"], "expected the controllers"),
            (
                &["process.roles=broker", "controller.quorum.voters=1@h:1"],
                "lacks the controller role",
            ),
            (&["controller.quorum.voters=2@h:1"], "must be among the voters"),
            (&["controller.quorum.voters=1@h:1,2@h:2"], "add CONTROLLER://:9093"),
            (&["controller.quorum.voters=h:1"], "ID@HOST:PORT"),
            (&["listeners=A://:9092"], "A:PLAINTEXT"),
            (&["listeners=CONTROLLER://:9093"], "a broker needs a listener"),
            (&["listeners=PLAINTEXT://:9092,CONTROLLER://:9092"], "twice"),
            (
                &[
                    "advertised.listeners=OTHER://h:1",
                    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OTHER:PLAINTEXT",
                ],
                "OTHER is not defined",
            ),
            (&["advertised.listeners=PLAINTEXT://0.0.0.0:1"], "use a routable address"),
            (&["inter.broker.listener.name=X"], "no such listener"),
            (&["kelda.cluster.id=a\nb"], "without control characters"),
            (&["log.dirs="], "expected a directory"),
            (
                &["group.min.session.timeout.ms=2000000"],
                "at most group.max.session.timeout.ms (1800000)",
            ),
            (&["kelda.durability=none"], "fsync, page-cache"),
            (&["kelda.admin.listener=9404"], "HOST:PORT"),
            (&["kelda.admin.listener=localhost:http"], "HOST:PORT"),
            (
                &["replica.selector.class=com.acme.Nearest"],
                "replica.selector.class=com.acme.Nearest: expected org.apache.kafka.common.replica.RackAware",
            ),
        ] {
            let error = load(values).expect_err(part);
            assert!(error.contains(part), "{values:?}: {error}");
        }
    }
}
