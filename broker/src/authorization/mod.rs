//! Authorization, with the behaviour of Kafka's `StandardAuthorizer`.
//!
//! ```text
//!   caller.rs     decides one operation on one resource, and logs the decision
//!   rules/        for each API: the operations that it needs, and its response to a denial
//!   data_path.rs  the same for Produce, Fetch and ShareFetch, with cached decisions
//!   changes.rs    what the audit log says about an administrative request
//!   mirrors.rs    the same for a change of a mirror
//! ```
//!
//! A handler gets its request only through the request's [`Rule`] (`api/gate.rs`). A node without
//! an authorizer runs no rule.

mod caller;
pub(crate) mod changes;
mod data_path;
pub(crate) mod mirrors;
pub(crate) mod rules;

use std::collections::HashSet;
use std::time::Duration;

use controller::MetadataImage;
use kelda_config::BrokerConfig;
use protocol_compat::system_topics;

pub(crate) use self::caller::{Caller, Origin, SCHEMA_REGISTRY_API};
pub(crate) use self::data_path::{DataAccess, UNREADABLE_IN_SESSION_MAX};
pub(crate) use self::rules::{Rule, Verdict};
use crate::net::CloseReason;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;

/// A node's authorization settings. The ACLs are in the metadata image.
#[derive(Debug)]
pub(crate) struct Authorizer {
    super_users: HashSet<String>,
    allows_without_acls: bool,
    /// `auto.create.topics.enable`.
    creates_topics: bool,
    /// `delete.topic.enable`.
    deletes_topics: bool,
    /// The system topics whose owners run on this node.
    used_system_topics: Vec<&'static str>,
}

impl Authorizer {
    /// `None` unless `authorizer.class.name` is set.
    pub(crate) fn of(config: &BrokerConfig) -> Option<Self> {
        let settings = config.authorizer()?;
        let used = system_topics::TABLE.iter().filter(|row| config.runs_owner_of(row));
        Some(Self {
            super_users: settings.super_users.into_iter().collect(),
            allows_without_acls: settings.allow_everyone_if_no_acl_found,
            creates_topics: config.auto_create_topics_enable,
            deletes_topics: config.delete_topic_enable,
            used_system_topics: used.map(|row| row.name).collect(),
        })
    }

    /// Admits a request that arrives before the node has loaded the ACLs.
    ///
    /// # Errors
    /// The sender is not a super user.
    pub(crate) fn admit_before_acls(&self, origin: Origin<'_>) -> Result<(), CloseReason> {
        thread_local! {
            static WARNINGS: Quiet = Quiet::new(1, Duration::from_secs(10));
        }
        let principal = origin.principal.to_string();
        if self.is_super_user(&principal) {
            return Ok(());
        }
        if WARNINGS.with(|warnings| warnings.line(monotonic())).is_some() {
            tracing::warn!(
                principal, peer = %origin.peer.address, api = origin.api(),
                "rejected a request because the ACLs are not loaded yet; the principals of \
                 controllers must be in super.users, or the quorum cannot elect a leader"
            );
        }
        Err(CloseReason::BadRequest("the ACLs are not loaded yet".to_owned()))
    }

    /// `principal` has the form `User:alice`.
    pub(crate) fn is_super_user(&self, principal: &str) -> bool {
        self.super_users.contains(principal)
    }
}

/// Why a node without an authorizer does not serve a cluster that has ACLs.
pub(crate) const UNENFORCED_ACLS: &str = "the cluster has ACLs, but this node has no authorizer: set \
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer and super.users, \
    or kelda.ignore.acls=true to allow every client everything";

/// Whether this node would serve the cluster of `image` as if it had no ACLs.
pub(crate) fn has_unenforced_acls(config: &BrokerConfig, image: &MetadataImage) -> bool {
    !image.acls().is_empty() && config.refuses_acls()
}
