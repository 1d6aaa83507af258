//! Stock applications move from Apache Kafka to Kelda under load, and back.
//!
//! `KELDA_TEST_MIRROR_SOURCES` lists the releases. Those before 4.0 run with ZooKeeper.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use integration::harness::{
    Broker, Kind, Program, free_port_pair, kafka_script, repository, run, spawn_bound, wait_for,
};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::produce_request;
use integration::wire::{Client, await_leaders};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::life::{commit, offset_of, pair, write};
use super::{LIMIT, Site, kelda, succeed};

const LINES: &str = "application-lines";
const RESULTS: &str = "application-results";

/// Killed when dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

impl Process {
    fn start(command: &mut Command, log: PathBuf) -> Self {
        Self(spawn_bound(command.env("KELDA_TEST_LOG", log)).expect("a process"))
    }

    fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("a signal");
        self.0.wait().expect("an exit");
    }
}

/// Returns the address, and what keeps the broker running.
fn start_kafka(version: &str, files: &TempDir) -> (String, Box<dyn std::any::Any>) {
    if version.starts_with('4') {
        let broker = Broker::start_kind(Kind::Kafka, &[]);
        return (broker.address(), Box::new(broker));
    }
    let port = free_port_pair();
    let processes = [("zookeeper", port + 1), ("broker", port)].map(|(role, port)| {
        let mut command = Command::new(repository().join("integration/kafka/zookeeper.sh"));
        command.args([role, version]).arg(files.path()).arg(port.to_string());
        Process::start(&mut command, files.path().join(format!("{role}.log")))
    });
    let address = format!("127.0.0.1:{port}");
    let is_up = wait_for(LIMIT, || {
        // An attempt that has timed out may have created the topic.
        let line = "topic create probe -p 1 -r 1 --timeout 2 --if-not-exists";
        kelda(&address, line).status.success().then_some(())
    });
    assert!(is_up.is_some(), "{:?}", std::fs::read_to_string(files.path().join("broker.log")));
    (address, Box::new(processes))
}

/// The lines `OFFSET KEY VALUE` of a partition, as librdkafka reads them.
fn dump(address: &str, topic: &str, partition: i32, isolation: &str) -> String {
    let mut command = Command::new("kcat");
    command.args(["-C", "-q", "-e", "-b", address, "-t", topic, "-f", "%o %k=%s\n", "-X"]);
    command.arg(format!("isolation.level={isolation}")).args(["-p", &partition.to_string()]);
    run(&command, LIMIT).expect("kcat reads")
}

/// A Java and a librdkafka consumer of the lines, each in a group of its own.
struct Consumers([Process; 2]);

impl Consumers {
    fn start(address: &str, files: &TempDir) -> Self {
        let mut java = kafka_script();
        java.args([
            "tool",
            "org.apache.kafka.tools.consumer.ConsoleConsumer",
            "--bootstrap-server",
            address,
        ]);
        java.args(["--topic", LINES, "--group", "java", "--from-beginning"]);
        let mut kcat = Command::new("kcat");
        kcat.args([
            "-q",
            "-u",
            "-b",
            address,
            "-X",
            "auto.offset.reset=earliest",
            "-G",
            "librdkafka",
            LINES,
        ]);
        Self(
            [(java, "java"), (kcat, "librdkafka")]
                .map(|(mut it, name)| Process::start(&mut it, files.path().join(name))),
        )
    }

    fn stop(self) {
        self.0.into_iter().for_each(Process::stop);
    }
}

/// Waits until both groups have processed `count` lines, and checks that each came once.
fn await_consumed(files: &TempDir, count: usize) {
    for name in ["java", "librdkafka"] {
        let (mut numbers, mut output) = (Vec::<usize>::new(), String::new());
        wait_for(LIMIT, || {
            output = std::fs::read_to_string(files.path().join(name)).unwrap_or_default();
            numbers = output
                .lines()
                .filter_map(|it| it.strip_prefix("line ")?.split(' ').next()?.parse().ok())
                .collect();
            numbers.sort_unstable();
            (0..count).all(|it| numbers.binary_search(&it).is_ok()).then_some(())
        });
        let other = Vec::from_iter(output.lines().filter(|it| !it.starts_with("line ")));
        assert!(
            numbers.len() >= count && numbers.windows(2).all(|it| it[0] < it[1]),
            "{name}: {numbers:?} {other:?}"
        );
        assert_eq!(numbers.get(count.saturating_sub(1)), Some(&count.saturating_sub(1)), "{name}");
    }
}

