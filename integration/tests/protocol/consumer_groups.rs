//! Consumer groups (KIP-848) by raw requests: O71, O72.

use std::collections::BTreeSet;
use std::time::Duration;

use integration::harness::wait_for;
use integration::wire::requests::{text, topic_name};
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::consumer_group_describe_response::DescribedGroup;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
    ConsumerProtocolSubscription, DeleteGroupsRequest, DeleteTopicsRequest, DescribeGroupsRequest,
    GroupId, IncrementalAlterConfigsRequest, JoinGroupRequest, ListGroupsRequest,
    OffsetFetchRequest,
};
use kafka_protocol::protocol::{Encodable, StrBytes};

use super::groups::{commit, coordinator, joined};
use super::share_groups::await_metadata;

const LIMIT: Duration = Duration::from_secs(60);

type Owned = BTreeSet<(uuid::Uuid, i32)>;

/// A member that does as it is told.
struct Member {
    client: Client,
    group: String,
    id: String,
    instance: Option<String>,
    topics: Vec<String>,
    regex: Option<String>,
    epoch: i32,
    owned: Owned,
    said: Option<Owned>,
}

impl Member {
    fn new(group: &str, id: &str, topics: &[&str]) -> Self {
        Self {
            client: coordinator(group),
            group: group.to_owned(),
            id: id.to_owned(),
            instance: None,
            topics: topics.iter().map(|topic| (*topic).to_owned()).collect(),
            regex: None,
            epoch: 0,
            owned: Owned::new(),
            said: None,
        }
    }

    fn request(&self) -> ConsumerGroupHeartbeatRequest {
        let ids: BTreeSet<_> = self.owned.iter().map(|(topic, _)| *topic).collect();
        let owned = ids.into_iter().map(|id| {
            let partitions = self.owned.iter().filter(|(topic, _)| *topic == id);
            TopicPartitions::default()
                .with_topic_id(id)
                .with_partitions(partitions.map(|(_, partition)| *partition).collect())
        });
        let changed = self.epoch == 0 || self.said.as_ref() != Some(&self.owned);
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_member_id(text(&self.id))
            .with_instance_id(self.instance.as_deref().map(text))
            .with_member_epoch(self.epoch)
            .with_topic_partitions(changed.then(|| owned.collect()));
        if self.epoch != 0 {
            return request;
        }
        let names = self.topics.iter().map(|topic| topic_name(topic)).collect();
        request
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(self.regex.is_none().then_some(names))
            .with_subscribed_topic_regex(self.regex.as_deref().map(text))
    }

    fn send(&mut self, request: &ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse {
        self.client.call(1, request)
    }

    fn beat(&mut self) -> i16 {
        let request = self.request();
        let answer = self.send(&request);
        self.said = Some(self.owned.clone());
        if answer.error_code == 0 {
            self.epoch = answer.member_epoch;
            if let Some(assignment) = answer.assignment {
                let topics = assignment.topic_partitions.into_iter();
                self.owned = topics
                    .flat_map(|topic| {
                        topic.partitions.into_iter().map(move |p| (topic.topic_id, p))
                    })
                    .collect();
            }
        }
        answer.error_code
    }

    fn leave(&mut self, epoch: i32) -> ConsumerGroupHeartbeatResponse {
        let request = self.request().with_member_epoch(epoch);
        self.send(&request)
    }
}

/// Lets members beat until each has as many partitions as it should.
fn until(members: &mut [&mut Member], counts: &[usize]) {
    let ready = wait_for(LIMIT, || {
        for member in members.iter_mut() {
            assert_eq!(member.beat(), 0, "{}", member.id);
        }
        let all: BTreeSet<_> = members.iter().flat_map(|member| member.owned.iter()).collect();
        let total: usize = members.iter().map(|member| member.owned.len()).sum();
        assert_eq!(all.len(), total, "a partition with two owners");
        members.iter().zip(counts).all(|(member, count)| member.owned.len() == *count).then_some(())
    });
    let found: Vec<_> = members.iter().map(|member| member.owned.len()).collect();
    assert!(ready.is_some(), "{found:?} where {counts:?} were due");
}

fn describe(client: &mut Client, group: &str) -> DescribedGroup {
    let request =
        ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(group))]);
    client.call(1, &request).groups.remove(0)
}

