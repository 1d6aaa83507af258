//! The commands of `kelda` that talk to a cluster, against kelda and, by `KELDA_TEST_BROKER=kafka`, against Apache Kafka.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use integration::harness::{
    Broker, Kind, build_kelda, free_port_pair, http, kafka_script, spawn_bound, wait_for,
};
use integration::load::commit;
use integration::wire::requests::{text, topic_name};
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, create_named, create_topic, create_topic_with, unique};
use kafka_protocol::messages::{FindCoordinatorRequest, GroupId, ShareGroupHeartbeatRequest};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(60);

/// Runs a command with this standard input, to its end.
fn kelda(words: &[&str], input: &str) -> Output {
    let mut child = Command::new(build_kelda())
        .args(words)
        .env("KAFKA_BOOTSTRAP_SERVERS", Broker::shared())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("kelda starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    // A command that fails early does not read it.
    let _ = stdin.write_all(input.as_bytes());
    drop(stdin);
    child.wait_with_output().expect("kelda ends")
}

/// What a command that must succeed printed.
fn printed(words: &[&str], input: &str) -> String {
    let output = kelda(words, input);
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn topic(prefix: &str, partitions: i32) -> String {
    let mut client = Client::connect(Broker::shared()).expect("the broker accepts connections");
    create_topic(&mut client, prefix, partitions)
}

#[test]
fn what_is_produced_is_consumed_with_every_codec() {
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = topic("cli-codec", 1);
        let lines = "k1:one\nno key\nk2:two two\n";
        let output =
            kelda(&["produce", &topic, "-K", ":", "-z", codec, "-H", "h=x", "-H", "e="], lines);
        assert!(output.status.success(), "{output:?}");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(said, format!("produced 3 records to {topic}\n"));
        let format = r"%t/%p@%o [%k:%K] %s %h\n";
        let expected = format!(
            "{topic}/0@0 [k1:2] one h=x,e=\n{topic}/0@1 [:-1] no key h=x,e=\n{topic}/0@2 [k2:2] two two h=x,e=\n"
        );
        assert_eq!(printed(&["consume", &topic, "-e", "-f", format], ""), expected, "{codec}");
    }
}

#[test]
fn a_delimiter_that_matches_no_line_is_reported() {
    let output = kelda(&["produce", &topic("cli-delimiter", 1), "-K", ";", "-q"], "a,1\nb,2\n");
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("no line contains the -K delimiter"));
}

#[test]
fn records_with_a_key_go_where_java_clients_send_them() {
    let topic = topic("cli-keys", 5);
    printed(&["produce", &topic, "-K", "=", "-q"], "a=1\nb=2\na=3\nc=4\nb=5\n");
    let all = printed(&["consume", &topic, "-e", "-J"], "");
    let mut records: Vec<Value> =
        all.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    records.sort_by_key(|record| record["payload"].as_str().map(str::to_owned));
    assert_eq!(records.len(), 5);
    for record in &records {
        let key = record["key"].as_str().expect("a key");
        let partition = protocol_compat::hashing::partition_for_key(key.as_bytes(), 5);
        assert_eq!(record["partition"].as_i64(), partition.map(i64::from), "{record}");
        assert_eq!(record["topic"], json!(topic));
    }
}

#[test]
fn consuming_begins_and_ends_where_it_is_told() {
    let topic = topic("cli-offsets", 1);
    for line in ["a", "b", "c", "d"] {
        printed(&["produce", &topic], line);
    }
    let consume = |words: &[&str]| {
        let words = [&["consume", &*topic, "-f", "%s"], words].concat();
        printed(&words, "")
    };
    assert_eq!(consume(&["-e"]), "abcd");
    assert_eq!(consume(&["-e", "-o", "2"]), "cd");
    assert_eq!(consume(&["-e", "-o", "-3"]), "bcd");
    assert_eq!(consume(&["-e", "-o", "end"]), "");
    assert_eq!(consume(&["-e", "-o", "s@0"]), "abcd");
    assert_eq!(consume(&["-e", "-o", "s@99999999999999"]), "");
    assert_eq!(consume(&["-c", "2"]), "ab");
    let time = printed(&["consume", &topic, "-o", "2", "-c", "1", "-f", "%T"], "");
    assert!(["bcd", "cd", "abcd"].contains(&&*consume(&["-e", "-o", &format!("s@{time}")])));
}

