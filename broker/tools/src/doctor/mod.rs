//! `kelda doctor`: checks a node's host and settings, and a running cluster. Each finding names
//! its cause and its fix.

mod cluster;
mod host;
mod settings;

use std::path::{Path, PathBuf};

use clap::Args;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_config::{BrokerConfig, ConfigError};
use serde_json::{Value, json};

use crate::cluster::Wait;
use crate::{counted, node_config, say};

#[derive(Debug, Args)]
pub(super) struct Doctor {
    /// A server.properties file: check this host and these settings. With bootstrap servers, check
    /// that cluster. With neither, check the defaults of `kelda serve` and localhost:9092.
    file: Option<PathBuf>,
    /// Override a setting of the file or the environment. Repeatable.
    #[arg(long = "override", value_name = "NAME=VALUE")]
    overrides: Vec<String>,
    /// Exit with 6 after a warning too.
    #[arg(long)]
    strict: bool,
    /// Print a JSON array.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Level {
    Ok,
    Warn,
    Fail,
}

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
        Finding { check: self, level: Level::Ok, text: text.into(), fix: None }
    }

    fn warn(self, text: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding { level: Level::Warn, fix: Some(fix.into()), ..self.ok(text) }
    }

    fn fail(self, text: impl Into<String>, fix: impl Into<String>) -> Finding {
        Finding { level: Level::Fail, ..self.warn(text, fix) }
    }

    /// The findings, or a passed check if there are none.
    fn or_ok(self, findings: Vec<Finding>, text: impl Into<String>) -> Vec<Finding> {
        if findings.is_empty() { vec![self.ok(text)] } else { findings }
    }
}

fn is_address(file: &Path) -> bool {
    file.to_string_lossy().rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

impl Doctor {
    pub(super) fn run(self) -> Result<(), CliError> {
        let names_node = self.file.is_some() || !self.overrides.is_empty();
        let names_cluster = self.connect.names_servers(&self.connect.properties.load()?);
        let mut findings = Vec::new();
        if names_node || !names_cluster {
            findings.extend(self.check_node()?);
        }
        if names_cluster || !names_node {
            findings.extend(cluster::check(&self.connect.load()?, &self.wait));
        }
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
        Ok(())
    }

    fn check_node(&self) -> Result<Vec<Finding>, CliError> {
        match BrokerConfig::load(self.file.as_deref(), &self.overrides) {
            Ok(config) => Ok([settings::check(&config), host::check(&config)].concat()),
            Err(error @ ConfigError::Invalid(_)) => {
                let fix = "correct the setting; the node does not start with it";
                let problems = error.to_string();
                Ok(problems.lines().map(|line| settings::CONFIG.fail(line.trim(), fix)).collect())
            }
            Err(error @ ConfigError::Read { .. })
                if self.file.as_deref().is_some_and(is_address) =>
            {
                Err(CliError::NotFound(format!("{error}; to check a cluster, use -b HOST:PORT")))
            }
            Err(error) => Err(node_config::to_cli_error(error)),
        }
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
            let level = if *level == Level::Ok { "ok".into() } else { level.name().to_uppercase() };
            say!("{level:<4}  {:<11}  {text}", check.0);
            if let Some(fix) = fix {
                say!("{:17}  Fix: {fix}", "");
            }
        }
    }
}
