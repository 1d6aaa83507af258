//! Stories of consumer groups.

mod conversions;
mod epochs;
mod failovers;

use kafka_protocol::messages as m;
use kafka_protocol::messages::{GroupId, TopicName};
use m::consumer_group_describe_response::DescribedGroup;
use protocol_compat::ErrorCode;

use super::testkit::Consumer;
use crate::group::api::{CommitPartition, CommitTopic, ListGroups, OffsetCommit};
use crate::group::classic::text;
use crate::group::testkit::Story;
use crate::group::{GroupRequestBody, GroupResponse};

fn story(partitions: i32) -> Story {
    let mut story = Story::new();
    story.cluster(|cluster| cluster.topic("t", partitions));
    story
}

impl Story {
    fn described(&mut self) -> DescribedGroup {
        let body = GroupRequestBody::ConsumerGroupDescribe(vec!["g".into()]);
        let token = self.ask(1, body);
        match self.answer(token) {
            GroupResponse::ConsumerGroupDescribe(mut list) => list.remove(0),
            other => panic!("{other:?}"),
        }
    }

    fn listed(&mut self) -> Option<(&'static str, &'static str)> {
        let token = self.ask(5, GroupRequestBody::ListGroups(ListGroups::default()));
        match self.answer(token) {
            GroupResponse::ListGroups(Ok(list)) => {
                list.first().map(|group| (group.group_type, group.state))
            }
            other => panic!("{other:?}"),
        }
    }

