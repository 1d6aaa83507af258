//! Idempotent producers whose history is checked: acks=all, several requests in flight, what was not answered sent again with the same
//! sequences.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, ProducerId};

use crate::harness::wait_for;
use crate::history::{Event, Outcome, Partition, Process};
use crate::wire::Client;
use crate::wire::batch::{Batch, Header, Record};
use crate::wire::requests::produce_request;

const IN_FLIGHT: usize = 5;
const RECORDS: u64 = 20;

/// Where producers write.
#[derive(Clone)]
pub(crate) struct Target {
    /// The topic.
    pub(crate) topic: String,
    /// HOST:PORT of who leads a partition now.
    pub(crate) leader: Arc<dyn Fn(i32) -> Option<String> + Send + Sync>,
    /// How long an answer may take before it is asked for again.
    pub(crate) patience: Duration,
    /// The pause after each batch, with one batch in flight. `None` is full speed.
    pub(crate) pace: Option<Duration>,
}

impl Target {
    /// One broker leads all.
    pub(crate) fn at(address: &str, topic: &str) -> Self {
        let address = address.to_owned();
        let leader = Arc::new(move |_| Some(address.clone()));
        Self { topic: topic.to_owned(), leader, patience: Duration::from_secs(30), pace: None }
    }

    fn connect(&self, partition: i32) -> Option<Client> {
        Client::connect(&(self.leader)(partition)?).ok()?.with_patience(self.patience).ok()
    }
}

/// One producer on one partition: its batches in order, the unanswered ones ready to be sent again.
pub(crate) struct Lane {
    process: Process,
    partition: i32,
    id: i64,
    sequence: i32,
    next_value: u64,
    /// Leading zeros make each value at least this long.
    digits: usize,
    /// Sent and not answered: sequence and values.
    pending: VecDeque<(i32, Vec<u64>)>,
}

impl Lane {
    /// A producer with this id, which nobody else has.
    pub(crate) fn new(process: Process, partition: i32, id: i64) -> Self {
        let pending = VecDeque::new();
        Self { process, partition, id, sequence: 0, next_value: 0, digits: 0, pending }
    }

    /// Makes each value at least this many bytes long.
    pub(crate) fn padded(self, digits: usize) -> Self {
        Self { digits, ..self }
    }
}

pub(crate) fn producer_id(address: &str) -> Result<i64> {
    let mut client = Client::connect(address)?;
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_transaction_timeout_ms(60_000)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1);
    wait_for(Duration::from_secs(30), || {
        let answer = client.call(4, &request);
        (answer.error_code == 0).then_some(answer.producer_id.0)
    })
    .context("no producer id")
}

fn batch(lane: &Lane, sequence: i32, values: &[u64]) -> Vec<u8> {
    // Of today: a producer whose newest record is a day old is forgotten, by Apache Kafka as well.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    let zeros = "0".repeat(lane.digits.saturating_sub(1));
    let record = |value| Record::value(&format!("{zeros}{value}")).at(now);
    let records = values.iter().map(record).collect();
    Batch::of(records).from_producer(lane.id, 0, sequence).bytes()
}

/// A lane and what happened on it.
pub(crate) type Driven = (Lane, Vec<Event>);

