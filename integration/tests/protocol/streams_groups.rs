//! Streams groups (KIP-1071) by raw requests: O73.

use std::collections::BTreeSet;
use std::time::Duration;

use integration::harness::{Kind, wait_for};
use integration::wire::requests::{text, topic_name};
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DescribeGroupsRequest, GroupId, IncrementalAlterConfigsRequest,
    ListGroupsRequest, MetadataRequest,
};
use protocol_compat::codec::streams::{
    CopartitionGroup, DescribedGroup, Endpoint, KeyValue, StreamsGroupDescribeRequest,
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    StreamsGroupTopologyDescriptionUpdateRequest, Subtopology, TaskIds, TaskOffset, TopicInfo,
    Topology,
};

use super::groups::{commit, coordinator, joined};

const LIMIT: Duration = Duration::from_secs(60);

type Tasks = BTreeSet<(String, i32)>;

/// A member that does as it is told.
struct Member {
    client: Client,
    group: String,
    id: String,
    instance: Option<String>,
    process: String,
    topology: Topology,
    endpoint: Option<Endpoint>,
    endpoint_epoch: i32,
    epoch: i32,
    active: Tasks,
    standby: Tasks,
    /// What it has said last that it has.
    said: Option<(Tasks, Tasks)>,
    last: StreamsGroupHeartbeatResponse,
}

fn task_ids(tasks: &Tasks) -> Vec<TaskIds> {
    let parts: BTreeSet<_> = tasks.iter().map(|(part, _)| part).collect();
    let parts = parts.into_iter().map(|id| TaskIds {
        subtopology_id: text(id),
        partitions: tasks.iter().filter(|(part, _)| part == id).map(|(_, p)| *p).collect(),
    });
    parts.collect()
}

fn tasks(wire: &[TaskIds]) -> Tasks {
    let tasks = wire.iter().flat_map(|part| {
        let id = part.subtopology_id.to_string();
        part.partitions.iter().map(move |p| (id.clone(), *p))
    });
    tasks.collect()
}

fn info(name: &str, partitions: i32) -> TopicInfo {
    TopicInfo {
        name: text(name),
        partitions,
        replication_factor: 1,
        topic_configs: vec![KeyValue { key: text("cleanup.policy"), value: text("compact") }],
    }
}

/// One part that counts what a topic has.
fn counting(group: &str, source: &str) -> Topology {
    let part = Subtopology {
        subtopology_id: text("0"),
        source_topics: vec![text(source)],
        state_changelog_topics: vec![info(&format!("{group}-store-changelog"), 0)],
        ..Subtopology::default()
    };
    Topology { epoch: 0, subtopologies: vec![part] }
}

impl Member {
    fn new(group: &str, id: &str, topology: &Topology) -> Self {
        Self {
            client: coordinator(group),
            group: group.to_owned(),
            id: id.to_owned(),
            instance: None,
            process: format!("process-{id}"),
            topology: topology.clone(),
            endpoint: None,
            endpoint_epoch: -1,
            epoch: 0,
            active: Tasks::new(),
            standby: Tasks::new(),
            said: None,
            last: StreamsGroupHeartbeatResponse::default(),
        }
    }

    fn request(&self) -> StreamsGroupHeartbeatRequest {
        let joins = self.epoch == 0;
        let own = (self.active.clone(), self.standby.clone());
        let says = joins || self.said.as_ref() != Some(&own);
        StreamsGroupHeartbeatRequest {
            group_id: text(&self.group),
            member_id: text(&self.id),
            member_epoch: self.epoch,
            endpoint_information_epoch: self.endpoint_epoch,
            instance_id: self.instance.as_deref().map(text),
            rebalance_timeout_ms: if joins { 60_000 } else { -1 },
            topology: joins.then(|| self.topology.clone()),
            active_tasks: says.then(|| task_ids(&self.active)),
            standby_tasks: says.then(|| task_ids(&self.standby)),
            warmup_tasks: says.then(Vec::new),
            process_id: joins.then(|| text(&self.process)),
            user_endpoint: self.endpoint.clone().filter(|_| joins),
            client_tags: joins.then(Vec::new),
            ..StreamsGroupHeartbeatRequest::default()
        }
    }

    fn send(&mut self, request: &StreamsGroupHeartbeatRequest) -> StreamsGroupHeartbeatResponse {
        self.client.call(1, request)
    }