#[test]
fn values_may_be_null_files_or_very_many() {
    let topic = topic("cli-values", 1);
    printed(&["produce", &topic, "-K", ":", "-Z"], "gone:\n");
    assert_eq!(printed(&["consume", &topic, "-e", "-f", "%k=%S"], ""), "gone=-1");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "two\nlines").expect("written");
    let path = file.path().to_string_lossy().into_owned();
    printed(&["produce", &topic, &path, "-k", "file"], "");
    assert_eq!(
        printed(&["consume", &topic, "-e", "-o", "1", "-f", "%k:%s"], ""),
        "file:two\nlines"
    );
    let many: String = (0..50_000).map(|number| format!("number {number}\n")).collect();
    printed(&["produce", &topic, "-z", "lz4"], &many);
    assert_eq!(printed(&["consume", &topic, "-e", "-o", "2"], ""), many);
}

#[test]
fn topics_are_made_described_and_deleted() {
    let name = unique("cli-topic");
    printed(&["topic", "create", &name, "-p", "2", "-c", "retention.ms=60000"], "");
    let described: Value =
        serde_json::from_str(&printed(&["topic", "describe", &name, "--json"], "")).expect("JSON");
    let topic = &described[0];
    assert_eq!(topic["name"], json!(name));
    assert_eq!(topic["configs"], json!({"retention.ms": "60000"}));
    assert_eq!(topic["partitions"][1]["partition"], json!(1));
    assert_eq!(topic["partitions"][1]["replicas"], json!([1]));
    let listed: Value =
        serde_json::from_str(&printed(&["topic", "list", "--json"], "")).expect("JSON");
    assert!(listed.as_array().expect("a list").contains(&json!(name)));
    printed(&["topic", "delete", &name], "");
    let missing = kelda(&["topic", "describe", &name], "");
    assert_eq!(missing.status.code(), Some(3), "{missing:?}");
}

/// What a command with `--json` says.
fn answered(words: &[&str]) -> Value {
    let words = [words, &["--json"]].concat();
    serde_json::from_str(&printed(&words, "")).expect("JSON")
}

#[test]
fn groups_are_reset_after_a_look_and_deleted() {
    let topic = topic("cli-group", 2);
    let group = unique("cli-group");
    let lines: String = (0..20).map(|number| format!("{number}\n")).collect();
    printed(&["produce", &topic, "-p", "0"], &lines);
    let mut client = Client::connect(Broker::shared()).expect("the broker accepts connections");
    commit(&mut client, &group, &topic, 5);
    let lag = |group: &str| answered(&["group", "lag", group])[0]["lag"].clone();
    assert_eq!(lag(&group), json!(15));

    let reset = |words: &[&str]| answered(&[&["group", "reset", &*group], words].concat());
    let moved = |answer: Value| answer["partitions"][0]["new"].clone();
    let all = ["--all-topics"];
    assert_eq!(moved(reset(&[&all[..], &["--to-earliest"]].concat())), json!(0));
    assert_eq!(lag(&group), json!(15), "nothing is changed without --execute");
    for (way, due) in [
        (&["--shift-by", "-2"][..], 3),
        (&["--shift-by", "100"], 20),
        (&["--to-offset", "7"], 7),
        (&["--by-duration", "PT1H"], 0),
        (&["--to-datetime", "2100-01-01T00:00:00.000"], 20),
        (&["--to-current"], 20),
        (&["--to-earliest"], 0),
    ] {
        let words = [&all[..], way, &["--execute"]].concat();
        assert_eq!(moved(reset(&words)), json!(due), "{way:?}");
        assert_eq!(lag(&group), json!(20 - due), "{way:?}");
    }
    let described = answered(&["group", "describe", &group])[0].clone();
    assert_eq!((&described["state"], &described["type"]), (&json!("Empty"), &json!("classic")));
    assert_eq!(described["offsets"][0]["end"], json!(20));
    let listed = answered(&["group", "list", "--state", "empty"]);
    let is_listed = |list: &Value| {
        list.as_array().expect("a list").iter().any(|listed| listed["group"] == json!(group))
    };
    assert!(is_listed(&listed), "{listed}");
    printed(&["group", "delete", &group, "-t", &topic], "");
    assert_eq!(lag(&group), json!(0));
    printed(&["group", "delete", &group], "");
    let gone = kelda(&["group", "describe", &group], "");
    assert_eq!(gone.status.code(), Some(3), "{gone:?}");
}

