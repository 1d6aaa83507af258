//! Registers this broker with the controller, keeps it alive by heartbeats, and leads its controlled shutdown.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use controller::facts::{self, Cause, Facts};
use controller::{Asked, log_report};
use kafka_protocol::messages::broker_registration_request::{Feature, Listener};
use kafka_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerId, BrokerRegistrationRequest,
};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::ids::BrokerEpoch;
use protocol_compat::ids::{TopicId, Uuid};
use storage::mutation::Safeguard;

use super::restart::{Local, reach};
use crate::core::shared::Shared;
use crate::health::watchdog;
use crate::kraft::assignments;
use crate::runtime::clock::monotonic;
use crate::runtime::host::{EventLoop, Thread};
use crate::runtime::tasks::{self, Task};

/// Between two tries of something that the controller refused.
const RETRY: Duration = Duration::from_millis(20);
/// Between two tries to register.
const REGISTRATION_RETRY: Duration = Duration::from_millis(100);
/// How long the controller may take to let the broker go.
const SHUTDOWN_TRIES: u32 = 250;

/// Registers, and waits until the broker is unfenced: clients may then be let in.
///
/// # Errors
/// The controller refuses this broker.
pub(crate) async fn register(shared: &Shared) -> Result<(), String> {
    while !enter(shared).await? {}
    Ok(())
}

/// Registers once; false where the controller knows the broker no longer before it is in service.
async fn enter(shared: &Shared) -> Result<bool, String> {
    let patience = shared.config.initial_broker_registration_timeout;
    let deadline = tokio::time::Instant::now() + patience;
    let mut is_told = false;
    let is_restart = shared.controller.image().broker(shared.node_id()).is_some();
    let response = loop {
        let response = shared.controller.ask(registration(shared)).await;
        let code = ErrorCode::from_code(response.error_code);
        // The controller is still fencing the brokers that crashed together, or has no quorum.
        let is_retriable =
            matches!(code, Some(ErrorCode::BrokerNotAvailable | ErrorCode::NotController));
        if is_retriable && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(REGISTRATION_RETRY).await;
            continue;
        }
        // The process before may count as alive for as long as a session lasts.
        let is_too_early = code == Some(ErrorCode::DuplicateBrokerRegistration);
        if is_too_early && tokio::time::Instant::now() < deadline {
            if !std::mem::replace(&mut is_told, true) {
                tracing::warn!(
                    ?patience,
                    "duplicate broker registration for node.id {}{}: retrying until the previous \
                     session expires",
                    shared.node_id(),
                    namesake(shared)
                );
            }
            tokio::time::sleep(REGISTRATION_RETRY).await;
            continue;
        }
        if response.error_code == 0 {
            break response;
        }
        if is_too_early {
            return Err(format!(
                "duplicate broker registration for node.id {}{}: each node needs a unique node.id",
                shared.node_id(),
                namesake(shared)
            ));
        }
        return Err(format!(
            "the controller rejected the broker registration: {}",
            code.map_or("unknown error", ErrorCode::name)
        ));
    };
    shared.set_broker_epoch(response.broker_epoch);
    shared.wait_applied(response.broker_epoch).await;
    if !shared.state.has_recovered() {
        Box::pin(reach::check_before_unfencing(&Local::of(shared), is_restart)).await;
    }
    // One that stops meanwhile has been let go, and is not to lead again.
    while !shared.is_stopping() {
        // The controller must know the damaged replicas before it can elect this broker.
        if !assignments::flush(shared).await {
            tokio::time::sleep(REGISTRATION_RETRY).await;
            return Ok(false);
        }
        let answer = heartbeat(shared, shared.applied_everywhere(), false).await;
        if answer.error_code == 0 && !answer.is_fenced {
            let offset = shared.controller.image().offset().0;
            shared.wait_applied(offset).await;
            return Ok(true);
        }
        if answer.error_code == ErrorCode::StaleBrokerEpoch.code() {
            return Ok(false);
        }
        tokio::time::sleep(RETRY).await;
    }
    Ok(true)
}

/// Where the broker is that has this one's id.
fn namesake(shared: &Shared) -> String {
    let image = shared.controller.image();
    let other = image.broker(shared.node_id()).and_then(|other| other.endpoints.first());
    other.map(|at| format!(", at {}:{}", at.host, at.port)).unwrap_or_default()
}

