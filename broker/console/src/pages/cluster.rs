//! The health of the cluster, and the page of one broker.

use std::time::Duration;

use kelda_client::admin::{BrokerStatus, ConfigOwner, Diagnosis, LogDir, Quorum, QuorumState};
use kelda_client::client::name_of;
use kelda_client::{CliError, escape};
use maud::{Markup, html};

use super::{Rendered, Visit, activity, causes, configs, page, topics};
use crate::format::{self, UNKNOWN, count};
use crate::html::{self, badge, stat, stat_and};
use crate::problem::Problem;
use crate::query::Query;

/// A broker or a quorum that takes longer counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn overview(visit: &mut Visit, query: &Query) -> Rendered {
    let status = visit.cluster.status(PROBE_TIMEOUT)?;
    let is_denied = status.quorum == QuorumState::Denied;
    let is_up = |it: &&BrokerStatus| !it.broker.is_fenced && it.error.is_none();
    let live: Vec<_> = status.brokers.iter().filter(is_up).map(|it| &it.broker).collect();
    status.brokers.iter().filter(|it| it.error.is_some()).for_each(|it| visit.skip(it.broker.id));
    let plots = (!is_denied).then(|| activity::of_brokers(visit, None));
    let internal =
        Vec::from_iter(status.partitions.keys().filter(|(topic, _)| topics::is_internal(topic)));
    // The Topics page counts without the internal ones.
    let own = |name, all: usize, internal: usize| {
        let remark =
            if internal == 0 { String::new() } else { format!("+ {} internal", count(internal)) };
        stat_and(name, &count(all - internal), &remark)
    };
    let mirrors = (!is_denied).then(|| super::mirrors::overview(visit));
    // Each broker would log a denial.
    let diagnosis = match is_denied {
        true => Diagnosis::join(status.problems(), []),
        false => visit.cluster.diagnose(&status, PROBE_TIMEOUT, None),
    };
    let (tone, health) = match diagnosis.problems.iter().map(|problem| problem.is_outage).max() {
        None if is_denied => ("", "Health unknown"),
        None => ("good", "Healthy"),
        Some(false) => ("warn", "Degraded"),
        Some(true) => ("bad", "Unavailable"),
    };
    let alarm = |name: &str, number: usize, tone: &str| {
        stat(name, &count(number), if number == 0 { "" } else { tone })
    };
    for gap in &status.gaps {
        visit.note(format!("The figures leave out {gap}"));
    }
    let has_reassignments = matches!(status.quorum, QuorumState::Active(_))
        && !status.gaps.iter().any(|gap| gap.starts_with("reassignments"));
    let brokers_tone = if live.len() < status.brokers.len() { "warn" } else { "" };
    let (brokers, pager) = html::paginate(query, "page", &status.brokers);
    let headings = ["Broker", "State", "Address", "Rack", ">Leaders", ">Replicas", ">Logs", "Disk"];
    let body = html! {
        // Each refresh would log a denial.
        div id="live" data-refresh[!is_denied] {
            div.title {
                h1 { "Cluster" } (badge(tone, health)) span.muted.mono { (status.cluster_id) }
            }
            (causes::banners(&status, &diagnosis))
            (visit.notices())
            dl.stats {
                (stat("Brokers up", &format!("{} of {}", live.len(), status.brokers.len()), brokers_tone))
                (own("Topics", status.topics().len(), internal.chunk_by(|a, b| a.0 == b.0).count()))
                (own("Partitions", status.partitions.len(), internal.len()))
                (alarm("Offline", status.offline.len(), "bad"))
                (alarm("Below min ISR", status.under_min_isr.len(), "bad"))
                (alarm("Under-replicated", status.under_replicated.len(), "warn"))
                (stat("Reassigning", &if has_reassignments { count(status.reassignments.len()) } else { UNKNOWN.to_owned() }, ""))
            }
            (visit.scope("topics"))
            @if let Some(plots) = plots { (plots) } @else {
                p.notice { "Plots, disks and the quorum need DESCRIBE on the cluster." }
            }
            @if let Some(mirrors) = mirrors { (mirrors) }
            h2 { "Brokers" }
            (html::table(&headings, &html! { @for it in brokers { (broker_row(it)) } }))
            (pager)
            @if let QuorumState::Active(quorum) = &status.quorum { (voters(quorum)) }
        }
    };
    page("Cluster", body)
}

