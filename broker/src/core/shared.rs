//! What all cores share: immutable after the start, or atomics.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::time::Instant;

use kelda_config::BrokerConfig;
use protocol_compat::ids::{BrokerId, DirectoryId, Uuid};
use storage::disk::FileSystem;
use storage::log::DirectoryFailed;
use storage::unsynced_topics::UnsyncedTopics;
use tokio::sync::watch;

use super::mailbox::Mailbox;
use crate::authorization::Authorizer;
use crate::health::dead_letters::DeadLetters;
use crate::health::laggards::Laggards;
use crate::health::rejoin::Rejoin;
use crate::health::replicas::Replicas;
use crate::health::watchdog::Progress;
use crate::kraft::ActiveController;
use crate::kraft::assignments::Assignments;
use crate::log_dirs::Directories;
use crate::log_dirs::space::Urgency;
use crate::maintenance::cleaner::Cleaner;
use crate::metrics::history::History;
use crate::mirror::Sources;
use crate::net::OpenSockets;
use crate::net::cost::Costs;
use crate::net::limits::ConnectionLimits;
use crate::partition::refused::RefusedBatches;
use crate::quota::Quotas;
use crate::quota::replication::Throttles;
use crate::remote_log::RemoteStorage;
use crate::runtime::budget::{Budget, BudgetMetrics};
use crate::runtime::clock::monotonic;
use crate::runtime::cluster_clock::ClusterClock;
use crate::runtime::owners::Owners;
use crate::runtime::peers::Peers;
use crate::runtime::placement::{CoreId, Placement};
use crate::runtime::pool::Pool;
use crate::runtime::stats::queues::Queues;
use crate::runtime::stats::registry::Metrics;
use crate::runtime::tasks::{self, Supervisor};
use crate::security::Security;
use crate::telemetry::Telemetry;

/// Where a broker is in its life; the numbers are those of Kafka's metric `BrokerState`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub(crate) enum BrokerState {
    /// Logs are opened; no client is let in.
    Recovery = 2,
    /// It serves.
    Running = 3,
    /// It gives up what it leads.
    PendingShutdown = 6,
    /// It closes its logs.
    ShuttingDown = 7,
}

/// A [`BrokerState`] that all threads read.
#[derive(Debug)]
pub(crate) struct StateCell(AtomicU8);

impl Default for StateCell {
    fn default() -> Self {
        Self(AtomicU8::new(BrokerState::Recovery as u8))
    }
}

impl StateCell {
    /// The state now.
    #[must_use]
    pub(crate) fn get(&self) -> BrokerState {
        match self.0.load(Ordering::Acquire) {
            2 => BrokerState::Recovery,
            3 => BrokerState::Running,
            6 => BrokerState::PendingShutdown,
            _ => BrokerState::ShuttingDown,
        }
    }

    /// Goes on to a later state; an earlier one is not taken.
    pub(crate) fn advance(&self, state: BrokerState) {
        self.0.fetch_max(state as u8, Ordering::Release);
    }

    /// Whether the controller has compared this broker's logs with the metadata. Until then the
    /// topic configs may be older than the logs, and must not delete records.
    pub(crate) fn has_recovered(&self) -> bool {
        self.get() != BrokerState::Recovery
    }
}

/// When this broker last heard of the cluster, in milliseconds after the start. What has never been heard is not missed.
#[derive(Debug)]
pub(crate) struct Contact {
    start: Instant,
    controller_ms: AtomicU64,
    brokers_ms: AtomicU64,
    /// Of any follower's Fetch request, even a rejected one.
    follower_ms: AtomicU64,
    /// The session timeout of the controller that last renewed the session, or 0.
    session_ms: AtomicU64,
}

impl Default for Contact {
    fn default() -> Self {
        let never = || AtomicU64::new(u64::MAX);
        Self {
            start: monotonic(),
            controller_ms: never(),
            brokers_ms: never(),
            follower_ms: never(),
            session_ms: AtomicU64::new(0),
        }
    }
}

impl Contact {
    fn ms(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.start).as_millis()).unwrap_or(0)
    }

    /// The time since one of the fields was set.
    fn age_ms(&self, field: &AtomicU64) -> Option<u64> {
        let then_ms = Some(field.load(Ordering::Relaxed)).filter(|it| *it != u64::MAX)?;
        Some(self.ms(monotonic()).saturating_sub(then_ms))
    }

    /// Notes a follower's Fetch request.
    pub(crate) fn follower_fetched(&self, now: Instant) {
        self.follower_ms.store(self.ms(now), Ordering::Relaxed);
    }

    /// The controller has called the broker in service.
    pub(crate) fn in_service(&self, now: Instant) {
        self.controller_ms.store(self.ms(now), Ordering::Relaxed);
    }

    /// Another broker has: a follower that asks for more, or a leader that answers.
    pub(crate) fn replicated(&self, now: Instant) {
        self.brokers_ms.store(self.ms(now), Ordering::Relaxed);
    }
}

