//! A minimal Kafka client on the simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::time::Duration;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FetchRequest, FindCoordinatorRequest, MetadataRequest, TopicName};
use kafka_protocol::protocol::{Decodable, Request};
use kelda_client::client::text;
use protocol_compat::api_table::{self, ListenerKind};
use protocol_compat::batch::{BatchIter, records};
use protocol_compat::ids::{BrokerId, LeaderEpoch, PartitionIndex, TopicId};
use protocol_compat::{ErrorCode, codec};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::cluster::{BROKER_PORT, Cluster};
use super::model::{Fetched, FetchedRecord, LogModel};
use super::os::network::address;
use super::random;
use crate::kraft::codes::Codes;
use crate::net::error_table;
use crate::net::link::{frame, header_of, open_answer, read_frame};
use crate::runtime::host::{OwnedReadHalf, OwnedWriteHalf, TcpStream};

/// The timeout that requests ask the broker for.
pub(super) const TIMEOUT_MS: i32 = 1000;
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// The result of something that may be retried.
pub(super) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+).into());
        }
    };
}
pub(super) use ensure;

/// An error code in a response.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}", .0.name())]
pub(super) struct Rejected(pub ErrorCode);

/// Fails the run on an error that is neither retriable nor `expected`.
#[track_caller]
pub(super) fn check(code: i16, expected: &[ErrorCode]) -> Result<(), Rejected> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => Ok(()),
        Some(code) if code.is_retriable() || expected.contains(&code) => Err(Rejected(code)),
        other => panic!("a client got the fatal error {other:?}"),
    }
}

struct Connection {
    input: OwnedReadHalf,
    output: OwnedWriteHalf,
    sent: i32,
    received: i32,
}

/// Keeps one connection to each broker, and closes it after a network error or a timeout.
pub(super) struct Client {
    cluster: Rc<Cluster>,
    connections: BTreeMap<BrokerId, Connection>,
    response_timeout: Duration,
}

impl Client {
    pub(super) fn new(cluster: &Rc<Cluster>) -> Self {
        Self {
            cluster: Rc::clone(cluster),
            connections: BTreeMap::new(),
            response_timeout: RESPONSE_TIMEOUT,
        }
    }

    pub(super) fn with_response_timeout(self, response_timeout: Duration) -> Self {
        Self { response_timeout, ..self }
    }

    pub(super) async fn send<Q: Request>(
        &mut self,
        to: BrokerId,
        version: i16,
        request: &Q,
    ) -> Outcome {
        let mut connection = match self.connections.remove(&to) {
            Some(connection) => connection,
            None => {
                let address = address(self.cluster.node(to).machine.id, BROKER_PORT);
                let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
                let (input, output) = stream.into_split();
                Connection { input, output, sent: 0, received: 0 }
            }
        };
        connection.sent += 1;
        let header = header_of("simulated", Q::KEY, version, connection.sent);
        let body = codec::encode_request(version, request).expect("a valid request");
        connection.output.write_all(&frame(&header, &body)).await?;
        self.connections.insert(to, connection);
        Ok(())
    }

    pub(super) async fn receive<Q: Request<Response: Codes>>(
        &mut self,
        from: BrokerId,
        version: i16,
    ) -> Outcome<Q::Response> {
        let mut connection = self.connections.remove(&from).ok_or("disconnected")?;
        let response = timeout(self.response_timeout, read_frame(&mut connection.input)).await??;
        let (correlation_id, mut body) = open_answer(response).expect("a response header");
        connection.received += 1;
        assert_eq!(correlation_id, connection.received, "responses are out of order");
        self.connections.insert(from, connection);
        let response = Q::Response::decode(&mut body, version).expect("a valid response");
        let api = api_table::served(ListenerKind::Broker, Q::KEY).expect("a broker's API").api;
        response.codes(&mut |code| {
            let code = ErrorCode::from_code(code).expect("one of Kafka's codes");
            let is_allowed = error_table::allows(api, version, code);
            assert!(is_allowed, "{code} is outside the error table of {api:?} v{version}");
        });
        Ok(response)
    }

    pub(super) async fn call<Q: Request<Response: Codes>>(
        &mut self,
        to: BrokerId,
        version: i16,
        request: &Q,
    ) -> Outcome<Q::Response> {
        self.send(to, version, request).await?;
        self.receive::<Q>(to, version).await
    }