/// Has a share group read a topic: a member joins, stays or leaves.
fn join_share_group(client: &mut Client, group: &str, topic: &str, stays: bool) {
    // There is a coordinator once somebody has asked for it.
    client.call(3, &FindCoordinatorRequest::default().with_key(text(group)));
    let beat = |client: &mut Client, epoch: i32| {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_member_id(text("m"))
            .with_member_epoch(epoch)
            .with_subscribed_topic_names((epoch == 0).then(|| vec![topic_name(topic)]));
        client.call(1, &request)
    };
    let joined = wait_for(LIMIT, || {
        let answer = beat(client, 0);
        assert!(matches!(answer.error_code, 0 | 14 | 15 | 16), "{answer:?}");
        let assigned = answer.assignment.map(|assignment| assignment.topic_partitions.len());
        assigned.filter(|count| *count > 0)
    });
    assert!(joined.is_some(), "no partition is assigned");
    if !stays {
        assert_eq!(beat(client, -1).error_code, 0);
    }
}

#[test]
fn share_groups_are_shown_reset_and_deleted() {
    let topic = topic("cli-share", 1);
    let group = unique("cli-share");
    printed(&["produce", &topic], "a\nb\nc\n");
    let mut client = Client::connect(Broker::shared()).expect("the broker accepts connections");
    let reset = ["group", "reset", &group, "-t", &topic, "--shift-by", "1"];

    join_share_group(&mut client, &group, &topic, true);
    let described = answered(&["group", "describe", &group])[0].clone();
    assert_eq!((&described["type"], &described["state"]), (&json!("share"), &json!("Stable")));
    assert_eq!(described["members"][0]["partitions"], json!([[topic, 0]]));
    let live = kelda(&reset, "");
    assert!(String::from_utf8_lossy(&live.stderr).contains("with 1 member ("), "{live:?}");

    join_share_group(&mut client, &group, &topic, false);
    let to_earliest = ["group", "reset", &group, "-t", &topic, "--to-earliest", "--execute"];
    let said = printed(&to_earliest, "");
    assert!(said.ends_with(&format!("committed 1 offset of group {group}\n")), "{said}");
    let lag = || answered(&["group", "lag", &group])[0]["lag"].clone();
    assert_eq!(lag(), json!(3));
    printed(&[&reset[..], &["--execute"]].concat(), "");
    assert_eq!(lag(), json!(2));
    printed(&["group", "delete", &group, "-t", &topic], "");
    assert_eq!(lag(), json!(0));
    printed(&["group", "delete", &group], "");
    assert_eq!(kelda(&["group", "describe", &group], "").status.code(), Some(3));
}

#[test]
fn topics_are_altered() {
    let topic = topic("cli-alter", 1);
    let described = || answered(&["topic", "describe", &topic])[0].clone();
    let set = ["--partitions", "3", "-c", "retention.ms=60000", "-c", "segment.ms=70000"];
    printed(&[&["topic", "alter", &topic], &set[..]].concat(), "");
    assert_eq!(described()["partitions"].as_array().map(Vec::len), Some(3));
    printed(&["topic", "alter", &topic, "--delete-config", "segment.ms"], "");
    assert_eq!(described()["configs"], json!({"retention.ms": "60000"}));
    for (words, code, text) in [
        ([&*topic, "--partitions", "2"], 1, "INVALID_PARTITIONS"),
        ([&*topic, "--config", "retention.ms=x"], 1, "INVALID_CONFIG"),
        ([&*topic, "--delete-config", "retention.mss"], 2, "nearest: retention.ms"),
        (["cli-not-there", "--partitions", "2"], 3, "not found"),
    ] {
        let refused = kelda(&[&["topic", "alter"], &words[..]].concat(), "");
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(refused.status.code() == Some(code) && said.contains(text), "{words:?}: {said}");
    }
}

