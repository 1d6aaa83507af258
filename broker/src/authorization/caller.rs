//! The permissions of one request's sender, and the log of decisions.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use controller::MetadataImage;
use controller::acl::{
    AclOperation, CLUSTER_NAME, Decision, Requester, ResourceType, host_text, needs_cluster_action,
};
use controller::image::{AclImage, TopicImage};
use kelda_coordinator::group::consumer::TopicFilter;
use protocol_compat::api_table::{self, ListenerKind};
use protocol_compat::frame::RequestHeader;
use protocol_compat::ids::{TopicId, Uuid};
use protocol_compat::system_topics::TopicRules;
use serde_json::json;
use tracing::Level;

use super::Authorizer;
use crate::core::Core;
use crate::net::connection::Peer;
use crate::net::link;
use crate::net::principal::Principal;
use crate::runtime::audit;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::logging::AUTHORIZER as LOGGER;

/// Denials that one thread logs in a second for one principal and API. The next line counts the
/// others. A flood of denials therefore hides none of another principal or API.
const DENIALS_LOGGED_MAX: u32 = 20;
const LIMITERS_MAX: usize = 4_096;
const NAME_BYTES_MAX: usize = 256;
/// Stands for a request to the schema registry in the header of an [`Origin`].
pub(crate) const SCHEMA_REGISTRY_API: i16 = i16::MIN;

thread_local! {
    static DENIALS: RefCell<HashMap<(Principal, i16), Quiet>> = RefCell::default();
}

/// Where a request comes from. For a forwarded request this is the original client.
#[derive(Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) listener: ListenerKind,
    pub(crate) header: &'a RequestHeader,
    pub(crate) peer: &'a Peer,
    pub(crate) principal: &'a Principal,
}

impl Origin<'_> {
    /// Whether to log a denial now, and if so, how many were suppressed before it.
    fn admit_denial(&self) -> Option<u64> {
        DENIALS.with_borrow_mut(|limiters| {
            if limiters.len() >= LIMITERS_MAX {
                limiters.clear();
            }
            let limiter = limiters.entry((self.principal.clone(), self.header.api_key));
            let new = || Quiet::new(DENIALS_LOGGED_MAX, Duration::from_secs(1));
            limiter.or_insert_with(new).line(monotonic())
        })
    }

    /// The sender as the audit log names it, or `None` without an audit log.
    pub(crate) fn sender(&self) -> Option<audit::Sender> {
        audit::is_enabled().then(|| audit::Sender {
            principal: self.principal.to_string(),
            address: self.peer.address.ip().to_canonical(),
            listener: Arc::clone(&self.peer.listener),
            client_id: self.header.client_id.clone(),
            api: self.api(),
        })
    }

    pub(super) fn api(&self) -> &'static str {
        match self.header.api_key {
            SCHEMA_REGISTRY_API => "SchemaRegistry",
            key => api_table::find(key).map_or("Unknown", |row| row.name),
        }
    }
}

/// One request's sender, with the ACLs and topics at one moment.
pub(crate) struct Caller<'a> {
    pub(super) authorizer: &'a Authorizer,
    pub(super) origin: Origin<'a>,
    image: Arc<MetadataImage>,
    /// ACLs that are newer than the image. Their revocations apply at once. Their grants wait for
    /// the image, in which a topic's name may still mean a topic that has since been deleted.
    newer_acls: Option<AclImage>,
    /// Such as `User:alice`.
    name: String,
    is_super_user: bool,
}

/// Why an operation is allowed or denied. `None` stands for a super user.
struct Reason<'a>(Option<Decision<'a>>);

impl fmt::Display for Reason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            None => f.write_str("super.users"),
            Some(Decision::Allowed(entry) | Decision::Denied(entry)) => entry.fmt(f),
            Some(Decision::NoMatch) => f.write_str("no matching ACL"),
            Some(Decision::NoAcls) => f.write_str("no ACL for the resource"),
        }
    }
}

impl<'a> Caller<'a> {
    pub(crate) fn new(
        authorizer: &'a Authorizer,
        origin: Origin<'a>,
        image: Arc<MetadataImage>,
        newer_acls: Option<AclImage>,
    ) -> Self {
        let name = origin.principal.to_string();
        let is_super_user = authorizer.is_super_user(&name);
        Self { authorizer, origin, image, newer_acls, name, is_super_user }
    }

    /// The sender of a request on a broker listener, or `None` without an authorizer.
    pub(crate) fn on_core(core: &'a Core, origin: Origin<'a>) -> Option<Self> {
        let authorizer = core.shared.authorizer.as_ref()?;
        let [newest, applied] = core.acl_versions();
        let newer_acls = (newest != applied).then(|| core.acls.borrow().clone());
        Some(Self::new(authorizer, origin, core.image(), newer_acls))
    }

