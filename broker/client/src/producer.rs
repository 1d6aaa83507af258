//! Records on their way to a topic: collected, batched by partition and sent, each once where the broker can tell.

use std::collections::BTreeMap;
use std::io::Read;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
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
    /// Hears of each batch that was not taken. Where it gives the error back, no more lines are read.
    pub refused: fn(CliError) -> Result<(), CliError>,
}

/// Sends records to one topic.
pub struct Sender {
    options: Options,
    timeout_ms: i32,
    leaders: Leaders,
    /// Records of each partition.
    waiting: Vec<Vec<Line>>,
    bytes: usize,
    /// Where the next record without a key goes.
    next: i32,
    /// Records that the broker has.
    pub sent: u64,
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
            return Err(Failure::refused(&leaders.topic, answer.error_code, None));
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
            timeout_ms: connect.timeout_ms(),
            leaders,
            waiting: Vec::new(),
            bytes: 0,
            next: 0,
            sent: 0,
            is_unnamed: options.acks == ALL,
            producer: None,
            sequences: BTreeMap::new(),
        })
    }

    /// Sends what `parse` makes of each line. What comes before a line that is none is sent, too.
    pub fn send_lines<L: Into<Option<Line>>>(
        &mut self,
        mut input: Lines<impl Read>,
        mut parse: impl FnMut(&[u8]) -> Result<L, CliError>,
    ) -> Result<(), CliError> {
        while let Some(line) = input.next() {
            let line = line.map_err(|error| CliError::Failed(format!("standard input: {error}")));
            match line.and_then(|line| parse(&line)).map(Into::into) {
                Ok(Some(record)) => self.take(record)?,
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
        let count = self.leaders.partition_count();
        let by_key = line.key.as_deref().and_then(|key| partition_for_key(key, count));
        let in_turn = self.next % count.max(1);
        let partition = self.options.partition.or(by_key).unwrap_or(in_turn);
        let size = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        let headers: usize =
            line.headers.iter().map(|(name, value)| name.len() + size(value)).sum();
        self.bytes += RECORD_BYTES + headers + size(&line.key) + size(&line.value);
        let at = usize::try_from(partition).unwrap_or_default();
        if self.waiting.len() <= at {
            self.waiting.resize_with(at + 1, Vec::new);
        }
        self.waiting[at].push(line);
        if self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    /// Sends all that waits, whatever becomes of a part of it; gives the first error.
    pub fn flush(&mut self) -> Result<(), CliError> {
        let waiting: Vec<_> = self.waiting.iter_mut().map(std::mem::take).collect();
        self.bytes = 0;
        // The next records without keys go elsewhere, all of a batch to one place.
        self.next = self.next.wrapping_add(1) & i32::MAX;
        let mut outcome = Ok(());
        for (partition, lines) in (0..).zip(waiting).filter(|(_, lines)| !lines.is_empty()) {
            let sent = self.send_all(partition, &lines);
            outcome = outcome.and(sent);
        }
        outcome
    }

    /// Sends records in one batch, or in halves where the topic allows no batch as large.
    fn send_all(&mut self, partition: i32, lines: &[Line]) -> Result<(), CliError> {
        match self.send(partition, lines) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let (first, second) = lines.split_at(lines.len() / 2);
                let first = self.send_all(partition, first);
                let second = self.send_all(partition, second);
                first.and(second)
            }
            Err(error) => {
                // It may have been written all the same. Another batch with its numbers would pass for it.
                self.is_unnamed = self.options.acks == ALL;
                (self.options.refused)(error)
            }
        }
    }

    /// Sends one batch. False when it is too large and can be split.
    fn send(&mut self, partition: i32, lines: &[Line]) -> Result<bool, CliError> {
        if self.is_unnamed {
            self.producer = producer(&mut self.leaders)?;
            self.sequences.clear();
            self.is_unnamed = false;
        }
        let sequence = self.sequences.get(&partition).copied().unwrap_or(0);
        let records = self.batch(lines, sequence)?;
        let is_taken = self.ask(partition, &records, lines.len() > 1)?;
        if is_taken {
            self.sent += lines.len() as u64;
            // After the largest number comes 0.
            let count = i32::try_from(lines.len()).unwrap_or_default();
            self.sequences.insert(partition, sequence.wrapping_add(count) & i32::MAX);
        }
        Ok(is_taken)
    }

    fn batch(&self, lines: &[Line], base_sequence: i32) -> Result<Bytes, CliError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let timestamp = Timestamp(i64::try_from(now.as_millis()).unwrap_or(i64::MAX));
        let options = BatchOptions {
            compression: self.options.codec.into(),
            producer: self.producer.map(|(id, epoch)| ProducerStamp { id, epoch, base_sequence }),
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::new(options);
        let failed = |error: protocol_compat::batch::BatchError| CliError::Failed(error.message);
        for line in lines {
            let headers = line.headers.iter().map(|(name, value)| (&**name, value.as_deref()));
            let record = NewRecord {
                timestamp,
                key: line.key.as_deref(),
                value: line.value.as_deref(),
                headers: &headers.collect::<Vec<_>>(),
            };
            builder.push(record).map_err(failed)?;
        }
        builder.build().map_err(failed)
    }

    /// False when the batch is too large and `can_split`.
    fn ask(&mut self, partition: i32, records: &Bytes, can_split: bool) -> Result<bool, CliError> {
        let (acks, timeout_ms) = (self.options.acks, self.timeout_ms);
        self.leaders.retry(|leaders| {
            let data = PartitionProduceData::default()
                .with_index(partition)
                .with_records(Some(records.clone()));
            let topic = TopicProduceData::default()
                .with_name(TopicName(text(&leaders.topic)))
                .with_partition_data(vec![data]);
            let request = ProduceRequest::default()
                .with_acks(acks)
                .with_timeout_ms(timeout_ms)
                .with_topic_data(vec![topic]);
            let address = leaders.address(partition)?.to_owned();
            let connection = leaders.connection(&address)?;
            if acks == 0 {
                connection.send_up_to(&request, BY_NAME_MAX)?;
                return Ok(true);
            }
            let answer = connection.call_up_to(&request, BY_NAME_MAX)?;
            let mut partitions =
                answer.responses.iter().flat_map(|topic| &topic.partition_responses);
            let result = partitions.next().ok_or_else(empty)?;
            match ErrorCode::from_code(result.error_code) {
                Some(ErrorCode::None | ErrorCode::DuplicateSequenceNumber) => Ok(true),
                Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) if can_split => {
                    Ok(false)
                }
                _ => {
                    // What is wrong with one record says more than that there is such a one.
                    let mut records = result.record_errors.iter();
                    let of_record =
                        records.find_map(|error| error.batch_index_error_message.as_deref());
                    let reason = of_record.or(result.error_message.as_deref());
                    Err(Failure::refused(&leaders.topic, result.error_code, reason))
                }
            }
        })
    }
}
