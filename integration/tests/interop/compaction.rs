//! One log, written by Apache Kafka with everything that a log can hold, compacted by Apache Kafka and by Kelda: the same segments,
//! the same batches, the same records. Then Apache Kafka goes on with what Kelda has made.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use integration::harness::{Broker, Kind, kafka_script, run, wait_for};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{produce_request, text, topic_name};
use integration::wire::{Client, create_topic_with, set_topic_config};
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    ProducerId, TransactionalId,
};
use protocol_compat::batch::{BatchIter, Record as Found, records};
use protocol_compat::compression::{Codec, compress};

const LIMIT: Duration = Duration::from_secs(90);
const HOUR_MS: i64 = 3_600_000;

/// A producer with what it needs to go on.
struct Producer {
    id: i64,
    epoch: i16,
    sequence: i32,
    transactional: Option<&'static str>,
}

impl Producer {
    fn new(client: &mut Client, transactional: Option<&'static str>) -> Self {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(transactional.map(|id| TransactionalId(text(id))))
            .with_transaction_timeout_ms(600_000)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);
        if let Some(id) = transactional {
            let find = FindCoordinatorRequest::default().with_key(text(id)).with_key_type(1);
            let found = wait_for(LIMIT, || (client.call(3, &find).error_code == 0).then_some(()));
            assert!(found.is_some(), "a coordinator");
        }
        let answer = wait_for(LIMIT, || {
            let answer = client.call(4, &request);
            (answer.error_code == 0).then_some(answer)
        });
        let answer = answer.expect("a producer id");
        let (id, epoch) = (answer.producer_id.0, answer.producer_epoch);
        Self { id, epoch, sequence: 0, transactional }
    }

    fn send(&mut self, client: &mut Client, topic: &str, batch: Batch) {
        let count = i32::try_from(batch.records.len()).expect("few");
        let mut batch = batch.from_producer(self.id, self.epoch, self.sequence);
        if self.transactional.is_some() {
            batch.attributes |= 0x10;
        }
        let mut request = produce_request(topic, 0, -1, batch.bytes());
        if let Some(id) = self.transactional {
            request.transactional_id = Some(TransactionalId(text(id)));
            let partition = AddPartitionsToTxnTopic::default()
                .with_name(topic_name(topic))
                .with_partitions(vec![0]);
            let add = AddPartitionsToTxnRequest::default()
                .with_v3_and_below_transactional_id(TransactionalId(text(id)))
                .with_v3_and_below_producer_id(ProducerId(self.id))
                .with_v3_and_below_producer_epoch(self.epoch)
                .with_v3_and_below_topics(vec![partition]);
            let added = wait_for(LIMIT, || {
                let answer = client.call(3, &add);
                let code = answer.results_by_topic_v3_and_below[0].results_by_partition[0]
                    .partition_error_code;
                // CONCURRENT_TRANSACTIONS: the last one is being ended.
                assert!([0, 51].contains(&code), "{answer:?}");
                (code == 0).then_some(())
            });
            assert!(added.is_some());
        }
        let answer = client.call(9, &request);
        let answer = &answer.responses[0].partition_responses[0];
        assert_eq!(answer.error_code, 0, "{answer:?}");
        self.sequence += count;
    }

    fn end(&mut self, client: &mut Client, commits: bool) {
        let Some(id) = self.transactional else { return };
        let request = EndTxnRequest::default()
            .with_transactional_id(TransactionalId(text(id)))
            .with_producer_id(ProducerId(self.id))
            .with_producer_epoch(self.epoch)
            .with_committed(commits);
        let ended = wait_for(LIMIT, || (client.call(3, &request).error_code == 0).then_some(()));
        assert!(ended.is_some(), "{id} ends");
    }
}

