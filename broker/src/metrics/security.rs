//! Authentication counters and certificate expiry, for brokers and controllers.

use std::collections::BTreeSet;

use kelda_config::SecurityProtocol;
use kelda_exposition::text::{Kind, Labels, Text};

use crate::security::events::Counter;
use crate::security::{Security, is_http};

const COUNTERS: [(Counter, &str, &str); 6] = [
    (Counter::Successful, "successful_authentication_total", "Successful authentications."),
    (Counter::Failed, "failed_authentication_total", "Failed TLS handshakes and SASL logins."),
    (
        Counter::SuccessfulReauthentication,
        "successful_reauthentication_total",
        "Successful SASL re-authentications.",
    ),
    (
        Counter::FailedReauthentication,
        "failed_reauthentication_total",
        "Failed SASL re-authentications.",
    ),
    (
        Counter::SuccessfulWithoutReauthentication,
        "successful_authentication_no_reauth_total",
        "Successful SASL logins of clients that cannot re-authenticate.",
    ),
    (
        Counter::ExpiredKilled,
        "expired_connections_killed_count",
        "Connections closed because their SASL session expired.",
    ),
];

/// Kafka's metrics, for secured listeners. All cores count as network processor 0.
pub(crate) fn write_jmx(text: &mut Text, security: &Security) {
    let mut listeners = security.listeners();
    listeners.retain(|it| it.protocol() != SecurityProtocol::Plaintext && !is_http(&it.endpoint));
    for (counter, suffix, help) in COUNTERS {
        let name = format!("kafka_server_socket_server_metrics_{suffix}");
        let kind = if suffix.ends_with("_total") { Kind::Counter } else { Kind::Gauge };
        let mut family = text.family(&name, kind, help);
        for listener in &listeners {
            let labels = [("listener", &*listener.endpoint.name), ("networkProcessor", "0")];
            family.sample(&Labels::new(&labels), listener.events.get(counter));
        }
    }
}

/// Kelda's own metrics.
pub(crate) fn write(text: &mut Text, security: &Security) {
    let mut family = text.family(
        "kelda_tls_certificate_expiry_timestamp_seconds",
        Kind::Gauge,
        "When a certificate in a listener's key store or trust store expires.",
    );
    for listener in security.listeners() {
        let certificates = listener.tls().into_iter().flat_map(kelda_tls::Server::certificates);
        // A store may hold a certificate twice, and a scrape must not repeat a series.
        let mut seen = BTreeSet::new();
        for certificate in certificates {
            let labels = [
                ("listener", &*listener.endpoint.name),
                ("store", certificate.store.name()),
                ("subject", &certificate.subject),
                ("serial", &certificate.serial),
            ];
            if seen.insert(labels) {
                family.sample(&Labels::new(&labels), certificate.not_after);
            }
        }
    }
    text.gauge(
        "kelda_security_reload_failed",
        "Whether changed certificates or listener settings could not be applied.",
        u8::from(security.is_failing()),
    );
}
