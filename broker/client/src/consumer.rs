//! Records on their way out of a topic: each partition read from its leader, from a position on.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest, ListOffsetsRequest, TopicName};
use protocol_compat::ErrorCode;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchError, BatchHeader, BatchIter, Record, RecordRef, records,
};
use protocol_compat::compression::decompress;

use super::client::{refusal, text};
use super::connect::{Connect, Failure, Leaders, empty};
use crate::error::CliError;

/// The last versions that name topics.
pub(crate) const FETCH_BY_NAME_MAX: i16 = 12;
const LIST_OFFSETS_MAX: i16 = 7;
const PARTITION_BYTES: i32 = 1 << 20;
/// A batch may unfold to this much.
const BATCH_BYTES_MAX: usize = 1 << 30;
const OUT_OF_RANGE: &str = "the records were deleted before they were read, or the log is shorter";
/// Timestamps that ListOffsets takes for the ends of a log.
pub const EARLIEST: i64 = -2;
/// The ListOffsets timestamp for the end of the log.
pub const LATEST: i64 = -1;
/// The ListOffsets timestamp for the first offset on the broker's disk.
pub const EARLIEST_LOCAL: i64 = -4;

/// One partition on its way.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Position {
    /// The next offset to fetch.
    pub next: i64,
    /// Where reading ends.
    pub end: Option<i64>,
    /// The leader epoch of the last record that was read.
    pub epoch: Option<i32>,
}

/// A record as it lies in its partition.
pub struct Found<'a> {
    /// The partition index.
    pub partition: i32,
    /// The header of the record's batch.
    pub batch: &'a BatchHeader,
    /// The record.
    pub record: &'a Record,
}

/// Takes records, until it has enough.
pub type Take<'a> = dyn FnMut(&Found<'_>) -> Result<ControlFlow<()>, CliError> + 'a;

/// Reads partitions of one topic.
pub struct Reader {
    leaders: Leaders,
    /// The position in each assigned partition.
    pub positions: BTreeMap<i32, Position>,
    /// Leaves out records of transactions that have not ended or were aborted.
    pub committed: bool,
    /// Where to go on, [`EARLIEST`] or [`LATEST`], where the broker has no such offset; without, that is an error.
    pub reset: Option<i64>,
    resets: Vec<String>,
}

impl Reader {
    /// Finds the topic; `create` lets the broker make it where that is allowed.
    pub fn open(connect: &Connect, topic: &str, create: bool) -> Result<Self, CliError> {
        let leaders = Leaders::find(connect, topic, create)?;
        Ok(Self {
            leaders,
            positions: BTreeMap::new(),
            committed: true,
            reset: None,
            resets: Vec::new(),
        })
    }

    /// Describes each time that the last poll has applied [`Self::reset`].
    pub fn resets(&self) -> &[String] {
        &self.resets
    }

    /// The name of the topic.
    pub fn topic(&self) -> &str {
        &self.leaders.topic
    }

    /// Finds the leaders anew, and partitions that were added.
    pub fn look(&mut self) -> Result<(), CliError> {
        self.leaders.look()
    }

    /// The number of partitions of the topic.
    pub fn partition_count(&self) -> i32 {
        self.leaders.partition_count()
    }

    /// The first offset of a time or later, -1 where there is none; or an end of the log.
    pub fn offset_at(&mut self, partition: i32, timestamp: i64) -> Result<i64, CliError> {
        let isolation_level = i8::from(self.committed);
        self.leaders.retry(|leaders| {
            let asked = ListOffsetsPartition::default()
                .with_partition_index(partition)
                .with_current_leader_epoch(-1)
                .with_timestamp(timestamp);
            let topic = ListOffsetsTopic::default()
                .with_name(TopicName(text(&leaders.topic)))
                .with_partitions(vec![asked]);
            let request = ListOffsetsRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_isolation_level(isolation_level)
                .with_topics(vec![topic]);
            let address = leaders.address(partition)?.to_owned();
            let answer = leaders.connection(&address)?.call_up_to(&request, LIST_OFFSETS_MAX)?;
            let found = answer.topics.iter().flat_map(|topic| &topic.partitions).next();
            let found = found.ok_or_else(empty)?;
            if found.error_code != 0 {
                return Err(Failure::refused(&leaders.topic, found.error_code, None));
            }
            Ok(found.offset)
        })
    }

