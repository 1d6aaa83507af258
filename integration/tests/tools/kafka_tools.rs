//! Kafka's command line tools as people call them, one after another: of Kelda they say what they say of Apache Kafka, which is recorded in
//! `data/tools.txt`. The lines that differ are in `data/tools-differences.tsv` with their reasons, and in `docs/compat.md`. The tools that
//! `kelda` itself is when it is called by their names say the same as Kafka's own: `data/console.txt` and its neighbours.
//!
//! `KELDA_TEST_BROKER=kafka UPDATE_GOLDEN=1` records anew; new commands are written into the file first. Not among them is
//! `kafka-transactions describe-producers` of a topic that is not there: it asks for the topic without a pause until a minute is over.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use integration::compat::tool_differences;
use integration::harness::{
    Broker, Cluster, Kind, build_kelda, kafka_script, repository, run, spawn_bound, wait_for,
};
use integration::wire::batch::Batch;
use integration::wire::requests::{text, topic_name};
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, create_named};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    FindCoordinatorRequest, GroupId, IncrementalAlterConfigsRequest, OffsetCommitRequest,
    ShareGroupHeartbeatRequest,
};
use protocol_compat::codec::streams::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TaskIds, Topology,
};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(300);

/// Adds what Kelda's tools print where Kafka's exit with 0 after an error, or with incomplete output.
fn with_own_exit_codes(recorded: &str) -> String {
    let with_code = |call: &str| {
        let (command, output) = call.split_once('\n').unwrap_or((call, ""));
        let incomplete = |why: &str| {
            let (before, count) = call.rsplit_once('\n').expect("a count of messages");
            let end = "kafka-console-consumer: the result is incomplete: see above\nexit 4";
            format!("{before}\nwarning: {why}\n{count}\n{end}")
        };
        match command.split(' ').next() {
            _ if output.ends_with("exit 1") => call.to_owned(),
            Some("kafka-consumer-groups") if output.contains("Error: ") => {
                format!("{call}\nexit 1")
            }
            Some("kafka-delete-records") if output.contains("error: ") => format!("{call}\nexit 1"),
            // Kafka's tool only logs the error, which the transcript omits.
            Some("kafka-console-producer") if command.contains("'bad name'") => {
                format!("{call}\nexit 1")
            }
            _ if command.contains("--partition 7 --offset 0") => {
                incomplete("the topic has no partition 7")
            }
            _ if command.contains("--partition 0 --offset 1000") => incomplete(
                "words-0 has no offset 1000: the records were deleted before they were read, or \
                 the log is shorter; continuing at offset 21",
            ),
            _ => call.to_owned(),
        }
    };
    Vec::from_iter(recorded.trim_end().split("\n$ ").map(with_code)).join("\n$ ")
}

