//! A node that is not told who the controllers are asks some that it knows: `controller.quorum.bootstrap.servers` (KIP-853). A new
//! broker that is told asks them of which cluster they are.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use controller::QuorumConfig;
use controller::bootstrap::{is_waiting_to_join, knows_controllers, knows_voters};
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use kelda_config::BrokerConfig;
use kelda_config::bootstrap::bootstrap_config;
use protocol_compat::ids::BrokerId;
use storage::disk::{FileSystem, OpenMode};
use storage::format::meta_properties::MetaProperties;
use storage::format::names::META_PROPERTIES;

use super::http::Admin;
use super::http_security::admin::Guard;
use super::{ServerError, bind_admin};
use crate::net::dial::Destination;
use crate::net::link::Link;
use crate::runtime::service_manager;
use crate::security::Security;
use crate::security::dialer::Dialer;

/// Key and version of DescribeCluster: the first that can ask for controllers.
const DESCRIBE_CLUSTER: (i16, i16) = (60, 1);
const CONTROLLERS: i8 = 2;
/// How long one may be silent.
const PATIENCE: Duration = Duration::from_secs(2);
/// Between two rounds.
const RETRY: Duration = Duration::from_millis(200);
/// A discovery that ends within this time needs no admin listener of its own.
const LIVENESS_AFTER: Duration = Duration::from_secs(1);
/// Rounds after which it is told again that nobody answers.
const ROUNDS_TOLD: u32 = 15;

/// Adds to the settings who the controllers are, and of which cluster, where neither they nor the log directories say it. `None` where
/// `stop` came before anybody answered.
///
/// # Errors
/// The log directories cannot be read, or the controllers are of another cluster than is set.
pub(crate) async fn complete(
    mut config: BrokerConfig,
    fs: &dyn FileSystem,
    stop: impl Future<Output = ()>,
) -> Result<Option<BrokerConfig>, ServerError> {
    let Some(known) = known(&config, fs)? else { return Ok(Some(config)) };
    let dialer = Arc::new(Dialer::to_controllers(&config).map_err(ServerError::Refused)?);
    super::reload::watch(super::reload::Holder::Discovery(Arc::downgrade(&dialer)));
    let can_fetch = !config.roles.controller && knows_cluster(&config, fs);
    let expected = config.cluster_id.clone().or_else(|| stored_cluster_id(&config, fs));
    let mut admin = None;
    let found = tokio::select! {
        found = find(&config, &known, &dialer, expected.as_deref(), can_fetch) => Some(found),
        Err(error) = serve_liveness(&config, &known, &dialer, &mut admin) => return Err(error),
        () = stop => None,
    };
    if let Some(admin) = admin {
        admin.stop();
    }
    let Some(found) = found else { return Ok(None) };
    let Some(found) = found else {
        tracing::info!("DescribeCluster was denied: finding the active controller with Fetch");
        if config.quorum == QuorumConfig::Dynamic {
            config.quorum = QuorumConfig::Joined(unidentified(&config));
        }
        return Ok(Some(config));
    };
    let cluster_id = found.cluster_id.to_string();
    if let Some(expected) = config.cluster_id.as_ref().filter(|id| **id != cluster_id) {
        return Err(ServerError::Refused(format!(
            "{} names controllers of cluster {cluster_id}, but this node expects cluster \
             {expected}",
            known.setting
        )));
    }
    tracing::info!(%cluster_id, controllers = found.brokers.len(), "discovered controllers");
    config.cluster_id = Some(cluster_id);
    if config.quorum == QuorumConfig::Dynamic {
        config.quorum = QuorumConfig::Joined(controllers(&found, config.node_id));
    }
    Ok(Some(config))
}

/// Opens the admin listener if discovery takes long, so that a liveness probe does not restart a
/// node that waits for its controllers. Returns only with an error.
async fn serve_liveness(
    config: &BrokerConfig,
    known: &Known,
    dialer: &Arc<Dialer>,
    admin: &mut Option<Admin>,
) -> Result<Infallible, ServerError> {
    tokio::time::sleep(LIVENESS_AFTER).await;
    if let Some(socket) = bind_admin(config)? {
        let security = Security::load(&Arc::new(config.clone())).map_err(ServerError::Refused)?;
        let guard = Guard::new(config, &security);
        *admin = Some(Admin::wait_with(&socket, guard, Arc::clone(dialer))?);
    }
    service_manager::waiting_for(Some(format!("a controller in {}", known.setting)));
    std::future::pending().await
}

