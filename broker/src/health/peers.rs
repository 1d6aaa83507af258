//! The nodes that this node cannot reach or use.

use controller::MetadataImage;
use kelda_client::admin::{Condition, Finding};
use kelda_client::escape;

use crate::runtime::peers::{DialError, Unreachable};
use crate::security::dialer::Dialer;

const LISTED_MAX: usize = 20;

/// Each unreachable node. A ready node passes its metadata, and omits fenced brokers:
/// those are down for every node, which says nothing about this one.
pub(crate) fn findings(dialers: &[&Dialer], ready: Option<&MetadataImage>) -> Vec<Finding> {
    let is_fenced = |peer: &Unreachable| {
        let broker = ready.zip(peer.node.id()).and_then(|(image, id)| image.broker(id));
        broker.is_some_and(|broker| broker.fenced)
    };
    let peers = dialers.iter().flat_map(|dialer| dialer.peers.unreachable());
    let listed = peers.filter(|peer| !is_fenced(peer)).take(LISTED_MAX);
    let denying = dialers.iter().filter_map(|dialer| dialer.peers.denying());
    let denials = denying.map(|peer| {
        Condition::NoClusterAction.finding(format!(
            "this node lacks CLUSTER_ACTION: {} denies its requests",
            escape::line(&peer)
        ))
    });
    listed.map(|peer| condition(peer.cause).finding(peer.to_string())).chain(denials).collect()
}

fn condition(cause: DialError) -> Condition {
    match cause {
        DialError::Unresolved => Condition::PeerUnresolved,
        DialError::WrongNode => Condition::PeerIsWrongNode,
        DialError::Refused => Condition::PeerRefuses,
        DialError::Authentication => Condition::PeerLoginFails,
        DialError::TimedOut | DialError::Other => Condition::PeerUnreachable,
    }
}
