//! Decides one request against a view that is recent enough for it.

use std::net::SocketAddr;
use std::sync::Arc;

use controller::acl::{AclOperation, CLUSTER_NAME, ResourceType};
use kelda_schema::{Environment, Operation, Request, Response, TOPIC};
use protocol_compat::ErrorCode;
use protocol_compat::api_table::ListenerKind;
use protocol_compat::frame::RequestHeader;

use super::{REQUEST_TIMEOUT, Service, UNAVAILABLE, View};
use crate::authorization::{Caller, Origin, SCHEMA_REGISTRY_API};
use crate::net::connection::Peer;
use crate::net::principal::Principal;
use crate::runtime::clock::monotonic;
use crate::security::SCHEMA_REGISTRY;

static HEADER: RequestHeader = RequestHeader {
    api_key: SCHEMA_REGISTRY_API,
    api_version: 0,
    correlation_id: 0,
    client_id: None,
};

/// A request with its sender.
pub(super) struct Call {
    pub(super) service: Service,
    request: Request,
    principal: Principal,
    peer: Peer,
}

pub(super) fn unreadable(code: ErrorCode) -> Response {
    Response::error(
        UNAVAILABLE,
        &format!("The registry cannot read the topic {TOPIC} now: {}", code.name()),
    )
}

impl Service {
    pub(crate) async fn respond(
        &self,
        principal: Principal,
        client: SocketAddr,
        request: Request,
    ) -> Response {
        let peer = Peer::new(client, client, SCHEMA_REGISTRY.into());
        let call = Arc::new(Call { service: self.clone(), request, principal, peer });
        let (Ok(response) | Err(response)) = call.run().await;
        response
    }
}

impl Call {
    async fn run(self: &Arc<Self>) -> Result<Response, Response> {
        let registry = &self.service.registry;
        if let Some(view) = registry.view().filter(|_| self.request.is_id_lookup()) {
            let response = self.decide(&view, false).await?;
            if response.status == 200 {
                return Ok(response);
            }
        }
        let current = registry.current_view(REQUEST_TIMEOUT).await;
        if current.is_err()
            && let Some(view) = registry.view().filter(|_| self.request.allows_stale_state())
        {
            let response = self.decide(&view, true).await?;
            if response.holds_in_stale_state() {
                return Ok(response);
            }
        }
        let view = current.map_err(unreadable)?;
        let response = self.decide(&view, true).await?;
        if response.records.is_empty() {
            Ok(response)
        } else {
            Box::pin(self.write(view, response)).await
        }
    }

    pub(super) fn origin(&self) -> Origin<'_> {
        Origin {
            listener: ListenerKind::Broker,
            header: &HEADER,
            peer: &self.peer,
            principal: &self.principal,
        }
    }

    /// Only a lookup by id runs on the listener's thread.
    pub(super) async fn decide(
        self: &Arc<Self>,
        view: &Arc<View>,
        logs_denials: bool,
    ) -> Result<Response, Response> {
        let registry = &self.service.registry;
        let lane = match (self.request.is_id_lookup(), self.request.wants_descriptor()) {
            (true, false) => return Ok(self.decide_now(view, logs_denials)),
            _ if self.request.may_compare() => &registry.comparing,
            _ => &registry.reading,
        };
        let (call, view) = (Arc::clone(self), Arc::clone(view));
        lane.run(move || call.decide_now(&view, logs_denials)).await
    }

    fn decide_now(&self, view: &View, logs_denials: bool) -> Response {
        let shared = &self.service.shared;
        let authorizer = shared.authorizer.as_ref();
        let caller =
            authorizer.map(|it| Caller::new(it, self.origin(), shared.controller.image(), None));
        let allows = |operation, topic: Option<&str>| {
            let Some(caller) = &caller else { return true };
            let (kind, name) =
                topic.map_or((ResourceType::Cluster, CLUSTER_NAME), |it| (ResourceType::Topic, it));
            let needed = match operation {
                Operation::List | Operation::Read => AclOperation::Describe,
                Operation::Register => AclOperation::Write,
                Operation::Delete => AclOperation::Delete,
                Operation::Configure => AclOperation::AlterConfigs,
                _ => return false,
            };
            match logs_denials && operation != Operation::List {
                true => caller.allows(needed, kind, name),
                false => caller.may(needed, kind, name),
            }
        };
        let max_bytes = shared.config.settings.int("kelda.schema.registry.max.bytes");
        let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        let environment =
            Environment::new(&shared.cluster_id, view.source.losses, max_bytes, &allows);
        let started = monotonic();
        let is_overdue = || started.elapsed() > REQUEST_TIMEOUT / 2;
        self.request.decide(&view.state, &environment.with_deadline(&is_overdue))
    }
}
