//! Topics' names, their creation, and configs: O120 to O123.

use std::time::Duration;

use integration::harness::wait_for;
use integration::wire::requests::{produce_request, text, topic_name};
use integration::wire::{Client, create_topic, create_topic_with, unique};
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource as Resource, AlterableConfig as Change,
};
use kafka_protocol::messages::{
    AlterConfigsRequest, BrokerId, CreateTopicsRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest,
};

use super::connect;

const LIMIT: Duration = Duration::from_secs(30);
/// Resource type of topics.
const TOPIC: i8 = 2;
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

fn topic(name: &str) -> CreatableTopic {
    CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(1)
        .with_replication_factor(1)
}

fn create(
    client: &mut Client,
    topics: Vec<CreatableTopic>,
    validate: bool,
) -> Vec<CreatableTopicResult> {
    let request = CreateTopicsRequest::default()
        .with_topics(topics)
        .with_timeout_ms(30_000)
        .with_validate_only(validate);
    client.call(7, &request).topics
}

fn code(client: &mut Client, topic: CreatableTopic) -> (i16, String) {
    let result = create(client, vec![topic], true).remove(0);
    (result.error_code, result.error_message.map(|text| text.to_string()).unwrap_or_default())
}

#[test]
fn o120_names_follow_kafkas_rule() {
    let mut client = connect();
    let long = "x".repeat(249);
    let too_long = "x".repeat(250);
    for (name, due) in [
        ("a-1.B_2", 0),
        (&*long, 0),
        ("..a", 0),
        ("", 17),
        (".", 17),
        ("..", 17),
        (&*too_long, 17),
        ("a b", 17),
        ("a/b", 17),
        ("../x", 17),
        ("a:b", 17),
        ("ä", 17),
        ("a\0b", 17),
        ("a\n", 17),
    ] {
        let (code, message) = code(&mut client, topic(name));
        assert_eq!(code, due, "{name:?}: {message}");
    }
    // As metrics would not tell them apart.
    let name = unique("o120.one");
    assert_eq!(create(&mut client, vec![topic(&name)], false)[0].error_code, 0);
    let (code, message) = code(&mut client, topic(&name.replace('.', "_")));
    assert_eq!(code, 17, "{message}");
    assert!(message.contains("collides"), "{message}");
}

#[test]
fn o121_what_cannot_be_made_is_told_with_its_code() {
    let mut client = connect();
    let exists = create_topic(&mut client, "o121", 1);
    let new = || topic("o121-new");
    let config = |name: &str, value: Option<&str>| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(value.map(text))
    };
    let assignment = |partition: i32, brokers: &[i32]| {
        CreatableReplicaAssignment::default()
            .with_partition_index(partition)
            .with_broker_ids(brokers.iter().map(|id| BrokerId(*id)).collect())
    };
    let assigned = |list: Vec<CreatableReplicaAssignment>| {
        new().with_num_partitions(-1).with_replication_factor(-1).with_assignments(list)
    };
    for (what, asked, due) in [
        ("exists", topic(&exists), 36),
        ("no partitions", new().with_num_partitions(0), 37),
        ("partitions below -1", new().with_num_partitions(-2), 37),
        ("default partitions", new().with_num_partitions(-1), 0),
        ("no replicas", new().with_replication_factor(0), 38),
        ("more replicas than brokers", new().with_replication_factor(2), 38),
        ("default replicas", new().with_replication_factor(-1), 0),
        ("a config that is not known", new().with_configs(vec![config("no.such", Some("1"))]), 40),
        (
            "a config that is no number",
            new().with_configs(vec![config("retention.ms", Some("x"))]),
            40,
        ),
        ("a config without a value", new().with_configs(vec![config("retention.ms", None)]), 40),
        ("a good config", new().with_configs(vec![config("retention.ms", Some("1000"))]), 0),
        ("an assignment", assigned(vec![assignment(0, &[1])]), 0),
        ("an unknown broker", assigned(vec![assignment(0, &[9])]), 39),
        ("a broker twice", assigned(vec![assignment(0, &[1, 1])]), 39),
        ("no broker", assigned(vec![assignment(0, &[])]), 39),
        ("a gap in the partitions", assigned(vec![assignment(1, &[1])]), 39),
        ("a partition twice", assigned(vec![assignment(0, &[1]), assignment(0, &[1])]), 39),
        ("assignment and count", assigned(vec![assignment(0, &[1])]).with_num_partitions(1), 42),
    ] {
        let (code, message) = code(&mut client, asked);
        assert_eq!(code, due, "{what}: {message}");
    }
    let good = unique("o121-good");
    let results = create(
        &mut client,
        vec![topic(&good), topic("bad name"), topic("o121-twice"), topic("o121-twice")],
        false,
    );
    let code_of = |name: &str| {
        let found = results.iter().find(|result| result.name == topic_name(name));
        found.map(|result| result.error_code)
    };
    assert_eq!(code_of(&good), Some(0), "each topic by itself: {results:?}");
    assert_eq!(code_of("bad name"), Some(17), "{results:?}");
    assert_eq!(code_of("o121-twice"), Some(42), "{results:?}");
}

