//! Checks that a connection reached the node that it was meant for.
//!
//! ApiVersions v5 names the expected cluster and node (KIP-1242), and a broker rejects it if they
//! are not its own. Kafka's controllers ignore both fields, so a successful response proves nothing
//! on a controller listener. Kelda's controllers therefore state their identity in a tagged field.

use bytes::{Buf, Bytes};
use kafka_protocol::messages::ApiVersionsResponse;
use protocol_compat::ids::BrokerId;
use protocol_compat::private_tags;
use protocol_compat::{ErrorCode, wire};

use crate::runtime::peers::Node;

/// The first version of ApiVersions that names the expected node.
pub(crate) const VERSION: i16 = 5;
const TAG: i32 = private_tags::IDENTITY.number;

/// What a response says about the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Identity {
    Confirmed,
    /// The peer's release cannot tell.
    Unknown,
    /// Another controller of this cluster.
    OtherController(BrokerId),
    /// A controller of another cluster.
    OtherCluster,
    /// Another broker, of this cluster or another.
    OtherBroker,
}

/// The body of an ApiVersions v5 request, which the protocol crate cannot encode.
pub(super) fn request(cluster_id: &str, node: BrokerId) -> Bytes {
    wire::encode(VERSION, true, |body| {
        // Compact bytes are encoded like compact strings.
        for text in ["kelda", env!("CARGO_PKG_VERSION"), cluster_id] {
            body.put(&Bytes::copy_from_slice(text.as_bytes()))?;
        }
        body.put(&node.0)?;
        body.tag_count(0);
        Ok(())
    })
}

/// Adds a controller's identity to its response.
pub(crate) fn stated(
    response: ApiVersionsResponse,
    cluster_id: &str,
    node: BrokerId,
) -> ApiVersionsResponse {
    let field = [&node.0.to_be_bytes(), cluster_id.as_bytes()].concat();
    response.with_unknown_tagged_field(TAG, field.into())
}

/// Interprets the response to [`request`].
pub(super) fn check(response: &ApiVersionsResponse, cluster_id: &str, node: &Node) -> Identity {
    if response.error_code == ErrorCode::RebootstrapRequired.code() {
        return Identity::OtherBroker;
    }
    let mut field = response.unknown_tagged_fields.get(&TAG).cloned().unwrap_or_default();
    match (field.try_get_i32().map(BrokerId), node) {
        (Ok(_), _) if field != cluster_id.as_bytes() => Identity::OtherCluster,
        (Ok(id), Node::Controller(expected)) if id == *expected => Identity::Confirmed,
        (Ok(id), _) => Identity::OtherController(id),
        (Err(_), Node::Broker(_)) if response.error_code == 0 => Identity::Confirmed,
        (Err(_), _) => Identity::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ApiVersionsRequest;
    use protocol_compat::api_table::API_VERSIONS;
    use protocol_compat::codec::{self, ExpectedNode};

    use super::*;

    #[test]
    fn a_broker_can_read_the_request() {
        for length in [22, 126, 127, 20_000] {
            let cluster_id = "c".repeat(length);
            let body = request(&cluster_id, BrokerId(7));
            codec::decode_request::<ApiVersionsRequest>(API_VERSIONS, VERSION, body.clone())
                .expect("a valid request");
            let expected = ExpectedNode { cluster_id: Some(cluster_id.into()), node_id: 7 };
            assert_eq!(ExpectedNode::read(&body), Some(expected));
        }
    }

    #[test]
    fn a_controller_is_confirmed_only_by_its_own_statement() {
        let (one, two) = (BrokerId(1), BrokerId(2));
        let (broker, controller) = (Node::Broker(one), Node::Controller(one));
        let plain = ApiVersionsResponse::default;
        let rejected = plain().with_error_code(ErrorCode::RebootstrapRequired.code());
        for (response, node, expected) in [
            (plain(), &broker, Identity::Confirmed),
            (rejected, &broker, Identity::OtherBroker),
            (stated(plain(), "a", one), &broker, Identity::OtherController(one)),
            (plain(), &controller, Identity::Unknown),
            (stated(plain(), "a", one), &controller, Identity::Confirmed),
            (stated(plain(), "a", two), &controller, Identity::OtherController(two)),
            (stated(plain(), "b", one), &controller, Identity::OtherCluster),
        ] {
            assert_eq!(check(&response, "a", node), expected);
        }
    }
}
