//! Who has what of each partition: replicas here, and those that follow what is led here.

use kelda_exposition::text::{Kind, Labels, Text};

use super::super::view::{LedView, View};
use crate::core::shared::Shared;
use crate::runtime::lock;

/// Writes all of them.
pub(super) fn write(text: &mut Text, shared: &Shared, view: &View) {
    broker(text, view);
    followers(text, shared, view);
}

fn broker(text: &mut Text, view: &View) {
    let led = || view.partitions.iter().filter_map(|partition| partition.led);
    let count = |is: fn(&LedView) -> bool| led().filter(is).count();
    let name = |suffix: &str| format!("kafka_server_replicamanager_{suffix}");
    for (suffix, help, value) in [
        ("partitioncount", "Replicas on this broker.", view.partitions.len() + view.offline),
        ("leadercount", "Partitions that this broker leads.", led().count()),
        ("offlinereplicacount", "Offline replicas on this broker.", view.offline),
        (
            "underreplicatedpartitions",
            "Leader partitions that are under-replicated.",
            count(|led| led.is_under_replicated()),
        ),
        (
            "underminisrpartitioncount",
            "Leader partitions whose ISR size is below min.insync.replicas.",
            count(|led| led.in_sync < led.min_isr),
        ),
        (
            "atminisrpartitioncount",
            "Leader partitions whose ISR size equals min.insync.replicas.",
            count(|led| led.in_sync == led.min_isr),
        ),
        (
            "partitionswithlatetransactionscount",
            "Leader partitions with a transaction open 5 minutes past transaction.max.timeout.ms.",
            view.partitions.iter().filter(|it| it.led.is_some() && it.has_late_transaction).count(),
        ),
        (
            "reassigningpartitions",
            "Leader partitions that are being reassigned.",
            count(|led| led.is_reassigning),
        ),
    ] {
        text.gauge(&name(suffix), help, value);
    }
    let counts = &view.replication;
    for (suffix, help, value) in [
        ("isrshrinks", "ISR shrinks.", &counts.isr_shrinks),
        ("isrexpands", "ISR expansions.", &counts.isr_expands),
        ("failedisrupdates", "Failed ISR updates.", &counts.isr_failures),
    ] {
        text.counter(&format!("{}_total", name(suffix)), help, value.get());
    }
}

fn followers(text: &mut Text, shared: &Shared, view: &View) {
    text.counter(
        "kafka_server_brokertopicmetrics_replicationbytesin_total",
        "Bytes of batches fetched from leaders.",
        view.replication.bytes_in.get(),
    );
    text.counter(
        "kafka_server_brokertopicmetrics_replicationbytesout_total",
        "Bytes of batches sent to followers.",
        view.replication.bytes_out.get(),
    );
    let rate =
        lock(&shared.queues.cores).values().filter_map(|it| it.min_fetch_rate).reduce(f64::min);
    let lag = view.partitions.iter().map(|partition| partition.lag).max().unwrap_or(0);
    for (suffix, help, value) in [
        ("maxlag", "Maximum lag of a follower on this broker, in records.", lag as f64),
        (
            "minfetchrate",
            "Responses per second of the slowest replica fetcher.",
            rate.unwrap_or(0.0),
        ),
    ] {
        let name = format!("kafka_server_replicafetchermanager_{suffix}");
        let mut family = text.family(&name, Kind::Gauge, help);
        family.sample(&Labels::new(&[("clientId", "Replica")]), value);
    }
}