/// The Streams application has counted each word of `count` lines exactly once.
fn await_counted(address: &str, count: usize, application: &Program) {
    let mut totals = BTreeMap::<String, Vec<usize>>::new();
    wait_for(LIMIT, || {
        totals.clear();
        for line in (0..2)
            .map(|index| dump(address, RESULTS, index, "read_committed"))
            .collect::<String>()
            .lines()
        {
            let (key, total) = line.split_once(' ')?.1.split_once('=')?;
            totals.entry(key.to_owned()).or_default().push(total.parse().ok()?);
        }
        (totals.values().map(Vec::len).sum::<usize>() >= 3 * count).then_some(())
    });
    assert_eq!(totals.get("words line"), Some(&Vec::from_iter(1..=count)), "{}", application.log());
    assert_eq!(totals.values().map(Vec::len).sum::<usize>(), 3 * count);
}

/// Writes numbered lines to the cluster in `target`, if there is one.
#[derive(Default)]
struct Load {
    target: Mutex<Option<Client>>,
    count: AtomicUsize,
    is_done: AtomicBool,
}

impl Load {
    fn write(&self) -> Option<()> {
        if let Some(client) = &mut *self.target.lock().expect("no panic") {
            let number = self.count.load(Ordering::Relaxed);
            let batch = Batch::of(vec![
                Record::keyed("speaker", &format!("line {number} word{}", number % 7)).at(now_ms()),
            ]);
            let request =
                produce_request(LINES, (number % 2).try_into().expect("small"), -1, batch.bytes());
            let is_written =
                client.call(7, &request).responses[0].partition_responses[0].error_code == 0;
            self.count.fetch_add(is_written.into(), Ordering::Relaxed);
        }
        self.is_done.load(Ordering::Relaxed).then_some(())
    }

    /// Returns the lines so far.
    fn switch(&self, address: Option<&str>) -> usize {
        let mut target = self.target.lock().expect("no panic");
        *target = address.map(|it| Client::connect(it).expect("a connection"));
        self.count.load(Ordering::Relaxed)
    }

    fn await_more(&self) -> usize {
        let wanted = self.count.load(Ordering::Relaxed) + 40;
        assert!(
            wait_for(LIMIT, || (self.count.load(Ordering::Relaxed) >= wanted).then_some(()))
                .is_some()
        );
        wanted
    }
}

/// Ends the load even after a panic.
impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_done.store(true, Ordering::Relaxed);
    }
}

struct Ending<'a>(&'a Load);

fn write_old_formats(kafka: &str) -> Vec<&'static str> {
    let topics = [("v0", "0.9.0"), ("v1", "0.10.2")];
    for (topic, format) in topics {
        succeed(
            kafka,
            &format!("topic create {topic} -p 1 -r 1 -c message.format.version={format}"),
        );
        for codec in ["none", "gzip", "snappy", "lz4"] {
            let line = format!("seq 30 | kcat -P -b {kafka} -t {topic} -z {codec}");
            run(Command::new("sh").args(["-c", &line]), LIMIT).expect("kcat writes");
        }
    }
    topics.map(|it| it.0).into()
}

