//! Quotas: who is bound by them, what a client that goes over one is told, and that it is not read from meanwhile.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use integration::harness::{Broker, Kind, free_port_pair, wait_for};
use integration::wire::batch::{Batch, Record};
use integration::wire::requests::{fetch_request, produce_request, text, topic_name};
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, ApiVersionsRequest, CreatePartitionsRequest, CreateTopicsRequest,
    DeleteTopicsRequest, DescribeClientQuotasRequest, MetadataRequest,
};

use super::connect;

/// A megabyte of records.
fn megabyte() -> Vec<u8> {
    let value = "v".repeat(100_000);
    Batch::of((0..10).map(|_| Record::value(&value)).collect()).bytes()
}

/// Sets a quota, and waits until it binds: Apache Kafka's broker hears of it, in order, after it is answered.
pub(crate) fn set(client: &mut Client, kind: &str, name: &str, quota: &str, value: Option<f64>) {
    alter(client, kind, name, quota, value);
    let last = unique("last");
    alter(client, "client-id", &last, "request_percentage", Some(1e-6));
    let binds = wait_for(Duration::from_secs(60), || {
        let answer = connect().named(&last).call(9, &MetadataRequest::default());
        (answer.throttle_time_ms > 0).then_some(())
    });
    assert!(binds.is_some(), "{quota} of {name} never binds");
}

pub(crate) fn alter(client: &mut Client, kind: &str, name: &str, quota: &str, value: Option<f64>) {
    let entity =
        EntityData::default().with_entity_type(text(kind)).with_entity_name(Some(text(name)));
    let operation = OpData::default()
        .with_key(text(quota))
        .with_value(value.unwrap_or(0.0))
        .with_remove(value.is_none());
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![operation]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let answer = client.call(1, &request);
    assert_eq!((answer.entries.len(), answer.entries[0].error_code), (1, 0), "{answer:?}");
}

/// A client with a quota of its own.
fn bound(quota: &str, value: f64) -> Client {
    let name = unique("bound");
    set(&mut connect(), "client-id", &name, quota, Some(value));
    connect().named(&name)
}

/// Asks until the client is to wait, and sees that the next request is not handled before.
fn goes_over(client: &mut Client, mut ask: impl FnMut(&mut Client) -> i32) -> Duration {
    let mut asked = (0..100_000).map(|_| (Instant::now(), ask(client)));
    let (asked, wait) = asked.find(|(_, wait)| *wait > 0).expect("it has a quota");
    let wait = Duration::from_millis(u64::try_from(wait).expect("positive"));
    client.call(0, &ApiVersionsRequest::default());
    assert!(asked.elapsed() >= wait, "{:?} of {wait:?}", asked.elapsed());
    wait
}

#[test]
fn quotas_are_kept_and_found() {
    let mut client = connect();
    let name = unique("found");
    set(&mut client, "user", &name, "producer_byte_rate", Some(1024.0));
    set(&mut client, "user", &name, "request_percentage", Some(12.5));
    let mut find = || {
        let mut component =
            ComponentData::default().with_entity_type(text("user")).with_match_type(0);
        component._match = Some(text(&name));
        let request = DescribeClientQuotasRequest::default()
            .with_components(vec![component])
            .with_strict(true);
        let answer = client.call(1, &request);
        assert_eq!(answer.error_code, 0);
        let entries = answer.entries.expect("a list").into_iter();
        let values = entries.flat_map(|entry| entry.values);
        let mut values: Vec<_> = values.map(|value| (value.key.to_string(), value.value)).collect();
        values.sort_by(|a, b| a.0.cmp(&b.0));
        values
    };
    let both = [("producer_byte_rate".to_owned(), 1024.0), ("request_percentage".to_owned(), 12.5)];
    assert_eq!(find(), both);
    set(&mut connect(), "user", &name, "producer_byte_rate", None);
    assert_eq!(find(), both[1..]);
    set(&mut connect(), "user", &name, "request_percentage", None);
    assert!(find().is_empty());
}

#[test]
fn a_producer_waits_for_its_byte_rate() {
    let topic = create_topic(&mut connect(), "quota-produce", 1);
    let mut client = bound("producer_byte_rate", 10e6);
    let request = produce_request(&topic, 0, 1, megabyte());
    let wait = goes_over(&mut client, |client| client.call(9, &request).throttle_time_ms);
    assert!(wait <= Duration::from_secs(3), "{wait:?}");
}

/// So many seconds' worth of a quota is a megabyte.
fn for_a_megabyte(seconds: f64) -> f64 {
    (megabyte().len() as f64 / seconds).round()
}

/// Waits by Kafka's formula: what was used in the window, divided by the quota, less the window. That is ten seconds long and what has
/// passed of another.
#[test]
fn a_producer_is_told_to_wait_as_kafka_reckons() {
    let topic = create_topic(&mut connect(), "quota-window", 1);
    let mut client = bound("producer_byte_rate", for_a_megabyte(11.5));
    let request = produce_request(&topic, 0, 1, megabyte());
    let first = client.call(9, &request).throttle_time_ms;
    assert!((1_500..1_520).contains(&first), "{first}");
    // What was waited for is not given back before the window is over.
    let second = client.call(9, &request).throttle_time_ms;
    assert!((12_000..=13_020).contains(&second), "{second}");
}