fn listed(client: &mut Client, group: &str) -> Option<(String, String, String)> {
    let listed = client.call(5, &ListGroupsRequest::default());
    let found = listed.groups.into_iter().find(|g| g.group_id.as_str() == group)?;
    let text = |text: StrBytes| text.to_string();
    Some((text(found.group_type), text(found.protocol_type), text(found.group_state)))
}

#[test]
fn o71_a_partition_is_given_only_after_its_owner_has_confirmed_to_have_revoked_it() {
    let group = unique("cg-71");
    let mut a = Member::new(&group, "a", &[]);
    let topic = create_topic(&mut a.client, "cg-71", 4);
    a.topics = vec![topic.clone()];
    assert_eq!(a.beat(), 0);
    assert_eq!((a.epoch, a.owned.len()), (2, 4), "with the first answer");
    let mut b = Member::new(&group, "b", &[&topic]);
    // The target is made anew at most once a second.
    let told = wait_for(LIMIT, || {
        assert_eq!(b.beat(), 0);
        (b.epoch == 3).then_some(())
    });
    assert!(told.is_some() && b.owned.is_empty(), "all are owned still");
    assert_eq!(a.beat(), 0);
    assert_eq!((a.epoch, a.owned.len()), (2, 2), "it is told to revoke two");
    b.beat();
    assert!(b.owned.is_empty(), "it has not confirmed");
    assert_eq!(a.beat(), 0);
    assert_eq!(a.epoch, 3);
    b.beat();
    assert_eq!(b.owned.len(), 2);
    assert!(a.owned.is_disjoint(&b.owned));
    let kind = |state: &str| Some(("consumer".to_owned(), "consumer".to_owned(), state.to_owned()));
    until(&mut [&mut a, &mut b], &[2, 2]);
    assert_eq!(listed(&mut a.client, &group), kind("Stable"));
    let group_now = describe(&mut a.client, &group);
    assert_eq!((group_now.group_epoch, group_now.assignment_epoch), (3, 3));
    assert_eq!((&*group_now.group_state, &*group_now.assignor_name), ("Stable", "uniform"));
    assert_eq!(group_now.members.len(), 2);
    let first = group_now.members.iter().find(|m| &*m.member_id == "a").expect("described");
    assert_eq!((first.member_epoch, first.member_type, &*first.client_id), (3, 1, "kelda-test"));
    assert_eq!(first.subscribed_topic_regex.as_deref(), Some(""));
    assert_eq!(&**first.assignment.topic_partitions[0].topic_name, topic);
    assert_eq!(first.assignment, first.target_assignment);
    // The other's part comes back when it leaves.
    let left = b.leave(-1);
    assert_eq!((left.error_code, left.member_epoch, left.member_id.as_deref()), (0, -1, Some("b")));
    until(&mut [&mut a], &[4]);
    a.leave(-1);
    assert_eq!(listed(&mut a.client, &group), kind("Empty"));
}

