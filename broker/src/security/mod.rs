//! The TLS and SASL configuration of a running node: for each listener, and for connections to
//! other nodes.
//!
//! A connection keeps the configuration that it started with. A reload therefore affects only new
//! connections, and a reload that fails changes nothing.

pub(crate) mod dialer;
pub(crate) mod events;
pub(crate) mod listener;
pub(crate) mod login;
mod password;
pub(crate) mod pending;
pub(crate) mod secrets;
pub(crate) mod sessions;
mod steps;
mod update;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use controller::image::ConfigResource;
use controller::{MetadataDelta, MetadataImage};
use kelda_config::security::concerns_listeners;
use kelda_config::{BrokerConfig, Listener, SecurityProtocol, Settings, dynamic};
use kelda_sasl::JaasFile;
use protocol_compat::ids::BrokerId;

use self::dialer::{Dialer, Target};
use self::listener::{ListenerSecurity, Sources};
use self::sessions::Sessions;
use crate::runtime::lock;
use crate::runtime::tasks::{self, Task};

/// The name under which the admin HTTP listener has TLS settings and metrics.
pub(crate) const ADMIN: &str = "KELDA_ADMIN";
/// The same for the schema registry.
pub(crate) const SCHEMA_REGISTRY: &str = "KELDA_SCHEMA_REGISTRY";

/// How the error of settings that cannot be honoured begins.
pub(crate) const INVALID: &str = "invalid security configuration";

type Listeners = BTreeMap<String, Arc<ListenerSecurity>>;

/// The security configuration that all threads of a node share.
pub(crate) struct Security {
    config: Arc<BrokerConfig>,
    listeners: Mutex<Listeners>,
    pub(crate) to_brokers: Arc<Dialer>,
    pub(crate) to_controllers: Arc<Dialer>,
    pub(crate) sessions: Arc<Sessions>,
    /// The broker listeners that are bound.
    open: Mutex<Vec<Listener>>,
    /// The static settings, with the stores of the last SIGHUP. Changed only under `wanted`.
    static_settings: Mutex<Arc<Settings>>,
    /// The static settings with the dynamic configs at a metadata offset applied.
    wanted: Mutex<(i64, Arc<Settings>)>,
    /// Held while files are read. Cores never take this lock.
    loader: Mutex<Loader>,
    /// Wakes the reload thread. A plaintext node has none until a listener setting changes.
    reloader: OnceLock<SyncSender<()>>,
    on_reload: OnceLock<Box<dyn Fn() + Send + Sync>>,
    is_failing: AtomicBool,
}

#[derive(Default)]
struct Loader {
    /// False while the node catches up with the metadata log. Any setting can change until then.
    is_running: bool,
    /// The errors of the last reload, so that each is logged once.
    errors: Vec<String>,
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").finish_non_exhaustive()
    }
}

pub(crate) fn is_http(listener: &Listener) -> bool {
    [ADMIN, SCHEMA_REGISTRY].contains(&listener.name.as_str())
}

/// The protocol of the HTTP listener with this name.
pub(crate) fn http_protocol(settings: &Settings, name: &str) -> SecurityProtocol {
    let setting = match name {
        ADMIN => "kelda.admin.security.protocol",
        _ => "kelda.schema.registry.security.protocol",
    };
    if settings.text(setting) == "SSL" {
        SecurityProtocol::Ssl
    } else {
        SecurityProtocol::Plaintext
    }
}

fn is_of_broker(config: &BrokerConfig, listener: &Listener) -> bool {
    !is_http(listener) && !config.controller_listener_names.contains(&listener.name)
}

fn into_result(errors: &[String]) -> Result<(), String> {
    match errors {
        [] => Ok(()),
        _ => Err(format!("{INVALID}:\n{}", errors.join("\n"))),
    }
}

/// Whether a config names the file of a key store or trust store.
pub(crate) fn is_store_location(name: &str) -> bool {
    name.ends_with("ssl.keystore.location") || name.ends_with("ssl.truststore.location")
}