/// Shared by the cores of a broker.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The settings.
    pub config: Arc<BrokerConfig>,
    /// Id of the cluster.
    pub cluster_id: Arc<str>,
    /// Who owns what.
    pub placement: Placement,
    /// The cores' mailboxes.
    pub mailboxes: Vec<Mailbox>,
    /// Threads for what may block.
    pub pool: Pool,
    /// The active controller, and this node's part of the metadata quorum.
    pub controller: ActiveController,
    /// Files.
    pub fs: Arc<dyn FileSystem>,
    /// The log directories.
    pub directories: Arc<Directories>,
    /// The topics in which a power failure can lose, or has lost, acknowledged records.
    pub(crate) unsynced_topics: UnsyncedTopics,
    /// Compaction.
    pub cleaner: Arc<Cleaner>,
    /// Limits on connections.
    pub connections: Arc<ConnectionLimits>,
    /// The client sockets of all cores.
    pub sockets: OpenSockets,
    /// Limits on what clients use.
    pub quotas: Quotas,
    /// Limits on how fast replicas are filled.
    pub throttles: Throttles,
    /// Metrics that clients push.
    pub telemetry: Telemetry,
    /// For each core, the metadata offset up to which it has applied everything, logs opened.
    pub applied: Vec<watch::Sender<i64>>,
    /// The addresses that the listeners got, with their names.
    pub listening: Vec<(Arc<str>, SocketAddr)>,
    /// Where the broker is in its life.
    pub state: StateCell,
    /// When the controller was last heard of.
    pub contact: Contact,
    pub(crate) laggards: Laggards,
    pub(crate) dead_letters: DeadLetters,
    pub(crate) rejoin: Arc<Rejoin>,
    pub(crate) refused: RefusedBatches,
    /// What is counted for all cores.
    pub metrics: Metrics,
    /// Names this run of the process.
    pub incarnation: Uuid,
    /// The epoch that the controller gave this run; -1 before the registration.
    pub broker_epoch: AtomicI64,
    registered: tokio::sync::Notify,
    pub(crate) queues: Queues,
    pub(crate) tasks: &'static Supervisor,
    /// For each core, the metadata offset of the last topic deletion whose directories it renamed.
    pub(crate) deleted: Vec<watch::Sender<i64>>,
    pub(crate) authorizer: Option<Authorizer>,
    pub(crate) owners: Owners,
    pub(crate) assignments: Assignments,
    pub(crate) security: Arc<Security>,
    pub(crate) replicas: Replicas,
    pub(crate) progress: Progress,
    pub(crate) history: History,
    pub(crate) clock: ClusterClock,
    pub(crate) memory: Arc<Budget>,
    pub(crate) costs: Costs,
    /// `None` unless tiered storage is enabled.
    pub(crate) remote_storage: Option<Arc<RemoteStorage>>,
    /// `None` unless the schema registry is enabled.
    pub(crate) schemas: Option<Arc<crate::schema_registry::Registry>>,
    pub(crate) sources: Sources,
}

/// What a broker is made of.
#[derive(Debug)]
pub(crate) struct Parts {
    /// See [`Shared::config`].
    pub config: Arc<BrokerConfig>,
    /// See [`Shared::cluster_id`].
    pub cluster_id: Arc<str>,
    /// One for each core.
    pub mailboxes: Vec<Mailbox>,
    /// See [`Shared::pool`].
    pub pool: Pool,
    /// See [`Shared::controller`].
    pub controller: ActiveController,
    /// See [`Shared::fs`].
    pub fs: Arc<dyn FileSystem>,
    /// See [`Shared::directories`].
    pub directories: Arc<Directories>,
    /// See [`Shared::metrics`].
    pub metrics: Metrics,
    /// See [`Shared::listening`].
    pub listening: Vec<(Arc<str>, SocketAddr)>,
}

