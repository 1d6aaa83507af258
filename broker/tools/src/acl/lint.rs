//! Finds ACLs that brokers accept, but that do not match what their author probably meant.

use std::collections::BTreeSet;
use std::net::IpAddr;

use controller::acl::{AccessControlEntry, PatternType, ResourceType, WILDCARD, host_text};
use controller::decide::names;

use super::rules::Resource;

/// Why no resource can match the pattern, if none can.
pub(super) fn impossible(resource: &Resource) -> Option<String> {
    let Resource { kind, name, pattern } = resource;
    let is_prefix = *pattern == PatternType::Prefixed;
    if *kind != ResourceType::Topic || name == WILDCARD || (is_prefix && "..".starts_with(name)) {
        return None;
    }
    let reason = names::validate(name).err().filter(|_| !is_subject(name, is_prefix))?;
    Some(if name.contains(',') {
        format!("{name:?} matches no topic; repeat --topic for each name")
    } else {
        format!("{name:?} matches no topic. {reason}")
    })
}

/// Topic ACLs also apply to the registry's subjects, which may have a context or be a file's path.
fn is_subject(name: &str, is_prefix: bool) -> bool {
    let is_path = name.contains('/') && (is_prefix || name.contains('.'));
    (name.starts_with(":.") || is_path) && !name.contains([',', '*'])
}

/// As [`impossible`], and also for a legal name that looks like a list.
pub(super) fn doubtful(resource: &Resource) -> Option<String> {
    let Resource { kind, name, .. } = resource;
    impossible(resource).or_else(|| {
        is_list(name)
            .then(|| format!("{name:?} is the name of one {kind}; repeat the option for each name"))
    })
}

/// A distinguished name has commas too.
fn is_list(name: &str) -> bool {
    name.contains(',') && !name.contains('=')
}

fn doubtful_principal(principal: &str) -> Option<String> {
    let (kind, name) = principal.split_once(':')?;
    if kind != "User" {
        Some(format!(
            "the principal type {kind:?} matches no client of a Kelda node; for a user name with \
             a colon, write {:?}",
            format!("User:{principal}")
        ))
    } else if is_list(name) || name.contains(",User:") || name.contains(";User:") {
        Some(format!("{principal:?} is one principal; each principal needs its own ACL"))
    } else if name != WILDCARD && name.contains(WILDCARD) {
        Some(format!("{principal:?} is one principal; '*' is a wildcard only on its own"))
    } else {
        None
    }
}

fn doubtful_host(host: &str) -> Option<String> {
    match host.parse::<IpAddr>().map(host_text) {
        Ok(text) => (text != host).then(|| format!("{host:?} matches no client; write {text}")),
        Err(_) if host == WILDCARD || host.contains('/') => None,
        Err(_) => Some(format!("{host:?} matches no client; give one IP address or CIDR range")),
    }
}

/// Prints each doubt about these ACLs once, to standard error.
pub(crate) fn warn<'a>(acls: impl IntoIterator<Item = &'a AccessControlEntry>) {
    let doubts = acls.into_iter().flat_map(|acl| {
        [doubtful(&Resource::of(acl)), doubtful_principal(&acl.principal), doubtful_host(&acl.host)]
    });
    for doubt in BTreeSet::from_iter(doubts.flatten()) {
        eprintln!("kelda: {}", kelda_client::escape::line(&doubt));
    }
}
