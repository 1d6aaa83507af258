//! Paced transactional producers and group consumers that follow leaders and coordinators.
//!
//! They retry only what stock clients retry. Any other error, such as a fenced producer or a lost
//! group member, ends the client with that error.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::{Request, StrBytes};
use protocol_compat::ids::Uuid;

use crate::chaos::killcluster::PARTITIONS;
use crate::history::{End, Event, Operation, Value};
use crate::wire::Client;
use crate::wire::requests::{committed_of, fetch_request, produce_request, text, topic_name};
use crate::wire::router::Router;
use crate::wire::transactions::{Generation, Transactional};

/// The topic that transactions write and groups read.
pub(super) const TOPIC: &str = "transactions";

const LIMIT: Duration = Duration::from_secs(120);
const BACKOFF: Duration = Duration::from_millis(200);
/// Sessions and transactions outlast every restart.
const TIMEOUT_MS: i32 = 300_000;
/// Errors about leaders, coordinators, the ISR, and the end of the previous transaction.
const RETRIABLE: [i16; 14] = [3, 5, 6, 7, 13, 14, 15, 16, 19, 20, 51, 56, 78, 88];
const MEMBER_ID_REQUIRED: i16 = 79;
const STALE_MEMBER_EPOCH: i16 = 113;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Route {
    Leader(i32),
    GroupCoordinator,
    TransactionCoordinator,
}

/// The connections of a client, whose group and transactional id are both its name.
struct Session {
    name: String,
    router: Router,
    connections: BTreeMap<Route, Client>,
}

impl Session {
    fn new(addresses: &[String], name: String) -> Self {
        Self { name, router: Router::new(addresses.to_vec()), connections: BTreeMap::new() }
    }

    fn connection(&mut self, route: Route) -> Result<&mut Client> {
        Ok(match self.connections.entry(route) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(slot) => slot.insert(match route {
                Route::Leader(partition) => self.router.leader(TOPIC, partition)?,
                Route::GroupCoordinator => self.router.coordinator(0, &self.name)?,
                Route::TransactionCoordinator => self.router.coordinator(1, &self.name)?,
            }),
        })
    }

    /// Retries until `code` finds no error in the response.
    fn call<R: Request>(
        &mut self,
        route: Route,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response> {
        let deadline = Instant::now() + LIMIT;
        let what = format!("{}: API {} to {route:?}", self.name, R::KEY);
        loop {
            let error = match self.connection(route).and_then(|it| it.try_call(version, request)) {
                Ok(response) => match code(&response) {
                    0 => return Ok(response),
                    code if RETRIABLE.contains(&code) => anyhow::anyhow!("error code {code}"),
                    code => bail!("{what} failed with error code {code}"),
                },
                Err(error) => error,
            };
            ensure!(Instant::now() < deadline, "{what} kept failing: {error:#}");
            self.connections.remove(&route);
            sleep(BACKOFF);
        }
    }

    fn group(&self) -> m::GroupId {
        m::GroupId(text(&self.name))
    }

    /// The group's offset of each partition, once no transaction is changing them.
    fn committed(&mut self) -> Result<BTreeMap<i32, i64>> {
        let topic = m::offset_fetch_request::OffsetFetchRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partition_indexes((0..PARTITIONS).collect());
        let request = m::OffsetFetchRequest::default()
            .with_group_id(self.group())
            .with_topics(Some(vec![topic]))
            .with_require_stable(true);
        let response = self.call(Route::GroupCoordinator, 7, &request, |it| {
            let partitions = it.topics.iter().flat_map(|topic| &topic.partitions);
            first_error([it.error_code].into_iter().chain(partitions.map(|it| it.error_code)))
        })?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        Ok(partitions.map(|it| (it.partition_index, it.committed_offset.max(0))).collect())
    }
}

fn first_error(codes: impl IntoIterator<Item = i16>) -> i16 {
    codes.into_iter().find(|code| *code != 0).unwrap_or(0)
}

/// Writes to every partition and to a group's offsets in each transaction, and aborts every fourth.
pub(super) struct Producer {
    session: Session,
    state: Transactional,
    process: u32,
    transactions: u64,
    only_commits: Arc<AtomicBool>,
    pub(super) committed: i64,
    pub(super) events: Vec<Event>,
}

