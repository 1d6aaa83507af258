//! AlterClientQuotas (49), v0 to v1. KIP-546, KIP-612. DescribeClientQuotas (48) reads the image alone.

use std::collections::BTreeSet;
use std::rc::Rc;

use controller::Asked;
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};

use crate::core::Core;
use crate::kraft::active::applied;
use crate::quota::hosts::addresses_of;

/// Answers when the quotas bind the clients of this broker.
pub(crate) async fn alter(
    core: &Rc<Core>,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let unknown_hosts = match host_lookup(&request) {
        // The pool ends with the broker, and so does the controller.
        Some(lookup) => core.shared.pool.call(lookup).await.unwrap_or_default(),
        None => BTreeSet::new(),
    };
    let asked = Asked { unknown_hosts, ..Asked::default() };
    let response = core.shared.controller.ask_as(request, asked).await;
    applied(core).await;
    response
}

/// The blocking job that returns the request's unresolvable hosts, if the request names a host.
pub(super) fn host_lookup(
    request: &AlterClientQuotasRequest,
) -> Option<impl FnOnce() -> BTreeSet<String> + use<>> {
    let parts = request.entries.iter().flat_map(|entry| &entry.entity);
    let hosts: BTreeSet<String> = parts
        .filter(|part| part.entity_type.as_str() == "ip")
        .filter_map(|part| part.entity_name.as_ref().map(ToString::to_string))
        .collect();
    let is_unknown = |host: &String| addresses_of(host).is_err();
    (!hosts.is_empty()).then_some(move || hosts.into_iter().filter(is_unknown).collect())
}
