//! The features of features.tsv for rdkafka: compat CLIENT ADDRESS [FEATURE...]

mod client;
mod load;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use client::{Client, Record};

const FEATURE_TIME: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(30);
const FEATURES: [&str; 19] = [
    "create-topic", "produce-none", "produce-gzip", "produce-snappy", "produce-lz4", "produce-zstd", "idempotence",
    "transactions", "transaction-offsets", "transaction-fencing", "seek-offset",
    "seek-timestamp", "group-two-members", "group-resume", "group-admin", "delete-records", "create-partitions", "configs",
    "delete-topic",
];

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < end, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn now_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64
}

fn unique() -> String {
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos();
    format!("rdkafka-{nanos:x}")
}

/// Keys, values, headers, times: null, empty and binary ones, and a large value.
fn records(prefix: &str, count: usize) -> Vec<Record> {
    let base = now_ms() - 1_000_000;
    let make = |n: usize| {
        let key = match n {
            3 => None,
            4 => Some(Vec::new()),
            5 => Some(vec![0, 255, 254]),
            _ => Some(format!("{prefix}-k{n}").into_bytes()),
        };
        let value = match n {
            6 => None,
            7 => Some(Vec::new()),
            8 => Some((0..=255).collect()),
            11 => Some(vec![b'x'; 200_000]),
            _ => Some(format!("{prefix}-v{n}").into_bytes()),
        };
        let header = |name: &str, value: Option<&[u8]>| (name.to_owned(), value.map(<[u8]>::to_vec));
        let headers = match n % 3 {
            0 => vec![
                header("h", Some(&[0, 255])),
                header("h", Some(b"again")),
                header("empty", Some(b"")),
                header("null", None),
            ],
            _ => Vec::new(),
        };
        Record { offset: n as i64, key, value, headers, time: base + n as i64 * 1000 }
    };
    (0..count).map(make).collect()
}

fn named(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n:03}")).collect()
}

struct Suite(Client);

impl Suite {
    fn topic(&self, partitions: i32) -> String {
        let topic = unique();
        self.0.create(&topic, partitions);
        wait_for("the topic is listed", || self.0.topics().contains(&topic));
        topic
    }

    fn filled(&self) -> (String, Vec<Record>) {
        let (topic, made) = (self.topic(1), records("seek", 120));
        self.0.produce(&topic, 0, &made, "none", "all", false);
        (topic, made)
    }

    fn create_topic(&self) {
        let topic = self.topic(3);
        wait_for("it has 3 partitions", || self.0.partitions(&topic) == 3);
    }

    fn produce(&self, codec: &str) {
        let (topic, mut made) = (self.topic(1), Vec::new());
        for acks in ["all", "1", "0"] {
            let mut batch = records(&format!("{codec}-{acks}"), 40);
            for (n, record) in batch.iter_mut().enumerate() {
                record.offset = (made.len() + n) as i64;
            }
            let offsets = self.0.produce(&topic, 0, &batch, codec, acks, false);
            if acks != "0" {
                let due: Vec<i64> = batch.iter().map(|record| record.offset).collect();
                assert_eq!(offsets, due, "offsets with acks={acks}");
            }
            made.append(&mut batch);
            wait_for("the end of the log", || self.0.ends(&topic).1 >= made.len() as i64);
        }
        for (got, want) in self.0.read(&topic, None, made.len()).iter().zip(&made) {
            assert!(got == want, "record {}: {:.200} is not {:.200}", want.offset, format!("{got:?}"), format!("{want:?}"));
        }
        assert_eq!(self.0.ends(&topic), (0, made.len() as i64), "the ends of the log");
    }

    fn idempotence(&self) {
        let topic = self.topic(1);
        let time = now_ms();
        let made: Vec<Record> = named("v", 300)
            .into_iter()
            .zip(0..)
            .map(|(value, offset)| Record { offset, key: Some(b"k".to_vec()), value: Some(value.into_bytes()), headers: Vec::new(), time })
            .collect();
        let offsets = self.0.produce(&topic, 0, &made, "none", "all", true);
        assert_eq!(offsets, (0..300).collect::<Vec<i64>>(), "offsets");
        assert!(self.0.read(&topic, None, 300) == made, "the records are those sent");
        assert_eq!(self.0.ends(&topic), (0, 300), "the ends of the log");
    }

    fn values(&self, topic: &str, count: usize, isolation: &str) -> Vec<String> {
        let read = self.0.read_as(topic, None, count, &[("isolation.level", isolation)]).into_iter();
        read.map(|record| String::from_utf8_lossy(&record.value.unwrap_or_default()).into_owned()).collect()
    }

