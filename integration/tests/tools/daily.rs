//! The commands for daily work, against Kelda and, by `KELDA_TEST_BROKER=kafka`, against Apache Kafka.

use std::fs;
use std::io::{Seek, Write};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use integration::harness::{
    Broker, Cluster, Kind, build_kelda, eventually, free_port_pair, retry_write,
};
use integration::wire::router::Router;
use integration::wire::unique;
use kafka_protocol::messages::FindCoordinatorRequest;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A user with a home directory and a default profile.
struct Shell(TempDir);

impl Shell {
    fn of(broker: &str) -> Result<Self> {
        let shell = Self(tempfile::tempdir()?);
        shell.run(&format!("profile set main -b {broker}"), "")?;
        shell.run("profile use main", "")?;
        Ok(shell)
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.0.path()).env_clear().env("HOME", self.0.path());
        command
    }

    /// Splits the line at spaces. A `+` is a space within a word.
    fn output(&self, line: &str, input: &str) -> Result<Output> {
        let mut stdin = tempfile::tempfile()?;
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;
        let words = line.split(' ').map(|word| word.replace('+', " "));
        Ok(self.command(&build_kelda()).args(words).stdin(stdin).output()?)
    }

    /// Standard output, followed by standard error.
    fn ends_with(&self, code: i32, line: &str, input: &str) -> Result<String> {
        let output = self.output(line, input)?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.code() == Some(code), "{line}: {}: {text}", output.status);
        Ok(text)
    }

    fn run(&self, line: &str, input: &str) -> Result<String> {
        self.ends_with(0, line, input)
    }

    fn says(&self, code: i32, line: &str, part: &str) -> Result<()> {
        let text = self.ends_with(code, line, "")?;
        ensure!(text.contains(part), "{line}: {part:?} is not in {text}");
        Ok(())
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.output(&format!("{line} --json"), "")?.stdout)?)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<()> {
        Ok(fs::write(self.0.path().join(name), content)?)
    }

    /// A new topic, once its leaders serve it.
    fn topic(&self, options: &str) -> Result<String> {
        let name = unique("daily");
        self.run(&format!("topic create {name} {options}"), "")?;
        eventually(|| self.run(&format!("consume {name} -e"), ""))?;
        Ok(name)
    }
}

#[test]
fn configs_take_units_and_a_slip_changes_nothing() -> Result<()> {
    let broker = Broker::start(&[]);
    let (shell, id) = (Shell::of(&broker.address())?, 1);
    let topic = shell.topic("-p 2 -c retention.bytes=10GiB")?;
    for (owner, config, shown) in [
        (format!("--topic {topic}"), "retention.ms=36h", "129600000 (1.5 d)"),
        (format!("--broker {id}"), "log.cleaner.backoff.ms=20s", "20000 (20 s)"),
        ("--cluster".to_owned(), "message.max.bytes=2MiB", "2097152 (2 MiB)"),
        ("--group g".to_owned(), "consumer.session.timeout.ms=50s", "50000 (50 s)"),
        ("--client-metrics m".to_owned(), "interval.ms=2min", "120000 (2 min)"),
    ] {
        let (name, list) =
            (config.split('=').next().context("no name")?, format!("config list {owner}"));
        let is_listed = |is_wanted| {
            let text = shell.run(&list, "")?;
            ensure!(text.contains(shown) == is_wanted, "{text}");
            Ok(())
        };
        shell.says(0, &format!("config set {owner} {config} --dry-run"), "would set")?;
        shell.says(
            2,
            &format!("config set {owner} {config} {}=1", &name[1..]),
            &format!("nearest: {name}"),
        )?;
        is_listed(false)?;
        shell.says(0, &format!("config set {owner} {config}"), shown)?;
        eventually(|| is_listed(true))?;
        shell.says(0, &format!("config unset {owner} {name}"), "unset")?;
        eventually(|| is_listed(false))?;
    }
    shell.says(2, &format!("topic alter {topic} -c retention.ms=6m"), "for months")?;
    shell.says(1, &format!("topic alter {topic} -c retention.ms=1d -p 1"), "INVALID_PARTITIONS")?;
    shell.says(2, &format!("config set -t {topic} retention.ms=7"), "add the unit")?;
    shell.says(
        2,
        &format!("config set -t {topic} log.retention.ms=7d"),
        "nearest: retention.ms",
    )?;
    shell.says(3, "config list --topic absent", "not found")?;
    assert_eq!(
        shell.json(&format!("topic describe {topic}"))?[0]["configs"],
        json!({"retention.bytes": "10737418240"})
    );
    Ok(())
}