    fn beat(&mut self) -> i16 {
        let request = self.request();
        let answer = self.send(&request);
        self.said = Some((self.active.clone(), self.standby.clone()));
        if answer.error_code == 0 {
            self.epoch = answer.member_epoch;
            self.endpoint_epoch = answer.endpoint_information_epoch;
            if let Some(active) = &answer.active_tasks {
                self.active = tasks(active);
                self.standby = tasks(answer.standby_tasks.as_ref().expect("all or none"));
            }
        }
        self.last = answer;
        self.last.error_code
    }

    fn leave(&mut self, epoch: i32) -> StreamsGroupHeartbeatResponse {
        let request =
            StreamsGroupHeartbeatRequest { member_epoch: epoch, topology: None, ..self.request() };
        self.send(&request)
    }

    /// Beats until it is told this first. The coordinator of an Apache Kafka hears of new topics a little later, and fails until then
    /// if the member has an endpoint.
    fn until_told(&mut self, due: (i8, &str)) {
        let told = wait_for(LIMIT, || {
            let code = self.beat();
            assert!([0, -1].contains(&code), "{:?}", self.last);
            (self.status().first() == Some(&due)).then_some(())
        });
        assert!(told.is_some(), "{:?} where {due:?} was due", self.last);
    }

    /// Codes and texts of the last answer.
    fn status(&self) -> Vec<(i8, &str)> {
        let status = self.last.status.iter().flatten();
        status.map(|status| (status.status_code, &*status.status_detail)).collect()
    }
}

/// Lets members beat until each has as many active and standby tasks as it should.
fn until(members: &mut [&mut Member], due: &[(usize, usize)]) {
    let counts = |members: &[&mut Member]| -> Vec<_> {
        members.iter().map(|member| (member.active.len(), member.standby.len())).collect()
    };
    let ready = wait_for(LIMIT, || {
        for member in members.iter_mut() {
            assert_eq!(member.beat(), 0, "{}: {:?}", member.id, member.last);
        }
        let all: BTreeSet<_> = members.iter().flat_map(|member| member.active.iter()).collect();
        let total: usize = members.iter().map(|member| member.active.len()).sum();
        assert_eq!(all.len(), total, "a task with two owners");
        (counts(members) == due).then_some(())
    });
    assert!(ready.is_some(), "{:?} where {due:?} were due", counts(members));
}

