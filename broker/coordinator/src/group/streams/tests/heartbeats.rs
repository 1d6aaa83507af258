//! Rules of single heartbeats and descriptions.

use protocol_compat::codec::streams::{
    CopartitionGroup, DescribedGroup, Endpoint, StreamsGroupHeartbeatResponse, TaskOffset,
};

use super::*;
use crate::group::records::streams::StreamsRecord;

type Request = StreamsGroupHeartbeatRequest;

/// A stable group whose only member, the static member `a`, owns all four tasks.
fn stable(join: impl FnOnce(&mut Request)) -> (Story, Worker) {
    let mut story = story(2);
    let mut a = Worker { instance: Some("i".into()), ..Worker::new("a", "p") };
    let response = send(&mut story, &a, join);
    assert_eq!(response.error_code, 0, "{response:?}");
    a.epoch = response.member_epoch;
    story.sleep_ms(3_100);
    story.workers(&mut [&mut a]);
    assert_eq!(a.tasks.active.len(), 4);
    (story, a)
}

fn send(
    story: &mut Story,
    member: &Worker,
    change: impl FnOnce(&mut Request),
) -> StreamsGroupHeartbeatResponse {
    let mut request = member.request();
    change(&mut request);
    story.streams_beat(request).response
}

/// Lets a static member leave temporarily, and returns its successor.
fn restart(story: &mut Story, member: &Worker) -> Worker {
    assert_eq!(send(story, member, |it| it.member_epoch = LEAVE_STATIC).error_code, 0);
    Worker { instance: member.instance.clone(), ..Worker::new("next", &member.process) }
}

fn describe(story: &Story) -> DescribedGroup {
    story.shard().describe_streams_group(&"g".into())
}

fn with_epoch(epoch: i32) -> Topology {
    Topology { epoch, ..topology() }
}

fn other_topology() -> Topology {
    let mut topology = topology();
    topology.subtopologies[1].state_changelog_topics.clear();
    topology
}

/// KAFKA-21370.
#[test]
fn a_topology_is_checked_against_its_epoch() {
    let (mut story, _) = stable(|_| ());
    for (topology, code) in [
        (with_epoch(-1), ErrorCode::StreamsInvalidTopology),
        (other_topology(), ErrorCode::StreamsInvalidTopologyEpoch),
        (with_epoch(2), ErrorCode::InvalidRequest),
        (Topology { epoch: 0, ..other_topology() }, ErrorCode::None),
    ] {
        let response = send(&mut story, &Worker::new("b", "q"), |it| it.topology = Some(topology));
        assert_eq!(response.error_code, code as i16, "{response:?}");
    }
}

/// KAFKA-21302.
#[test]
fn the_order_of_copartition_groups_and_their_topics_is_ignored() {
    let mut story = story(2);
    let mut join = |id, groups: &[&[i16]]| {
        let mut topology = topology();
        let part = &mut topology.subtopologies[0];
        part.source_topics = ["in", "x", "y", "z"].map(text).to_vec();
        part.copartition_groups = Vec::from_iter(groups.iter().map(|indexes| CopartitionGroup {
            source_topics: indexes.to_vec(),
            ..CopartitionGroup::default()
        }));
        send(&mut story, &Worker::new(id, id), |it| it.topology = Some(topology)).error_code
    };
    assert_eq!(join("a", &[&[1, 0], &[2, 3]]), 0);
    assert_eq!(join("b", &[&[3, 2], &[0, 1]]), 0);
    assert_eq!(join("c", &[&[0, 2], &[1, 3]]), ErrorCode::StreamsInvalidTopologyEpoch as i16);
}

#[test]
fn only_the_fixed_repartition_topics_of_a_copartition_group_must_agree() {
    let mut story = story(2);
    let mut topology = topology();
    let part = &mut topology.subtopologies[1];
    for (name, partitions) in [("x", 3), ("y", 4), ("unrelated", 5)] {
        let topic = TopicInfo { name: text(name), partitions, ..TopicInfo::default() };
        part.repartition_source_topics.push(topic);
    }
    part.copartition_groups = vec![CopartitionGroup {
        repartition_source_topics: vec![0, 1, 2],
        ..CopartitionGroup::default()
    }];
    let response = send(&mut story, &Worker::new("a", "p"), |it| it.topology = Some(topology));
    let mut status = response.status.iter().flatten();
    assert!(status.any(|it| it.status_detail.ends_with("[{x=3, y=4}]")), "{response:?}");
}

