//! Every request of the table of system topics, sent to every row. Kafka accepts more of them; see
//! docs/compat.md.

use controller::acl::{AclOperation, CLUSTER_NAME, ResourceType};
use integration::harness::{Broker, Kind, free_port_pair};
use integration::wire::batch::Batch;
use integration::wire::requests::{text, topic_name};
use integration::wire::router::{create_request, delete_request};
use integration::wire::{Client, await_leaders};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    CreateAclsRequest, CreatePartitionsRequest, DeleteTopicsRequest, IncrementalAlterConfigsRequest,
};
use protocol_compat::system_topics::TABLE;
use tempfile::TempDir;

const INVALID_TOPIC: i16 = 17;
const DENIED: i16 = 29;
const EXISTS: i16 = 36;
const INVALID_PARTITIONS: i16 = 37;
const POLICY: i16 = 44;

const METADATA: &str = "__remote_log_metadata";
const SCHEMAS: &str = "_schemas";
const COORDINATORS: [&str; 3] =
    ["__consumer_offsets", "__transaction_state", "__share_group_state"];
const ADMIN: &str = "__admin_client";

/// A broker that has every system topic. `has_owners` enables tiered storage and the registry.
fn start(has_owners: bool, settings: &[(&str, &str)]) -> (Broker, TempDir) {
    let bucket = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", bucket.path().join("root").display());
    let listener = format!("127.0.0.1:{}", free_port_pair());
    let owners = [
        ("kelda.remote.storage.url", &*url),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
        ("kelda.schema.registry.listener", &listener),
    ];
    let owners = if has_owners { &owners[..] } else { &[] };
    let broker = Broker::start_kind(Kind::Kelda, &[owners, settings].concat());
    let mut client = broker.connect();
    for row in TABLE {
        assert!([0, EXISTS].contains(&create(&mut client, row.name)), "{}", row.name);
        await_leaders(&mut client, row.name, 1);
    }
    (broker, bucket)
}

fn create(client: &mut Client, topic: &str) -> i16 {
    client.call(7, &create_request(topic, &[&[1]], &[])).topics[0].error_code
}

fn produce(client: &mut Client, topic: &str) -> i16 {
    client.produce(topic, 0, Batch::value("v").bytes()).error_code
}

fn shorten_retention(client: &mut Client, topic: &str) -> i16 {
    let change =
        AlterableConfig::default().with_name(text("retention.ms")).with_value(Some(text("60000")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(topic))
        .with_configs(vec![change]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    client.call(1, &request).responses[0].error_code
}

fn add_partition(client: &mut Client, topic: &str) -> i16 {
    let topic = CreatePartitionsTopic::default().with_name(topic_name(topic)).with_count(2);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic.with_assignments(None)])
        .with_timeout_ms(30_000);
    client.call(3, &request).results[0].error_code
}

/// Deletes a topic by name. If that is refused, a deletion by id must get the same error.
fn delete(client: &mut Client, topic: &str) -> i16 {
    let id = client.metadata(12, &[topic], false).topics[0].topic_id;
    let code = client.call(5, &delete_request(topic)).responses[0].error_code;
    if code != 0 {
        let by_id = DeleteTopicState::default().with_name(None).with_topic_id(id);
        let request =
            DeleteTopicsRequest::default().with_topics(vec![by_id]).with_timeout_ms(30_000);
        assert_eq!(client.call(6, &request).responses[0].error_code, code, "{topic}");
    }
    let exists = client.metadata(12, &[topic], false).topics[0].error_code == 0;
    assert_eq!(exists, code != 0, "{topic}");
    code
}

fn allow(client: &mut Client, user: &str, operation: AclOperation, kind: ResourceType, name: &str) {
    let (literal, allow) = (3, 3);
    let acl = AclCreation::default()
        .with_resource_type(kind.code())
        .with_resource_name(text(name))
        .with_resource_pattern_type(literal)
        .with_principal(text(&format!("User:{user}")))
        .with_host(text("*"))
        .with_operation(operation.code())
        .with_permission_type(allow);
    let response = client.call(3, &CreateAclsRequest::default().with_creations(vec![acl]));
    assert_eq!(response.results[0].error_code, 0, "{response:?}");
}

#[test]
fn each_topic_accepts_only_the_changes_that_its_owner_survives() {
    for has_owners in [true, false] {
        let (broker, _bucket) = start(has_owners, &[]);
        let (mut user, mut admin) = (broker.connect(), broker.connect().named(ADMIN));
        for topic in TABLE.iter().map(|row| row.name) {
            let is_coordinator = COORDINATORS.contains(&topic);
            let is_internal = user.metadata(12, &[topic], false).topics[0].is_internal;
            assert_eq!(is_internal, is_coordinator, "{topic}");
            let found = [
                produce(&mut user, topic),
                produce(&mut admin, topic),
                user.delete_records(topic, 0, 0).0,
                admin.delete_records(topic, 0, 0).0,
                add_partition(&mut admin, topic),
                delete(&mut admin, topic),
            ];
            let expected = match (topic, has_owners) {
                _ if is_coordinator => [INVALID_TOPIC, 0, INVALID_TOPIC, 0, INVALID_TOPIC, 0],
                (METADATA, true) => [0, 0, INVALID_TOPIC, 0, INVALID_PARTITIONS, POLICY],
                (METADATA, false) => [0, 0, INVALID_TOPIC, 0, INVALID_PARTITIONS, 0],
                (SCHEMAS, true) => [0, 0, INVALID_TOPIC, INVALID_TOPIC, POLICY, POLICY],
                (SCHEMAS, false) => [0; 6],
                _ => panic!("add the expected responses of {topic}"),
            };
            assert_eq!(found, expected, "{topic}, owners enabled: {has_owners}");
        }
    }
}

#[test]
fn allow_everyone_opens_no_topic_to_changes() {
    let settings = [
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
    ];
    for has_owners in [true, false] {
        let (broker, _bucket) = start(has_owners, &settings);
        let client = &mut broker.connect().named(ADMIN);
        let on_cluster = |client: &mut Client, operation| {
            allow(client, "ANONYMOUS", operation, ResourceType::Cluster, CLUSTER_NAME);
        };
        on_cluster(client, AclOperation::Alter);
        for topic in TABLE.iter().map(|row| row.name) {
            assert_eq!(client.fetch(topic, 0, 0).error_code, 0, "{topic}");
            if topic == SCHEMAS && !has_owners {
                assert_eq!(produce(client, topic), 0, "another registry keeps working");
                continue;
            }
            let found = [
                create(client, topic),
                produce(client, topic),
                shorten_retention(client, topic),
                client.delete_records(topic, 0, 0).0,
                add_partition(client, topic),
                delete(client, topic),
            ];
            assert_eq!(found, [DENIED; 6], "{topic}, owners enabled: {has_owners}");
        }

        // Kafka's brokers have this permission. An ACL on the topic closes it to them, but not to
        // Kelda's.
        on_cluster(client, AclOperation::ClusterAction);
        let node = &mut broker.connect().named("kelda-broker");
        for topic in TABLE.iter().map(|row| row.name) {
            assert_eq!([produce(client, topic), shorten_retention(client, topic)], [0; 2]);
            allow(client, "other", AclOperation::Read, ResourceType::Topic, topic);
            let of_node = if COORDINATORS.contains(&topic) { DENIED } else { 0 };
            let found = [produce(client, topic), produce(node, topic)];
            assert_eq!(found, [DENIED, of_node], "{topic}");
        }
    }
}