/// Runs the commands of a recorded transcript, and holds what they say against it. With `programs` they are those of this folder.
fn say_the_same(broker: &Broker, transcript: &str, programs: Option<&Path>) {
    let file = repository().join("integration/tests/data").join(transcript);
    let is_recorded =
        Kind::selected() == Kind::Kafka && std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut command = kafka_script();
    command.arg("tool").arg(repository().join("integration/kafka/Tools.java"));
    command.args([broker.address(), broker.data().display().to_string()]).arg(&file);
    command.args(programs.filter(|_| !is_recorded));
    let said = run(&command, LIMIT).expect("the tools run");
    if is_recorded {
        fs::write(&file, &said).expect("written");
    }
    let mut recorded = fs::read_to_string(&file).expect("recorded");
    if programs.is_some() && !is_recorded {
        recorded = with_own_exit_codes(&recorded);
    }
    let differences = tool_differences().expect("differences");
    let is_of = |kind: Kind, line: &str| {
        differences.iter().any(|difference| difference.only == kind && difference.line == line)
    };
    let common = |text: &str, kind: Kind| {
        // Kafka's own consumer praises its newer protocol.
        let lines =
            text.lines().filter(|line| !is_of(kind, line) && !line.contains("(KIP-848) is"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let (due, said) = (common(&recorded, Kind::Kafka), common(&said, Kind::selected()));
    let whole = Path::new(env!("CARGO_TARGET_TMPDIR")).join(transcript);
    fs::write(&whole, said.join("\n") + "\n").expect("written");
    let mut command = "";
    for (due, said) in due.iter().zip(&said) {
        if due.starts_with("$ ") {
            command = due;
        }
        assert_eq!(said, due, "after {command}; all of it is in {}", whole.display());
    }
    assert_eq!(said.len(), due.len());
}

/// The one member of a streams group.
struct StreamsMember {
    request: StreamsGroupHeartbeatRequest,
    tasks: Vec<TaskIds>,
}

impl StreamsMember {
    fn new(group: &str, source: &str) -> Self {
        let part = Subtopology {
            subtopology_id: text("0"),
            source_topics: vec![text(source)],
            ..Subtopology::default()
        };
        let request = StreamsGroupHeartbeatRequest {
            group_id: text(group),
            member_id: text("member-1"),
            rebalance_timeout_ms: 60_000,
            topology: Some(Topology { epoch: 0, subtopologies: vec![part] }),
            process_id: Some(text("process-1")),
            client_tags: Some(Vec::new()),
            ..StreamsGroupHeartbeatRequest::default()
        };
        Self { request, tasks: Vec::new() }
    }

    /// Joins, or says that it is there and has what it was given.
    fn beat(&mut self, client: &mut Client) -> StreamsGroupHeartbeatResponse {
        self.request.active_tasks = Some(self.tasks.clone());
        self.request.standby_tasks = Some(Vec::new());
        self.request.warmup_tasks = Some(Vec::new());
        let answer = client.call(1, &self.request);
        if answer.error_code == 0 {
            self.request = StreamsGroupHeartbeatRequest {
                group_id: self.request.group_id.clone(),
                member_id: self.request.member_id.clone(),
                member_epoch: answer.member_epoch,
                rebalance_timeout_ms: -1,
                ..StreamsGroupHeartbeatRequest::default()
            };
            self.tasks =
                answer.active_tasks.clone().unwrap_or_else(|| std::mem::take(&mut self.tasks));
        }
        answer
    }
}

/// A streams group that has read some of a topic and has no members any more.
fn leave_streams_group(client: &mut Client) {
    create_named(client, "words", 2, &[]);
    for partition in [0, 1, 1] {
        client.produce("words", partition, Batch::value("word").bytes());
    }
    let mut member = StreamsMember::new("streamed", "words");
    let joined = wait_for(LIMIT, || (member.beat(client).error_code == 0).then_some(()));
    joined.expect("a coordinator");
    member.request.member_epoch = -1;
    assert_eq!(member.beat(client).error_code, 0);
    let partitions = [0, 1].map(|index| {
        OffsetCommitRequestPartition::default().with_partition_index(index).with_committed_offset(1)
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name("words"))
        .with_partitions(partitions.to_vec());
    let commit = OffsetCommitRequest::default()
        .with_group_id(GroupId(text("streamed")))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic]);
    let answer = client.call(9, &commit);
    assert_eq!(answer.topics[0].partitions[0].error_code, 0, "{answer:?}");
}

/// Members of a share group and of a streams group, there as long as the tools look at them. Both read `orders`.
fn stay(mut client: Client, done: &Receiver<()>) {
    // Without a stated strategy, Kelda has start offsets before the first fetch.
    let latest = AlterableConfig::default()
        .with_name(text("share.auto.offset.reset"))
        .with_value(Some(text("latest")));
    let group = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(text("sharing"))
        .with_configs(vec![latest]);
    let alter = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    assert_eq!(client.call(1, &alter).responses[0].error_code, 0);
    let mut streaming = StreamsMember::new("streaming", "orders");
    let mut sharing = ShareGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("sharing")))
        .with_member_id(text("member-1"))
        .with_subscribed_topic_names(Some(vec![topic_name("orders")]));
    while done.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
        streaming.beat(&mut client);
        let answer = client.call(1, &sharing);
        if answer.error_code == 0 {
            sharing.member_epoch = answer.member_epoch;
            sharing.subscribed_topic_names = None;
        }
    }
}

