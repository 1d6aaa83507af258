//! Every API in every advertised version, with zero, negative and the largest waits and sizes.
#![allow(clippy::unwrap_used, reason = "the helpers of tests fail as the tests do")]

use std::time::{Duration, Instant};

use anyhow::ensure;
use integration::harness::{Broker, Kind, eventually};
use integration::wire::batch::Batch;
use integration::wire::requests::text;
use integration::wire::router::{Router, success};
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::{ApiVersionsRequest, FindCoordinatorRequest};
use protocol_compat::api_table;

const SCHEMA: &str = include_str!("../../../../protocol-compat/schema/requests.tsv");
/// That table lacks Produce and Fetch, which have their own decoders.
const HOT_SCHEMA: &str = "0 TransactionalId null 3+,0 Acks int16 0+,0 TimeoutMs int32 0+,0 Topics []T 0+,\
    0 Topics.Name string 0-12,0 Topics.TopicId uuid 13+,0 Topics.P []P 0+,0 Topics.P.Index int32 0+,\
    0 Topics.P.Records bytes 0+,1 ReplicaId int32 0-14,1 MaxWaitMs int32 0+,1 MinBytes int32 0+,\
    1 MaxBytes int32 3+,1 IsolationLevel int8 4+,1 SessionId int32 7+,1 SessionEpoch int32 7+,\
    1 Topics []T 0+,1 Topics.Topic string 0-12,1 Topics.TopicId uuid 13+,1 Topics.P []P 0+,\
    1 Topics.P.Partition int32 0+,1 Topics.P.CurrentLeaderEpoch int32 9+,\
    1 Topics.P.FetchOffset int64 0+,1 Topics.P.LastFetchedEpoch int32 12+,\
    1 Topics.P.LogStartOffset int64 5+,1 Topics.P.PartitionMaxBytes int32 0+,\
    1 ForgottenTopicsData []F 7+,1 RackId string 11+";
const EXTREMES: [i64; 4] = [0, -1, i64::MIN, i64::MAX];
const SIZES: [&str; 6] = ["Bytes", "Size", "Limit", "Count", "Num", "MaxRecords"];
/// These arrays are empty in a first request.
const EMPTY: [&str; 7] = [
    "ForgottenTopicsData",
    "AcknowledgementBatches",
    "TopicPartitions",
    "Assignments",
    "ActiveTasks",
    "StandbyTasks",
    "WarmupTasks",
];

fn contains(versions: &str, version: i16) -> bool {
    let (first, last) = versions.split_once(['+', '-']).unwrap_or((versions, versions));
    first.parse().is_ok_and(|first: i16| first <= version)
        && version <= last.parse().unwrap_or(i16::MAX)
}

/// Builds a plausible request from the rows of its schema.
struct Builder<'a> {
    rows: Vec<&'a Vec<&'a str>>,
    version: i16,
    is_flexible: bool,
    topic: (&'a str, [u8; 16]),
    port: u16,
    /// The value of each wait, of each size, and of the fetch offset.
    values: [i64; 3],
    has_extreme: bool,
    /// Epochs and offsets get the values of the waits and sizes, and all requests have the same ids.
    is_stateful: bool,
    out: Vec<u8>,
}

impl Builder<'_> {
    fn int(&mut self, value: i64, bytes: usize) {
        let shift = 64 - 8 * bytes;
        self.out
            .extend(&value.clamp(i64::MIN >> shift, i64::MAX >> shift).to_be_bytes()[8 - bytes..]);
    }

    /// Every length here fits one byte of a varint.
    fn length(&mut self, length: i64, bytes: usize) {
        if self.is_flexible { self.int(length + 1, 1) } else { self.int(length, bytes) }
    }

    fn fields(&mut self, parent: &str) {
        for row in self.rows.clone() {
            let (of, name) = row[1].rsplit_once('.').unwrap_or(("", row[1]));
            let has = |column: usize| row.get(column).is_some_and(|it| contains(it, self.version));
            if of != parent || !has(3) || has(6) {
                continue;
            }
            match row[2].strip_prefix("[]") {
                Some(_) if EMPTY.contains(&name) || row[0] == "19" && name == "Configs" => {
                    self.length(0, 4)
                }
                Some(kind) => {
                    self.length(1, 4);
                    self.value(row[1], name, kind, false);
                }
                None => self.value(row[1], name, row[2], has(4)),
            }
        }
        self.out.extend(self.is_flexible.then_some(0));
    }

    fn value(&mut self, path: &str, name: &str, kind: &str, is_nullable: bool) {
        let extreme = if self.is_stateful && name.contains("Offset") && kind == "int64" {
            Some(self.values[1])
        } else if name.ends_with("Ms") || self.is_stateful && name.ends_with("Epoch") {
            Some(self.values[0])
        } else {
            SIZES.iter().any(|it| name.contains(it)).then_some(self.values[1])
        };
        let number = extreme.unwrap_or_else(|| match name {
            "FetchOffset" => self.values[2],
            // Like Kafka, Kelda closes the connection for the code 0 in an ACL.
            _ if ["29", "30", "31"].contains(&self.rows[0][0]) => 3,
            "Acks"
            | "ReplicaId"
            | "CurrentLeaderEpoch"
            | "LastFetchedEpoch"
            | "ProducerId"
            | "ProducerEpoch"
            | "GenerationIdOrMemberEpoch"
            | "ReplicationFactor" => -1,
            _ => 0,
        });
        self.has_extreme |= extreme.is_some();
        let key = self.rows[0][0];
        let (content, length_bytes) = match kind {
            "bool" | "int8" => return self.int(number, 1),
            "int16" => return self.int(number, 2),
            "int32" => return self.int(number, 4),
            "int64" | "float64" => return self.int(number, 8),
            "uint16" => return self.out.extend(self.port.to_be_bytes()),
            "uuid" => return self.out.extend(self.topic.1),
            "null" => return self.length(-1, 2),
            "string" if is_nullable && name != "TransactionalId" && key != "78" => {
                return self.length(-1, 2);
            }
            "string" if name == "Host" => ("127.0.0.1".into(), 2),
            "string" if name == "MemberId" && ["8", "11"].contains(&key) => (Vec::new(), 2),
            "string" if name.ends_with("Id") && self.is_stateful => ("same".into(), 2),
            "string" if name.ends_with("Id") || key == "19" => (unique("x").into(), 2),
            "string" => (self.topic.0.into(), 2),
            "bytes" | "records" => (Batch::value("v").bytes(), 4),
            _ => {
                self.out.extend(is_nullable.then_some(1));
                return self.fields(path);
            }
        };
        self.length(content.len() as i64, length_bytes);
        self.out.extend(content);
    }
}