#[test]
fn more_replicas_in_sync_than_there_can_be() {
    let mut client = connect();
    let topic = create_topic_with(&mut client, "min-isr", 1, &[("min.insync.replicas", "2")]);
    for acks in [-1, 1] {
        let request =
            produce_request(&topic, 0, acks, integration::wire::batch::Batch::value("x").bytes());
        let answer = client.call(9, &request).responses.remove(0).partition_responses.remove(0);
        assert_eq!(answer.error_code, 0, "acks {acks}: one replica is all there is");
    }
}

fn change(name: &str, operation: i8, value: Option<&str>) -> Change {
    Change::default()
        .with_name(text(name))
        .with_config_operation(operation)
        .with_value(value.map(text))
}

fn alter(client: &mut Client, topic: &str, changes: Vec<Change>, validate: bool) -> (i16, String) {
    let resource = Resource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configs(changes);
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(validate);
    let result = client.call(1, &request).responses.remove(0);
    (result.error_code, result.error_message.map(|text| text.to_string()).unwrap_or_default())
}

fn describe(
    client: &mut Client,
    topic: &str,
    keys: Option<&[&str]>,
) -> Vec<DescribeConfigsResourceResult> {
    let keys = keys.map(|keys| keys.iter().map(|key| text(key)).collect());
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic))
        .with_configuration_keys(keys);
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true)
        .with_include_documentation(true);
    client.call(4, &request).results.remove(0).configs
}

fn value(client: &mut Client, topic: &str, name: &str) -> (Option<String>, i8) {
    let found = describe(client, topic, Some(&[name])).remove(0);
    (found.value.map(|text| text.to_string()), found.config_source)
}

/// Waits until a config has this value: Apache Kafka answers a change before every reader sees it.
fn until(client: &mut Client, topic: &str, name: &str, due: (&str, bool)) {
    let mut last = (None, 0);
    let seen = wait_for(LIMIT, || {
        last = value(client, topic, name);
        (last.0.as_deref() == Some(due.0) && (last.1 == OWN) == due.1).then_some(())
    });
    assert!(seen.is_some(), "{name}: {last:?} where {due:?} is due");
}

/// `source` of a topic's own config.
const OWN: i8 = 1;

