//! The same requests on Kelda and on Apache Kafka, alone and in one cluster.

use anyhow::Result;
use integration::harness::{Broker, Cluster, Kind};

use super::script::Script;
use super::state::Stored;
use super::support::{SECURED, SaslListener};

type Steps = Vec<(String, String)>;

fn run(nodes: &[Broker], sasl: &SaslListener, parts: impl FnOnce(&mut Script<'_>)) -> Steps {
    let mut script = Script::new(nodes, sasl);
    parts(&mut script);
    script.steps
}

fn assert_same(kafka: &Steps, kelda: &Steps) {
    let different = kafka.iter().zip(kelda).filter(|(kafka, kelda)| kafka.1 != kelda.1);
    let report = different.take(12).map(|((step, kafka), (_, kelda))| {
        let same = kafka.chars().zip(kelda.chars()).take_while(|(a, b)| a == b).count();
        let part =
            |text: &str| text.chars().skip(same.saturating_sub(150)).take(400).collect::<String>();
        format!("{step:.300}\n  Kafka: {}\n  Kelda: {}\n", part(kafka), part(kelda))
    });
    let report: String = report.collect();
    assert!(report.is_empty(), "{report}");
    assert_eq!(kafka.len(), kelda.len());
}

fn forwarded_parts(script: &mut Script<'_>) {
    script.acls();
    script.users();
    script.tokens();
}

#[test]
fn responses_equal_those_of_kafka() {
    let [kafka, kelda] = [Kind::Kafka, Kind::Kelda].map(|kind| {
        let (broker, sasl) = SaslListener::start(kind, &SECURED);
        run(&[broker], &sasl, |script| {
            script.random_acls(20);
            script.acl_validation();
            forwarded_parts(script);
            script.on_controller();
        })
    });
    assert_same(&kafka, &kelda);
    assert!(kelda.iter().any(|(_, response)| response.contains("error_code: 66")));
}

#[test]
fn responses_without_an_authorizer_or_a_secret_key_equal_those_of_kafka() {
    let [kafka, kelda] = [Kind::Kafka, Kind::Kelda].map(|kind| {
        let (broker, sasl) = SaslListener::start(kind, &[]);
        run(&[broker], &sasl, |script| {
            forwarded_parts(script);
            script.on_controller();
        })
    });
    assert_same(&kafka, &kelda);
    assert!(kelda.iter().any(|(_, response)| response.contains("error_code: 54")));
}

#[test]
fn each_broker_forwards_to_the_controller_of_the_other() {
    let [kafka, kelda] = [(Kind::Kelda, Kind::Kafka), (Kind::Kafka, Kind::Kelda)].map(|kinds| {
        let mut cluster = Cluster::start_pair(kinds.0, kinds.1, &SECURED);
        let broker = cluster.node(2);
        broker.stop();
        let sasl = SaslListener::add_to(broker, false);
        broker.start_again();
        run(&cluster.nodes, &sasl, forwarded_parts)
    });
    assert_same(&kafka, &kelda);
}

#[test]
fn a_directory_with_security_state_changes_hands() -> Result<()> {
    let snapshots = [("metadata.log.max.record.bytes.between.snapshots", "1")];
    let (mut broker, sasl) = SaslListener::start(Kind::Kafka, &[&SECURED[..], &snapshots].concat());
    let mut stored = Vec::new();
    for (name, next) in [("of-kafka", Kind::Kelda), ("of-kelda", Kind::Kafka)] {
        stored.push(Stored::new(name, &broker, &sasl));
        broker.stop();
        broker.become_kind(next);
        broker.start_again();
        stored.iter().try_for_each(|stored| stored.check(&broker, &sasl))?;
    }
    Ok(())
}
