//! What every node does for the quorum: its listener, its links and its controller; and a node that is nothing but a controller.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use controller::bootstrap::{self, NodeIdentity};
use controller::image::configs::{ConfigResource, ConfigResourceKind};
use controller::peers::wire::Speaker;
use controller::{ControllerConfig, MetadataDelta, MetadataImage, QuorumConfig};
use kafka_protocol::messages::ControllerRegistrationRequest;
use kafka_protocol::messages::controller_registration_request::{Feature, Listener};
use kelda_client::client::text;
use kelda_config::BrokerConfig;
use kelda_config::bootstrap::bootstrap_config;
use protocol_compat::ids::BrokerId;
use storage::disk::FileSystem;
use tokio::sync::watch;
use uuid::Uuid;

use super::http::Admin;
use super::http_security::admin::Guard;
use super::{ServerError, bind_admin, controller_config, controller_http, discover, introduce};
use crate::authorization::{UNENFORCED_ACLS, has_unenforced_acls};
use crate::cluster::restart::stop::SafeStop;
use crate::cluster::restart::{Local, reach};
use crate::kraft::{ActiveController, Links, LinksThread, membership};
use crate::log_dirs::space::volume::Volumes;
use crate::runtime::bind::SocketOptions;
use crate::runtime::host::{self, BoundListener, Controller, bind};
use crate::runtime::peers::Unreachable;
use crate::runtime::service_manager;
use crate::runtime::stats::registry::Metrics;
use crate::runtime::tasks::{self, Task};
use crate::security::dialer::Dialer;
use crate::security::{self, Security};

const PING_INTERVAL: Duration = Duration::from_secs(5);

/// When it is told that the quorum has no leader yet.
const TOLD_AFTER: Duration = Duration::from_secs(3);

/// The error with which a node exits after its metadata log has failed.
pub(crate) const QUORUM_STOPPED: &str = "the metadata quorum has stopped";

/// This node's part of the quorum.
#[derive(Debug)]
pub(crate) struct Member {
    /// Asks the active controller.
    pub active: ActiveController,
    /// The thread of its connections, where it has any.
    pub thread: Option<LinksThread>,
    /// Knows which controllers cannot be reached.
    dialer: Arc<Dialer>,
    /// Whether the cluster has ACLs that this node does not enforce.
    unenforced: watch::Receiver<bool>,
}

/// Bound sockets with the names of their listeners.
pub(super) type Sockets = Vec<(Arc<str>, BoundListener)>;

fn controller_listeners(config: &BrokerConfig) -> impl Iterator<Item = &kelda_config::Listener> {
    let names = &config.controller_listener_names;
    config.listeners.iter().filter(|it| config.roles.controller && names.contains(&it.name))
}

pub(super) fn bind_controllers(config: &BrokerConfig) -> Result<Sockets, ServerError> {
    let options = SocketOptions {
        backlog: config.socket_listen_backlog_size,
        send_buffer_bytes: None,
        receive_buffer_bytes: None,
    };
    controller_listeners(config).map(|wanted| bind_listener(wanted, options)).collect()
}

pub(super) fn bind_listener(
    wanted: &kelda_config::Listener,
    options: SocketOptions,
) -> Result<(Arc<str>, BoundListener), ServerError> {
    let socket =
        bind(&wanted.host, wanted.port, options).map_err(|source| ServerError::Listen {
            name: wanted.name.clone(),
            host: wanted.host.clone(),
            port: wanted.port,
            source,
        })?;
    Ok((wanted.name.as_str().into(), socket))
}