/// Whether the cluster id is set or stored.
fn knows_cluster(config: &BrokerConfig, fs: &dyn FileSystem) -> bool {
    let mut directories = config.log_dirs.iter().chain(&config.metadata_log_dir);
    config.cluster_id.is_some()
        || directories.any(|dir| fs.exists(&dir.join(META_PROPERTIES)).unwrap_or(false))
}

fn stored_cluster_id(config: &BrokerConfig, fs: &dyn FileSystem) -> Option<String> {
    config.log_dirs.iter().chain(&config.metadata_log_dir).find_map(|dir| {
        let mut bytes = [0; 4096];
        let file = fs.open(&dir.join(META_PROPERTIES), OpenMode::Read).ok()?;
        let size = file.read_at(&mut bytes, 0).ok()?;
        Some(MetaProperties::parse(&bytes[..size]).ok()?.cluster_id)
    })
}

/// Gives the bootstrap servers negative ids, as Kafka's brokers do. The response to a Fetch request
/// names the leader and its address. That needs only CLUSTER_ACTION, whereas Kafka's controllers
/// require ALTER for DescribeCluster.
pub(super) fn unidentified(config: &BrokerConfig) -> Vec<(BrokerId, String, u16)> {
    let ids = (2..i32::MAX).map(|number| BrokerId(-number));
    let others =
        config.bootstrap_controllers.iter().filter(|it| !is_advertised(config, &it.0, it.1));
    ids.zip(others).map(|(id, (host, port))| (id, host.clone(), *port)).collect()
}

/// Controllers that can be asked, and the setting that names them.
struct Known {
    setting: &'static str,
    addresses: Vec<(String, u16)>,
}

/// Whether a start asks the controllers before it opens the log directories.
pub(super) fn is_needed(config: &BrokerConfig, fs: &dyn FileSystem) -> Result<bool, ServerError> {
    Ok(known(config, fs)?.is_some())
}

/// Whom to ask; `None` where nothing is to be asked.
fn known(config: &BrokerConfig, fs: &dyn FileSystem) -> Result<Option<Known>, ServerError> {
    let is_controller = config.roles.controller;
    match &config.quorum {
        QuorumConfig::Static(voters) => {
            let is_told = is_controller || config.cluster_id.is_some();
            if is_told || knows_controllers(&bootstrap_config(config), fs)? {
                return Ok(None);
            }
            let addresses = voters.iter().map(|(_, host, port)| (host.clone(), *port)).collect();
            Ok(Some(Known { setting: "controller.quorum.voters", addresses }))
        }
        QuorumConfig::Dynamic => {
            let addresses = config.bootstrap_controllers.clone();
            if addresses.is_empty() || is_controller && knows_voters(&bootstrap_config(config), fs)?
            {
                return Ok(None);
            }
            if names_only_itself(config) {
                return check_is_first(config, fs).map(|()| None);
            }
            Ok(Some(Known { setting: "controller.quorum.bootstrap.servers", addresses }))
        }
        QuorumConfig::Joined(_) => Ok(None),
    }
}

/// Whether this node is a controller, and its bootstrap servers name no other.
pub(super) fn names_only_itself(config: &BrokerConfig) -> bool {
    let servers = &config.bootstrap_controllers;
    config.roles.controller
        && config.quorum == QuorumConfig::Dynamic
        && !servers.is_empty()
        && servers.iter().all(|(host, port)| is_here(config, host, *port))
}

/// A controller whose bootstrap servers name only itself starts a new cluster, unless there is a
/// sign that its cluster exists. Two quorums with one cluster id would corrupt each other's log.
fn check_is_first(config: &BrokerConfig, fs: &dyn FileSystem) -> Result<(), ServerError> {
    let bootstrap = bootstrap_config(config);
    let is_replacement =
        config.joins_quorum && config.cluster_id.is_some() && !knows_controllers(&bootstrap, fs)?;
    if is_replacement || is_waiting_to_join(&bootstrap, fs)? {
        return Err(ServerError::Refused(
            "this controller has no voter set, and controller.quorum.bootstrap.servers names only \
             itself: add the other controllers to join their cluster, or run `kelda format \
             --standalone FILE` on empty directories to start a new one"
                .to_owned(),
        ));
    }
    Ok(())
}