impl Producer {
    /// The ids of consecutive processes have different coordinator partitions.
    pub(super) fn start(
        addresses: &[String],
        process: u32,
        generation: Generation,
        only_commits: Arc<AtomicBool>,
    ) -> Result<Self> {
        let mut session = Session::new(addresses, format!("producer-{process}"));
        let mut state = Transactional {
            generation,
            id: session.name.clone(),
            timeout_ms: TIMEOUT_MS,
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
        };
        let request = state.init_request(4, (-1, -1));
        let given = session.call(Route::TransactionCoordinator, 4, &request, |it| it.error_code)?;
        state.become_instance(given.producer_id.0, given.producer_epoch);
        Ok(Self {
            session,
            state,
            process,
            transactions: 0,
            only_commits,
            committed: 0,
            events: Vec::new(),
        })
    }

    pub(super) fn transact(&mut self) -> Result<()> {
        let is_first = self.state.generation == Generation::First;
        let Self { session, state, .. } = self;
        let stored = session.committed()?.get(&0).copied();
        ensure!(stored == Some(self.committed), "{} has offset {stored:?}", state.id);
        if is_first {
            let add = state.add_request(&[(TOPIC, &Vec::from_iter(0..PARTITIONS))]);
            session.call(Route::TransactionCoordinator, 3, &add, |it| {
                let results = &it.results_by_topic_v3_and_below[0].results_by_partition;
                first_error(results.iter().map(|it| it.partition_error_code))
            })?;
            let add = state.add_group_request(&state.id);
            session.call(Route::TransactionCoordinator, 3, &add, |it| it.error_code)?;
        }
        self.transactions += 1;
        let mut operations = Vec::new();
        for partition in 0..PARTITIONS {
            let at = partition.unsigned_abs();
            let value = (u64::from(self.process) << 40) + (self.transactions << 8) + u64::from(at);
            let batch = state.batch(TOPIC, partition, &value.to_string());
            let request = produce_request(TOPIC, partition, -1, batch.bytes())
                .with_transactional_id(Some(m::TransactionalId(text(&state.id))));
            let version = if is_first { 11 } else { 12 };
            let response = session.call(Route::Leader(partition), version, &request, |it| {
                it.responses[0].partition_responses[0].error_code
            })?;
            *state.sequences.entry((TOPIC.to_owned(), partition)).or_default() += 1;
            let offset = Some(response.responses[0].partition_responses[0].base_offset);
            operations.push(Operation::Send { partition: at, value, offset });
        }
        let version = if is_first { 4 } else { 5 };
        let offsets = state.offset_commit(&state.id, TOPIC, self.committed + 1);
        session.call(Route::GroupCoordinator, version, &offsets, |it| {
            it.topics[0].partitions[0].error_code
        })?;
        let commits =
            !self.transactions.is_multiple_of(4) || self.only_commits.load(Ordering::Relaxed);
        let end = state.end_request(commits);
        let ended =
            session.call(Route::TransactionCoordinator, version, &end, |it| it.error_code)?;
        if !is_first {
            state.become_instance(ended.producer_id.0, ended.producer_epoch);
        }
        self.committed += i64::from(commits);
        let end = if commits { End::Committed } else { End::Aborted };
        self.events.push(Event::Transaction { process: self.process, operations, end });
        Ok(())
    }
}

/// The only member of a group. It reads committed records from the group's committed offsets, so
/// it receives a record twice if the cluster loses a commit.
pub(super) struct Consumer {
    session: Session,
    member: StrBytes,
    /// The generation, or the member epoch.
    epoch: i32,
    /// The assignment of the consumer protocol; `None` in the classic protocol.
    assigned: Option<Vec<(Uuid, Vec<i32>)>>,
    pub(super) received: Vec<Value>,
}

