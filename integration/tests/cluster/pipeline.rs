//! The request pipeline: which listener serves an API, forwarding, and the identity of brokers.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use integration::harness::{Cluster, eventually};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record};
use integration::wire::requests::{produce_request, text, topic_name};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Encodable, Request};
use protocol_compat::ErrorCode;
use protocol_compat::api_table::{APIS, ListenerKind, served};

const ALICE: &[u8] = b"\0\0\x05User\x06alice\0\0";

fn create(name: &str) -> CreateTopicsRequest {
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(1)
        .with_replication_factor(1);
    CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000)
}

fn quota(kind: &str, name: Option<&str>, key: &str, value: f64) -> AlterClientQuotasRequest {
    let entity =
        EntityData::default().with_entity_type(text(kind)).with_entity_name(name.map(text));
    let rate = OpData::default().with_key(text(key)).with_value(value);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![rate]);
    AlterClientQuotasRequest::default().with_entries(vec![entry])
}

fn envelope<R: Request>(version: i16, request: &R) -> EnvelopeRequest {
    let header =
        RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
    let mut data = BytesMut::new();
    header.encode(&mut data, R::header_version(version)).expect("a header");
    request.encode(&mut data, version).expect("a body");
    EnvelopeRequest::default()
        .with_request_data(data.freeze())
        .with_request_principal(Some(ALICE.into()))
        .with_client_host_address(vec![127, 0, 0, 7].into())
}

fn log_requests(cluster: &mut Cluster, id: i32) {
    let level =
        AlterableConfig::default().with_name(text("broker::api")).with_value(Some(text("TRACE")));
    let loggers = AlterConfigsResource::default()
        .with_resource_type(8)
        .with_resource_name(text(&id.to_string()))
        .with_configs(vec![level]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![loggers]);
    assert_eq!(cluster.node(id).connect().call(1, &request).responses[0].error_code, 0);
}

fn has_logged(cluster: &Cluster, fields: &[&str]) -> bool {
    cluster
        .nodes
        .iter()
        .any(|node| node.log().lines().any(|line| fields.iter().all(|field| line.contains(field))))
}

#[test]
fn the_controller_sees_the_client_of_a_forwarded_request() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[]);
    (1..=3).for_each(|id| log_requests(&mut cluster, id));
    for id in 1..=3 {
        let mut client = Client::connect_from([127, 0, 0, 9].into(), &cluster.node(id).address())?
            .named("origin");
        assert_eq!(client.call(7, &create(&format!("t{id}"))).topics[0].error_code, 0);
    }
    let fields = [
        "api=CreateTopics",
        "listener=CONTROLLER",
        "peer=127.0.0.9:",
        "principal=User:ANONYMOUS",
        "origin",
    ];
    assert!(has_logged(&cluster, &fields));
    Ok(())
}

#[test]
fn every_broker_responds_as_the_active_controller_does() {
    let mut cluster = Cluster::start(&[]);
    for id in 1..=3 {
        let name = format!("client-{id}");
        let mut client = cluster.node(id).connect().named(&name);
        // The name is invalid, so that no lookup leaves the machine.
        let unknown_host = quota("ip", Some("no\0host"), "connection_creation_rate", 1.0);
        let code = client.call(1, &unknown_host).entries[0].error_code;
        assert_eq!(code, ErrorCode::InvalidRequest.code(), "node {id}");
        for version in [4, 7] {
            let code = client.call(version, &create(&"x".repeat(32_767))).topics[0].error_code;
            assert_eq!(code, ErrorCode::InvalidTopicException.code(), "node {id}, v{version}");
        }

        let limit = quota("client-id", Some(&name), "controller_mutation_rate", 0.001);
        assert_eq!(client.call(1, &limit).entries[0].error_code, 0);
        let mut huge = create("huge");
        huge.topics[0].num_partitions = 1_000_000;
        let requests = [huge, create(&name), create("over-the-quota")];
        let codes = requests.map(|request| client.call(7, &request).topics[0].error_code);
        let (rejected, throttled) =
            (ErrorCode::PolicyViolation, ErrorCode::ThrottlingQuotaExceeded);
        assert_eq!(codes, [rejected.code(), 0, throttled.code()], "node {id}");
    }
}

#[test]
fn an_envelope_needs_a_principal_an_address_and_a_forwardable_api() -> anyhow::Result<()> {
    let mut cluster = Cluster::unstarted(1, &[]);
    cluster.start_all();
    log_requests(&mut cluster, 1);
    let mut client = Client::connect(&cluster.node(1).controller())?;
    let valid = envelope(7, &create("t"));
    for (request, expected) in [
        (valid.clone().with_request_principal(None), ErrorCode::PrincipalDeserializationFailure),
        (
            valid.clone().with_request_principal(Some(ALICE[..9].into())),
            ErrorCode::PrincipalDeserializationFailure,
        ),
        (valid.clone().with_client_host_address(vec![1, 2, 3].into()), ErrorCode::InvalidRequest),
        (valid.clone().with_request_data(Bytes::new()), ErrorCode::InvalidRequest),
        (envelope(0, &valid), ErrorCode::InvalidRequest),
        (envelope(2, &VoteRequest::default()), ErrorCode::InvalidRequest),
        (envelope(9, &MetadataRequest::default()), ErrorCode::InvalidRequest),
    ] {
        assert_eq!(client.call(0, &request).error_code, expected.code(), "{request:?}");
    }
    assert!(!has_logged(&cluster, &["api=CreateTopics"]));
    assert_eq!(client.call(0, &valid).error_code, 0);
    assert!(has_logged(&cluster, &["api=CreateTopics", "peer=127.0.0.7:", "principal=User:alice"]));
    Ok(())
}

#[test]
fn a_listener_rejects_the_apis_of_the_other_kind() -> anyhow::Result<()> {
    let mut cluster = Cluster::unstarted(1, &[]);
    cluster.start_all();
    log_requests(&mut cluster, 1);
    let node = cluster.node(1);
    for (kind, address) in
        [(ListenerKind::Broker, node.address()), (ListenerKind::Controller, node.controller())]
    {
        let advertised =
            Client::connect(&address)?.call(0, &ApiVersionsRequest::default()).api_keys;
        for row in APIS.iter().map(|spec| spec.wire).filter(|row| served(kind, row.key).is_none()) {
            assert!(advertised.iter().all(|api| api.api_key != row.key), "{}", row.name);
            let mut client = Client::connect(&address)?.named("misdirected");
            client.send_body(row.key, row.max, 2, &[])?;
            assert!(client.is_closed_within(Duration::from_secs(60))?, "{}", row.name);
        }
    }
    assert!(!has_logged(&cluster, &["received request", "misdirected"]));
    Ok(())
}

#[test]
fn the_client_id_of_brokers_does_not_lift_quotas() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[]);
    cluster.create("t", 1, &[]);
    let request = quota("client-id", None, "producer_byte_rate", 1024.0);
    assert_eq!(cluster.connect().call(1, &request).entries[0].error_code, 0);
    let records = Batch::of(vec![Record::value(&"v".repeat(100_000))]).bytes();
    eventually(|| {
        let leader = cluster.leader("t", 0);
        let mut client = cluster.node(leader).connect().named("kelda-broker");
        let response = client.call(9, &produce_request("t", 0, 1, records.clone()));
        anyhow::ensure!(response.throttle_time_ms > 0, "not throttled: {response:?}");
        Ok(())
    })
}
