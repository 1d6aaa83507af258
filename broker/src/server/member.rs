//! What every node does for the quorum: its listener, its links and its controller; and a node that is nothing but a controller.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use controller::bootstrap::{self, NodeIdentity};
use controller::peers::wire::{Address, Speaker};
use controller::{
    ControllerConfig, MetadataDelta, MetadataImage, QuorumConfig, SUPPORTED_FEATURES,
};
use kafka_protocol::messages::ControllerRegistrationRequest;
use kafka_protocol::messages::controller_registration_request::{Feature, Listener};
use kelda_client::client::text;
use kelda_config::BrokerConfig;
use kelda_config::bootstrap::bootstrap_config;
use protocol_compat::ids::BrokerId;
use storage::disk::FileSystem;
use uuid::Uuid;

use super::http::Admin;
use super::{ServerError, bind_admin, controller_config, controller_http, introduce};
use crate::kraft::{ActiveController, Links, LinksThread, membership};
use crate::net::transport;
use crate::runtime::bind::SocketOptions;
use crate::runtime::host::{self, BoundListener, Controller, bind};
use crate::runtime::stats::registry::Metrics;

/// When it is told that the quorum has no leader yet.
const TOLD_AFTER: Duration = Duration::from_secs(3);
/// How long a connection may take that is made to see who is there.
const LOOK: Duration = Duration::from_millis(500);

/// The error with which a node exits after its metadata log has failed.
pub(crate) const QUORUM_STOPPED: &str = "the metadata quorum has stopped";

/// This node's part of the quorum.
#[derive(Debug)]
pub struct Member {
    /// Asks the active controller.
    pub active: ActiveController,
    /// The thread of its connections, where it has any.
    pub thread: Option<LinksThread>,
    /// Controllers that the settings name.
    known: BTreeMap<BrokerId, Address>,
}

/// Opens the controller's listener, if one is set.
///
/// # Errors
/// Its address cannot be had.
pub fn bind_controller(config: &BrokerConfig) -> Result<Option<BoundListener>, ServerError> {
    let is_controller = |name: &String| config.controller_listener_names.contains(name);
    let wanted = config.listeners.iter().find(|listener| is_controller(&listener.name));
    let Some(wanted) = wanted.filter(|_| config.roles.controller) else { return Ok(None) };
    let options = SocketOptions {
        backlog: config.socket_listen_backlog_size,
        send_buffer_bytes: None,
        receive_buffer_bytes: None,
    };
    let socket =
        bind(&wanted.host, wanted.port, options).map_err(|source| ServerError::Listen {
            name: wanted.name.clone(),
            host: wanted.host.clone(),
            port: wanted.port,
            source,
        })?;
    Ok(Some(socket))
}