impl Consumer {
    /// Joins a group of the classic protocol.
    pub(super) fn classic(addresses: &[String], number: u32) -> Result<Self> {
        let mut session = Session::new(addresses, format!("classic-{number}"));
        // A subscription and an assignment in version 0, without topics.
        let metadata = bytes::Bytes::from_static(&[0, 0, 0, 0, 0, 0, 255, 255, 255, 255]);
        let protocol = m::join_group_request::JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(metadata.clone());
        let mut join = m::JoinGroupRequest::default()
            .with_group_id(session.group())
            .with_session_timeout_ms(TIMEOUT_MS)
            .with_rebalance_timeout_ms(1_000)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        let code = |it: &m::JoinGroupResponse| match it.error_code {
            MEMBER_ID_REQUIRED => 0,
            code => code,
        };
        join.member_id = session.call(Route::GroupCoordinator, 7, &join, code)?.member_id;
        let joined = session.call(Route::GroupCoordinator, 7, &join, |it| it.error_code)?;
        let assignment = m::sync_group_request::SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(metadata);
        let sync = m::SyncGroupRequest::default()
            .with_group_id(session.group())
            .with_member_id(joined.member_id.clone())
            .with_generation_id(joined.generation_id)
            .with_assignments(vec![assignment]);
        session.call(Route::GroupCoordinator, 4, &sync, |it| it.error_code)?;
        let (member, epoch) = (joined.member_id, joined.generation_id);
        Ok(Self { session, member, epoch, assigned: None, received: Vec::new() })
    }

    /// A member of the consumer protocol (KIP-848), which joins with its first heartbeat.
    pub(super) fn modern(addresses: &[String], number: u32) -> Self {
        let session = Session::new(addresses, format!("consumer-{number}"));
        let member = text("bWlncmF0aW9uLW1lbWJlcg");
        Self { session, member, epoch: 0, assigned: Some(Vec::new()), received: Vec::new() }
    }

    fn heartbeat(&mut self) -> Result<()> {
        let Some(assigned) = &mut self.assigned else {
            let request = m::HeartbeatRequest::default()
                .with_group_id(self.session.group())
                .with_member_id(self.member.clone())
                .with_generation_id(self.epoch);
            self.session.call(Route::GroupCoordinator, 4, &request, |it| it.error_code)?;
            return Ok(());
        };
        let owned = assigned.iter().map(|(topic, partitions)| {
            m::consumer_group_heartbeat_request::TopicPartitions::default()
                .with_topic_id(*topic)
                .with_partitions(partitions.clone())
        });
        let request = m::ConsumerGroupHeartbeatRequest::default()
            .with_group_id(self.session.group())
            .with_member_id(self.member.clone())
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(TIMEOUT_MS)
            .with_subscribed_topic_names(Some(vec![topic_name(TOPIC)]))
            .with_topic_partitions(Some(owned.collect()));
        let response =
            self.session.call(Route::GroupCoordinator, 1, &request, |it| it.error_code)?;
        self.epoch = response.member_epoch;
        if let Some(new) = response.assignment {
            let topics = new.topic_partitions.into_iter();
            *assigned = topics.map(|it| (it.topic_id, it.partitions)).collect();
        }
        Ok(())
    }

    pub(super) fn poll(&mut self) -> Result<()> {
        self.heartbeat()?;
        if self.assigned.as_ref().is_some_and(Vec::is_empty) {
            return Ok(());
        }
        let mut positions = self.session.committed()?;
        for (partition, position) in &mut positions {
            let request = fetch_request(TOPIC, *partition, *position).with_isolation_level(1);
            let response = self.session.call(Route::Leader(*partition), 12, &request, |it| {
                it.responses[0].partitions[0].error_code
            })?;
            let (next, records) = committed_of(&response.responses[0].partitions[0], *position);
            *position = next;
            for record in records {
                self.received.push(String::from_utf8(record.value.context("a value")?)?.parse()?);
            }
        }
        while !self.commit(&positions)? {
            self.heartbeat()?;
        }
        Ok(())
    }

    /// Returns false if the member must first learn its new epoch.
    fn commit(&mut self, positions: &BTreeMap<i32, i64>) -> Result<bool> {
        use m::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
        let partitions = positions.iter().map(|(partition, offset)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*partition)
                .with_committed_offset(*offset)
        });
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(TOPIC))
            .with_partitions(partitions.collect());
        let request = m::OffsetCommitRequest::default()
            .with_group_id(self.session.group())
            .with_member_id(self.member.clone())
            .with_generation_id_or_member_epoch(self.epoch)
            .with_topics(vec![topic]);
        let code = |it: &m::OffsetCommitResponse| {
            first_error(it.topics[0].partitions.iter().map(|it| it.error_code))
        };
        let response = self.session.call(Route::GroupCoordinator, 9, &request, |it| {
            if code(it) == STALE_MEMBER_EPOCH { 0 } else { code(it) }
        })?;
        Ok(code(&response) == 0)
    }
}
