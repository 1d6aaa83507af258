//! What the broker holds of the controller: its configuration, how it starts, and the handle for requests.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;

use protocol_compat::ids::{BrokerId, DirectoryId};
use storage::disk::FileSystem;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;

use crate::clock::Monotonic;
use crate::config_defs::BrokerConfigRules;
use crate::core::{Answer, Core};
use crate::decide::brokers;
use crate::driver::{Command, DiskJob, Driver, Leadership, Mailbox, SharedImage};
use crate::error::ControllerError;
use crate::image::{Endpoint, MetadataDelta, MetadataImage};
use crate::observer::{QuorumEvent, QuorumObserver};
use crate::peers::{Heard, Peers};
use crate::raft::log_port::OpenLog;
use crate::raft::quorum::Timeouts;
use crate::requests::{Asked, ControllerRequest, Seat};

/// Who the voters of the metadata quorum are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QuorumConfig {
    /// The voter set lives in the metadata log (`controller.quorum.bootstrap.servers`, `--standalone`).
    Dynamic,
    /// `controller.quorum.voters`: ids with host and port.
    Static(Vec<(BrokerId, String, u16)>),
    /// This node joins a quorum that is there, at first without a vote: these are its controllers.
    Joined(Vec<(BrokerId, String, u16)>),
}

/// Everything the controller is told at start.
#[derive(Clone)]
pub struct ControllerConfig {
    /// `node.id`.
    pub node_id: BrokerId,
    /// Cluster id as in `meta.properties`.
    pub cluster_id: String,
    /// `metadata.log.dir`, or the first of `log.dirs`: the directory that holds `__cluster_metadata-0`.
    pub metadata_log_dir: PathBuf,
    /// `directory.id` of that directory.
    pub directory_id: DirectoryId,
    /// Voters.
    pub quorum: QuorumConfig,
    /// Advertised endpoints of the controller listeners.
    pub controller_endpoints: Vec<Endpoint>,
    /// What `server.properties` sets explicitly, name to value: defaults of topics come from here.
    pub static_configs: BTreeMap<String, String>,
    /// Which dynamic configs a broker takes: its id or empty for all, and all that it would have.
    pub broker_config_rules: BrokerConfigRules,
    /// Who is told what the quorum thread does.
    pub observer: QuorumObserver,
    /// `metadata.max.idle.interval.ms`; 0 writes no NoOpRecords.
    pub max_idle_interval_ms: u64,
    /// `metadata.log.max.record.bytes.between.snapshots`.
    pub snapshot_bytes_between: u64,
    /// `metadata.log.max.snapshot.interval.ms`; 0 is never.
    pub snapshot_interval_ms: u64,
    /// `metadata.log.segment.bytes`.
    pub log_segment_bytes: u64,
    /// `metadata.log.segment.ms`.
    pub log_segment_ms: u64,
    /// `metadata.max.retention.bytes`; negative is no limit.
    pub retention_bytes: i64,
    /// `metadata.max.retention.ms`; negative is no limit.
    pub retention_ms: i64,
    /// `broker.session.timeout.ms`: a broker without heartbeat for so long is fenced.
    pub broker_session_timeout_ms: u64,
    /// How long the nodes of a quorum wait for each other.
    pub timeouts: Timeouts,
    /// Of chance: nodes that have the same stand for election at the same time.
    pub seed: u64,
    /// `process.roles` has `controller`; other nodes follow the log without a vote.
    pub is_controller: bool,
    /// Carries the messages of a quorum of several.
    pub peers: Option<Arc<dyn Peers>>,
}

/// Omits `static_configs`, which include passwords.
impl std::fmt::Debug for ControllerConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ControllerConfig")
            .field("node_id", &self.node_id)
            .field("cluster_id", &self.cluster_id)
            .field("metadata_log_dir", &self.metadata_log_dir)
            .field("quorum", &self.quorum)
            .field("is_controller", &self.is_controller)
            .finish_non_exhaustive()
    }
}

