//! The metrics of mirrors. A broker without a link has none of them, and an unknown lag has no series.

use std::collections::BTreeMap;

use controller::mirror::{Cause, Difference, Severity};
use kelda_exposition::text::{Kind, Labels, Text};

use super::view::ask_cores;
use crate::core::shared::Shared;
use crate::mirror::report::{self, BrokerReport};
use crate::runtime::placement::CoreId;

/// The report of each link, with the time of all.
#[derive(Debug, Default)]
pub(super) struct MirrorReports(Vec<(String, BrokerReport)>, i64);

pub(super) async fn collect(shared: &Shared) -> MirrorReports {
    if shared.sources.is_empty() {
        return MirrorReports::default();
    }
    let reports = ask_cores(shared, [(CoreId(0), ())], |core, ()| async move {
        MirrorReports(report::of_all_links(&core).await, core.wall_clock().0)
    });
    reports.await.pop().unwrap_or_default()
}

pub(super) fn write(text: &mut Text, MirrorReports(links, now_ms): &MirrorReports) {
    if links.is_empty() {
        return;
    }
    let seconds = |ms: i64| ms.max(0) as f64 / 1e3;
    let mut of_links = |name, kind, help, value: &dyn Fn(&BrokerReport) -> Option<f64>| {
        let mut family = text.family(name, kind, help);
        for (link, value) in links.iter().filter_map(|(link, it)| Some((link, value(it)?))) {
            family.sample(&Labels::new(&[("mirror", link)]), value);
        }
    };
    let (gauge, counter) = (Kind::Gauge, Kind::Counter);
    of_links(
        "kelda_mirror_problems",
        gauge,
        "Problems that `kelda mirror status` lists for this broker.",
        &|it| {
            // Late records have a series of their own.
            let is_problem = |it: &&Difference| {
                it.cause.severity() >= Severity::Problem
                    && !matches!(it.cause, Cause::LateRecords { .. })
            };
            Some(
                (it.health.problems.len() + it.health.differences().filter(is_problem).count())
                    as f64,
            )
        },
    );
    of_links(
        "kelda_mirror_contact_age_seconds",
        gauge,
        "Time since the source last sent its metadata.",
        &|it| Some(seconds(now_ms - it.health.contact_ms?)),
    );
    of_links(
        "kelda_mirror_offsets_age_seconds",
        gauge,
        "Age of the group offsets that this broker has copied.",
        &|it| Some(seconds(now_ms - it.health.round_ms?)),
    );
    of_links(
        "kelda_mirror_late_records",
        gauge,
        "Records that the source has beyond the cut.",
        &|it| {
            Some(it.health.late_records.values().map(|it| *it as f64).fold(0.0, |sum, it| sum + it))
        },
    );
    of_links(
        "kelda_mirror_fetched_bytes_total",
        counter,
        "Bytes of records fetched from the source.",
        &|it| Some(it.health.copied_bytes as f64),
    );
    of_links(
        "kelda_mirror_skipped_offsets_total",
        counter,
        "Offsets that the source deleted before they were copied.",
        &|it| Some(it.health.skipped_offsets as f64),
    );
    of_links(
        "kelda_mirror_throttled_seconds_total",
        counter,
        "Time that connections waited for the link's rate or the source's quota.",
        &|it| Some(it.health.throttled_ms as f64 / 1e3),
    );

    let topics = || {
        let topics =
            links.iter().flat_map(|(link, it)| it.topics.iter().map(move |topic| (link, topic)));
        topics.map(|(link, (topic, partitions))| {
            (Labels::new(&[("mirror", link), ("topic", topic)]), partitions)
        })
    };
    let mut family = text.family(
        "kelda_mirror_lag_records",
        gauge,
        "Records that the other side lacks, in the partitions that this broker leads.",
    );
    for (labels, partitions) in topics() {
        let lag = partitions.iter().try_fold(0, |sum: u64, it| Some(sum.saturating_add(it.lag?)));
        lag.into_iter().for_each(|lag| family.sample(&labels, lag));
    }
    let mut family = text.family(
        "kelda_mirror_lag_seconds",
        gauge,
        "The copy has all that the source had this long ago.",
    );
    for (labels, partitions) in topics() {
        let lag = partitions.iter().try_fold(0, |most: u64, it| Some(most.max(it.lag_ms?)));
        lag.into_iter().for_each(|lag| family.sample(&labels, lag as f64 / 1e3));
    }
    let mut family = text.family(
        "kelda_mirror_partitions",
        gauge,
        "Mirrored partitions that this broker leads, by state.",
    );
    for (link, report) in links {
        let mut counts = BTreeMap::<_, usize>::new();
        report.topics.values().flatten().for_each(|it| *counts.entry(it.state).or_default() += 1);
        for (state, count) in counts {
            let state = state.to_string();
            family.sample(&Labels::new(&[("mirror", link), ("state", &state)]), count);
        }
    }
}