#[test]
fn a_refusal_has_its_reason_and_what_was_written_before() {
    let mut client = Client::connect(Broker::shared()).expect("the broker accepts connections");
    let topic = create_topic_with(&mut client, "cli-keyless", 1, &[("cleanup.policy", "compact")]);
    let refused = kelda(&["produce", &topic], "no key\n");
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(1), "{said}");
    assert!(said.starts_with(&format!("produced 0 records to {topic}\n")), "{said}");
    assert!(said.contains("INVALID_RECORD: Compacted topic cannot accept message without key"));

    let integers = ["produce", &topic, "-q", "-K", ":", "--value-format", "int32"];
    let partial = kelda(&integers, "a:1\n\nb:2\nc:x\nd:4\n");
    let said = String::from_utf8_lossy(&partial.stderr);
    assert!(partial.status.code() == Some(4) && said.contains("line 4"), "{said}");
    assert!(said.ends_with("wrote the input's first 2 records; sent no later record\n"), "{said}");
    assert_eq!(printed(&["consume", &topic, "-e", "-f", "%k"], ""), "ab");
}

#[test]
fn producing_goes_on_when_the_broker_is_back() {
    let mut broker = Broker::start(&[]);
    let address = broker.address();
    let topic = create_topic(&mut broker.connect(), "cli-back", 1);
    let mut child = Command::new(build_kelda())
        .args(["produce", &topic, "-b", &address])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("kelda starts");
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin.write_all(b"before\n").expect("it reads");
    let written = wait_for(LIMIT, || {
        (broker.connect().list_offset(5, &topic, 0, -1).offset == 1).then_some(())
    });
    assert!(written.is_some(), "nothing was produced");
    broker.kill();
    stdin.write_all(b"after\n").expect("it reads");
    drop(stdin);
    broker.start_again();
    let output = child.wait_with_output().expect("kelda ends");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{said}");
    assert!(said.ends_with(&format!("produced 2 records to {topic}\n")), "{said}");
    assert_eq!(printed(&["consume", &topic, "-e", "-b", &address], ""), "before\nafter\n");
}

#[test]
fn the_log_says_who_changed_topics_and_who_is_no_client() {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let address = broker.address();
    let run = |words: &[&str]| printed(&[words, &["-b", &address]].concat(), "");
    run(&["topic", "create", "t", "-p", "2"]);
    run(&["topic", "alter", "t", "-c", "retention.ms=60000"]);
    run(&["topic", "delete", "t"]);
    // The connection is closed without an answer.
    let _ = http::get(&address, "/");
    for text in [
        "topic created topic=\"t\" partitions=2 id=",
        "topic altered topic=\"t\" partitions=2 configs=\"retention.ms=60000\" client=\"kelda-cli\" address=\"127.0.0.1:",
        "topic deleted topic=\"t\" id=",
        "received HTTP",
    ] {
        let logged = wait_for(LIMIT, || broker.has_logged(text).then_some(()));
        assert!(logged.is_some(), "{text}: {}", broker.log_tail());
    }
}

#[test]
fn shells_get_their_completions() {
    for shell in ["bash", "zsh", "fish"] {
        let script = printed(&["completions", shell], "");
        assert!(script.contains("kelda") && script.contains("timeline"), "{shell}");
    }
}

#[test]
fn a_port_where_no_broker_answers_is_said() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let silent = silent.local_addr().expect("its address").to_string();
    let health = kelda(&["health", "--admin", &silent], "");
    let said = String::from_utf8_lossy(&health.stderr).into_owned();
    assert!(said.contains("timed out after 5s"), "{said}");

    let http = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = http.local_addr().expect("its address").to_string();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = http.accept().expect("a client");
        let _ = stream.read(&mut [0; 1000]).expect("its request");
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").expect("it reads");
    });
    let listed = kelda(&["topic", "list", "-b", &address], "");
    server.join().expect("it answers");
    let said = String::from_utf8_lossy(&listed.stderr).into_owned();
    assert!(said.contains("received HTTP"), "{said}");
}