impl ControllerConfig {
    /// Kafka's defaults for everything that has one.
    #[must_use]
    pub fn new(
        node_id: BrokerId,
        cluster_id: String,
        metadata_log_dir: PathBuf,
        directory_id: DirectoryId,
    ) -> Self {
        Self {
            node_id,
            cluster_id,
            metadata_log_dir,
            directory_id,
            quorum: QuorumConfig::Dynamic,
            controller_endpoints: Vec::new(),
            static_configs: BTreeMap::new(),
            broker_config_rules: BrokerConfigRules::default(),
            observer: QuorumObserver::default(),
            max_idle_interval_ms: 500,
            snapshot_bytes_between: 20 * 1024 * 1024,
            snapshot_interval_ms: 3_600_000,
            log_segment_bytes: 1_073_741_824,
            log_segment_ms: 604_800_000,
            retention_bytes: 100 * 1024 * 1024,
            retention_ms: 604_800_000,
            broker_session_timeout_ms: 9_000,
            timeouts: Timeouts::default(),
            seed: crate::bootstrap::random_id().as_u64_pair().0,
            is_controller: true,
            peers: None,
        }
    }
}

/// Most requests that wait for the quorum thread; more wait in their callers.
const REQUESTS_MAX: usize = 1_024;

/// Starts the quorum thread.
#[derive(Debug)]
pub struct Controller;

impl Controller {
    /// Opens the metadata log, takes its place in the quorum, and serves requests on a thread of its own named `quorum`. Blocks
    /// for the few file calls of the start; where this node is the only voter it leads on return.
    ///
    /// `publisher` is called on that thread, first with the whole image (`delta.from_start`), then after each
    /// committed change, in order of offsets, before the answers to the requests that made the change.
    /// It must not block for long.
    ///
    /// # Errors
    /// The directory cannot be read, belongs to another node, or holds records this release does not know.
    pub fn start<P>(
        config: ControllerConfig,
        fs: Arc<dyn FileSystem>,
        publisher: P,
    ) -> Result<ControllerHandle, ControllerError>
    where
        P: FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send + 'static,
    {
        Self::start_on(config, fs, publisher, Box::new(crate::raft::default_log))
    }

    /// As [`Controller::start`], on a log of the caller's.
    pub(crate) fn start_on<P>(
        config: ControllerConfig,
        fs: Arc<dyn FileSystem>,
        publisher: P,
        open_log: Box<OpenLog>,
    ) -> Result<ControllerHandle, ControllerError>
    where
        P: FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send + 'static,
    {
        let (handle, open) = Self::prepare(config, fs, publisher, open_log);
        let (opened, wait_opened) = mpsc::channel();
        let run = move || match open() {
            Ok(driver) => {
                let _ = opened.send(Ok(()));
                driver.run();
            }
            Err(error) => {
                let _ = opened.send(Err(error));
            }
        };
        protocol_compat::threads::spawn("quorum", None, run).map_err(|source| {
            ControllerError::Io { attempt: "start the quorum thread".to_owned(), source }
        })?;
        match wait_opened.recv() {
            Ok(Ok(())) => Ok(handle),
            Ok(Err(error)) => Err(error),
            Err(mpsc::RecvError) => {
                Err(ControllerError::Refused("the quorum thread ended during startup".to_owned()))
            }
        }
    }

    /// As [`Controller::start`], without a thread: the caller gives the controller its turns. For simulations.
    ///
    /// # Errors
    /// As for [`Controller::start`].
    pub fn open<P>(
        config: ControllerConfig,
        fs: Arc<dyn FileSystem>,
        publisher: P,
    ) -> Result<(ControllerHandle, Turns), ControllerError>
    where
        P: FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send + 'static,
    {
        let open_log = Box::new(crate::raft::default_log);
        let (handle, open) = Self::prepare(config, fs, publisher, open_log);
        let notify = handle.shared.sender.notify();
        Ok((handle, Turns { driver: Some(open()?), notify }))
    }