/// KAFKA-21515.
#[test]
fn a_rejected_join_does_not_replace_a_static_member() {
    let rejections: [fn(&mut Request); 2] = [
        |it| it.topology = Some(other_topology()),
        |it| it.task_offsets = Some(vec![TaskOffset::default(); 2]),
    ];
    let (mut story, a) = stable(|_| ());
    let mut next = restart(&mut story, &a);
    let records = story.log.len();
    for change in rejections {
        let rejected = Worker { id: "rejected".into(), ..next.clone() };
        assert_ne!(send(&mut story, &rejected, change).error_code, 0);
        assert_eq!(story.log.len(), records);
    }
    assert_eq!(next.beat(&mut story), ErrorCode::None);
    assert_eq!((next.epoch, next.tasks), (a.epoch, a.tasks));
}

/// KAFKA-21212.
#[test]
fn only_a_join_without_a_rack_removes_the_rack() {
    let (mut story, a) = stable(|it| it.rack_id = Some(text("r")));
    let before = describe(&story);
    assert_eq!(before.members[0].rack_id.as_deref(), Some("r"));
    assert_eq!(restart(&mut story, &a).beat(&mut story), ErrorCode::None);
    let after = describe(&story);
    assert_eq!((&after.members[0].rack_id, after.group_epoch), (&None, before.group_epoch + 1));
}

/// KAFKA-21255.
#[test]
fn a_member_that_reports_its_tasks_gets_its_assignment() {
    let (mut story, mut a) = stable(|_| ());
    a.said = None;
    let assigned = Some(task_ids(&a.tasks.active));
    assert_eq!(send(&mut story, &a, |_| ()).active_tasks, assigned);
    // The second join leaves a target assignment pending.
    for id in ["b", "c"] {
        Worker::new(id, id).beat(&mut story);
    }
    assert_eq!(describe(&story).group_state.as_str(), "Assigning");
    let lost = send(&mut story, &a, |_| ()).active_tasks;
    assert!(lost.is_some() && lost != assigned);
    assert_eq!(send(&mut story, &a, |_| ()).active_tasks, lost);
}

/// KAFKA-21182.
#[test]
fn a_described_assignment_includes_tasks_pending_revocation() {
    let (mut story, mut a) = stable(|_| ());
    Worker::new("b", "q").beat(&mut story);
    for described in [4, 2] {
        a.beat(&mut story);
        assert_eq!(a.tasks.active.len(), 2);
        assert_eq!(set(&describe(&story).members[0].assignment.active_tasks).len(), described);
    }
}

/// KAFKA-21486.
#[test]
fn endpoints_are_sent_again_when_the_topology_becomes_ready() {
    let endpoint = Endpoint { host: text("h"), port: 1 };
    let (mut story, _) = stable(|it| it.user_endpoint = Some(endpoint));
    // The owner of the tasks sends no heartbeat, so its assignment does not change.
    let (mut b, mut known) = (Worker::new("b", "q"), -1);
    let mut endpoints = |story: &mut Story| {
        let response = send(story, &b, |it| it.endpoint_information_epoch = known);
        (b.epoch, known) = (response.member_epoch, response.endpoint_information_epoch);
        response.partitions_by_user_endpoint
    };
    let ready = endpoints(&mut story);
    assert_eq!(ready.as_ref().map(|all| all[0].active_partitions.len()), Some(2));
    story.cluster(|cluster| cluster.remove("in"));
    assert_eq!(endpoints(&mut story), Some(Vec::new()));
    story.cluster(|cluster| cluster.topic("in", 2));
    assert_eq!(endpoints(&mut story), ready);
    assert_eq!(endpoints(&mut story), None);
}

#[test]
fn the_group_epoch_is_the_last_tombstone_of_a_deletion() {
    let (story, _) = stable(|_| ());
    let mut fx = crate::group::Fx::default();
    streams(&story.shard().groups, "g").expect("a group").put_tombstones(&mut fx);
    assert_eq!(fx.records.last(), Some(&StreamsRecord::Epoch(None).write("g")));
}

#[test]
fn a_static_member_joins_again_with_its_own_id() {
    let (mut story, a) = stable(|_| ());
    for has_left in [false, true] {
        if has_left {
            restart(&mut story, &a);
        }
        let mut again = Worker { instance: a.instance.clone(), ..Worker::new("a", "p") };
        assert_eq!(again.beat(&mut story), ErrorCode::None);
        assert_eq!((again.epoch, &again.tasks), (a.epoch, &a.tasks));
    }
    let mut renamed = Worker { instance: Some("other".into()), ..Worker::new("a", "p") };
    assert_eq!(renamed.beat(&mut story), ErrorCode::InvalidRequest);
}