fn cpu_ticks(broker: &Broker) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", broker.pid().unwrap())).unwrap();
    stat.split(' ').skip(13).take(2).map(|it| it.parse::<u64>().unwrap()).sum()
}

#[test]
fn no_wait_or_size_holds_a_core_or_fails_a_task() {
    send_all(false);
}

#[test]
fn no_stored_epoch_or_offset_fails_a_task() {
    send_all(true);
}

fn send_all(is_stateful: bool) {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let rows = SCHEMA
        .lines()
        .map(|it| it.split('\t'))
        .chain(HOT_SCHEMA.split(',').map(|it| it.split(' ')));
    let rows = Vec::from_iter(rows.map(Vec::from_iter));
    let port = broker.address().rsplit(':').next().unwrap().parse().unwrap();
    let router = Router::new(vec![broker.address()]);
    [0, 1].into_iter().for_each(|kind| drop(eventually(|| router.coordinator(kind, "x")).unwrap()));
    eventually(|| {
        let key = text("x:AAAAAAAAAAAAAAAAAAAAAQ:0");
        let request =
            FindCoordinatorRequest::default().with_key_type(2).with_coordinator_keys(vec![key]);
        success("FindCoordinator", broker.connect().call(6, &request).coordinators[0].error_code)
    })
    .unwrap();
    let (mut bystander, mut waiting, mut sent) = (broker.connect(), Vec::new(), 0);
    for api in bystander.call(0, &ApiVersionsRequest::default()).api_keys {
        let (key, topic) = (api.api_key, create_topic(&mut bystander, "extremes", 1));
        assert_eq!(bystander.produce(&topic, 0, Batch::value("v").bytes()).error_code, 0);
        let id = bystander.metadata(12, &[&topic], false).topics[0].topic_id.into_bytes();
        let rows = Vec::from_iter(rows.iter().filter(|row| row[0] == key.to_string()));
        for version in api.min_version..=api.max_version {
            let is_flexible = api_table::find(key).unwrap().is_flexible(version);
            let pairs = EXTREMES.into_iter().flat_map(|wait| EXTREMES.map(|size| (wait, size)));
            for values in pairs.flat_map(|(wait, size)| {
                (0..=i64::from(key == 1)).map(move |offset| [wait, size, offset])
            }) {
                let mut request = Builder {
                    rows: rows.clone(),
                    version,
                    is_flexible,
                    topic: (&topic, id),
                    port,
                    values,
                    has_extreme: false,
                    is_stateful,
                    out: Vec::new(),
                };
                request.fields("");
                // A request that waits stays open, so a slow response is no failure.
                let mut client = Client::connect(&broker.address())
                    .unwrap()
                    .with_patience(Duration::from_millis(30))
                    .unwrap();
                client.send_body(key, version, 1 + i16::from(is_flexible), &request.out).unwrap();
                if client.read_frame().is_err() && values[0] == i64::MAX {
                    waiting.push(client);
                }
                assert!(bystander.metadata_has_brokers(), "API {key} v{version} with {values:?}");
                sent += 1;
                if !request.has_extreme {
                    break;
                }
            }
        }
    }
    println!("{sent} requests, of which {} still wait", waiting.len());
    // A Fetch with an extreme epoch fails at once.
    assert!(sent > 1_000 && (is_stateful || waiting.len() > 10));
    for line in ["panicked", "connection closed peer"] {
        assert!(
            !broker.has_logged(line),
            "{}",
            Vec::from_iter(broker.log().lines().filter(|it| it.contains(line))).join("\n")
        );
    }
    let mut window = (Instant::now(), cpu_ticks(&broker));
    eventually(|| {
        ensure!(window.0.elapsed() > Duration::from_secs(2), "measuring");
        let before = std::mem::replace(&mut window, (Instant::now(), cpu_ticks(&broker)));
        ensure!(window.1 - before.1 < 20, "the waiting requests use the CPU");
        Ok(())
    })
    .unwrap();
}