#[test]
fn o71_what_a_member_may_not_say() {
    let group = unique("cg-bad");
    let mut a = Member::new(&group, "a", &["cg-bad-none"]);
    let full = a.request();
    let invalid = 42;
    let cases: [(ConsumerGroupHeartbeatRequest, i16, Option<&str>); 12] = [
        (full.clone().with_group_id(GroupId(text(""))), invalid, Some("GroupId can't be empty.")),
        (full.clone().with_member_id(text("")), invalid, Some("MemberId can't be empty.")),
        (
            full.clone().with_instance_id(Some(text(" "))),
            invalid,
            Some("InstanceId can't be empty."),
        ),
        (full.clone().with_rack_id(Some(text(""))), invalid, Some("RackId can't be empty.")),
        (
            full.clone().with_rebalance_timeout_ms(-1),
            invalid,
            Some("RebalanceTimeoutMs must be provided in first request."),
        ),
        (
            full.clone().with_topic_partitions(None),
            invalid,
            Some("TopicPartitions must be empty when (re-)joining."),
        ),
        (
            full.clone().with_subscribed_topic_names(None),
            invalid,
            Some(
                "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
            ),
        ),
        (full.clone().with_member_epoch(-3), invalid, Some("MemberEpoch is invalid.")),
        (full.clone().with_member_epoch(-2), invalid, Some("InstanceId can't be null.")),
        (
            full.clone().with_server_assignor(Some(text("best"))),
            112,
            Some("ServerAssignor best is not supported. Supported assignors: uniform, range."),
        ),
        (full.clone().with_member_epoch(-1), 69, Some("Group GROUP not found.")),
        (full.clone().with_member_epoch(5), 69, Some("Consumer group GROUP not found.")),
    ];
    for (request, code, message) in cases {
        let answer = a.send(&request);
        let message = message.map(|message| message.replace("GROUP", &group));
        assert_eq!(
            (answer.error_code, answer.error_message.as_deref()),
            (code, message.as_deref())
        );
    }
    assert_eq!(listed(&mut a.client, &group), None, "nothing has come of it");
    // Version 0 gives out ids.
    let answer = a.client.call(0, &full.with_member_id(text("")));
    assert_eq!((answer.error_code, answer.member_id.is_some_and(|id| !id.is_empty())), (0, true));
}

#[test]
fn o71_epochs_fence_members_that_are_behind_or_ahead() {
    let group = unique("cg-fence");
    let mut a = Member::new(&group, "a", &[]);
    let topic = create_topic(&mut a.client, "cg-fence", 1);
    a.topics = vec![topic.clone()];
    a.beat();
    for (epoch, than) in [(3, "greater"), (1, "smaller")] {
        let request = a.request().with_member_epoch(epoch);
        let answer = a.send(&request);
        let due = format!(
            "The consumer group member has a {than} member epoch ({epoch}) than the one known by the group coordinator (2). The member must abandon all its partitions and rejoin."
        );
        assert_eq!((answer.error_code, answer.error_message.as_deref()), (110, Some(&*due)));
    }
    let stranger = a.request().with_member_id(text("stranger"));
    let answer = a.send(&stranger);
    let due = format!("Member stranger is not a member of group {group}.");
    assert_eq!((answer.error_code, answer.error_message.as_deref()), (25, Some(&*due)));
    // A fenced member comes back with epoch 0.
    a.epoch = 0;
    a.owned.clear();
    assert_eq!((a.beat(), a.epoch, a.owned.len()), (0, 2, 1));
    // Commits and reads in the member's epoch.
    let code = |a: &mut Member, epoch: i32, id: &str| {
        commit(&mut a.client, &group, epoch, id, &topic, "m")
    };
    assert_eq!(code(&mut a, 2, "a"), 35, "version 7 knows no member epochs");
    let fetch = |a: &mut Member, id: Option<&str>, epoch: i32| {
        let of = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(text(&group)))
            .with_member_id(id.map(text))
            .with_member_epoch(epoch)
            .with_topics(None);
        let request = OffsetFetchRequest::default().with_groups(vec![of]);
        a.client.call(9, &request).groups[0].error_code
    };
    assert_eq!(fetch(&mut a, Some("a"), 2), 0);
    assert_eq!(fetch(&mut a, Some("a"), 1), 113);
    assert_eq!(fetch(&mut a, Some("stranger"), 2), 25);
    assert_eq!(fetch(&mut a, None, -1), 0);
}

