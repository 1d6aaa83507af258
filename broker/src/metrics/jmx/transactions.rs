//! What the coordinators of transactions have: Kafka's queues of markers, and how long something has been open.

use std::time::Instant;

use kelda_coordinator::txn::transaction::State;
use kelda_exposition::text::{Kind, Labels, Text};
use protocol_compat::ids::Timestamp;

use crate::metrics::view::View;

pub(super) fn write(text: &mut Text, view: &View, (clock, now): (Instant, Timestamp)) {
    let loads = view.transaction_loads;
    let loaded = |suffix| {
        format!("kafka_server_transaction_coordinator_metrics_partition_load_time_{suffix}")
    };
    text.gauge(
        &loaded("avg"),
        "Average load time of a transaction state partition in the last minute, in milliseconds.",
        loads.mean(clock),
    );
    text.gauge(&loaded("max"), "Maximum load time in milliseconds.", loads.max(clock));
    let view = &view.transactions;
    let name =
        |suffix| format!("kafka_coordinator_transaction_transactionmarkerchannelmanager_{suffix}");
    text.gauge(
        &name("logappendretryqueuesize"),
        "Transactions whose markers are being retried.",
        view.markers_again,
    );
    text.gauge(
        &name("unknowndestinationqueuesize"),
        "Not measured, and so NaN: markers without a leader count as retries.",
        f64::NAN,
    );
    let mut family = text.family(
        "kelda_transactional_ids",
        Kind::Gauge,
        "Transactional ids that this broker coordinates, by state.",
    );
    for (state, count) in State::all().zip(view.states) {
        family.sample(&Labels::new(&[("state", state.name())]), count);
    }
    let open_ms = view.oldest.map_or(0, |oldest| now.0.saturating_sub(oldest.0).max(0));
    text.gauge(
        "kelda_transaction_open_seconds_max",
        "Age of the oldest open transaction; 0 if there is none.",
        std::time::Duration::from_millis(open_ms.unsigned_abs()).as_secs_f64(),
    );
}
