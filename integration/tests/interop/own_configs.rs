//! What Apache Kafka 4.4 does to the configs that only Kelda knows (docs/migration.md).

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, Kind, eventually};
use integration::wire::requests::text;
use integration::wire::router::create_request;
use integration::wire::set_topic_config;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

const TOPIC: &str = "configured";
const CONFIGS: [(&str, &str); 3] = [
    ("confluent.value.schema.validation", "true"),
    ("kelda.durability", "page-cache"),
    ("retention.ms", "1234567"),
];

/// Waits until a node's own metadata has exactly these configs of the topic.
fn await_overrides(node: &Broker, expected: &[(&str, &str)]) -> Result<()> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(TOPIC))
        .with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    eventually(|| {
        let response = node.connect().try_call(4, &request)?;
        let own = response.results[0].configs.iter().filter(|it| it.config_source == 1);
        let mut found: Vec<_> =
            own.map(|it| (&*it.name, it.value.as_deref().unwrap_or_default())).collect();
        found.sort_unstable();
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
}

/// A node's first metadata snapshot that has the topic, as text.
fn snapshot_with_topic(node: &Broker) -> Result<String> {
    let files = fs::read_dir(node.data().join("__cluster_metadata-0"))?.flatten();
    let paths = files.map(|file| file.path());
    let snapshots = paths.filter(|path| path.extension().is_some_and(|it| it == "checkpoint"));
    let mut texts =
        snapshots.flat_map(fs::read).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    texts.find(|text| text.contains(TOPIC)).context("no snapshot has the topic")
}

#[test]
fn kelda_warns_of_the_topic_configs_that_kafka_drops_and_can_set_them_again() -> Result<()> {
    let settings = [("metadata.log.max.record.bytes.between.snapshots", "1")];
    let mut cluster = Cluster::start_pair(Kind::Kelda, Kind::Kafka, &settings);
    let mut client = cluster.node(1).connect();
    assert_eq!(client.call(7, &create_request(TOPIC, &[&[1]], &CONFIGS)).topics[0].error_code, 0);
    cluster.node(1).await_logged("configured:kelda.durability=page-cache");
    assert!(cluster.node(1).has_logged("configured:confluent.value.schema.validation=true"));

    let node = cluster.node(2);
    let snapshot = eventually(|| snapshot_with_topic(node))?;
    assert_eq!(CONFIGS.map(|(name, _)| snapshot.contains(name)), [false, false, true]);
    assert!(snapshot.contains("kelda.quorum.id"), "Kafka keeps unknown broker configs");

    node.stop();
    node.become_kind(Kind::Kelda);
    node.start_again();
    await_overrides(node, &CONFIGS[2..])?;
    await_overrides(cluster.node(1), &CONFIGS)?;
    for (name, value) in &CONFIGS[..2] {
        set_topic_config(&mut client, TOPIC, name, value);
    }
    await_overrides(cluster.node(2), &CONFIGS)
}