/// Sends until told to stop or cut off. Whatever is unanswered stays pending.
pub(crate) fn drive(
    mut lane: Lane,
    target: &Target,
    stop: &AtomicBool,
    acked: &AtomicU64,
    resent: &AtomicU64,
) -> Result<Driven> {
    let mut events = Vec::new();
    let topic = &*target.topic;
    let Some(mut client) = target.connect(lane.partition) else { return Ok((lane, events)) };
    let mut sent = VecDeque::new();
    for (sequence, values) in &lane.pending {
        resent.fetch_add(1, Ordering::Relaxed);
        let request = produce_request(topic, lane.partition, -1, batch(&lane, *sequence, values));
        let Ok(id) = client.send(9, &request) else { return Ok((lane, events)) };
        sent.push_back(id);
    }
    let in_flight = if target.pace.is_some() { 1 } else { IN_FLIGHT };
    loop {
        while sent.len() < in_flight && !stop.load(Ordering::Relaxed) {
            let base = u64::from(lane.process) << 40;
            let values: Vec<u64> = (0..RECORDS).map(|n| base + lane.next_value + n).collect();
            lane.next_value += RECORDS;
            let request =
                produce_request(topic, lane.partition, -1, batch(&lane, lane.sequence, &values));
            lane.pending.push_back((lane.sequence, values));
            lane.sequence += i32::try_from(RECORDS)?;
            match client.send(9, &request) {
                Ok(id) => sent.push_back(id),
                Err(_) => return Ok((lane, events)),
            }
        }
        let Some(id) = sent.pop_front() else { return Ok((lane, events)) };
        let Ok(answer) = client.receive::<ProduceRequest>(9, id) else { return Ok((lane, events)) };
        let answer = &answer.responses[0].partition_responses[0];
        match answer.error_code {
            0 => {}
            // Not ready yet after the start, or another leads: the same again on the next connection.
            3 | 5 | 6 | 7 | 19 | 20 | 56 => return Ok((lane, events)),
            other => bail!(
                "code {other} ({:?}) for sequence {:?} of {} on partition {}",
                answer.error_message,
                lane.pending.front().map(|(sequence, _)| *sequence),
                lane.id,
                lane.partition
            ),
        }
        let (_, values) = lane.pending.pop_front().context("an answer to nothing")?;
        for (offset, value) in (answer.base_offset..).zip(values) {
            events.push(Event::Send {
                process: lane.process,
                partition: Partition::try_from(lane.partition)?,
                value,
                outcome: Outcome::Acked(Some(offset)),
            });
        }
        acked.fetch_add(1, Ordering::Relaxed);
        if let Some(pace) = target.pace {
            std::thread::sleep(pace);
        }
    }
}

/// Sends what is pending until all of it is answered.
pub(crate) fn settle(
    lanes: &mut Vec<Lane>,
    target: &Target,
    events: &mut Vec<Event>,
    resent: &AtomicU64,
) -> Result<()> {
    let end = Instant::now() + Duration::from_secs(60);
    while lanes.iter().any(|lane| !lane.pending.is_empty()) {
        ensure!(Instant::now() < end, "pending batches are never answered");
        for lane in std::mem::take(lanes) {
            let (stop, acked) = (AtomicBool::new(true), AtomicU64::new(0));
            let (lane, new) = drive(lane, target, &stop, &acked, resent)?;
            events.extend(new);
            lanes.push(lane);
        }
    }
    Ok(())
}

/// All records of so many partitions, from their leaders.
pub(crate) fn read_everything(target: &Target, partitions: i32) -> Result<Vec<Event>> {
    let topic = &*target.topic;
    (0..partitions)
        .map(|partition| {
            let client = wait_for(Duration::from_secs(30), || target.connect(partition));
            let mut client = client.context("no leader")?;
            let end = client.list_offset(7, topic, partition, -1).offset;
            let (batches, records) = client.read_all(topic, partition, 0);
            let position = batches.last().map_or(0, Header::next_offset);
            final_event(partition, end, position, records)
        })
        .collect()
}

/// The event for a read of a whole partition that reached `position`.
pub(crate) fn final_event(
    partition: i32,
    end: i64,
    position: i64,
    records: Vec<Record>,
) -> Result<Event> {
    let records = records
        .into_iter()
        .map(|record| {
            let text = String::from_utf8(record.value.context("a value")?)?;
            Ok((record.offset, text.parse()?))
        })
        .collect::<Result<_>>()?;
    let partition = Partition::try_from(partition)?;
    Ok(Event::Final { partition, start: 0, end, position, records })
}