#[test]
fn a_consumer_is_told_to_wait_as_kafka_reckons() {
    let mut writer = connect();
    let topic = create_topic(&mut writer, "quota-window", 1);
    assert_eq!(writer.produce(&topic, 0, megabyte()).error_code, 0);
    let mut client = bound("consumer_byte_rate", for_a_megabyte(10.5));
    let wait = client.call(12, &fetch_request(&topic, 0, 0)).throttle_time_ms;
    assert!((500..520).contains(&wait), "{wait}");
}

#[test]
fn a_consumer_waits_for_its_byte_rate_and_reads_on() {
    let mut writer = connect();
    let topic = create_topic(&mut writer, "quota-fetch", 1);
    for _ in 0..5 {
        assert_eq!(writer.produce(&topic, 0, megabyte()).error_code, 0);
    }
    let mut client = bound("consumer_byte_rate", 10e6);
    let request = fetch_request(&topic, 0, 0);
    goes_over(&mut client, |client| client.call(12, &request).throttle_time_ms);
    // Apache Kafka sends nothing with the answer that has it wait.
    let read = wait_for(Duration::from_secs(60), || {
        let answer = client.call(12, &request);
        answer.responses.first()?.partitions.first()?.records.clone()
    });
    assert!(read.is_some_and(|records| records.len() >= megabyte().len()));
}

#[test]
fn requests_wait_for_their_part_of_the_time() {
    let mut client = bound("request_percentage", 0.01);
    let request = MetadataRequest::default().with_topics(None);
    let wait = goes_over(&mut client, |client| client.call(9, &request).throttle_time_ms);
    assert!(wait <= Duration::from_secs(1), "{wait:?}");
}

#[test]
fn changes_of_partitions_are_refused_or_wait() {
    let name = unique("mutations");
    set(&mut connect(), "client-id", &name, "controller_mutation_rate", Some(0.01));
    // Whoever is told to wait would do so for a minute and more.
    let client = || connect().named(&name);
    let create = |version: i16| {
        let topic = CreatableTopic::default()
            .with_name(topic_name(&unique("mutation")))
            .with_num_partitions(1)
            .with_replication_factor(1);
        let request =
            CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let answer = client().call(version, &request);
        let topic = &answer.topics[0];
        (topic.name.clone(), topic.error_code, topic.error_message.clone(), answer.throttle_time_ms)
    };
    let (topic, code, _, wait) = create(7);
    assert_eq!((code, wait), (0, 0), "it begins with what ten seconds bring");
    // Apache Kafka's controller hears of the quota after its broker.
    let refused =
        wait_for(Duration::from_secs(60), || Some(create(7)).filter(|(_, code, ..)| *code != 0));
    let (_, code, message, wait) = refused.expect("it has a quota");
    assert_eq!((code, message), (89, None));
    // The bucket held 0.11 changes. One is missing 0.89 of itself, at 0.01 a second.
    assert!((75_000..=89_000).contains(&wait), "{wait}");

    let more = CreatePartitionsTopic::default()
        .with_name(topic.clone())
        .with_count(2)
        .with_assignments(None);
    let request =
        CreatePartitionsRequest::default().with_topics(vec![more]).with_timeout_ms(30_000);
    let answer = client().call(3, &request);
    let result = &answer.results[0];
    assert_eq!((result.error_code, &result.error_message), (89, &None));
    assert!(answer.throttle_time_ms > 60_000, "{answer:?}");

    let gone = DeleteTopicState::default().with_name(Some(topic));
    let request = DeleteTopicsRequest::default().with_topics(vec![gone]).with_timeout_ms(30_000);
    let answer = client().call(6, &request);
    let result = &answer.responses[0];
    assert_eq!((result.error_code, &result.error_message), (89, &None));
    assert!(answer.throttle_time_ms > 60_000, "{answer:?}");

    let (_, code, _, wait) = create(5);
    assert_eq!(code, 0, "older versions know no such refusal");
    assert!((160_000..=189_000).contains(&wait), "{wait}");
}

#[test]
fn an_address_makes_so_many_connections_in_a_second() {
    let source = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 77));
    let quota = "connection_creation_rate";
    set(&mut connect(), "ip", &source.to_string(), quota, Some(1.0));
    let connections: Vec<_> = (0..20)
        .map(|_| Client::connect_from(source, Broker::shared()).expect("the system accepts it"))
        .collect();
    let served = connections
        .into_iter()
        .filter_map(|mut client| client.try_call(0, &ApiVersionsRequest::default()).ok());
    let served = served.count();
    assert!((9..=12).contains(&served), "{served} of 20");
    set(&mut connect(), "ip", &source.to_string(), quota, None);
    let mut client = Client::connect_from(source, Broker::shared()).expect("accepted");
    client.call(0, &ApiVersionsRequest::default());
}

