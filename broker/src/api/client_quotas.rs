//! AlterClientQuotas (49), v0 to v1. KIP-546, KIP-612. DescribeClientQuotas (48) reads the image alone.

use std::collections::BTreeSet;
use std::net::ToSocketAddrs;
use std::rc::Rc;

use controller::Asked;
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};

use crate::core::Core;
use crate::kraft::active::applied;

/// Answers when the quotas bind the clients of this broker.
pub async fn alter(
    core: &Rc<Core>,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let parts = request.entries.iter().flat_map(|entry| &entry.entity);
    let hosts: BTreeSet<String> = parts
        .filter(|part| part.entity_type.as_str() == "ip")
        .filter_map(|part| part.entity_name.as_ref().map(ToString::to_string))
        .collect();
    let unknown = if hosts.is_empty() {
        BTreeSet::new()
    } else {
        let is_unknown = |host: &String| (host.as_str(), 0).to_socket_addrs().is_err();
        let resolve = move || hosts.into_iter().filter(is_unknown).collect();
        // The pool ends with the broker, and so does the controller.
        core.shared.pool.call(resolve).await.unwrap_or_default()
    };
    let asked = Asked { unknown_hosts: unknown, ..Asked::default() };
    let response = core.shared.controller.ask_as(request, asked).await;
    applied(core).await;
    response
}
