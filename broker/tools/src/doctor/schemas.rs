//! Finds the stored Protobuf schemas that a stock client cannot parse, and that have no certain repair.

use std::time::{Duration, Instant};

use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::registry::{Error, Registry, Version};
use kelda_serdes::Format;

use super::{Check, Finding};
use crate::counted;

const SCHEMAS: Check = Check("schemas");
const PAGE_VERSIONS: usize = 2_000;
const NAMED_MAX: usize = 100;

/// Checks the brokers' own registry, for at most about `within`.
pub(super) fn check(connect: &ConnectArgs, within: Duration) -> Vec<Finding> {
    let mut survey = Survey::default();
    let outcome = Registry::of_brokers(connect)
        .and_then(|it| survey.run(&it, Instant::now() + within).map_err(CliError::from));
    let Survey { versions, unreadable, mut findings } = survey;
    if unreadable > NAMED_MAX {
        let text = format!("{} more cannot be parsed", counted(unreadable - NAMED_MAX, "version"));
        findings.push(SCHEMAS.warn(text, "start with those above"));
    }
    let versions = counted(versions, "version");
    match outcome {
        Ok(true) => {}
        Ok(false) => findings.push(
            SCHEMAS.warn(format!("not checked after {versions}: out of time"), "raise --wait"),
        ),
        Err(error) => findings.push(SCHEMAS.warn(
            format!("not checked: {error}"),
            "run this command on a host, and with a login, for which `kelda schema list` works",
        )),
    }
    SCHEMAS.or_ok(findings, format!("{versions}, and no Protobuf text that clients cannot parse"))
}

#[derive(Default)]
struct Survey {
    versions: usize,
    unreadable: usize,
    findings: Vec<Finding>,
}

impl Survey {
    /// Returns whether it has seen all versions by the deadline. Records may still use deleted ones.
    fn run(&mut self, registry: &Registry<'_>, deadline: Instant) -> Result<bool, Error> {
        let mut limit = PAGE_VERSIONS;
        loop {
            let query = format!("subjectPrefix=:*:&offset={}&limit={limit}", self.versions);
            let page: Vec<Version> = match registry.get(&format!("/schemas?deleted=true&{query}")) {
                // The texts may be too large for one response.
                Err(error) if !error.is_retriable() && limit == PAGE_VERSIONS => {
                    limit = 8;
                    continue;
                }
                page => page?,
            };
            for version in &page {
                if Instant::now() > deadline {
                    return Ok(false);
                }
                if let Some(fault) = fault(registry, version)? {
                    self.add(version, &fault);
                }
                self.versions += 1;
            }
            if page.len() < limit {
                return Ok(true);
            }
        }
    }

    fn add(&mut self, Version { subject, version, id, .. }: &Version, fault: &str) {
        self.unreadable += 1;
        if self.unreadable <= NAMED_MAX {
            let (subject, fault) = (subject.escape_debug(), fault.replace(char::is_control, " "));
            self.findings.push(SCHEMAS.warn(
                format!("clients may fail to parse id {id} ({subject} version {version}): {fault}"),
                "register a version without that option or group, or with another value, and move producers to it",
            ));
        }
    }
}

fn fault(registry: &Registry<'_>, version: &Version) -> Result<Option<String>, Error> {
    let (definition, text) = (&version.definition, version.definition.text());
    // Only a group or a custom option, whose name is in parentheses, can be at fault.
    let is_suspect = text.contains('(') || text.contains("group");
    if definition.type_name() != Format::Protobuf.name() || !is_suspect {
        return Ok(None);
    }
    match registry.parse(definition, Some(&version.subject)) {
        Ok(schema) => Ok(schema.check_readable().err().map(|it| it.to_string())),
        // Kelda has not printed a text that it cannot parse, and the caller may lack a reference.
        Err(error) if error.is_about_data() => Ok(None),
        Err(error) => Err(error),
    }
}