impl Shared {
    pub(crate) fn with_security(parts: Parts, security: Arc<Security>) -> Self {
        let Parts { config, mailboxes, .. } = parts;
        let cores = u16::try_from(mailboxes.len()).unwrap_or(u16::MAX);
        let metadata_dir = config.metadata_log_dir.iter().chain(&config.log_dirs).next();
        let metadata_dir = metadata_dir.map_or_else(|| Path::new(""), PathBuf::as_path);
        let unsynced_topics = UnsyncedTopics::open(
            parts.directories.volumes.for_metadata(&parts.fs, metadata_dir),
            metadata_dir,
            parts.directories.previous_broker_epoch().is_some(),
        );
        let memory = parts.controller.memory().unwrap_or_else(|| Budget::of(&config));
        let registered = BudgetMetrics::new(Arc::clone(&memory));
        if let Err(error) = registered.and_then(|it| parts.metrics.register(it)) {
            tracing::error!(%error, "failed to register the memory metrics");
        }
        Self {
            memory,
            costs: Costs::default(),
            remote_storage: None,
            schemas: None,
            sources: Sources::default(),
            unsynced_topics,
            cluster_id: parts.cluster_id,
            placement: Placement::new(cores),
            owners: Owners::new(Placement::new(cores)),
            deleted: mailboxes.iter().map(|_| watch::Sender::new(-1)).collect(),
            authorizer: Authorizer::of(&config),
            assignments: Assignments::default(),
            security,
            replicas: Replicas::default(),
            history: History::default(),
            clock: ClusterClock::default(),
            progress: Progress::new(cores, &parts.directories),
            applied: mailboxes.iter().map(|_| watch::Sender::new(-1)).collect(),
            mailboxes,
            pool: parts.pool,
            controller: parts.controller,
            fs: parts.fs,
            directories: parts.directories,
            cleaner: Arc::new(Cleaner::new(&config.settings)),
            connections: Arc::default(),
            sockets: OpenSockets::default(),
            quotas: Quotas::new(&config.settings),
            throttles: Throttles::new(&config.settings, monotonic()),
            telemetry: Telemetry::new(&config.settings),
            listening: parts.listening,
            state: StateCell::default(),
            contact: Contact::default(),
            laggards: Laggards::default(),
            dead_letters: DeadLetters::default(),
            rejoin: Arc::default(),
            refused: RefusedBatches::default(),
            metrics: parts.metrics,
            incarnation: Uuid::new_v4(),
            broker_epoch: AtomicI64::new(-1),
            registered: tokio::sync::Notify::new(),
            queues: Queues::default(),
            tasks: crate::runtime::host::supervisor(),
            config,
        }
    }

    /// This broker.
    #[must_use]
    pub(crate) fn node_id(&self) -> BrokerId {
        self.config.node_id
    }

    /// The mailbox of a core.
    #[must_use]
    pub(crate) fn mailbox(&self, core: CoreId) -> &Mailbox {
        &self.mailboxes[core.index()]
    }

    /// Whether the broker is about to stop.
    #[must_use]
    pub(crate) fn is_stopping(&self) -> bool {
        self.state.get() >= BrokerState::PendingShutdown
    }

    /// This broker's epoch.
    #[must_use]
    pub(crate) fn broker_epoch(&self) -> i64 {
        self.broker_epoch.load(Ordering::Relaxed)
    }

    /// Takes the epoch that the controller gave.
    pub(crate) fn set_broker_epoch(&self, epoch: i64) {
        self.broker_epoch.store(epoch, Ordering::Relaxed);
        self.registered.notify_waiters();
    }

    /// Waits until the broker has an epoch.
    pub(crate) async fn await_registration(&self) {
        let registered = self.registered.notified();
        if self.broker_epoch() < 0 {
            tasks::idle(registered).await;
        }
    }

    /// Whether the controller has been silent for so long that it may have given to others what this broker has led. Or there is none.
    #[must_use]
    pub(crate) fn is_unheard(&self) -> bool {
        self.is_silent(&self.contact.controller_ms)
    }

    /// Whether a client had better ask another broker, because that one may lead this broker's partitions.
    pub(crate) fn is_cut_off(&self) -> bool {
        /// A firewall may refuse connections too, so even the last broker has its clients try the others first.
        const SEARCH_MS: u64 = 3_000;
        let age_ms = || self.contact.age_ms(&self.contact.controller_ms);
        let is_recent = || age_ms() < Some(self.session_timeout_ms() + SEARCH_MS);
        self.may_be_replaced() && (is_recent() || !self.is_last())
    }