    fn transactions(&self) {
        let (topic, producer) = (self.topic(1), self.0.transactional(&unique()));
        let sent = ["a", "lost", "c"].map(|name| named(name, 50));
        for (values, commits) in sent.iter().zip([true, false, true]) {
            producer.begin(&topic, values);
            producer.end(commits).expect("ended");
        }
        let [first, _, last] = &sent;
        assert_eq!(self.values(&topic, 100, "read_committed"), [&first[..], last].concat(), "committed records");
        assert_eq!(self.values(&topic, 150, "read_uncommitted"), sent.concat(), "all records");
    }

    fn transaction_offsets(&self) {
        let (source, target, group) = (self.topic(4), self.topic(1), unique());
        let (producer, member) = (self.0.transactional(&unique()), self.0.member(&group, &source));
        for (round, name) in [(1, "v"), (2, "lost")] {
            self.send(&source, &named(name, 40));
            let mut values = Vec::new();
            wait_for("the group reads all", || {
                values.extend(member.poll());
                values.len() >= 40
            });
            producer.begin(&target, &values);
            producer.offsets(&member, &source, 4, 10 * round);
            producer.end(round == 1).expect("ended");
        }
        drop(member);
        let mut sent_on = self.values(&target, 40, "read_committed");
        sent_on.sort();
        assert_eq!(sent_on, named("v", 40), "what was sent on");
        assert_eq!(self.0.committed(&group, &source, 4), [10; 4], "committed offsets");
    }

    fn transaction_fencing(&self) {
        let (topic, id, kept) = (self.topic(1), unique(), named("v", 10));
        let first = self.0.transactional(&id);
        first.begin(&topic, &named("lost", 10));
        let second = self.0.transactional(&id);
        second.begin(&topic, &kept);
        let error = first.end(true).expect_err("the first still commits");
        assert!(format!("{error:?}").contains("fenced"), "{error:?}");
        second.end(true).expect("committed");
        assert_eq!(self.values(&topic, 10, "read_committed"), kept, "committed records");
    }

    fn seek_offset(&self) {
        let (topic, made) = self.filled();
        assert_eq!(self.0.read(&topic, Some(77), 1)[0], made[77], "the first record");
    }

    fn seek_timestamp(&self) {
        let (topic, made) = self.filled();
        assert_eq!(self.0.offset_at(&topic, made[20].time), Some(20), "a record's own time");
        assert_eq!(self.0.offset_at(&topic, made[20].time + 1), Some(21), "a time between two");
        assert_eq!(self.0.offset_at(&topic, made[119].time + 10_000_000), None, "a time after all");
    }

    fn send(&self, topic: &str, values: &[String]) {
        let time = now_ms();
        for partition in 0..4 {
            let own = values.iter().skip(partition).step_by(4);
            let batch: Vec<Record> = own
                .map(|value| Record { offset: 0, key: None, value: Some(value.clone().into_bytes()), headers: Vec::new(), time })
                .collect();
            self.0.produce(topic, partition as i32, &batch, "none", "all", false);
        }
    }

    /// A member that has read and committed these.
    fn drained(&self, topic: &str, group: &str, values: &[String]) -> client::Member {
        self.send(topic, values);
        let member = self.0.member(group, topic);
        let mut seen = Vec::new();
        wait_for("one member reads all", || {
            seen.extend(member.poll());
            seen.len() >= values.len()
        });
        seen.sort();
        assert_eq!(seen, values, "what one member reads");
        member.commit();
        member
    }

    fn group_two_members(&self) {
        let (topic, group) = (self.topic(4), unique());
        let first = self.drained(&topic, &group, &named("v", 200));
        assert_eq!(first.assignment(), 4, "partitions of the only member");
        let second = self.0.member(&group, &topic);
        let (mut one, mut two) = (Vec::new(), Vec::new());
        wait_for("two members share", || {
            one.extend(first.poll());
            two.extend(second.poll());
            (first.assignment(), second.assignment()) == (2, 2)
        });
        assert_eq!(one.len() + two.len(), 0, "records that are read again after a commit");
        let more = named("w", 100);
        self.send(&topic, &more);
        wait_for("both read", || {
            one.extend(first.poll());
            two.extend(second.poll());
            one.len() + two.len() >= 100
        });
        assert_eq!((one.len(), two.len()), (50, 50), "the shares");
        let mut both = [one, two].concat();
        both.sort();
        assert_eq!(both, more, "what both read");
        first.commit();
        second.commit();
        drop(second);
        wait_for("the first has all again", || first.poll().is_empty() && first.assignment() == 4);
    }