#[test]
fn quotas_are_set_listed_and_removed() -> Result<()> {
    let broker = Broker::start(&[]);
    let shell = Shell::of(&broker.address())?;
    shell.says(
        0,
        "quota set -u alice --default-client producer_byte_rate=1MiB",
        "1048576 (1 MiB/s)",
    )?;
    shell.run("quota set --ip 192.0.2.1 connection_creation_rate=5", "")?;
    shell.says(2, "quota set -u alice producer_bytes_rate=1", "expected producer_byte_rate")?;
    shell.says(2, "quota set -u alice producer_byte_rate=0", "positive")?;
    shell.says(2, "quota set -u * producer_byte_rate=1MiB", "no wildcard")?;
    let of_address = json!({"user": null, "client_id": null, "ip": "192.0.2.1", "quotas": {"connection_creation_rate": 5.0}});
    let of_user = json!({"user": "alice", "client_id": "<default>", "ip": null, "quotas": {"producer_byte_rate": 1048576.0}});
    let is = |expected: Value| {
        eventually(|| {
            shell.json("quota list").and_then(|it| (it == expected).then_some(()).context(it))
        })
    };
    is(json!([of_address, of_user]))?;
    shell.says(3, "quota unset -u alice producer_byte_rate", "has no")?;
    shell.run("quota unset -u alice --default-client producer_byte_rate", "")?;
    is(json!([of_address]))
}

#[test]
fn a_trim_shows_its_effect_first_and_listings_show_the_rest() -> Result<()> {
    let shell = Shell::of(Broker::shared())?;
    let (topic, group) = (shell.topic("-p 2")?, unique("reader"));
    let old = "{\"payload\":\"old\",\"partition\":0,\"ts\":".to_owned()
        + &(integration::wire::batch::now_ms() - 7_200_000).to_string()
        + "}\n";
    shell.run(&format!("produce {topic} --json"), &old.repeat(3))?;
    shell.run(&format!("produce {topic} -p 0"), "new\nnewer\n")?;
    shell.run(&format!("group reset {group} -t {topic} --to-offset 1 --execute"), "")?;
    let trim = format!("topic trim {topic}");
    shell.says(0, &format!("{trim} --before 1h"), "add --execute to delete 3 records")?;
    shell.says(
        0,
        &format!("{trim} --before 1h"),
        &format!("group {group} has not consumed 2 records"),
    )?;
    shell.says(2, &format!("{trim} --before-offset 4 --execute"), "ends at offset 0")?;
    shell.says(2, &format!("{trim} --before 7 --execute"), "needs a unit")?;
    shell.says(3, &format!("{trim} --all -p 2 --execute"), "no partition 2")?;
    assert_eq!(shell.run(&format!("consume {topic} -e"), "")?.lines().count(), 5);
    shell.says(0, &format!("{trim} --before 1h --execute"), "deleted 3 records")?;
    assert_eq!(shell.run(&format!("consume {topic} -e"), "")?, "new\nnewer\n");

    let described = &shell.json(&format!("topic describe {topic} --long"))?[0];
    let (first, groups) =
        (&described["partitions"][0], json!([{"group": group, "lag": 2, "lag_min": 2}]));
    assert_eq!(
        (&first["start_offset"], &first["end_offset"], &described["groups"]),
        (&json!(3), &json!(5), &groups)
    );
    let listed = shell.json("topic list --long")?;
    let listed = listed
        .as_array()
        .and_then(|it| it.iter().find(|it| it["name"] == topic))
        .context("not listed")?;
    assert_eq!((&listed["records"], &listed["groups"]), (&json!(2), &groups));
    ensure!(listed["local_bytes"].as_u64() > Some(0), "{listed}");
    let compacted = shell.topic("-c cleanup.policy=compact")?;
    shell.run(&format!("produce {compacted} -k key"), "value\n")?;
    shell.says(2, &format!("topic trim {compacted} --all"), "cleanup.policy")
}

