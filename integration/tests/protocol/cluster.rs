//! What administrators ask of the cluster as a whole: elections, reassignments, features, the quorum, registrations.

use std::time::Duration;

use bytes::Buf;
use integration::harness::{Broker, Kind, wait_for};
use integration::wire::batch::Batch;
use integration::wire::requests::{text, topic_name};
use integration::wire::{Client, create_topic};
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{
    AddRaftVoterRequest, AlterPartitionReassignmentsRequest, BrokerId, DescribeClusterRequest,
    DescribeProducersRequest, DescribeQuorumRequest, ElectLeadersRequest,
    IncrementalAlterConfigsRequest, ListConfigResourcesRequest, ListPartitionReassignmentsRequest,
    RemoveRaftVoterRequest, UnregisterBrokerRequest, UpdateFeaturesRequest,
};
use kafka_protocol::protocol::{Encodable, StrBytes};
use protocol_compat::codec::UnregisterControllerRequest;

use super::connect;

const LIMIT: Duration = Duration::from_secs(60);

fn said(message: &Option<StrBytes>) -> Option<&str> {
    message.as_deref()
}

#[test]
fn leaders_that_lead_need_no_election() {
    let mut client = connect();
    let topic = create_topic(&mut client, "elect", 2);
    let mut ask = |election: i8, topics: Option<Vec<TopicPartitions>>| {
        let request = ElectLeadersRequest::default()
            .with_election_type(election)
            .with_topic_partitions(topics)
            .with_timeout_ms(30_000);
        client.call(2, &request)
    };
    let asked = |name: &str, partitions: &[i32]| {
        TopicPartitions::default().with_topic(topic_name(name)).with_partitions(partitions.to_vec())
    };
    for election in [0, 1] {
        let topics = vec![asked(&topic, &[1, 7]), asked("no-such-topic", &[0])];
        let answer = ask(election, Some(topics));
        assert_eq!(answer.error_code, 0);
        let rows: Vec<_> = answer
            .replica_election_results
            .iter()
            .flat_map(|topic| &topic.partition_result)
            .map(|row| (row.error_code, said(&row.error_message).unwrap_or_default()))
            .collect();
        let missing = format!("No such partition as {topic}-7");
        assert_eq!(
            rows,
            [
                (84, "Leader election not needed for topic partition."),
                (3, &*missing),
                (3, "No such topic as no-such-topic"),
            ]
        );
    }
    let all = ask(0, None).replica_election_results;
    let own = all.iter().find(|result| result.topic == topic_name(&topic)).expect("all topics");
    assert!(own.partition_result.is_empty(), "what needs no election is left out");
    let unknown = ask(2, Some(vec![asked(&topic, &[0])]));
    assert_eq!(unknown.error_code, 42);
    let row = &unknown.replica_election_results[0].partition_result[0];
    assert_eq!((row.error_code, said(&row.error_message)), (42, Some("Unknown election type 2")));
}

#[test]
fn replicas_are_where_they_can_be() {
    let mut client = connect();
    let topic = create_topic(&mut client, "reassign", 2);
    let partition = |index: i32, replicas: Option<&[i32]>| {
        let ids = replicas.map(|ids| ids.iter().copied().map(BrokerId).collect());
        ReassignablePartition::default().with_partition_index(index).with_replicas(ids)
    };
    let partitions = vec![
        partition(0, Some(&[1])),
        partition(1, None),
        partition(1, Some(&[])),
        partition(1, Some(&[1, 1])),
        partition(1, Some(&[9])),
        partition(7, Some(&[1])),
    ];
    let asked =
        ReassignableTopic::default().with_name(topic_name(&topic)).with_partitions(partitions);
    let request = AlterPartitionReassignmentsRequest::default()
        .with_timeout_ms(30_000)
        .with_topics(vec![asked]);
    let answer = client.call(1, &request);
    let rows: Vec<_> = answer.responses[0]
        .partitions
        .iter()
        .map(|row| (row.error_code, said(&row.error_message)))
        .collect();
    let missing = format!("Unable to find partition {topic}:7.");
    assert_eq!(
        rows,
        [
            (0, None),
            (85, None),
            (39, Some("The manual partition assignment includes an empty replica list.")),
            (39, Some("The manual partition assignment includes the broker 1 more than once.")),
            (
                39,
                Some(
                    "The manual partition assignment includes broker 9, but no such broker is registered."
                ),
            ),
            (3, Some(&*missing)),
        ]
    );
    let request = ListPartitionReassignmentsRequest::default().with_topics(None);
    let answer = client.call(0, &request);
    assert_eq!((answer.error_code, answer.topics.len()), (0, 0));
}

