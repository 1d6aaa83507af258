//! The compatibility suite without Docker: every stock client against a broker, and what it says held against what is recorded.
//!
//! `UPDATE_GOLDEN=1` records it, for the broker that `KELDA_TEST_BROKER` names, and writes `docs/compat.md`.

use integration::compat::{Results, Said, clients, page};
use integration::harness::{Broker, Kind, repository};

fn client(name: &str) {
    let results =
        Results::of_run(name, Broker::shared()).unwrap_or_else(|error| panic!("{error:#}"));
    let failed: Vec<_> =
        results.features.iter().filter(|(_, said)| matches!(said, Said::Failed(_))).collect();
    assert!(failed.is_empty(), "{failed:#?}");
    let kind = Kind::selected();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        results.record(name, kind).expect("recorded");
    }
    // A package of the system has the system's version.
    let recorded = Results::recorded(name, kind).unwrap_or_else(|error| panic!("{error:#}"));
    assert_eq!(results.features, recorded.features, "what {name} says has changed");
}

macro_rules! clients {
    ($($test:ident: $name:literal,)*) => {
        const ALL: &[&str] = &[$($name),*];

        $(#[test]
        fn $test() {
            client($name);
        })*
    };
}

clients! {
    java_4_4: "java-4.4",
    java_3_9: "java-3.9",
    java_2_8: "java-2.8",
    java_1_1: "java-1.1",
    java_0_11: "java-0.11",
    kafka_tools: "kafka-tools",
    confluent_kafka: "confluent-kafka",
    kafka_python: "kafka-python",
    aiokafka: "aiokafka",
    franz_go: "franz-go",
    sarama: "sarama",
    segmentio: "segmentio",
    kafkajs: "kafkajs",
    rdkafka: "rdkafka",
    kcat: "kcat",
}

#[test]
fn every_client_of_the_list_has_a_test() {
    let listed: Vec<_> =
        clients().expect("clients.tsv").into_iter().map(|client| client.name).collect();
    assert_eq!(listed, ALL);
}

#[test]
fn a_broker_that_is_not_there_fails_everything() {
    // Nobody listens on port 1 of this machine.
    let results =
        Results::of_run("franz-go", "127.0.0.1:1").unwrap_or_else(|error| panic!("{error:#}"));
    let wrong: Vec<_> =
        results.features.iter().filter(|(_, said)| !matches!(said, Said::Failed(_))).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_page_is_fresh() {
    let path = repository().join("docs/compat.md");
    let fresh = page().unwrap_or_else(|error| panic!("{error:#}"));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &fresh).expect("written");
    }
    let there = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(there == fresh, "docs/compat.md is stale: make compat-docs");
}