/// The advertised listeners, after the dynamic config `listeners` has added or removed some. An
/// added listener that binds every address has the host of the first advertised listener.
fn advertised(shared: &Shared) -> Vec<kelda_config::Listener> {
    let (config, open) = (&shared.config, shared.security.open_listeners());
    let mut all = config.advertised_listeners.clone();
    let host = all.first().map(|first| first.host.clone()).unwrap_or_default();
    all.retain(|listener| open.iter().any(|it| it.name == listener.name));
    for mut added in open.into_iter().filter(|it| !config.listeners.contains(it)) {
        if matches!(&*added.host, "" | "0.0.0.0" | "::") {
            added.host.clone_from(&host);
        }
        all.push(added);
    }
    all
}

fn registration(shared: &Shared) -> BrokerRegistrationRequest {
    let config = &shared.config;
    let advertised = advertised(shared);
    let listeners = advertised.iter().map(|listener| {
        // Port 0 stands for the port that the system gave.
        let got = shared.listening.iter().find(|(name, _)| **name == *listener.name);
        let port = match (listener.port, got) {
            (0, Some((_, address))) => address.port(),
            (port, _) => port,
        };
        Listener::default()
            .with_name(text(&listener.name))
            .with_host(text(&listener.host))
            .with_port(port)
            .with_security_protocol(listener.security_protocol.id())
    });
    let settings = config.settings.explicit();
    let features = controller::node_features(&settings).map(|(name, min, max)| {
        Feature::default()
            .with_name(text(&name))
            .with_min_supported_version(min)
            .with_max_supported_version(max)
    });
    let online = shared.directories.all().filter(|directory| !directory.is_offline());
    let mut log_dirs: Vec<Uuid> = online.map(|directory| directory.id().0).collect();
    log_dirs.sort_unstable();
    let mut request = BrokerRegistrationRequest::default()
        .with_broker_id(BrokerId(shared.node_id().0))
        .with_cluster_id(text(&shared.cluster_id))
        .with_incarnation_id(shared.incarnation)
        .with_listeners(listeners.collect())
        .with_features(features.collect())
        .with_rack(config.rack.as_deref().map(text))
        .with_log_dirs(log_dirs)
        .with_previous_broker_epoch(shared.directories.epoch_to_register());
    if !Safeguard::CrashElection.is_disabled() {
        log_report::announce(&mut request, &unflushed_topics(shared));
    }
    controller::mirror::announce(&mut request);
    let backup = Feature::default().with_name(text(kelda_backup::FEATURE));
    request.features.push(backup.with_max_supported_version(1));
    controller::history::announce(&mut request, &shared.controller.image());
    request
}

/// The topics in which this broker may have lost acknowledged records with the page cache.
fn unflushed_topics(shared: &Shared) -> Vec<TopicId> {
    if shared.directories.kept_unflushed_writes() {
        return Vec::new();
    }
    let image = shared.controller.image();
    // The current settings count too, because an earlier release kept no list.
    let mut unflushed = shared.unsynced_topics.all();
    unflushed.extend(super::unsynced::among(&shared.config, &image, image.topics().iter()));
    unflushed.into_iter().collect()
}

/// A stop does not wait for a quorum that may have stopped before.
const LAST_PATIENCE: Duration = Duration::from_secs(1);
/// Any other heartbeat does.
const PATIENCE: Duration = Duration::from_secs(30);