/// A topic with one batch of 81 KB, and a client id that may fetch at this rate.
fn limited_consumer(client: &mut Client, rate: f64) -> (String, String) {
    let topic = create_topic(client, "quota-empty", 1);
    assert_eq!(client.produce(&topic, 0, Batch::value(&"v".repeat(81_000)).bytes()).error_code, 0);
    let name = unique("limited");
    set(client, "client-id", &name, "consumer_byte_rate", Some(rate));
    (topic, name)
}

#[test]
fn a_fetch_over_the_quota_is_empty_on_every_connection() {
    let (topic, name) = limited_consumer(&mut connect(), 10_000.0);
    let request = fetch_request(&topic, 0, 0).with_session_epoch(0);
    let first = connect().named(&name).call(12, &request);
    assert_eq!((first.throttle_time_ms, first.responses.len()), (0, 1));
    for _ in 0..3 {
        let response = connect().named(&name).call(12, &request);
        assert!(response.throttle_time_ms > 0 && response.responses.is_empty());
        assert_eq!((response.error_code, response.session_id), (0, 0));
    }
    // A replica id does not help a client that is not a replica.
    let response = connect().named(&name).call(12, &request.with_replica_id(7.into()));
    assert_eq!(response.responses[0].partitions[0].error_code, 6);
}

#[test]
fn a_session_continues_after_an_empty_throttled_response() {
    let (topic, name) = limited_consumer(&mut connect(), 14_000.0);
    let mut client = connect().named(&name);
    let request = fetch_request(&topic, 0, 0).with_session_epoch(0);
    let session = client.call(12, &request).session_id;
    let request = request.with_session_id(session).with_topics(Vec::new());
    let throttled = client.call(12, &request.clone().with_session_epoch(1));
    assert!(throttled.throttle_time_ms > 0 && throttled.responses.is_empty());
    assert_eq!(throttled.session_id, session);
    set(&mut connect(), "client-id", &name, "consumer_byte_rate", None);
    let response = client.call(12, &request.with_session_epoch(2));
    assert!(
        response.responses[0].partitions[0].records.as_ref().is_some_and(|it| it.len() > 81_000)
    );
}

#[test]
fn a_batch_larger_than_the_quota_window_is_sent_at_most_once() {
    let (topic, name) = limited_consumer(&mut connect(), 1000.0);
    let topics = [(); 2].map(|()| {
        let response = connect().named(&name).call(12, &fetch_request(&topic, 0, 0));
        assert!(response.throttle_time_ms > 60_000);
        response.responses.len()
    });
    // Kafka never sends it; see docs/compat.md.
    assert_eq!(topics, [usize::from(Kind::selected() == Kind::Kelda), 0]);
}

/// Kafka exempts the request; see docs/compat.md.
#[test]
fn a_replica_id_is_not_exempt_on_a_client_listener() {
    let mut broker = Broker::start_kind(Kind::Kelda, &[]);
    broker.stop();
    let listeners =
        format!("PLAINTEXT://{},INTERNAL://127.0.0.1:{}", broker.address(), free_port_pair());
    broker.set("listeners", &format!("{listeners},CONTROLLER://{}", broker.controller()));
    broker.set("advertised.listeners", &listeners);
    broker.set(
        "listener.security.protocol.map",
        "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
    );
    broker.set("inter.broker.listener.name", "INTERNAL");
    broker.start_again();
    let mut client = broker.connect().named("claimant");
    alter(&mut client, "client-id", "claimant", "consumer_byte_rate", Some(1.0));
    let request = fetch_request("any", 0, 0).with_replica_id(2.into());
    assert!(client.call(12, &request).throttle_time_ms > 0);
}

#[test]
fn acks_0_counts_for_the_producer_quota() {
    let topic = create_topic(&mut connect(), "quota-acks-0", 1);
    let mut client = bound("producer_byte_rate", for_a_megabyte(10.5));
    let start = Instant::now();
    client.send(9, &produce_request(&topic, 0, 0, megabyte())).expect("sends");
    client.call(0, &ApiVersionsRequest::default());
    assert!(start.elapsed() >= Duration::from_millis(490), "{:?}", start.elapsed());
}

#[test]
fn auto_creation_counts_for_the_mutation_quota() {
    let mut client = bound("controller_mutation_rate", 0.001);
    let exists = |name: &str| connect().metadata(12, &[name], false).topics[0].error_code == 0;
    let (first, second) = (unique("auto"), unique("auto"));
    client.metadata(12, &[&first], true);
    assert!(wait_for(Duration::from_secs(60), || exists(&first).then_some(())).is_some());
    assert_eq!(client.metadata(12, &[&second], true).topics[0].error_code, 3);
    // The controller handles requests in order.
    create_topic(&mut connect(), "later", 1);
    assert!(!exists(&second));
}