#[test]
fn output_that_cannot_be_written_causes_no_panic_and_skips_no_change() -> Result<()> {
    let shell = Shell::of(Broker::shared())?;
    let closed = || std::io::pipe().map(|(_, writer)| Stdio::from(writer));
    let full = || fs::File::create("/dev/full").map(Stdio::from);
    let topic = shell.topic("-p 1")?;
    shell.run(&format!("produce {topic}"), "record\n")?;
    for (line, stdout, stderr, code) in [
        (&*format!("topic trim {topic} --all --execute"), closed()?, closed()?, 0),
        ("bench produce -a all -d 1", closed()?, closed()?, 0),
        ("version", closed()?, closed()?, 0),
        ("txn hanging missing", closed()?, closed()?, 3),
        ("topic describe missing", closed()?, full()?, 3),
        ("version", full()?, closed()?, 1),
    ] {
        let mut command = shell.command(&build_kelda());
        let status = command.args(line.split(' ')).stdout(stdout).stderr(stderr).status()?;
        assert_eq!(status.code(), Some(code), "{line}");
    }
    assert_eq!(shell.run(&format!("consume {topic} -e"), "")?, "", "the trim was skipped");
    Ok(())
}

/// Kafka reports an unreadable batch with an error code that is not retriable.
#[cfg(feature = "kafka")]
#[test]
fn a_failed_search_by_time_deletes_and_skips_nothing() -> Result<()> {
    use std::os::unix::fs::FileExt;
    const BATCH_HEADER_BYTES: u64 = 61;
    let broker = Broker::start_kind(Kind::Kafka, &[]);
    let shell = Shell::of(&broker.address())?;
    let topic = shell.topic("-p 1")?;
    shell.run(&format!("produce {topic} --compression gzip"), "new\n")?;
    let segment = broker.data().join(format!("{topic}-0/{:020}.log", 0));
    fs::File::options().write(true).open(segment)?.write_all_at(&[0; 4], BATCH_HEADER_BYTES)?;
    shell.says(
        1,
        &format!("topic trim {topic} --before 30d --execute"),
        "search by time failed",
    )?;
    let reset = format!("group reset g -t {topic} --to-datetime 2026-01-01T00:00:00 --execute");
    shell.says(1, &reset, "search by time failed")?;
    assert_eq!(
        shell.json(&format!("topic describe {topic} --long"))?[0]["partitions"][0]["start_offset"],
        0
    );
    Ok(())
}

#[test]
fn consume_filters_like_the_console_and_counts_only_what_it_prints() -> Result<()> {
    let shell = Shell::of(Broker::shared())?;
    let topic = shell.topic("-p 1")?;
    shell.run(
        &format!("produce {topic} -K : --key-format int64"),
        "1:{\"n\":5}\n2:{\"n\":50}\n3:tea\n4:{\"n\":500}\n",
    )?;
    for (options, expected) in [
        ("-w value.n+>+10", "13"),
        ("-w value.n+>+10 -c 1", "1"),
        ("--key-format int64 -w key=1+or+key>2+and+value.n>0", "03"),
        ("--grep tea", "2"),
        ("-w key!=null", "0123"),
    ] {
        assert_eq!(
            shell.run(&format!("consume {topic} -e -f %o {options}"), "")?,
            expected,
            "{options}"
        );
    }
    shell.says(2, &format!("consume {topic} -e -w value.n=9,5"), "a number has no comma")?;
    shell.says(2, &format!("consume {topic} -e -w key=1"), "--key-format")?;
    shell.says(2, &format!("consume {topic} -e -w value.n<1,000"), "write 1000, or 1 ")?;
    assert_eq!(shell.run(&format!("consume {topic} -e -w value.m>0"), "")?, "");
    shell.says(2, &format!("consume {topic} -w n=1"), "needs `key` or `value`")
}

