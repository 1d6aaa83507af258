//! `kelda txn`: transactions that are open, and those that hang (KIP-664).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, InitProducerIdRequest,
    ListTransactionsRequest, TopicName, TransactionalId, WriteTxnMarkersRequest,
};
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::client::{Client, refusal, text};
use kelda_client::clock::wall_clock;
use kelda_client::connect::{
    Connect, ConnectArgs, Leaders, RETRY, brokers, empty, missing, name, topics,
};
use kelda_client::error::CliError;
use kelda_client::mirror::{MirrorStatus, Query};
use protocol_compat::ErrorCode;
use serde_json::{Value, json};

use super::group::table;
use crate::consent::{Acts, Consent};
use crate::{say, time};

/// A healthy coordinator writes the markers of a decided transaction well within this time.
const MARKERS_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct Txn {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List transactional ids and their states.
    List {
        /// Filter by comma-separated states, such as Ongoing.
        #[arg(long, value_delimiter = ',')]
        state: Vec<String>,
        /// List only transactions open for longer than this, such as 5m.
        #[arg(long, value_parser = time::parse_duration)]
        longer_than: Option<Duration>,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Show the producer, partitions, start time and timeout of transactions.
    Describe {
        /// Transactional ids.
        #[arg(required = true)]
        ids: Vec<String>,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Find open transactions that block read_committed consumers: those unknown to any
    /// coordinator, and those whose commit or abort marker has not been written.
    Hanging {
        /// Topics to search. Default: all topics.
        topics: Vec<String>,
        /// Minimum time since the last record of a transaction that no coordinator knows.
        #[arg(long, default_value = "15m", value_parser = time::parse_duration)]
        older_than: Duration,
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Abort the open transaction of a transactional id and fence its producer.
    Terminate {
        /// The transactional id.
        id: String,
        #[command(flatten)]
        acts: Acts,
    },
    /// Abort a hanging transaction in one partition. The command does not verify that the
    /// transaction is hanging, and does not notify its producer.
    Abort {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// First offset of the transaction, as shown by `kelda txn hanging`.
        #[arg(long)]
        start_offset: i64,
        #[command(flatten)]
        acts: Acts,
    },
}

impl Txn {
    pub(super) fn run(self) -> Result<(), CliError> {
        let connect = &self.connect.load()?;
        match self.action {
            Action::List { state, longer_than, json } => list(connect, &state, longer_than, json),
            Action::Describe { ids, json } => describe(connect, &ids, json),
            Action::Hanging { topics, older_than, json } => {
                hanging(connect, &topics, older_than, json)
            }
            Action::Terminate { id, acts } => terminate(connect, &id, acts.consent()),
            Action::Abort { topic, partition, start_offset, acts } => {
                abort(connect, &topic, partition, start_offset, acts.consent())
            }
        }
    }
}

fn check(code: i16, what: &str) -> Result<(), CliError> {
    if code == 0 {
        return Ok(());
    }
    Err(CliError::Failed(format!("{what}: {}", refusal(code, None))))
}

fn list(
    connect: &Connect,
    states: &[String],
    longer_than: Option<Duration>,
    json: bool,
) -> Result<(), CliError> {
    let longer_than = longer_than.map_or(-1, |time| i64::try_from(time.as_millis()).unwrap_or(-1));
    let request = ListTransactionsRequest::default()
        .with_state_filters(states.iter().map(|state| text(state)).collect())
        .with_duration_filter(longer_than);
    let mut rows = Vec::new();
    for (_, mut broker) in brokers(connect.client()?, connect.timeout())? {
        let answer = broker.call(&request)?;
        check(answer.error_code, "transactions")?;
        if let Some(unknown) = answer.unknown_state_filters.first() {
            return Err(CliError::Usage(format!(
                "unknown transaction state {}; expected Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit or CompleteAbort",
                &**unknown
            )));
        }
        rows.extend(answer.transaction_states.into_iter().map(|listed| {
            let id = listed.transactional_id.to_string();
            (id, listed.transaction_state.to_string(), listed.producer_id.0)
        }));
    }
    rows.sort();
    if json {
        let row = |(id, state, producer): &(String, String, i64)| json!({ "transactional_id": id, "state": state, "producer_id": producer });
        say!("{}", rows.iter().map(row).collect::<Value>());
    } else {
        let cells =
            |(id, state, producer): (String, String, i64)| vec![id, state, producer.to_string()];
        let rows: Vec<_> = rows.into_iter().map(cells).collect();
        table(&["TRANSACTIONAL-ID", "STATE", "PRODUCER-ID"], &rows);
    }
    Ok(())
}

/// The transactions that a broker coordinates, of these ids.
fn coordinated(broker: &mut Client, ids: &[String]) -> Result<Vec<TransactionState>, CliError> {
    let request = DescribeTransactionsRequest::default()
        .with_transactional_ids(ids.iter().map(|id| TransactionalId(text(id))).collect());
    let mut states = broker.call(&request)?.transaction_states;
    states.retain(|state| {
        let code = ErrorCode::from_code(state.error_code);
        !matches!(code, Some(ErrorCode::NotCoordinator | ErrorCode::TransactionalIdNotFound))
    });
    states.iter().try_for_each(|state| check(state.error_code, &state.transactional_id))?;
    Ok(states)
}

fn describe(connect: &Connect, ids: &[String], json: bool) -> Result<(), CliError> {
    let mut found = Vec::new();
    for (_, mut broker) in brokers(connect.client()?, connect.timeout())? {
        found.extend(coordinated(&mut broker, ids)?);
    }
    let described = ids.iter().map(|id| {
        let state = found.iter().find(|state| **state.transactional_id == **id);
        state.ok_or_else(|| missing("txn", id, std::iter::empty()))
    });
    let described = described.collect::<Result<Vec<_>, _>>()?;
    if json {
        say!("{}", described.iter().copied().map(object).collect::<Value>());
        return Ok(());
    }
    for state in &described {
        let started = match state.transaction_start_time_ms {
            ..0 => "-".to_owned(),
            ms => time::format(ms),
        };
        say!(
            "{}  {}  producer {} epoch {}  started {started}  timeout {} ms",
            &**state.transactional_id,
            &*state.transaction_state,
            state.producer_id.0,
            state.producer_epoch,
            state.transaction_timeout_ms,
        );
        for topic in &state.topics {
            let partitions = topic.partitions.iter().map(ToString::to_string);
            say!("  {}  {}", &**topic.topic, partitions.collect::<Vec<_>>().join(","));
        }
    }
    Ok(())
}

fn object(state: &TransactionState) -> Value {
    let topics =
        state.topics.iter().map(|topic| (topic.topic.to_string(), json!(topic.partitions)));
    json!({
        "transactional_id": &**state.transactional_id,
        "state": &*state.transaction_state,
        "producer_id": state.producer_id.0,
        "producer_epoch": state.producer_epoch,
        "start_time_ms": state.transaction_start_time_ms,
        "timeout_ms": state.transaction_timeout_ms,
        "partitions": topics.collect::<serde_json::Map<_, _>>(),
    })
}

/// The producers of a partition that have a transaction open there.
fn open_in(leaders: &mut Leaders, partition: i32) -> Result<Vec<ProducerState>, CliError> {
    let address = leaders.address(partition)?.to_owned();
    let topic = TopicRequest::default()
        .with_name(TopicName(text(&leaders.topic)))
        .with_partition_indexes(vec![partition]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let answer = leaders.connection(&address)?.call(&request)?;
    let answer = answer.topics.into_iter().flat_map(|topic| topic.partitions).next();
    let answer = answer.ok_or_else(empty)?;
    check(answer.error_code, &format!("{}-{partition}", leaders.topic))?;
    let mut producers = answer.active_producers;
    producers.retain(|producer| producer.current_txn_start_offset >= 0);
    Ok(producers)
}

/// A transaction that is open in a partition: topic, partition, first offset and producer id.
type Open = (String, i32, i64, i64);

/// The open transactions of these topics, each with the time of its last record.
fn open_transactions(
    connect: &Connect,
    wanted: &[String],
) -> Result<BTreeMap<Open, i64>, CliError> {
    let mut open = BTreeMap::new();
    for topic in topics(&mut connect.client()?, wanted)? {
        let mut leaders = Leaders::find(connect, name(&topic), false)?;
        for partition in 0..leaders.partition_count() {
            for it in open_in(&mut leaders, partition)? {
                let (topic, start) = (leaders.topic.clone(), it.current_txn_start_offset);
                open.insert((topic, partition, start, it.producer_id.0), it.last_timestamp);
            }
        }
    }
    Ok(open)
}

fn hanging(
    connect: &Connect,
    wanted: &[String],
    older_than: Duration,
    json: bool,
) -> Result<(), CliError> {
    let mut suspects = open_transactions(connect, wanted)?;
    let mut known = BTreeMap::new();
    let states = ["Ongoing", "PrepareCommit", "PrepareAbort"].map(text).to_vec();
    let request = ListTransactionsRequest::default().with_state_filters(states);
    for (_, mut broker) in brokers(connect.client()?, connect.timeout())? {
        let answer = broker.call(&request)?;
        check(answer.error_code, "transactions")?;
        known.extend(answer.transaction_states.into_iter().map(|it| (it.producer_id.0, it)));
    }
    let older_than = i64::try_from(older_than.as_millis()).unwrap_or(i64::MAX);
    let newest = wall_clock().0.saturating_sub(older_than);
    suspects.retain(|(.., producer), last| match known.get(producer) {
        Some(listed) => &*listed.transaction_state != "Ongoing",
        None => *last <= newest,
    });
    if !suspects.is_empty() {
        std::thread::sleep(MARKERS_WITHIN);
        let topics: BTreeSet<_> = suspects.keys().map(|(topic, ..)| topic.clone()).collect();
        let still_open = open_transactions(connect, &Vec::from_iter(topics))?;
        suspects.retain(|open, _| still_open.contains_key(open));
    }
    if json {
        let rows = suspects.iter().map(|((topic, partition, start, producer), last)| {
            let listed = known.get(producer);
            json!({
                "topic": topic,
                "partition": partition,
                "start_offset": start,
                "producer_id": producer,
                "last_timestamp_ms": last,
                "state": listed.map(|it| &*it.transaction_state),
                "transactional_id": listed.map(|it| &**it.transactional_id),
            })
        });
        say!("{}", rows.collect::<Value>());
        return Ok(());
    }
    if suspects.is_empty() {
        errln!("no hanging transactions; `kelda txn list` shows open transactions");
        return Ok(());
    }
    let rows = suspects.iter().map(|((topic, partition, start, producer), last)| {
        let listed = known.get(producer);
        vec![
            topic.clone(),
            partition.to_string(),
            start.to_string(),
            producer.to_string(),
            time::format(*last),
            listed.map_or("-", |it| &*it.transaction_state).to_owned(),
            listed.map_or("-", |it| &**it.transactional_id).to_owned(),
        ]
    });
    let head = "TOPIC PARTITION START-OFFSET PRODUCER-ID LAST-RECORD STATE TRANSACTIONAL-ID";
    table(&head.split(' ').collect::<Vec<_>>(), &rows.collect::<Vec<_>>());
    if suspects.keys().any(|(.., producer)| known.contains_key(producer)) {
        errln!(
            "a transaction in PrepareCommit or PrepareAbort is decided, but its coordinator has not \
             written the marker: see the coordinator's log, and do not abort a PrepareCommit"
        );
    }
    Ok(())
}

/// The coordinator of a transactional id, and the id's state there.
fn find(connect: &Connect, id: &str) -> Result<(Client, TransactionState), CliError> {
    for (_, mut broker) in brokers(connect.client()?, connect.timeout())? {
        if let Some(state) = coordinated(&mut broker, &[id.to_owned()])?.pop() {
            return Ok((broker, state));
        }
    }
    Err(missing("txn", id, std::iter::empty()))
}

fn termination(state: &TransactionState) -> Preview {
    let (id, producer) = (&**state.transactional_id, state.producer_id.0);
    let open = (&*state.transaction_state == "Ongoing").then_some(state.transaction_start_time_ms);
    let fence = format!("Producer {producer} of {id} is fenced, and fails until it restarts.");
    let preview = Preview::new(id)
        .depends_on((producer, state.producer_epoch, open))
        .say(Weight::Caution, fence);
    let Some(start) = open else { return preview };
    let topics = Vec::from_iter(state.topics.iter().map(|it| &**it.topic)).join(", ");
    let start = time::format(start);
    let loss = format!("Its transaction of {start} UTC is aborted, with its records in {topics}.");
    preview.say(Weight::Loss, loss)
}

/// As a new producer with the id, which ends what the last one has left open.
fn terminate(connect: &Connect, id: &str, consent: Consent) -> Result<(), CliError> {
    let (mut broker, state) =
        consent.confirm_or_warn(|| find(connect, id), |it| termination(&it.1))?;
    if consent.is_dry_run() {
        say!("would terminate any open transaction of {id}");
        return Ok(());
    }
    let begin = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(text(id))))
        .with_transaction_timeout_ms(state.transaction_timeout_ms);
    let until = Instant::now() + connect.timeout();
    loop {
        let code = broker.call(&begin)?.error_code;
        // The markers of the last transaction are still being written.
        let is_ending = code == ErrorCode::ConcurrentTransactions as i16;
        if !is_ending || Instant::now() > until {
            check(code, id)?;
            say!("terminated any open transaction of {id}");
            return Ok(());
        }
        std::thread::sleep(RETRY);
    }
}

/// False also if the brokers do not list their mirrors to this user.
fn is_mirror_copy(connect: &Connect, topic: &str) -> Result<bool, CliError> {
    let query = Query::Status { name: None, refresh: false };
    let mirrors: Vec<MirrorStatus> =
        query.ask(&mut connect.client()?).ok().flatten().unwrap_or_default();
    Ok(mirrors.iter().flat_map(|it| &it.topics).any(|it| it.name == topic && it.phase.is_copying()))
}

fn abort(
    connect: &Connect,
    topic: &str,
    partition: i32,
    start_offset: i64,
    consent: Consent,
) -> Result<(), CliError> {
    let read_only = || {
        CliError::Failed(format!(
            "{topic}-{partition}: POLICY_VIOLATION: the topic is a mirror's read-only copy; abort \
             the transaction at the source, and the mirror copies the marker"
        ))
    };
    let plan = || {
        let mut leaders = Leaders::find(connect, topic, false)?;
        let mut open = open_in(&mut leaders, partition)?.into_iter();
        let Some(producer) = open.find(|it| it.current_txn_start_offset == start_offset) else {
            return Err(CliError::NotFound(format!(
                "no open transaction in {topic}-{partition} starts at offset {start_offset}; see `kelda txn hanging`"
            )));
        };
        if consent != Consent::Given && is_mirror_copy(connect, topic)? {
            return Err(read_only());
        }
        Ok((leaders, producer))
    };
    let preview = |it: &ProducerState| {
        let (id, last) = (it.producer_id.0, time::format(it.last_timestamp));
        let text = format!(
            "The records of producer {id} in {topic}-{partition} are aborted, from offset \
             {start_offset} to its last one of {last} UTC. Its transaction may still commit in other \
             partitions."
        );
        // A producer that has written since the preview is not hanging.
        let state = (id, it.producer_epoch, it.last_sequence);
        Preview::new(topic).depends_on(state).say(Weight::Loss, text)
    };
    let (mut leaders, producer) = consent.confirm_or_warn(plan, |it| preview(&it.1))?;
    if consent.is_dry_run() {
        say!("would abort the transaction of producer {}", producer.producer_id.0);
        return Ok(());
    }
    let written_to = WritableTxnMarkerTopic::default()
        .with_name(TopicName(text(topic)))
        .with_partition_indexes(vec![partition]);
    let marker = WritableTxnMarker::default()
        .with_producer_id(producer.producer_id)
        .with_producer_epoch(i16::try_from(producer.producer_epoch).unwrap_or(i16::MAX))
        .with_coordinator_epoch(producer.coordinator_epoch.max(0))
        .with_transaction_result(false)
        .with_topics(vec![written_to]);
    let address = leaders.address(partition)?.to_owned();
    let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let answer = leaders.connection(&address)?.call(&request)?;
    let mut written = answer.markers.iter().flat_map(|marker| &marker.topics);
    let written = written.next().and_then(|topic| topic.partitions.first()).ok_or_else(empty)?;
    if written.error_code == ErrorCode::PolicyViolation.code() {
        return Err(read_only());
    }
    check(written.error_code, &format!("{topic}-{partition}"))?;
    say!("aborted the transaction of producer {}", producer.producer_id.0);
    Ok(())
}
