//! The controller and its quorum, of nodes of all roles.

use controller::{Leadership, MetadataImage};
use kelda_balance::Wait;
use kelda_exposition::text::{Kind, Labels, Text};

use super::times;
use crate::kraft::ActiveController;
use crate::runtime::stats::quorum::QuorumView;

/// A node's part of the quorum.
pub(crate) struct Member<'a> {
    /// Who leads it.
    pub controller: &'a ActiveController,
    /// Whether it can lead.
    pub is_controller: bool,
    /// What it knows.
    pub image: &'a MetadataImage,
    /// What its thread does.
    pub work: QuorumView,
}

/// What every node tells.
pub(crate) fn write(text: &mut Text, member: &Member<'_>) {
    cluster(text, member);
    quorum(text, member);
    let waits = Wait::ALL.iter().map(|it| (Labels::new(&[("reason", it.name())]), *it));
    let help = "Whether this node runs the balancer, and that holds moves back for this reason.";
    text.each("kelda_balancer_waiting", help, &Vec::from_iter(waits), |wait| {
        u8::from(member.controller.is_balancer_waiting(*wait))
    });
}

/// What brokers tell besides: how far they have applied the metadata.
pub(super) fn applied(text: &mut Text, member: &Member<'_>, applied: i64) {
    // Behind the newest image there are idle records at most.
    let is_newest = applied >= member.image.offset().0;
    text.gauge(
        "kafka_server_broker_metadata_metrics_last_applied_record_offset",
        "Offset of the metadata that every core has applied.",
        if is_newest { member.work.end.0 - 1 } else { applied },
    );
    text.gauge(
        "kafka_server_broker_metadata_metrics_metadata_load_error_count",
        "Always 0: a metadata error ends the process.",
        0,
    );
}

fn cluster(text: &mut Text, member: &Member<'_>) {
    let Member { image, work, .. } = member;
    let name = |suffix: &str| format!("kafka_controller_kafkacontroller_{suffix}");
    let offline = image.topics().leaderless_count();
    let not_preferred = image.topics().displaced_count();
    let fenced = image.brokers().filter(|broker| broker.fenced).count();
    text.gauge(
        &name("activecontrollercount"),
        "Whether this node is the active controller.",
        u8::from(member.controller.is_here()),
    );
    text.gauge(&name("offlinepartitionscount"), "Partitions without a leader.", offline);
    text.gauge(
        &name("preferredreplicaimbalancecount"),
        "Partitions not led by their preferred replica.",
        not_preferred,
    );
    text.gauge(&name("globaltopiccount"), "Topics in the cluster.", image.topics().len());
    text.gauge(
        &name("globalpartitioncount"),
        "Partitions in the cluster.",
        image.topics().partition_count(),
    );
    text.gauge(&name("activebrokercount"), "Unfenced brokers.", image.brokers().count() - fenced);
    text.gauge(&name("fencedbrokercount"), "Fenced brokers.", fenced);
    text.gauge(&name("metadataerrorcount"), "Always 0: a metadata error ends the process.", 0);
    text.gauge(
        &name("lastappliedrecordoffset"),
        "Offset of the last metadata record.",
        work.end.0 - 1,
    );
    text.gauge(
        &name("lastappliedrecordlagms"),
        "Age of the last metadata record in milliseconds.",
        work.age.as_millis(),
    );
    text.counter(
        "kafka_controller_controllerstats_uncleanleaderelections_total",
        "Unclean leader elections by this controller.",
        work.unclean_elections,
    );
}

fn quorum(text: &mut Text, member: &Member<'_>) {
    let work = &member.work;
    let Leadership { epoch, leader, .. } = *member.controller.leadership().borrow();
    let leader = leader.map_or(-1, |id| id.0);
    let state = match member.is_controller {
        _ if member.controller.is_here() => "leader",
        true => "follower",
        false => "observer",
    };
    let name = |suffix: &str| format!("kafka_server_raft_metrics_{suffix}");
    text.family(&name("current_state"), Kind::Gauge, "Role of this node in the metadata quorum.")
        .sample(&Labels::new(&[("state", state)]), 1);
    text.gauge(&name("current_leader"), "Node that leads the metadata quorum.", leader);
    text.gauge(&name("current_vote"), "Node elected in the current epoch.", leader);
    text.gauge(&name("current_epoch"), "Epoch of the metadata quorum.", epoch);
    text.gauge(&name("high_watermark"), "High watermark of the metadata log.", work.end);
    text.gauge(&name("log_end_offset"), "End offset of the committed metadata log.", work.end);
    text.gauge(
        &name("append_records_rate"),
        "Metadata records appended per second.",
        work.append_rate,
    );
    text.gauge(
        &name("fetch_records_rate"),
        "Metadata records fetched from the leader per second.",
        work.fetch_rate,
    );
    text.gauge(
        &name("commit_latency_avg"),
        "Average metadata commit latency in milliseconds.",
        work.commit_ms_mean,
    );
    text.gauge(
        &name("commit_latency_max"),
        "Maximum metadata commit latency in milliseconds.",
        work.commit_ms_max,
    );
    text.gauge(
        &name("election_latency_max"),
        "Longest recent quorum election in milliseconds; NaN if there was none.",
        work.election_ms_max,
    );
    let said = member.controller.said();
    for (suffix, what, count) in [
        ("incoming_byte", "Response bytes", said.incoming_bytes),
        ("outgoing_byte", "Request bytes", said.outgoing_bytes),
        ("request", "Requests", said.requests),
        ("response", "Responses", said.answers),
    ] {
        let name = format!("kafka_server_raft_channel_metrics_{suffix}_total");
        text.counter(&name, &format!("{what} exchanged with the metadata quorum."), count);
    }
    times(
        text,
        "kafka_controller_controllereventmanager_eventqueuetimems",
        "Time that controller events spent in the queue.",
        &[(Vec::new(), &work.waited, work.waited.count())],
    );
    times(
        text,
        "kafka_controller_controllereventmanager_eventqueueprocessingtimems",
        "Time that the controller spent processing events.",
        &[(Vec::new(), &work.decided, work.decided.count())],
    );
}