pub(super) fn join(
    config: &Arc<BrokerConfig>,
    mut controller: ControllerConfig,
    fs: Arc<dyn FileSystem>,
    listeners: Sockets,
    security: &Arc<Security>,
    mut publisher: impl FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send + 'static,
) -> Result<Member, ServerError> {
    // The controller holds the lock for as long as it holds its publisher.
    let lock = lock_metadata_dir(config, &controller, &*fs)?;
    let (settings, (set_unenforced, unenforced)) = (Arc::clone(config), watch::channel(false));
    let mut warn_of_dropped_configs = dropped_config_warning(config.node_id);
    let mut watch_secrets = security::secrets::watch(controller.metadata_log_dir.clone());
    let dynamic = Arc::clone(security);
    let publisher = move |image: Arc<MetadataImage>, delta: Arc<MetadataDelta>| {
        let _held = &lock;
        dynamic.sessions.apply(&image, &delta);
        let of_broker = |it: &ConfigResource| it.kind == ConfigResourceKind::Broker;
        if delta.from_start || delta.changed_configs.iter().any(of_broker) {
            dynamic.want(&image);
        }
        dynamic.reload_stores(&image, &delta);
        let is_unenforced = has_unenforced_acls(&settings, &image);
        set_unenforced.send_if_modified(|it| std::mem::replace(it, is_unenforced) != is_unenforced);
        warn_of_dropped_configs(&image, &delta);
        watch_secrets(&image, &delta);
        publisher(image, delta);
    };
    let own = config.node_id;
    let mut others: BTreeMap<_, _> = match &config.quorum {
        QuorumConfig::Static(known) | QuorumConfig::Joined(known) => {
            let others = known.iter().filter(|(id, ..)| *id != own);
            others.map(|(id, host, port)| (*id, (host.clone(), *port))).collect()
        }
        QuorumConfig::Dynamic => BTreeMap::new(),
    };
    let is_fixed = matches!(config.quorum, QuorumConfig::Static(_));
    let mut links = None;
    if !listeners.is_empty() || !others.is_empty() {
        let servers = discover::unidentified(config).into_iter().filter(|_| !is_fixed);
        others.extend(servers.map(|(id, host, port)| (id, (host, port))));
        let speaker = Speaker {
            cluster_id: controller.cluster_id.clone(),
            id: own,
            endpoints: controller.controller_endpoints.clone(),
        };
        let (started, thread) = Links::start(
            speaker,
            others,
            is_fixed,
            listeners,
            Arc::clone(config),
            Arc::clone(security),
            super::controller_listener::run,
        )?;
        controller.peers = Some(Arc::new(started.clone()));
        links = Some((started, thread));
    }
    let handle = Controller::start(controller, fs, publisher)?;
    let (links, thread) = links.unzip();
    if let Some(links) = &links {
        links.attach(handle.clone());
    }
    let dialer = Arc::clone(&security.to_controllers);
    Ok(Member { active: ActiveController::new(own, handle, links), thread, dialer, unenforced })
}

/// Keeps other processes, such as `kelda log repair`, out of a directory that no broker locks.
fn lock_metadata_dir(
    config: &BrokerConfig,
    controller: &ControllerConfig,
    fs: &dyn FileSystem,
) -> Result<Option<Box<dyn Send + Sync>>, ServerError> {
    let dir = &controller.metadata_log_dir;
    if config.roles.broker && config.log_dirs.contains(dir) {
        return Ok(None);
    }
    match fs.lock(&dir.join(storage::format::names::LOCK)) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            Err(storage::dirs::DirError::Locked { path: dir.clone() }.into())
        }
        result => Ok(Some(result?)),
    }
}

impl Member {
    /// Watches the node's tasks and its quorum thread, until that thread stops or the node must not serve.
    pub(super) async fn supervise(&self) {
        let controller = self.active.own().clone();
        let (leadership, dialer) = (self.active.leadership(), Arc::clone(&self.dialer));
        let ping = tasks::spawn_send(Task::Quorum, async move {
            loop {
                controller.ping().await;
                // A follower remembers a leader that has gone, until another one is elected.
                let (leader, failing) = (leadership.borrow().leader, dialer.peers.unreachable());
                let has_leader =
                    leader.is_some() && failing.iter().all(|it| it.node.id() != leader);
                service_manager::waiting_for((!has_leader).then(|| quorum(&missing(&dialer))));
                tokio::time::sleep(PING_INTERVAL).await;
            }
        });
        let _tasks = [ping, tasks::spawn_send(Task::Supervisor, host::supervisor().run())]
            .map(tasks::AbortOnDrop);
        let mut unenforced = self.unenforced.clone();
        tokio::select! {
            biased;
            () = self.active.own().stopped() => {}
            true = async { unenforced.wait_for(|it| *it).await.is_ok() } => {}
        }
    }

    /// Waits until this node knows all that the cluster has decided; false where `stop` came first.
    pub(crate) async fn is_current(&self, stop: impl Future<Output = ()>) -> bool {
        let mut leadership = self.active.leadership();
        let current = async {
            let mut known = std::pin::pin!(leadership.wait_for(|now| now.is_current));
            loop {
                tokio::select! {
                    known = &mut known => return known.is_ok(),
                    () = tokio::time::sleep(TOLD_AFTER) => {
                        if self.active.incompatible().is_some() {
                            return false;
                        }
                        let missing = missing(&self.dialer);
                        service_manager::waiting_for(Some(quorum(&missing)));
                        tracing::warn!(%missing, "waiting for the metadata quorum: a majority of controller.quorum.voters must be running and reachable; a voter that lost its metadata does not count (see docs/runbook.md)");
                    }
                }
            }
        };
        tokio::select! {
            is_current = current => is_current,
            () = stop => false,
        }
    }