#[test]
fn produce_checks_its_files_before_it_creates_or_sends_anything() -> Result<()> {
    let shell = Shell::of(Broker::shared())?;
    let (topic, absent) = (shell.topic("-p 4")?, unique("absent"));
    shell.write("a.jsonl", "1\n2\n")?;
    shell.write("bad.jsonl", "1\nx\n")?;
    shell.says(1, &format!("produce {absent} --whole-files a.jsonl missing"), "missing")?;
    shell.says(1, &format!("produce {absent} --lines bad.jsonl --value-format int32"), "line 2")?;
    shell.says(1, &format!("produce {absent} --json a.jsonl"), "line 1")?;
    shell.says(3, &format!("topic describe {absent}"), "not found")?;
    shell.says(1, &format!("produce {topic} /dev/zero"), "exceeds 256 MiB")?;
    shell.says(2, &format!("produce {topic} a.jsonl"), "pass --lines")?;
    shell.says(2, &format!("produce {topic} -K : /dev/null"), "pass --lines")?;
    shell.says(1, &format!("produce {absent} -K : --lines a.jsonl"), "no line contains")?;
    shell.says(2, "topic delete a,b --if-exists", "Topic name is invalid")?;
    shell.says(0, &format!("produce {topic} --whole-files a.jsonl"), "produced 1 record")?;
    shell.says(0, &format!("produce {topic} --lines a.jsonl"), "produced 2 records")?;
    let strict = shell.topic("-c cleanup.policy=compact -c max.message.bytes=1KiB")?;
    for (last, reason) in
        [("no key", "needs a key"), (&format!("k:{:2000}", ""), "max.message.bytes")]
    {
        shell.write("lines", format!("k:first\n{last}\n"))?;
        shell.says(1, &format!("produce {strict} -K : --lines lines"), reason)?;
    }
    assert_eq!(shell.run(&format!("consume {strict} -e"), "")?, "");

    let export = |partition: fn(u32) -> u32| {
        String::from_iter((0..20).map(|key| {
            format!(
                "{}\n",
                json!({"key": key.to_string(), "payload": "", "partition": partition(key)})
            )
        }))
    };
    let replay = |code, options: &str, input: String| {
        shell.ends_with(code, &format!("produce {topic} --json{options}"), &input)
    };
    let refusal = replay(1, "", export(|key| key % 2))?;
    ensure!(refusal.contains("--repartition") && refusal.contains("produced 0"), "{refusal}");
    // librdkafka places this key here, and Java does not.
    replay(0, "", json!({"key": "0", "payload": "", "partition": 1}).to_string())?;
    // Another partitioner on the same number of partitions.
    replay(0, "", export(|key| key % 4))?;
    replay(0, " --repartition", export(|key| key % 2))?;
    replay(0, " --keep-partitions", export(|key| key % 2))?;
    Ok(())
}

#[test]
fn the_default_profile_yields_to_any_other_choice_of_a_cluster() -> Result<()> {
    let (shell, nobody) = (Shell::of(Broker::shared())?, format!("127.0.0.1:{}", free_port_pair()));
    shell.run("topic list", "")?;
    shell.says(5, &format!("topic list -b {nobody}"), &nobody)?;
    shell.says(5, &format!("topic list -X bootstrap.servers={nobody}"), &nobody)?;
    shell.run(&format!("profile set other -b {nobody}"), "")?;
    shell.says(3, "profile use absent", "not found")?;
    shell.run("profile use other", "")?;
    shell.says(5, "topic list", &nobody)?;
    shell.run("topic list --profile main", "")?;
    shell.run("profile delete other", "")?;
    assert_eq!(shell.json("profile list")?[0]["selected"], false);
    Ok(())
}