#[test]
fn the_quorum_is_described_with_its_voter() {
    let mut client = connect();
    let mut ask = |version: i16, topic: &str, partition: i32| {
        let partition = PartitionData::default().with_partition_index(partition);
        let topic = TopicData::default()
            .with_topic_name(topic_name(topic))
            .with_partitions(vec![partition]);
        client.call(version, &DescribeQuorumRequest::default().with_topics(vec![topic]))
    };
    for version in 0..=2 {
        let answer = ask(version, "__cluster_metadata", 0);
        let partition = &answer.topics[0].partitions[0];
        let voter = &partition.current_voters[0];
        assert_eq!(
            (partition.error_code, partition.leader_id, voter.replica_id.0),
            (0, BrokerId(1), 1)
        );
        assert!(partition.high_watermark > 0 && partition.observers.is_empty());
        assert_eq!(partition.high_watermark, voter.log_end_offset);
        assert_eq!(answer.nodes.len(), usize::from(version == 2));
        let other = ask(version, "__cluster_metadata", 1);
        assert_eq!((other.error_code, other.topics[0].partitions[0].error_code), (0, 3));
        assert!(other.nodes.is_empty());
    }
}

#[test]
fn a_quorum_with_a_fixed_voter_takes_no_other() {
    use kafka_protocol::messages::add_raft_voter_request::Listener;
    let mut client = connect();
    let directory = uuid::Uuid::from_u128(1_000);
    let mut add = |cluster: Option<&str>, id: i32, listener: &str| {
        let listener =
            Listener::default().with_name(text(listener)).with_host(text("h")).with_port(9);
        let request = AddRaftVoterRequest::default()
            .with_cluster_id(cluster.map(text))
            .with_timeout_ms(1_000)
            .with_voter_id(id)
            .with_voter_directory_id(directory)
            .with_listeners(vec![listener]);
        client.call(0, &request).error_code
    };
    assert_eq!(add(Some("x"), 2, "CONTROLLER"), 104);
    assert_eq!(add(None, -1, "CONTROLLER"), 42);
    assert_eq!(add(None, 2, "NOPE"), 42);
    assert_eq!(add(None, 2, "CONTROLLER"), 35);
    let mut remove = |cluster: Option<&str>, id: i32, directory: uuid::Uuid| {
        let request = RemoveRaftVoterRequest::default()
            .with_cluster_id(cluster.map(text))
            .with_voter_id(id)
            .with_voter_directory_id(directory);
        client.call(0, &request).error_code
    };
    assert_eq!([remove(Some("x"), 1, directory), remove(None, -1, directory)], [104, 42]);
    assert_eq!([remove(None, 1, directory), remove(None, 1, uuid::Uuid::nil())], [35, 42]);
}

#[test]
fn features_go_where_nothing_is_lost() {
    let mut client = connect();
    let mut ask = |name: &str, level: i16, upgrade: i8| {
        let update = FeatureUpdateKey::default()
            .with_feature(text(name))
            .with_max_version_level(level)
            .with_upgrade_type(upgrade);
        let request = UpdateFeaturesRequest::default()
            .with_feature_updates(vec![update])
            .with_validate_only(true);
        let answer = client.call(2, &request);
        (answer.error_code, said(&answer.error_message).map(str::to_owned))
    };
    assert_eq!(ask("group.version", 1, 1), (0, None));
    assert_eq!(ask("group.version", 0, 2), (0, None));
    for ((name, level, upgrade), why) in [
        (
            ("group.version", 7, 1),
            "Invalid update version 7 for feature group.version. Local controller 1 only supports versions 0-1",
        ),
        (
            ("nope", 1, 1),
            "Invalid update version 1 for feature nope. Local controller 1 does not support this feature.",
        ),
        (
            ("metadata.version", 32, 2),
            "Unsupported metadata.version downgrade from 33 to 32. Refusing to perform the requested downgrade because it might delete metadata information.",
        ),
    ] {
        let due = format!(
            "The update failed for all features since the following feature had an error: {why}"
        );
        assert_eq!(ask(name, level, upgrade), (95, Some(due)));
    }
}

#[test]
fn the_voters_move_into_the_log_and_stay_there() {
    let mut broker = Broker::start(&[]);
    let mut client = broker.connect();
    let update = FeatureUpdateKey::default()
        .with_feature(text("kraft.version"))
        .with_max_version_level(1)
        .with_upgrade_type(1);
    let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
    assert_eq!(client.call(2, &request).error_code, 0);
    let directory = |client: &mut Client| {
        let partition = PartitionData::default().with_partition_index(0);
        let topic = TopicData::default()
            .with_topic_name(topic_name("__cluster_metadata"))
            .with_partitions(vec![partition]);
        let answer = client.call(2, &DescribeQuorumRequest::default().with_topics(vec![topic]));
        let voter = &answer.topics[0].partitions[0].current_voters[0];
        voter.replica_directory_id
    };
    let known = wait_for(LIMIT, || Some(directory(&mut client)).filter(|id| !id.is_nil()));
    let known = known.expect("the voter set names a directory");
    broker.stop();
    broker.start_again();
    assert_eq!(directory(&mut broker.connect()), known);
}