#[test]
fn o71_static_members_come_back_to_their_partitions() {
    let group = unique("cg-static");
    let mut a = Member::new(&group, "a", &[]);
    let topic = create_topic(&mut a.client, "cg-static", 2);
    a.topics = vec![topic.clone()];
    a.instance = Some("i".to_owned());
    a.beat();
    let mut double = Member::new(&group, "double", &[&topic]);
    double.instance = Some("i".to_owned());
    let request = double.request();
    let answer = double.send(&request);
    let due = "Static member double with instance id i cannot join the group because the instance id is owned by a member.";
    assert_eq!((answer.error_code, answer.error_message.as_deref()), (111, Some(due)));
    let away = a.leave(-2);
    assert_eq!((away.error_code, away.member_epoch), (0, -2));
    assert_eq!((double.beat(), double.epoch, double.owned.len()), (0, 2, 2), "no rebalance");
    let request = a.request();
    let answer = a.send(&request);
    let due = "Static member a with instance id i was fenced by member double.";
    assert_eq!((answer.error_code, answer.error_message.as_deref()), (82, Some(due)));
}

#[test]
fn o71_topics_by_regular_expression_also_those_made_later() {
    let group = unique("cg-regex");
    let mut a = Member::new(&group, "a", &[]);
    let first = create_topic(&mut a.client, "cg-regex", 1);
    let (prefix, _) = first.rsplit_once('-').expect("a number at the end");
    a.regex = Some(format!("{prefix}-.*"));
    until(&mut [&mut a], &[1]);
    create_topic(&mut a.client, "cg-regex", 2);
    until(&mut [&mut a], &[3]);
    let bad = a.request().with_subscribed_topic_regex(Some(text("(")));
    let answer = a.send(&bad);
    assert_eq!(answer.error_code, 128, "{answer:?}");
    a.leave(-1);
}

#[test]
fn o71_a_topic_made_anew_is_assigned_anew() {
    let group = unique("cg-anew");
    let mut a = Member::new(&group, "a", &[]);
    let topic = create_topic(&mut a.client, "cg-anew", 1);
    a.topics = vec![topic.clone()];
    until(&mut [&mut a], &[1]);
    let old = a.owned.clone();
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(&topic)]);
    assert_eq!(a.client.call(5, &delete.with_timeout_ms(30_000)).responses[0].error_code, 0);
    until(&mut [&mut a], &[0]);
    let request = kafka_protocol::messages::CreateTopicsRequest::default()
        .with_timeout_ms(30_000)
        .with_topics(vec![
            kafka_protocol::messages::create_topics_request::CreatableTopic::default()
                .with_name(topic_name(&topic))
                .with_num_partitions(2)
                .with_replication_factor(1),
        ]);
    assert_eq!(a.client.call(7, &request).topics[0].error_code, 0);
    until(&mut [&mut a], &[2]);
    assert!(a.owned.is_disjoint(&old), "another topic of the same name");
}

#[test]
fn o72_consumer_groups_to_the_older_apis() {
    let group = unique("cg-old");
    let mut a = Member::new(&group, "a", &[]);
    let topic = create_topic(&mut a.client, "cg-old", 1);
    a.topics = vec![topic];
    a.beat();
    let describe_old = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(&group))]);
    let old = a.client.call(6, &describe_old).groups.remove(0);
    let due = format!("Group {group} is not a classic group.");
    assert_eq!((old.error_code, old.error_message.as_deref()), (69, Some(&*due)));
    assert_eq!(&*a.client.call(5, &describe_old).groups[0].group_state, "Dead");
    for (filter, found) in [("consumer", true), ("CONSUMER", true), ("classic", false)] {
        let request = ListGroupsRequest::default().with_types_filter(vec![text(filter)]);
        let groups = a.client.call(5, &request).groups;
        assert_eq!(groups.iter().any(|g| g.group_id.as_str() == group), found, "{filter}");
    }
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(&group))]);
    assert_eq!(a.client.call(2, &delete).results[0].error_code, 68);
    a.leave(-1);
    assert_eq!(a.client.call(2, &delete).results[0].error_code, 0);
    let gone = describe(&mut a.client, &group);
    let due = format!("Group {group} not found.");
    assert_eq!((gone.error_code, gone.error_message.as_deref()), (69, Some(&*due)));
}

