//! What web consoles ask when someone opens them: kafka-ui and AKHQ by Java's newest admin client, Redpanda Console by franz-go, kafdrop by
//! an older client. Each of them shows an error in place of the page when one of the answers is none.

use std::collections::BTreeMap;
use std::time::Duration;

use integration::harness::wait_for;
use integration::wire::batch::{Batch, Record};
use integration::wire::requests::{text, topic_name};
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_topic_partitions_request::TopicRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    ApiVersionsRequest, DescribeClientQuotasRequest, DescribeClusterRequest,
    DescribeConfigsRequest, DescribeGroupsRequest, DescribeLogDirsRequest, DescribeQuorumRequest,
    DescribeTopicPartitionsRequest, FindCoordinatorRequest, GroupId, ListGroupsRequest,
    ListOffsetsRequest, ListPartitionReassignmentsRequest, MetadataRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};

use super::connect;

const LIMIT: Duration = Duration::from_secs(30);
/// Keys without which Redpanda Console hides a page.
const PAGES: [i16; 10] = [15, 16, 21, 32, 42, 44, 45, 46, 47, 48];

/// A topic with five records, of which a group has read two.
fn read_in_part(client: &mut Client) -> (String, String) {
    let topic = create_topic(client, "console", 1);
    let records = ["a", "b", "c", "d", "e"].map(Record::value);
    assert_eq!(client.produce(&topic, 0, Batch::of(records.to_vec()).bytes()).error_code, 0);
    let group = unique("console-group");
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(2);
    let of_topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(&topic))
        .with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(text(&group)))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![of_topic]);
    // The first to ask makes the topic of the offsets.
    let find = FindCoordinatorRequest::default().with_coordinator_keys(vec![text(&group)]);
    let found = |client: &mut Client| client.call(4, &find).coordinators[0].error_code == 0;
    wait_for(LIMIT, || found(client).then_some(())).expect("a coordinator");
    let committed = (0..1_000).find(|_| {
        let answer = client.call(8, &request);
        answer.topics[0].partitions[0].error_code == 0
    });
    committed.expect("the coordinator loads soon");
    (topic, group)
}

fn offset(client: &mut Client, version: i16, topic: &str, timestamp: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let of_topic =
        ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(vec![partition]);
    let request =
        ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![of_topic]);
    let answer = client.call(version, &request);
    assert_eq!(answer.topics[0].partitions[0].error_code, 0);
    answer.topics[0].partitions[0].offset
}

/// The overview, the list of topics and the list of groups. `version` gives the newest one that the console's client knows.
fn open(version: impl Fn(i16, i16) -> i16) {
    let mut client = connect();
    let (topic, group) = read_in_part(&mut client);
    let cluster =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let cluster = client.call(version(60, 0), &cluster);
    assert_eq!((cluster.error_code, cluster.brokers.len()), (0, 1));
    assert!(cluster.cluster_authorized_operations > 0 && !cluster.cluster_id.is_empty());

    let resource = |kind, name: &str| {
        DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(text(name))
    };
    let resources = vec![resource(4, &cluster.controller_id.0.to_string()), resource(2, &topic)];
    let configs = DescribeConfigsRequest::default()
        .with_resources(resources)
        .with_include_synonyms(true)
        .with_include_documentation(version(32, 1) >= 3);
    let configs = client.call(version(32, 1), &configs);
    for result in &configs.results {
        assert_eq!(result.error_code, 0);
        assert!(result.configs.len() > 20, "{}", result.configs.len());
    }

    let topics = client.call(version(3, 8), &MetadataRequest::default().with_topics(None));
    let listed = topics.topics.iter().find(|it| it.name == Some(topic_name(&topic)));
    assert_eq!(listed.expect("listed").partitions.len(), 1);
    let sizes = client.call(version(35, 1), &DescribeLogDirsRequest::default().with_topics(None));
    let partitions = sizes.results.iter().flat_map(|directory| &directory.topics);
    let mine = partitions.filter(|it| it.name == topic_name(&topic)).flat_map(|it| &it.partitions);
    assert!(mine.map(|partition| partition.partition_size).sum::<i64>() > 0);
    let ends = [-2, -1].map(|time| offset(&mut client, version(2, 2), &topic, time));
    assert_eq!(ends, [0, 5]);

    let groups = client.call(version(16, 2), &ListGroupsRequest::default());
    assert!(groups.groups.iter().any(|it| it.group_id.0 == text(&group)));
    let described = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(&group))]);
    let described = client.call(version(15, 2), &described);
    assert_eq!((described.groups[0].error_code, &*described.groups[0].group_state), (0, "Empty"));
    let fetched = if version(9, 5) >= 8 {
        let of_group = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(text(&group)))
            .with_topics(None);
        let request = OffsetFetchRequest::default().with_groups(vec![of_group]);
        client.call(8, &request).groups[0].topics[0].partitions[0].committed_offset
    } else {
        let request =
            OffsetFetchRequest::default().with_group_id(GroupId(text(&group))).with_topics(None);
        client.call(version(9, 5), &request).topics[0].partitions[0].committed_offset
    };
    assert_eq!(fetched, 2, "three records are left");
}

#[test]
fn consoles_with_a_new_client_show_all_pages() {
    let mut client = connect();
    let served: BTreeMap<i16, i16> = client
        .call(
            3,
            &ApiVersionsRequest::default()
                .with_client_software_name(text("c"))
                .with_client_software_version(text("1")),
        )
        .api_keys
        .iter()
        .map(|api| (api.api_key, api.max_version))
        .collect();
    let hidden: Vec<_> = PAGES.iter().filter(|key| !served.contains_key(key)).collect();
    assert!(hidden.is_empty(), "{hidden:?}");
    // The crate of these tests lacks the newest version of some.
    let newest = BTreeMap::from([(2, 10), (35, 4)]);
    open(|key, _| newest.get(&key).copied().unwrap_or_else(|| served[&key]));

    let (topic, _) = read_in_part(&mut client);
    let one = TopicRequest::default().with_name(topic_name(&topic));
    let request = DescribeTopicPartitionsRequest::default()
        .with_topics(vec![one])
        .with_response_partition_limit(2_000);
    assert_eq!(client.call(0, &request).topics[0].partitions.len(), 1);
    let quorum = kafka_protocol::messages::describe_quorum_request::TopicData::default()
        .with_topic_name(topic_name("__cluster_metadata"))
        .with_partitions(vec![Default::default()]);
    let request = DescribeQuorumRequest::default().with_topics(vec![quorum]);
    assert_eq!(client.call(2, &request).error_code, 0, "kafka-ui takes no other error");
    let request = DescribeClientQuotasRequest::default();
    assert_eq!(client.call(1, &request).error_code, 0);
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    assert_eq!(client.call(0, &request).error_code, 0);
}

#[test]
fn consoles_with_an_old_client_show_their_pages() {
    open(|_, old| old);
}
