//! What the connections to brokers, or those to controllers, share: credentials and outcomes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kelda_config::{BrokerConfig, SecurityProtocol, Settings};
use kelda_sasl::{ClientConfig, Mechanism};

use super::listener::Sources;
use super::lock;
use super::update::check_replacement;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::peers::Peers;
use crate::runtime::resolver::Resolver;

/// What nodes call themselves in requests to each other.
pub(crate) const NODE_CLIENT_ID: &str = "kelda-broker";

/// The listener at which other nodes are reached.
#[derive(Debug)]
pub(super) struct Target {
    listener: String,
    protocol: SecurityProtocol,
    /// The setting that names the SASL mechanism.
    mechanism: &'static str,
    /// False for a single node, which starts without credentials that it may never use.
    is_required: bool,
    /// Whether this node binds the listener, whose reload then checks the stores.
    is_bound: bool,
}

impl Target {
    pub(super) fn brokers(config: &BrokerConfig) -> Self {
        let first = config.advertised_listeners.first().map(|first| &first.name);
        let listener = config.inter_broker_listener.as_ref().or(first);
        let listener = listener.filter(|_| config.roles.broker);
        Self::new(config, listener, "sasl.mechanism.inter.broker.protocol")
    }

    pub(super) fn controllers(config: &BrokerConfig) -> Self {
        let listener = config.controller_listener_names.first();
        Self::new(config, listener, "sasl.mechanism.controller.protocol")
    }

    fn new(config: &BrokerConfig, listener: Option<&String>, mechanism: &'static str) -> Self {
        let protocol = listener.and_then(|name| config.security_protocol(name));
        Self {
            listener: listener.cloned().unwrap_or_default(),
            protocol: protocol.unwrap_or(SecurityProtocol::Plaintext),
            mechanism,
            is_required: !config.is_alone,
            is_bound: config.listeners.iter().any(|it| Some(&it.name) == listener),
        }
    }
}

/// What one connection presents.
#[derive(Default)]
pub(crate) struct Credentials {
    pub(crate) tls: Option<kelda_tls::Client>,
    pub(crate) sasl: Option<ClientConfig>,
    sasl_built_from: BTreeMap<String, String>,
    /// The same stores as a peer would serve them, to check their replacement against.
    as_server: Option<kelda_tls::Server>,
    settings: Option<Arc<Settings>>,
}

/// The current credentials for one kind of peer.
pub(crate) struct Dialer {
    target: Target,
    current: Mutex<Result<Arc<Credentials>, String>>,
    failures: Mutex<Quiet>,
    interruptions: Mutex<Quiet>,
    other_clusters: Mutex<Quiet>,
    /// The peers belong to another cluster, and may be older than any node of this one.
    pub(crate) is_foreign: bool,
    /// The client id of the handshakes, and of every request to another cluster.
    pub(crate) client_id: Cow<'static, str>,
    pub(crate) peers: Peers,
    pub(crate) resolver: Arc<Resolver>,
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.target.fmt(f)
    }
}

impl Dialer {
    #[cfg(test)]
    pub(crate) fn plaintext() -> Self {
        let (listener, protocol) = (String::new(), SecurityProtocol::Plaintext);
        Self::new(Target { listener, protocol, mechanism: "", is_required: false, is_bound: false })
    }

    pub(super) fn new(target: Target) -> Self {
        let current = match target.protocol {
            SecurityProtocol::Plaintext => Ok(Arc::default()),
            _ => Err("the credentials are not loaded".to_owned()),
        };
        let lines = || Mutex::new(Quiet::new(1, Duration::from_secs(5)));
        Self {
            target,
            current: Mutex::new(current),
            failures: lines(),
            interruptions: lines(),
            other_clusters: lines(),
            is_foreign: false,
            client_id: Cow::Borrowed(NODE_CLIENT_ID),
            peers: Peers::default(),
            resolver: Resolver::system(),
        }
    }

    /// A client of a mirror's source.
    pub(crate) fn to_mirror_source(
        (mirror, client_id): (&str, &str),
        protocol: SecurityProtocol,
        tls: Option<kelda_tls::Client>,
        sasl: Option<ClientConfig>,
    ) -> Self {
        let listener = format!("the source of mirror {mirror}");
        let target =
            Target { listener, protocol, mechanism: "", is_required: false, is_bound: false };
        let current = Mutex::new(Ok(Arc::new(Credentials { tls, sasl, ..Credentials::default() })));
        Self {
            current,
            is_foreign: true,
            client_id: client_id.to_owned().into(),
            ..Self::new(target)
        }
    }

    /// Loads only the credentials for controllers, which a node needs to discover them. Blocks.
    pub(crate) fn to_controllers(config: &BrokerConfig) -> Result<Self, String> {
        let dialer = Self::new(Target { is_required: true, ..Target::controllers(config) });
        dialer.load(&config.settings)?;
        Ok(dialer)
    }

    /// Reads the credentials of a node that has not joined its cluster yet. Blocks.
    pub(crate) fn load(&self, settings: &Arc<Settings>) -> Result<(), String> {
        let jaas = self.protocol().uses_sasl().then(kelda_sasl::JaasFile::from_env).transpose();
        let jaas = jaas.map_err(|error| error.to_string())?.flatten();
        self.reload(Sources::new(settings, jaas.as_ref()), false)
    }

