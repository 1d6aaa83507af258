//! `kelda doctor`: checks a node's host and settings, and a running cluster. Each finding names
//! its cause and its fix.

mod bucket;
mod cluster;
mod host;
mod sandbox;
mod schemas;
mod settings;
pub(crate) mod startup;
mod user;

use std::path::{Path, PathBuf};

use clap::Args;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_config::{BrokerConfig, ConfigError};
use procfs::process::Process;
use serde_json::{Value, json};

use self::startup::{Preflight, Startup};
use self::user::User;
use crate::admin::Listener;
use crate::cluster::Probe;
use crate::diagnosis;
use crate::{counted, node_config, say, version};

#[derive(Debug, Args)]
pub(super) struct Doctor {
    /// A server.properties file: check this host and these settings. With bootstrap servers, check
    /// that cluster. With neither, check the defaults of `kelda serve` and localhost:9092.
    file: Option<PathBuf>,
    /// Override a setting of the file or the environment. Repeatable.
    #[arg(long = "override", value_name = "NAME=VALUE")]
    overrides: Vec<String>,
    /// Check files as this user. Default: the user of the running node, or the owner of its data.
    #[arg(long, value_name = "NAME|ID")]
    user: Option<String>,
    /// Exit with 6 after a warning too.
    #[arg(long)]
    strict: bool,
    /// Print a JSON array.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    probe: Probe,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The node whose settings are checked.
#[derive(Clone, Copy)]
struct Node {
    /// Whether the command names its settings. The ports of the defaults may be another node's.
    is_named: bool,
    is_running: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Level {
    Ok,
    Warn,
    Fail,
}

/// Begins the text of each finding whose check did not run.
const NOT_CHECKED: &str = "not checked";

/// The name of a check. Scripts select findings by it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Check(&'static str);

/// One result of a check.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Finding {
    check: Check,
    level: Level,
    text: String,
    fix: Option<String>,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
        }
    }
}

impl Check {
    fn ok(self, text: impl Into<String>) -> Finding {
        let text = kelda_client::url_login::masked(&text.into()).into_owned();
        Finding { check: self, level: Level::Ok, text, fix: None }
    }

    fn warn(self, text: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding { level: Level::Warn, fix: Some(fix.into()), ..self.ok(text) }
    }

    fn fail(self, text: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding { level: Level::Fail, ..self.warn(text, fix) }
    }

    /// A choice that is valid, but that the operator may not have made on purpose. Its level is
    /// `ok`, so that `--strict` passes.
    fn note(self, text: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding { level: Level::Ok, ..self.warn(text, fix) }
    }

    /// The findings, or a passed check if there are none.
    fn or_ok(self, findings: Vec<Finding>, text: impl Into<String>) -> Vec<Finding> {
        if findings.is_empty() { vec![self.ok(text)] } else { findings }
    }
}