    fn group_resume(&self) {
        let (topic, group) = (self.topic(4), unique());
        drop(self.drained(&topic, &group, &named("v", 80)));
        self.send(&topic, &["last".to_owned()]);
        let member = self.0.member(&group, &topic);
        let mut rest = Vec::new();
        wait_for("a record is read", || {
            rest.extend(member.poll());
            !rest.is_empty()
        });
        assert_eq!(rest, ["last"], "what is read after a resume");
        member.commit();
        drop(member);
        assert_eq!(self.0.committed(&group, &topic, 4), [21, 20, 20, 20], "committed offsets");
    }

    fn group_admin(&self) {
        let (topic, group) = (self.topic(4), unique());
        let member = self.drained(&topic, &group, &named("v", 4));
        assert_eq!(self.0.members(&group), Some(1), "members in its description");
        drop(member);
        wait_for("it is empty", || self.0.members(&group) == Some(0));
        self.0.delete_group(&group);
        wait_for("it is deleted", || self.0.members(&group).is_none());
    }

    fn delete_records(&self) {
        let (topic, _) = self.filled();
        self.0.delete_records(&topic, 30);
        assert_eq!(self.0.ends(&topic), (30, 120), "the ends of the log");
        assert_eq!(self.0.read(&topic, None, 1)[0].offset, 30, "the first record from the beginning");
    }

    fn create_partitions(&self) {
        let topic = self.topic(1);
        self.0.grow(&topic, 3);
        wait_for("it has 3 partitions", || self.0.partitions(&topic) == 3);
    }

    fn configs(&self) {
        let topic = self.topic(1);
        self.0.set_config(&topic, "retention.ms", "123456");
        wait_for("the config is read back", || self.0.config(&topic, "retention.ms").as_deref() == Some("123456"));
    }

    fn delete_topic(&self) {
        let topic = self.topic(1);
        self.0.delete(&topic);
        wait_for("the topic is deleted", || !self.0.topics().contains(&topic));
    }

    fn run(&self, feature: &str) {
        match feature {
            "create-topic" => self.create_topic(),
            "idempotence" => self.idempotence(),
            "transactions" => self.transactions(),
            "transaction-offsets" => self.transaction_offsets(),
            "transaction-fencing" => self.transaction_fencing(),
            "seek-offset" => self.seek_offset(),
            "seek-timestamp" => self.seek_timestamp(),
            "group-two-members" => self.group_two_members(),
            "group-resume" => self.group_resume(),
            "group-admin" => self.group_admin(),
            "delete-records" => self.delete_records(),
            "create-partitions" => self.create_partitions(),
            "configs" => self.configs(),
            "delete-topic" => self.delete_topic(),
            other => self.produce(other.strip_prefix("produce-").expect("a feature")),
        }
    }
}

/// The outcome of one feature, on a thread that may hang.
fn attempt(feature: &'static str, address: String) -> String {
    let (outcome, said) = mpsc::channel();
    std::thread::spawn(move || {
        let run = AssertUnwindSafe(|| Suite(Client::new(&address)).run(feature));
        let result = catch_unwind(run).map_err(|cause| {
            let text = cause.downcast_ref::<String>().cloned();
            text.or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
        });
        outcome.send(result).ok();
    });
    match said.recv_timeout(FEATURE_TIME) {
        Ok(Ok(())) => "ok".to_owned(),
        Ok(Err(why)) => {
            let words: Vec<&str> = why.split_whitespace().collect();
            format!("failed\t{:.300}", words.join(" "))
        }
        Err(_) => format!("failed\tno end within {} s", FEATURE_TIME.as_secs()),
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let (address, wanted) = (&arguments[2], &arguments[3..]);
    if wanted.first().is_some_and(|first| first == "--load") {
        return load::run(address, &wanted[1..]);
    }
    if wanted.first().is_some_and(|first| first == "--read") {
        let text = |bytes: Option<Vec<u8>>| String::from_utf8(bytes.unwrap_or_default()).expect("text");
        for spec in &wanted[1..] {
            let (topic, count) = spec.split_once(':').expect("TOPIC:COUNT");
            for read in Client::new(address).read_as(topic, None, count.parse().expect("a count"), &[("isolation.level", "read_committed")]) {
                println!("{}\t{}\t{}", read.offset, text(read.key), text(read.value));
            }
        }
        return;
    }
    println!("version\trdkafka {}, librdkafka {}", client::version(), rdkafka::util::get_rdkafka_version().1);
    let mut last_pass = Instant::now();
    for feature in FEATURES {
        if !wanted.is_empty() && !wanted.iter().any(|one| one == feature) {
            continue;
        }
        let outcome = if last_pass.elapsed() < Duration::from_secs(140) { attempt(feature, address.clone()) } else { "failed\tno time is left".to_owned() };
        if outcome == "ok" {
            last_pass = Instant::now();
        }
        println!("{feature}\t{outcome}");
    }
    // Threads that hang do not keep the program.
    std::process::exit(0);
}
