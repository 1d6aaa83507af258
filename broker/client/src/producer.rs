//! Records on their way to a topic: collected, batched by partition and sent, each once where the broker can tell.

use std::collections::BTreeMap;
use std::io::Read;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, TopicName};
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
use protocol_compat::compression::Codec;
use protocol_compat::hashing::partition_for_key;
use protocol_compat::ids::{ProducerEpoch, ProducerId, Timestamp};

use super::client::text;
use super::connect::{Connect, Failure, Leaders, empty};
use crate::error::CliError;
use crate::lines::Lines;

/// A batch is sent when it is at least this large, or when there is nothing more to read at the moment.
const BATCH_BYTES: usize = 256 << 10;
/// What a record takes beside its key, value and headers, at most.
const RECORD_BYTES: usize = 32;
/// The last version that names topics.
const BY_NAME_MAX: i16 = 12;
/// Acknowledged by all replicas that are in sync.
pub const ALL: i16 = -1;

/// Name and value.
pub type Header = (Vec<u8>, Option<Vec<u8>>);

/// A record that waits to be sent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Line {
    /// The key, or `None` for a null key.
    pub key: Option<Vec<u8>>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// The record headers.
    pub headers: Vec<Header>,
}

/// A record that may have its own partition and timestamp.
#[derive(Clone, Debug)]
pub struct Record {
    line: Line,
    partition: Option<i32>,
    timestamp: Option<i64>,
}

impl Record {
    /// The key, the value and the headers.
    #[must_use]
    pub fn line(&self) -> &Line {
        &self.line
    }
}

impl Line {
    /// [`Options::partition`] overrides `partition`. The default timestamp is the time of sending.
    pub fn at(self, partition: Option<i32>, timestamp: Option<i64>) -> Record {
        Record { line: self, partition, timestamp }
    }
}

/// How records are sent.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The compression codec.
    pub codec: Codec,
    /// When a record counts as sent.
    pub acks: i16,
    /// Where all of them go; without, by the hash of the key as Java clients do it, or one after the other.
    pub partition: Option<i32>,
    /// Whether no two lines go together.
    pub one_by_one: bool,
    /// Hears of each rejected batch, and of each request that failed. Where it gives the error back, no more lines are read.
    pub refused: fn(CliError) -> Result<(), CliError>,
}

/// What became of the records that a [`Sender`] has sent. The rest of `sent` was rejected.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    /// The records that it has tried to write, which are the first ones that it took.
    pub sent: u64,
    /// Those that the broker has.
    pub written: u64,
    /// Those that the broker may have, because their requests failed.
    pub unconfirmed: u64,
    /// This many of the first records were all written.
    pub leading: u64,
}

/// Sends records to one topic.
pub struct Sender {
    options: Options,
    timeout_ms: i32,
    leaders: Leaders,
    /// Records of each partition.
    waiting: Vec<Vec<Record>>,
    bytes: usize,
    /// Where the next record without a key goes.
    next: i32,
    /// The counts of the records so far.
    pub tally: Tally,
    /// Whether a batch was rejected, or its request failed.
    pub has_failed: bool,
    /// Whether the next batch needs a new producer.
    is_unnamed: bool,
    /// Stamps batches, so that one that is sent again, as after a broken connection, is written once.
    producer: Option<(ProducerId, ProducerEpoch)>,
    /// The next sequence number of each partition.
    sequences: BTreeMap<i32, i32>,
}

/// Asks for the id of an idempotent producer; old brokers have none.
fn producer(leaders: &mut Leaders) -> Result<Option<(ProducerId, ProducerEpoch)>, CliError> {
    leaders.retry(|leaders| {
        let client = leaders.bootstrap()?;
        if !client.serves::<InitProducerIdRequest>() {
            return Ok(None);
        }
        let request = InitProducerIdRequest::default().with_transactional_id(None);
        let answer = client.call(&request)?;
        if answer.error_code != 0 {
            // Any principal that may write to a topic may have a producer id.
            let is_denied = answer.error_code == ErrorCode::ClusterAuthorizationFailed.code();
            let code = if is_denied {
                ErrorCode::TopicAuthorizationFailed.code()
            } else {
                answer.error_code
            };
            return Err(Failure::refused(&leaders.topic, code, None));
        }
        Ok(Some((ProducerId(answer.producer_id.0), ProducerEpoch(answer.producer_epoch))))
    })
}

impl Sender {
    /// Finds the topic, which the broker makes where that is allowed.
    pub fn open(connect: &Connect, topic: &str, options: Options) -> Result<Self, CliError> {
        let leaders = Leaders::find(connect, topic, true)?;
        if let Some(partition) = options.partition {
            leaders.address(partition)?;
        }
        Ok(Self {
            options,
            // The broker must respond before the socket times out, or written batches go uncounted.
            timeout_ms: connect.timeout_ms() / 5 * 4,
            leaders,
            waiting: Vec::new(),
            bytes: 0,
            next: 0,
            tally: Tally::default(),
            has_failed: false,
            is_unnamed: options.acks == ALL,
            producer: None,
            sequences: BTreeMap::new(),
        })
    }

