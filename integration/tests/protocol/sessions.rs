//! Fetch sessions over long random scripts, against an account of what they must answer: O43. Memory of many fetches: O41.

use std::collections::BTreeMap;

use integration::harness::{Kind, skip, wait_for};
use integration::wire::batch::{Batch, read};
use integration::wire::requests::{fetch_request, topic_name};
use integration::wire::{Client, create_topic};
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::ForgottenTopic;

use super::connect;

const PARTITIONS: i32 = 6;
const STEPS: usize = 600;

/// The same numbers each time.
struct Numbers(u64);

impl Numbers {
    fn below(&mut self, limit: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).unwrap_or(0) % limit
    }

    fn partition(&mut self) -> i32 {
        i32::try_from(self.below(usize::try_from(PARTITIONS).expect("few"))).expect("few")
    }
}

/// A partition of the session as the broker must know it.
#[derive(Clone, Copy, Debug)]
struct Known {
    position: i64,
    /// As last answered; -1 before.
    high_watermark: i64,
    log_start: i64,
}

/// What the broker's logs hold.
#[derive(Clone, Copy, Debug, Default)]
struct Held {
    start: i64,
    end: i64,
}

struct Script {
    client: Client,
    topic: String,
    numbers: Numbers,
    held: BTreeMap<i32, Held>,
    session: BTreeMap<i32, Known>,
    id: i32,
    epoch: i32,
}

impl Script {
    fn request(&self, sent: &[(i32, i64)], forgotten: &[i32]) -> FetchRequest {
        let mut request = fetch_request(&self.topic, 0, 0);
        let entry = request.topics[0].partitions[0].clone();
        request.topics[0].partitions = sent
            .iter()
            .map(|(at, offset)| entry.clone().with_partition(*at).with_fetch_offset(*offset))
            .collect();
        if sent.is_empty() {
            request.topics = Vec::new();
        }
        if !forgotten.is_empty() {
            let topic = ForgottenTopic::default().with_topic(topic_name(&self.topic));
            request.forgotten_topics_data = vec![topic.with_partitions(forgotten.to_vec())];
        }
        (request.max_wait_ms, request.min_bytes) = (0, 0);
        (request.session_id, request.session_epoch) = (self.id, self.epoch);
        request
    }

    /// Fetches with some partitions at new positions and some forgotten, and compares with what is known.
    fn fetch(&mut self, sent: &[(i32, i64)], forgotten: &[i32]) {
        let full = self.epoch == 0;
        let answer = self.client.call(12, &self.request(sent, forgotten));
        assert_eq!(answer.error_code, 0);
        if full {
            self.session.clear();
            self.id = answer.session_id;
        }
        assert_eq!(answer.session_id, self.id);
        self.epoch += 1;
        for (at, position) in sent {
            let new = Known { position: *position, high_watermark: -1, log_start: -1 };
            self.session.entry(*at).or_insert(new).position = *position;
        }
        for at in forgotten {
            self.session.remove(at);
        }
        let answered: BTreeMap<i32, _> = answer
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions)
            .map(|partition| (partition.partition_index, partition))
            .collect();
        for (at, known) in &mut self.session {
            let held = self.held.get(at).copied().unwrap_or_default();
            let outside = known.position < held.start || known.position > held.end;
            let has_records = known.position < held.end && !outside;
            let changed = known.high_watermark != held.end || known.log_start != held.start;
            let due = full || outside || has_records || changed;
            let answer = answered.get(at);
            assert_eq!(answer.is_some(), due, "partition {at}: {known:?} {held:?} {answer:?}");
            let Some(answer) = answer else { continue };
            assert_eq!(answer.error_code, i16::from(outside), "partition {at}");
            if outside {
                (known.high_watermark, known.log_start) = (-1, -1);
                continue;
            }
            assert_eq!((answer.high_watermark, answer.log_start_offset), (held.end, held.start));
            (known.high_watermark, known.log_start) = (held.end, held.start);
            let bytes = answer.records.clone().unwrap_or_default();
            let (headers, _) = read(&bytes);
            let first = headers.first().map(|header| header.base_offset);
            assert_eq!(first, has_records.then_some(known.position), "partition {at}");
        }
        let strange: Vec<_> = answered.keys().filter(|at| !self.session.contains_key(at)).collect();
        assert!(strange.is_empty(), "not asked for: {strange:?}");
    }

    fn step(&mut self) {
        let at = self.numbers.partition();
        match self.numbers.below(10) {
            0..=3 => {
                let answer = self.client.produce(&self.topic, at, Batch::value("x").bytes());
                let held = self.held.entry(at).or_default();
                assert_eq!((answer.error_code, answer.base_offset), (0, held.end));
                held.end += 1;
            }
            4 => {
                let held = self.held.entry(at).or_default();
                if held.start < held.end {
                    held.start += 1;
                    let start = held.start;
                    assert_eq!(self.client.delete_records(&self.topic, at, start), (0, start));
                }
            }
            5 => self.fetch(&[], &[at]),
            6 => self.fetch(&[], &[]),
            7 if self.numbers.below(10) == 0 => {
                // A new session in the place of the old one.
                self.epoch = 0;
                let all: Vec<_> = (0..PARTITIONS).map(|at| (at, 0)).collect();
                self.fetch(&all, &[]);
            }
            _ => {
                let held = self.held.get(&at).copied().unwrap_or_default();
                let ahead = i64::try_from(self.numbers.below(4)).expect("few");
                self.fetch(&[(at, (held.end - ahead).max(0))], &[]);
            }
        }
    }
}

#[test]
fn o43_sessions_answer_as_an_account_of_them_says() {
    let mut client = connect();
    let topic = create_topic(&mut client, "o43-long", PARTITIONS);
    let (held, session) = (BTreeMap::new(), BTreeMap::new());
    let mut script = Script { client, topic, numbers: Numbers(7), held, session, id: 0, epoch: 0 };
    let all: Vec<_> = (0..PARTITIONS).map(|at| (at, 0)).collect();
    script.fetch(&all, &[]);
    for _ in 0..STEPS {
        script.step();
    }
}

fn resident_bytes(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("there");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") << 10
}

#[test]
fn o41_fetches_that_nobody_reads_take_no_memory_for_their_records() {
    // Apache Kafka keeps what it sends in its heap's bounds by other means.
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    let mut broker = integration::harness::Broker::start(&[]);
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "o41", 100);
    let big = Batch::value(&"x".repeat(900_000)).bytes();
    for partition in 0..100 {
        assert_eq!(client.produce(&topic, partition, big.clone()).error_code, 0);
    }
    let pid = broker.pid().expect("it runs");
    let before = resident_bytes(pid);
    let mut request = fetch_request(&topic, 0, 0);
    let mut entry = request.topics[0].partitions[0].clone();
    entry.partition_max_bytes = 10 << 20;
    request.topics[0].partitions = (0..100).map(|at| entry.clone().with_partition(at)).collect();
    request.max_bytes = i32::MAX;
    let mut deaf: Vec<Client> = (0..50).map(|_| broker.connect()).collect();
    for client in &mut deaf {
        client.send(12, &request).expect("sends");
    }
    // A request behind them on another connection: theirs have been looked at when it is answered.
    for client in &mut deaf {
        client.send(12, &request).expect("sends");
    }
    let served = wait_for(std::time::Duration::from_secs(30), || {
        client.metadata_has_brokers().then_some(())
    });
    assert!(served.is_some() && broker.is_running());
    let grown = resident_bytes(pid).saturating_sub(before);
    assert!(grown < 64 << 20, "{grown} bytes for 100 answers of 90 MB each");
}