/// Takes this node's place in the quorum.
///
/// # Errors
/// The metadata log cannot be read, or the voters are others.
pub fn join(
    config: &Arc<BrokerConfig>,
    mut controller: ControllerConfig,
    fs: Arc<dyn FileSystem>,
    listener: Option<BoundListener>,
    mut publisher: impl FnMut(Arc<MetadataImage>, Arc<MetadataDelta>) + Send + 'static,
) -> Result<Member, ServerError> {
    // The controller holds the lock for as long as it holds its publisher.
    let lock = lock_metadata_dir(config, &controller, &*fs)?;
    let publisher = move |image, delta| {
        let _held = &lock;
        publisher(image, delta);
    };
    let own = config.node_id;
    let others: BTreeMap<_, _> = match &config.quorum {
        QuorumConfig::Static(known) | QuorumConfig::Joined(known) => {
            let others = known.iter().filter(|(id, ..)| *id != own);
            others.map(|(id, host, port)| (*id, (host.clone(), *port))).collect()
        }
        QuorumConfig::Dynamic => BTreeMap::new(),
    };
    let is_fixed = matches!(config.quorum, QuorumConfig::Static(_));
    let known = others.clone();
    let mut links = None;
    if listener.is_some() || !others.is_empty() {
        let speaker = Speaker {
            cluster_id: controller.cluster_id.clone(),
            id: own,
            endpoints: controller.controller_endpoints.clone(),
        };
        let (started, thread) =
            Links::start(speaker, others, is_fixed, listener, Arc::clone(config))?;
        controller.peers = Some(Arc::new(started.clone()));
        links = Some((started, thread));
    }
    let handle = Controller::start(controller, fs, publisher)?;
    let (links, thread) = links.unzip();
    if let Some(links) = &links {
        links.attach(handle.clone());
    }
    Ok(Member { active: ActiveController::new(own, handle, links), thread, known })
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
    /// Waits until this node knows all that the cluster has decided; false where `stop` came first.
    pub async fn is_current(&self, stop: impl Future<Output = ()>) -> bool {
        let mut leadership = self.active.leadership();
        let current = async {
            let mut known = std::pin::pin!(leadership.wait_for(|now| now.is_current));
            loop {
                tokio::select! {
                    known = &mut known => return known.is_ok(),
                    () = tokio::time::sleep(TOLD_AFTER) => {
                        let missing = self.missing().await;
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

    /// Fails if the quorum thread has ended, so that the process exits with an error.
    pub(crate) fn check_running(&self) -> Result<(), ServerError> {
        let stopped = |_| ServerError::Refused(QUORUM_STOPPED.to_owned());
        self.active.leadership().has_changed().map(drop).map_err(stopped)
    }

    /// The controllers that cannot be reached, with the reasons.
    async fn missing(&self) -> String {
        let mut missing = Vec::new();
        for (id, (host, port)) in &self.known {
            if let Err(error) = transport::connect(&transport::address(host, *port), LOOK).await {
                missing.push(format!("{id}@{host}:{port} ({error})"));
            }
        }
        if missing.is_empty() { "none".to_owned() } else { missing.join(", ") }
    }

    /// Leaves the quorum.
    pub async fn stop(self) {
        self.active.own().shutdown().await;
        if let Some(thread) = self.thread {
            thread.stop();
        }
    }
}

/// What a controller does once the quorum knows it: it tells who it is, and sees to its place among the voters. `joins` is
/// `controller.quorum.auto.join.enable`.
pub async fn introduce_controller(
    active: &ActiveController,
    config: &ControllerConfig,
    joins: bool,
) {
    if config.is_controller {
        if !active.is_here() {
            register(active, config).await;
        }
        membership::keep(active, config, joins).await;
        loop {
            tokio::time::sleep(REGISTERED_EVERY).await;
            let image = active.image();
            // Clusters begin to keep registrations with a later level, and may forget them by UnregisterController.
            if controller::keeps_controllers(&image)
                && image.cluster().controller(config.node_id).is_none()
            {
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
    let features = SUPPORTED_FEATURES.iter().map(|&(name, min, max)| {
        Feature::default()
            .with_name(text(name))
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
        tracing::debug!(code = answer.error_code, "controller registration failed");
    }
}

/// Runs a node that is a controller and no broker, until `stop`.
///
/// # Errors
/// It cannot start, or its metadata log failed.
pub async fn run(config: BrokerConfig, stop: impl Future<Output = ()>) -> Result<(), ServerError> {
    let (config, mut stop) = (Arc::new(config), std::pin::pin!(stop));
    let admin = bind_admin(&config)?;
    let fs = host::file_system();
    let listener = bind_controller(&config)?;
    let identity: NodeIdentity = bootstrap::prepare(&bootstrap_config(&config), &*fs)?;
    introduce(&config, &identity);
    let metrics = Metrics::new(&identity.cluster_id, config.node_id.0).map_err(io::Error::other)?;
    let controller = controller_config(&config, &identity, metrics.quorum.observer());
    let member = join(&config, controller.clone(), fs, listener, |_, _| {})?;
    let admin = admin.map(|socket| {
        let routes =
            controller_http::routes(member.active.clone(), metrics, config.metrics_dialects);
        Admin::serve(routes, socket)
    });
    let admin = admin.transpose()?;
    if member.is_current(&mut stop).await {
        tracing::info!("Kelda started, as a controller");
        let (active, joins) = (member.active.clone(), config.joins_quorum);
        let introducing = host::spawn(async move {
            introduce_controller(&active, &controller, joins).await;
        });
        tokio::select! {
        () = &mut stop => {}
        () = member.active.own().stopped() => {}
        }
        introducing.abort();
    }
    member.check_running()?;
    member.stop().await;
    if let Some(admin) = admin {
        admin.stop();
    }
    Ok(())
}

impl Links {
    /// Begins to carry messages between this node and the controllers that it knows. `listener` takes
    /// theirs, and those of brokers and administrators, where this node is one. Nothing is heard before [`Links::attach`].
    ///
    /// # Errors
    /// The system gives no thread, or no readiness for the socket.
    pub fn start(
        speaker: Speaker,
        others: BTreeMap<BrokerId, Address>,
        is_fixed: bool,
        listener: Option<BoundListener>,
        config: Arc<BrokerConfig>,
    ) -> io::Result<(Self, LinksThread)> {
        Self::start_with(
            speaker,
            others,
            is_fixed,
            listener,
            config,
            super::controller_listener::run,
        )
    }
}