    /// A broker that the metadata lists, or sometimes one that may be fenced and out of date.
    pub(super) fn any_broker(&self) -> BrokerId {
        let image = self.cluster.metadata.image();
        let active: Vec<_> = image.brokers().filter(|it| it.is_active()).map(|it| it.id).collect();
        if active.is_empty() || random::one_in(4) {
            return random::pick(&self.cluster.nodes).id;
        }
        random::pick(&active)
    }

    pub(super) async fn call_any<Q: Request<Response: Codes>>(
        &mut self,
        version: i16,
        request: &Q,
    ) -> Outcome<Q::Response> {
        self.call(self.any_broker(), version, request).await
    }

    pub(super) async fn leader(&mut self, log: &LogModel) -> Outcome<BrokerId> {
        let topic = MetadataRequestTopic::default().with_name(Some(TopicName(text(&log.topic))));
        let response =
            self.call_any(12, &MetadataRequest::default().with_topics(Some(vec![topic]))).await?;
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let found = partitions.find(|it| it.partition_index == log.index.0 && it.leader_id.0 >= 0);
        Ok(BrokerId(found.ok_or("no leader")?.leader_id.0))
    }

    pub(super) async fn coordinator(&mut self, key_type: i8, key: &str) -> Outcome<BrokerId> {
        let request = FindCoordinatorRequest::default()
            .with_key_type(key_type)
            .with_coordinator_keys(vec![text(key)]);
        let response = self.call_any(4, &request).await?;
        check(response.coordinators[0].error_code, &[])?;
        Ok(BrokerId(response.coordinators[0].node_id.0))
    }

    /// Fetches with `read_committed` from a leader or follower that is in `epoch`.
    pub(super) async fn fetch(
        &mut self,
        from: BrokerId,
        (topic, index): (TopicId, PartitionIndex),
        epoch: LeaderEpoch,
        offset: i64,
    ) -> Outcome<Fetched> {
        let partition = FetchPartition::default()
            .with_partition(index.0)
            .with_current_leader_epoch(epoch.0)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic_id(topic.0).with_partitions(vec![partition]);
        let request = FetchRequest::default().with_isolation_level(1).with_topics(vec![topic]);
        let response = self.call(from, 13, &request).await?;
        check(response.error_code, &[])?;
        let data = &response.responses[0].partitions[0];
        check(data.error_code, &[ErrorCode::OffsetOutOfRange])?;
        // Brokers send records without reading them, so a consumer can see damage first.
        decode(data, offset).inspect_err(|error| {
            let is_explained = self.cluster.node(from).machine.was_damaged.get();
            assert!(is_explained, "node {from} serves a corrupt batch: {error}");
        })
    }
}

/// Marks aborted records the way a consumer finds them.
fn decode(data: &PartitionData, from: i64) -> Outcome<Fetched> {
    let (log_start, high_watermark) = (data.log_start_offset, data.high_watermark);
    let mut fetched = Fetched { records: Vec::new(), end: from, log_start, high_watermark };
    let bytes = data.records.clone().unwrap_or_default();
    let mut aborted = data.aborted_transactions.clone().unwrap_or_default();
    let mut aborting = BTreeSet::new();
    for batch in BatchIter::new(&bytes) {
        let batch = batch?;
        let (header, producer) = (batch.header, batch.header.producer_id.0);
        ensure!(header.crc_matches(batch.bytes), "bad checksum at offset {}", header.base_offset);
        let started = aborted.extract_if(.., |it| it.first_offset <= header.last_offset().0);
        aborting.extend(started.map(|it| it.producer_id.0));
        for record in records(&bytes.slice_ref(batch.bytes), 1 << 20)? {
            let record = record?;
            let (offset, key, value) = (record.offset.0, record.key, record.value);
            if header.attributes.is_control() {
                // Version 0, type ABORT.
                if key.as_deref() == Some(&[0; 4]) {
                    aborting.remove(&producer);
                }
            } else if offset >= from {
                let number = record.headers.first().and_then(|it| it.value.as_ref()?.first_chunk());
                let number = number.map_or(usize::MAX, |it| usize::from_be_bytes(*it));
                let is_aborted =
                    header.attributes.is_transactional() && aborting.contains(&producer);
                fetched.records.push(FetchedRecord { offset, number, key, value, is_aborted });
            }
        }
        fetched.end = fetched.end.max(header.next_offset().0);
    }
    Ok(fetched)
}