#[test]
fn errors_say_what_to_do() {
    let topic = topic("cli-errors", 1);
    let wrong = &topic[..topic.len() - 1];
    for (words, code, text) in [
        (vec!["consume", wrong], 3, format!("nearest: {topic}")),
        (vec!["consume", &topic, "-p", "7"], 3, "has no partition 7".to_owned()),
        (vec!["consume", &topic, "-f", "%x"], 2, "%x is not one of".to_owned()),
        (vec!["consume", &topic, "-o", "soon"], 2, "expected beginning".to_owned()),
        (vec!["produce", &topic, "-H", "x"], 2, "expected NAME=VALUE".to_owned()),
        (vec!["produce", "bad/name"], 1, "INVALID_TOPIC_EXCEPTION".to_owned()),
        (vec!["topic", "list", "-b", "127.0.0.1:1"], 5, "Is the broker running".to_owned()),
    ] {
        let output = kelda(&words, "");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{words:?}: {said}");
        assert!(said.contains(&text), "{words:?}: {said}");
    }
}

/// A tool of Kafka's by its name: our own, or the real one by its class.
fn tool(name: &str, class: Option<&str>, words: &[&str]) -> Output {
    let mut command = match class {
        Some(class) => {
            let mut script = kafka_script();
            script.args(["tool", class]);
            script
        }
        None => {
            let mut own = Command::new(build_kelda());
            own.arg0(name);
            own
        }
    };
    command.args(words).output().expect("the tool starts")
}

#[test]
fn kafka_topics_prints_what_kafkas_own_prints() {
    let topic = topic("cli-stock", 3);
    let other = unique("cli-stock-made");
    let server = Broker::shared();
    for words in [
        vec!["--list", "--exclude-internal"],
        vec!["--describe", "--topic", &topic],
        vec!["--create", "--topic", &topic],
        vec!["--create", "--topic", &topic, "--if-not-exists"],
        vec!["--create", "--topic", &other, "--partitions", "2", "--config", "retention.ms=1000"],
        vec!["--describe", "--topic", &other],
        vec!["--delete", "--topic", &other],
        vec!["--describe", "--topic", &other],
        vec!["--delete", "--topic", &other],
        vec!["--delete", "--topic", &other, "--if-exists"],
    ] {
        let words = [&["--bootstrap-server", server], &*words].concat();
        let is_change = words.contains(&"--create") || words.contains(&"--delete");
        let ours = tool("kafka-topics.sh", None, &words);
        if is_change && ours.status.success() && !words.contains(&"--if-exists") {
            // Done once is enough; what it says is known.
            continue;
        }
        let theirs = tool("kafka-topics.sh", Some("org.apache.kafka.tools.TopicCommand"), &words);
        let text = |bytes: &[u8]| {
            // A topic of another test may come or go in between: only ours count.
            let text = String::from_utf8_lossy(bytes).into_owned();
            let list = words.contains(&"--list");
            let lines = text.lines().filter(|line| !list || line.contains("cli-stock"));
            lines.map(|line| line.to_owned() + "\n").collect::<String>()
        };
        assert_eq!(text(&ours.stdout), text(&theirs.stdout), "{words:?}: {ours:?}");
        assert_eq!(ours.status.code(), theirs.status.code(), "{words:?}: {ours:?}");
    }
}

#[test]
fn a_topic_is_described_by_its_id() {
    let topic = topic("cli-stock-id", 2);
    let describe = |which: [&str; 2]| {
        let words = [&["--bootstrap-server", Broker::shared(), "--describe"], &which[..]].concat();
        String::from_utf8(tool("kafka-topics", None, &words).stdout).expect("text")
    };
    let by_name = describe(["--topic", &topic]);
    let id = by_name.split_whitespace().nth(3).expect("an id");
    assert_eq!(describe(["--topic-id", id]), by_name);
}

#[test]
fn a_tool_waits_for_the_broker_as_start_scripts_have_it() {
    let mut broker = Broker::start(&[]);
    let address = broker.address();
    broker.kill();
    let mut child = Command::new(build_kelda())
        .arg0("kafka-topics")
        .args(["--bootstrap-server", &address, "--list"])
        .stderr(Stdio::piped())
        .spawn()
        .expect("the tool starts");
    let mut said = String::new();
    let mut stderr = BufReader::new(child.stderr.take().expect("a pipe"));
    stderr.read_line(&mut said).expect("it says that it waits");
    assert!(said.contains("retrying"), "{said}");
    broker.start_again();
    assert!(child.wait().expect("it ends").success());
}

