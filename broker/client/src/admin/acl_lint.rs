//! Finds ACLs that brokers accept, but that do not match what their author probably meant.

use controller::acl::{AccessControlEntry, PatternType, ResourceType, WILDCARD, can_match_host};
use controller::decide::names;

/// Why no resource can match the pattern, if none can.
#[must_use]
pub fn impossible(kind: ResourceType, name: &str, pattern: PatternType) -> Option<String> {
    let is_prefix = pattern == PatternType::Prefixed;
    if kind != ResourceType::Topic || name == WILDCARD || (is_prefix && "..".starts_with(name)) {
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
#[must_use]
pub fn doubtful(kind: ResourceType, name: &str, pattern: PatternType) -> Option<String> {
    impossible(kind, name, pattern).or_else(|| {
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
    // The controller rejects a malformed range with its own reason.
    (!host.contains('/') && !can_match_host(host))
        .then(|| format!("{host:?} matches no client; give one IP address or CIDR range"))
}

/// The doubts about the resource, the principal and the host of an ACL.
#[must_use]
pub fn doubts(acl: &AccessControlEntry) -> Vec<String> {
    let (kind, pattern) =
        (ResourceType::from_code(acl.resource_type), PatternType::from_code(acl.pattern_type));
    let resource = doubtful(kind, &acl.resource_name, pattern);
    [resource, doubtful_principal(&acl.principal), doubtful_host(&acl.host)]
        .into_iter()
        .flatten()
        .collect()
}