/// Keys again and again, deletes, four codecs, producers that stop early and late, transactions of both ends.
fn write(client: &mut Client, topic: &str) {
    let mut dice = 11_u64;
    let mut roll = |below: u64| {
        dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (dice >> 33) % below
    };
    let mut producers = [
        Producer::new(client, None),
        Producer::new(client, None),
        Producer::new(client, Some("one")),
        Producer::new(client, Some("two")),
    ];
    let begin = now_ms() - HOUR_MS;
    for n in 0..400_i64 {
        let records: Vec<Record> = (0..1 + roll(8))
            .map(|m| {
                let key =
                    if roll(30) == 0 { format!("once-{n}-{m}") } else { format!("k{}", roll(60)) };
                let value = "v".repeat(usize::try_from(roll(900)).expect("small"));
                let mut record = Record::keyed(&key, &format!("{n}-{m}-{value}"));
                if roll(5) == 0 {
                    record.value = None;
                }
                // Not in order.
                record.at(begin + 100 * n + i64::try_from(roll(400)).expect("small"))
            })
            .collect();
        if n == 60 {
            // The last of the first producer, all of which is written over: it keeps the sequence.
            let records = ["k0", "k1"].map(|key| Record::keyed(key, "last").at(begin + 100 * n));
            producers[0].send(client, topic, Batch::of(records.to_vec()));
        }
        let mut batch = Batch::of(records);
        let codec = Codec::from_id(u8::try_from(roll(8)).expect("small")).unwrap_or(Codec::None);
        if codec != Codec::None {
            let packed = compress(codec.into(), &batch.records_bytes()).expect("compresses");
            (batch.attributes, batch.payload) = (i16::from(codec.id()), Some(packed));
        }
        let who = usize::try_from(roll(12)).expect("small");
        match producers.get_mut(who) {
            Some(producer) if who > 0 || n < 60 => producer.send(client, topic, batch),
            _ => {
                let answer = client.produce(topic, 0, batch.bytes());
                assert_eq!(answer.error_code, 0, "{answer:?}");
            }
        }
        if who == 2 && roll(2) == 0 {
            producers[2].end(client, roll(2) == 0);
        }
        if who == 3 && n < 350 {
            producers[3].end(client, roll(2) == 0);
        }
    }
    // The last of "two" may stay open: nothing after its first record is decided.
    producers[2].end(client, false);
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir_all(to).expect("made");
    for entry in fs::read_dir(from).expect("a folder").flatten() {
        fs::copy(entry.path(), to.join(entry.file_name())).expect("copied");
    }
}

fn logs(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("a folder").flatten().map(|entry| entry.path());
    let mut logs: Vec<_> =
        entries.filter(|path| path.extension().is_some_and(|e| e == "log")).collect();
    logs.sort();
    logs
}

/// What stands in a batch, but for the moment at which its horizon was set.
#[derive(PartialEq, Debug)]
struct Seen {
    offsets: (i64, i64),
    attributes: i16,
    leader_epoch: i32,
    max_timestamp: i64,
    producer: (i64, i16, i32),
    records: Vec<Found>,
}

/// Every batch of a segment, and how many of them could be equal byte by byte.
fn batches(path: &Path) -> Vec<(Seen, Option<Bytes>)> {
    let bytes = Bytes::from(fs::read(path).expect("a segment"));
    let mut list = Vec::new();
    for batch in BatchIter::new(&bytes) {
        let batch = batch.expect("a batch");
        let header = batch.header;
        assert!(header.crc_matches(batch.bytes), "{} at {}", path.display(), batch.position);
        let whole = bytes.slice(batch.position..batch.position + batch.bytes.len());
        let seen = Seen {
            offsets: (header.base_offset.0, header.last_offset().0),
            attributes: header.attributes.0,
            leader_epoch: header.partition_leader_epoch.0,
            max_timestamp: header.max_timestamp.0,
            producer: (header.producer_id.0, header.producer_epoch.0, header.base_sequence),
            records: records(&whole, 1 << 20)
                .expect("records")
                .map(|r| r.expect("a record"))
                .collect(),
        };
        let is_plain =
            header.attributes.codec() == Some(Codec::None) && header.delete_horizon().is_none();
        list.push((seen, is_plain.then_some(whole)));
    }
    list
}