    /// Decides an operation that the request needs. A denial is logged.
    pub(crate) fn allows(&self, operation: AclOperation, kind: ResourceType, name: &str) -> bool {
        self.check(operation, kind, name, true)
    }

    /// Decides an operation that only filters a response, or that has an alternative.
    pub(crate) fn may(&self, operation: AclOperation, kind: ResourceType, name: &str) -> bool {
        self.check(operation, kind, name, false)
    }

    pub(crate) fn allows_cluster(&self, operation: AclOperation) -> bool {
        self.allows(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    pub(crate) fn may_cluster(&self, operation: AclOperation) -> bool {
        self.may(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Whether the sender is a Kelda node. Nodes send some lookups that Kafka's brokers do not, and
    /// must need no more ACLs than those. CLUSTER_ACTION lets them replicate the same data anyway.
    pub(super) fn is_node(&self) -> bool {
        self.origin.header.client_id.as_deref() == Some(link::CLIENT_ID)
            && self.may_cluster(AclOperation::ClusterAction)
    }

    /// Whether the operation is allowed on at least one resource of the type.
    pub(super) fn may_any(&self, operation: AclOperation, kind: ResourceType) -> bool {
        let default = self.authorizer.allows_without_acls;
        self.decide(|acls| acls.decide_by_resource_type(self.requester(), operation, kind, default))
            .is_none_or(|decision| decision.is_allowed(default))
    }

    /// Removes and returns the items on which the operation is denied.
    pub(crate) fn remove_denied<T>(
        &self,
        operation: AclOperation,
        kind: ResourceType,
        items: &mut Vec<T>,
        name: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        items.extract_if(.., |item| !self.allows(operation, kind, name(item))).collect()
    }

    /// [`Self::allows`] for a topic id. An unknown id passes, and its handler rejects it.
    pub(super) fn allows_topic_id(&self, operation: AclOperation, id: Uuid) -> bool {
        self.topic_by_id(id).is_none_or(|it| self.allows(operation, ResourceType::Topic, it.name()))
    }

    /// The value of an authorized-operations field (KIP-430).
    pub(super) fn operations(&self, kind: ResourceType, name: &str) -> i32 {
        let allowed = kind.operations().iter().filter(|it| self.may(**it, kind, name));
        allowed.fold(0, |bits, operation| bits | 1 << operation.code())
    }

    /// The cluster's authorized operations are hidden from a caller that may not describe it.
    pub(super) fn cluster_operations(&self) -> i32 {
        if !self.allows_cluster(AclOperation::Describe) {
            return 0;
        }
        self.operations(ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Selects the topics that the caller may describe, on another thread and at a later time.
    pub(crate) fn describable_topics(&self) -> Option<TopicFilter> {
        if self.is_super_user {
            return None;
        }
        let (principal, host) = (self.name.clone(), self.host());
        let default = self.authorizer.allows_without_acls;
        Some(TopicFilter::new(move |image, topic| {
            let requester = Requester { principal: &principal, host };
            image
                .acls()
                .decide(requester, AclOperation::Describe, ResourceType::Topic, topic)
                .is_allowed(default)
        }))
    }

    pub(super) fn version(&self) -> i16 {
        self.origin.header.api_version
    }

    pub(super) fn image(&self) -> &MetadataImage {
        &self.image
    }

    pub(super) fn topic_by_id(&self, id: Uuid) -> Option<&Arc<TopicImage>> {
        self.image.topics().by_id(TopicId(id))
    }

    pub(super) fn topic_exists(&self, name: &str) -> bool {
        self.image.topics().by_name(name).is_some()
    }

    fn host(&self) -> IpAddr {
        self.origin.peer.address.ip().to_canonical()
    }

    fn requester(&self) -> Requester<'_> {
        Requester { principal: &self.name, host: self.host() }
    }

    /// `None` for a super user.
    fn decide<'s>(&'s self, decide: impl Fn(&'s AclImage) -> Decision<'s>) -> Option<Decision<'s>> {
        if self.is_super_user {
            return None;
        }
        let decision = decide(self.image.acls());
        let is_allowed = decision.is_allowed(self.authorizer.allows_without_acls);
        Some(self.newer_acls.as_ref().filter(|_| is_allowed).map_or(decision, decide))
    }

    fn decide_by<'s>(
        &'s self,
        acls: &'s AclImage,
        operation: AclOperation,
        kind: ResourceType,
        name: &str,
    ) -> Decision<'s> {
        let decision = acls.decide(self.requester(), operation, kind, name);
        let is_enabled = |row: &TopicRules| self.authorizer.used_system_topics.contains(&row.name);
        if decision == Decision::NoAcls
            && self.authorizer.allows_without_acls
            && needs_cluster_action(operation, kind, name, is_enabled)
        {
            let operation = AclOperation::ClusterAction;
            return acls.decide(self.requester(), operation, ResourceType::Cluster, CLUSTER_NAME);
        }
        decision
    }

    fn check(
        &self,
        operation: AclOperation,
        kind: ResourceType,
        name: &str,
        is_needed: bool,
    ) -> bool {
        let decision = self.decide(|acls| self.decide_by(acls, operation, kind, name));
        let is_allowed =
            decision.is_none_or(|it| it.is_allowed(self.authorizer.allows_without_acls));
        let name = &name[..name.floor_char_boundary(NAME_BYTES_MAX)];
        let reason = Reason(decision);
        let message = || {
            format!(
                "Principal = {} is {} operation = {operation} from host = {} on resource = \
                 {kind:?}:LITERAL:{name} for request = {} based on rule {reason}",
                self.name,
                if is_allowed { "Allowed" } else { "Denied" },
                host_text(self.host()),
                self.origin.api(),
            )
        };
        if !is_needed {
            tracing::trace!(target: LOGGER, "{}", message());
        } else if is_allowed {
            tracing::debug!(target: LOGGER, "{}", message());
        } else {
            if let Some(count) = self.origin.admit_denial() {
                let suppressed = Some(count).filter(|count| *count > 0);
                tracing::info!(target: LOGGER, suppressed, "{}", message());
            }
            let source = (&self.name, self.origin.header.api_key);
            audit::record_limited("authorization", audit::Kind::Denial, source, || {
                json!({
                    "outcome": "denied",
                    "principal": self.name,
                    "address": self.host().to_string(),
                    "listener": &*self.origin.peer.listener,
                    "client_id": self.origin.header.client_id.as_deref(),
                    "api": self.origin.api(),
                    "operation": operation.name(),
                    "resource_type": kind.name(),
                    "resource_name": name,
                    "rule": reason.to_string(),
                })
            });
        }
        is_allowed
    }
}

/// Whether allowed operations are logged, so that none may be answered from a cache.
pub(super) fn logs_allowed_operations() -> bool {
    tracing::enabled!(target: LOGGER, Level::DEBUG)
}

#[cfg(test)]
mod tests {
    use controller::acl::AccessControlEntry;
    use protocol_compat::api_table::ListenerKind::Broker;

    use super::*;

    fn origin<'a>(
        header: &'a RequestHeader,
        peer: &'a Peer,
        principal: &'a Principal,
    ) -> Origin<'a> {
        Origin { listener: Broker, header, peer, principal }
    }

