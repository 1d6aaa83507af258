//! What only Kelda has to tell, named `kelda_*`: fixed families in a registry of the prometheus crate, counted where the
//! events are few, and what the cores tell.

use controller::maintenance::demotion;
use kelda_exposition::text::{Kind, Labels, Text};
use protocol_compat::api_table;

use super::view::Scrape;
use crate::core::shared::Shared;
use crate::health::laggards::SUSPICIONS;
use crate::runtime::device::{Resource, View};
use crate::runtime::stats::counters::FOLLOWER_FETCH;
use crate::runtime::stats::latency::BOUNDS_US;

/// What happened in groups; nothing of those in which nothing did.
fn groups(text: &mut Text, scrape: &Scrape) {
    let groups = &scrape.view.groups;
    let busy = || groups.iter().filter(|group| group.past.rebalances > 0);
    let mut family = text.family(
        "kelda_group_rebalances_total",
        Kind::Counter,
        "Completed rebalances of the group.",
    );
    for group in busy() {
        family.sample(&Labels::new(&[("group", &group.id)]), group.past.rebalances);
    }
    let mut family = text.family(
        "kelda_group_rebalance_seconds_total",
        Kind::Counter,
        "Total duration of the group's completed rebalances.",
    );
    for group in busy() {
        let seconds = group.past.rebalance_time.as_secs_f64();
        family.sample(&Labels::new(&[("group", &group.id)]), seconds);
    }
    let mut family = text.family(
        "kelda_group_lost_records_total",
        Kind::Counter,
        "Records deleted before the group consumed them.",
    );
    for group in groups {
        for (topic, records) in &group.past.lost {
            family.sample(&Labels::new(&[("group", &group.id), ("topic", topic)]), records);
        }
    }
}

fn share_groups(text: &mut Text, shared: &Shared) {
    let counts = shared.dead_letters.counts();
    let rows = Vec::from_iter(counts.iter().map(|(id, it)| (Labels::new(&[("group", id)]), it)));
    text.each(
        "kelda_share_dead_letters_waiting",
        "Records whose dead letters have failed and are being retried.",
        &rows,
        |counts| counts.waiting,
    );
    let mut family = text.family(
        "kelda_share_dropped_records_total",
        Kind::Counter,
        "Records that the share group dropped after their last delivery, without a dead letter.",
    );
    for (labels, counts) in &rows {
        family.sample(labels, counts.dropped);
    }
}

fn or_infinity(value: Option<u64>) -> String {
    value.map_or_else(|| "+Inf".to_owned(), |value| value.to_string())
}

/// The limits of each log directory's disk, and how near it is to them.
fn devices(text: &mut Text, shared: &Shared) {
    let devices = Vec::from_iter(shared.directories.all().map(|directory| {
        let labels = Labels::new(&[("logDirectory", &directory.path().display().to_string())]);
        let is_shared = directory.journals.get().is_some_and(|it| it.is_shared());
        (labels, (directory.space().device.view(), is_shared))
    }));
    let limit =
        |view: &View, of: Resource| or_infinity(view.limits[of as usize].map(|it| it as u64));
    text.each(
        "kelda_log_dir_bandwidth_limit_bytes",
        "Bytes a second that the log directory's disk sustains; +Inf while unknown.",
        &devices,
        |(view, _)| limit(view, Resource::Bytes),
    );
    text.each(
        "kelda_log_dir_operations_limit",
        "Operations a second that the log directory's disk sustains; +Inf while unknown.",
        &devices,
        |(view, _)| limit(view, Resource::Operations),
    );
    text.each(
        "kelda_log_dir_bandwidth_usage_ratio",
        "Part of the bandwidth limit that the last second has used.",
        &devices,
        |(view, _)| view.usage[Resource::Bytes as usize],
    );
    text.each(
        "kelda_log_dir_operations_usage_ratio",
        "Part of the operations limit that the last second has used.",
        &devices,
        |(view, _)| view.usage[Resource::Operations as usize],
    );
    text.each(
        "kelda_log_dir_saturated",
        "Whether producers have kept the log directory's disk at a limit for about 30 s.",
        &devices,
        |(view, _)| u8::from(view.saturated.is_some()),
    );
    text.each(
        "kelda_log_dir_shared_journal",
        "Whether all cores share one journal in the log directory.",
        &devices,
        |(_, is_shared)| u8::from(*is_shared),
    );
}

/// What this broker holds against others, and they against it.
fn self_healing(text: &mut Text, shared: &Shared) {
    let observed = shared.peers().observed(&shared.controller.image());
    let troubles = SUSPICIONS.map(|(cause, label)| {
        let current = observed.iter().filter(|it| it.2 == cause).count();
        (Labels::new(&[("reason", label)]), (current, shared.peers().begun(cause)))
    });
    let help = "Brokers that this broker finds silent, slow or unreachable.";
    text.each("kelda_suspected_brokers", help, &troubles, |(current, _)| *current);
    let help = "Times that this broker has found a broker silent, slow or unreachable.";
    let mut family = text.family("kelda_suspicions_total", Kind::Counter, help);
    troubles.iter().for_each(|(labels, (_, total))| family.sample(labels, total));
    let is_demoted = demotion(&shared.controller.image(), shared.node_id()).is_some();
    let help = "Whether the controller has demoted this broker.";
    text.gauge("kelda_broker_demoted", help, u8::from(is_demoted));
    let help = "Whether this broker misses the controller, and a peer reports it as fenced.";
    text.gauge("kelda_broker_stale", help, u8::from(shared.is_stale()));
    let help = "Led partitions with replicas in several racks, and an ISR in one.";
    text.gauge("kelda_single_rack_isr_partitions", help, single_rack_isr_count(shared));
}