/// Whether a setting describes a key store or trust store of the listeners, or of one of them.
pub(crate) fn is_store_setting(name: &str) -> bool {
    let of_listener = name.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    kelda_tls::RECONFIGURABLE.contains(&of_listener.map_or(name, |(_, name)| name))
}

/// The dynamic configs of a node's listeners, with their resources and names. The key is the name
/// for the node's own config, and `default:NAME` for a cluster-wide one.
pub(crate) fn stored_configs(
    image: &MetadataImage,
    node: BrokerId,
) -> BTreeMap<String, (ConfigResource, Arc<str>)> {
    let mut stored = BTreeMap::new();
    for (prefix, resource) in
        [("", ConfigResource::broker(node)), ("default:", ConfigResource::broker_default())]
    {
        let configs = image.configs().of(&resource).into_iter().flatten();
        for (name, _) in configs.filter(|(name, _)| concerns_listeners(name)) {
            stored.insert(format!("{prefix}{name}"), (resource.clone(), Arc::clone(name)));
        }
    }
    stored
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
            sessions: Arc::default(),
            open: Mutex::new(
                config.listeners.iter().filter(|it| is_of_broker(config, it)).cloned().collect(),
            ),
            static_settings: Mutex::new(Arc::clone(&config.settings)),
            wanted: Mutex::new((-1, Arc::clone(&config.settings))),
            reloader: OnceLock::new(),
            on_reload: OnceLock::new(),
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
        into_result(&security.rebuild(false))?;
        let protocols = security.listeners().into_iter().map(|it| it.protocol());
        if protocols.chain(security.dialers().map(Dialer::protocol)).any(SecurityProtocol::uses_tls)
        {
            security.reloader();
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

    /// Adds a listener for a socket that the test bound without listing it in `listeners`.
    #[cfg(test)]
    pub(crate) fn add_plaintext(&self, name: &str) {
        let security_protocol = SecurityProtocol::Plaintext;
        let endpoint =
            Listener { name: name.to_owned(), host: String::new(), port: 0, security_protocol };
        lock(&self.listeners)
            .insert(name.to_owned(), Arc::new(ListenerSecurity::plaintext(&endpoint)));
    }

    /// Every listener that can serve, including the admin listener if it has TLS.
    pub(crate) fn listeners(&self) -> Vec<Arc<ListenerSecurity>> {
        lock(&self.listeners).values().cloned().collect()
    }

    /// The listeners that the broker role should have open.
    pub(crate) fn broker_listeners(&self) -> Vec<Listener> {
        let all = self.listeners().into_iter().map(|it| it.endpoint.clone());
        all.filter(|it| is_of_broker(&self.config, it)).collect()
    }

    /// The listeners that the broker role has open, and may advertise.
    pub(crate) fn open_listeners(&self) -> Vec<Listener> {
        lock(&self.open).clone()
    }

    pub(crate) fn set_open_listeners(&self, open: Vec<Listener>) {
        *lock(&self.open) = open;
    }

    /// Sets the function that the reload thread calls after each reload.
    pub(crate) fn on_reload(&self, call: impl Fn() + Send + Sync + 'static) {
        self.on_reload.get_or_init(|| Box::new(call));
    }

    /// Whether the last reload left some listener on its previous configuration.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Has the reload thread apply the dynamic configs of `image`. Does not block.
    pub(crate) fn want(self: &Arc<Self>, image: &MetadataImage) {
        let mut wanted = lock(&self.wanted);
        let new = dynamic::effective(&self.static_settings(), image.configs(), self.config.node_id);
        if image.offset().0 >= wanted.0 {
            let is_changed = !new.has_same_listeners(&wanted.1);
            *wanted = (image.offset().0, Arc::new(new));
            if is_changed {
                // A full queue means that a reload is due already.
                let _ = self.reloader().try_send(());
            }
        }
    }

    /// Has the reload thread read the stores again if `delta` may have set the location of one,
    /// even to the path that it had (KIP-226). Call it after [`Self::want`]. Does not block.
    pub(crate) fn reload_stores(self: &Arc<Self>, image: &MetadataImage, delta: &MetadataDelta) {
        let own = ConfigResource::broker(self.config.node_id);
        let mut configs = image.configs().of(&own).into_iter().flatten();
        if delta.changed_configs.contains(&own) && configs.any(|(name, _)| is_store_location(name))
        {
            let _ = self.reloader().try_send(());
        }
    }

    /// Applies the current dynamic configs before the node serves. From then on, only the stores
    /// of an existing listener can change. Blocks.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub(crate) fn start(self: &Arc<Self>, image: &MetadataImage) -> Result<(), String> {
        self.want(image);
        let mut loader = lock(&self.loader);
        let mut errors = self.rebuild(false);
        for listener in self.listeners() {
            let name = &listener.endpoint.name;
            let tls = listener.tls().filter(|_| self.to_brokers.is_required_for(name));
            let error = tls.and_then(|tls| tls.verify_inter_broker().err());
            errors.extend(error.map(|error| format!("listener {name}: {error}")));
        }
        *loader = Loader { is_running: true, errors: Vec::new() };
        self.is_failing.store(false, Ordering::Relaxed);
        into_result(&errors).map_err(|error| error + &self.stored_configs_hint(image))
    }

    /// Names the stored configs that can be the cause of a failed start, and the way to delete them.
    fn stored_configs_hint(&self, image: &MetadataImage) -> String {
        let names = Vec::from_iter(stored_configs(image, self.config.node_id).into_keys());
        if names.is_empty() {
            return String::new();
        }
        format!(
            "\nThese dynamic configs override the static settings: {}. Fix the cause, or delete a \
             config with `kelda serve FILE --delete-config NAME`",
            names.join(", ")
        )
    }

    pub(crate) fn static_settings(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.static_settings))
    }

    /// The node's config with [`Self::static_settings`], for DescribeConfigs.
    pub(crate) fn reloaded_config(&self) -> Arc<BrokerConfig> {
        let (mut config, settings) = (Arc::clone(&self.config), self.static_settings());
        if !Arc::ptr_eq(&config.settings, &settings) {
            Arc::make_mut(&mut config).settings = settings;
        }
        config
    }

    /// Takes the store settings of `new` for the next reload, unless that would fail. Blocks.
    pub(crate) fn replace_stores(&self, new: &Settings) -> Result<(), String> {
        let replaced = |settings: &Settings| settings.with_values_of(new, is_store_setting);
        let checked = self.validate(replaced(&self.wanted()));
        checked.map_err(|error| error.trim_start_matches(update::FAILED).to_owned())?;
        let (mut wanted, mut fixed) = (lock(&self.wanted), lock(&self.static_settings));
        wanted.1 = Arc::new(replaced(&wanted.1));
        *fixed = Arc::new(replaced(&fixed));
        Ok(())
    }

    fn wanted(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.wanted).1)
    }

    fn dialers(&self) -> [&Dialer; 2] {
        [&self.to_brokers, &self.to_controllers]
    }

    /// Starts the reload thread at the first call. It ends with the node.
    fn reloader(self: &Arc<Self>) -> &SyncSender<()> {
        self.reloader.get_or_init(|| {
            let (sender, wakes) = sync_channel(1);
            let interval = match self.config.settings.int("kelda.ssl.reload.interval.ms") {
                0 => Duration::MAX,
                ms => Duration::from_millis(ms.unsigned_abs()),
            };
            let security = Arc::downgrade(self);
            let run = move || Self::run(&security, &wakes, interval);
            if let Err(error) = protocol_compat::threads::spawn("certificates", None, run) {
                tracing::error!(%error, "failed to start the thread that reloads certificates");
            }
            sender
        })
    }

    fn run(security: &Weak<Self>, wakes: &Receiver<()>, interval: Duration) {
        while wakes.recv_timeout(interval) != Err(RecvTimeoutError::Disconnected)
            && let Some(security) = security.upgrade()
        {
            tasks::run_job(Task::Certificates, || drop(security.reload_files()), drop);
        }
    }

    /// Reads the stores again, and returns what could not be applied. Blocks.
    pub(crate) fn reload_files(&self) -> Vec<String> {
        let mut loader = lock(&self.loader);
        let errors = self.rebuild(loader.is_running);
        for error in errors.iter().filter(|error| !loader.errors.contains(error)) {
            tracing::error!(
                "failed to reload, keeping the previous security configuration: {error}"
            );
        }
        self.is_failing.store(!errors.is_empty(), Ordering::Relaxed);
        loader.errors.clone_from(&errors);
        self.on_reload.get().into_iter().for_each(|call| call());
        errors
    }

    /// Applies the wanted settings and the current files. Returns what could not be applied.
    fn rebuild(&self, is_running: bool) -> Vec<String> {
        let (settings, mut errors) = (self.wanted(), Vec::new());
        let endpoints = self.endpoints(&settings).unwrap_or_else(|error| {
            errors.push(format!("dynamic config listeners: {error}"));
            self.listeners().iter().map(|it| it.endpoint.clone()).collect()
        });
        if self.protocols(&endpoints).any(|it| it != SecurityProtocol::Plaintext)
            || secrets::has_password(&settings)
        {
            secrets::disable_core_dumps();
        }
        let jaas = self.jaas_file(&endpoints).unwrap_or_else(|error| {
            errors.push(error);
            None
        });
        let (sources, mut listeners) = (Sources::new(&settings, jaas.as_ref()), Listeners::new());
        for endpoint in &endpoints {
            let old = self.listener(&endpoint.name);
            let new = match self.build(endpoint, sources, old.as_deref(), is_running) {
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
        for dialer in self.dialers() {
            // A key store that the listener rejected must not be presented to other nodes.
            if !errors.iter().any(|it| it.starts_with(&dialer.error_prefix())) {
                errors.extend(dialer.reload(sources, is_running).err());
            }
        }
        *lock(&self.listeners) = listeners;
        errors
    }

    /// The protocols of these listeners, and of the connections to other nodes.
    fn protocols(&self, endpoints: &[Listener]) -> impl Iterator<Item = SecurityProtocol> {
        endpoints.iter().map(|it| it.security_protocol).chain(self.dialers().map(Dialer::protocol))
    }

    /// The file that `-Djava.security.auth.login.config` names, if anything uses SASL.
    fn jaas_file(&self, endpoints: &[Listener]) -> Result<Option<JaasFile>, String> {
        if !self.protocols(endpoints).any(SecurityProtocol::uses_sasl) {
            return Ok(None);
        }
        JaasFile::from_env().map_err(|error| error.to_string())
    }

    /// The listeners that this node binds under `settings`.
    fn endpoints(&self, settings: &Settings) -> Result<Vec<Listener>, String> {
        let config = &self.config;
        let mut endpoints = config.listeners_under(settings)?;
        endpoints.retain(|it| match config.controller_listener_names.contains(&it.name) {
            true => config.roles.controller,
            false => config.roles.broker,
        });
        let http = [
            (ADMIN, config.admin_listener.clone()),
            (SCHEMA_REGISTRY, config.schema_registry_listener()),
        ];
        for (name, address) in http {
            let security_protocol = http_protocol(settings, name);
            if let Some((host, port)) = address.filter(|_| security_protocol.uses_tls()) {
                endpoints.push(Listener { name: name.to_owned(), host, port, security_protocol });
            }
        }
        Ok(endpoints)
    }

    /// Builds a listener's configuration. `is_running` applies Kafka's rules for an update.
    fn build(
        &self,
        endpoint: &Listener,
        sources: Sources<'_>,
        old: Option<&ListenerSecurity>,
        is_running: bool,
    ) -> Result<ListenerSecurity, String> {
        let running = old.filter(|old| is_running && old.protocol() == endpoint.security_protocol);
        let settings = running.map_or(sources.settings, |running| &running.settings);
        let new = ListenerSecurity::build(endpoint, Sources { settings, ..sources }, old)?;
        if let Some((old, new)) = running.and_then(ListenerSecurity::tls).zip(new.tls()) {
            let connects_nodes = self.dialers().iter().any(|it| it.is_required_for(&endpoint.name));
            update::check_replacement(old, new, connects_nodes)?;
        }
        Ok(new)
    }
}