    /// The error with which the node exits after [`Self::supervise`] has returned.
    pub(crate) fn stop_reason(&self) -> String {
        match self.active.own().failure() {
            Some(cause) => format!("{QUORUM_STOPPED}: {cause}"),
            None if *self.unenforced.borrow() => unenforced_acls(),
            None => QUORUM_STOPPED.to_owned(),
        }
    }

    /// Fails if the quorum thread has failed or ended, or the node must not serve, so that the process exits with an error.
    pub(crate) fn check_running(&self) -> Result<(), ServerError> {
        if self.active.own().failure().is_some()
            || self.active.leadership().has_changed().is_err()
            || *self.unenforced.borrow()
        {
            return Err(ServerError::Refused(self.stop_reason()));
        }
        Ok(())
    }

    /// The reason why the node did not become current, unless it was told to stop.
    pub(crate) fn check_joined(&self) -> Result<(), ServerError> {
        let refused = |reason: &str| Err(ServerError::Refused(reason.to_owned()));
        self.active.incompatible().map_or_else(|| self.check_running(), refused)
    }

    /// Checks that this node can serve the cluster that it has joined.
    pub(crate) fn check_cluster(&self, config: &BrokerConfig) -> Result<(), String> {
        let (image, leader) = (self.active.image(), self.active.leadership().borrow().leader);
        controller::mixed::check_joinable(&image, config.node_id, leader)?;
        if has_unenforced_acls(config, &image) {
            return Err(unenforced_acls());
        }
        if kelda_config::tiered::is_enabled(&config.settings) {
            return Ok(());
        }
        controller::mixed::check_untiered(&image, config.node_id)
    }

    /// Leaves the quorum.
    pub(crate) async fn stop(self) {
        self.active.own().shutdown().await;
        if let Some(thread) = self.thread {
            thread.stop();
        }
    }
}

fn unenforced_acls() -> String {
    format!("{}: {UNENFORCED_ACLS}", security::INVALID)
}

/// The controllers that cannot be reached, with the reasons.
fn missing(dialer: &Dialer) -> String {
    let describe = |it: &Unreachable| {
        let id = it.node.id().map(|id| format!("{id}@")).unwrap_or_default();
        format!("{id}{} ({})", it.address, it.detail)
    };
    let missing: Vec<_> = dialer.peers.failing().iter().map(describe).collect();
    if missing.is_empty() { "none".to_owned() } else { missing.join(", ") }
}

fn quorum(missing: &str) -> String {
    format!("the metadata quorum; unreachable controllers: {missing}")
}

/// What a controller does once the quorum knows it: it tells who it is, and sees to its place among the voters. `joins` is
/// `controller.quorum.auto.join.enable`.
pub(crate) async fn introduce_controller(
    active: &ActiveController,
    config: &ControllerConfig,
    joins: bool,
) {
    if config.is_controller {
        if !active.is_here() {
            register(active, config).await;
        }
        let mut is_settled = false;
        loop {
            is_settled = is_settled || membership::keep(active, config, joins).await;
            tokio::time::sleep(REGISTERED_EVERY).await;
            let image = active.image();
            // Clusters begin to keep registrations with a later level, and may forget them by UnregisterController.
            if controller::mixed::needs_registration(&image, config.node_id) {
                register(active, config).await;
            }
        }
    }
}

/// How often a controller looks whether it is registered.
const REGISTERED_EVERY: Duration = Duration::from_secs(5);

/// Tells the active controller who this one is. Old clusters do not want to know.
async fn register(active: &ActiveController, config: &ControllerConfig) {
    let listeners = config.controller_endpoints.iter().map(|endpoint| {
        Listener::default()
            .with_name(text(&endpoint.name))
            .with_host(text(&endpoint.host))
            .with_port(endpoint.port)
            .with_security_protocol(endpoint.security_protocol)
    });
    let features = controller::node_features(&config.static_configs).map(|(name, min, max)| {
        Feature::default()
            .with_name(text(&name))
            .with_min_supported_version(min)
            .with_max_supported_version(max)
    });
    let request = ControllerRegistrationRequest::default()
        .with_controller_id(config.node_id.0)
        .with_incarnation_id(Uuid::new_v4())
        .with_listeners(listeners.collect())
        .with_features(features.collect());
    let answer = active.ask(request).await;
    if answer.error_code != 0 {
        // Clusters below metadata.version 3.7-IV0 reject every registration.
        if controller::keeps_controllers(&active.image()) {
            tracing::warn!(code = answer.error_code, "controller registration failed");
        }
    }
}