fn is_advertised(config: &BrokerConfig, host: &str, port: u16) -> bool {
    let mut listeners = config.controller_listeners.iter();
    config.roles.controller && listeners.any(|own| own.host == host && own.port == port)
}

/// Whether an address is that of this node's own controller.
fn is_here(config: &BrokerConfig, host: &str, port: u16) -> bool {
    let is_bound = config
        .listeners
        .iter()
        .any(|own| config.controller_listener_names.contains(&own.name) && own.port == port);
    // One name may stand for all controllers.
    let is_local = || {
        let found: Vec<_> = (host, port).to_socket_addrs().into_iter().flatten().collect();
        let is_own = |it: &SocketAddr| it.ip() == Ipv6Addr::LOCALHOST || is_of_this_machine(*it);
        !found.is_empty() && found.iter().all(is_own)
    };
    is_advertised(config, host, port) || is_bound && is_local()
}

/// A packet to one of this machine's own addresses would leave from there. None is sent.
fn is_of_this_machine(address: SocketAddr) -> bool {
    let any = match address.ip() {
        IpAddr::V4(_) => "0.0.0.0:0",
        IpAddr::V6(_) => "[::]:0",
    };
    let leaves_from = UdpSocket::bind(any).and_then(|socket| {
        socket.connect(address)?;
        socket.local_addr()
    });
    leaves_from.is_ok_and(|from| from.ip() == address.ip())
}

/// Asks one after the other until one knows the controllers. Returns `None` after a denial, if
/// the node `can_fetch` without the response. Another cluster than `expected` is the result only if
/// no server of that one responds in the same round.
async fn find(
    config: &BrokerConfig,
    known: &Known,
    dialer: &Arc<Dialer>,
    expected: Option<&str>,
    can_fetch: bool,
) -> Option<DescribeClusterResponse> {
    let link = |(host, port): &(String, u16)| {
        let to = Destination::bootstrap(host, *port);
        Link::start(Arc::clone(dialer), Box::new(move || Some(to.clone())), PATIENCE)
    };
    let links: Vec<_> = known.addresses.iter().map(link).collect();
    let request = DescribeClusterRequest::default().with_endpoint_type(CONTROLLERS);
    let mut round = 0_u32;
    loop {
        round += 1;
        let mut stranger = None;
        for link in &links {
            let answer: Option<DescribeClusterResponse> =
                link.ask(DESCRIBE_CLUSTER, &request).await;
            let denied = protocol_compat::ErrorCode::ClusterAuthorizationFailed.code();
            let is_denied = answer.as_ref().is_some_and(|it| it.error_code == denied);
            if is_denied && can_fetch {
                return None;
            } else if is_denied && round == 1 {
                tracing::error!(
                    "a controller denied this node's DescribeCluster request: add a controller's \
                     principal to super.users; allow a broker CLUSTER_ACTION on the cluster, and \
                     set its kelda.cluster.id"
                );
            }
            let known = answer.filter(|it| !controllers(it, config.node_id).is_empty());
            if let Some(known) = known.filter(|it| it.error_code == 0) {
                if expected.is_none_or(|id| id == &*known.cluster_id) {
                    return Some(known);
                }
                stranger = Some(known);
            }
        }
        if stranger.is_some() {
            return stranger;
        }
        if round == ROUNDS_TOLD {
            round = 0;
            let hint = if config.roles.controller {
                ": format the first controller of a new cluster with `kelda format --standalone \
                 FILE`"
            } else {
                ""
            };
            tracing::warn!("waiting for controller discovery through {}{hint}", known.setting);
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// The others that are named.
fn controllers(answer: &DescribeClusterResponse, own: BrokerId) -> Vec<(BrokerId, String, u16)> {
    let controllers = answer.brokers.iter().filter(|it| it.broker_id.0 != own.0);
    let address =
        |it: &kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker| {
            Some((BrokerId(it.broker_id.0), it.host.to_string(), u16::try_from(it.port).ok()?))
        };
    controllers.filter_map(address).collect()
}