#[test]
fn health_checks_of_images_succeed() {
    let server = Broker::shared();
    let versions = tool("kafka-broker-api-versions", None, &["--bootstrap-server", server]);
    let said = String::from_utf8_lossy(&versions.stdout).into_owned();
    assert!(versions.status.success() && said.contains("\tProduce(0): 0 to 13"), "{versions:?}");
    assert!(tool("cub", None, &["kafka-ready", "-b", server, "1", "20"]).status.success());
    assert!(!tool("cub", None, &["kafka-ready", "-b", server, "2", "0"]).status.success());
    // One random id in 64 starts with `-`, and `format` would take it for an option.
    for _ in 0..200 {
        let id = tool("kafka-storage.sh", None, &["random-uuid"]);
        assert!(id.stdout.len() == 23 && !id.stdout.starts_with(b"-"), "{id:?}");
    }
}

#[test]
fn kafka_storage_formats_what_serve_then_takes() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("server.properties");
    let data = folder.path().join("data");
    std::fs::write(&file, format!("log.dirs={}\n", data.display())).expect("written");
    let path = file.to_string_lossy().into_owned();
    let id = "4L6g3nShT-eMCtK--X86sw";
    let format = |words: &[&str]| {
        tool("kafka-storage", None, &[&["format", "-t", id, "-c", &*path], words].concat())
    };
    assert!(format(&[]).status.success());
    let meta = std::fs::read_to_string(data.join("meta.properties")).expect("formatted");
    assert!(meta.contains(&format!("cluster.id={id}")), "{meta}");
    let again = format(&[]);
    assert_eq!(again.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&again.stderr).contains("--ignore-formatted"), "{again:?}");
    assert!(format(&["--ignore-formatted"]).status.success());
}

#[test]
fn a_start_script_leaves_the_broker_in_the_background() {
    let folder = tempfile::tempdir().expect("a folder");
    let data = format!("log.dirs={}", folder.path().join("data").display());
    let started = Command::new(build_kelda())
        .arg0("kafka-server-start.sh")
        .args(["-daemon", "--override", &data, "--override", "kelda.admin.listener="])
        .args(["--override", "listeners=PLAINTEXT://127.0.0.1:0"])
        .env("LOG_DIR", folder.path().join("logs"))
        .output()
        .expect("the tool starts");
    let said = String::from_utf8_lossy(&started.stdout).into_owned();
    let process = said.split("process ").nth(1).and_then(|rest| rest.split(';').next());
    let process = process.and_then(|id| id.parse().ok()).and_then(rustix::process::Pid::from_raw);
    let log = folder.path().join("logs/kafkaServer.out");
    let says = |text: &str| {
        let log = std::fs::read_to_string(&log).unwrap_or_default();
        log.contains(text).then_some(())
    };
    let ready = wait_for(LIMIT, || says("Kelda started"));
    let stop = rustix::process::Signal::TERM;
    rustix::process::kill_process(process.expect(&said), stop).expect("it runs");
    let stopped = wait_for(LIMIT, || says("Kelda stopped"));
    assert!(ready.is_some() && stopped.is_some(), "{:?}", std::fs::read_to_string(&log));
}

#[test]
fn the_id_that_the_start_will_be_told_wins_over_a_scripts_own() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("kafka.properties");
    let data = folder.path().join("data");
    std::fs::write(&file, format!("log.dirs={}\n", data.display())).expect("written");
    let meant = "MkU3OEVBNTcwNTJENDM2Qk";
    let output = Command::new(build_kelda())
        .arg0("kafka-storage")
        .args(["format", "--ignore-formatted", "-t", "4L6g3nShT-eMCtK--X86sw", "-c"])
        .arg(&file)
        .env("CLUSTER_ID", meant)
        .output()
        .expect("the tool starts");
    assert!(output.status.success(), "{output:?}");
    let meta = std::fs::read_to_string(data.join("meta.properties")).expect("formatted");
    assert!(meta.contains(&format!("cluster.id={meant}")), "{meta}");
}

