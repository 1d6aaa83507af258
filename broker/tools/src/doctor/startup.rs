//! The results of the checks that a node makes when it starts. The broker crate has the checks.

use kelda_client::admin::Problem;
use kelda_config::BrokerConfig;

use super::{Check, Finding, Level, settings};

/// Runs the startup checks of a node without starting it, and without changing a file.
pub type Preflight = fn(&BrokerConfig, &mut Startup);

/// Collects the results of a [`Preflight`].
#[derive(Debug)]
pub struct Startup {
    is_running: bool,
    binds: bool,
    findings: Vec<Finding>,
}

impl Startup {
    pub(super) fn check(
        preflight: Preflight,
        config: &BrokerConfig,
        node: super::Node,
    ) -> Vec<Finding> {
        let (is_running, binds) = (node.is_running, node.is_named && !node.is_running);
        let mut startup = Self { is_running, binds, findings: Vec::new() };
        preflight(config, &mut startup);
        // That the security settings load does not say that they protect anything.
        let passed = |it: &&mut Finding| it.check == settings::SECURITY && it.level == Level::Ok;
        if let Some(exposure) = settings::exposure(config) {
            match startup.findings.iter_mut().find(passed) {
                Some(finding) => *finding = exposure,
                None => startup.findings.push(exposure),
            }
        }
        startup.findings
    }

    /// Whether a process holds the node's log directories, so that their logs are changing.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.is_running
    }

    /// Whether the node's ports are expected to be free.
    #[must_use]
    pub fn binds(&self) -> bool {
        self.binds
    }

    /// Records one check: the warnings that a start logs, and then what passed or the error with
    /// which the node exits.
    pub fn record(
        &mut self,
        name: &'static str,
        warnings: Vec<String>,
        result: Result<&str, String>,
    ) {
        let check = Check(name);
        let fix = |text: &str, other: &str| {
            Problem::recognize(text).map_or_else(|| other.to_owned(), |it| it.fix)
        };
        let warn = |text: &String| {
            check.warn(
                text,
                fix(text, "correct the cause if it is not intended; the node starts with it"),
            )
        };
        let mut findings: Vec<_> = warnings.iter().map(warn).collect();
        if let Err(error) = &result {
            // A line that ends with a colon introduces the others.
            let lines = error.lines().map(str::trim).filter(|line| !line.ends_with(':'));
            findings.extend(
                lines.map(|line| {
                    check.fail(line, fix(line, "correct this; the node does not start"))
                }),
            );
        }
        self.findings.extend(check.or_ok(findings, result.unwrap_or_default()));
    }
}