#[test]
fn nodes_that_are_not_registered_cannot_be_unregistered() {
    let mut client = connect();
    let answer = client.call(0, &UnregisterBrokerRequest::default().with_broker_id(BrokerId(7)));
    assert_eq!(
        (answer.error_code, said(&answer.error_message)),
        (102, Some("Broker ID 7 is not currently registered"))
    );
    for (controller_id, code) in [(7, 136), (1, 42)] {
        let mut body = bytes::BytesMut::new();
        UnregisterControllerRequest { controller_id }.encode(&mut body, 0).expect("encodes");
        let id = client.send_body(94, 0, 2, &body).expect("sends");
        let mut answer = client.read_frame().expect("an answer");
        assert_eq!((answer.get_i32(), answer.get_u8(), answer.get_i32()), (id, 0, 0));
        assert_eq!(answer.get_i16(), code);
    }
}

/// Apache Kafka's broker goes on without being known, and no client finds it any more.
#[test]
fn a_living_broker_that_is_unregistered_comes_back() {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "comes-back", 1);
    let answer = client.call(0, &UnregisterBrokerRequest::default().with_broker_id(BrokerId(1)));
    assert_eq!((answer.error_code, said(&answer.error_message)), (0, Some("")));
    let known = wait_for(LIMIT, || {
        let request = DescribeClusterRequest::default();
        (client.call(0, &request).brokers.len() == 1).then_some(())
    });
    known.expect("it registers anew");
    assert_eq!(client.produce(&topic, 0, Batch::value("x").bytes()).error_code, 0);
}

#[test]
fn resources_with_configs_are_listed_by_type() {
    let mut client = connect();
    let topic = create_topic(&mut client, "resources", 1);
    let change = |name: &str, value: &str| {
        AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
    };
    let resource = |kind: i8, name: &str, config: AlterableConfig| {
        AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(text(name))
            .with_configs(vec![config])
    };
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![
        resource(16, "subscription-74", change("interval.ms", "300000")),
        resource(32, "group-74", change("consumer.session.timeout.ms", "46000")),
    ]);
    assert!(client.call(1, &request).responses.iter().all(|answer| answer.error_code == 0));
    let mut ask = |version: i16, types: &[i8]| {
        let request = ListConfigResourcesRequest::default().with_resource_types(types.to_vec());
        let answer = client.call(version, &request);
        let resources = answer.config_resources.iter();
        let found: Vec<_> =
            resources.map(|found| (found.resource_type, found.resource_name.to_string())).collect();
        (answer.error_code, found)
    };
    let due = [
        (2, topic),
        (4, "1".to_owned()),
        (8, "1".to_owned()),
        (16, "subscription-74".to_owned()),
        (32, "group-74".to_owned()),
    ];
    let all = wait_for(LIMIT, || {
        let (code, all) = ask(1, &[]);
        assert_eq!(code, 0);
        due.iter().all(|resource| all.contains(resource)).then_some(())
    });
    all.expect("all types are listed");
    for resource in &due {
        let (_, found) = ask(1, &[resource.0]);
        assert!(found.contains(resource) && found.iter().all(|(kind, _)| *kind == resource.0));
    }
    let (_, subscriptions) = ask(0, &[]);
    assert!(subscriptions.contains(&due[3]) && !subscriptions.contains(&due[4]));
    assert_eq!(ask(1, &[3]), (35, Vec::new()));
}

#[test]
fn producers_are_described_by_what_they_wrote() {
    let mut client = connect();
    let topic = create_topic(&mut client, "producers", 1);
    let batch = Batch::value("x").from_producer(4_000_000, 3, 5);
    assert_eq!(client.produce(&topic, 0, batch.bytes()).error_code, 0);
    let asked = |name: &str, indexes: &[i32]| {
        TopicRequest::default().with_name(topic_name(name)).with_partition_indexes(indexes.to_vec())
    };
    let topics = vec![asked(&topic, &[0, 7]), asked("no-such-topic", &[0]), asked("a b", &[0])];
    let answer = client.call(0, &DescribeProducersRequest::default().with_topics(topics));
    let producer = &answer.topics[0].partitions[0].active_producers[0];
    assert_eq!((producer.producer_id.0, producer.producer_epoch), (4_000_000, 3));
    assert_eq!((producer.last_sequence, producer.current_txn_start_offset), (5, -1));
    assert_eq!(producer.coordinator_epoch, -1);
    let codes: Vec<_> = answer
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|partition| (partition.error_code, said(&partition.error_message)))
        .collect();
    assert_eq!(
        codes,
        [
            (0, None),
            (3, None),
            (3, Some("This server does not host this topic-partition.")),
            (
                17,
                Some(
                    "Topic name is invalid: 'a b' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
                ),
            ),
        ]
    );
}
