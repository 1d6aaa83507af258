//! What clients with quotas use, and how long they are told to wait. Clients without quotas are not measured one by one.

use kelda_exposition::text::{Labels, Text};

use crate::core::shared::Shared;
use crate::quota::{Kind, LimitView};
use crate::runtime::clock::monotonic;

/// Kafka's type and attribute of what is used, what it is, and the factor to Kafka's unit.
const USED: [(Kind, &str, &str, f64); 4] = [
    (Kind::Produce, "produce_byte_rate", "Bytes produced per second.", 1.0),
    (Kind::Fetch, "fetch_byte_rate", "Bytes fetched per second.", 1.0),
    (Kind::Request, "request_request_time", "Request time in percent of one core.", 100.0),
    (
        Kind::Mutation,
        "controllermutation_mutation_rate",
        "Partitions created and deleted per second.",
        1.0,
    ),
];

pub(super) fn write(text: &mut Text, shared: &Shared) {
    let views = shared.quotas.view(monotonic());
    for (kind, used, help, factor) in USED {
        let rows: Vec<_> = views
            .iter()
            .filter(|view| view.kind == kind)
            .map(|view| (labels(view), view))
            .collect();
        text.each(&format!("kafka_server_{used}"), help, &rows, |view| view.rate * factor);
        let resource = used.split_once('_').map_or(used, |(resource, _)| resource);
        text.each(
            &format!("kafka_server_{resource}_throttle_time"),
            "Average throttle time in milliseconds.",
            &rows,
            |view| view.wait_ms,
        );
    }
}

fn labels(view: &LimitView) -> Labels {
    let sharers = [("user", &view.sharers.user), ("clientId", &view.sharers.client)];
    let named: Vec<_> =
        sharers.iter().filter_map(|(label, name)| Some((*label, name.as_deref()?))).collect();
    Labels::new(&named)
}
