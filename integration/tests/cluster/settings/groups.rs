//! Group membership and committed offsets.

use anyhow::{Context, Result};
use bytes::{BufMut, Bytes};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{text, topic_name};
use kafka_protocol::ResponseError::{
    GroupMaxSizeReached, InconsistentGroupProtocol, InvalidConfig, InvalidSessionTimeout,
    OffsetMetadataTooLarge, PolicyViolation, UnsupportedVersion,
};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, GroupId, JoinGroupRequest,
    ListGroupsRequest, OffsetCommitRequest, ShareGroupHeartbeatRequest,
};
use protocol_compat::codec::streams::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TopicInfo, Topology,
};

use super::rig::{GROUP, Rig, equal, record, rejected, takes_at_least, until};
use super::{Case, case};

const OFFSETS: &str = "__consumer_offsets";

pub(super) fn cases() -> Vec<Case> {
    let mut cases: Vec<_> =
        ["consumer", "share", "streams"].into_iter().flat_map(cases_of).collect();
    cases.extend([
        case("group.initial.rebalance.delay.ms=1500", |rig| {
            await_coordinator(rig)?;
            takes_at_least(1400, || equal(join_classic(rig, 60_000)?, 0))
        }),
        case("group:streams.initial.rebalance.delay.ms=1500", |rig| {
            await_coordinator(rig)?;
            takes_at_least(1400, || {
                until(|| join_streams(rig, "a").active_tasks.is_some_and(|it| !it.is_empty()))
            })
        })
        .given("group.streams.assignment.interval.ms=0"),
        case("group:streams.num.standby.replicas=1", |rig| {
            await_coordinator(rig)?;
            until(|| {
                ["a", "b"]
                    .iter()
                    .any(|id| join_streams(rig, id).standby_tasks.is_some_and(|it| !it.is_empty()))
            })
        })
        .given("group.streams.assignment.interval.ms=0"),
        case("group:streams.rack.aware.assignment.tags=zone", |rig| {
            await_coordinator(rig)?;
            until(|| {
                join_streams(rig, "a")
                    .status
                    .iter()
                    .flatten()
                    .any(|it| it.status_detail.contains("[zone]"))
            })
        }),
        case(
            "group.streams.max.standby.replicas=3 group.share.min.record.lock.duration.ms=2000
             group.share.max.record.lock.duration.ms=70000 group.share.min.delivery.count.limit=3
             group.share.max.delivery.count.limit=20 group.share.min.partition.max.record.locks=200
             group.share.max.partition.max.record.locks=5000",
            bounds_group_configs,
        ),
        case("group.min.session.timeout.ms=60000 group.max.session.timeout.ms=70000", |rig| {
            rejected(join_classic(rig, 59_999)?, InvalidSessionTimeout)?;
            rejected(join_classic(rig, 70_001)?, InvalidSessionTimeout)?;
            equal(join_classic(rig, 70_000)?, 0)
        }),
        case("group.max.size=1", admits_one_classic_member),
        case("kelda.group.members.max=1", admits_one_classic_member),
        case("group.coordinator.rebalance.protocols=classic", |rig| {
            rejected(join(rig, "consumer", "a")?.error, UnsupportedVersion)?;
            rejected(join(rig, "streams", "a")?.error, UnsupportedVersion)
        }),
        case("group.consumer.assignors=range group.consumer.migration.policy=disabled", |rig| {
            equal(join(rig, "consumer", "a")?.error, 0)?;
            let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group_id()]);
            equal(&*rig.call(0, &request).groups[0].assignor_name, "range")?;
            rejected(join_classic(rig, 60_000)?, InconsistentGroupProtocol)
        }),
        case(
            "kelda.group.groups.max=1 offset.metadata.max.bytes=3
             offsets.topic.compression.codec=1",
            |rig| {
                await_coordinator(rig)?;
                equal(commit(rig, "g", "abc"), 0)?;
                rejected(commit(rig, "g", "abcd"), OffsetMetadataTooLarge)?;
                rejected(commit(rig, "other", ""), PolicyViolation)?;
                equal(rig.client().read_all(OFFSETS, 0, 0).0[0].attributes & 7, 1)
            },
        ),
        case(
            "offsets.retention.minutes=10 offsets.retention.check.interval.ms=100",
            expires_offsets,
        ),
    ]);
    cases
}

/// The settings that consumer, share and streams groups have in common.
fn cases_of(kind: &str) -> [Case; 4] {
    let named = |text: &str| text.replace("KIND", kind);
    [
        case(&named("group:KIND.assignment.interval.ms=2500"), |rig| {
            await_coordinator(rig)?;
            takes_at_least(2400, || {
                let first = join(rig, tested_kind(rig), "a")?.epoch;
                until(|| join(rig, tested_kind(rig), "b").is_ok_and(|it| it.epoch > first))
            })
        }),
        case(&named("group:KIND.session.timeout.ms=200"), |rig| {
            equal(join(rig, tested_kind(rig), "a")?.error, 0)?;
            until(|| &*rig.call(4, &ListGroupsRequest::default()).groups[0].group_state == "Empty")
        })
        .given(&named("group.KIND.min.session.timeout.ms=1 group.KIND.min.heartbeat.interval.ms=1"))
        .given(&named("group.KIND.heartbeat.interval.ms=100")),
        case(&named("group:KIND.heartbeat.interval.ms=7000 group.KIND.max.size=1"), |rig| {
            equal(join(rig, tested_kind(rig), "a")?.interval_ms, 7000)?;
            rejected(join(rig, tested_kind(rig), "b")?.error, GroupMaxSizeReached)
        }),
        case(
            &named(
                "group.KIND.min.session.timeout.ms=30000 group.KIND.max.session.timeout.ms=90000
                 group.KIND.min.heartbeat.interval.ms=10 group.KIND.max.heartbeat.interval.ms=9000
                 group.KIND.min.assignment.interval.ms=10
                 group.KIND.max.assignment.interval.ms=9000",
            ),
            bounds_group_configs,
        ),
    ]
}

