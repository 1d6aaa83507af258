//! Text that a client chose stays text in logs, HTTP pages and the output of commands.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Kind, build_kelda, eventually, free_port_pair, http};
use integration::load::commit;
use integration::scrape::Scrape;
use integration::wire::batch::Batch;
use integration::wire::create_named;
use integration::wire::transactions::{Generation, Transactional};
use serde_json::Value;

use super::input::run;
use super::monitoring::{check_page, join_classic};

const NAME: &str = "x\nFORGED\r\x1b[2J\u{9b}\u{2028}\u{202e}";
const ESCAPED: &str = r"x\nFORGED\r\u001b[2J\u009b\u2028\u202e";

#[track_caller]
fn assert_escaped(text: &str) {
    let has_control = text.contains(['\r', '\x1b', '\u{9b}', '\u{2028}', '\u{202e}']);
    assert!(text.contains(r"x\nFORGED") && !text.contains("\nFORGED") && !has_control, "{text:?}");
}

/// A broker with a group, a transactional id, a client and a record that are all [`NAME`].
fn start(log_format: &str) -> Result<(Broker, String)> {
    let admin = format!("127.0.0.1:{}", free_port_pair());
    let settings = [
        ("kelda.admin.listener", &*admin),
        ("kelda.log.format", log_format),
        ("kelda.metrics.dialects", "jmx,exporter,confluent,strimzi,reporter,msk"),
    ];
    let broker = Broker::start_kind(Kind::Kelda, &settings);
    let mut client = broker.connect().named(NAME);
    create_named(&mut client, "t", 1, &[]);
    assert_eq!(client.produce("t", 0, Batch::value(NAME).bytes()).error_code, 0);
    commit(&mut client, NAME, "t", 0);
    join_classic(&mut client, NAME)?;
    let mut producer = Transactional::named(&mut client, NAME, Generation::Second, 600_000);
    producer.write(&mut client, "t", 0, "aborted");
    producer.restart(&mut client);
    Ok((broker, admin))
}

#[test]
fn json_logs_keep_values_and_logger_names() -> Result<()> {
    let (mut broker, _) = start("json")?;
    broker.stop();
    let log = broker.log();
    assert_escaped(&log);
    let events: Vec<Value> = log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let fenced = events.iter().find(|event| {
        event["target"].as_str().is_some_and(|it| it.starts_with("broker::coordinator::txn"))
    });
    let fenced = fenced.and_then(Value::as_object).with_context(|| log.clone())?;
    assert!(fenced.values().any(|value| value == NAME), "{fenced:?}");
    Ok(())
}

#[test]
fn names_and_records_cannot_control_a_terminal() -> Result<()> {
    let (broker, admin) = start("text")?;
    assert_escaped(&broker.log());
    assert_escaped(&http::get(&admin, "/groups/x%0AFORGED%1B/timeline")?.body);
    let bootstrap = format!("--bootstrap-server {}", broker.address());
    let output =
        |line: &str| anyhow::Ok(String::from_utf8(run(&format!("{line} {bootstrap}"), b"")?)?);
    for command in [
        "kelda group list",
        "kelda group lag",
        "kelda group describe NAME",
        "kelda group timeline NAME --admin ADMIN",
        "kelda group timeline NAME --admin ADMIN --json",
        "kelda txn list",
        "kelda txn describe NAME",
        "kafka-consumer-groups --list",
        "kafka-consumer-groups --describe --all-groups --members",
    ] {
        assert_escaped(&output(&command.replace("NAME", NAME).replace("ADMIN", &admin))?);
    }
    for command in [format!("kelda group delete {NAME}"), format!("kelda group lag {NAME}y")] {
        assert_escaped(&output(&command).expect_err("rejected").to_string());
    }
    assert_eq!(
        serde_json::from_str::<Value>(&output("kelda group list --json")?)?[0]["group"],
        NAME
    );

    let segment = broker.data().join("t-0/00000000000000000000.log");
    for command in [
        format!("kelda consume t -c 1 {bootstrap}"),
        format!(
            "kafka-console-consumer --topic t --partition 0 --offset 0 --max-messages 1 {bootstrap}"
        ),
        format!("kafka-dump-log --print-data-log --files {}", segment.display()),
    ] {
        assert!(String::from_utf8(run(&command, b"")?)?.contains(NAME), "{command} in a pipe");
        let line = format!("exec -a {}", command.replacen(' ', " \"$PROGRAM\" ", 1));
        let terminal = Command::new("script")
            .args(["-qec", &line, "/dev/null"])
            .env("SHELL", "/bin/bash")
            .env("PROGRAM", build_kelda())
            .output()?;
        let shown = String::from_utf8(terminal.stdout)?.replace("\r\n", r"\n");
        assert!(shown.contains(ESCAPED), "{command} on a terminal: {shown:?}");
    }
    Ok(())
}

#[test]
fn labels_survive_every_dialect() -> Result<()> {
    let (broker, admin) = start("text")?;
    let quota =
        "--alter --entity-type clients --entity-default --add-config producer_byte_rate=1000000";
    run(&format!("kafka-configs --bootstrap-server {} {quota}", broker.address()), b"")?;
    let mut client = broker.connect().named("# HELP a b\n\"} clientId=\\");
    let page = eventually(|| {
        client.produce("t", 0, Batch::value("v").bytes());
        let page = http::get(&admin, "/metrics")?.body;
        for label in ["clientId", "clientid"] {
            let series = format!(r##"_byte_rate{{{label}="# HELP a b\n\"}} clientId=\\"}} "##);
            ensure!(page.contains(&series), "no {series}");
        }
        Ok(page)
    })?;
    let scrape = Scrape::parse(&page).map_err(anyhow::Error::msg)?;
    let lags: Vec<_> = scrape.of("kafka_consumergroup_lag").map(|(_, lag)| lag).collect();
    assert_eq!(lags, [client.try_offset("t", 0, -1)? as f64]);
    check_page(&page)
}
