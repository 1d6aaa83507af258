//! Commands refuse input that has two readings, or no end.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::Result;
use integration::harness::{Broker, Kind, build_kelda};
use integration::wire::create_named;

use super::input::run;

/// Runs a command line, split at spaces, with endless input. Returns the output of its failure.
fn refusal(line: &str) -> Result<String> {
    let words: Vec<_> = line.split(' ').collect();
    let profiles = tempfile::tempdir()?;
    let mut command = Command::new(build_kelda());
    command.arg0(words[0]).args(&words[1..]).env("XDG_CONFIG_HOME", profiles.path());
    let output = command.stdin(File::open("/dev/zero")?).output()?;
    assert!(matches!(output.status.code(), Some(1 | 2)), "{line}: {output:?}");
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

fn with_topic() -> Broker {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    create_named(&mut broker.connect(), "t", 1, &[]);
    broker
}

#[test]
fn ambiguous_input_is_refused_with_both_readings() -> Result<()> {
    let broker = with_topic();
    for (words, readings) in [
        ("config set -t t retention.ms=8.760h", ["8760h", "8.76h"]),
        ("topic create u -c retention.ms=1m", ["1min", "30d"]),
        ("topic alter t -c retention.bytes=1.500GB", ["1500GB", "1.5GB"]),
        ("quota set --user u producer_byte_rate=100,000", ["100000", "100 "]),
        ("cluster rebalance --throttle 100Mb/s", ["100MB/s", "bits"]),
        ("topic trim t --before 06:00:00", ["T06:00:00", "06h00min00s"]),
        ("group reset g -t t --to-datetime 01/02/2027", ["2027-01-02", "2027-02-01"]),
        ("group reset g -t t --by-duration 3M", ["3min", "90d"]),
        ("consume t -e --since 20270103", ["2027-01-03", "1970-01-01T05:37:50.103"]),
        ("consume t -e -o s@1799161680", ["1799161680000", "1970-01-21"]),
        ("consume t -e -w value.n>1,000", ["1000", "1 "]),
        ("restore --at 202701031230", ["2027-01-03T12:30", "1976-06-04"]),
        ("bench paced --rate 10,000", ["10000", "10 "]),
        ("topic list --timeout 1,000", ["1000", "1 "]),
    ] {
        let said = refusal(&format!("kelda {words} -b {}", broker.address()))?;
        let advice = said.split_once("is ambiguous: write ").map(|it| it.1).unwrap_or_default();
        assert!(readings.iter().all(|it| advice.contains(it)), "{words}: {said}");
    }
    Ok(())
}

#[test]
fn durations_may_have_units() -> Result<()> {
    let broker = with_topic();
    let kelda = |words: &str| run(&format!("kelda {words} -b {}", broker.address()), b"");
    kelda("config set -t t retention.ms=1y --timeout 45s")?;
    assert!(String::from_utf8(kelda("config list -t t --timeout 45")?)?.contains("31536000000"));
    kelda("cluster status --wait 1min")?;
    kelda("bench requests -d 100ms -w 0s").map(drop)
}

#[test]
fn endless_input_is_refused() -> Result<()> {
    let broker = with_topic();
    let server = format!("--bootstrap-server {}", broker.address());
    for (line, expected) in [
        (format!("kelda produce t {server}"), "line 1 exceeds 256 MiB"),
        (format!("kelda user create u {server}"), "the password exceeds"),
        (format!("kelda topic list --command-config /dev/zero {server}"), "exceeds 16 MiB"),
        (format!("kelda profile set p --secret sasl.password {server}"), "exceeds 1 MiB"),
        ("kelda serve --check /dev/zero".to_owned(), "exceeds 16 MiB"),
        (format!("kafka-delete-records --offset-json-file /dev/zero {server}"), "exceeds 64 MiB"),
        (format!("kafka-acls --remove --topic t {server}"), "No answer on standard input"),
    ] {
        let said = refusal(&line)?;
        assert!(said.contains(expected), "{line}: {said}");
    }
    Ok(())
}

#[test]
fn refusing_an_endless_line_needs_less_than_twice_its_limit_in_memory() -> Result<()> {
    let broker = with_topic();
    let script = r#"ulimit -d 524288 && exec "$0" produce t -b "$1" < /dev/zero"#;
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", script]).arg(build_kelda()).arg(broker.address()).output()?;
    let errors = String::from_utf8(output.stderr)?;
    assert!(output.status.code() == Some(1) && errors.contains("exceeds 256 MiB"), "{errors}");
    Ok(())
}

#[test]
fn a_large_record_still_arrives() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    create_named(&mut broker.connect(), "t", 1, &[("max.message.bytes", "30000000")]);
    let line = [vec![b'x'; 20 << 20], vec![b'\n']].concat();
    run(&format!("kelda produce t -b {}", broker.address()), &line)?;
    assert!(run(&format!("kelda consume t -e -b {}", broker.address()), b"")? == line);
    Ok(())
}