#[test]
fn o71_a_classic_group_is_upgraded_only_if_its_members_are_consumers() {
    let group = unique("cg-up");
    let mut old = coordinator(&group);
    // Its subscription is no consumer's.
    joined(&mut old, &group);
    let mut a = Member::new(&group, "a", &["cg-up-none"]);
    let request = a.request();
    let answer = a.send(&request);
    assert_eq!(answer.error_code, 69, "{answer:?}");
}

#[test]
fn settings_of_one_group_hold_at_once() {
    let group = unique("cg-config");
    let mut a = Member::new(&group, "a", &["cg-config-none"]);
    let request = a.request();
    assert_eq!(a.send(&request).heartbeat_interval_ms, 5_000);
    let config = AlterableConfig::default()
        .with_name(text("consumer.heartbeat.interval.ms"))
        .with_value(Some(text("7000")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(text(&group))
        .with_configs(vec![config]);
    let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(a.client.call(1, &alter).responses[0].error_code, 0);
    let told = wait_for(LIMIT, || {
        let answer = a.send(&request);
        (answer.heartbeat_interval_ms == 7_000).then_some(())
    });
    assert!(told.is_some());
}

#[test]
fn a_new_regular_expression_applies_after_the_join() {
    let mut a = Member::new(&unique("cg-epoch"), "a", &[]);
    a.regex = Some(create_topic(&mut a.client, "cg-epoch", 2));
    await_metadata(&mut a.client);
    assert_eq!((a.beat(), a.epoch, a.owned.len()), (0, 1, 0));
    until(&mut [&mut a], &[2]);
    assert_eq!(a.epoch, 2);
}

#[test]
fn a_downgrade_by_a_static_member_rebalances_only_a_stale_assignment() {
    for (is_stale, generation, state) in [(false, 2, "Stable"), (true, 0, "PreparingRebalance")] {
        let group = unique("cg-down");
        let mut a = Member::new(&group, "a", &[]);
        let topic = create_topic(&mut a.client, "cg-down", 2);
        await_metadata(&mut a.client);
        (a.topics, a.instance) = (vec![topic.clone()], Some("i".to_owned()));
        assert_eq!((a.beat(), a.leave(-2).error_code), (0, 0));
        if is_stale {
            let mut b = Member::new(&group, "b", &[&topic]);
            assert_eq!((b.beat(), b.leave(-1).error_code), (0, 0));
        }
        let mut metadata = vec![0, 1];
        let subscription = ConsumerProtocolSubscription::default().with_topics(vec![text(&topic)]);
        subscription.encode(&mut metadata, 1).expect("a subscription");
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("cooperative-sticky"))
            .with_metadata(metadata.into());
        let join = JoinGroupRequest::default()
            .with_group_id(GroupId(text(&group)))
            .with_group_instance_id(Some(text("i")))
            .with_session_timeout_ms(60_000)
            .with_rebalance_timeout_ms(60_000)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        let response = a.client.call(9, &join);
        assert_eq!(
            (response.error_code, response.generation_id, &*response.leader),
            (0, generation, "")
        );
        assert_eq!(
            listed(&mut a.client, &group),
            Some(("classic".into(), "consumer".into(), state.into()))
        );
    }
}

#[test]
fn a_repeated_topic_name_does_not_hide_a_subscription_change() {
    let mut a = Member::new(&unique("cg-twice"), "a", &["cg-twice-x", "cg-twice-y"]);
    assert_eq!((a.beat(), a.epoch), (0, 2));
    let names = vec![topic_name("cg-twice-x"); 2];
    assert_eq!(a.send(&a.request().with_subscribed_topic_names(Some(names))).error_code, 0);
    assert_eq!(describe(&mut a.client, &a.group).group_epoch, 3);
}