    /// Sends what `parse` makes of each line. What comes before a line that is none is sent, too.
    pub fn send_lines<L: Into<Option<Line>>>(
        &mut self,
        input: Lines<impl Read>,
        mut parse: impl FnMut(&[u8]) -> Result<L, CliError>,
    ) -> Result<(), CliError> {
        self.send_records("standard input", input, |line| {
            Ok(parse(line)?.into().map(|line: Line| line.at(None, None)))
        })
    }

    /// The number of partitions of the topic.
    pub fn partition_count(&self) -> i32 {
        self.leaders.partition_count()
    }

    /// As [`Sender::send_lines`]. Errors call the input `source`.
    pub fn send_records(
        &mut self,
        source: &str,
        mut input: Lines<impl Read>,
        mut parse: impl FnMut(&[u8]) -> Result<Option<Record>, CliError>,
    ) -> Result<(), CliError> {
        while let Some(line) = input.next() {
            let line = line.map_err(|error| CliError::Failed(format!("{source}: {error}")));
            match line.and_then(|line| parse(&line)) {
                Ok(Some(record)) => self.enqueue(record)?,
                Ok(None) => {}
                Err(error) => return self.flush().and(Err(error)),
            }
            if self.options.one_by_one || input.is_drained() {
                // Whoever types, or follows a file, sees each record arrive.
                self.flush()?;
            }
        }
        self.flush()
    }

    /// Takes a record, and sends those that wait when they are many.
    pub fn take(&mut self, line: Line) -> Result<(), CliError> {
        self.enqueue(line.at(None, None))
    }

