//! The commands that inspect and operate a cluster, over SASL_SSL and under ACLs.

use integration::harness::eventually;
use serde_json::{Value, json};

use super::rig::Rig;

#[test]
fn an_administrator_operates_the_cluster() {
    let rig = Rig::start(&[]);
    rig.add_user("alice", &["-o all --topic * --group * --cluster"]);
    let alice = rig.scram("alice");
    rig.admin("topic create t -p 1", "").ok();
    rig.admin("produce t", "a\nb\n").ok();
    let entry = json!({"topic": "t", "partition": 0, "replicas": [1], "offset": 1});
    rig.write("plan", &json!({"partitions": [entry]}).to_string());
    let reassign = "kafka-reassign-partitions SERVER --reassignment-json-file plan";
    for (line, expected) in [
        ("kelda cluster status", "is healthy"),
        ("kelda doctor", "over SASL_SSL"),
        (&format!("{reassign} --execute --throttle 1000"), "Successfully started"),
        (&format!("{reassign} --verify"), "Clearing topic-level throttles"),
        ("kafka-leader-election SERVER --election-type preferred --topic t --partition 0", "t-0"),
        ("kafka-log-dirs SERVER --describe", r#""partition":"t-0""#),
        ("kafka-delete-records SERVER --offset-json-file plan", "low_watermark: 1"),
        ("kafka-features SERVER --command-config client.properties describe", "metadata.version"),
    ] {
        let line = line.replace("SERVER", &format!("--bootstrap-server {}", rig.address("SECURE")));
        let output = if line.contains("--command-config") {
            super::rig::outcome(&mut rig.command(&line), "").ok()
        } else {
            rig.run(&alice, &line, "").ok()
        };
        assert!(output.contains(expected), "{line}: {output}");
    }
    let consumer = "kafka-console-consumer --topic t --group g --from-beginning --max-messages 1";
    rig.run(&alice, &format!("{consumer} --bootstrap-server {}", rig.address("SECURE")), "").ok();
    assert!(rig.run(&alice, "kelda group timeline g", "").ok().contains("joined"));
}

#[test]
fn what_the_acls_deny_is_reported_as_unknown() -> anyhow::Result<()> {
    let rig = Rig::start(&[]);
    rig.add_user("bob", &["-o describe --topic t --group g"]);
    let bob = rig.scram("bob");
    rig.admin("topic create t -p 1", "").ok();
    rig.admin("produce t", "a\n").ok();
    rig.admin("group reset g -t t --to-earliest --execute", "").ok();

    let lag = eventually(|| rig.run(&bob, "kelda group lag g --json", "").succeeded())?;
    let lag: Value = serde_json::from_str(&lag)?;
    assert_eq!((&lag[0]["lag"], &lag[0]["lag_seconds"]), (&json!(1), &Value::Null));
    let status = rig.run(&bob, "kelda cluster status", "");
    status.fails(1, &["is unknown", "DESCRIBE on the cluster"]);
    rig.add_user("carol", &["-o describe --cluster"]);
    let status = rig.run(&rig.scram("carol"), "kelda cluster status", "");
    status.fails(1, &["is unknown", "of the topics: the ACLs deny DESCRIBE"]);
    rig.run(&bob, "kelda doctor --strict", "")
        .fails(6, &["DESCRIBE on the cluster", "DESCRIBE_CONFIGS"]);
    let election = format!(
        "kafka-leader-election --election-type preferred --all-topic-partitions --bootstrap-server {}",
        rig.address("SECURE")
    );
    rig.run(&bob, &election, "").fails(1, &["Not authorized to perform leader election"]);
    Ok(())
}
