//! Requests by their API: how many, what they were answered, how long they took.

use kelda_exposition::text::{Kind, Labels, Text};
use protocol_compat::api_table;

use super::times_with;
use crate::metrics::view::Scrape;
use crate::net::context::{FETCH, PRODUCE};
use crate::runtime::stats::counters::{ApiView, FOLLOWER_FETCH};
use crate::runtime::stats::latency::LatencyView;

/// The part of a request's time that a family shows; `None` for a part that is not measured.
type Phase = fn(&ApiView) -> Option<&LatencyView>;

const PHASES: [(&str, &str, Phase); 7] = [
    ("totaltimems", "Time from request to response.", |api| Some(&api.total)),
    ("localtimems", "Time until the request first waited.", |api| Some(&api.local)),
    ("remotetimems", "Time waiting for disks, replicas, cores or clients.", |api| {
        Some(&api.remote)
    }),
    // Dashboards query these. Timing them would cost each request further clock readings.
    ("requestqueuetimems", "Not measured, and so NaN.", |_| None),
    ("responsequeuetimems", "Not measured, and so NaN.", |_| None),
    ("responsesendtimems", "Not measured, and so NaN.", |_| None),
    ("throttletimems", "Not measured, and so NaN.", |_| None),
];

/// What Kafka counts fetches of consumers as, too.
const FETCH_CONSUMER: &str = "FetchConsumer";

pub(super) fn write(text: &mut Text, scrape: &Scrape) {
    let nothing = ApiView::default();
    let asked = &scrape.view.apis;
    let of = |key| asked.get(&key).unwrap_or(&nothing);
    let mut fetch = of(FETCH).clone();
    fetch.add(of(FOLLOWER_FETCH));
    // Dashboards query these before the first request.
    let mut apis = vec![
        ("Produce", of(PRODUCE)),
        ("Fetch", &fetch),
        (FETCH_CONSUMER, of(FETCH)),
        ("FetchFollower", of(FOLLOWER_FETCH)),
    ];
    let others = asked.iter().filter(|(key, _)| ![PRODUCE, FETCH].contains(*key));
    apis.extend(others.filter_map(|(key, api)| Some((api_table::lookup(*key)?.name, api))));

    let mut family = text.family(
        "kafka_network_requestmetrics_requests_total",
        Kind::Counter,
        "Completed requests.",
    );
    for (name, api) in &apis {
        for (version, count) in api.versions.iter().enumerate().filter(|(_, count)| **count > 0) {
            let version = version.to_string();
            family.sample(&Labels::new(&[("request", name), ("version", &version)]), count);
        }
    }
    let mut family = text.family(
        "kafka_network_requestmetrics_errors_total",
        Kind::Counter,
        "Error codes in responses; NONE is success.",
    );
    for (name, api) in apis.iter().filter(|(name, _)| *name != FETCH_CONSUMER) {
        for (code, count) in &api.errors {
            family.sample(&Labels::new(&[("request", name), ("error", code.name())]), count);
        }
    }
    let untimed = LatencyView::default();
    for (phase, help, of) in PHASES {
        let rows: Vec<_> = apis
            .iter()
            .map(|(name, api)| {
                (vec![("request", *name)], of(api).unwrap_or(&untimed), api.total.count())
            })
            .collect();
        let name = format!("kafka_network_requestmetrics_{phase}");
        times_with(
            text,
            &name,
            help,
            &rows,
            |ms| if of(&nothing).is_some() { ms } else { f64::NAN },
        );
    }
}
