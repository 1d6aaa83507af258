//! Starts a broker and stops it: directories, the metadata quorum, cores, listeners, signals.

mod addresses_file;
mod console;
pub(crate) mod controller_http;
pub(crate) mod controller_listener;
pub(crate) mod delete_configs;
pub(crate) mod discover;
mod first_controller;
pub(crate) mod http;
mod http_security;
pub(crate) mod member;
mod prefix_owner;
pub(crate) mod preflight;
pub(crate) mod process;
pub(crate) mod reload;
mod resources;
mod room;
mod schema_registry;
pub(crate) mod shutdown;
pub(crate) mod timers;

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use controller::bootstrap;
use controller::config_defs::BrokerConfigRules;
use controller::image::ConfigResource;
use controller::{ControllerConfig, ControllerError, MetadataImage, QuorumConfig, QuorumObserver};
use kelda_config::bootstrap::{bootstrap_config, controller_endpoints};
use kelda_config::{BrokerConfig, dynamic};
use protocol_compat::ids::TopicPartition;
use storage::dirs::CloseBudget;
use storage::log::Log;
use tokio::task::AbortHandle;

use self::http::Admin;
use self::http::listener::HttpListener;
use self::http_security::admin::Guard;
use self::member::Member;
use self::shutdown::Shutdown;
use crate::cluster::apply;
use crate::cluster::register::{self, Heartbeats};
use crate::cluster::restart::stop::SafeStop;
use crate::cluster::restart::{Local, reach};
use crate::core::Core;
use crate::core::mailbox::mailbox;
use crate::core::reactor::CoreThread;
use crate::core::shared::{BrokerState, Parts, Shared};
use crate::health;
use crate::log_dirs::descriptors::Descriptors;
use crate::log_dirs::space::volume::Monitors;
use crate::net::listener;
use crate::partition::{Partition, Place};
use crate::remote_log::{self, RemoteStorage};
use crate::replication::handover;
use crate::runtime::background::Background;
use crate::runtime::bind::{self, SocketOptions};
use crate::runtime::clock::monotonic;
use crate::runtime::file_limit::FileLimit;
use crate::runtime::host::{self, BoundListener};
use crate::runtime::placement::CoreId;
use crate::runtime::pool::PoolThreads;
use crate::runtime::service_manager;
use crate::runtime::stats::registry::Metrics;
use crate::runtime::tasks::{self, AbortOnDrop, Task};
use crate::security::Security;

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServerError {
    /// A listener's address cannot be had.
    #[error("listener {name}://{host}:{port} cannot be opened: {source}")]
    Listen {
        /// Name of the listener.
        name: String,
        /// Host to bind.
        host: String,
        /// Port to bind.
        port: u16,
        /// What the system said.
        source: io::Error,
    },
    /// The address for metrics and health checks cannot be had.
    #[error("kelda.admin.listener={host}:{port} cannot be opened: {source}")]
    ListenAdmin {
        /// Host to bind.
        host: String,
        /// Port to bind.
        port: u16,
        /// What the system said.
        source: io::Error,
    },
    /// The metadata quorum cannot start.
    #[error(transparent)]
    Controller(#[from] ControllerError),
    /// The log directories cannot be used.
    #[error(transparent)]
    Directories(#[from] storage::dirs::DirError),
    /// Threads, signals or readiness queues cannot be had.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The controller refused this broker.
    #[error("{0}")]
    Refused(String),
}

/// A broker that serves.
#[derive(Debug)]
pub(crate) struct Server {
    shared: Arc<Shared>,
    threads: Vec<CoreThread>,
    pool: PoolThreads,
    admin: Option<Admin>,
    registry: Option<HttpListener>,
    member: Member,
    heartbeats: Option<Heartbeats>,
    monitors: Option<Monitors>,
    /// Has the peers connect to this node, until they succeed.
    confirmation: Option<AbortOnDrop>,
}

/// Runs a node until a `signal` comes or the node fails. A second signal ends the wait for a safe
/// stop. Calls `stopping` when the shutdown begins.
pub(crate) async fn run_until(
    config: BrokerConfig,
    mut signal: impl AsyncFnMut(),
    shutdown: &Shutdown,
    stopping: impl Fn(),
) -> Result<(), ServerError> {
    let started = monotonic();
    let is_stopping = std::sync::atomic::AtomicBool::new(false);
    let was_stopped = || is_stopping.load(std::sync::atomic::Ordering::Relaxed);
    let safe_stop = SafeStop::default();
    let mut stop = std::pin::pin!(async {
        signal().await;
        tokio::select! {
            () = Box::pin(safe_stop.wait()) => {}
            () = signal() => {}
        }
        is_stopping.store(true, std::sync::atomic::Ordering::Relaxed);
        stopping();
    });
    let Some(config) = discover::complete(config, &*host::file_system(), &mut stop).await? else {
        return Ok(());
    };
    if !config.roles.broker {
        if !config.settings.text(addresses_file::SETTING).is_empty() {
            tracing::warn!(
                "{} has no effect on a node that is only a controller",
                addresses_file::SETTING
            );
        }
        while let Err(error) = member::run(config.clone(), stop.as_mut(), &safe_stop).await {
            if !room::back_off(error, was_stopped(), stop.as_mut()).await? {
                break;
            }
        }
        return Ok(());
    }
    let server = loop {
        let error = match Server::start(config.clone(), stop.as_mut()).await {
            Ok(Some(server)) => break server,
            Ok(None) => return Ok(()),
            Err(error) => error,
        };
        if !room::back_off(error, was_stopped(), stop.as_mut()).await? {
            return Ok(());
        }
    };
    let shared = Arc::downgrade(&server.shared);
    let is_ready =
        move || shared.upgrade().is_some_and(|it| health::report::of(&it).cause.is_none());
    safe_stop.arm(Local::of(&server.shared), is_ready);
    for (name, address) in server.listening() {
        tracing::info!(listener = %name, %address, "listening");
    }
    tracing::info!(took = ?started.elapsed(), "Kelda started");
    // Container tools wait for these words; the last ones are those of Kafka before it had a quorum of its own.
    tracing::info!(
        "[KafkaRaftServer nodeId={node}] Kafka Server started",
        node = server.shared.node_id()
    );
    tracing::info!(
        "[BrokerServer id={node}] Transitioning from RECOVERY to RUNNING",
        node = server.shared.node_id()
    );
    tracing::info!("[KafkaServer id={node}] started", node = server.shared.node_id());
    service_manager::serving("serving");
    tokio::select! {
        () = &mut stop => {}
        () = server.member.supervise() => stopping(),
        () = server.shared.directories.all_failed() => {
            // As Apache Kafka: whoever started it learns of it, and may start it again.
            let causes = server.shared.directories.describe_failures();
            stopping();
            server.stop_with(shutdown).await;
            return Err(ServerError::Refused(format!("every log directory has failed: {causes}")));
        }
    }
    let running = server.member.check_running();
    server.stop_with(shutdown).await;
    running?;
    shutdown.outcome().map_err(ServerError::Refused)?;
    tracing::info!("Kelda stopped");
    Ok(())
}

impl Server {
    /// Starts a broker; it serves on return. `None` where `stop` came before the metadata quorum had a leader.
    ///
    /// # Errors
    /// It cannot start; what was started is stopped again.
    pub(crate) async fn start(
        config: BrokerConfig,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<Self>, ServerError> {
        let mut stop = std::pin::pin!(stop);
        if let Err(error) = kelda_client::transport::raise_file_limit() {
            tracing::debug!(%error, "failed to raise the limit on open files");
        }
        let config = Arc::new(config);
        let fs = host::file_system();
        let security = Security::load(&config).map_err(ServerError::Refused)?;
        reload::watch(reload::Holder::Node(Arc::downgrade(&security)));
        let remote_storage = RemoteStorage::open(&config)?;
        let sockets = bind_all(&config)?;
        let controller_sockets = member::bind_controllers(&config)?;
        let admin = bind_admin(&config)?;
        let registry = schema_registry::bind(&config)?;
        let [admin_address, registry_address] =
            [&admin, &registry].map(|socket| socket.as_ref()?.local_addr().ok());
        let (quorum, space) =
            (Arc::new(std::sync::OnceLock::new()), Arc::new(room::Wait::default()));
        let wait = |socket| {
            let (guard, dialer) =
                (Guard::new(&config, &security), Arc::clone(&security.to_controllers));
            Admin::wait_for_quorum(socket, guard, dialer, Arc::clone(&quorum), Arc::clone(&space))
        };
        let waiting = admin.as_ref().map(wait).transpose()?;
        let mut prefix = prefix_owner::Check::new(remote_storage.as_deref(), &space);
        if !prefix.before_format(&config, &*fs, stop.as_mut()).await {
            return Ok(None);
        }
        let identity = bootstrap::prepare(&bootstrap_config(&config), &*fs)?;
        introduce(&config, &identity);
        let cores = core_count(&config);
        let files = FileLimit::current(cores.into());
        resources::log(&config, cores, files);
        let Some(mut directories) =
            room::open_directories(&fs, &identity, &space, stop.as_mut()).await?
        else {
            return Ok(None);
        };
        directories.refresh_space(config.low_space_bytes);
        directories.volumes.start_devices(&config.settings, cores);
        let monitors = directories.volumes.monitor(config.low_space_bytes)?;
        let (mailboxes, inboxes): (Vec<_>, Vec<_>) = (0..cores).map(|_| mailbox()).unzip();
        let metrics =
            Metrics::new(&identity.cluster_id, config.node_id.0).map_err(io::Error::other)?;
        let descriptors = Descriptors::new(&*fs, files, &metrics).map_err(io::Error::other)?;
        let controller = controller_config(&config, &identity, metrics.quorum.observer());
        let publisher = apply::publisher(mailboxes.clone());
        let publisher = prefix_owner::without_idle_images(Arc::clone(&space), publisher);
        let member = member::join(
            &config,
            controller.clone(),
            directories.volumes.for_metadata(&fs, &identity.metadata.0),
            controller_sockets,
            &security,
            publisher,
        )?;
        quorum.get_or_init(|| member.active.clone());
        if !member.is_current(&mut stop).await
            || !prefix.before_registration(&member, &mut stop).await
        {
            let outcome = member.check_joined();
            member.stop().await;
            return outcome.map(|()| None);
        }
        let is_first = first_controller::check(&config, &member).await;
        let image = member.active.image();
        let joinable = is_first.and_then(|()| member.check_cluster(&config));
        if let Err(error) = joinable.and_then(|()| security.start(&image)) {
            member.stop().await;
            return Err(ServerError::Refused(error));
        }
        service_manager::status("starting: recovering logs and registering with the controller");
        tell_overridden(&config, &image);
        directories.reconcile(&*fs, &image, config.node_id);
        if let Some(failure) = directories.shortage() {
            member.stop().await;
            directories.release_for_next_start();
            return Err(ServerError::Directories(failure.into()));
        }
        directories.cordon(&dynamic::effective(&config.settings, image.configs(), config.node_id));
        let directories = Arc::new(directories);
        let (pool, pool_threads) = host::start_pool(pool_count(&config))?;
        let listening = |(name, socket): &(Arc<str>, BoundListener)| {
            Some((Arc::clone(name), socket.local_addr().ok()?))
        };
        let mut shared = Shared::with_security(
            Parts {
                config,
                cluster_id: identity.cluster_id.as_str().into(),
                mailboxes,
                pool,
                controller: member.active.clone(),
                fs,
                directories,
                metrics,
                listening: sockets.iter().filter_map(listening).collect(),
            },
            security,
        );
        shared.remote_storage = remote_storage;
        shared.schemas = shared.config.schema_registry_listener().map(|_| Arc::default());
        let shared = Arc::new(shared);
        let mut threads = Vec::with_capacity(inboxes.len());
        for (id, inbox) in shared.placement.cores().zip(inboxes) {
            let setting = shared.config.engine;
            let directory = shared.config.log_dirs.first().cloned().unwrap_or_default();
            let metrics = shared.metrics.clone();
            let make_engine = move || host::engine(setting, &directory, id, &metrics);
            threads.push(CoreThread::start(id, Arc::clone(&shared), inbox, make_engine)?);
        }
        if let Some(waiting) = waiting {
            waiting.stop();
        }
        let admin = admin.map(|socket| Admin::start(Arc::clone(&shared), socket)).transpose()?;
        let mut server = Self {
            shared,
            threads,
            pool: pool_threads,
            admin,
            registry: None,
            member,
            heartbeats: None,
            monitors: Some(monitors),
            confirmation: None,
        };
        let sockets = sockets.into_iter().chain(bind_ipv6_loopback(&server.shared)).collect();
        let served = tokio::select! {
            served = server.serve(sockets, controller, descriptors) => Some(served),
            () = server.member.supervise() => Some(Err(server.member.stop_reason())),
            () = &mut stop => None,
        };
        match served {
            Some(Ok(())) => {}
            Some(Err(refused)) => {
                server.stop().await;
                return Err(ServerError::Refused(refused));
            }
            // Logs may take long to recover, and a broker with this id may live.
            None => {
                let running = server.member.check_running();
                server.shared.directories.all().for_each(|it| it.log_dir.interrupt_recovery());
                server.stop().await;
                return running.map(|()| None);
            }
        }
        server.heartbeats = Some(Heartbeats::start(Arc::clone(&server.shared))?);
        server.confirmation = Some(reach::start(Local::of(&server.shared)));
        server.registry =
            registry.map(|it| schema_registry::start(&server.shared, it)).transpose()?;
        server.shared.state.advance(BrokerState::Running);
        if let Err(error) = addresses_file::write(&server.shared, admin_address, registry_address) {
            server.stop().await;
            return Err(error.into());
        }
        Ok(Some(server))
    }

    /// The addresses of the listeners, by name.
    #[must_use]
    pub(crate) fn listening(&self) -> &[(Arc<str>, std::net::SocketAddr)] {
        &self.shared.listening
    }

    /// Registers the broker and lets clients in.
    async fn serve(
        &self,
        sockets: Vec<(Arc<str>, BoundListener)>,
        controller: ControllerConfig,
        descriptors: Option<Descriptors>,
    ) -> Result<(), String> {
        self.on_first_core(move |core| async move {
            if let Some(descriptors) = descriptors {
                let descriptors = Rc::new(descriptors);
                core.supervise(Task::Descriptors, move |core| Rc::clone(&descriptors).run(core));
            }
            register::register(&core.shared).await?;
            if core.shared.is_stopping() {
                return Ok(());
            }
            let shared = Arc::clone(&core.shared);
            tasks::spawn(Task::Step, async move {
                let joins = shared.config.joins_quorum;
                member::introduce_controller(&shared.controller, &controller, joins).await;
            });
            open_doors(&core, sockets);
            let mailbox = core.shared.mailbox(core.id).clone();
            core.shared.security.on_reload(move || {
                mailbox.answer(|core| {
                    let core = Rc::clone(core);
                    tasks::spawn(Task::Step, async move { listener::reconcile(&core).await });
                });
            });
            listener::reconcile(&core).await;
            Ok(())
        })
        .await
        .unwrap_or_else(|| Err("the first core exited during startup".to_owned()))
    }

    async fn on_first_core<R, F, Fut>(&self, run: F) -> Option<R>
    where
        R: Send + 'static,
        F: FnOnce(Rc<Core>) -> Fut + Send + 'static,
        Fut: Future<Output = R> + 'static,
    {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.shared.mailbox(CoreId(0)).answer(move |core| {
            let future = run(Rc::clone(core));
            tasks::spawn(Task::Step, async move {
                let _ = sender.send(future.await);
            });
        });
        receiver.await.ok()
    }

    /// Stops cleanly: leadership is given up, logs are closed and synced, the clean-stop markers are written.
    pub(crate) async fn stop(self) {
        self.stop_with(&Shutdown::default()).await;
    }

    async fn stop_with(mut self, shutdown: &Shutdown) {
        if self.shared.remote_storage.is_some() {
            shutdown.wait_for("the last backup");
            self.on_first_core(crate::coordination::cuts::save_before_stop).await;
        }
        self.shared.state.advance(BrokerState::PendingShutdown);
        if let Some(heartbeats) = self.heartbeats.take() {
            heartbeats.end();
        }
        // The ballast must not take back the space that the logs need in order to close.
        self.monitors = None;
        self.confirmation = None;
        let progress = shutdown.clone();
        self.on_first_core(move |core| leave(core, progress)).await;
        shutdown.wait_for("the HTTP listeners");
        if let Some(registry) = self.registry.take() {
            registry.stop();
        }
        if let Some(admin) = self.admin.take() {
            admin.stop();
        }
        shutdown.wait_for("the metadata log");
        self.member.stop().await;
        shutdown.wait_for("the node's threads");
        for thread in &mut self.threads {
            thread.stop();
        }
        for thread in self.threads.drain(..) {
            thread.join();
        }
        let Self { shared, pool, .. } = self;
        match Arc::try_unwrap(shared) {
            Ok(shared) => {
                drop(shared);
                pool.join();
            }
            // Someone still holds it; the process ends anyway.
            Err(_) => tracing::debug!("pool is still in use at shutdown"),
        }
    }
}

/// Lets clients in, and begins what goes on beside them.
fn open_doors(core: &Rc<Core>, sockets: Vec<(Arc<str>, BoundListener)>) {
    let directories = Arc::clone(&core.shared.directories);
    core.shared.pool.spawn(move || directories.recovered());
    for (name, socket) in sockets {
        if let Some(endpoint) = core.config().listeners.iter().find(|it| *it.name == *name) {
            listener::open(core, endpoint.clone(), socket);
        }
    }
    let shared = Arc::clone(&core.shared);
    core.shared.pool.spawn_in(Background::Removal, move || {
        shared.directories.remove_leftovers(|| shared.is_stopping());
    });
    core.supervise(Task::Clocks, crate::cluster::clocks::run);
    core.supervise(Task::Cleaner, crate::maintenance::cleaner::run);
    core.supervise(Task::Scrubber, crate::partition::scrubber::run);
    crate::metrics::history::start(core);
    core.supervise(Task::RemoteCleanup, remote_log::clean_up_deleted_topics);
    remote_log::backup::start(core);
    crate::coordination::cuts::start(core);
    let moving = Rc::clone(core);
    tasks::spawn(Task::Step, async move { crate::partition::moves::resume(&moving).await });
    core.supervise(Task::Checkpoints, crate::maintenance::checkpoints::checkpoint_regularly);
}

/// Gives up what this broker leads, and closes its logs.
async fn leave(core: Rc<Core>, shutdown: Shutdown) {
    shutdown.wait_for("the controller to record it, and to move leadership");
    handover::begin(&core).await;
    tokio::join!(register::shut_down(&core.shared), handover::end(&core));
    handover::close(&core).await;
    handover::redirect_producers(&core).await;
    core.shared.state.advance(BrokerState::ShuttingDown);
    if core.shared.directories.is_any_low() {
        let directories = Arc::clone(&core.shared.directories);
        let _ = core.shared.pool.call(move || directories.volumes.make_room_to_stop()).await;
    }
    for owner in core.shared.placement.cores() {
        let shutdown = shutdown.clone();
        let closed = core.on_core_async(owner, move |core| close_core(core, shutdown)).await;
        if closed.is_err() {
            tracing::error!(core = owner.0, "a core failed to close its partitions");
        }
    }
    let directories = Arc::clone(&core.shared.directories);
    let epoch = core.shared.broker_epoch();
    shutdown.wait_for("the checkpoints of the log directories");
    let unclean = core.shared.pool.call(move || directories.close_all(epoch)).await;
    shutdown.set_unclean(unclean.unwrap_or_else(|_| vec!["all log directories".to_owned()]));
}

const CLOSE_STEP: &str = "the disk to sync and close the logs";

/// Ends the connections of a core and closes its logs.
async fn close_core(core: Rc<Core>, shutdown: Shutdown) {
    shutdown.wait_for(CLOSE_STEP);
    // Who comes now had best go to another broker at once.
    core.accepting.take().iter().for_each(AbortHandle::abort);
    // Logs that are being opened are closed, too.
    let _still = core.updates.hold().await;
    core.partitions.attempts.cancel_all(&core).await;
    for connection in core.connections.borrow().values() {
        connection.close();
    }
    // Side by side: syncs of several files share a commit of the journal.
    let mut closing = tokio::task::JoinSet::new();
    let mut budget = CloseBudget::default();
    for partition in core.partitions.all() {
        let shares_sync = budget.take(partition.replica.borrow().log());
        let prepare = if shares_sync { Log::prepare_close } else { Log::release_journal };
        tasks::spawn_in(
            &mut closing,
            Task::Step,
            close_partition(Rc::clone(&core), partition, prepare, shutdown.clone()),
        );
    }
    while let Some(closed) = closing.join_next().await {
        if let Err(error) = closed {
            tracing::error!(%error, "failed to close a partition");
        }
        shutdown.wait_for(CLOSE_STEP);
    }
}

async fn close_partition(
    core: Rc<Core>,
    partition: Rc<Partition>,
    prepare: fn(&mut Log),
    shutdown: Shutdown,
) {
    let (directory, key) = (partition.directory, (partition.topic.id, partition.index));
    let name =
        TopicPartition { topic: Arc::clone(&partition.topic.name), partition: partition.index };
    let Some(log) = core.partitions.close_after(&core, partition, Place::NotLeader, prepare).await
    else {
        return core.partitions.await_last_sync(&core, key).await;
    };
    let directories = Arc::clone(&core.shared.directories);
    let Some(log_dir) = directories.get(directory).map(|it| &it.log_dir) else { return };
    let (sender, closed) = tokio::sync::oneshot::channel();
    let queued = log_dir.queue_close(name.clone(), log, |result| drop(sender.send(result)));
    let progress = move || shutdown.wait_for(CLOSE_STEP);
    core.shared.pool.spawn(move || directories.run_queued(directory, queued, progress));
    if let Ok(Err(error)) = closed.await {
        // A line for each partition of a failed or full directory would bury the cause.
        if core.shared.directories.failure(directory).is_none() && !error.is_disk_full() {
            tracing::error!(partition = %name, %error, "failed to close log cleanly");
        }
        core.shared.directory_failed(directory, &error);
    }
}

fn bind_all(config: &BrokerConfig) -> Result<Vec<(Arc<str>, BoundListener)>, ServerError> {
    let own =
        config.listeners.iter().filter(|it| !config.controller_listener_names.contains(&it.name));
    own.map(|wanted| member::bind_listener(wanted, listener::socket_options(config))).collect()
}

/// A second socket for each listener that stands for `localhost`, if the machine has IPv6.
fn bind_ipv6_loopback(shared: &Shared) -> member::Sockets {
    let config = &shared.config;
    let twins = shared.listening.iter().filter_map(|(name, address)| {
        let is_it =
            |it: &kelda_config::Listener| *it.name == **name && config.is_default_loopback(it);
        config.listeners.iter().any(is_it).then_some(())?;
        let socket = host::bind("::1", address.port(), listener::socket_options(config));
        Some((Arc::clone(name), socket.ok()?))
    });
    twins.collect()
}

/// The admin listener, unless `kelda.admin.listener` is empty. Without a word about it in the settings, a port that is taken
/// is no reason not to start: another broker of this machine has it.
pub(crate) fn bind_admin(
    config: &BrokerConfig,
) -> Result<Option<std::net::TcpListener>, ServerError> {
    let Some((host, port)) = &config.admin_listener else { return Ok(None) };
    let options =
        SocketOptions { backlog: 50, send_buffer_bytes: None, receive_buffer_bytes: None };
    match bind::bind(host, *port, options) {
        Ok(socket) => {
            let address = socket.local_addr()?;
            tracing::info!(%address, "admin listener: /metrics, /readyz, /healthz, /livez");
            Ok(Some(socket))
        }
        Err(error) if config.settings.explicit_value("kelda.admin.listener").is_none() => {
            tracing::warn!(%error, port, "metrics and health checks are disabled: the default admin port is in use; set kelda.admin.listener");
            Ok(None)
        }
        Err(source) => Err(ServerError::ListenAdmin { host: host.clone(), port: *port, source }),
    }
}

/// Whose data is where: what an operator looks for first when topics seem to be gone.
pub(crate) fn introduce(config: &BrokerConfig, identity: &bootstrap::NodeIdentity) {
    let paths = identity.directories.iter().map(|(path, _)| path);
    let paths: Vec<_> = paths
        .map(|path| {
            std::path::absolute(path).unwrap_or_else(|_| path.clone()).display().to_string()
        })
        .collect();
    tracing::info!(
        version = %kelda_tools::version::get(),
        cluster_id = %identity.cluster_id,
        node_id = config.node_id.0,
        data = %paths.join(","),
        durability = %config.settings.text("kelda.durability"),
        "Kelda starting"
    );
    if let QuorumConfig::Static(voters) = &config.quorum
        && let Some((_, host, port)) = voters.iter().find(|(id, ..)| *id == config.node_id)
        && !config.controller_listeners.iter().any(|listener| listener.port == *port)
    {
        tracing::warn!(
            "controller.quorum.voters lists this node at {host}:{port}, but no controller listener \
             uses that port: the node is unreachable unless the port is forwarded"
        );
    }
    if identity.formatted {
        tracing::info!(
            "formatted empty log directories for a new {}",
            if config.is_alone { "cluster" } else { "cluster member" }
        );
    }
}

/// What is set for all brokers in the cluster, or for this one, wins over the file: whoever changes the file wonders.
fn tell_overridden(config: &BrokerConfig, image: &MetadataImage) {
    for (name, set) in config.settings.explicit() {
        let of = |resource| image.configs().get(&resource, &name);
        let wins = of(ConfigResource::broker(config.node_id));
        // The controller updates the stored default of the minimum ISR from the files.
        let follows = name == controller::copies::MIN_ISR
            && !controller::decide::stored_min_isr::may_be_set_by_user(image);
        let wins = wins.or_else(|| of(ConfigResource::broker_default()).filter(|_| !follows));
        if wins.is_some_and(|wins| **wins != *set) {
            // Without the values: some are passwords.
            tracing::warn!(
                "static config {name} is overridden by a dynamic config; see `kelda config list --broker ID`"
            );
        }
    }
}

pub(crate) fn controller_config(
    config: &BrokerConfig,
    identity: &bootstrap::NodeIdentity,
    observer: QuorumObserver,
) -> ControllerConfig {
    let (directory, directory_id) = identity.metadata.clone();
    let mut controller =
        ControllerConfig::new(config.node_id, identity.cluster_id.clone(), directory, directory_id);
    controller.quorum = config.quorum.clone();
    controller.controller_endpoints = controller_endpoints(config);
    controller.static_configs = config.settings.explicit();
    let node = config.node_id;
    controller.broker_config_rules = BrokerConfigRules::new(move |named, resource, configs| {
        // Those of each broker of the cluster can be changed by way of any other.
        dynamic::check(named.unwrap_or(node), resource, configs)
    });
    controller.observer = observer;
    controller.max_idle_interval_ms = config.metadata_max_idle_interval_ms;
    controller.snapshot_bytes_between = config.metadata_snapshot_bytes_between;
    controller.snapshot_interval_ms = config.metadata_snapshot_interval_ms;
    controller.log_segment_bytes = config.metadata_log_segment_bytes;
    controller.log_segment_ms = config.metadata_log_segment_ms;
    controller.retention_bytes = config.metadata_max_retention_bytes;
    controller.retention_ms = config.metadata_max_retention_ms;
    controller.broker_session_timeout_ms = config.broker_session_timeout_ms;
    controller.timeouts = config.quorum_timeouts;
    controller.is_controller = config.roles.controller;
    controller
}

fn core_count(config: &BrokerConfig) -> u16 {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    // Measured on 2 CPUs: one core serves more per CPU-second, since nothing crosses cores, and leaves the other CPU to
    // the kernel, the pool and the quorum (docs/decisions/0003).
    let count = config.num_cores.unwrap_or(if cpus <= 2 { 1 } else { cpus });
    u16::try_from(count.max(1)).unwrap_or(u16::MAX)
}

fn pool_count(config: &BrokerConfig) -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    config.pool_threads.unwrap_or_else(|| (cpus / 2).max(3))
}
