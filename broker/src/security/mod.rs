//! The TLS and SASL configuration of a running node: for each listener, and for connections to
//! other nodes.
//!
//! A connection keeps the configuration that it started with. A reload therefore affects only new
//! connections, and a reload that fails changes nothing.

pub(crate) mod dialer;
pub(crate) mod events;
pub(crate) mod listener;
pub(crate) mod login;
mod update;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use kelda_config::{BrokerConfig, Listener, SecurityProtocol, Settings};
use kelda_sasl::JaasFile;

use self::dialer::{Dialer, Target};
use self::listener::{ListenerSecurity, Sources};

/// The name under which the admin HTTP listener has TLS settings and metrics.
pub(crate) const ADMIN: &str = "KELDA_ADMIN";

type Listeners = BTreeMap<String, Arc<ListenerSecurity>>;

/// The security configuration that all threads of a node share.
pub(crate) struct Security {
    config: Arc<BrokerConfig>,
    listeners: Mutex<Listeners>,
    pub(crate) to_brokers: Arc<Dialer>,
    pub(crate) to_controllers: Arc<Dialer>,
    /// The static settings with the latest dynamic configs applied.
    wanted: Mutex<Arc<Settings>>,
    /// Held while files are read. Cores never take this lock.
    loader: Mutex<Loader>,
    is_failing: AtomicBool,
}

