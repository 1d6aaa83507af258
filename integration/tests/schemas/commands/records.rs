//! Export and replay, binary formats, time ranges, groups and patterns.

use std::fs::{self, File};

use anyhow::{Result, ensure};
use integration::harness::{Broker, Kind, eventually};
use integration::load::commit;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use protocol_compat::ids::Timestamp;

use super::{Background, Shell};

fn start() -> (Broker, Shell) {
    let settings = [("group.initial.rebalance.delay.ms", "0"), ("log.retention.ms", "-1")];
    let broker = Broker::start_kind(Kind::Kelda, &settings);
    let shell = Shell::of(&broker.address());
    (broker, shell)
}

#[test]
fn an_export_is_replayed_byte_for_byte() -> Result<()> {
    let (broker, shell) = start();
    shell.ok("topic create source -p 3");
    shell.ok("topic create copy -p 3");
    let all: Vec<u8> = (0..=255).collect();
    let parts = [
        None,
        Some(&b""[..]),
        Some(b"null"),
        Some("\u{feff}\0\r\n\u{fffd}".as_bytes()),
        Some(&all),
    ];
    for (partition, key) in [2, 0, 2, 0, 2].into_iter().zip(parts) {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        for (timestamp, value) in [7_000, 0, -1, 1_700_000_000_123, 5].into_iter().zip(parts) {
            let headers = [(&b"z"[..], value), (b"", key), (b"z", Some(b"again"))];
            batch.push(NewRecord {
                timestamp: Timestamp(timestamp),
                key,
                value,
                headers: &headers,
            })?;
        }
        let (mut client, bytes) = (broker.connect(), batch.build()?);
        eventually(|| client.try_offset("source", partition, -1))?;
        assert_eq!(client.produce("source", partition, bytes.to_vec()).error_code, 0);
    }
    let export = shell.ok("consume source -e -J");
    shell.write("export", &export);
    shell.says("produce copy -J export", "", 0, "produced 25 records");
    let dump =
        |topic| shell.command(&format!("consume {topic} -e -f %p,%o,%T,%K,%k,%S,%s,%h;")).output();
    assert_eq!(dump("copy")?, dump("source")?);
    assert_eq!(shell.ok("consume copy -e -J"), export.replace("source", "copy"));

    shell.says("produce small -J export", "", 1, "`kelda topic create small -p ");
    shell.ok("topic create small -p 1");
    shell.says("produce small -J export", "", 1, "no partition 2");
    assert_eq!(shell.ok("consume small -e"), "", "a file is checked first");
    shell.ok("produce small -J export --repartition --new-timestamps");
    assert_eq!(shell.ok("consume small -e --since 1h -f x").len(), 25);
    shell.ok("topic create brief -p 3 -c retention.ms=60000");
    let fresh = "{\"payload\":\"new\"}\n";
    shell.says("produce brief -J", &format!("{fresh}{export}"), 1, "retention.ms=60000");
    assert_eq!(shell.ok("consume brief -e"), "", "a redirected file is checked first");
    shell.ok("produce brief -J export --accept-expired");
    let large = format!("{{\"payload\":\"{:1000}\"}}\n", "").repeat(1_100);
    for (topic, configs, input, reason) in [
        (
            "stamped",
            "message.timestamp.type=LogAppendTime",
            r#"{"payload":"","ts":5}"#,
            "--new-timestamps",
        ),
        (
            "strict",
            "message.timestamp.after.max.ms=1h",
            r#"{"payload":"","ts":99999999999999}"#,
            "after.max.ms",
        ),
        ("tiny", "retention.bytes=1KiB -c segment.bytes=1MiB", &large, "retention.bytes"),
    ] {
        shell.ok(&format!("topic create {topic} -p 1 -c {configs}"));
        shell.says(&format!("produce {topic} -J"), &format!("{fresh}{input}"), 1, reason);
        assert_eq!(shell.ok(&format!("consume {topic} -e")), "");
    }
    shell.ok("config set --cluster log.retention.ms=1d");
    shell.says("produce absent -J export --repartition", "", 1, "would expire at once");
    shell.says("topic describe absent", "", 3, "not found");
    Ok(())
}

