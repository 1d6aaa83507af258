//! Failures of requests to other nodes, for brokers and controllers.

use kelda_exposition::text::{Kind, Labels, Text};

use crate::security::Security;

pub(crate) fn write(text: &mut Text, security: &Security) {
    let targets = [("broker", &security.to_brokers), ("controller", &security.to_controllers)];
    let mut family = text.family(
        "kelda_inter_node_request_failures_total",
        Kind::Counter,
        "Failed requests to other nodes.",
    );
    for (target, dialer) in targets {
        family.sample(&Labels::new(&[("target", target)]), dialer.peers.request_failures().0);
    }
    let mut family = text.family(
        "kelda_inter_node_persistent_failures",
        Kind::Gauge,
        "Kinds of request to another node that keep failing.",
    );
    for (target, dialer) in targets {
        family.sample(&Labels::new(&[("target", target)]), dialer.peers.request_failures().1);
    }
}
