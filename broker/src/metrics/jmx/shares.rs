//! What share groups read here.

use kelda_exposition::text::{Kind, Labels, Text};

use crate::share::ShareView;

pub(super) fn write(text: &mut Text, shares: &ShareView) {
    let mut family = text.family(
        "kafka_server_sharegroupmetrics_recordacknowledgements_total",
        Kind::Counter,
        "Records of which consumers of share groups said what came of them.",
    );
    for (kind, count) in shares.acknowledged() {
        family.sample(&Labels::new(&[("ackType", kind)]), count);
    }
    text.gauge(
        "kafka_server_sharesessioncache_sharesessionscount",
        "Sessions of consumers of share groups.",
        shares.sessions,
    );
    text.gauge(
        "kafka_server_sharesessioncache_sharepartitionscount",
        "Partitions in them.",
        shares.partitions,
    );
    text.counter(
        "kafka_server_sharesessioncache_sharesessionevictions_total",
        "0: no session has to make room for another.",
        0,
    );
}