async fn heartbeat(shared: &Shared, offset: i64, want_shut_down: bool) -> BrokerHeartbeatResponse {
    let patience = if want_shut_down { LAST_PATIENCE } else { PATIENCE };
    let offline = shared.directories.all().filter(|directory| directory.is_offline());
    let mut request = BrokerHeartbeatRequest::default()
        .with_broker_id(BrokerId(shared.node_id().0))
        .with_broker_epoch(shared.broker_epoch())
        .with_current_metadata_offset(offset)
        .with_want_fence(watchdog::wants_fence(shared))
        .with_want_shut_down(want_shut_down)
        .with_offline_log_dirs(offline.map(|directory| directory.id().0).collect());
    if !Safeguard::CrashElection.is_disabled() {
        log_report::attach(&mut request, &shared.replicas.reports());
    }
    log_report::attach_epochs(&mut request, &shared.replicas.epochs_ahead());
    let image = shared.controller.image();
    let mut observed = shared.peers().observed(&image);
    observed.retain(|it| it.2 == Cause::Stopping || !Safeguard::Demotion.is_disabled());
    let own = (shared.node_id(), BrokerEpoch(shared.broker_epoch()), Cause::Full);
    observed.extend(shared.directories.is_any_exhausted().then_some(own));
    facts::report(&mut request, &observed, &shared.directories.full());
    if let Some(state) = shared.rejoin.report().filter(|_| !Safeguard::ReachedFirst.is_disabled()) {
        state.attach(&mut request);
    }
    if let Some(cordoned) = shared.directories.unreported_cordon(&image, shared.node_id()) {
        protocol_compat::codec::set_cordoned_log_dirs(&mut request, &cordoned);
    }
    // The session that it renews begins with its arrival there, which is later.
    let sent = monotonic();
    let answer = shared.controller.ask_within(request, Asked::default(), patience).await;
    if answer.error_code == 0 {
        shared.progress.heartbeats.complete();
        shared.peers().receive(Facts::read(&answer.unknown_tagged_fields), answer.is_fenced);
        if !answer.is_fenced {
            shared.renew_session(sent);
        }
    }
    answer
}

/// Sends heartbeats, on a thread of its own: the watchdog, not the session, decides whether a
/// busy core is stalled.
#[derive(Debug)]
pub(crate) struct Heartbeats {
    thread: Thread,
}

impl Heartbeats {
    /// For a broker that is registered.
    ///
    /// # Errors
    /// The system gives no thread.
    pub(crate) fn start(shared: Arc<Shared>) -> io::Result<Self> {
        let run = move || keep_alive(shared);
        Ok(Self { thread: EventLoop::new()?.start("heartbeats", run)? })
    }

    /// Sends no more.
    pub(crate) fn end(self) {
        self.thread.stop();
    }
}

/// Keeps the controller informed about this broker, until the controller stops. Each part is a task
/// of its own, because a wake-up of one would count as progress of the others.
async fn keep_alive(shared: Arc<Shared>) {
    let [assigning, watched, watching] = [(); 3].map(|()| Arc::clone(&shared));
    tasks::spawn(Task::Assignments, async move { assignments::run(&assigning).await });
    tasks::spawn(Task::Watchdog, async move { watchdog::run(&watched).await });
    tasks::spawn_loop(Task::PeerWatch, move || super::peer_watch::run(Arc::clone(&watching)));
    tasks::supervise(Task::Heartbeats, || send_heartbeats(&shared)).await;
}

/// Registers anew when the controller knows the broker no longer (UnregisterBroker), and when the cluster's `metadata.version`
/// changes, as a registration holds what the version allows, or its listeners change.
async fn send_heartbeats(shared: &Shared) {
    let metadata_version = || shared.controller.image().features().metadata_version();
    let mut level = metadata_version();
    // The first registration may have preceded the dynamic configs.
    let mut listeners = shared.config.advertised_listeners.clone();
    let mut leadership = shared.controller.leadership();
    loop {
        tokio::select! {
            () = tasks::pause(shared.config.broker_heartbeat_interval) => {}
            () = shared.replicas.reported.notified() => {}
            // A controller that has just begun to lead must hear who lives.
            changed = leadership.changed() => if changed.is_err() { return tasks::retire() },
        }
        let answer = heartbeat(shared, shared.applied_everywhere(), false).await;
        let is_unknown = answer.error_code == ErrorCode::StaleBrokerEpoch.code();
        let level_now = metadata_version();
        if is_unknown {
            tracing::warn!("broker registration is stale: registering again");
        }
        let listeners_now = advertised(shared);
        if is_unknown || level_now != level || listeners_now != listeners {
            match register(shared).await {
                Ok(()) => (level, listeners) = (level_now, listeners_now),
                Err(error) => tracing::error!("{error}"),
            }
        } else if answer.error_code != 0 {
            tracing::warn!(code = answer.error_code, "the controller rejected a broker heartbeat");
        }
    }
}

/// Asks the controller to move leadership away and waits until it agrees.
pub(crate) async fn shut_down(shared: &Shared) {
    for _ in 0..SHUTDOWN_TRIES {
        let offset = shared.applied_everywhere();
        let answer = heartbeat(shared, offset, true).await;
        if answer.should_shut_down || answer.error_code != 0 {
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
    tracing::warn!("controlled shutdown timed out");
}