    /// A handle, and what opens all that it asks.
    fn prepare<P>(
        config: ControllerConfig,
        fs: Arc<dyn FileSystem>,
        publisher: P,
        open_log: Box<OpenLog>,
    ) -> (ControllerHandle, impl FnOnce() -> Result<Driver, ControllerError> + Send + 'static)
    where
        P: FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send + 'static,
    {
        let (sender, commands) = Mailbox::new();
        let (leads, leadership) = watch::channel(Leadership::default());
        let image: SharedImage = Arc::default();
        let loaded = Arc::new(AtomicBool::new(false));
        let (retrying, failure) = (Arc::default(), Arc::default());
        let shared = Arc::new(Shared {
            sender: sender.clone(),
            permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
            news: Arc::new(Semaphore::new(REQUESTS_MAX)),
            image: Arc::clone(&image),
            leadership,
            loaded: Arc::clone(&loaded),
            retrying: Arc::clone(&retrying),
            failure: Arc::clone(&failure),
        });
        let open = move || {
            let core = Core::open(config, fs, open_log, Monotonic::start())?;
            let publisher = Box::new(publisher);
            let mut driver = Driver {
                core,
                commands,
                sender,
                image,
                leads,
                loaded,
                retrying,
                failure,
                publisher,
                last_tick_ms: 0,
                spawn: None,
                is_stopping: false,
            };
            driver.publish();
            Ok(driver)
        };
        (ControllerHandle { shared }, open)
    }
}

/// A controller without a thread: see [`Controller::open`].
pub struct Turns {
    /// `None` once the controller has stopped.
    driver: Option<Driver>,
    notify: Arc<Notify>,
}

impl std::fmt::Debug for Turns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Turns")
    }
}

impl Turns {
    /// Takes what was asked until now, and does what is due.
    ///
    /// # Errors
    /// The metadata log failed.
    pub fn take(&mut self) -> Result<(), ControllerError> {
        if let Some(driver) = self.driver.take() {
            self.driver = driver.next_turn()?;
        }
        Ok(())
    }

    /// Hands background disk jobs to `spawn` instead of running them inside [`Turns::take`]. The
    /// caller may run them after any delay and in any order.
    pub fn spawn_jobs_with(&mut self, spawn: impl Fn(DiskJob) + Send + Sync + 'static) {
        if let Some(driver) = &mut self.driver {
            driver.spawn_jobs_with(Arc::new(spawn));
        }
    }

    /// The longest time that may pass before the next [`Turns::take`]; `None` once the controller
    /// has shut down or failed.
    pub fn timeout(&mut self) -> Option<Duration> {
        self.driver.as_mut().map(Driver::timeout)
    }

    /// Notified when a request, a message or a finished job waits for [`Turns::take`].
    #[must_use]
    pub fn notify(&self) -> Arc<Notify> {
        Arc::clone(&self.notify)
    }
}

/// Sends requests to the quorum thread. Cheap to clone.
///
/// Every method answers after its records are durable, replayed and published. Dropping a future does not
/// undo what it asked for. When the last clone
/// is dropped, the controller stops as by [`ControllerHandle::shutdown`], without anybody waiting for it.
#[derive(Clone, Debug)]
pub struct ControllerHandle {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    sender: Mailbox,
    /// Bounds the channel, which has no bound of its own because sending must not block a core.
    permits: Arc<Semaphore>,
    /// The same for what other nodes say.
    news: Arc<Semaphore>,
    image: SharedImage,
    leadership: watch::Receiver<Leadership>,
    loaded: Arc<AtomicBool>,
    retrying: Arc<AtomicBool>,
    failure: Arc<OnceLock<String>>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.sender.send(Command::Shutdown);
    }
}