    fn enqueue(&mut self, record: Record) -> Result<(), CliError> {
        let (line, count) = (&record.line, self.partition_count());
        let by_key = line.key.as_deref().and_then(|key| partition_for_key(key, count));
        let in_turn = self.next % count.max(1);
        let partition = self.options.partition.or(record.partition).or(by_key).unwrap_or(in_turn);
        self.leaders.address(partition)?;
        let size = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers: usize =
            line.headers.iter().map(|(name, value)| name.len() + size(value)).sum();
        self.bytes += RECORD_BYTES + headers + size(&line.key) + size(&line.value);
        let at = usize::try_from(partition).unwrap_or_default();
        if self.waiting.len() <= at {
            self.waiting.resize_with(at + 1, Vec::new);
        }
        self.waiting[at].push(record);
        if self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Sends all that waits, whatever becomes of a part of it; gives the first error.
    pub fn flush(&mut self) -> Result<(), CliError> {
        let waiting: Vec<_> = self.waiting.iter_mut().map(std::mem::take).collect();
        self.bytes = 0;
        // The next records without keys go elsewhere, all of a batch to one place.
        self.next = self.next.wrapping_add(1) & i32::MAX;
        // Each leader has its own deadline, so one that hangs does not fail the others' batches.
        let mut by_leader: BTreeMap<String, BTreeMap<i32, &[Record]>> = BTreeMap::new();
        for (partition, lines) in (0..).zip(&waiting).filter(|(_, lines)| !lines.is_empty()) {
            let address = self.leaders.address(partition).unwrap_or_default().to_owned();
            by_leader.entry(address).or_default().insert(partition, lines);
        }
        let mut result = Ok(());
        for partitions in by_leader.into_values() {
            let sent = self.send_all(partitions);
            result = result.and(sent);
        }
        self.tally.sent += waiting.iter().map(|it| it.len() as u64).sum::<u64>();
        if !self.has_failed {
            self.tally.leading = self.tally.sent;
        }
        result
    }

    /// Sends one batch to each partition, or halves where the topic allows no batch as large.
    fn send_all(&mut self, partitions: BTreeMap<i32, &[Record]>) -> Result<(), CliError> {
        let (mut outcomes, mut result) = (BTreeMap::new(), Ok(()));
        if let Err(error) = self.send(&partitions, &mut outcomes) {
            result = self.failed(error);
        }
        for (partition, outcome) in outcomes {
            let Some(lines) = partitions.get(&partition) else { continue };
            let settled = match outcome {
                Outcome::Written => {
                    self.tally.written += lines.len() as u64;
                    Ok(())
                }
                Outcome::TooLarge => {
                    let (first, second) = lines.split_at(lines.len() / 2);
                    let first = self.send_all([(partition, first)].into());
                    let second = self.send_all([(partition, second)].into());
                    first.and(second)
                }
                Outcome::Rejected(error) => self.failed(error),
            };
            result = result.and(settled);
        }
        result
    }

    fn failed(&mut self, error: CliError) -> Result<(), CliError> {
        // The batch may have been written. Another one with its sequence would count as a duplicate.
        self.is_unnamed = self.options.acks == ALL;
        self.has_failed = true;
        (self.options.refused)(error)
    }

    /// Sends one request to each leader, and retries until every partition has an outcome.
    fn send(
        &mut self,
        partitions: &BTreeMap<i32, &[Record]>,
        outcomes: &mut BTreeMap<i32, Outcome>,
    ) -> Result<(), CliError> {
        if self.is_unnamed {
            self.producer = producer(&mut self.leaders)?;
            self.sequences.clear();
            self.is_unnamed = false;
        }
        let mut batches = Vec::new();
        for (&partition, lines) in partitions {
            let sequence = self.sequences.get(&partition).copied().unwrap_or(0);
            let count = i32::try_from(lines.len()).unwrap_or_default();
            batches.push(Batch {
                partition,
                sequence,
                count,
                records: self.batch(lines, sequence)?,
            });
        }
        let request =
            ProduceRequest::default().with_acks(self.options.acks).with_timeout_ms(self.timeout_ms);
        let result = self.leaders.retry(|leaders| {
            let mut by_leader: BTreeMap<String, Vec<&Batch>> = BTreeMap::new();
            for batch in batches.iter().filter(|it| !outcomes.contains_key(&it.partition)) {
                let address = leaders.address(batch.partition)?.to_owned();
                by_leader.entry(address).or_default().push(batch);
            }
            let mut result = Ok(());
            for (address, batches) in by_leader {
                let sent = produce(leaders, &address, request.clone(), &batches, outcomes);
                result = result.and(sent);
            }
            result
        });
        for Batch { partition, sequence, count, .. } in batches {
            if matches!(outcomes.get(&partition), Some(Outcome::Written)) {
                // After the largest sequence comes 0.
                self.sequences.insert(partition, sequence.wrapping_add(count) & i32::MAX);
            } else if !outcomes.contains_key(&partition) {
                self.tally.unconfirmed += u64::from(count.unsigned_abs());
            }
        }
        result
    }

    fn batch(&self, lines: &[Record], base_sequence: i32) -> Result<Bytes, CliError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        let options = BatchOptions {
            compression: self.options.codec.into(),
            producer: self.producer.map(|(id, epoch)| ProducerStamp { id, epoch, base_sequence }),
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::new(options);
        let failed = |error: protocol_compat::batch::BatchError| CliError::Failed(error.message);
        for Record { line, timestamp, .. } in lines {
            let headers = line.headers.iter().map(|(name, value)| (&**name, value.as_deref()));
            let record = NewRecord {
                timestamp: Timestamp(timestamp.unwrap_or(now)),
                key: line.key.as_deref(),
                value: line.value.as_deref(),
                headers: &headers.collect::<Vec<_>>(),
            };
            builder.push(record).map_err(failed)?;
        }
        builder.build().map_err(failed)
    }
}

struct Batch {
    partition: i32,
    sequence: i32,
    count: i32,
    records: Bytes,
}

/// The final result of a batch.
enum Outcome {
    Written,
    /// The batch has several records, and can be split.
    TooLarge,
    Rejected(CliError),
}

/// Sends batches to their leader. Fails if one of them is left without an outcome.
fn produce(
    leaders: &mut Leaders,
    address: &str,
    request: ProduceRequest,
    batches: &[&Batch],
    outcomes: &mut BTreeMap<i32, Outcome>,
) -> Result<(), Failure> {
    let data = batches.iter().map(|it| {
        PartitionProduceData::default()
            .with_index(it.partition)
            .with_records(Some(it.records.clone()))
    });
    let topic = TopicProduceData::default()
        .with_name(TopicName(text(&leaders.topic)))
        .with_partition_data(data.collect());
    let request = request.with_topic_data(vec![topic]);
    let connection = leaders.connection(address)?;
    if request.acks == 0 {
        connection.send_up_to(&request, BY_NAME_MAX)?;
        outcomes.extend(batches.iter().map(|it| (it.partition, Outcome::Written)));
        return Ok(());
    }
    let topics = connection.call_up_to(&request, BY_NAME_MAX)?.responses;
    let responses = topics.iter().flat_map(|topic| &topic.partition_responses);
    let responses: BTreeMap<_, _> = responses.map(|it| (it.index, it)).collect();
    let mut result = Ok(());
    for batch in batches {
        let response = responses.get(&batch.partition).ok_or_else(empty)?;
        match outcome(&leaders.topic, batch, response) {
            Ok(outcome) => drop(outcomes.insert(batch.partition, outcome)),
            Err(reason) => result = Err(Failure::Passing(reason)),
        }
    }
    result
}

/// Fails with the reason if the batch must be retried.
fn outcome(
    topic: &str,
    batch: &Batch,
    response: &PartitionProduceResponse,
) -> Result<Outcome, String> {
    match ErrorCode::from_code(response.error_code) {
        Some(ErrorCode::None | ErrorCode::DuplicateSequenceNumber) => Ok(Outcome::Written),
        Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) if batch.count > 1 => {
            Ok(Outcome::TooLarge)
        }
        _ => {
            // A record's own error is more specific than that of its batch.
            let mut records = response.record_errors.iter();
            let of_record = records.find_map(|error| error.batch_index_error_message.as_deref());
            let reason = of_record.or(response.error_message.as_deref());
            match Failure::refused(topic, response.error_code, reason) {
                Failure::Passing(reason) => Err(reason),
                Failure::Lasting(error) => Ok(Outcome::Rejected(error)),
            }
        }
    }
}