#[test]
fn batches_are_halved_until_the_topic_takes_them() {
    let mut client = Client::connect(Broker::shared()).expect("the broker accepts connections");
    let topic = create_topic_with(&mut client, "cli-large", 1, &[("max.message.bytes", "2000")]);
    let lines: String = (0..200).map(|number| format!("{number:0>100}\n")).collect();
    printed(&["produce", &topic], &lines);
    assert_eq!(printed(&["consume", &topic, "-e"], ""), lines);
    let one = kelda(&["produce", &topic], &"x".repeat(3000));
    assert_eq!(one.status.code(), Some(1), "{one:?}");
    assert!(String::from_utf8_lossy(&one.stderr).contains("MESSAGE_TOO_LARGE"), "{one:?}");
}

#[test]
fn a_refusal_keeps_no_other_partition_from_its_records() {
    let mut client = Client::connect(Broker::shared()).expect("the broker accepts connections");
    let topic = create_topic_with(&mut client, "cli-rest", 5, &[("max.message.bytes", "2000")]);
    let large = "x".repeat(3000);
    let output = kelda(&["produce", &topic, "-K", "="], &format!("a=1\na={large}\nb=2\na=3\n"));
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("wrote 3 of the input's first 4"));
    let mut read: Vec<_> =
        printed(&["consume", &topic, "-e"], "").lines().map(str::to_owned).collect();
    read.sort();
    assert_eq!(read, ["1", "2", "3"]);
}

#[test]
fn a_refused_record_costs_the_console_producer_no_other() {
    let topic = topic("cli-console", 1);
    let others = |count| (0..count).map(|number| format!("{number}\n")).collect::<String>();
    let lines = format!("{}{}\n{}", others(5), "x".repeat(2_000_000), others(5000));
    let mut child = Command::new(build_kelda())
        .arg0("kafka-console-producer")
        .args(["--bootstrap-server", Broker::shared(), "--topic", &topic])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the tool starts");
    child.stdin.take().expect("a pipe").write_all(lines.as_bytes()).expect("written");
    let output = child.wait_with_output().expect("the tool ends");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("MESSAGE_TOO_LARGE"), "{output:?}");
    assert_eq!(printed(&["consume", &topic, "-e"], ""), others(5) + &others(5000));
}

#[test]
fn the_console_consumer_reads_topics_that_come_and_grow() {
    let mut broker = Broker::start(&[("auto.create.topics.enable", "false")]);
    let address = broker.address();
    let mut client = broker.connect();
    create_named(&mut client, "there", 1, &[]);
    let folder = tempfile::tempdir().expect("a folder");
    let tool = folder.path().join("kafka-console-consumer");
    symlink(build_kelda(), &tool).expect("a link");
    let mut readers = [
        &["--topic", "later"][..],
        &["--topic", "later", "--group", "g"],
        &["--include", "lat.*|there"],
        &["--include", "lat.*|there", "--group", "h"],
    ]
    .map(|words| {
        let mut reader = Command::new(&tool);
        reader.args(["--bootstrap-server", &address, "--from-beginning"]).args(words);
        // As often as that it looks for what is new.
        reader.args(["--command-property", "metadata.max.age.ms=100"]);
        let mut reader = spawn_bound(&reader).expect("the tool starts");
        let lines = BufReader::new(reader.stdout.take().expect("a pipe")).lines();
        (reader, lines)
    });
    create_named(&mut client, "later", 1, &[]);
    let mut hear = |line: &str, partition: &str| {
        printed(&["produce", "later", "-b", &address, "-p", partition], line);
        for (_, lines) in &mut readers {
            assert_eq!(lines.next().expect("it reads on").expect("text"), line);
        }
    };
    hear("first", "0");
    printed(&["topic", "alter", "later", "--partitions", "4", "-b", &address], "");
    hear("grown", "3");
    broker.kill();
    broker.start_again();
    hear("back", "1");
    for (mut reader, _) in readers {
        reader.kill().expect("it was there");
        reader.wait().expect("it ends");
    }
}