fn broker_with_two_log_dirs() -> Broker {
    Broker::start_in(|folder| {
        fs::create_dir_all(folder.join("data2")).expect("made");
        vec![("log.dirs", format!("{0}/data,{0}/data2", folder.display()))]
    })
}

#[test]
fn kafkas_tools_say_the_same_of_both_brokers() {
    let broker = broker_with_two_log_dirs();
    let mut client = broker.connect();
    client.call(3, &FindCoordinatorRequest::default().with_key(text("streamed")));
    leave_streams_group(&mut client);
    create_named(&mut client, "ledger", 1, &[]);
    let mut paying = Transactional::named(&mut client, "paying", Generation::First, 600_000);
    paying.write(&mut client, "ledger", 0, "to be aborted");
    let (_done, until) = channel();
    std::thread::spawn(move || stay(client, &until));
    say_the_same(&broker, "tools.txt", None);
}

#[test]
fn kafkas_tools_run_a_cluster_of_either_kind() {
    let kind = Kind::selected();
    let cluster = Cluster::start_pair(kind, kind, &[]);
    say_the_same(&cluster.nodes[0], "cluster-tools.txt", None);
}

/// A folder in which `kelda` has the names of Kafka's tools.
fn own_tools() -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    for tool in [
        "acls",
        "cluster",
        "configs",
        "console-consumer",
        "console-producer",
        "consumer-groups",
        "delete-records",
        "features",
        "get-offsets",
        "leader-election",
        "log-dirs",
        "metadata-quorum",
        "reassign-partitions",
        "storage",
        "topics",
    ] {
        symlink(build_kelda(), folder.path().join(format!("kafka-{tool}"))).expect("a link");
    }
    folder
}

/// What our own tools say of a broker without data is what was recorded of Kafka's own.
fn own_tools_say(transcript: &str) {
    say_the_same(&Broker::start(&[]), transcript, Some(own_tools().path()));
}

/// Runs Kafka's metadata shell on a copy of a snapshot, after removing the copy's footer batch.
/// The shell ignores the footer, but learns the high watermark only from the last batch, and hangs
/// if its loader thread has applied all records before that.
fn shell(path: &str, snapshot: &Path) -> anyhow::Result<String> {
    let bytes = fs::read(snapshot)?;
    let (mut footer, mut next) = (0, 0);
    while let Some(length) = bytes.get(next + 8..next + 12) {
        footer = next;
        next += 12 + usize::try_from(u32::from_be_bytes(length.try_into()?))?;
    }
    fs::write(snapshot, &bytes[..footer])?;
    let mut command = kafka_script();
    command.args(["tool", "org.apache.kafka.shell.MetadataShell", "--snapshot"]);
    run(command.arg(snapshot).args(["cat", path]), LIMIT)
}

#[test]
fn a_cluster_begins_with_the_users_that_its_format_names() {
    let folder = TempDir::new().expect("a folder");
    let (file, data) = (folder.path().join("server.properties"), folder.path().join("data"));
    fs::write(&file, format!("log.dirs={}\n", data.display())).expect("written");
    let mut format = Command::new(build_kelda());
    format.arg("format").arg(file).args(["--add-scram", "SCRAM-SHA-256=[name=alice,password=a]"]);
    run(&format, LIMIT).expect("formatted");
    let snapshot = folder.path().join("00000000000000000000-0000000000.checkpoint");
    let written = data.join("__cluster_metadata-0").join(snapshot.file_name().expect("a name"));
    fs::copy(written, &snapshot).expect("a snapshot");
    let said = shell("/image/scram/SCRAM-SHA-256/alice", &snapshot).expect("she is there");
    assert!(said.contains("iterations=4096"), "{said}");
}