    /// Whether a partition is not read to its end.
    pub fn has_more(&self) -> bool {
        self.positions.values().any(|position| position.end.is_none_or(|end| position.next < end))
    }

    /// Asks each leader once, which waits so long for records; gives them to `take`.
    pub fn poll(&mut self, wait: Duration, take: &mut Take<'_>) -> Result<(), CliError> {
        self.positions.retain(|_, position| position.end.is_none_or(|end| position.next < end));
        let (positions, committed, reset) = (&mut self.positions, self.committed, self.reset);
        let request = request(committed, wait);
        self.resets.clear();
        let lost = self
            .leaders
            .retry(|leaders| fetch(leaders, positions, &request, take, reset.is_some()))?;
        for partition in lost {
            let next = self.offset_at(partition, reset.unwrap_or(LATEST))?;
            let position = self.positions.entry(partition).or_default();
            let missing = std::mem::replace(&mut position.next, next);
            self.resets.push(format!(
                "{}-{partition} has no offset {missing}: {OUT_OF_RANGE}; continuing at offset {next}",
                self.leaders.topic
            ));
        }
        Ok(())
    }
}

fn request(committed: bool, wait: Duration) -> FetchRequest {
    FetchRequest::default()
        .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX))
        .with_min_bytes(1)
        .with_max_bytes(32 << 20)
        .with_session_epoch(-1)
        .with_isolation_level(i8::from(committed))
}

/// Fails where partitions are not served and nothing came. Gives the partitions that do not have their positions, where that `is_fine`.
fn fetch(
    leaders: &mut Leaders,
    positions: &mut BTreeMap<i32, Position>,
    request: &FetchRequest,
    take: &mut Take<'_>,
    is_fine: bool,
) -> Result<Vec<i32>, Failure> {
    let mut by_leader: BTreeMap<String, Vec<FetchPartition>> = BTreeMap::new();
    for (partition, position) in positions.iter() {
        let asked = FetchPartition::default()
            .with_partition(*partition)
            .with_current_leader_epoch(-1)
            .with_fetch_offset(position.next)
            .with_partition_max_bytes(PARTITION_BYTES);
        by_leader.entry(leaders.address(*partition)?.to_owned()).or_default().push(asked);
    }
    let (mut lost, mut unserved, mut has_moved) = (Vec::new(), None, false);
    for (address, partitions) in by_leader {
        let topic = FetchTopic::default()
            .with_topic(TopicName(text(&leaders.topic)))
            .with_partitions(partitions);
        let request = request.clone().with_topics(vec![topic]);
        let answer = leaders.connection(&address)?.call_up_to(&request, FETCH_BY_NAME_MAX)?;
        if answer.error_code != 0 {
            return Err(Failure::refused(&leaders.topic, answer.error_code, None));
        }
        for data in answer.responses.into_iter().flat_map(|topic| topic.partitions) {
            let partition = data.partition_index;
            let Some(position) = positions.get_mut(&partition) else { continue };
            let code = ErrorCode::from_code(data.error_code);
            if code == Some(ErrorCode::None) {
                let before = position.next;
                if read(partition, position, &data, take)?.is_break() {
                    return Ok(lost);
                }
                has_moved |= position.next > before;
                continue;
            }
            if code == Some(ErrorCode::OffsetOutOfRange) && is_fine {
                lost.push(partition);
                continue;
            }
            let what = format!(
                "partition {partition} at offset {}: {}",
                position.next,
                refusal(data.error_code, None)
            );
            if code == Some(ErrorCode::OffsetOutOfRange) {
                return Err(CliError::Failed(format!("{what}; {OUT_OF_RANGE}")).into());
            }
            // A client may ask again; the bytes on the disk stay as they are.
            if code == Some(ErrorCode::CorruptMessage) || !code.is_some_and(ErrorCode::is_retriable)
            {
                return Err(CliError::Failed(what).into());
            }
            unserved = Some(what);
        }
    }
    unserved.filter(|_| !has_moved).map_or(Ok(lost), |what| Err(Failure::Passing(what)))
}

