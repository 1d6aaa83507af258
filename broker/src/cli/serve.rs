//! `kelda serve`.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_config::{BrokerConfig, Settings};
use kelda_tools::node_config::load;
use kelda_tools::say;
use protocol_compat::threads;

use crate::runtime::{audit, host, log_output, logging, service_manager};
use crate::security;
use crate::server::ServerError;
use crate::server::process::Process;
use crate::server::reload::Source;

const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// `EX_CONFIG`, for the unit's `RestartPreventExitStatus`. Other callers get 1, as for any failure.
const INVALID_SETTINGS_STATUS: i32 = 78;

#[derive(Debug, Args)]
pub(super) struct Serve {
    /// A server.properties file. Default: a single node on localhost:9092 with data in ./kelda-data.
    /// To serve other machines, run `kelda security init`, or set listeners=PLAINTEXT://:9092 to
    /// let them all read and delete everything.
    file: Option<PathBuf>,
    /// Override a setting of the file or the environment. Repeatable.
    #[arg(long = "override", value_name = "NAME=VALUE")]
    overrides: Vec<String>,
    /// Delete a stored listener or security config that stops this node's start, and exit without
    /// serving clients. default:NAME deletes a cluster-wide config. Repeatable.
    #[arg(long, value_name = "NAME")]
    delete_config: Vec<String>,
    /// Validate the settings and the files that they name, and exit. Opens no log directory and
    /// no port.
    #[arg(long, conflicts_with = "delete_config")]
    check: bool,
}

impl Serve {
    pub(super) fn run(self) -> Result<(), CliError> {
        if self.check {
            let config = load(self.file.as_deref(), &self.overrides)?;
            return crate::server::preflight::settings::check(&config);
        }
        let process = Process::new().map_err(|error| CliError::Failed(error.to_string()))?;
        let config = load(self.file.as_deref(), &self.overrides).map_err(refuse_settings)?;
        logging::start(config.settings.text("kelda.log.format")).map_err(|wrong| {
            refuse_settings(CliError::Failed(format!("invalid configuration:\n{wrong}")))
        })?;
        host::system::log_panics();
        let result = self.serve(process, config);
        // Standard error is often the same pipe, so the error's message would block the exit.
        if !log_output::flush() && result.is_err() {
            drop(threads::spawn("exit", None, || {
                std::thread::sleep(EXIT_TIMEOUT);
                std::process::exit(1);
            }));
        }
        result
    }

    fn serve(&self, process: Process, config: BrokerConfig) -> Result<(), CliError> {
        for warning in config.settings.warnings() {
            tracing::warn!("{warning}");
        }
        for (name, setting) in config.settings.iter() {
            tracing::debug!(name, origin = %setting.origin, "set");
        }
        let audit_log = config.settings.text("kelda.audit.log.file");
        if !audit_log.is_empty() {
            audit::start(audit_log.as_ref()).map_err(|error| {
                CliError::Failed(format!("kelda.audit.log.file={audit_log}: {error}"))
            })?;
        }
        let result = match &self.delete_config[..] {
            [] => run_server(process, config, self.source()),
            names => delete_configs(config, names),
        };
        audit::flush();
        result
    }

    fn source(&self) -> Source {
        Source { file: self.file.clone(), overrides: self.overrides.clone(), is_known: true }
    }
}

/// Under a service manager, exits with a status that tells it not to start the node again.
fn refuse_settings(error: CliError) -> CliError {
    if let (CliError::Failed(text), true) = (&error, service_manager::is_present()) {
        log_output::flush();
        kelda_client::errln!("kelda: {}", escape::lines(text));
        service_manager::connect();
        service_manager::status(&Vec::from_iter(text.lines().map(str::trim)).join(" "));
        std::process::exit(INVALID_SETTINGS_STATUS);
    }
    error
}

/// Whether security settings that failed may load later without an edit, because an identity
/// provider comes back or another service writes a store.
fn may_load_later(settings: &Settings) -> bool {
    settings.iter().any(|(name, setting)| {
        let is_missing = || !Path::new(setting.value.trim()).exists();
        name.ends_with(".endpoint.url") || security::is_store_location(name) && is_missing()
    })
}

fn delete_configs(config: BrokerConfig, names: &[String]) -> Result<(), CliError> {
    let node = config.node_id.0;
    crate::server::delete_configs::run(config, names)
        .map_err(|error| CliError::Failed(error.to_string()))?;
    audit::record("configs_deleted", || serde_json::json!({ "node": node, "configs": names }));
    log_output::flush();
    names.iter().for_each(|name| say!("deleted dynamic config {name}"));
    Ok(())
}

/// Runs the broker until it is told to stop.
fn run_server(process: Process, config: BrokerConfig, source: Source) -> Result<(), CliError> {
    let settings = Arc::clone(&config.settings);
    process.run(config, source).map_err(|error| {
        let hint = match &error {
            ServerError::Refused(text)
                if text.starts_with(security::INVALID) && !may_load_later(&settings) =>
            {
                return refuse_settings(CliError::Failed(text.clone()));
            }
            ServerError::Listen { source, .. } => address_hint(source.kind()).to_owned(),
            ServerError::ListenAdmin { .. } => {
                ". Choose another address with --override kelda.admin.listener=127.0.0.1:9405, or disable the listener with --override kelda.admin.listener=".to_owned()
            }
            _ => permission_hint(&error),
        };
        CliError::Failed(format!("{error}{hint}"))
    })
}

/// What to do about an address that cannot be listened on.
fn address_hint(kind: io::ErrorKind) -> &'static str {
    match kind {
        io::ErrorKind::AddrInUse => {
            ". Stop the process that uses this port, or choose another port with --override listeners=PLAINTEXT://localhost:19092"
        }
        io::ErrorKind::AddrNotAvailable => {
            ". The address in listeners must be local; set the address for clients in advertised.listeners"
        }
        io::ErrorKind::PermissionDenied => {
            ". Ports below 1024 require root or CAP_NET_BIND_SERVICE"
        }
        _ => "",
    }
}

const SANDBOX_HINT: &str = ". If the systemd unit's sandbox protects the directory, allow it with `systemctl edit`: \
    ReadWritePaths=-DIRECTORY, and ProtectHome=no for a home directory";

/// Who would have to be let in, where that is what was wrong.
fn permission_hint(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    let kinds = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
    let kinds = Vec::from_iter(kinds);
    // systemd sets the variable for every unit.
    let sandbox = if std::env::var_os("INVOCATION_ID").is_some() { SANDBOX_HINT } else { "" };
    if kinds.contains(&io::ErrorKind::ReadOnlyFilesystem) {
        return format!(". Mount the file system read-write{sandbox}");
    } else if !kinds.contains(&io::ErrorKind::PermissionDenied) {
        return String::new();
    }
    let (user, group) = (rustix::process::geteuid(), rustix::process::getegid());
    format!(
        ". This process runs as user {user}, group {group}; grant write access, for example with chown -R {user}:{group}{sandbox}"
    )
}