    fn header(api_key: i16) -> RequestHeader {
        RequestHeader { api_key, api_version: 0, correlation_id: 0, client_id: None }
    }

    fn peer() -> Peer {
        let address = ([127, 0, 0, 1], 1).into();
        Peer::new(address, address, "TEST".into())
    }

    /// Whether alice may read a topic when the image has no ACLs, and newer ones have this entry.
    fn may_read(allows_without_acls: bool, permission_type: i8) -> bool {
        let authorizer = Authorizer {
            super_users: std::collections::HashSet::new(),
            allows_without_acls,
            creates_topics: true,
            deletes_topics: true,
            used_system_topics: Vec::new(),
        };
        let newer = AclImage::from_iter([AccessControlEntry {
            resource_type: ResourceType::Topic.code(),
            resource_name: "t".to_owned(),
            pattern_type: 3,
            principal: "User:alice".to_owned(),
            host: "*".to_owned(),
            operation: AclOperation::Read.code(),
            permission_type,
        }]);
        let (header, peer, alice) = (header(1), peer(), Principal::user("alice"));
        let caller =
            Caller::new(&authorizer, origin(&header, &peer, &alice), Arc::default(), Some(newer));
        caller.may(AclOperation::Read, ResourceType::Topic, "t")
    }

    #[test]
    fn acls_ahead_of_the_image_revoke_but_do_not_grant() {
        let (deny, allow) = (2, 3);
        assert!(!may_read(true, deny));
        assert!(!may_read(false, allow));
        assert!(may_read(true, allow));
    }

    #[test]
    fn a_flood_of_denials_hides_none_of_another_principal_or_api() {
        let (peer, alice, bob) = (peer(), Principal::user("alice"), Principal::user("bob"));
        let is_logged = |key, user| origin(&header(key), &peer, user).admit_denial().is_some();
        assert!((0..10_000).any(|_| !is_logged(3, &alice)));
        assert!(is_logged(3, &bob) && is_logged(30, &alice));
    }
}