/// Gives what a partition's answer holds, from the position on, without records of aborted transactions.
fn read(
    partition: i32,
    position: &mut Position,
    data: &PartitionData,
    take: &mut Take<'_>,
) -> Result<ControlFlow<()>, CliError> {
    read_within(partition, position, data, BATCH_BYTES_MAX, take)
}

/// Passes the records of a Fetch response to `take`, from the position on and without aborted
/// ones. A batch that decompresses to more than `batch_bytes_max` is an error.
pub fn read_within(
    partition: i32,
    position: &mut Position,
    data: &PartitionData,
    batch_bytes_max: usize,
    take: &mut Take<'_>,
) -> Result<ControlFlow<()>, CliError> {
    let corrupt =
        |error: BatchError| CliError::Failed(format!("partition {partition}: {}", error.message));
    let bytes = data.records.clone().unwrap_or_default();
    let mut aborted: Vec<(i64, i64)> = data
        .aborted_transactions
        .iter()
        .flatten()
        .map(|aborted| (aborted.first_offset, aborted.producer_id.0))
        .collect();
    aborted.sort_unstable();
    let mut aborted = aborted.into_iter().peekable();
    let mut open = BTreeSet::new();
    for batch in BatchIter::new(&bytes) {
        let batch = batch.map_err(corrupt)?;
        let (header, producer) = (batch.header, batch.header.producer_id.0);
        while let Some((_, id)) = aborted.next_if(|(first, _)| *first <= header.last_offset().0) {
            open.insert(id);
        }
        if header.attributes.is_control() {
            open.remove(&producer);
        } else if !(header.attributes.is_transactional() && open.contains(&producer)) {
            let batch: Bytes = bytes.slice_ref(batch.bytes);
            let records = records(&batch, batch_bytes_max).map_err(corrupt)?;
            // A header of two bytes takes 64 in a `Record`.
            let header_bytes_max = batch_bytes_max / 32;
            if records.trailing_bytes() > header_bytes_max
                && header_bytes(&header, &batch, batch_bytes_max) > Some(header_bytes_max)
            {
                let text = format!("partition {partition}: a record's headers are too large");
                return Err(CliError::Failed(text));
            }
            for record in records {
                let record = record.map_err(corrupt)?;
                if record.offset.0 < position.next {
                    continue;
                }
                if position.end.is_some_and(|end| record.offset.0 >= end) {
                    break;
                }
                position.next = record.offset.0 + 1;
                position.epoch = Some(header.partition_leader_epoch.0);
                if take(&Found { partition, batch: &header, record: &record })?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        position.next = position.next.max(header.next_offset().0);
    }
    Ok(ControlFlow::Continue(()))
}

/// The most bytes that a record of the batch has besides its key and value.
fn header_bytes(header: &BatchHeader, batch: &Bytes, limit: usize) -> Option<usize> {
    let body = batch.slice(BATCH_OVERHEAD_BYTES..);
    let body = decompress(header.attributes.codec()?, &body, limit).ok()?;
    let mut rest = &body[..];
    let sizes = std::iter::from_fn(|| {
        let before = rest.len();
        let record = RecordRef::take(&mut rest).ok()?;
        let content: usize = record.key.iter().chain(&record.value).map(|it| it.len()).sum();
        Some(before - rest.len() - content)
    });
    sizes.max()
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
    use protocol_compat::ids::{Offset, ProducerEpoch, ProducerId};

    use super::*;

    fn batch(at: i64, values: &[&str], producer: Option<i64>) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset: Offset(at),
            producer: producer.map(|id| ProducerStamp {
                id: ProducerId(id),
                epoch: ProducerEpoch(0),
                base_sequence: 0,
            }),
            transactional: producer.is_some(),
            ..BatchOptions::default()
        });
        for value in values {
            builder
                .push(NewRecord { value: Some(value.as_bytes()), ..NewRecord::default() })
                .expect("fits");
        }
        builder.build().expect("fits").to_vec()
    }

    /// What is taken of an answer, so many records at most, and the position after it.
    fn taken(data: &PartitionData, mut position: Position, count: usize) -> (String, i64) {
        let mut all = Vec::new();
        let mut take = |found: &Found<'_>| {
            let value = String::from_utf8_lossy(found.record.value.as_deref().expect("a value"));
            all.push(format!("{}={value}", found.record.offset));
            Ok(if all.len() == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        let _ = read(0, &mut position, data, &mut take).expect("fine");
        (all.join(" "), position.next)
    }

    #[test]
    fn records_before_the_position_and_after_the_end_are_left_out() {
        let bytes = [batch(0, &["a", "b", "c"], None), batch(3, &["d", "e"], None)].concat();
        let data = PartitionData::default().with_records(Some(bytes.into()));
        let at = |next, end| Position { next, end, ..Position::default() };
        assert_eq!(taken(&data, at(0, None), 9), ("0=a 1=b 2=c 3=d 4=e".to_owned(), 5));
        assert_eq!(taken(&data, at(1, Some(4)), 9), ("1=b 2=c 3=d".to_owned(), 5));
        assert_eq!(taken(&data, at(0, None), 2), ("0=a 1=b".to_owned(), 2));
    }

    #[test]
    fn headers_count_against_the_batch_limit_as_they_would_in_memory() {
        let read = |record: NewRecord<'_>| {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.push(record).expect("fits");
            let bytes = builder.build().expect("fits").to_vec();
            let data = PartitionData::default().with_records(Some(bytes.into()));
            let mut position = Position::default();
            read_within(0, &mut position, &data, 3_200, &mut |_| Ok(ControlFlow::Continue(())))
        };
        assert!(read(NewRecord { value: Some(&[0; 1_000]), ..NewRecord::default() }).is_ok());
        let headers = [(&[][..], None); 100];
        assert!(read(NewRecord { headers: &headers, ..NewRecord::default() }).is_err());
    }

    #[test]
    fn records_of_aborted_transactions_are_left_out() {
        use kafka_protocol::messages::fetch_response::AbortedTransaction;
        let marker = {
            let mut builder = BatchBuilder::new(BatchOptions {
                base_offset: Offset(2),
                producer: Some(ProducerStamp {
                    id: ProducerId(9),
                    epoch: ProducerEpoch(0),
                    base_sequence: -1,
                }),
                transactional: true,
                control: true,
                ..BatchOptions::default()
            });
            builder.push(NewRecord { key: Some(&[0; 4]), ..NewRecord::default() }).expect("fits");
            builder.build().expect("fits").to_vec()
        };
        let bytes = [
            batch(0, &["bad"], Some(9)),
            batch(1, &["plain"], None),
            marker,
            batch(3, &["good"], Some(9)),
        ]
        .concat();
        let aborted = AbortedTransaction::default()
            .with_producer_id(kafka_protocol::messages::ProducerId(9))
            .with_first_offset(0);
        let data = PartitionData::default()
            .with_records(Some(bytes.into()))
            .with_aborted_transactions(Some(vec![aborted]));
        assert_eq!(taken(&data, Position::default(), 9), ("1=plain 3=good".to_owned(), 4));
    }
}
