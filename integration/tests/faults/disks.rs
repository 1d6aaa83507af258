//! A disk that loses its power, fails or is full, under acknowledged load: each a file system of its own.

use std::fs;
use std::io::Read;
use std::process::{Command, Stdio};
use std::time::Duration;

use integration::chaos::killloop::{Outcomes, run};
use integration::harness::{Broker, Kind, LoopDisk, skip, wait_for};
use integration::wire::batch::Batch;
use integration::wire::requests::topic_name;
use integration::wire::{Client, create_named, create_topic};
use kafka_protocol::messages::DeleteTopicsRequest;

const LIMIT: Duration = Duration::from_secs(60);
const KAFKA_STORAGE_ERROR: i16 = 56;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// What a few cuts came to; `None` where no disk can be made.
fn power_cuts(engine: &str, durability: &str) -> Option<Outcomes> {
    let disk = LoopDisk::new(512)?;
    let rounds = u32::try_from(number("KELDA_TEST_ROUNDS", 8)).expect("few rounds");
    let seed = number("KELDA_TEST_SEED", u64::from(std::process::id()));
    println!("KELDA_TEST_SEED={seed}");
    let settings = [
        ("kelda.engine", engine),
        ("kelda.durability", durability),
        ("kelda.low.space.bytes", "0"),
    ];
    Some(run(rounds, seed, &settings, Some(&disk)).expect("the rounds end"))
}

fn nothing_is_lost(engine: &str) {
    let Some(outcomes) = power_cuts(engine, "fsync") else { return };
    let first: Vec<_> = outcomes.verdicts.iter().take(10).collect();
    assert!(first.is_empty(), "{} faults, the first: {first:#?}", outcomes.verdicts.len());
    assert!(outcomes.acked > 0, "{outcomes:?}");
}

#[test]
fn nothing_acknowledged_is_lost_doubled_or_moved_by_power_cuts() {
    nothing_is_lost("auto");
}

#[test]
fn nor_without_the_ring() {
    nothing_is_lost("plain");
}

/// So the cuts are cuts, and the checker sees a loss.
#[test]
fn under_page_cache_power_cuts_lose_records() {
    let Some(outcomes) = power_cuts("auto", "page-cache") else { return };
    assert!(!outcomes.verdicts.is_empty(), "{outcomes:?}");
}

/// Two log directories: the first with the metadata on a good disk, the second on one that will fail.
struct TwoDisks {
    broker: Broker,
    disk: LoopDisk,
    topic: String,
    /// Another one, with a record in each partition.
    other: String,
    /// One partition on each.
    good: i32,
    bad: i32,
}

fn write_to_all(client: &mut Client, topic: &str, value: &str) {
    for partition in 0..4 {
        let answer = client.produce(topic, partition, Batch::value(value).bytes());
        assert_eq!(answer.error_code, 0, "{answer:?}");
    }
}

fn values(client: &mut Client, topic: &str, partition: i32) -> Vec<String> {
    let (_, records) = client.read_all(topic, partition, 0);
    let text = |value: Option<_>| {
        String::from_utf8_lossy(value.as_deref().unwrap_or_default()).into_owned()
    };
    records.into_iter().map(|record| text(record.value)).collect()
}

impl TwoDisks {
    fn start(mebibytes: u64, engine: &str) -> Option<Self> {
        let disk = LoopDisk::new(mebibytes)?;
        let bad_path = disk.path().join("data").display().to_string();
        let broker = Broker::start_in(|folder| {
            let good_path = folder.join("data").display().to_string();
            vec![
                ("log.dirs", format!("{good_path},{bad_path}")),
                ("metadata.log.dir", good_path),
                ("kelda.engine", engine.to_owned()),
                ("kelda.low.space.bytes", "0".to_owned()),
            ]
        });
        let mut client = broker.connect();
        let [topic, other] = ["faults", "other"].map(|name| create_topic(&mut client, name, 4));
        write_to_all(&mut client, &other, "old");
        let on = |folder: &std::path::Path| {
            (0..4).find(|index| folder.join(format!("{topic}-{index}")).is_dir())
        };
        let good = on(&broker.data()).expect("a partition on the good disk");
        let bad = on(&disk.path().join("data")).expect("a partition on the bad disk");
        Some(Self { broker, disk, topic, other, good, bad })
    }

    fn produce(&self, client: &mut Client, partition: i32, value: &str) -> i16 {
        client.produce(&self.topic, partition, Batch::value(value).bytes()).error_code
    }

    /// Writes to the bad disk until it is refused; gives what was acknowledged.
    fn until_refused(&self, client: &mut Client, value: impl Fn(usize) -> String) -> Vec<String> {
        let mut acked = Vec::new();
        loop {
            let value = value(acked.len());
            match self.produce(client, self.bad, &value) {
                0 => acked.push(value),
                KAFKA_STORAGE_ERROR => return acked,
                other => panic!("code {other}:\n{}", self.broker.log_tail()),
            }
        }
    }

    fn values(&self, client: &mut Client, partition: i32) -> Vec<String> {
        values(client, &self.topic, partition)
    }