fn single_rack_isr_count(shared: &Shared) -> usize {
    let (image, me) = (shared.controller.image(), shared.node_id());
    let rack = |id: &_| image.broker(*id).and_then(|it| it.rack.as_deref());
    let Some(own) = rack(&me) else { return 0 };
    let partitions = image.topics().iter().flat_map(|topic| topic.partitions()).map(|(_, it)| it);
    let shrunk = partitions.filter(|it| it.leader == Some(me) && it.isr.len() < it.replicas.len());
    let spans_racks = |ids: &[_]| ids.iter().any(|id| rack(id) != Some(own));
    shrunk.filter(|it| !spans_racks(&it.isr) && spans_racks(&it.replicas)).count()
}

/// Writes what the cores tell.
pub(crate) fn write(text: &mut Text, shared: &Shared, scrape: &Scrape) {
    let view = &scrape.view;
    let directories = shared.directories.all().map(|directory| {
        let path = directory.path().display().to_string();
        (Labels::new(&[("logDirectory", &path)]), &directory.volume)
    });
    let directories: Vec<_> = directories.collect();
    text.each(
        "kelda_log_dir_usable_bytes",
        "Usable space in the log directory.",
        &directories,
        |volume| volume.space.usable_bytes(),
    );
    text.each(
        "kelda_log_dir_low_space",
        "Whether the log directory rejects writes because of low disk space.",
        &directories,
        |volume| u8::from(volume.space.is_low()),
    );
    text.each(
        "kelda_log_dir_usable_inodes",
        "Free inodes in the log directory's file system; +Inf without a limit.",
        &directories,
        |volume| or_infinity(volume.space.usable_files()),
    );
    text.each(
        "kelda_log_dir_seconds_until_full",
        "Estimated time until the log directory rejects writes; +Inf unless it is filling.",
        &directories,
        |volume| match volume.forecast() {
            _ if volume.space.is_low() => or_infinity(Some(0)),
            forecast => or_infinity(forecast.map(|(_, it)| it.until_full.as_secs())),
        },
    );
    text.each(
        "kelda_log_dir_ballast_bytes",
        "Space that the broker holds in the log directory's file system for a full disk.",
        &directories,
        |volume| volume.space.ballast_bytes(),
    );
    devices(text, shared);
    self_healing(text, shared);
    let set_aside = shared.directories.set_aside_usage().into_iter().map(|(path, usage)| {
        (Labels::new(&[("logDirectory", &path.display().to_string())]), usage)
    });
    let set_aside: Vec<_> = set_aside.collect();
    text.each(
        "kelda_log_dir_set_aside_bytes",
        "Size of the data that is set aside in the log directory.",
        &set_aside,
        |usage| usage.bytes,
    );
    text.each(
        "kelda_log_dir_set_aside_entries",
        "Directories and files that are set aside in the log directory.",
        &set_aside,
        |usage| usage.entries,
    );
    let mut family =
        text.family("kelda_core_idle_ratio", Kind::Gauge, "Recent idle ratio of the core.");
    for (core, idle) in view.idle.iter().enumerate() {
        family.sample(&Labels::new(&[("core", &core.to_string())]), idle);
    }
    text.gauge(
        "kelda_produce_in_flight_bytes",
        "Bytes of Produce requests that are not yet appended.",
        view.in_flight_bytes,
    );
    groups(text, scrape);
    share_groups(text, shared);
    let mut family = text.family(
        "kelda_request_duration_seconds",
        Kind::Histogram,
        "Time from request to response.",
    );
    for (key, api) in &view.apis {
        let name = match api_table::lookup(*key) {
            Some(row) => row.name,
            None if *key == FOLLOWER_FETCH => "FetchFollower",
            None => continue,
        };
        let mut below = 0;
        for (bound, count) in BOUNDS_US.iter().zip(api.total.counts) {
            below += count;
            let bound = (*bound as f64 / 1e6).to_string();
            let labels = Labels::new(&[("request", name), ("le", &bound)]);
            family.suffixed("_bucket", &labels, below);
        }
        let count = api.total.count();
        let labels = Labels::new(&[("request", name), ("le", "+Inf")]);
        family.suffixed("_bucket", &labels, count);
        let labels = Labels::new(&[("request", name)]);
        family.suffixed("_sum", &labels, api.total.sum_us as f64 / 1e6);
        family.suffixed("_count", &labels, count);
    }
}
