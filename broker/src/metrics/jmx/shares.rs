//! What share groups read here.

use kelda_exposition::text::{Kind, Labels, Text};

use crate::share::ShareView;

pub(super) fn write(text: &mut Text, shares: &ShareView) {
    let mut family = text.family(
        "kafka_server_sharegroupmetrics_recordacknowledgements_total",
        Kind::Counter,
        "Records acknowledged by share consumers.",
    );
    for (kind, count) in shares.acknowledged() {
        family.sample(&Labels::new(&[("ackType", kind)]), count);
    }
    text.gauge(
        "kafka_server_sharesessioncache_sharesessionscount",
        "Share sessions.",
        shares.sessions,
    );
    text.gauge(
        "kafka_server_sharesessioncache_sharepartitionscount",
        "Partitions in share sessions.",
        shares.partitions,
    );
    text.counter(
        "kafka_server_sharesessioncache_sharesessionevictions_total",
        "Always 0: share sessions are not evicted.",
        0,
    );
}