    /// The bad disk fails alone, says so, and all that was acknowledged is there once it is mended.
    fn fails_alone(mut self, acked: &[String], mend: impl FnOnce(&LoopDisk)) {
        let mut client = self.broker.connect();
        assert_eq!(self.produce(&mut client, self.bad, "refused"), KAFKA_STORAGE_ERROR);
        assert_eq!(client.fetch(&self.topic, self.bad, 0).error_code, KAFKA_STORAGE_ERROR);
        assert_eq!(
            client.list_offset(7, &self.topic, self.bad, -1).error_code,
            KAFKA_STORAGE_ERROR
        );
        assert_eq!(self.produce(&mut client, self.good, "good"), 0);
        self.broker.await_logged("a log directory failed");
        // O109: a topic that is made anew meanwhile does without this disk, and has nothing of the old one.
        let request =
            DeleteTopicsRequest::default().with_topic_names(vec![topic_name(&self.other)]);
        let deleted = client.call(5, &request.with_timeout_ms(30_000));
        assert_eq!(deleted.responses[0].error_code, 0, "{deleted:?}");
        create_named(&mut client, &self.other, 4, &[]);
        write_to_all(&mut client, &self.other, "new");
        self.broker.stop_degraded();
        // It starts without the bad disk, too.
        self.broker.start_again();
        let mut client = self.broker.connect();
        assert_eq!(self.values(&mut client, self.good), ["good"]);
        assert_ne!(self.produce(&mut client, self.bad, "refused"), 0);
        self.broker.stop_degraded();
        mend(&self.disk);
        self.broker.start_again();
        let mut client = self.broker.connect();
        let kept = self.values(&mut client, self.bad);
        assert!(
            kept.len() >= acked.len(),
            "{} of {} acknowledged are left",
            kept.len(),
            acked.len()
        );
        assert_eq!(&kept[..acked.len()], acked);
        assert_eq!(self.values(&mut client, self.good), ["good"]);
        for partition in 0..4 {
            assert_eq!(values(&mut client, &self.other, partition), ["new"]);
            let old = self.disk.path().join(format!("data/{}-{partition}", self.other));
            assert!(!old.exists(), "it is set aside");
        }
        let written =
            wait_for(LIMIT, || (self.produce(&mut client, self.bad, "again") == 0).then_some(()));
        assert!(written.is_some(), "{}", self.broker.log_tail());
    }
}

/// Every write and every sync of the disk fails from one moment on.
fn failing(engine: &str) {
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    let Some(two) = TwoDisks::start(64, engine) else { return };
    let mut client = two.broker.connect();
    let mut acked: Vec<_> = (0..100).map(|n| format!("before-{n}")).collect();
    for value in &acked {
        assert_eq!(two.produce(&mut client, two.bad, value), 0);
    }
    two.disk.cut();
    acked.extend(two.until_refused(&mut client, |n| format!("after-{n}")));
    assert_eq!(acked.len(), 100, "acknowledged after the disk had failed");
    two.fails_alone(&acked, LoopDisk::restore);
}

#[test]
fn a_disk_whose_writes_and_syncs_fail_goes_offline_alone() {
    failing("auto");
}

#[test]
fn a_disk_that_fails_goes_offline_alone_without_the_ring() {
    failing("plain");
}

#[test]
fn a_full_disk_without_a_mark_stays_online_and_keeps_what_was_acknowledged() {
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    let Some(two) = TwoDisks::start(64, "auto") else { return };
    let ballast = two.disk.path().join("ballast");
    fs::write(&ballast, vec![1; 16 << 20]).expect("there is space");
    let mut client = two.broker.connect();
    let acked = two.until_refused(&mut client, |n| format!("{n}-{}", "x".repeat(500_000)));
    assert!(acked.len() > 10, "{} fit", acked.len());
    assert_eq!(two.values(&mut client, two.bad)[..acked.len()], acked);
    assert_eq!(two.produce(&mut client, two.good, "good"), 0);
    fs::remove_file(&ballast).expect("it is there");
    let written =
        wait_for(LIMIT, || (two.produce(&mut client, two.bad, "again") == 0).then_some(()));
    assert!(written.is_some(), "{}", two.broker.log_tail());
    assert!(!two.broker.has_logged("a log directory failed"));
}

#[test]
fn a_broker_without_a_log_directory_ends_with_an_error_and_its_next_start_has_what_was_acknowledged()
 {
    let Some(disk) = LoopDisk::new(64) else { return };
    let data = disk.path().join("data").display().to_string();
    let mut broker = Broker::start_in(|folder| {
        let metadata = folder.join("metadata").display().to_string();
        vec![("log.dirs", data), ("metadata.log.dir", metadata)]
    });
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "faults", 1);
    assert_eq!(client.produce(&topic, 0, Batch::value("kept").bytes()).error_code, 0);
    // Apache Kafka has not synced it.
    broker.stop();
    broker.start_again();
    disk.cut();
    let mut client = broker.connect();
    // Refused, or the connection ends before.
    let answer = client.try_produce(9, &topic, 0, -1, Batch::value("lost").bytes());
    assert!(answer.map_or(true, |answer| answer.error_code != 0), "acknowledged");
    assert_eq!(broker.wait().code(), Some(1), "{}", broker.log_tail());
    let names_cause = |line: &str| line.starts_with("kelda: ") && line.contains("has failed: ");
    assert!(broker.kind() == Kind::Kafka || broker.log().lines().any(names_cause));
    disk.restore();
    broker.start_again();
    assert_eq!(broker.connect().read_all(&topic, 0, 0).1.len(), 1);
}

#[test]
fn a_disk_is_restored_while_another_mount_namespace_has_a_copy() -> std::io::Result<()> {
    let Some(disk) = LoopDisk::new(16) else { return Ok(()) };
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "sh", "-c", "echo; exec cat"]);
    let mut holder = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    holder.stdout.take().expect("piped").read_exact(&mut [0])?;
    disk.cut();
    disk.restore();
    fs::write(disk.path().join("file"), "written")?;
    assert!(holder.wait()?.success());
    Ok(())
}
