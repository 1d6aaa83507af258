//! Connections, the cores that serve them, fetch sessions.

use std::collections::BTreeMap;
use std::sync::Arc;

use kelda_exposition::text::{Kind, Labels, Text};

use crate::core::shared::Shared;
use crate::metrics::view::{ListenerView, Scrape};
use crate::runtime::clock::monotonic;
use crate::runtime::lock;

pub(super) fn write(text: &mut Text, shared: &Shared, scrape: &Scrape) {
    let listeners: Vec<&str> = shared.listening.iter().map(|(name, _)| &**name).collect();
    queues(text, shared, scrape, &listeners);
    idle(text, scrape);
    connections(text, &scrape.view.listeners, &listeners);
    let view = &scrape.view;
    text.gauge(
        "kafka_server_fetchsessioncache_numincrementalfetchsessions",
        "Fetch sessions.",
        view.fetch_sessions,
    );
    text.gauge(
        "kafka_server_fetchsessioncache_numincrementalfetchpartitionscached",
        "Partitions in fetch sessions.",
        view.fetch_session_partitions,
    );
    text.counter(
        "kafka_server_fetchsessioncache_incrementalfetchsessionevictions_total",
        "Evicted fetch sessions.",
        view.fetch_sessions_evicted,
    );
}

fn queues(text: &mut Text, shared: &Shared, scrape: &Scrape, listeners: &[&str]) {
    text.gauge(
        "kafka_network_requestchannel_requestqueuesize",
        "Messages queued for the cores.",
        scrape.view.waiting_messages,
    );
    let mut family = text.family(
        "kafka_network_requestchannel_responsequeuesize",
        Kind::Gauge,
        "Connections whose responses wait for room in their sockets.",
    );
    let cores = lock(&shared.queues.cores).clone();
    family
        .sample(&Labels::default(), cores.values().map(|it| it.blocked_connections).sum::<usize>());
    for (core, queues) in cores {
        family
            .sample(&Labels::new(&[("processor", &core.to_string())]), queues.blocked_connections);
    }
    let mut family = text.family(
        "kafka_network_acceptor_acceptorblockedpercent",
        Kind::Gauge,
        "Recent share of the time in which the listener waited at a connection limit.",
    );
    for listener in listeners {
        let (waits, now) = (
            lock(&shared.queues.acceptor_waits).get(*listener).copied().unwrap_or_default(),
            monotonic(),
        );
        family.sample(&Labels::new(&[("listener", listener)]), waits.rate(now));
    }
}

fn idle(text: &mut Text, scrape: &Scrape) {
    let cores = scrape.view.idle.len().max(1) as f64;
    let idle = scrape.view.idle.iter().sum::<f64>() / cores;
    text.gauge(
        "kafka_network_socketserver_networkprocessoravgidle_percent",
        "Recent idle ratio of the cores, from 0 to 1.",
        idle,
    );
    text.gauge(
        "kafka_network_socketserver_networkprocessoravgidlepercent",
        "Recent idle ratio of the cores, from 0 to 1.",
        idle,
    );
    text.gauge(
        "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
        "Recent idle ratio of the cores, from 0 to 1.",
        idle,
    );
    text.counter(
        "kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_count_total",
        "Idle time in nanoseconds, averaged over the cores.",
        (scrape.view.idle_time.as_secs_f64() * 1e9 / cores).round(),
    );
}

fn connections(text: &mut Text, cores: &[BTreeMap<Arc<str>, ListenerView>], listeners: &[&str]) {
    let none = ListenerView::default();
    let mut rows: Vec<([String; 2], &ListenerView)> = Vec::new();
    for (core, connections) in cores.iter().enumerate() {
        for listener in listeners {
            let view = connections.get(*listener).unwrap_or(&none);
            rows.push(([(*listener).to_owned(), core.to_string()], view));
        }
    }
    let labelled: Vec<(Labels, &ListenerView)> = rows
        .iter()
        .map(|([listener, core], view)| {
            (Labels::new(&[("listener", listener), ("networkProcessor", core)]), *view)
        })
        .collect();
    let name = |suffix: &str| format!("kafka_server_socket_server_metrics_{suffix}");
    text.each(&name("connection_count"), "Open connections.", &labelled, |view| {
        view.open.values().sum::<usize>()
    });
    text.each(
        &name("connection_creation_rate"),
        "Connections accepted per second.",
        &labelled,
        |view| view.opened_rate,
    );
    text.each(
        &name("connection_close_rate"),
        "Connections closed per second.",
        &labelled,
        |view| view.closed_rate,
    );
    let software = name("connections_software");
    let mut family = text.family(&software, Kind::Gauge, "Open connections by client software.");
    for ([listener, core], view) in &rows {
        for (software, count) in &view.open {
            let (name, version) = software
                .as_deref()
                .map_or(("unknown", "unknown"), |program| (&program.name, &program.version));
            let labels = [
                ("clientSoftwareName", name),
                ("clientSoftwareVersion", version),
                ("listener", listener),
                ("networkProcessor", core),
            ];
            family.sample(&Labels::new(&labels), count);
        }
    }
}
