//! The list of hostile inputs, each many times over in the middle of good clients' load: the broker lives, its memory comes back,
//! and the good clients notice nothing.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use integration::harness::{Broker, Kind, skip, wait_for};
use integration::wire::batch::{Batch, Record};
use integration::wire::requests::{fetch_request, text, topic_name};
use integration::wire::{Client, create_topic, create_topic_with, frame};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    FetchRequest, GroupId, IncrementalAlterConfigsRequest, JoinGroupRequest, MetadataRequest,
    SyncGroupRequest,
};
use protocol_compat::compression::{Codec, compress};
use rustix::net::sockopt;

const LIMIT: Duration = Duration::from_secs(60);
/// The interval between the round trips of a good client, which would otherwise occupy a CPU.
const PACE: Duration = Duration::from_millis(10);
/// Row 21 of the fault matrix.
const GROWTH_MAX: u64 = 64 << 20;

/// Two clients that write and read; they end with the number of round trips, or with what they noticed.
struct Good {
    stop: Vec<Sender<()>>,
    trips: Arc<AtomicU64>,
    threads: Vec<JoinHandle<Result<(), String>>>,
}

impl Good {
    fn start(address: &str, topic: &str) -> Self {
        let (mut stop, trips) = (Vec::new(), Arc::<AtomicU64>::default());
        let mut client = |partition: i32| {
            let ((sender, stopped), trips) = (channel(), Arc::clone(&trips));
            stop.push(sender);
            let (address, topic) = (address.to_owned(), topic.to_owned());
            std::thread::spawn(move || {
                let mut client = Client::connect(&address).map_err(|error| error.to_string())?;
                let mut due = 0;
                while stopped.recv_timeout(PACE) == Err(RecvTimeoutError::Timeout) {
                    let batch = Batch::value("good").bytes();
                    let sent = client
                        .try_produce(9, &topic, partition, -1, batch)
                        .map_err(|e| e.to_string())?;
                    if (sent.error_code, sent.base_offset) != (0, due) {
                        return Err(format!("{sent:?} where {due} is due"));
                    }
                    let read = client.fetch(&topic, partition, due);
                    if read.error_code != 0 || read.high_watermark <= due {
                        return Err(format!(
                            "{} at {due}: {}",
                            read.error_code, read.high_watermark
                        ));
                    }
                    due += 1;
                    trips.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            })
        };
        let threads = vec![client(0), client(1)];
        Self { stop, trips, threads }
    }

    /// Waits until both have gone round a few times more.
    fn go_on(&self, what: &str) {
        let due = self.trips.load(Ordering::Relaxed) + 20;
        let went = wait_for(LIMIT, || (self.trips.load(Ordering::Relaxed) >= due).then_some(()));
        assert!(went.is_some(), "{what}: good clients stand still");
    }

    fn end(self) {
        drop(self.stop);
        for thread in self.threads {
            thread.join().expect("no panic").unwrap_or_else(|noticed| panic!("{noticed}"));
        }
    }
}

fn resident_bytes(broker: &Broker) -> u64 {
    let pid = broker.pid().expect("it runs");
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("readable");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("a line");
    line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).expect("a number") << 10
}

fn raw(address: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).expect("connects");
    stream.write_all(bytes).ok();
    stream
}

/// A batch whose records are this stream of this codec.
fn compressed(codec: Codec, stream: Vec<u8>) -> Vec<u8> {
    let mut batch = Batch::of(vec![Record::keyed("k", "v")]);
    batch.attributes = i16::from(codec as u8);
    batch.payload = Some(stream);
    batch.bytes()
}

fn fetch_of(topic: &str, partitions: i32) -> FetchRequest {
    let partition =
        |index| FetchPartition::default().with_partition(index).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions((0..partitions).map(partition).collect());
    fetch_request("x", 0, 0).with_topics(vec![topic]).with_max_wait_ms(0)
}

