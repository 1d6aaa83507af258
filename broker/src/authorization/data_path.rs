//! The rules of Produce, Fetch and ShareFetch, whose handlers have their own codecs.
//!
//! The connection caches the topics that it was allowed to use, so the number of ACLs does not
//! affect these requests. A request checks the partitions that it visits, and a session visits all
//! of its partitions after an ACL has changed.

use controller::acl::AclOperation::{self, ClusterAction, Read, Write};
use controller::acl::ResourceType::{Group, Topic, TransactionalId};
use protocol_compat::ErrorCode;
use protocol_compat::api_table::ListenerKind;
use protocol_compat::batch::BatchHeader;
use protocol_compat::frame::RequestHeader;
use protocol_compat::hot::TopicRef;
use protocol_compat::hot::produce::ProduceRequestView;
use protocol_compat::ids::TopicId;
use protocol_compat::system_topics;

use super::caller::logs_allowed_operations;
use super::{Caller, Origin};
use crate::core::Core;
use crate::fetch::session::Planned;
use crate::net::connection::Connection;

/// Denied or unknown partitions that a share session keeps. All sessions share one limit
/// on partitions, which a client without permissions must not use up.
pub(crate) const UNREADABLE_IN_SESSION_MAX: usize = 100;

/// The permissions of a request that reads or writes records. Each call uses the newest ACLs.
#[derive(Clone, Copy)]
pub(crate) struct DataAccess<'a> {
    core: &'a Core,
    connection: &'a Connection,
    header: &'a RequestHeader,
}

impl<'a> DataAccess<'a> {
    /// `None` without an authorizer.
    pub(crate) fn of(
        core: &'a Core,
        connection: &'a Connection,
        header: &'a RequestHeader,
    ) -> Option<Self> {
        core.shared.authorizer.is_some().then_some(Self { core, connection, header })
    }

    /// Whether a Produce request may use its transactional id. The batch headers decide whether
    /// it needs one, whatever the request's own fields say.
    pub(crate) fn allows_transaction(&self, request: &ProduceRequestView) -> bool {
        let mut batches = request.partitions.iter().filter_map(|it| it.records.as_deref());
        let is_transactional = batches.any(|batch| {
            BatchHeader::parse(batch).is_ok_and(|it| it.attributes.is_transactional())
        });
        !is_transactional
            || request
                .transactional_id
                .as_deref()
                .is_some_and(|id| self.decide(|it| it.allows(Write, TransactionalId, id)))
    }

    /// Whether the sender is a broker, as a Fetch request with a replica id claims.
    pub(crate) fn allows_replication(&self) -> bool {
        self.decide(|caller| caller.allows_cluster(ClusterAction))
    }

    pub(crate) fn allows_share_group(&self, group: &str) -> bool {
        self.decide(|caller| caller.allows(Read, Group, group))
    }

    /// Checks an operation on a topic. A denial by name does not disclose whether the topic exists.
    pub(crate) fn check_topic(
        &self,
        operation: AclOperation,
        topic: &TopicRef,
    ) -> Result<(), ErrorCode> {
        let is_allowed = match (self.core.partitions.topic(topic), topic) {
            (Some(topic), _) => self.allows_existing(operation, topic.id, &topic.name),
            (None, TopicRef::Name(name)) => self.decide(|it| it.allows(operation, Topic, name)),
            (None, TopicRef::Id(_)) => return Err(ErrorCode::UnknownTopicId),
        };
        if is_allowed { Ok(()) } else { Err(ErrorCode::TopicAuthorizationFailed) }
    }

    /// The errors of the partitions that a Fetch request may not read, by ascending position.
    pub(crate) fn unreadable(
        &self,
        is_follower: bool,
        planned: &[Planned],
    ) -> Vec<(usize, ErrorCode)> {
        if is_follower {
            let denied = if self.allows_replication() { 0..0 } else { 0..planned.len() };
            return denied.map(|at| (at, ErrorCode::TopicAuthorizationFailed)).collect();
        }
        let (mut denied, mut start) = (Vec::new(), 0);
        for run in planned.chunk_by(|a, b| a.topic == b.topic) {
            if let Some(Err(code)) = run.first().map(|it| self.check_topic(Read, &it.topic)) {
                denied.extend((start..start + run.len()).map(|at| (at, code)));
            }
            start += run.len();
        }
        denied
    }

    /// Changes whenever an ACL is created or deleted.
    pub(crate) fn acl_version(&self) -> [u64; 2] {
        self.core.acl_versions()
    }

    /// Only grants are cached, so that every denial is logged.
    fn allows_existing(&self, operation: AclOperation, id: TopicId, name: &str) -> bool {
        let (grants, version) = (&self.connection.grants, self.acl_version());
        if grants.contains(version, operation, id) && !logs_allowed_operations() {
            return true;
        }
        let is_allowed = self.decide(|caller| {
            system_topics::rules(name).is_open_to_brokers && caller.is_node()
                || caller.allows(operation, Topic, name)
        });
        if is_allowed {
            grants.insert(version, operation, id);
        }
        is_allowed
    }

    fn decide(&self, check: impl FnOnce(&Caller<'_>) -> bool) -> bool {
        let origin = Origin {
            listener: ListenerKind::Broker,
            header: self.header,
            peer: &self.connection.peer,
            principal: self.connection.principal(),
        };
        Caller::on_core(self.core, origin).is_some_and(|caller| check(&caller))
    }
}