#[test]
fn files_with_schemas_are_read_as_people_save_them() -> Result<()> {
    let registry = format!("127.0.0.1:{}", free_port_pair());
    let broker = Broker::start_kind(Kind::Kelda, &[("kelda.schema.registry.listener", &registry)]);
    let shell = Shell::of(&broker.address())?;
    shell.write("sale.avsc", r#"{"type":"record","name":"Sale","fields":[{"name":"id","type":"long"},{"name":"x","type":["long","double"]}]}"#)?;
    shell.write("at.proto", b"syntax = \"proto3\";\n// Gr\xf6\xdfe\nimport \"google/protobuf/timestamp.proto\";\nmessage M { google.protobuf.Timestamp at = 1; }\n")?;
    shell.run("schema register sales-value sale.avsc", "")?;
    shell.run("schema register times-value at.proto", "")?;
    shell.write("sales.jsonl", "{\"id\": 1.0, \"x\": 2.0}\n{\"id\": 2, \"x\": 2}\n")?;
    shell.says(0, "produce sales sales.jsonl --value-format schema", "2 records")?;
    let times = "{\"at\": \"2026-03-04 10:00:00Z\"}\n{\"at\": \"2026-03-04T11:00:00+0100\"}\n";
    shell.run("produce times --value-format schema", times)?;
    assert_eq!(
        shell.run("consume times -e -d", "")?,
        "{\"at\":\"2026-03-04T10:00:00Z\"}\n".repeat(2)
    );
    shell.says(0, "consume sales -e -d -w value.id=1", "2.0")?;
    shell.says(2, "consume sales -e -w value.id=1", "pass --decode")?;
    shell.says(4, "consume sales -e --grep 2", "pass --decode")?;
    shell.says(4, "consume sales -e -d -w value.di=1", "has the field `value.di`")?;
    shell.says(2, "consume times -e -d -w value.at>soon", "is a timestamp")?;
    assert_eq!(shell.run("consume times -e -d -f %o -w value.at=1772618400000", "")?, "01");
    for (input, reason) in [
        ("[\n{\"id\": 1}\n]\n", "one JSON object on each line"),
        (
            "{\"id\": 1, \"x\": 1,}\n",
            "line 1: invalid value: invalid JSON: trailing comma at column",
        ),
        ("{\"id\": 1.5, \"x\": 1}\n", "not a valid long"),
        ("{\"id\": 9007199254740993.0, \"x\": 1}\n", "not a valid long"),
    ] {
        let text = shell.ends_with(1, "produce sales --value-format schema", input)?;
        ensure!(text.contains(reason), "{text}");
    }
    assert_eq!(shell.run("consume --regex .* -e -c 9 -f %t,", "")?, "sales,sales,times,times,");
    assert_eq!(shell.run("topic list --exclude-internal", "")?, "sales\ntimes\n");
    Ok(())
}

#[test]
fn a_slow_replay_shows_its_progress_only_on_a_terminal() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[("quota.window.num", "2")]);
    let shell = Shell::of(&broker.address())?;
    shell.run("quota set --default-client producer_byte_rate=200KiB", "")?;
    shell.write("export", format!("{}\n", json!({"payload": "x".repeat(1000)})).repeat(1000))?;
    let replay = format!("'{}' produce copy --json export", build_kelda().display());
    let mut terminal = shell.command(Path::new("script"));
    terminal
        .args(["-qec", &replay, "/dev/null"])
        .env("TERM", "xterm")
        .env("PATH", std::env::var("PATH")?);
    let text = String::from_utf8(terminal.output()?.stdout)?;
    ensure!(text.contains("/1,000 records") && text.contains("produced 1000 records"), "{text}");
    assert_eq!(shell.run("produce copy --json export", "")?, "produced 1000 records to copy\n");
    Ok(())
}