    pub(crate) fn protocol(&self) -> SecurityProtocol {
        self.target.protocol
    }

    pub(crate) fn credentials(&self) -> Result<Arc<Credentials>, String> {
        lock(&self.current).clone()
    }

    /// Logs why a handshake or login with another node failed.
    pub(crate) fn failed(&self, address: &str, cause: &str) {
        if let Some(held_back) = lock(&self.failures).line(monotonic()) {
            let (listener, protocol) = (&self.target.listener, self.protocol().name());
            let peer = if self.is_foreign { "a mirror's source" } else { "another node" };
            tracing::error!(%address, %listener, %protocol, held_back, "failed to authenticate with {peer}: {cause}");
        }
    }

    /// Logs a handshake or login that ended without a verdict from the peer.
    pub(crate) fn interrupted(&self, address: &str, cause: &str) {
        if let Some(held_back) = lock(&self.interruptions).line(monotonic()) {
            let (listener, protocol) = (&self.target.listener, self.protocol().name());
            tracing::info!(%address, %listener, %protocol, held_back, "connection to another node ended during authentication: {cause}");
        }
    }

    /// Logs that a controller belongs to another cluster than `own`.
    pub(crate) fn other_cluster(&self, controller: &str, own: &str) {
        if let Some(held_back) = lock(&self.other_clusters).line(monotonic()) {
            tracing::error!(%controller, %own, held_back, "inconsistent cluster id from another controller: kelda.cluster.id or controller.quorum.voters differs between the nodes, the controller's name has a wrong address, or a log directory belongs to another cluster; empty any directory that was formatted with the wrong settings");
        }
    }

    /// Whether other nodes are expected to connect to this listener with these credentials.
    pub(crate) fn is_required_for(&self, listener: &str) -> bool {
        self.target.is_required && self.target.listener == listener
    }

    pub(super) fn error_prefix(&self) -> String {
        format!("listener {}: ", self.target.listener)
    }

    /// `is_running` allows only the stores to change.
    pub(super) fn reload(&self, sources: Sources<'_>, is_running: bool) -> Result<(), String> {
        *lock(&self.current) = self.next(sources, is_running)?;
        Ok(())
    }

    /// The result of a reload. The inner error is one that matters only if the node connects.
    pub(super) fn next(
        &self,
        sources: Sources<'_>,
        is_running: bool,
    ) -> Result<Result<Arc<Credentials>, String>, String> {
        let old = self.credentials().ok();
        let fixed = old.as_ref().and_then(|old| old.settings.as_ref()).filter(|_| is_running);
        let sources = Sources { settings: fixed.unwrap_or(sources.settings), ..sources };
        let is_required = self.target.is_required
            || self.protocol().uses_sasl() && sources.get(self.target.mechanism).is_some();
        let new = self.build(sources, old.as_deref()).and_then(|new| {
            let old = old.as_ref().and_then(|old| old.as_server.as_ref()).filter(|_| is_running);
            if let Some((old, new)) = old.zip(new.as_server.as_ref()) {
                check_replacement(old, new, true)?;
            }
            Ok(Arc::new(new))
        });
        match new {
            Err(error) if is_required || old.is_some() => {
                Err(format!("{}cannot connect to other nodes: {error}", self.error_prefix()))
            }
            new => Ok(new),
        }
    }

    fn build(
        &self,
        sources: Sources<'_>,
        old: Option<&Credentials>,
    ) -> Result<Credentials, String> {
        let Target { listener, protocol, mechanism: setting, .. } = &self.target;
        let tls = || {
            let settings = sources.tls(listener, *protocol)?;
            match old.and_then(|old| old.tls.as_ref()) {
                Some(old) if old.fingerprint() == settings.fingerprint() => Ok(old.clone()),
                _ => kelda_tls::Client::new(&settings).map_err(|error| error.to_string()),
            }
        };
        let sasl_built_from = sources.sasl(listener);
        let sasl = || {
            let old = old.filter(|old| old.sasl_built_from == sasl_built_from);
            if let Some(old) = old.and_then(|old| old.sasl.as_ref()) {
                return Ok(old.clone());
            }
            let name = sources.settings.text(setting);
            let mechanism = Mechanism::from_name(name)
                .ok_or_else(|| format!("{setting}={name} is not a supported mechanism"))?;
            ClientConfig::for_listener(listener, mechanism, &|it| sources.get(it), sources.jaas)
                .map_err(|error| format!("{setting}={name}: {error}"))
        };
        let tls = protocol.uses_tls().then(tls).transpose()?;
        let as_server = tls.as_ref().filter(|_| !self.target.is_bound).and_then(|tls| {
            let old = old.and_then(|old| old.as_server.clone());
            let same = old.filter(|old| old.fingerprint() == tls.fingerprint());
            same.or_else(|| kelda_tls::Server::new(&sources.tls(listener, *protocol).ok()?).ok())
        });
        Ok(Credentials {
            tls,
            sasl: protocol.uses_sasl().then(sasl).transpose()?,
            sasl_built_from,
            as_server,
            settings: Some(Arc::clone(sources.settings)),
        })
    }
}
