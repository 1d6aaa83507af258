//! Commands do not succeed silently at something that the user hardly meant.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result};
use integration::harness::{Broker, Kind, build_kelda, skip};
use integration::load::commit;
use integration::wire::create_named;
use serde_json::{Value, json};

use super::input::run;

const OFFSETS: &str = "__consumer_offsets";

/// Runs a command line, split at spaces, without a terminal.
fn output(line: &str) -> Result<Output> {
    let words: Vec<_> = line.split(' ').collect();
    Ok(Command::new(build_kelda()).arg0(words[0]).args(&words[1..]).output()?)
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn with_offsets() -> Broker {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    create_named(&mut broker.connect(), "t", 1, &[]);
    commit(&mut broker.connect(), "g", "t", 0);
    broker
}

fn has_offsets(broker: &Broker) -> Result<bool> {
    let topics = run(&format!("kelda topic list --include-internal -b {}", broker.address()), b"")?;
    Ok(String::from_utf8(topics)?.contains(OFFSETS))
}

#[test]
fn json_keeps_binary_records_and_their_timestamp_type() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    create_named(&mut broker.connect(), "t", 1, &[("message.timestamp.type", "LogAppendTime")]);
    let address = broker.address();
    run(&format!("kelda produce t --raw -K : -b {address}"), b"k:\x80\n\xff:v\nk:v\n")?;
    let consumed = output(&format!("kelda consume t -e -J -b {address}"))?;
    assert!(consumed.status.success() && consumed.stderr.is_empty(), "{consumed:?}");
    let rows = serde_json::Deserializer::from_slice(&consumed.stdout).into_iter::<Value>();
    let fields = ["key_base64", "payload_base64", "payload", "tstype"];
    let rows = rows.map(|row| row.map(|row| json!(fields.map(|name| row[name].clone()))));
    assert_eq!(
        rows.collect::<Result<Value, _>>()?,
        json!([
            [null, "gA==", "\u{fffd}", "logappend"],
            ["/w==", null, "v", "logappend"],
            [null, null, "v", "logappend"]
        ])
    );
    Ok(())
}

#[test]
fn an_internal_topic_is_listed_and_deleted_only_on_request() -> Result<()> {
    let broker = with_offsets();
    let call =
        |command: &str| output(&format!("{command} --bootstrap-server {}", broker.address()));
    assert_eq!(call("kelda topic list")?.stdout, b"t\n");
    for command in [
        "kelda topic delete t --yes",
        "kelda topic delete --dry-run",
        "kafka-topics --delete --topic",
    ] {
        let refused = call(&format!("{command} {OFFSETS}"))?;
        assert!(
            !refused.status.success() && errors(&refused).contains("--allow-internal"),
            "{refused:?}"
        );
    }
    assert_eq!(call("kelda topic list")?.stdout, b"t\n");
    assert!(call("kafka-topics --delete --topic .*")?.status.success());
    assert!(call("kelda topic list")?.stdout.is_empty() && has_offsets(&broker)?);
    assert!(call(&format!("kelda topic delete {OFFSETS} --allow-internal"))?.status.success());
    assert!(!has_offsets(&broker)?);
    Ok(())
}

#[test]
fn deleting_an_internal_topic_asks_on_a_terminal() -> Result<()> {
    if Command::new("script").arg("--version").output().is_err() {
        skip("needs script from util-linux");
        return Ok(());
    }
    for (flag, answer, is_deleted) in [("", "\n", false), ("", "y\n", true), ("--yes", "", true)] {
        let broker = with_offsets();
        let line = format!(
            "\"$KELDA\" topic delete {OFFSETS} --allow-internal {flag} -b {}",
            broker.address()
        );
        let mut script = Command::new("script");
        script
            .args(["-qec", &line, "/dev/null"])
            .env("KELDA", build_kelda())
            .env("SHELL", "/bin/sh");
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut keyboard = child.stdin.take().context("a pipe")?;
        keyboard.write_all(answer.as_bytes())?;
        let screen = child.wait_with_output()?;
        let has_asked = String::from_utf8_lossy(&screen.stdout).contains("[y/N]");
        assert_eq!(
            (has_asked, screen.status.success()),
            (flag.is_empty(), is_deleted),
            "{screen:?}"
        );
        assert_eq!(has_offsets(&broker)?, !is_deleted);
    }
    Ok(())
}

#[test]
fn a_syntax_error_in_a_json_file_has_its_cause_and_its_line() -> Result<()> {
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(b"{\n  \"partitions\": [],\n}\n")?;
    for command in [
        "kafka-leader-election --election-type preferred --path-to-json-file",
        "kafka-delete-records --offset-json-file",
        "kafka-reassign-partitions --execute --reassignment-json-file",
        "kafka-reassign-partitions --generate --broker-list 1 --topics-to-move-json-file",
    ] {
        let (path, broker) = (file.path().display(), Broker::shared());
        let failed = output(&format!("{command} {path} --bootstrap-server {broker}"))?;
        let text = errors(&failed) + &String::from_utf8_lossy(&failed.stdout);
        assert!(!failed.status.success() && text.contains("trailing comma at line 3"), "{text}");
    }
    Ok(())
}

#[test]
fn no_part_of_a_json_file_is_ignored() -> Result<()> {
    let path = tempfile::NamedTempFile::new()?.into_temp_path();
    let entry = r#"{"topic":"t","partition":0,"replicas":[1]}"#;
    let (delete, verify) = (
        "kafka-delete-records --offset-json-file",
        "kafka-reassign-partitions --verify --reassignment-json-file",
    );
    for (command, file, reason) in [
        (delete, r#"{"partitions":[],"partitions":[]}"#.to_owned(), "\"partitions\" is repeated"),
        (
            delete,
            r#"{"comment":"a:b","partitions":[{"ofset":1}]}"#.to_owned(),
            "Unknown field \"ofset\"",
        ),
        (verify, format!(r#"{{"Partitions":[{entry}]}}"#), "Unknown field \"Partitions\""),
        (verify, format!(r#"{{"partitions":[{entry},{entry}]}}"#), "duplicate topic partitions"),
    ] {
        std::fs::write(&path, file)?;
        let failed = output(&format!(
            "{command} {} --bootstrap-server {}",
            path.display(),
            Broker::shared()
        ))?;
        let text = errors(&failed) + &String::from_utf8_lossy(&failed.stdout);
        assert!(!failed.status.success() && text.contains(reason), "{text}");
    }
    Ok(())
}

#[test]
fn a_duration_with_a_thousands_separator_changes_nothing() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    create_named(&mut broker.connect(), "t", 1, &[]);
    let kelda =
        |words: &str, input: &[u8]| run(&format!("kelda {words} -b {}", broker.address()), input);
    kelda("produce t --json", br#"{"ts": 1000000000000, "payload": "old"}"#)?;
    let before = kelda("topic describe t", b"")?;
    for words in [
        "config set -t t retention.ms=8,760h",
        "topic alter t -c retention.ms=604,800s",
        "topic trim t --before 2,160h --execute",
    ] {
        let refused = output(&format!("kelda {words} -b {}", broker.address()))?;
        assert!(
            !refused.status.success() && errors(&refused).contains("is ambiguous"),
            "{refused:?}"
        );
    }
    assert_eq!(kelda("topic describe t", b"")?, before);
    assert_eq!(kelda("consume t -e", b"")?, b"old\n");
    Ok(())
}