    fn commit_at(&mut self, version: i16, member: &Consumer, epoch: i32) -> ErrorCode {
        let topic_id = Some(self.topic_id("t"));
        let partition = CommitPartition {
            partition: member
                .owned
                .first()
                .map_or(protocol_compat::ids::PartitionIndex(0), |o| o.1),
            offset: protocol_compat::ids::Offset(7),
            leader_epoch: None,
            metadata: "".into(),
        };
        let topic = CommitTopic { name: "t".into(), topic_id, partitions: vec![partition] };
        let request = OffsetCommit {
            group_id: "g".into(),
            generation_id: epoch,
            member_id: member.id.as_str().into(),
            topics: vec![topic],
            ..OffsetCommit::default()
        };
        let token = self.ask(version, GroupRequestBody::OffsetCommit(request));
        match self.answer(token) {
            GroupResponse::OffsetCommit(topics) => topics[0].partitions[0].1,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn the_first_member_gets_everything_at_once() {
    let mut story = story(3);
    let mut a = Consumer::new("a", &["t"]);
    assert_eq!(a.beat(&mut story), ErrorCode::None);
    assert_eq!((a.epoch, a.count()), (2, 3));
    assert_eq!(story.listed(), Some(("consumer", "Stable")));
    // Nothing has changed: nothing is said again, nothing is recorded.
    let records = story.log.len();
    a.beat(&mut story);
    let answer = story.beat(a.request());
    assert_eq!((answer.member_epoch, answer.assignment), (2, None));
    assert_eq!(answer.heartbeat_interval_ms, 5_000);
    assert_eq!(story.log.len(), records);
}

#[test]
fn a_partition_moves_only_once_its_owner_has_given_it_up() {
    let mut story = story(4);
    let (mut a, mut b) = (Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.beat(&mut story);
    story.sleep_ms(1_100);
    assert_eq!(b.beat(&mut story), ErrorCode::None);
    assert_eq!((b.epoch, b.count()), (3, 0), "all are still owned");
    assert_eq!(story.listed(), Some(("consumer", "Reconciling")));
    // The first hears what it is to keep; it has not confirmed yet.
    a.beat(&mut story);
    assert_eq!((a.epoch, a.count()), (2, 2), "in its old epoch until it has");
    b.beat(&mut story);
    assert_eq!(b.count(), 0);
    a.beat(&mut story);
    assert_eq!(a.epoch, 3);
    b.beat(&mut story);
    assert_eq!(b.count(), 2);
    assert!(a.owned.is_disjoint(&b.owned));
    story.settle(&mut [&mut a, &mut b]);
    assert_eq!(story.listed(), Some(("consumer", "Stable")));
}

#[test]
fn members_that_leave_or_fall_silent_are_inherited() {
    let mut story = story(6);
    let mut members = ["a", "b", "c"].map(|id| Consumer::new(id, &["t"]));
    let [a, b, c] = &mut members;
    story.settle(&mut [a, b, c]);
    assert_eq!([a.count(), b.count(), c.count()], [2, 2, 2]);
    assert_eq!(c.leave(&mut story, -1), ErrorCode::None);
    story.settle(&mut [a, b]);
    assert_eq!([a.count(), b.count()], [3, 3]);
    // One is silent for longer than a session.
    for _ in 0..10 {
        story.sleep_ms(5_000);
        a.beat(&mut story);
    }
    story.settle(&mut [a]);
    assert_eq!(a.count(), 6);
    assert_eq!(b.beat(&mut story), ErrorCode::UnknownMemberId);
    a.leave(&mut story, -1);
    assert_eq!(story.listed(), Some(("consumer", "Empty")));
}

#[test]
fn a_member_that_does_not_give_up_in_time_is_fenced() {
    let mut story = story(2);
    let (mut a, mut b) = (Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.beat(&mut story);
    story.sleep_ms(1_100);
    b.beat(&mut story);
    // It lives, and never confirms.
    for _ in 0..14 {
        story.sleep_ms(5_000);
        story.beat(a.request().with_topic_partitions(None));
        b.beat(&mut story);
    }
    assert_eq!(a.beat(&mut story), ErrorCode::UnknownMemberId);
    story.settle(&mut [&mut b]);
    assert_eq!(b.count(), 2);
}

#[test]
fn epochs_fence_and_a_lost_answer_does_not() {
    let mut story = story(2);
    let mut a = Consumer::new("a", &["t"]);
    a.beat(&mut story);
    let code = |story: &mut Story, epoch: i32, owned: bool| {
        let mut request = a.request().with_member_epoch(epoch);
        if !owned {
            request.topic_partitions = None;
        }
        ErrorCode::from_code(story.beat(request).error_code).expect("known")
    };
    assert_eq!(code(&mut story, 3, true), ErrorCode::FencedMemberEpoch);
    assert_eq!(code(&mut story, 1, true), ErrorCode::FencedMemberEpoch);
    // Another subscription brings another epoch; its answer is lost.
    story.cluster(|cluster| cluster.topic("u", 1));
    let names = ["t", "u"].map(|name| TopicName(text(name))).to_vec();
    story.sleep_ms(1_100);
    let lost = story.beat(a.request().with_subscribed_topic_names(Some(names)));
    assert_eq!((lost.error_code, lost.member_epoch), (0, 3));
    assert_eq!(code(&mut story, 2, false), ErrorCode::FencedMemberEpoch, "it may own anything");
    assert_eq!(code(&mut story, 2, true), ErrorCode::None);
}

#[test]
fn heartbeats_are_checked_before_anything_changes() {
    let mut story = story(1);
    let full = Consumer::new("a", &["t"]).request();
    type Change = dyn Fn(&mut m::ConsumerGroupHeartbeatRequest);
    let cases: [(&Change, ErrorCode, &str); 11] = [
        (
            &|r| r.group_id = GroupId(text(" ")),
            ErrorCode::InvalidRequest,
            "GroupId can't be empty.",
        ),
        (&|r| r.member_id = text(""), ErrorCode::InvalidRequest, "MemberId can't be empty."),
        (
            &|r| r.instance_id = Some(text("")),
            ErrorCode::InvalidRequest,
            "InstanceId can't be empty.",
        ),
        (&|r| r.rack_id = Some(text("")), ErrorCode::InvalidRequest, "RackId can't be empty."),
        (
            &|r| r.rebalance_timeout_ms = -1,
            ErrorCode::InvalidRequest,
            "RebalanceTimeoutMs must be provided in first request.",
        ),
        (
            &|r| r.topic_partitions = None,
            ErrorCode::InvalidRequest,
            "TopicPartitions must be empty when (re-)joining.",
        ),
        (
            &|r| r.subscribed_topic_names = None,
            ErrorCode::InvalidRequest,
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
        ),
        (&|r| r.member_epoch = -3, ErrorCode::InvalidRequest, "MemberEpoch is invalid."),
        (&|r| r.member_epoch = -2, ErrorCode::InvalidRequest, "InstanceId can't be null."),
        (
            &|r| r.server_assignor = Some(text("best")),
            ErrorCode::UnsupportedAssignor,
            "ServerAssignor best is not supported. Supported assignors: uniform, range.",
        ),
        (&|r| r.member_epoch = 4, ErrorCode::GroupIdNotFound, "Consumer group g not found."),
    ];
    for (change, code, message) in cases {
        let mut request = full.clone();
        change(&mut request);
        let answer = story.beat(request);
        assert_eq!(answer.error_code, code as i16, "{message}");
        assert_eq!(answer.error_message.as_deref(), Some(message));
    }
    assert_eq!(story.listed(), None);
}

#[test]
fn static_members_come_back_to_what_they_had() {
    let mut story = story(4);
    let mut a = Consumer { instance: Some("i".into()), ..Consumer::new("a", &["t"]) };
    let mut b = Consumer::new("b", &["t"]);
    story.settle(&mut [&mut a, &mut b]);
    let (had, epoch) = (a.owned.clone(), a.epoch);
    let mut double = Consumer { id: "double".into(), epoch: 0, ..a.clone() };
    double.owned.clear();
    assert_eq!(double.beat(&mut story), ErrorCode::UnreleasedInstanceId);
    assert_eq!(a.leave(&mut story, -2), ErrorCode::None);
    story.settle(&mut [&mut b]);
    assert_eq!((b.count(), b.epoch), (2, epoch), "its place is kept");
    assert_eq!(double.beat(&mut story), ErrorCode::None);
    assert_eq!((&double.owned, double.epoch), (&had, epoch), "no rebalance");
    a.epoch = epoch;
    assert_eq!(a.beat(&mut story), ErrorCode::FencedInstanceId);
    // Away for longer than a session: others take over.
    double.leave(&mut story, -2);
    for _ in 0..10 {
        story.sleep_ms(5_000);
        b.beat(&mut story);
    }
    story.settle(&mut [&mut b]);
    assert_eq!(b.count(), 4);
}

#[test]
fn topics_that_grow_go_or_are_made_anew_are_shared_anew() {
    let mut story = story(1);
    let mut a = Consumer::new("a", &["t", "later"]);
    story.settle(&mut [&mut a]);
    assert_eq!(a.count(), 1);
    story.cluster(|cluster| cluster.topic("t", 3));
    story.settle(&mut [&mut a]);
    assert_eq!(a.count(), 3);
    story.cluster(|cluster| cluster.topic("later", 2));
    story.settle(&mut [&mut a]);
    assert_eq!(a.count(), 5);
    let old = story.topic_id("t");
    story.cluster(|cluster| {
        cluster.remove("t");
        cluster.topic("t", 2);
    });
    story.settle(&mut [&mut a]);
    assert_eq!(a.count(), 4);
    assert!(a.owned.iter().all(|(topic, _)| *topic != old), "another topic of the same name");
    let epoch = a.epoch;
    story.cluster(|cluster| cluster.topic("unread", 2));
    story.settle(&mut [&mut a]);
    assert_eq!(a.epoch, epoch);
}

#[test]
fn a_regular_expression_finds_topics_also_later_ones() {
    let mut story = story(1);
    let mut a = Consumer { regex: Some("t.*".into()), ..Consumer::new("a", &[]) };
    assert_eq!(a.beat(&mut story), ErrorCode::None);
    assert_eq!((a.epoch, a.count()), (1, 0));
    assert_eq!((a.beat(&mut story), a.epoch, a.count()), (ErrorCode::None, 2, 1));
    story.cluster(|cluster| {
        cluster.topic("t2", 2);
        cluster.topic("other", 2);
    });
    for _ in 0..4 {
        story.sleep_ms(5_000);
        a.beat(&mut story);
    }
    story.settle(&mut [&mut a]);
    assert_eq!(a.count(), 3);
    let mut b = Consumer { regex: Some("(".into()), ..Consumer::new("b", &[]) };
    assert_eq!(b.beat(&mut story), ErrorCode::InvalidRegularExpression);
    assert_eq!(story.described().members.len(), 1, "it is not in the group");
    a.leave(&mut story, -1);
    let token = story.ask(2, GroupRequestBody::DeleteGroups(vec!["g".into()]));
    story.answer(token);
    assert_eq!(story.listed(), None, "nothing is left behind");
}

#[test]
fn commits_count_in_the_members_epoch_or_in_one_since_which_it_has_the_partition() {
    let mut story = story(4);
    let (mut a, mut b) = (Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.beat(&mut story);
    assert_eq!(story.commit_at(9, &a, 2), ErrorCode::None);
    assert_eq!(story.commit_at(8, &a, 2), ErrorCode::UnsupportedVersion);
    assert_eq!(story.commit_at(9, &a, 3), ErrorCode::StaleMemberEpoch);
    assert_eq!(story.commit_at(9, &a, 1), ErrorCode::StaleMemberEpoch);
    story.settle(&mut [&mut a, &mut b]);
    assert_eq!(a.epoch, 3);
    assert_eq!(story.commit_at(9, &a, 2), ErrorCode::None, "it has had it since epoch 2");
    assert_eq!(story.commit_at(9, &b, 2), ErrorCode::StaleMemberEpoch);
    let nobody = Consumer::new("nobody", &[]);
    assert_eq!(story.commit_at(9, &nobody, 3), ErrorCode::UnknownMemberId);
    assert_eq!(story.commit_at(9, &Consumer::default(), -1), ErrorCode::UnknownMemberId);
    a.leave(&mut story, -1);
    b.leave(&mut story, -1);
    assert_eq!(story.commit_at(9, &Consumer::default(), -1), ErrorCode::None, "nobody is there");
}

#[test]
fn a_described_group_has_epochs_targets_and_what_is_to_be_given_up() {
    let mut story = story(2);
    let (mut a, mut b) = (Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.assignor = Some("range");
    a.beat(&mut story);
    story.sleep_ms(1_100);
    b.beat(&mut story);
    a.beat(&mut story);
    let group = story.described();
    assert_eq!((group.group_epoch, group.assignment_epoch), (3, 3));
    assert_eq!((&*group.group_state, &*group.assignor_name), ("Reconciling", "range"));
    let a = &group.members[0];
    let size = |assignment: &m::consumer_group_describe_response::Assignment| {
        assignment.topic_partitions.iter().map(|topic| topic.partitions.len()).sum::<usize>()
    };
    assert_eq!((a.member_epoch, a.member_type), (2, 1));
    assert_eq!((size(&a.assignment), size(&a.target_assignment)), (2, 1));
    assert_eq!(&**a.assignment.topic_partitions[0].topic_name, "t");
}

#[test]
fn a_coordinator_that_takes_over_knows_all_of_it() {
    let mut story = story(4);
    let (mut a, mut b) = (Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    story.settle(&mut [&mut a, &mut b]);
    let (epoch, had) = (a.epoch, a.owned.clone());
    let mut story = story.reload();
    story.settle(&mut [&mut a, &mut b]);
    assert_eq!((a.epoch, &a.owned), (epoch, &had), "no rebalance");
}

mod migration {
    use bytes::Bytes;
    use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
    use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;

    use super::*;
    use crate::group::subscription::{read_assignment, write_assignment};
    use crate::record_codec::encode_version;
    use crate::shard::Token;

    /// A subscription of version 1 with what is owned.
    fn subscription(owned: &[i32]) -> Bytes {
        let (topics, user_data) = (vec![text("t")], None::<Bytes>);
        encode_version(1, false, &(topics, user_data, vec![(text("t"), owned.to_vec())]))
    }

    fn join(story: &mut Story, member: &str, owned: &[i32]) -> Token {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(subscription(owned));
        let request = m::JoinGroupRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_session_timeout_ms(10_000)
            .with_rebalance_timeout_ms(30_000)
            .with_member_id(text(member))
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        story.ask(9, GroupRequestBody::JoinGroup(request))
    }

    fn joined(story: &mut Story, token: Token) -> m::JoinGroupResponse {
        match story.answer(token) {
            GroupResponse::JoinGroup(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    fn sync(
        story: &mut Story,
        generation: i32,
        member: &str,
        mine: Option<Bytes>,
    ) -> (i16, Vec<i32>) {
        let assignments = mine.into_iter().map(|mine| {
            SyncGroupRequestAssignment::default().with_member_id(text(member)).with_assignment(mine)
        });
        let request = m::SyncGroupRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_generation_id(generation)
            .with_member_id(text(member))
            .with_assignments(assignments.collect());
        let token = story.ask(5, GroupRequestBody::SyncGroup(request));
        match story.answer(token) {
            GroupResponse::SyncGroup(answer) => {
                let (named, _) = read_assignment(&answer.assignment).expect("an assignment");
                let partitions = named.values().flatten().map(|partition| partition.0).collect();
                (answer.error_code, partitions)
            }
            other => panic!("{other:?}"),
        }
    }

    fn heartbeat(story: &mut Story, generation: i32, member: &str) -> ErrorCode {
        let request = m::HeartbeatRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_generation_id(generation)
            .with_member_id(text(member));
        let token = story.ask(4, GroupRequestBody::Heartbeat(request));
        match story.answer(token) {
            GroupResponse::Heartbeat(answer) => {
                ErrorCode::from_code(answer.error_code).expect("known")
            }
            other => panic!("{other:?}"),
        }
    }

    /// A classic group of one that has all four partitions.
    fn classic(story: &mut Story) -> String {
        let asked = join(story, "", &[]);
        let id = joined(story, asked).member_id.to_string();
        let token = join(story, &id, &[]);
        story.sleep_ms(3_100);
        assert_eq!(joined(story, token).generation_id, 1);
        let all = [("t".into(), (0..4).map(protocol_compat::ids::PartitionIndex).collect())];
        let mine = write_assignment(1, &all.into());
        assert_eq!(sync(story, 1, &id, Some(mine)), (0, vec![0, 1, 2, 3]));
        id
    }

    #[test]
    fn a_classic_group_is_upgraded_by_the_first_who_speaks_the_new_protocol_and_back_by_the_last() {
        let mut story = story(4);
        let old = classic(&mut story);
        let mut new = Consumer::new("new", &["t"]);
        assert_eq!(new.beat(&mut story), ErrorCode::None);
        assert_eq!((new.epoch, new.count()), (2, 0), "the old member has everything");
        assert_eq!(story.listed(), Some(("consumer", "Reconciling")));
        // The old one joins, gives up half, joins again.
        assert_eq!(heartbeat(&mut story, 1, &old), ErrorCode::RebalanceInProgress);
        let token = join(&mut story, &old, &[0, 1, 2, 3]);
        let answer = joined(&mut story, token);
        assert_eq!((answer.error_code, answer.generation_id), (0, 1));
        assert_eq!((&*answer.leader, answer.members.len()), ("", 0), "nobody leads");
        let (code, kept) = sync(&mut story, 1, &old, None);
        assert_eq!((code, kept.len()), (0, 2));
        new.beat(&mut story);
        assert_eq!(new.count(), 0, "not confirmed");
        assert_eq!(heartbeat(&mut story, 1, &old), ErrorCode::RebalanceInProgress);
        let token = join(&mut story, &old, &kept);
        assert_eq!(joined(&mut story, token).generation_id, 2);
        assert_eq!(sync(&mut story, 2, &old, None), (0, kept));
        new.beat(&mut story);
        assert_eq!(new.count(), 2);
        assert_eq!(heartbeat(&mut story, 2, &old), ErrorCode::None);
        // The last of the new protocol goes: a classic group again, which rebalances.
        assert_eq!(new.leave(&mut story, -1), ErrorCode::None);
        assert_eq!(story.listed(), Some(("classic", "PreparingRebalance")));
        let token = join(&mut story, &old, &[]);
        assert_eq!(joined(&mut story, token).leader.as_str(), old);
        let mut story = story.reload();
        assert_eq!(story.listed().map(|(kind, _)| kind), Some("classic"));
    }

    #[test]
    fn an_empty_group_just_changes_its_protocol() {
        let mut story = story(4);
        let mut a = Consumer::new("a", &["t"]);
        a.beat(&mut story);
        a.leave(&mut story, -1);
        let stale = join(&mut story, "stale", &[]);
        assert_eq!(joined(&mut story, stale).error_code, ErrorCode::UnknownMemberId as i16);
        assert_eq!(story.listed(), Some(("consumer", "Empty")));
        let asked = join(&mut story, "", &[]);
        assert_eq!(joined(&mut story, asked).error_code, ErrorCode::MemberIdRequired as i16);
        assert_eq!(story.listed(), Some(("classic", "Empty")));
        assert_eq!(a.beat(&mut story), ErrorCode::None);
        assert_eq!((story.listed(), a.epoch), (Some(("consumer", "Stable")), 2));
    }

    #[test]
    fn a_group_of_other_clients_is_not_upgraded() {
        let mut story = story(4);
        let old = classic(&mut story);
        let mut new = Consumer::new("new", &["t"]);
        // Not the consumer protocol's bytes.
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(Bytes::from_static(b"?"));
        let request = m::JoinGroupRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_session_timeout_ms(10_000)
            .with_rebalance_timeout_ms(30_000)
            .with_member_id(text(&old))
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        let token = story.ask(9, GroupRequestBody::JoinGroup(request));
        assert_eq!(joined(&mut story, token).error_code, 0);
        assert_eq!(new.beat(&mut story), ErrorCode::GroupIdNotFound);
        assert_eq!(story.listed().map(|(kind, _)| kind), Some("classic"));
    }
}

#[test]
fn a_timeline_tells_what_changed_the_assignment() {
    let mut story = story(4);
    let (mut a, mut b) = (Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.beat(&mut story);
    story.settle(&mut [&mut a, &mut b]);
    story.cluster(|cluster| cluster.topic("t", 5));
    story.settle(&mut [&mut a, &mut b]);
    b.leave(&mut story, -1);
    story.sleep_ms(45_100);
    let told = story.shard().timeline("g").expect("told").events;
    let texts: Vec<_> = told.into_iter().map(|event| event.text).collect();
    assert_eq!(
        texts,
        [
            "a joined: client client at 127.0.0.1",
            "generation 1 ends: a joined",
            "generation 2 is stable: 1 member, uniform, after 0 ms",
            "b joined: client client at 127.0.0.1",
            "generation 2 ends: b joined",
            "generation 3 is stable: 2 members, uniform, after 2200 ms",
            "generation 3 ends: the topics that it reads have changed",
            "generation 4 is stable: 2 members, uniform, after 0 ms",
            "b left",
            "generation 4 ends: members are gone",
            "a is out: no heartbeat within 45000 ms",
            "generation 5 is empty: no member is left",
        ]
    );
}

#[test]
fn heartbeats_visit_no_other_member_while_the_group_waits_for_one() {
    let mut story = Story::new();
    story.cluster(|cluster| cluster.topic("t", 50));
    let mut members = Vec::from_iter((10..60).map(|id| Consumer::new(&id.to_string(), &["t"])));
    members.iter_mut().for_each(|it| assert_eq!(it.beat(&mut story), ErrorCode::None));
    story.sleep_ms(2_000);
    // The first heartbeat computes the assignment. The last member stays behind.
    assert_eq!(members[0].beat(&mut story), ErrorCode::None);
    let visits = crate::group::visits::during(|| {
        for _ in 0..3 {
            members[..49]
                .iter_mut()
                .for_each(|it| assert_eq!(it.beat(&mut story), ErrorCode::None));
        }
    });
    assert_eq!((visits, story.described().group_state.as_str()), (0, "Reconciling"));
    assert_eq!(members[49].beat(&mut story), ErrorCode::None);
    assert_eq!(story.described().group_state.as_str(), "Stable");
}