    /// Whether the port of every other broker refuses connections.
    pub(crate) fn is_last(&self) -> bool {
        self.controller
            .image()
            .brokers()
            .all(|it| it.id == self.node_id() || self.peers().refuses(it.id))
    }

    /// Whether this broker has lost the controller, and either its peers or its own service too.
    pub(crate) fn may_be_replaced(&self) -> bool {
        self.is_unheard()
            && (self.is_silent(&self.contact.brokers_ms)
                || self.progress.stall().is_some()
                || self.peers().is_reported_fenced())
    }

    /// Whether the controller has been silent for half a session.
    pub(crate) fn is_controller_late(&self) -> bool {
        self.contact.age_ms(&self.contact.controller_ms) >= Some(self.session_timeout_ms() / 2)
    }

    /// The table of the other brokers.
    pub(crate) fn peers(&self) -> &Peers {
        &self.security.to_brokers.peers
    }

    /// Whether the broker reaches a peer with newer metadata, but not the controller.
    pub(crate) fn is_stale(&self) -> bool {
        self.peers().is_reported_fenced() && self.is_unheard()
    }

    /// Whether a follower has sent a Fetch request within this time.
    pub(crate) fn has_heard_follower(&self, within_ms: u64) -> bool {
        self.contact.age_ms(&self.contact.follower_ms).is_some_and(|age| age < within_ms)
    }

    fn is_silent(&self, since_ms: &AtomicU64) -> bool {
        !self.config.is_alone && self.contact.age_ms(since_ms) >= Some(self.session_timeout_ms())
    }

    /// `broker.session.timeout.ms`, or Kafka's default under a Kafka controller if that is longer.
    pub(crate) fn session_timeout_ms(&self) -> u64 {
        self.config.broker_session_timeout_ms.max(self.contact.session_ms.load(Ordering::Relaxed))
    }

    /// The active controller accepted a heartbeat that was sent at this time.
    pub(crate) fn renew_session(&self, sent: Instant) {
        let leader = self.controller.leadership().borrow().leader;
        if let Some(leader) = leader {
            let (configured, image) =
                (self.config.broker_session_timeout_ms, self.controller.image());
            let timeout_ms = controller::mixed::session_timeout_ms(configured, &image, leader);
            self.contact.session_ms.store(timeout_ms, Ordering::Relaxed);
        }
        self.contact.in_service(sent);
    }

    /// The metadata offset that every core has applied.
    #[must_use]
    pub(crate) fn applied_everywhere(&self) -> i64 {
        self.applied.iter().map(|applied| *applied.borrow()).min().unwrap_or(-1)
    }

    /// Waits until all cores have applied the metadata up to an offset.
    pub(crate) async fn wait_applied(&self, offset: i64) {
        for applied in &self.applied {
            let _ = applied.subscribe().wait_for(|applied| *applied >= offset).await;
        }
    }

    /// Takes a log directory offline on all cores; the first call for a directory logs it.
    ///
    /// A lack of descriptors or of space is no fault of the disk: what needed them fails alone, and is tried again.
    pub(crate) fn directory_failed(&self, directory: DirectoryId, error: &DirectoryFailed) {
        self.work_failed(directory, error, Urgency::Background);
    }

    /// As [`Self::directory_failed`]. On a full disk, work of this urgency may get ballast.
    pub(crate) fn work_failed(
        &self,
        directory: DirectoryId,
        error: &DirectoryFailed,
        urgency: Urgency,
    ) {
        if error.is_disk_full() {
            // The ledger logs the state once, and not for each attempt.
            tracing::debug!(%directory, %error, "no disk space: retrying");
            return self.directories.note_full(directory, error, urgency);
        }
        if error.is_shortage() {
            tracing::error!(%directory, %error, "too many open files: raise the limit on open files (ulimit -n)");
            return;
        }
        if error.damage().is_some() {
            tracing::error!(%directory, %error, "a log is damaged");
            return;
        }
        self.take_directory_offline(directory, error);
    }

    pub(crate) fn take_directory_offline(&self, directory: DirectoryId, error: &DirectoryFailed) {
        if !self.directories.fail(directory, error) {
            return;
        }
        self.metrics.directory_failures.inc();
        self.replicas.reported.notify_one();
        tracing::error!(%directory, %error, "a log directory failed and is offline until the broker is restarted");
        let directories = Arc::clone(&self.directories);
        self.pool.spawn(move || directories.distrust(directory));
        for mailbox in &self.mailboxes {
            mailbox.answer(move |core| core.partitions.directory_failed(core, directory));
        }
    }
}