fn tested_kind(rig: &Rig) -> &str {
    rig.tested[0].name.trim_start_matches("group.").split('.').next().expect("a group type")
}

fn bounds_group_configs(rig: &mut Rig) -> Result<()> {
    for bound in &rig.tested {
        let (infix, step) = if bound.name.contains(".min.") { ("min.", -1) } else { ("max.", 1) };
        let config =
            bound.name["group.".len()..].replacen(infix, "", 1).replace("standby", "num.standby");
        let beyond = (bound.value.parse::<i32>()? + step).to_string();
        equal(rig.alter(GROUP, &config, &bound.value), 0).context(config.clone())?;
        rejected(rig.alter(GROUP, &config, &beyond), InvalidConfig).context(config)?;
    }
    Ok(())
}

pub(super) fn group_id() -> GroupId {
    GroupId(text("g"))
}

pub(super) fn await_coordinator(rig: &Rig) -> Result<()> {
    until(|| rig.router().committed("g").is_ok())
}

struct Joined {
    error: i16,
    epoch: i32,
    interval_ms: i32,
}

fn join(rig: &Rig, kind: &str, member: &str) -> Result<Joined> {
    await_coordinator(rig)?;
    let (error, epoch, interval_ms) = match kind {
        "consumer" => {
            let request = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group_id())
                .with_member_id(text(member))
                .with_rebalance_timeout_ms(60_000)
                .with_subscribed_topic_names(Some(vec![topic_name("t")]))
                .with_topic_partitions(Some(Vec::new()));
            let it = rig.call(1, &request);
            (it.error_code, it.member_epoch, it.heartbeat_interval_ms)
        }
        "share" => {
            let it = rig.call(1, &share_join(member));
            (it.error_code, it.member_epoch, it.heartbeat_interval_ms)
        }
        _ => {
            let it = join_streams(rig, member);
            (it.error_code, it.member_epoch, it.heartbeat_interval_ms)
        }
    };
    Ok(Joined { error, epoch, interval_ms })
}

pub(super) fn share_join(member: &str) -> ShareGroupHeartbeatRequest {
    ShareGroupHeartbeatRequest::default()
        .with_group_id(group_id())
        .with_member_id(text(member))
        .with_subscribed_topic_names(Some(vec![topic_name("t")]))
}

fn join_streams(rig: &Rig, member: &str) -> StreamsGroupHeartbeatResponse {
    let subtopology = Subtopology {
        subtopology_id: text("0"),
        source_topics: vec![text("t")],
        state_changelog_topics: vec![TopicInfo { name: text("changelog"), ..TopicInfo::default() }],
        ..Subtopology::default()
    };
    let request = StreamsGroupHeartbeatRequest {
        group_id: text("g"),
        member_id: text(member),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![subtopology] }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some(text(member)),
        client_tags: Some(Vec::new()),
        ..StreamsGroupHeartbeatRequest::default()
    };
    rig.call(1, &request)
}

fn join_classic(rig: &Rig, session_timeout_ms: i32) -> Result<i16> {
    await_coordinator(rig)?;
    let empty_subscription = Bytes::from_static(&[0; 10]);
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(text("range"))
        .with_metadata(empty_subscription);
    let request = JoinGroupRequest::default()
        .with_group_id(group_id())
        .with_session_timeout_ms(session_timeout_ms)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol]);
    Ok(rig.client().try_call(3, &request)?.error_code)
}

fn admits_one_classic_member(rig: &mut Rig) -> Result<()> {
    equal(join_classic(rig, 60_000)?, 0)?;
    rejected(join_classic(rig, 60_000)?, GroupMaxSizeReached)
}

fn commit(rig: &Rig, group: &str, metadata: &str) -> i16 {
    let partition =
        OffsetCommitRequestPartition::default().with_committed_metadata(Some(text(metadata)));
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![partition]);
    let request =
        OffsetCommitRequest::default().with_group_id(GroupId(text(group))).with_topics(vec![topic]);
    rig.call(8, &request).topics[0].partitions[0].error_code
}

/// Loads backdated commits, because the shortest retention is a minute.
fn expires_offsets(rig: &mut Rig) -> Result<()> {
    await_coordinator(rig)?;
    let commits = [("a", 11), ("b", 5)].map(|(group, minutes)| {
        let key = format!("\0\x01\0\x01{group}\0\x01t\0\0\0\0");
        // Version 0, offset 0, empty metadata, commit time.
        let mut value = vec![0; 12];
        value.put_i64(now_ms() - minutes * 60_000);
        Record { key: Some(key.into()), value: Some(value), ..record(0) }
    });
    let mut admin = rig.node().connect().named("__admin_client");
    equal(admin.produce(OFFSETS, 0, Batch::of(commits.into()).bytes()).error_code, 0)?;
    rig.cluster.node(1).stop();
    rig.cluster.node(1).start_again();
    until(|| matches!(rig.router().committed("a"), Ok(None)))?;
    equal(rig.router().committed("b")?, Some(0))
}