/// Changes settings of a group; the first members of these tests do not wait for others.
fn configure(client: &mut Client, group: &str, configs: &[(&str, &str)]) {
    let configs = configs.iter().map(|(name, value)| {
        AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(text(group))
        .with_configs(configs.collect());
    let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = client.call(1, &alter);
    assert_eq!(answer.responses[0].error_code, 0, "{answer:?}");
}

/// A group whose first member is about to join, that counts a topic of so many partitions.
fn begin(name: &str, partitions: i32) -> Member {
    let group = unique(name);
    let mut client = coordinator(&group);
    configure(&mut client, &group, &[("streams.initial.rebalance.delay.ms", "0")]);
    let source = create_topic(&mut client, name, partitions);
    Member::new(&group, "a", &counting(&group, &source))
}

fn describe(client: &mut Client, group: &str) -> DescribedGroup {
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![text(group)],
        ..StreamsGroupDescribeRequest::default()
    };
    client.call(1, &request).groups.remove(0)
}

fn listed(client: &mut Client, group: &str) -> Option<(String, String, String)> {
    let listed = client.call(5, &ListGroupsRequest::default());
    let found = listed.groups.into_iter().find(|g| g.group_id.as_str() == group)?;
    Some((
        found.group_type.to_string(),
        found.protocol_type.to_string(),
        found.group_state.to_string(),
    ))
}

fn partitions(client: &mut Client, topic: &str) -> usize {
    let asked = kafka_protocol::messages::metadata_request::MetadataRequestTopic::default()
        .with_name(Some(topic_name(topic)));
    let request = MetadataRequest::default()
        .with_allow_auto_topic_creation(false)
        .with_topics(Some(vec![asked]));
    client.call(12, &request).topics[0].partitions.len()
}

#[test]
fn o73_internal_topics_are_made_and_tasks_assigned() {
    let mut a = begin("sg-73", 4);
    let group = a.group.clone();
    a.until_told((3, &format!("Internal topics are missing: {group}-store-changelog")));
    assert!(a.epoch > 1 && a.active.is_empty());
    assert_eq!((a.last.heartbeat_interval_ms, a.last.task_offset_interval_ms), (5_000, 60_000));
    assert_eq!(a.last.acceptable_recovery_lag, 10_000);
    until(&mut [&mut a], &[(4, 0)]);
    assert_eq!(a.status(), []);
    assert_eq!(partitions(&mut a.client, &format!("{group}-store-changelog")), 4);
    let kind = |state: &str| Some(("streams".to_owned(), "streams".to_owned(), state.to_owned()));
    assert_eq!(listed(&mut a.client, &group), kind("Stable"));

    let mut b = Member::new(&group, "b", &a.topology);
    until(&mut [&mut a, &mut b], &[(2, 0), (2, 0)]);
    let now = describe(&mut a.client, &group);
    assert_eq!((now.error_code, &*now.group_state), (0, "Stable"));
    assert_eq!(now.assignor_name.as_deref(), Some("sticky"));
    assert_eq!(now.group_epoch, now.assignment_epoch);
    assert_eq!((now.topology_description_status, &now.topology_description), (0, &None));
    let topology = now.topology.expect("a topology");
    let part = &topology.subtopologies.expect("parts")[0];
    assert_eq!((&*part.subtopology_id, part.state_changelog_topics[0].partitions), ("0", 4));
    let first = now.members.iter().find(|m| &*m.member_id == "a").expect("described");
    assert_eq!((&*first.process_id, &*first.client_id), ("process-a", "kelda-test"));
    assert_eq!((first.member_epoch, first.topology_epoch, first.is_classic), (a.epoch, 0, false));
    assert_eq!(tasks(&first.assignment.active_tasks), a.active);
    assert_eq!(first.assignment, first.target_assignment);

    let left = b.leave(-1);
    assert_eq!((left.error_code, left.member_epoch, &*left.member_id), (0, -1, "b"));
    assert_eq!(left.status, Some(Vec::new()));
    until(&mut [&mut a], &[(4, 0)]);
    a.leave(-1);
    assert_eq!(listed(&mut a.client, &group), kind("Empty"));
}

#[test]
fn o73_what_a_member_may_not_say() {
    let mut a = begin("sg-bad", 1);
    let group = a.group.clone();
    let full = a.request();
    type Change = fn(&mut StreamsGroupHeartbeatRequest);
    let topology = |r: &mut StreamsGroupHeartbeatRequest, change: fn(&mut Subtopology)| {
        change(&mut r.topology.as_mut().expect("a topology").subtopologies[0]);
    };
    let invalid = 42;
    let cases: [(Change, i16, &str); 15] = [
        (|r| r.group_id = text(""), invalid, "GroupId can't be empty."),
        (|r| r.member_id = text(""), invalid, "MemberId can't be empty."),
        (|r| r.instance_id = Some(text(" ")), invalid, "InstanceId can't be empty."),
        (|r| r.rack_id = Some(text("")), invalid, "RackId can't be empty."),
        (
            |r| r.rebalance_timeout_ms = -1,
            invalid,
            "RebalanceTimeoutMs must be provided in first request.",
        ),
        (
            |r| r.active_tasks = Some(vec![TaskIds::default()]),
            invalid,
            "ActiveTasks must be empty when (re-)joining.",
        ),
        (|r| r.topology = None, invalid, "Topology must be non-null when (re-)joining."),
        (|r| r.member_epoch = -2, invalid, "InstanceId can't be null."),
        (
            |r| r.member_epoch = -3,
            invalid,
            "MemberEpoch is -3, but must be greater than or equal to -2.",
        ),
        (|r| r.member_epoch = 5, invalid, "Topology can only be provided when (re-)joining."),
        (|r| (r.member_epoch, r.topology) = (5, None), 69, "Streams group GROUP not found."),
        (|r| (r.member_epoch, r.topology) = (-1, None), 69, "Group GROUP not found."),
        (
            |r| {
                r.topology.as_mut().expect("one").subtopologies[0].source_topic_regex =
                    vec![text("a.*")]
            },
            invalid,
            "Regular expressions for source topics are not supported yet.",
        ),
        (
            |r| {
                r.topology.as_mut().expect("one").subtopologies[0].source_topics = vec![text("a b")]
            },
            130,
            "Topic names a b are not valid topic names.",
        ),
        (
            |r| {
                let part = &mut r.topology.as_mut().expect("one").subtopologies[0];
                part.source_topics = vec![text("__consumer_offsets")];
            },
            130,
            "Use of Kafka internal topics __consumer_offsets in a Kafka Streams topology is prohibited.",
        ),
    ];
    for (change, code, message) in cases {
        let mut request = full.clone();
        change(&mut request);
        let answer = a.send(&request);
        let message = message.replace("GROUP", &group);
        assert_eq!((answer.error_code, answer.error_message.as_deref()), (code, Some(&*message)));
    }
    let mut request = full.clone();
    topology(&mut request, |part| part.state_changelog_topics[0].partitions = 3);
    let answer = a.send(&request);
    let due = format!(
        "Changelog topic {group}-store-changelog must have an undefined partition count, but it is set to 3."
    );
    assert_eq!((answer.error_code, answer.error_message.as_deref()), (130, Some(&*due)));
    let mut request = full;
    topology(&mut request, |part| part.repartition_source_topics = vec![info("sg-bad-never", 0)]);
    let answer = a.send(&request);
    assert_eq!(answer.error_code, 130, "{answer:?}");
    assert_eq!(listed(&mut a.client, &group), None, "nothing has come of it");
}

#[test]
fn o73_topics_that_are_not_right_are_told() {
    let mut a = begin("sg-topics", 2);
    let group = a.group.clone();
    // A source that nobody has made.
    let source = unique("sg-topics-later");
    a.topology.subtopologies[0].source_topics.push(text(&source));
    a.until_told((1, &format!("Source topics {source} are missing.")));
    assert_eq!(&*describe(&mut a.client, &group).group_state, "NotReady");
    // It comes with another number of partitions than the one that it is joined with.
    let request = kafka_protocol::messages::CreateTopicsRequest::default()
        .with_timeout_ms(30_000)
        .with_topics(vec![
            kafka_protocol::messages::create_topics_request::CreatableTopic::default()
                .with_name(topic_name(&source))
                .with_num_partitions(3)
                .with_replication_factor(1),
        ]);
    assert_eq!(a.client.call(7, &request).topics[0].error_code, 0);
    until(&mut [&mut a], &[(3, 0)]);
    a.leave(-1);

    let mut b = begin("sg-join", 2);
    let other = create_topic(&mut b.client, "sg-join-other", 3);
    let part = &mut b.topology.subtopologies[0];
    part.source_topics.push(text(&other));
    let together = CopartitionGroup { source_topics: vec![0, 1], ..CopartitionGroup::default() };
    part.copartition_groups = vec![together];
    let mut counts = [(part.source_topics[0].to_string(), 2), (other, 3)];
    counts.sort();
    let [(x, m), (y, n)] = counts;
    let due = format!(
        "Following topics do not have the same number of partitions: [{{{x}={m}, {y}={n}}}]"
    );
    b.until_told((2, &due));
}

#[test]
fn o73_repartition_topics_take_the_partitions_of_their_sources() {
    let mut a = begin("sg-parts", 3);
    let group = a.group.clone();
    let between = format!("{group}-by-word-repartition");
    let first = &mut a.topology.subtopologies[0];
    let changelog = std::mem::take(&mut first.state_changelog_topics);
    first.repartition_sink_topics = vec![text(&between)];
    a.topology.subtopologies.push(Subtopology {
        subtopology_id: text("1"),
        repartition_source_topics: vec![info(&between, 0)],
        state_changelog_topics: changelog,
        ..Subtopology::default()
    });
    until(&mut [&mut a], &[(6, 0)]);
    assert_eq!(partitions(&mut a.client, &between), 3);
    assert_eq!(partitions(&mut a.client, &format!("{group}-store-changelog")), 3);
    let other = Topology { epoch: 0, ..counting(&group, "else") };
    let mut b = Member::new(&group, "b", &other);
    // Kafka 4.4.0 lacks KAFKA-21370.
    assert_eq!(b.beat(), if Kind::selected() == Kind::Kafka { 42 } else { 131 });
    b.topology.epoch = 1;
    assert_eq!(b.beat(), 42);
    assert_eq!(b.last.error_message.as_deref(), Some("Topology updates are not supported yet."));
}

#[test]
fn o73_standby_tasks_run_in_other_processes() {
    let mut a = begin("sg-standby", 2);
    let group = a.group.clone();
    configure(&mut a.client, &group, &[("streams.num.standby.replicas", "1")]);
    until(&mut [&mut a], &[(2, 0)]);
    let mut b = Member::new(&group, "b", &a.topology);
    until(&mut [&mut a, &mut b], &[(1, 1), (1, 1)]);
    assert_eq!((&a.active, &a.standby), (&b.standby, &b.active));
    // A member more of the same process gets no copy of what the process has.
    b.leave(-1);
    until(&mut [&mut a], &[(2, 0)]);
    let mut c = Member::new(&group, "c", &a.topology);
    c.process = a.process.clone();
    until(&mut [&mut a, &mut c], &[(1, 0), (1, 0)]);
}

#[test]
fn standby_replicas_change_while_the_group_runs() {
    let mut a = begin("sg-live", 2);
    let mut b = Member::new(&a.group, "b", &a.topology);
    until(&mut [&mut a, &mut b], &[(1, 0), (1, 0)]);
    for (replicas, standby) in [("1", 1), ("0", 0), ("2", 1)] {
        let epoch = describe(&mut a.client, &a.group).group_epoch;
        configure(&mut a.client, &a.group, &[("streams.num.standby.replicas", replicas)]);
        until(&mut [&mut a, &mut b], &[(1, standby), (1, standby)]);
        assert_eq!(describe(&mut a.client, &a.group).assignment_epoch, epoch + 1);
    }
}

#[test]
fn o73_epochs_fence_members_and_commits() {
    let mut a = begin("sg-fence", 1);
    let group = a.group.clone();
    let topic = a.topology.subtopologies[0].source_topics[0].to_string();
    until(&mut [&mut a], &[(1, 0)]);
    let epoch = a.epoch;
    for (wrong, than) in [(epoch + 1, "greater"), (epoch - 2, "smaller")] {
        let request = StreamsGroupHeartbeatRequest { member_epoch: wrong, ..a.request() };
        let answer = a.send(&request);
        let due = format!(
            "The streams group member has a {than} member epoch ({wrong}) than the one known by the group coordinator ({epoch}). The member must abandon all its partitions and rejoin."
        );
        assert_eq!((answer.error_code, answer.error_message.as_deref()), (110, Some(&*due)));
    }
    let stranger = StreamsGroupHeartbeatRequest { member_id: text("stranger"), ..a.request() };
    let answer = a.send(&stranger);
    let due = format!("Member stranger is not a member of group {group}.");
    assert_eq!((answer.error_code, answer.error_message.as_deref()), (25, Some(&*due)));
    let mut request = a.request();
    request.active_tasks = Some(vec![TaskIds { subtopology_id: text("0"), partitions: vec![7] }]);
    (request.standby_tasks, request.warmup_tasks) = (Some(Vec::new()), Some(Vec::new()));
    let answer = a.send(&request);
    let due = "Task 7 for subtopology 0 is invalid. Number of tasks for this subtopology: 1";
    assert_eq!((answer.error_code, answer.error_message.as_deref()), (42, Some(due)));
    assert_eq!(commit(&mut a.client, &group, epoch, "a", &topic, "m"), 35, "an old version");
    assert_eq!(commit(&mut a.client, &group, epoch, "stranger", &topic, "m"), 25);
}

#[test]
fn o73_static_members_come_back_to_their_tasks() {
    let mut a = begin("sg-static", 2);
    a.instance = Some("i".to_owned());
    until(&mut [&mut a], &[(2, 0)]);
    let group = a.group.clone();
    let mut double = Member::new(&group, "double", &a.topology);
    double.instance = Some("i".to_owned());
    double.process = a.process.clone();
    assert_eq!(double.beat(), 111);
    let due = "Static member double with instance id i cannot join the group because the instance id is owned by a member.";
    assert_eq!(double.last.error_message.as_deref(), Some(due));
    let away = a.leave(-2);
    assert_eq!((away.error_code, away.member_epoch), (0, -2));
    assert_eq!((double.beat(), double.epoch, double.active.len()), (0, a.epoch, 2), "no rebalance");
    assert_eq!(a.beat(), 82);
}

#[test]
fn o73_members_are_told_of_endpoints_delays_and_shutdowns() {
    let group = unique("sg-told");
    let mut client = coordinator(&group);
    let source = create_topic(&mut client, "sg-told", 1);
    let mut a = Member::new(&group, "a", &counting(&group, &source));
    a.endpoint = Some(Endpoint { host: text("here"), port: 60_000 });
    // The first members wait for others.
    a.until_told((5, "Assignment delayed due to the configured initial rebalance delay."));
    assert_eq!(a.epoch, 1);
    until(&mut [&mut a], &[(1, 0)]);
    let mut b = Member::new(&group, "b", &a.topology);
    b.beat();
    let of_a = b.last.partitions_by_user_endpoint.as_ref().expect("told")[0].clone();
    assert_eq!((&*of_a.user_endpoint.host, of_a.user_endpoint.port), ("here", 60_000));
    assert_eq!(of_a.active_partitions[0].topic, text(&source));
    assert_eq!(of_a.active_partitions[0].partitions, [0]);
    let told = wait_for(LIMIT, || {
        b.beat();
        b.last.partitions_by_user_endpoint.is_none().then_some(())
    });
    told.expect("nothing new is told");
    let offset = TaskOffset { subtopology_id: text("0"), partition: 0, offset: 5 };
    let request = StreamsGroupHeartbeatRequest {
        shutdown_application: true,
        task_offsets: Some(vec![offset.clone()]),
        ..a.request()
    };
    a.send(&request);
    b.beat();
    let due = "Streams group member a encountered a fatal error and requested a shutdown for the entire application.";
    assert!(b.status().contains(&(4, due)), "{:?}", b.last);
    let described = describe(&mut b.client, &group);
    let first = described.members.iter().find(|m| &*m.member_id == "a").expect("described");
    assert_eq!(first.task_offsets, [offset]);
}

#[test]
fn o73_topologies_are_not_described_without_a_plugin() {
    let mut a = begin("sg-words", 1);
    let group = a.group.clone();
    until(&mut [&mut a], &[(1, 0)]);
    assert!(!a.last.topology_description_required);
    let request = StreamsGroupTopologyDescriptionUpdateRequest {
        group_id: text(&group),
        member_id: text("a"),
        ..StreamsGroupTopologyDescriptionUpdateRequest::default()
    };
    let answer = a.client.call(0, &request);
    let due = "The broker has no streams group topology description plugin configured.";
    assert_eq!((answer.error_code, answer.error_message.as_deref()), (35, Some(due)));
    let request = StreamsGroupDescribeRequest {
        group_ids: vec![text(&group)],
        include_authorized_operations: true,
        include_topology_description: true,
    };
    let described = a.client.call(1, &request).groups.remove(0);
    assert_eq!((described.topology_description_status, described.topology_description), (1, None));
    assert_eq!(described.authorized_operations, 0b1101_0100_1000);
    let old = a.client.call(0, &request_of_version_0(&group, a.epoch));
    assert_eq!((old.error_code, old.acceptable_recovery_lag_legacy), (0, 0));
}

fn request_of_version_0(group: &str, epoch: i32) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: text(group),
        member_id: text("a"),
        member_epoch: epoch,
        rebalance_timeout_ms: -1,
        ..StreamsGroupHeartbeatRequest::default()
    }
}