#[test]
fn a_replica_moves_between_directories_and_feature_levels_are_shown() -> Result<()> {
    let disks = tempfile::tempdir()?;
    let [first, second] = ["a", "b"].map(|name| disks.path().join(name).display().to_string());
    let broker = Broker::start(&[("log.dirs", &format!("{first},{second}"))]);
    let shell = Shell::of(&broker.address())?;
    let topic = shell.topic("-p 1")?;
    shell.run(&format!("produce {topic}"), "kept\n")?;
    shell.says(
        3,
        &format!("broker move-replica 1 {topic}-0 /absent --execute"),
        "no log directory",
    )?;
    for directory in [&first, &second, &first] {
        shell.says(
            0,
            &format!("broker move-replica 1 {topic}-0 {directory} --execute"),
            directory,
        )?;
        ensure!(Path::new(directory).join(format!("{topic}-0")).is_dir(), "not in {directory}");
    }
    assert_eq!(shell.run(&format!("consume {topic} -e"), "")?, "kept\n");
    shell.says(0, "cluster features", "metadata.version")?;
    shell.says(0, "cluster features --release 3.9", "")?;
    shell.says(
        1,
        "cluster features --set metadata.version=9999 --execute",
        "INVALID_UPDATE_VERSION",
    )?;
    assert_eq!(shell.run("cluster new-id", "")?.trim().len(), 22);
    Ok(())
}

#[test]
fn an_election_needs_execute_and_leaves_alone_what_needs_none() -> Result<()> {
    let mut cluster = Cluster::start(&[("auto.leader.rebalance.enable", "false")]);
    let addresses = [1, 2, 3].map(|id| cluster.node(id).address());
    let (shell, router) = (Shell::of(&addresses[0])?, Router::new(addresses.into()));
    retry_write(|| router.create("t", &[&[2, 3, 1]], &[("min.insync.replicas", "1")]))?;
    let leads = |ids: &[i32]| {
        eventually(|| {
            let leader = router.partition("t", 0)?.leader_id.0;
            ids.contains(&leader).then_some(()).context(leader)
        })
    };
    shell.says(0, "topic elect-leader t --unclean --execute", "has a leader")?;
    cluster.node(2).stop();
    leads(&[1, 3])?;
    cluster.node(2).start_again();
    cluster.await_in_sync("t");
    shell.says(0, "topic elect-leader t", "add --execute")?;
    leads(&[1, 3])?;
    shell.says(0, "topic elect-leader t --execute", "elected")?;
    leads(&[2])
}

/// A wait for each key would outlast the client's timeout.
#[test]
fn one_request_finds_the_coordinators_of_many_groups() -> Result<()> {
    const GROUPS: usize = 30_000;
    let mut cluster = Cluster::start(&[]);
    let keys = (0..GROUPS).map(|it| it.to_string().into()).collect();
    let request = FindCoordinatorRequest::default().with_coordinator_keys(keys);
    let mut client = cluster.node(1).connect();
    eventually(|| {
        let found = client.try_call(4, &request)?.coordinators;
        ensure!(found.iter().filter(|it| it.error_code == 0).count() == GROUPS, "no coordinator");
        Ok(())
    })
}

#[test]
fn a_replay_into_a_missing_topic_counts_on_the_brokers_own_default() -> Result<()> {
    let mut cluster = Cluster::unstarted(3, &[]);
    (1..=3).for_each(|id| cluster.node(id).set("num.partitions", &(2 * id).to_string()));
    cluster.start_all();
    let shell = Shell::of(&cluster.node(3).address())?;
    let export = |partition: i32| json!({"payload": "", "partition": partition}).to_string();
    shell.write("export", export(6))?;
    cluster.await_healthy()?;
    shell.says(1, "produce t --json export", "kelda topic create t -p 7")?;
    shell.write("export", export(5))?;
    shell.says(0, "produce t --json export", "produced 1 record")
}
