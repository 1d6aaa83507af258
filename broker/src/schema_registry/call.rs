//! Decides one request against a view that is recent enough for it.

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use controller::acl::{AclOperation, CLUSTER_NAME, ResourceType};
use controller::history::seconds_since_schema_loss;
use kelda_client::clock::wall_clock;
use kelda_schema::{Environment, Operation, Request, Response, TOPIC};
use protocol_compat::ErrorCode;
use protocol_compat::api_table::ListenerKind;
use protocol_compat::frame::RequestHeader;
use tokio::time::{sleep, timeout};

use super::origin::may_be_of_0_3;
use super::{REQUEST_TIMEOUT, Service, UNAVAILABLE, View, overloaded};
use crate::authorization::{Caller, Origin, SCHEMA_REGISTRY_API};
use crate::net::connection::Peer;
use crate::net::principal::Principal;
use crate::runtime::budget::Kind;
use crate::runtime::clock::monotonic;
use crate::security::SCHEMA_REGISTRY;

/// A schema up to this parsed size needs no charge, and does not wait behind larger ones.
const UNCHARGED_PARSED_BYTES: usize = 2 << 20;
const TOO_LARGE: u32 = 42_209;
const EARLY_BACKOFF: Duration = Duration::from_millis(500);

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
        let call = Call { service: self.clone(), request, principal, peer };
        match call.look_up_now() {
            Some(response) => response,
            None => Box::pin(Arc::new(call).run_with_retries()).await,
        }
    }
}

impl Call {
    /// The most frequent request: a known id, whose response needs no parsing and no newer view.
    fn look_up_now(&self) -> Option<Response> {
        let is_plain = self.request.is_id_lookup() && !self.request.wants_descriptor();
        let view = self.service.registry.view().filter(|_| is_plain)?;
        self.decide_now(&view, false, UNCHARGED_PARSED_BYTES).ok().filter(|it| it.status == 200)
    }

    async fn run_with_retries(self: Arc<Self>) -> Response {
        let deadline = monotonic() + REQUEST_TIMEOUT;
        loop {
            let (Ok(response) | Err(response)) = self.run().await;
            if !response.is_early() || monotonic() >= deadline {
                return response;
            }
            sleep(EARLY_BACKOFF).await;
        }
    }

    async fn run(self: &Arc<Self>) -> Result<Response, Response> {
        let registry = &self.service.registry;
        let is_parsed_lookup = self.request.is_id_lookup() && self.request.wants_descriptor();
        if let Some(view) = registry.view().filter(|_| is_parsed_lookup) {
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
        let (registry, memory) = (&self.service.registry, &self.service.shared.memory);
        let owner = self.principal.owner(self.peer.address.ip());
        let attempt = |allowed_bytes, charge: Option<_>| {
            let (call, view) = (Arc::clone(self), Arc::clone(view));
            move || {
                let decided = call.decide_now(&view, logs_denials, allowed_bytes);
                if charge.is_some() {
                    // The allocator keeps free memory for each thread, and the next job may get another.
                    call.service.shared.memory.purge_after(allowed_bytes);
                }
                drop(charge);
                decided
            }
        };
        let first = attempt(UNCHARGED_PARSED_BYTES, None);
        let mut decided = match (self.request.is_id_lookup(), self.request.wants_descriptor()) {
            (true, false) => first(),
            _ if self.request.may_compare() => {
                registry.comparing.enter(owner).await?.run(first).await?
            }
            _ => registry.reading.enter(owner).await?.run(first).await?,
        };
        let bytes_max = memory.bytes() / 2;
        loop {
            let needed = match decided {
                Ok(response) => return Ok(response),
                Err(needed) if needed > bytes_max => return Err(self.too_large(needed, bytes_max)),
                Err(needed) => needed,
            };
            // The versions of a subject tend to grow, and a comparison holds a second one.
            let allowed = (needed + needed / 4).min(bytes_max);
            let turn = registry.parsing.enter(owner).await?;
            let charge =
                timeout(REQUEST_TIMEOUT, memory.charge(Kind::SchemaParsing, allowed, owner));
            let charge = charge.await.map_err(|_| overloaded())?;
            decided = turn.run(attempt(allowed, Some(charge))).await?;
        }
    }

    fn too_large(&self, needed: usize, bytes_max: usize) -> Response {
        let rejections = &self.service.shared.metrics.limit_rejections;
        let count = rejections.with_label_values(&["schema_memory"]);
        count.inc();
        if count.get().is_power_of_two() {
            tracing::warn!(principal = %self.principal, needed, bytes_max, "rejected a request: a parsed schema would exceed its part of kelda.memory.bytes");
        }
        let message = format!(
            "A schema with its references needs about {needed} bytes of memory, and the limit is {bytes_max}, half of kelda.memory.bytes"
        );
        Response::error(TOO_LARGE, &message)
    }

    /// Fails with the parsed size of a schema that exceeds `allowed_bytes`.
    fn decide_now(
        &self,
        view: &View,
        logs_denials: bool,
        allowed_bytes: usize,
    ) -> Result<Response, usize> {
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
            };
            match logs_denials && operation != Operation::List {
                true => caller.allows(needed, kind, name),
                false => caller.may(needed, kind, name),
            }
        };
        let max_bytes = shared.config.settings.int("kelda.schema.registry.max.bytes");
        let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        let environment =
            Environment::new(&shared.cluster_id, view.source.losses, max_bytes, &allows)
                .with_seconds_since_loss(seconds_since_schema_loss(
                    view.source.losses,
                    wall_clock().0,
                ));
        let started = monotonic();
        let is_overdue = || started.elapsed() > REQUEST_TIMEOUT / 2;
        let largest = Cell::new(0);
        let has_memory = |bytes| {
            largest.update(|it: usize| it.max(bytes));
            largest.get() <= allowed_bytes
        };
        let is_of_0_3 =
            shared.controller.image().configs().of_topic(TOPIC).is_some_and(may_be_of_0_3);
        let environment = environment
            .with_takeover(!is_of_0_3)
            .with_deadline(&is_overdue)
            .with_memory(&has_memory);
        let response = self.request.decide(&view.state, &environment);
        if largest.get() <= allowed_bytes { Ok(response) } else { Err(largest.get()) }
    }
}
