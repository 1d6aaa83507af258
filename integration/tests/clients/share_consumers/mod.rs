//! Share groups with Kafka's own consumer and tools (KIP-932), and across crashes.

use std::process::{Command, Output};

use integration::harness::{Broker, kafka_script, repository};
use integration::wire::unique;

/// Locks that end soon, so that nobody waits long for what another has kept.
const SETTINGS: [(&str, &str); 4] = [
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.share.record.lock.duration.ms", "3000"),
    ("share.coordinator.state.topic.num.partitions", "4"),
    ("group.share.heartbeat.interval.ms", "5000"),
];

fn text(output: &Output) -> String {
    let all = [&*output.stdout, b"\n", &*output.stderr].concat();
    String::from_utf8_lossy(&all).into_owned()
}

fn tool(class: &str, words: &[&str]) -> String {
    let output =
        kafka_script().args(["tool", class]).args(words).output().expect("the tool starts");
    assert!(output.status.success(), "{class} {words:?}: {}", text(&output));
    text(&output)
}

#[test]
fn kafkas_own_share_consumers_share_release_and_take_over() {
    let broker = Broker::start(&SETTINGS);
    let libraries = kafka_script().arg("fetch").output().expect("Kafka's libraries");
    let libraries = String::from_utf8_lossy(&libraries.stdout).trim().to_owned();
    let output = Command::new("java")
        .args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(format!("{libraries}/*"))
        .arg(repository().join("integration/tests/clients/share_consumers/ShareConsumers.java"))
        .args([&*broker.address(), &unique("share"), &unique("share-group")])
        .output()
        .expect("java starts");
    let said = text(&output);
    assert!(output.status.success(), "{said}\n{}", broker.log_tail());
    let shown: Vec<_> = said.lines().filter_map(|line| line.split(' ').next()).take(5).collect();
    assert_eq!(shown, ["shared", "released", "timed", "implicit", "deleted"], "{said}");
}

#[test]
fn kafkas_own_tools_work_with_share_groups() {
    let broker = Broker::start(&SETTINGS);
    let (address, topic, group) = (broker.address(), unique("share-tools"), unique("share-tools"));
    let server = ["--bootstrap-server", &*address];
    let of_group = |words: &[&str]| {
        let all = [&server[..], &["--group", &group], words].concat();
        tool("org.apache.kafka.tools.consumer.group.ShareGroupCommand", &all)
    };
    tool(
        "org.apache.kafka.tools.TopicCommand",
        &[&server[..], &["--create", "--topic", &topic, "--partitions", "2"]].concat(),
    );
    tool(
        "org.apache.kafka.tools.ProducerPerformance",
        &[
            "--topic",
            &topic,
            "--num-records",
            "1000",
            "--record-size",
            "10",
            "--throughput",
            "-1",
            "--producer-props",
            &format!("bootstrap.servers={address}"),
        ],
    );
    // A group that nobody has read with begins where it is told to.
    let all_topics = ["--reset-offsets", "--to-earliest", "--topic", &topic, "--execute"];
    let reset = of_group(&all_topics);
    assert!(reset.contains(&topic), "{reset}");
    let offsets = of_group(&["--describe", "--offsets"]);
    assert_eq!(offsets.matches(&*topic).count(), 2, "{offsets}");
    let said = tool(
        "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
        &[
            &server[..],
            &[
                "--group",
                &group,
                "--topic",
                &topic,
                "--max-messages",
                "100",
                "--timeout-ms",
                "60000",
            ],
        ]
        .concat(),
    );
    assert!(said.contains("Processed a total of 100 messages"), "{said}");
    let said = tool(
        "org.apache.kafka.tools.ShareConsumerPerformance",
        &[&server[..], &["--group", &group, "--topic", &topic, "--num-records", "800"]].concat(),
    );
    assert!(!said.contains("WARNING"), "{said}");
    let listed = tool(
        "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
        &[&server[..], &["--list"]].concat(),
    );
    assert!(listed.contains(&*group), "{listed}");
    let state = of_group(&["--describe", "--state"]);
    assert!(state.contains("Empty"), "{state}");
    let deleted = of_group(&["--delete"]);
    assert!(deleted.contains("successful"), "{deleted}");
}