fn is_address(file: &Path) -> bool {
    file.to_string_lossy().rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

fn invalid(error: &ConfigError) -> Vec<Finding> {
    let fix = "correct the setting; the node does not start with it";
    error.to_string().lines().map(|line| settings::CONFIG.fail(line.trim(), fix)).collect()
}

impl Doctor {
    pub(super) fn run(self, preflight: Preflight) -> Result<(), CliError> {
        let names_node = self.file.is_some() || !self.overrides.is_empty();
        let names_cluster = self.connect.names_servers(&self.connect.load_properties()?);
        let mut admin = self.probe.admin(&self.connect)?;
        let names_nothing = !names_node && !names_cluster && admin.is_none();
        let mut findings = Vec::new();
        if names_node || names_nothing {
            match self.load() {
                Ok(config) => {
                    findings = self.check_node(&config, preflight, names_node, &mut admin)?
                }
                Err(error @ ConfigError::Invalid(_)) => findings = invalid(&error),
                Err(error @ ConfigError::Read { .. })
                    if self.file.as_deref().is_some_and(is_address) =>
                {
                    let hint = "to check a cluster, use -b HOST:PORT";
                    return Err(CliError::NotFound(format!("{error}; {hint}")));
                }
                Err(error) => return Err(node_config::to_cli_error(error)),
            }
        }
        if names_cluster || names_nothing {
            findings.extend(cluster::check(
                &self.connect.load()?,
                self.probe.within(),
                admin.as_ref(),
                || schemas::check(&self.connect, self.probe.within()),
            ));
        } else if let Some(admin) = &admin {
            let own = cluster::findings(&diagnosis::of_node(admin));
            findings.extend(Check("brokers").or_ok(own, "the running node reports no problem"));
        }
        findings.push(Check("version").ok(format!("this command is kelda {}", version::get())));
        self.print(&findings);
        let count = |level| findings.iter().filter(|finding| finding.level == level).count();
        let (failures, warnings) = (count(Level::Fail), count(Level::Warn));
        let summary = format!("{}, {}", counted(failures, "failure"), counted(warnings, "warning"));
        if failures > 0 || (self.strict && warnings > 0) {
            return Err(CliError::Unhealthy(summary));
        }
        if !self.json {
            say!("{summary}");
        }
        match findings.iter().filter(|it| it.text.starts_with(NOT_CHECKED)).count() {
            0 => Ok(()),
            count => Err(CliError::Incomplete(format!("{} did not run", counted(count, "check")))),
        }
    }

    fn load(&self) -> Result<BrokerConfig, ConfigError> {
        BrokerConfig::load(self.file.as_deref(), &self.overrides)
    }

    /// Sets `admin` to the admin listener of a running node, unless the command names one.
    fn check_node(
        &self,
        config: &BrokerConfig,
        preflight: Preflight,
        is_named: bool,
        admin: &mut Option<Listener>,
    ) -> Result<Vec<Finding>, CliError> {
        let directories = host::directories(config);
        let lock = host::lock(&directories);
        let node = Node { is_named, is_running: lock.is_some() };
        let process = lock.and_then(|lock| Process::new(lock.pid?.as_raw_nonzero().get()).ok());
        let mut unchecked = None;
        if admin.is_none() && node.is_running {
            match Listener::of_node(config, self.connect.properties.load()?) {
                Ok(listener) => *admin = listener,
                Err(error) => {
                    let text = format!("not checked: the node's own report: {error}");
                    unchecked = Some(Check("brokers").warn(text, "correct the node's TLS stores"));
                }
            }
        }
        // The host checks write to each disk, and would hang with it.
        let readiness = admin.as_ref().and_then(|admin| admin.get("/readyz").ok());
        let is_stalled = readiness.is_some_and(|(_, body)| body.starts_with("stalled"));
        let named = self.user.as_deref().map(User::named).transpose()?;
        let user = named.or_else(|| User::of_node(process.as_ref(), &directories));
        let mut findings = user::check_as(user.as_ref(), || {
            // That user must also be able to read the file, and the secrets that it refers to.
            let settings = self.load().map_or_else(|it| invalid(&it), |it| settings::check(&it));
            let host = if is_stalled { Vec::new() } else { host::check(config) };
            let bucket = if is_stalled { Vec::new() } else { bucket::check(config) };
            [settings, Startup::check(preflight, config, node), host, bucket].concat()
        })?;
        findings.push(host::descriptors(&directories, process.as_ref()));
        findings.extend(self.file.iter().flat_map(|file| sandbox::check(file, config)));
        findings.extend(unchecked);
        Ok(findings)
    }

    fn print(&self, findings: &[Finding]) {
        if self.json {
            let objects = findings.iter().map(|it| {
                json!({"check": it.check.0, "level": it.level.name(), "text": it.text, "fix": it.fix})
            });
            say!("{}", objects.collect::<Value>());
            return;
        }
        for Finding { check, level, text, fix } in findings {
            let level = match (level, fix) {
                (Level::Ok, None) => "ok".to_owned(),
                (Level::Ok, Some(_)) => "note".to_owned(),
                (Level::Warn | Level::Fail, _) => level.name().to_uppercase(),
            };
            say!("{level:<4}  {:<11}  {text}", check.0);
            if let Some(fix) = fix {
                say!("{:17}  Fix: {fix}", "");
            }
        }
    }
}