#[test]
fn a_malformed_export_sends_nothing() {
    let (_broker, shell) = start();
    for (line, reason) in [
        (r#"{"key":"k","value":"v"}"#, "payload is missing"),
        (r#"{"payload":"v","timestamp":1}"#, "unknown field timestamp"),
        (r#"{"payload":"edited","payload_base64":"/w=="}"#, "differ"),
        (r#"{"payload":"v","headers":["name"]}"#, "alternates"),
        (r#"{"payload":"v","partition":-1}"#, "no partition -1"),
        (r#"{"payload":"cut"#, "line 1: expected one JSON object"),
    ] {
        shell.says("produce t -J", line, 1, reason);
    }
    assert_eq!(shell.ok("consume t -e"), "");
}

#[test]
fn integers_hex_and_base64_are_read_and_printed() {
    let (_broker, shell) = start();
    shell.run("produce t -K : -Z --key-format int32 --value-format hex", "-2:00 FF\n7:\n", 0);
    let print =
        |key, value| format!("consume t -e -f %k=%s(%S) --key-format {key} --value-format {value}");
    assert_eq!(shell.ok(&print("int32", "base64")), "-2=AP8=(2)7=(-1)");
    assert_eq!(shell.ok(&print("hex", "int16")), "fffffffe=255(2)00000007=(-1)");
    shell.says(&print("int64", "hex"), "", 1, "int64 cannot have 4 bytes");
    for (format, text) in [("int16", "32768"), ("hex", "abc"), ("hex", "+1"), ("base64", "!")] {
        shell.says(&format!("produce t --value-format {format}"), text, 1, "is not valid");
    }
}

#[test]
fn a_group_commits_exactly_what_was_printed() -> Result<()> {
    let (broker, shell) = start();
    let lines: Vec<_> = (1..=6).map(|it| format!(r#"{{"payload":"{it}","ts":{it}000}}"#)).collect();
    shell.run("produce t -J", &lines.join("\n"), 0);
    assert_eq!(shell.ok("consume t --since 2000 --until 1970-01-01T00:00:04 -f %s"), "23");
    assert_eq!(shell.run("consume t -o -2 --until 2100-01-01 -f %s", "", 4)[0], "56");
    let full = shell.command("consume t -g g -e").stdout(File::create("/dev/full")?).output()?;
    assert_eq!(full.status.code(), Some(1));
    for (limit, expected) in
        [("-c 1", "1"), ("--until 4000", "23"), ("--until 2000", ""), ("-e", "456"), ("-e", "")]
    {
        assert_eq!(shell.ok(&format!("consume t -g g -f %s {limit}")), expected, "{limit}");
    }
    commit(&mut broker.connect(), "g", "t", 99);
    assert_eq!(
        shell.run("consume t -g g -f %s -e", "", 4)[0],
        "123456",
        "an offset beyond the end"
    );
    Ok(())
}

#[test]
fn a_pattern_reads_present_and_future_topics() -> Result<()> {
    let (_broker, shell) = start();
    for topic in ["log-a", "log-b", "catalog-a"] {
        shell.run(&format!("produce {topic}"), "old", 0);
    }
    assert_eq!(shell.ok("consume -r log-.{1,2} -e -g g -f %t,"), "log-a,log-b,");
    assert_eq!(shell.ok("consume -r .* -e -g g -f %t,"), "catalog-a,");
    shell.says("consume -r none.* -e", "", 3, "no topic matches");
    shell.says("consume -r ( -e", "", 2, "invalid pattern");

    let path = shell.home.path().join("output");
    let mut follow = shell.command("consume -r log-.* -o -1 -f %s,");
    let _consumer = Background(follow.stdout(File::create(&path)?).spawn()?);
    let await_output = |expected: &str| {
        eventually(|| {
            ensure!(fs::read_to_string(&path)? == expected);
            Ok(())
        })
    };
    await_output("old,old,")?;
    shell.ok("topic delete log-a");
    shell.run("produce log-c", "1\n2", 0);
    await_output("old,old,1,2,")
}
