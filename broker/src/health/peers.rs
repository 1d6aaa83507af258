//! The lines of `/readyz` and `/healthz` about nodes that this node cannot reach or use.

use controller::MetadataImage;
use kelda_client::escape;

use crate::runtime::reachability::Unreachable;
use crate::security::dialer::Dialer;

const LISTED_MAX: usize = 20;

/// One line for each unreachable node. A ready node passes its metadata, and omits fenced brokers:
/// those are down for every node, which says nothing about this one.
pub(crate) fn lines(dialers: &[&Dialer], ready: Option<&MetadataImage>) -> String {
    let is_fenced = |peer: &Unreachable| {
        let broker = ready.zip(peer.node.id()).and_then(|(image, id)| image.broker(id));
        broker.is_some_and(|broker| broker.fenced)
    };
    let peers = dialers.iter().flat_map(|dialer| dialer.reachability.unreachable());
    let listed = peers.filter(|peer| !is_fenced(peer)).take(LISTED_MAX);
    let denying = dialers.iter().filter_map(|dialer| dialer.requests.denying());
    let denials = denying.map(|peer| {
        format!("this node lacks CLUSTER_ACTION: {} denies its requests", escape::line(&peer))
    });
    let lines = listed.map(|peer| peer.to_string()).chain(denials);
    lines.fold(String::new(), |text, line| text + &line + "\n")
}