#[test]
fn a_console_consumer_with_a_limit_does_not_wait_for_a_topic() {
    let broker = Broker::start(&[("auto.create.topics.enable", "false")]);
    let address = broker.address();
    let words = ["--bootstrap-server", &address, "--topic", "none", "--timeout-ms", "300"];
    let output = tool("kafka-console-consumer", None, &words);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(4), "{said}");
    assert!(said.contains("Processed a total of 0 messages\n"), "{said}");
}

#[test]
fn offsets_from_a_file_are_refused_whole() {
    let topic = topic("cli-file", 1);
    let group = unique("cli-file");
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), format!("{topic},0,0\n{topic},7,0\n")).expect("written");
    let path = file.path().to_string_lossy();
    let words = ["--bootstrap-server", Broker::shared(), "--reset-offsets", "--group", &group];
    let words = [&words[..], &["--from-file", &*path, "--execute"]].concat();
    let output = tool("kafka-consumer-groups", None, &words);
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(said.contains(&format!("The partitions \"{topic}-7\" do not exist")), "{output:?}");
    assert_eq!(kelda(&["group", "describe", &group], "").status.code(), Some(3));
}

#[test]
fn an_address_that_is_none_is_not_waited_for() {
    for address in ["localhost:99999", ""] {
        let output = tool("kafka-topics", None, &["--bootstrap-server", address, "--list"]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(!said.contains("retrying"), "{said}");
    }
}

#[test]
fn a_reader_that_has_enough_is_no_failure() {
    topic("cli-pipe", 1);
    for words in [&["topic", "list"][..], &["topic", "describe"]] {
        let mut child = Command::new(build_kelda())
            .args(words)
            .env("KAFKA_BOOTSTRAP_SERVERS", Broker::shared())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("kelda starts");
        drop(child.stdout.take());
        let output = child.wait_with_output().expect("kelda ends");
        assert!(output.status.success() && output.stderr.is_empty(), "{words:?}: {output:?}");
    }
}

#[test]
fn a_start_that_fails_says_what_to_do() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = taken.local_addr().expect("its address");
    let listener = |port| format!("listeners=PLAINTEXT://127.0.0.1:{port}");
    let free = listener(free_port_pair());
    let file = tempfile::NamedTempFile::new().expect("a file");
    let file = format!("log.dirs={}", file.path().display());
    for (settings, log, text) in [
        ([&*listener(taken.port()), "node.id=1"], "", "choose another port"),
        (
            [&*free, &*format!("kelda.admin.listener={taken}")],
            "",
            "kelda.admin.listener=127.0.0.1:9405",
        ),
        ([&*free, &*file], "", "it is a file"),
        ([&*free, "node.id=1"], "debgu", "KELDA_LOG=debgu: debgu: expected one of DEBUG"),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        let output = Command::new(build_kelda())
            .args(["serve", "--override", settings[0], "--override", settings[1]])
            .env("KELDA_LOG", log)
            .current_dir(folder.path())
            .output()
            .expect("kelda starts");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains(text), "{settings:?}: {said}");
        assert_eq!(output.status.code(), Some(1));
        assert_eq!(folder.path().read_dir().expect("the folder").count(), 0, "it was formatted");
    }
}

#[test]
fn a_transaction_that_its_producer_has_left_open_is_found_and_ended() {
    let topic = topic("cli-txn", 1);
    let mut client = Client::connect(Broker::shared()).expect("the broker accepts connections");
    let mut producer = Transactional::new(&mut client, "cli-txn", Generation::Second);
    producer.write(&mut client, &topic, 0, "never read");
    let id = producer.id.clone();
    let open = printed(&["txn", "list", "--state", "Ongoing"], "");
    assert!(open.lines().any(|line| line.starts_with(&id)), "{open}");
    let described = printed(&["txn", "describe", &id], "");
    assert!(described.contains(&format!("  {topic}  0")), "{described}");
    let said = printed(&["txn", "terminate", &id], "");
    assert_eq!(said, format!("terminated any open transaction of {id}\n"));
    producer.wait_for_state(&mut client, "Empty");
    // Whoever comes back late is told.
    assert_ne!(producer.end_at(&mut client, 5, true).0, 0);
    let none = kelda(&["txn", "terminate", "cli-no-such-id"], "");
    assert!(!none.status.success());
}