#[derive(Default)]
struct Loader {
    jaas: Option<JaasFile>,
    /// False until the dynamic configs that were stored at startup have been applied.
    is_started: bool,
    is_watching: bool,
    /// The errors of the last reload, so that each is logged once.
    errors: Vec<String>,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Security {
    /// Reads no file. Secured listeners and peers refuse connections until the first reload.
    pub(crate) fn unloaded(config: &Arc<BrokerConfig>) -> Arc<Self> {
        let plaintext = config
            .listeners
            .iter()
            .filter(|it| it.security_protocol == SecurityProtocol::Plaintext);
        let listeners =
            plaintext.map(|it| (it.name.clone(), Arc::new(ListenerSecurity::plaintext(it))));
        Arc::new(Self {
            listeners: Mutex::new(listeners.collect()),
            to_brokers: Arc::new(Dialer::new(Target::brokers(config))),
            to_controllers: Arc::new(Dialer::new(Target::controllers(config))),
            wanted: Mutex::new(Arc::clone(&config.settings)),
            loader: Mutex::default(),
            is_failing: AtomicBool::new(false),
            config: Arc::clone(config),
        })
    }

    /// Loads the static settings. Blocks on files, and on the identity provider for OAUTHBEARER.
    ///
    /// # Errors
    /// One line for each listener whose settings cannot be honoured.
    pub(crate) fn load(config: &Arc<BrokerConfig>) -> Result<Arc<Self>, String> {
        let security = Self::unloaded(config);
        let errors = security.rebuild(&config.settings, &mut lock(&security.loader));
        if !errors.is_empty() {
            return Err(format!("invalid security configuration:\n{}", errors.join("\n")));
        }
        for warning in config.security_warnings() {
            tracing::warn!("{warning}");
        }
        Ok(security)
    }

    /// The configuration for new connections. `None` means that the listener must not serve.
    pub(crate) fn listener(&self, name: &str) -> Option<Arc<ListenerSecurity>> {
        lock(&self.listeners).get(name).cloned()
    }

    /// Adds a listener for a socket that the caller bound without listing it in `listeners`.
    pub(crate) fn add_plaintext(&self, name: &str) {
        let security_protocol = SecurityProtocol::Plaintext;
        let endpoint =
            Listener { name: name.to_owned(), host: String::new(), port: 0, security_protocol };
        lock(&self.listeners)
            .entry(name.to_owned())
            .or_insert_with(|| Arc::new(ListenerSecurity::plaintext(&endpoint)));
    }

    /// Every listener that can serve, including the admin listener if it has TLS.
    pub(crate) fn listeners(&self) -> Vec<Arc<ListenerSecurity>> {
        lock(&self.listeners).values().cloned().collect()
    }

    /// The listeners that the broker role should have open.
    pub(crate) fn broker_listeners(&self) -> Vec<Listener> {
        let is_broker =
            |name: &String| name != ADMIN && !self.config.controller_listener_names.contains(name);
        let all = self.listeners().into_iter().map(|it| it.endpoint.clone());
        all.filter(|it| is_broker(&it.name)).collect()
    }

    /// Whether the last reload left some listener on its previous configuration.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Sets what the next [`Self::reload`] applies. Does not block.
    pub(crate) fn want(&self, settings: Settings) {
        *lock(&self.wanted) = Arc::new(settings);
    }

    /// Applies changed settings and changed files. Blocks.
    pub(crate) fn reload(self: &Arc<Self>) {
        let mut loader = lock(&self.loader);
        let settings = Arc::clone(&lock(&self.wanted));
        let errors = self.rebuild(&settings, &mut loader);
        for error in errors.iter().filter(|error| !loader.errors.contains(error)) {
            tracing::error!(
                "failed to reload, keeping the previous security configuration: {error}"
            );
        }
        self.is_failing.store(!errors.is_empty(), Ordering::Relaxed);
        loader.errors = errors;
        loader.is_started |= !Arc::ptr_eq(&settings, &self.config.settings);
    }

    fn rebuild(self: &Arc<Self>, settings: &Settings, loader: &mut Loader) -> Vec<String> {
        let endpoints = match self.endpoints(settings) {
            Ok(endpoints) => endpoints,
            Err(error) => return vec![error],
        };
        let dialers = [&self.to_brokers, &self.to_controllers];
        let protocols = endpoints.iter().map(|it| it.security_protocol);
        let protocols: Vec<_> = protocols.chain(dialers.map(|it| it.protocol())).collect();
        if loader.jaas.is_none() && protocols.iter().any(|protocol| protocol.uses_sasl()) {
            match JaasFile::from_env() {
                Ok(file) => loader.jaas = file,
                Err(error) => return vec![error.to_string()],
            }
        }
        let sources = Sources { settings, jaas: loader.jaas.as_ref() };
        let (mut listeners, mut errors) = (Listeners::new(), Vec::new());
        for endpoint in &endpoints {
            let old = self.listener(&endpoint.name);
            let new = match self.build(endpoint, sources, old.as_deref(), loader.is_started) {
                Ok(new) => {
                    new.log_changes(old.as_deref());
                    Some(Arc::new(new))
                }
                Err(error) => {
                    errors.push(format!("listener {}: {error}", endpoint.name));
                    old
                }
            };
            listeners.extend(new.map(|new| (endpoint.name.clone(), new)));
        }
        for dialer in dialers {
            // A key store that the listener rejected must not be presented to other nodes.
            let is_rejected = errors.iter().any(|it| it.starts_with(&dialer.error_prefix()));
            if !is_rejected {
                errors.extend(dialer.reload(sources).err());
            }
        }
        *lock(&self.listeners) = listeners;
        if !loader.is_watching && protocols.iter().any(|protocol| protocol.uses_tls()) {
            loader.is_watching = true;
            errors.extend(self.watch_files().err());
        }
        errors
    }

    /// The listeners that this node binds under `settings`.
    fn endpoints(&self, settings: &Settings) -> Result<Vec<Listener>, String> {
        let config = &self.config;
        let mut endpoints = config.listeners_under(settings)?;
        endpoints.retain(|it| match config.controller_listener_names.contains(&it.name) {
            true => config.roles.controller,
            false => config.roles.broker,
        });
        if let Some((host, port)) = &config.admin_listener
            && settings.text("kelda.admin.security.protocol") == "SSL"
        {
            let (name, security_protocol) = (ADMIN.to_owned(), SecurityProtocol::Ssl);
            endpoints.push(Listener { name, host: host.clone(), port: *port, security_protocol });
        }
        Ok(endpoints)
    }

    /// Builds a listener's configuration. `is_update` applies Kafka's rules for a running listener.
    fn build(
        &self,
        endpoint: &Listener,
        sources: Sources<'_>,
        old: Option<&ListenerSecurity>,
        is_update: bool,
    ) -> Result<ListenerSecurity, String> {
        let new = ListenerSecurity::build(endpoint, sources, old)?;
        let is_inter_broker = self.to_brokers.is_required_for(&endpoint.name);
        let Some(server) = new.tls() else { return Ok(new) };
        let checked = match old.and_then(ListenerSecurity::tls) {
            Some(old) if old.fingerprint() == server.fingerprint() => Ok(()),
            Some(old) if is_update => old.validate_update(server, is_inter_broker),
            _ if is_inter_broker => server.verify_inter_broker(),
            _ => Ok(()),
        };
        checked.map(|()| new).map_err(|error| error.to_string())
    }

    /// Starts the thread that polls the key stores and trust stores. It ends with the node.
    fn watch_files(self: &Arc<Self>) -> Result<(), String> {
        let interval = self.config.settings.int("kelda.ssl.reload.interval.ms");
        let Ok(interval @ 1..) = u64::try_from(interval) else { return Ok(()) };
        let security = Arc::downgrade(self);
        let watch = move || {
            loop {
                std::thread::sleep(Duration::from_millis(interval));
                let Some(security) = Weak::upgrade(&security) else { return };
                security.reload();
            }
        };
        let thread = std::thread::Builder::new().name("certificates".to_owned()).spawn(watch);
        thread.map(drop).map_err(|error| format!("cannot watch the certificates: {error}"))
    }
}
