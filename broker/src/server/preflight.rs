//! The steps of a start that can refuse it, run for `kelda doctor` without changing anything.
//!
//! Each check calls the function that a start calls, and reports the warnings that it logs.

pub(crate) mod settings;

use std::fmt::{self, Write};
use std::fs::OpenOptions;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use controller::{MetadataImage, QuorumConfig, bootstrap};
use indexmap::IndexMap;
use kelda_config::BrokerConfig;
use kelda_config::bootstrap::bootstrap_config;
use kelda_tools::Startup;
use rustix::fs::Access;
use storage::dirs::OfflineDir;
use storage::set_aside;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};

use super::{ServerError, bind_admin, bind_all, discover, member};
use crate::health::report::set_aside_line;
use crate::runtime::{audit, host, logging};
use crate::security::Security;

/// A [`kelda_tools::Preflight`].
pub(crate) fn run(config: &BrokerConfig, startup: &mut Startup) {
    let (is_running, binds) = (startup.is_running(), startup.binds());
    let mut check = |name, passed, step: &dyn Fn() -> Result<(), String>| {
        let log = Warnings::default();
        let result = tracing::subscriber::with_default(
            tracing_subscriber::registry().with(log.clone()),
            step,
        );
        startup.record(name, log.lines(), result.map(|()| passed));
    };
    check("security", "the TLS and SASL settings load", &|| security(config));
    check("logs", "the log levels and the audit log are usable", &|| logs(config));
    if binds {
        check("listeners", "all ports are free", &|| bind(config).map_err(|it| it.to_string()));
    }
    check("data", "the log directories are empty or belong to this node", &|| {
        data(config, is_running).map_err(|error| error.to_string())
    });
}

/// The dynamic configs are not applied: reading them needs the metadata quorum.
fn security(config: &BrokerConfig) -> Result<(), String> {
    let security = Security::load(&Arc::new(config.clone()))?;
    for dialer in [&security.to_brokers, &security.to_controllers] {
        let Ok(credentials) = dialer.credentials() else { continue };
        for warning in credentials.tls.iter().flat_map(kelda_tls::Client::warnings) {
            tracing::warn!("{warning}");
        }
    }
    security.start(&MetadataImage::default())?;
    own_principals(config, &security);
    Ok(())
}

/// Warns if nodes with this configuration would reject this node's certificate, or deny its
/// requests. The file cannot show the rules of a listener that this node does not bind.
fn own_principals(config: &BrokerConfig, security: &Security) {
    let authorizer = config.authorizer();
    for listener in security.listeners() {
        let name = &listener.endpoint.name;
        let to_controllers = security.to_controllers.is_required_for(name);
        let connects_nodes = to_controllers || security.to_brokers.is_required_for(name);
        // With SASL, the login decides the principal.
        let tls = listener.tls().filter(|_| connects_nodes && !listener.protocol().uses_sasl());
        let Some(tls) = tls.filter(|tls| tls.requests_certificate()) else { continue };
        for principal in tls.own_principals() {
            let principal = match principal {
                Ok(name) => format!("User:{name}"),
                Err(error) => {
                    tracing::warn!("listener {name} rejects this node's own certificate: {error}");
                    continue;
                }
            };
            if authorizer.as_ref().is_some_and(|it| !it.super_users.contains(&principal)) {
                let effect = if to_controllers {
                    "the quorum cannot elect a leader"
                } else {
                    "replication needs an ACL that allows it CLUSTER_ACTION"
                };
                tracing::warn!(
                    "listener {name} maps this node's own certificate to {principal:?}, which is \
                     not in super.users: {effect}"
                );
            }
        }
    }
}

fn logs(config: &BrokerConfig) -> Result<(), String> {
    logging::from_environment()?;
    match config.settings.text("kelda.audit.log.file") {
        "" | audit::STANDARD_OUTPUT => Ok(()),
        file => may_append(file.as_ref())
            .map_err(|error| format!("kelda.audit.log.file={file}: {error}")),
    }
}

fn may_append(file: &Path) -> io::Result<()> {
    if file.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(rustix::io::Errno::ISDIR.into());
    }
    match OpenOptions::new().append(true).open(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let directory = file.parent().filter(|it| !it.as_os_str().is_empty());
            Ok(rustix::fs::access(directory.unwrap_or_else(|| Path::new(".")), Access::WRITE_OK)?)
        }
        result => result.map(drop),
    }
}

/// Holds all sockets at once, so that two listeners cannot share a port.
fn bind(config: &BrokerConfig) -> Result<(), ServerError> {
    let _sockets = (bind_all(config)?, member::bind_controllers(config)?, bind_admin(config)?);
    Ok(())
}

fn data(config: &BrokerConfig, is_running: bool) -> Result<(), Box<dyn std::error::Error>> {
    let (fs, mut bootstrap) = (host::file_system(), bootstrap_config(config));
    let peers = discover::unidentified(config);
    if discover::is_needed(config, &*fs)? && bootstrap.quorum == QuorumConfig::Dynamic {
        bootstrap.quorum = QuorumConfig::Joined(peers);
    }
    bootstrap::check(&bootstrap, &*fs)?;
    if is_running {
        return Ok(());
    }
    controller::repair::check_start(&bootstrap, config.roles.controller, &*fs)?;
    // A node starts without a log directory that it cannot read, and the host checks report it.
    for path in config.log_dirs.iter().filter(|_| config.roles.broker) {
        let Ok(directory) = OfflineDir::read(Arc::clone(&fs), path) else { continue };
        if let Ok(Some(missing)) = directory.missing_journal() {
            return Err(format!("log directory {}: {missing}", path.display()).into());
        }
        let entries = set_aside::list(&*fs, path).unwrap_or_default();
        if !entries.is_empty() {
            let bytes = entries.iter().map(|entry| entry.size_bytes).sum();
            tracing::warn!("{}", set_aside_line(path, bytes));
        }
    }
    Ok(())
}

/// The warnings that were logged, each message once, with the fields of all its events.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<IndexMap<String, String>>>);

impl Warnings {
    fn lines(&self) -> Vec<String> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let line = |(message, fields): (&String, &String)| match fields.trim_start() {
            "" => message.clone(),
            fields => format!("{message} ({fields})"),
        };
        // That step fails only because this command has switched its user.
        all.iter().filter(|(message, _)| !message.contains("core dumps")).map(line).collect()
    }
}

impl<S: Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if *event.metadata().level() <= Level::WARN {
            let mut line = Line::default();
            event.record(&mut line);
            let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.entry(line.message).or_default().push_str(&line.fields);
        }
    }
}

#[derive(Default)]
struct Line {
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}