#[test]
fn o73_streams_groups_to_the_other_apis() {
    let mut a = begin("sg-old", 1);
    let group = a.group.clone();
    until(&mut [&mut a], &[(1, 0)]);
    let describe_old = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(&group))]);
    let old = a.client.call(6, &describe_old).groups.remove(0);
    let due = format!("Group {group} is not a classic group.");
    assert_eq!((old.error_code, old.error_message.as_deref()), (69, Some(&*due)));
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(&group))]);
    assert_eq!(a.client.call(2, &delete).results[0].error_code, 68);
    a.leave(-1);
    assert_eq!(a.client.call(2, &delete).results[0].error_code, 0);
    let gone = describe(&mut a.client, &group);
    let due = format!("Group {group} not found.");
    assert_eq!((gone.error_code, gone.error_message.as_deref()), (69, Some(&*due)));
    // An empty group becomes what its next member speaks.
    a.epoch = 0;
    a.active.clear();
    until(&mut [&mut a], &[(1, 0)]);
    a.leave(-1);
    let mut classic = coordinator(&group);
    joined(&mut classic, &group);
    assert_eq!(listed(&mut classic, &group).map(|(kind, ..)| kind).as_deref(), Some("classic"));
    a.epoch = 0;
    a.active.clear();
    assert_eq!(a.beat(), 69);
    let due = format!("Group {group} is not a streams group.");
    assert_eq!(a.last.error_message.as_deref(), Some(&*due));
}
