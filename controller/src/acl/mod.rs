//! ACL evaluation with the semantics of Kafka's `StandardAuthorizer`.
//!
//! The metadata image keeps an index of its ACLs (`index.rs`), and
//! [`AclImage::decide`](crate::image::AclImage::decide) evaluates a request against it. Super users
//! and `allow.everyone.if.no.acl.found` are node settings, so the caller applies them.

mod copies;
mod filter;
pub(crate) mod host;
pub(crate) mod index;
mod kinds;

use std::net::IpAddr;

use protocol_compat::system_topics::{self, TopicRules};

pub use copies::{Excess, TopicAccess};
pub use filter::AclFilter;
pub use host::{can_match_host, host_address, host_text};
pub use kinds::{AclOperation, PatternType, Permission, ResourceType};

pub use crate::image::security::AccessControlEntry;

/// The name of the only cluster resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// The literal resource name, or the host, that matches all others.
pub const WILDCARD: &str = "*";
/// The principal that matches all others, of any type.
pub const WILDCARD_PRINCIPAL: &str = "User:*";

/// The client whose request is evaluated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Requester<'a> {
    /// Type and name, as in `User:alice`.
    pub principal: &'a str,
    /// The client's address.
    pub host: IpAddr,
}

/// Whether an operation on a system topic without ACLs needs CLUSTER_ACTION, although
/// `allow.everyone.if.no.acl.found` is set. `is_enabled` tells whether the topic's owner runs.
#[must_use]
pub fn needs_cluster_action(
    operation: AclOperation,
    kind: ResourceType,
    name: &str,
    is_enabled: impl FnOnce(&TopicRules) -> bool,
) -> bool {
    use AclOperation::{Alter, AlterConfigs, Create, Delete, Write};
    let rules = system_topics::rules(name);
    kind == ResourceType::Topic
        && matches!(operation, Write | Create | Delete | Alter | AlterConfigs)
        && !rules.change_without_acl.permits(None, || is_enabled(rules))
}

/// The result of evaluating ACLs, with the entry that decided it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision<'a> {
    /// This entry allows the request, and none denies it.
    Allowed(&'a AccessControlEntry),
    /// This entry denies the request.
    Denied(&'a AccessControlEntry),
    /// The resource has ACLs, but none applies to the request, which is therefore denied.
    NoMatch,
    /// The resource has no ACLs: `allow.everyone.if.no.acl.found` decides.
    NoAcls,
}

impl<'a> Decision<'a> {
    /// Whether the request may proceed, given `allow.everyone.if.no.acl.found`.
    #[must_use]
    pub fn is_allowed(&self, allow_if_no_acls: bool) -> bool {
        match self {
            Self::Allowed(_) => true,
            Self::Denied(_) | Self::NoMatch => false,
            Self::NoAcls => allow_if_no_acls,
        }
    }

    /// The deciding entry, if there is one.
    #[must_use]
    pub fn entry(&self) -> Option<&'a AccessControlEntry> {
        match *self {
            Self::Allowed(entry) | Self::Denied(entry) => Some(entry),
            Self::NoMatch | Self::NoAcls => None,
        }
    }
}