#[test]
fn kafka_and_kelda_leave_the_same_of_a_log() {
    let mut broker = Broker::start_kind(Kind::Kafka, &[("log.cleaner.backoff.ms", "200")]);
    let mut client = broker.connect();
    let configs = [
        ("cleanup.policy", "compact"),
        // By size, and smaller than users may: markers have the time of day, which would count for segment.ms.
        ("internal.segment.bytes", "40000"),
        ("index.interval.bytes", "500"),
        ("min.cleanable.dirty.ratio", "1"),
        ("file.delete.delay.ms", "1000"),
    ];
    let topic = create_topic_with(&mut client, "compare", 1, &configs);
    write(&mut client, &topic);
    drop(client);
    broker.stop();
    let dir = broker.data().join(format!("{topic}-0"));
    let kept = tempfile::tempdir().expect("a folder");
    let (dirty, theirs) = (kept.path().join("dirty"), kept.path().join("theirs"));
    copy(&dir, &dirty);
    assert!(logs(&dirty).len() > 8, "{} segments", logs(&dirty).len());

    broker.start_again();
    set_topic_config(&mut broker.connect(), &topic, "min.cleanable.dirty.ratio", "0");
    let upto = wait_for(LIMIT, || broker.cleaned_to(&topic)).expect("Kafka cleans");
    let (_, read) = broker.connect().read_all(&topic, 0, 0);
    broker.stop();
    copy(&dir, &theirs);

    copy(&dirty, &dir);
    fs::write(broker.data().join("cleaner-offset-checkpoint"), "0\n0\n").expect("written");
    broker.become_kind(Kind::Kelda);
    broker.start_again();
    let ours = wait_for(LIMIT, || broker.cleaned_to(&topic)).expect("Kelda cleans");
    assert_eq!(ours, upto, "as far as Kafka");
    assert_eq!(broker.connect().read_all(&topic, 0, 0).1, read, "consumers see the same");
    broker.stop();

    let names = |dir: &Path| -> Vec<_> {
        logs(dir).iter().map(|path| path.file_name().expect("a name").to_owned()).collect()
    };
    assert_eq!(names(&dir), names(&theirs), "the same segments");
    let (mut count, mut equal, mut emptied, mut with_horizon) = (0, 0, 0, 0);
    for (ours, theirs) in logs(&dir).iter().zip(logs(&theirs)) {
        let (ours, theirs) = (batches(ours), batches(&theirs));
        for ((our, our_bytes), (their, their_bytes)) in ours.iter().zip(&theirs) {
            assert_eq!(our, their);
            assert_eq!(our_bytes, their_bytes, "byte by byte: {our:?}");
            count += 1;
            equal += i32::from(our_bytes.is_some());
            emptied += i32::from(our.records.is_empty());
            with_horizon += i32::from(our.attributes & 0x40 != 0);
        }
        assert_eq!(ours.len(), theirs.len());
    }
    println!(
        "{count} batches: {equal} compared byte by byte, {emptied} without records, {with_horizon} with a delete horizon"
    );
    assert!(count > 50 && equal > 20 && emptied > 0 && with_horizon > 10);
    // The other indexes have an entry for so many bytes, and compressed bytes depend on the library.
    for log in logs(&dir) {
        let index = log.with_extension("txnindex");
        let name = index.file_name().expect("a name").to_owned();
        assert_eq!(fs::read(&index).ok(), fs::read(theirs.join(&name)).ok(), "{name:?}");
    }
    let files: Vec<String> = logs(&dir).iter().map(|path| path.display().to_string()).collect();
    let mut command = kafka_script();
    command.args(["tool", "org.apache.kafka.tools.DumpLogSegments", "--deep-iteration", "--files"]);
    let printed = run(command.arg(files.join(",")), LIMIT).expect("DumpLogSegments");
    assert!(
        !printed.contains("isvalid: false") && printed.contains("deleteHorizonMs: "),
        "{printed}"
    );

    // Apache Kafka goes on with it.
    broker.become_kind(Kind::Kafka);
    broker.start_again();
    let mut client = broker.connect();
    let led =
        wait_for(LIMIT, || (client.list_offset(7, &topic, 0, -1).error_code == 0).then_some(()));
    assert!(led.is_some());
    assert_eq!(client.read_all(&topic, 0, 0).1, read, "Kafka reads what Kelda left");
    broker.stop();
}