impl ControllerHandle {
    /// Runs something on the quorum thread; `None` where it is not that of the active controller, or has stopped.
    async fn run<R: Send + 'static>(
        &self,
        decide: impl FnOnce(&mut Core) -> Result<R, ControllerError> + Send + 'static,
    ) -> Option<R> {
        let permit = Arc::clone(&self.shared.permits).acquire_owned().await.ok()?;
        let (sender, answer) = oneshot::channel();
        let sent = Instant::now();
        let job = move |core: &mut Core| {
            if !core.leads() {
                // Without an answer the caller says NOT_CONTROLLER.
                let refuse: Answer = Box::new(move || drop((sender, permit)));
                return Ok(refuse);
            }
            let began = Instant::now();
            let response = decide(core)?;
            let waited = began.saturating_duration_since(sent);
            core.tell(QuorumEvent::Decided { waited, took: began.elapsed() });
            let send: Answer = Box::new(move || {
                // Nobody waits any more when the future was dropped.
                let _ = sender.send(response);
                drop(permit);
            });
            Ok(send)
        };
        self.shared.sender.send(Command::Decide(Box::new(job)));
        answer.await.ok()
    }
}

impl ControllerHandle {
    /// Has this node decide a request; `None` where it is not the active controller.
    pub async fn decide<Q: ControllerRequest>(
        &self,
        request: Q,
        asked: Asked,
    ) -> Option<Q::Response> {
        self.run(move |core| request.decide(Seat(core), asked)).await
    }

    /// The same without a client, for who knows no other controller: it would say NOT_CONTROLLER.
    pub async fn ask<Q: ControllerRequest>(&self, request: Q) -> Q::Response {
        let refused = request.not_controller();
        self.decide(request, Asked::default()).await.unwrap_or(refused)
    }

    /// Completes when the quorum thread has taken its next turn, or has stopped.
    pub async fn ping(&self) {
        self.run(|_| Ok(())).await;
    }

    /// The connection by which a broker has sent its heartbeats is broken.
    pub async fn broker_cut(&self, id: BrokerId) {
        self.run(move |core| {
            core.sessions().cut(id);
            Ok(())
        })
        .await;
    }

    /// The process of a broker is gone: others must lead what it has led. Whether this was news.
    pub async fn broker_gone(&self, id: BrokerId, epoch: i64) -> bool {
        let fence = move |core: &mut Core| {
            core.decide(|context, sessions, now| {
                brokers::fence_gone(context, sessions, now, id, epoch)
            })
        };
        self.run(fence).await.unwrap_or(false)
    }

    /// Tells what came from another node of the quorum.
    pub fn hear(&self, heard: Heard) {
        let Ok(permit) = Arc::clone(&self.shared.news).try_acquire_owned() else {
            // As if the network had lost it: the nodes of a quorum live with that.
            return tracing::debug!("dropped Raft message: the queue is full");
        };
        // A controller that has stopped needs no news.
        self.shared.sender.send(Command::Hear(heard, permit));
    }

    /// The newest published image.
    #[must_use]
    pub fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(&self.shared.image.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Whether the published image has reached the quorum's high watermark at least once. Until
    /// then it may lack ACLs. The change is followed by a notification of [`Self::leadership`].
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        self.shared.loaded.load(Ordering::Acquire)
    }

    /// Whether a write to the metadata directory waits for disk space or file descriptors.
    #[must_use]
    pub fn is_retrying_writes(&self) -> bool {
        self.shared.retrying.load(Ordering::Relaxed)
    }

    /// Who leads the quorum, as far as this node knows. The channel ends with the quorum thread.
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.shared.leadership.clone()
    }

    /// Returns when the quorum thread has ended: by [`ControllerHandle::shutdown`], or because its log failed. In the second
    /// case the process should stop, as nothing of the cluster can change any more.
    pub async fn stopped(&self) {
        let mut leadership = self.leadership();
        while leadership.changed().await.is_ok() {}
    }

    /// The error that stopped the controller, if any. It is set before [`Self::stopped`] returns.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        self.shared.failure.get().map(String::as_str)
    }

    /// Stops the quorum thread after the requests before it, closes the metadata log as a clean stop of Kafka
    /// does, and returns when all is durable. Later requests answer NOT_CONTROLLER.
    pub async fn shutdown(&self) {
        self.shared.sender.send(Command::Shutdown);
        self.stopped().await;
    }
}

#[cfg(test)]
#[path = "controller_tests.rs"]
mod tests;