fn broker_row(status: &BrokerStatus) -> Markup {
    let BrokerStatus { broker, log_dirs, .. } = status;
    let log_bytes = log_dirs.iter().map(|it| it.log_bytes() as f64).reduce(|a, b| a + b);
    let fullest =
        log_dirs.iter().max_by(|a, b| used(a).unwrap_or(0.0).total_cmp(&used(b).unwrap_or(0.0)));
    html! {
        tr {
            td { a href={ "/console/brokers/" (broker.id) } { "Broker " (broker.id) } }
            td {
                @if broker.is_fenced { (badge("bad", "Fenced")) }
                @else if status.error.is_some() { (badge("warn", "Unreachable")) }
                @else if status.is_in_maintenance { (badge("warn", "Maintenance")) }
                @else if status.is_cordoned { (badge("warn", "Cordoned")) }
                @else { (badge("good", "Up")) }
            }
            td { (escape::line(&broker.address)) }
            td { (escape::line(broker.rack.as_deref().unwrap_or(UNKNOWN))) }
            td.number { (count(status.leaders)) }
            td.number { (count(status.replicas)) }
            td.number {
                @if log_dirs.iter().any(|it| it.error_code != 0) { "≥ " }
                (log_bytes.map_or_else(|| UNKNOWN.to_owned(), format::bytes))
            }
            (disk(fullest))
        }
    }
}

/// The used share of a directory's file system.
fn used(directory: &LogDir) -> Option<f64> {
    let total = directory.total_bytes.filter(|total| *total > 0)?;
    Some(1.0 - directory.usable_bytes? as f64 / total as f64)
}

fn disk(directory: Option<&LogDir>) -> Markup {
    html! {
        td.nowrap {
            @if let Some((it, used)) = directory.zip(directory.and_then(used)) {
                progress.bad[it.is_full()] aria-label="Used space" value=(format!("{used:.2}")) {}
                (format::bytes(it.usable_bytes.unwrap_or(0) as f64)) " free"
            } @else { (UNKNOWN) }
        }
    }
}

fn voters(quorum: &Quorum) -> Markup {
    let rows = html! {
        @for voter in &quorum.voters {
            tr {
                td { "Controller " (voter.id) }
                td {
                    @if voter.id == quorum.leader { (badge("good", "Leader")) }
                    @else if quorum.is_fetching(voter) { (badge("", "Follower")) }
                    @else { (badge("bad", "Not fetching")) }
                }
                td.number { (count(voter.lag.unwrap_or(-1))) }
                td.number {
                    @if let Some(ms) = voter.last_fetch_ms_ago { (format::millis(ms as f64)) " ago" }
                    @else { (UNKNOWN) }
                }
            }
        }
    };
    html! {
        h2 {
            "Metadata quorum "
            small.muted { "epoch " (quorum.epoch) " · high watermark " (count(quorum.high_watermark)) }
        }
        (html::table(&["Voter", "State", ">Lag in records", ">Last fetch"], &rows))
    }
}

pub(super) fn broker(visit: &mut Visit, query: &Query, id: &str) -> Rendered {
    let broker = visit.brokers.iter().find(|it| id.parse() == Ok(it.id)).cloned();
    let broker =
        broker.ok_or_else(|| Problem::not_found(format!("Broker {id} is not registered.")))?;
    if broker.is_fenced {
        let body = html! {
            div.title { h1 { a href="/console" { "Cluster" } " / Broker " (broker.id) } (badge("bad", "Fenced")) }
            p.notice.bad { "Broker " (broker.id) " is fenced: it has stopped, or lost contact with the controller." }
            (activity::of_brokers(visit, Some(broker.id)))
            (visit.notices())
        };
        return page(format!("Broker {id}"), body);
    }
    let directories = match visit.cluster.log_dirs(&broker) {
        Err(refusal) if refusal.is_unsupported() => None,
        directories => Some(directories.map_err(CliError::from)?),
    };
    let plots = activity::of_brokers(visit, Some(broker.id));
    let configs = configs::table(visit, query, ConfigOwner::Broker(broker.id));
    let rows = html! {
        @for directory in directories.iter().flatten() {
            tr {
                td.wrap.mono { (escape::line(&directory.path)) }
                td {
                    @if directory.error_code == 0 { (badge("good", "Online")) }
                    @else { (badge("bad", &name_of(directory.error_code))) }
                }
                @for text in [count(directory.replicas.len()), format::bytes(directory.log_bytes() as f64)] {
                    td.number { @if directory.error_code == 0 { (text) } @else { (UNKNOWN) } }
                }
                (disk(Some(directory)))
            }
        }
    };
    let body = html! {
        div.title {
            h1 { a href="/console" { "Cluster" } " / Broker " (broker.id) }
            span.muted { (escape::line(&broker.address)) }
        }
        div id="live" data-refresh {
            (visit.notices())
            (plots)
            h2 { "Log directories" }
            @if directories.is_some() {
                (html::table(&["Path", "State", ">Replicas", ">Logs", "Disk"], &rows))
            } @else {
                p.notice { "The broker does not offer DescribeLogDirs." }
            }
        }
        h2 { "Configs" }
        (configs.unwrap_or_else(|problem| html::problem(&problem)))
    };
    page(format!("Broker {id}"), body)
}