fn move_and_return(version: &str, load: &Load) {
    let files = TempDir::new().expect("a directory");
    let ((kafka, _running), mirror) = (start_kafka(version, &files), Site::start(&[]));
    let kelda = mirror.address();
    // Kafka has exactly_once_v2 since 2.5.
    let guarantee = if version < "2.5" { "at_least_once" } else { "exactly_once_v2" };
    let start_application = |address: &str| {
        let state = TempDir::new_in(files.path()).expect("a directory").keep();
        let line = format!(
            "words bootstrap.servers={address} application.id=application processing.guarantee={guarantee} state.dir={} replication.factor=1 session.timeout.ms=10000",
            state.display()
        );
        Program::start(
            "streams",
            "Application",
            &Vec::from_iter(line.split(' ').map(str::to_owned)),
            files.path().join("streams.log"),
        )
    };
    for topic in [LINES, "application-replies", RESULTS] {
        succeed(&kafka, &format!("topic create {topic} -p 2 -r 1"));
    }
    let old_formats = if version < "3" { write_old_formats(&kafka) } else { Vec::new() };
    let assert_equal = || {
        let partitions = [LINES, RESULTS].into_iter().flat_map(|it| [(it, 0), (it, 1)]);
        for (topic, index) in partitions.chain(old_formats.iter().map(|it| (*it, 0))) {
            for isolation in ["read_committed", "read_uncommitted"] {
                let [ours, theirs] = [&kelda, &kafka].map(|it| dump(it, topic, index, isolation));
                assert!(
                    ours == theirs && !ours.is_empty(),
                    "{topic}-{index} {isolation}:\n{ours}\n{theirs}"
                );
            }
        }
    };

    load.switch(Some(&kafka));
    let (mut application, consumers) =
        (start_application(&kafka), Consumers::start(&kafka, &files));
    await_consumed(&files, load.await_more());
    let first_result = ["-C", "-q", "-c", "1", "-o", "beginning", "-b", &kafka, "-t", RESULTS];
    assert!(run(Command::new("kcat").args(first_result), LIMIT).is_ok(), "{}", application.log());
    mirror.point_at(&kafka, "");
    mirror.run("mirror create old");
    let has_groups = || {
        ["java", "librdkafka", "application"]
            .iter()
            .all(|it| mirror.status()["groups"][it] == "source")
    };
    assert!(wait_for(LIMIT, || has_groups().then_some(())).is_some(), "{}", mirror.status());

    // A rolling restart: the new members wait for the old ones to leave.
    let moved = Consumers::start(&kelda, &files);
    await_consumed(&files, load.await_more());
    let Consumers([java, kcat]) = consumers;
    java.stop();
    // kcat commits a record that arrives during its shutdown, without printing it.
    await_consumed(&files, load.switch(None));
    kcat.stop();
    load.switch(Some(&kafka));
    await_consumed(&files, load.await_more());
    assert!(
        mirror
            .fail("mirror promote old --quiet 0.5s --give-up-after 1s", 1)
            .contains("still write to")
    );
    application.stop();
    load.await_more();
    load.switch(None);
    mirror.run("mirror promote old --quiet 0.5s");
    assert_equal();

    load.switch(Some(&kelda));
    application = start_application(&kelda);
    load.await_more();
    mirror.run("mirror return old --prepare");
    load.await_more();
    let count = load.switch(None);
    await_counted(&kelda, count, &application);
    await_consumed(&files, count);
    application.stop();
    moved.stop();
    mirror.run("mirror return old");
    assert_equal();

    load.switch(Some(&kafka));
    let (application, _consumers) = (start_application(&kafka), Consumers::start(&kafka, &files));
    load.await_more();
    let count = load.switch(None);
    await_counted(&kafka, count, &application);
    await_consumed(&files, count);
    mirror.await_copy();
    mirror.run("mirror verify old");
    assert_equal();
}

#[test]
fn applications_move_with_exact_results_and_return() {
    for version in
        std::env::var("KELDA_TEST_MIRROR_SOURCES").as_deref().unwrap_or("2.8.2").split(' ')
    {
        let load = Load::default();
        std::thread::scope(|scope| {
            let _ending = Ending(&load);
            scope.spawn(|| wait_for(LIMIT * 10, || load.write()));
            move_and_return(version, &load);
        });
        println!("Kafka {version}: {} lines", load.switch(None));
    }
}

#[test]
fn kafka_opens_the_data_of_a_mirror_and_kelda_then_continues() {
    let (source, mut mirror) = pair(&["orders"]);
    write(&source, "orders", &["deleted", "a", "b"]);
    assert_eq!(source.client().delete_records("orders", 0, 1), (0, 1));
    commit(&source, "readers", 2);
    mirror.run("mirror create old");
    mirror.await_copy();
    let values = |site: &Site| {
        let records = site.client().read_all("orders", 0, 1).1.into_iter();
        Vec::from_iter(records.map(|it| (it.offset, it.value)))
    };
    for kind in [Kind::Kafka, Kind::Kelda] {
        mirror.broker.stop();
        mirror.broker.become_kind(kind);
        mirror.broker.start_again();
        await_leaders(&mut mirror.client(), "orders", 1);
        assert_eq!(values(&mirror), values(&source));
        assert_eq!(offset_of(&mirror, "readers"), Some(2));
    }
    write(&source, "orders", &["c"]);
    mirror.await_copy();
    assert_eq!((values(&mirror), values(&source).len()), (values(&source), 3));
}