/// Runs a node that is only a controller, until `stop`. Arms `safe_stop` once the node has joined
/// the quorum.
pub(super) async fn run(
    config: BrokerConfig,
    stop: impl Future<Output = ()>,
    safe_stop: &SafeStop,
) -> Result<(), ServerError> {
    let (config, mut stop) = (Arc::new(config), std::pin::pin!(stop));
    let security = Security::load(&config).map_err(ServerError::Refused)?;
    super::reload::watch(super::reload::Holder::Node(Arc::downgrade(&security)));
    let admin = bind_admin(&config)?;
    let fs = host::file_system();
    let listeners = bind_controllers(&config)?;
    let identity: NodeIdentity = bootstrap::prepare(&bootstrap_config(&config), &*fs)?;
    introduce(&config, &identity);
    let metrics = Metrics::new(&identity.cluster_id, config.node_id.0).map_err(io::Error::other)?;
    let controller = controller_config(&config, &identity, metrics.quorum.observer());
    let volumes = Volumes::new(&fs, &identity.metadata.0, &[]);
    let wait = super::room::Wait::default();
    if !super::room::for_metadata(&volumes, &identity.metadata.0, &wait, stop.as_mut()).await {
        return Ok(());
    }
    let fs = volumes.for_metadata(&fs, &identity.metadata.0);
    let member = join(&config, controller.clone(), fs, listeners, &security, |_, _| {})?;
    volumes.refresh(None);
    let _monitors = volumes.monitor(None)?;
    let local = Local {
        config: Arc::clone(&config),
        cluster_id: identity.cluster_id.as_str().into(),
        security: Arc::clone(&security),
        controller: member.active.clone(),
        rejoin: Arc::default(),
    };
    let admin = admin.map(|socket| {
        let routes = controller_http::routes(local.clone(), metrics);
        Admin::serve_with(routes, socket, Guard::new(&config, &security))
    });
    let admin = admin.transpose()?;
    if member.is_current(&mut stop).await {
        let is_first = super::first_controller::check(&config, &member).await;
        let joinable = is_first.and_then(|()| member.check_cluster(&config));
        if let Err(error) = joinable.and_then(|()| security.start(&member.active.image())) {
            member.stop().await;
            return Err(ServerError::Refused(error));
        }
        tracing::info!("Kelda started, as a controller");
        service_manager::serving("serving as a controller");
        let _confirmation = reach::start(local.clone());
        safe_stop.arm(local, || true);
        let (active, joins) = (member.active.clone(), config.joins_quorum);
        let introducing = tasks::spawn_send(Task::Step, async move {
            introduce_controller(&active, &controller, joins).await;
        });
        tokio::select! {
            () = &mut stop => {}
            () = member.supervise() => {}
        }
        introducing.abort();
    } else if let Err(error) = member.check_joined() {
        member.stop().await;
        return Err(error);
    }
    member.check_running()?;
    member.stop().await;
    if let Some(admin) = admin {
        admin.stop();
    }
    Ok(())
}

/// Returns a function to call with each new image. It warns of each topic config that a Kafka node
/// in the cluster may drop.
fn dropped_config_warning(own: BrokerId) -> impl FnMut(&MetadataImage, &MetadataDelta) + Send {
    /// The configs that one line names.
    const NAMED_MAX: usize = 100;
    let mut known = BTreeSet::new();
    move |image, delta| {
        let is_unchanged = delta.changed_configs.is_empty()
            && delta.changed_brokers.is_empty()
            && delta.changed_controllers.is_empty();
        if is_unchanged && !delta.from_start {
            return;
        }
        let all = BTreeSet::from_iter(controller::mixed::configs_that_kafka_drops(image, own));
        let new: Vec<&str> = all.difference(&known).map(String::as_str).collect();
        if !new.is_empty() {
            tracing::warn!(
                count = new.len(),
                configs = new[..new.len().min(NAMED_MAX)].join(" "),
                "the cluster has Apache Kafka nodes, and Kafka 4.4 drops these topic configs from \
                 its metadata: set them again once every node runs Kelda"
            );
        }
        known = all;
    }
}