#[test]
fn o122_wrong_changes_are_refused_and_change_nothing() {
    let mut client = connect();
    let topic = create_topic_with(&mut client, "o122", 1, &[("retention.ms", "1000")]);
    for (what, changes, due) in [
        ("append to a number", vec![change("retention.ms", APPEND, Some("1"))], 40),
        ("subtract from a number", vec![change("retention.ms", SUBTRACT, Some("1"))], 40),
        ("a wrong value", vec![change("retention.ms", SET, Some("soon"))], 40),
        ("a value out of range", vec![change("min.insync.replicas", SET, Some("0"))], 40),
        ("no value", vec![change("retention.ms", SET, None)], 42),
        ("an unknown config", vec![change("no.such", SET, Some("1"))], 40),
        (
            "a config twice",
            vec![change("retention.ms", SET, Some("1")), change("retention.ms", DELETE, None)],
            42,
        ),
        ("an unknown operation", vec![change("retention.ms", 9, Some("1"))], 42),
        (
            "one good, one wrong",
            vec![change("retention.bytes", SET, Some("7")), change("segment.ms", SET, Some("x"))],
            40,
        ),
        ("an unknown policy", vec![change("cleanup.policy", APPEND, Some("shred"))], 40),
    ] {
        let (code, message) = alter(&mut client, &topic, changes, false);
        assert_eq!(code, due, "{what}: {message}");
    }
    assert_eq!(
        alter(
            &mut client,
            "no-such-topic-o122",
            vec![change("retention.ms", SET, Some("1"))],
            false
        )
        .0,
        3
    );
    assert_eq!(value(&mut client, &topic, "retention.ms"), (Some("1000".into()), OWN));
    assert_ne!(value(&mut client, &topic, "retention.bytes").1, OWN);

    let set = || vec![change("retention.ms", SET, Some("2000"))];
    assert_eq!(alter(&mut client, &topic, set(), true).0, 0);
    assert_eq!(
        value(&mut client, &topic, "retention.ms").0.as_deref(),
        Some("1000"),
        "only looked at"
    );
    assert_eq!(alter(&mut client, &topic, set(), false).0, 0);
    until(&mut client, &topic, "retention.ms", ("2000", true));
    assert_eq!(
        alter(&mut client, &topic, vec![change("cleanup.policy", APPEND, Some("compact"))], false)
            .0,
        0
    );
    until(&mut client, &topic, "cleanup.policy", ("delete,compact", true));
    assert_eq!(
        alter(
            &mut client,
            &topic,
            vec![change("cleanup.policy", SUBTRACT, Some("compact"))],
            false
        )
        .0,
        0
    );
    until(&mut client, &topic, "cleanup.policy", ("delete", true));
    assert_eq!(alter(&mut client, &topic, vec![change("retention.ms", DELETE, None)], false).0, 0);
    until(&mut client, &topic, "retention.ms", ("604800000", false));
}

#[test]
fn o122_the_old_request_replaces_all_that_a_topic_has() {
    let mut client = connect();
    let topic = create_topic_with(
        &mut client,
        "o122-old",
        1,
        &[("retention.ms", "1000"), ("segment.ms", "5000")],
    );
    let config =
        AlterableConfig::default().with_name(text("retention.ms")).with_value(Some(text("3000")));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(&topic))
        .with_configs(vec![config]);
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(client.call(2, &request).responses[0].error_code, 0);
    until(&mut client, &topic, "retention.ms", ("3000", true));
    assert_ne!(value(&mut client, &topic, "segment.ms").1, OWN);
}

#[test]
fn o123_configs_are_described_with_source_synonyms_and_documentation() {
    let mut client = connect();
    let topic = create_topic_with(&mut client, "o123", 1, &[("retention.ms", "1000")]);
    let two = describe(&mut client, &topic, Some(&["retention.ms", "segment.bytes"]));
    let mut names: Vec<_> = two.iter().map(|config| config.name.to_string()).collect();
    names.sort();
    assert_eq!(names, ["retention.ms", "segment.bytes"]);
    let retention = two.iter().find(|config| &*config.name == "retention.ms").expect("asked for");
    let synonyms: Vec<_> = retention
        .synonyms
        .iter()
        .map(|synonym| {
            (synonym.name.to_string(), synonym.value.as_deref().map(str::to_owned), synonym.source)
        })
        .collect();
    // Of a broker config that nobody set there is no synonym.
    assert_eq!(synonyms, [("retention.ms".to_owned(), Some("1000".to_owned()), OWN)]);
    let segment = two.iter().find(|config| &*config.name == "segment.bytes").expect("asked for");
    let synonyms: Vec<_> =
        segment.synonyms.iter().map(|synonym| (synonym.name.to_string(), synonym.source)).collect();
    assert_eq!(synonyms, [("log.segment.bytes".to_owned(), 5)]);
    assert_eq!(
        (retention.config_type, retention.is_sensitive, retention.read_only),
        (5, false, false)
    );
    assert!(retention.documentation.as_deref().is_some_and(|text| !text.is_empty()));
    let all = describe(&mut client, &topic, None);
    let kafkas = all.iter().filter(|config| !config.name.starts_with("kelda."));
    assert_eq!(kafkas.count(), 37);
}