#[test]
fn kafkas_metadata_shell_reads_a_snapshot() {
    let settings = [("metadata.log.max.snapshot.interval.ms", "100")];
    let broker = Broker::start_kind(Kind::Kelda, &settings);
    create_named(&mut broker.connect(), "shell", 2, &[]);
    let copy = TempDir::new().expect("a folder");
    let said = wait_for(LIMIT, || {
        let files = fs::read_dir(broker.data().join("__cluster_metadata-0")).ok()?.flatten();
        let snapshots = files.map(|file| file.path());
        let newest =
            snapshots.filter(|it| it.extension().is_some_and(|it| it == "checkpoint")).max()?;
        // The shell wants the lock of the folder in which it is.
        let snapshot = copy.path().join(newest.file_name()?);
        fs::copy(newest, &snapshot).ok()?;
        shell("/image/topics/byName/shell/1", &snapshot)
            .ok()
            .filter(|said| said.contains("replicas"))
    });
    let said = said.expect("a snapshot with the topic");
    assert!(said.contains("replicas=[1]") && said.contains("leader=1"), "{said}");
}

#[test]
fn kafka_topics_says_what_kafkas_own_says() {
    own_tools_say("topics.txt");
}

#[test]
fn the_console_tools_say_what_kafkas_own_say() {
    own_tools_say("console.txt");
}

#[test]
fn tools_that_configure_and_show_say_what_kafkas_own_say() {
    own_tools_say("configs.txt");
}

#[test]
fn kafka_configs_manages_users_as_kafkas_own_does() {
    own_tools_say("users.txt");
}

#[test]
fn the_operations_tools_match_kafkas() {
    say_the_same(&broker_with_two_log_dirs(), "operations.txt", Some(own_tools().path()));
}

#[test]
fn a_throttled_reassignment_matches_kafkas() {
    let kind = Kind::selected();
    // With one batch for each fetch, the throttle keeps a small reassignment in progress.
    let cluster = Cluster::start_pair(kind, kind, &[("replica.fetch.max.bytes", "1")]);
    say_the_same(&cluster.nodes[0], "reassignments.txt", Some(own_tools().path()));
}

#[test]
fn the_tool_names_run_a_cluster_as_kafkas_tools_do() {
    let kind = Kind::selected();
    let cluster = Cluster::start_pair(kind, kind, &[]);
    say_the_same(&cluster.nodes[0], "cluster-tools.txt", Some(own_tools().path()));
}

/// Also with Kafka's own tool, which compares the brokers.
#[test]
fn kafka_acls_says_what_kafkas_own_says() {
    let tools = own_tools();
    for programs in [None, Some(tools.path())] {
        let broker = Broker::start(&[
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS"),
        ]);
        say_the_same(&broker, "acls.txt", programs);
    }
}

#[test]
fn kafka_consumer_groups_says_what_kafkas_own_says() {
    let broker = Broker::start(&[]);
    create_named(&mut broker.connect(), "orders", 3, &[]);
    let tools = own_tools();
    // Members that are there as long as the tools look at them.
    let members =
        [("live", "console-consumer"), ("duo", "a"), ("duo", "b")].map(|(group, name)| {
            let mut consumer = Command::new(tools.path().join("kafka-console-consumer"));
            consumer.args(["--bootstrap-server", &broker.address(), "--topic", "orders"]);
            consumer.args(["--group", group, "--command-property", &format!("client.id={name}")]);
            spawn_bound(&consumer).expect("it starts")
        });
    say_the_same(&broker, "groups.txt", Some(tools.path()));
    for mut member in members {
        member.kill().expect("it was there");
        member.wait().expect("it ends");
    }
}