type Case<'a> = (&'static str, u32, Box<dyn Fn(u32) + 'a>);

#[test]
fn hostile_input_costs_good_clients_nothing_and_its_memory_comes_back() {
    // Apache Kafka allocates what a peer claims, and ends.
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    let broker = Broker::start(&[]);
    let address = &*broker.address();
    let topic = &*create_topic(&mut broker.connect(), "good", 2);
    let victim = &*create_topic(&mut broker.connect(), "victim", 1);
    let wide = &*create_topic(&mut broker.connect(), "wide", 500);
    let compacted = &*create_topic_with(
        &mut broker.connect(),
        "compacted",
        1,
        &[("cleanup.policy", "compact")],
    );
    let recoded =
        &*create_topic_with(&mut broker.connect(), "recoded", 1, &[("compression.type", "lz4")]);
    let connect = || Client::connect(address).expect("connects");
    // 256 MiB of zeros in a few kilobytes.
    let zeros = vec![0; 256 << 20];
    let bombs: Vec<(Codec, Vec<u8>)> = [Codec::Gzip, Codec::Lz4, Codec::Zstd]
        .map(|codec| (codec, compress(codec.into(), &zeros).expect("compressed")))
        .into();
    drop(zeros);
    let bomb = |to: &str, n: u32| {
        let (codec, stream) = &bombs[n as usize % bombs.len()];
        let batch = compressed(*codec, stream.clone());
        connect().try_produce(9, to, 0, -1, batch).ok();
    };
    let cases: Vec<Case<'_>> = vec![
        (
            "lengths that cannot be",
            400,
            Box::new(|n| {
                let size = [-1, i32::MIN, i32::MAX, 104_857_601][n as usize % 4];
                raw(address, &size.to_be_bytes());
            }),
        ),
        (
            "claims of 100 MiB and then silence",
            400,
            Box::new(|_| {
                let stream = raw(address, &104_857_600_i32.to_be_bytes());
                (&stream).write_all(&[0, 3, 0, 9]).ok();
            }),
        ),
        (
            "garbage",
            400,
            Box::new(|n| {
                let bytes: Vec<u8> =
                    (0..2000_u32).map(|at| (at.wrapping_mul(n + 7) >> 3) as u8).collect();
                raw(address, &bytes);
            }),
        ),
        (
            "connections reset in the middle of a request",
            400,
            Box::new(|_| {
                let stream = raw(address, &[0, 0, 1, 0, 0, 3]);
                sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).expect("set");
            }),
        ),
        (
            "unknown APIs and versions",
            400,
            Box::new(|n| {
                let mut client = connect();
                let (key, version) =
                    [(-1, 0), (32767, 0), (3, -1), (3, 32767), (18, 99)][n as usize % 5];
                client.send_body(key, version, 1, &[]).ok();
                client.read_frame().ok();
            }),
        ),
        (
            "arrays that claim 2^31 - 1 elements",
            400,
            Box::new(|n| {
                let (key, version) = [(3, 1), (19, 2), (2, 1), (8, 2)][n as usize % 4];
                let bytes = frame(key, version, 1, 1, &i32::MAX.to_be_bytes()).expect("encodes");
                raw(address, &bytes);
            }),
        ),
        ("bombs for a plain topic", 6, Box::new(|n| bomb(victim, n))),
        ("bombs for a compacted topic", 6, Box::new(|n| bomb(compacted, n))),
        ("bombs for a topic of another codec", 6, Box::new(|n| bomb(recoded, n))),
        (
            "broken streams",
            200,
            Box::new(|n| {
                let (codec, stream) = &bombs[n as usize % bombs.len()];
                let mut stream = stream[..stream.len().min(3000)].to_vec();
                let at = (n as usize * 31) % stream.len();
                stream[at] ^= 0x55;
                connect().try_produce(9, compacted, 0, -1, compressed(*codec, stream)).ok();
            }),
        ),
        (
            "a fetch of 100,000 partitions",
            20,
            Box::new(|_| {
                let mut client = connect();
                client.try_call(12, &fetch_of(victim, 100_000)).ok();
            }),
        ),
        (
            "polls that name a partition 50,000 times",
            20,
            Box::new(|_| {
                let mut fetch = fetch_of(victim, 1).with_max_wait_ms(100).with_min_bytes(i32::MAX);
                let partition = fetch.topics[0].partitions[0].clone();
                fetch.topics[0].partitions = vec![partition; 50_000];
                connect().try_call(12, &fetch).ok();
            }),
        ),
        (
            "a topic of 500 partitions named 50,000 times",
            20,
            Box::new(|_| {
                connect().metadata(12, &vec![wide; 50_000], false);
            }),
        ),
        (
            "configs of 20,000 topics of nowhere",
            20,
            Box::new(|n| {
                let resource = |at: u32| {
                    AlterConfigsResource::default()
                        .with_resource_type(2)
                        .with_resource_name(text(&format!("nowhere-{n}-{at}")))
                };
                let resources = (0..20_000).map(resource).collect();
                let alter = IncrementalAlterConfigsRequest::default().with_resources(resources);
                connect().try_call(1, &alter).ok();
            }),
        ),
        (
            "fetch sessions that are never used",
            1000,
            Box::new(|_| {
                let mut client = connect();
                client.try_call(12, &fetch_of(victim, 50).with_session_epoch(0)).ok();
            }),
        ),
        (
            "members with 10 MiB of metadata",
            10,
            Box::new(|n| {
                let protocol = JoinGroupRequestProtocol::default()
                    .with_name(text("range"))
                    .with_metadata(vec![1; 10 << 20].into());
                let join = JoinGroupRequest::default()
                    .with_group_id(GroupId(text(&format!("hostile-{n}"))))
                    .with_session_timeout_ms(6_000)
                    .with_protocol_type(text("consumer"))
                    .with_protocols(vec![protocol]);
                let mut client = connect();
                client.send(4, &join).ok();
                client.read_frame().ok();
            }),
        ),
        (
            "assignments for members of nowhere",
            200,
            Box::new(|n| {
                let assignment = SyncGroupRequestAssignment::default()
                    .with_member_id(text("nobody"))
                    .with_assignment(vec![1; 10_000].into());
                let sync = SyncGroupRequest::default()
                    .with_group_id(GroupId(text(&format!("nowhere-{n}"))))
                    .with_member_id(text("nobody"))
                    .with_assignments(vec![assignment; 50]);
                connect().try_call(3, &sync).ok();
            }),
        ),
        (
            "a pipeline that is never read",
            5,
            Box::new(|_| {
                let mut client = connect();
                for _ in 0..2000 {
                    if client.send(12, &MetadataRequest::default().with_topics(None)).is_err() {
                        return;
                    }
                }
            }),
        ),
        (
            "connections that only connect",
            500,
            Box::new(|_| {
                connect();
            }),
        ),
    ];
    let good = Good::start(address, topic);
    good.go_on("at the start");
    println!("| case | times | memory before, MB | after, MB |\n| --- | --- | --- | --- |");
    let mut grown = Vec::new();
    for (what, times, case) in &cases {
        let before = resident_bytes(&broker);
        // Several of them at once: they hold on to what they have until all have come.
        for n in 0..*times {
            case(n);
        }
        good.go_on(what);
        let mut after = 0;
        let back = wait_for(Duration::from_secs(10), || {
            after = resident_bytes(&broker);
            (after <= before + GROWTH_MAX).then_some(())
        });
        println!("| {what} | {times} | {} | {} |", before >> 20, after >> 20);
        if back.is_none() {
            grown.push(format!("{what}: {} MB, then {} MB", before >> 20, after >> 20));
        }
    }
    good.end();
    assert!(grown.is_empty(), "{grown:#?}\n{}", broker.log_tail());
}
