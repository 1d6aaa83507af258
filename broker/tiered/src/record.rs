//! The records of `__remote_log_metadata`. Keys are null. A value is three varints (frame version
//! 1, record type, record version 0) and the record in the flexible encoding.

use bytes::Bytes;
use protocol_compat::hashing::partition_for_key;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId};
use protocol_compat::wire::{self, Encoded, Reader, Writer};

use crate::{EpochEntry, Error, Segment, SegmentId, State, TopicIdPartition};

/// The name of the topic.
pub const TOPIC: &str = protocol_compat::system_topics::REMOTE_LOG_METADATA.name;

const FRAME_VERSION: u32 = 1;
const ADD: u32 = 0;
const UPDATE: u32 = 1;
const DELETE_PARTITION: u32 = 2;

/// A change to the remote segments of one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// The partition.
    pub partition: TopicIdPartition,
    /// The change.
    pub change: Change,
}

/// The kinds of record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// An upload began: `RemoteLogSegmentMetadataRecord`.
    Add(Segment),
    /// A segment changed its state: `RemoteLogSegmentMetadataUpdateRecord`.
    Update(Update),
    /// `RemotePartitionDeleteMetadataRecord`, which Kafka defines but does not write.
    DeletePartition(PartitionDeletion),
}

/// A change of a segment's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Update {
    /// The segment.
    pub id: SegmentId,
    /// The new state.
    pub state: State,
    /// The broker that made the change.
    pub broker: BrokerId,
    /// The time of the change, in milliseconds.
    pub event_timestamp: i64,
    /// Replaces the segment's custom metadata.
    pub custom_metadata: Option<Bytes>,
}

/// A step in the deletion of all segments of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionDeletion {
    /// 0 is marked, 1 started and 2 finished.
    pub state: i8,
    /// The broker that made the change.
    pub broker: BrokerId,
    /// The time of the change, in milliseconds.
    pub event_timestamp: i64,
}

impl Record {
    /// The record that announces an upload. Kafka accepts a new segment only as `CopyStarted`, so
    /// the record has that state whatever `segment.state` is.
    #[must_use]
    pub fn add(partition: &TopicIdPartition, segment: &Segment) -> Self {
        let segment = Segment { state: State::CopyStarted, ..segment.clone() };
        Self { partition: partition.clone(), change: Change::Add(segment) }
    }

    /// The record that moves `segment` to `state`.
    #[must_use]
    pub fn update(
        partition: &TopicIdPartition,
        segment: &Segment,
        state: State,
        broker: BrokerId,
        now_ms: i64,
    ) -> Self {
        let custom_metadata = segment.custom_metadata.clone();
        let update =
            Update { id: segment.id, state, broker, event_timestamp: now_ms, custom_metadata };
        Self { partition: partition.clone(), change: Change::Update(update) }
    }

    /// The record's value.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        wire::encode(0, true, |out| {
            let kind = match self.change {
                Change::Add(_) => ADD,
                Change::Update(_) => UPDATE,
                Change::DeletePartition(_) => DELETE_PARTITION,
            };
            for number in [FRAME_VERSION, kind, 0] {
                out.uvarint(number);
            }
            write_partition(out, &self.partition)?;
            match &self.change {
                Change::Add(segment) => return write_segment(out, segment),
                Change::Update(update) => {
                    write_id(out, update.id)?;
                    out.put(&update.broker.0)?;
                    out.put(&update.event_timestamp)?;
                    out.put(&update.custom_metadata)?;
                    out.put(&(update.state as i8))?;
                }
                Change::DeletePartition(deletion) => {
                    out.put(&deletion.broker.0)?;
                    out.put(&deletion.event_timestamp)?;
                    out.put(&deletion.state)?;
                }
            }
            out.tag_count(0);
            Ok(())
        })
    }

    /// Parses a record's value.
    ///
    /// # Errors
    /// The value is malformed, or has an unknown type or version.
    pub fn decode(value: &[u8]) -> Result<Self, Error> {
        let input = &mut Reader::new(value, 0, true);
        let frame = input.uvarint("frame version")?;
        let (kind, version) = (input.uvarint("type")?, input.uvarint("version")?);
        if frame != FRAME_VERSION || kind > DELETE_PARTITION || version != 0 {
            return Err(Error::new(format!(
                "unknown record type {kind} of version {version} in frame version {frame}"
            )));
        }
        let partition = read_partition(input)?;
        let change = match kind {
            ADD => Change::Add(read_segment(input)?),
            UPDATE => Change::Update(Update {
                id: read_id(input)?,
                broker: BrokerId(input.get("BrokerId")?),
                event_timestamp: input.get("EventTimestampMs")?,
                custom_metadata: input.get("CustomMetadata")?,
                state: State::from_id(input.get("RemoteLogSegmentState")?)?,
            }),
            _ => Change::DeletePartition(PartitionDeletion {
                broker: BrokerId(input.get("BrokerId")?),
                event_timestamp: input.get("EventTimestampMs")?,
                state: input.get("RemotePartitionDeleteState")?,
            }),
        };
        if kind != ADD {
            input.no_tags("tags")?;
        }
        input.end()?;
        Ok(Self { partition, change })
    }
}

/// The partition of `__remote_log_metadata`, out of `count`, that holds a partition's records.
#[must_use]
pub fn partition_for(topic_id: TopicId, partition: PartitionIndex, count: i32) -> PartitionIndex {
    // Java's `Objects.hash(low, high, partition)`.
    let fold = |half: u64| (half ^ (half >> 32)) as i32;
    let (high, low) = topic_id.0.as_u64_pair();
    let hash = [fold(low), fold(high), partition.0]
        .into_iter()
        .fold(1_i32, |hash, part| hash.wrapping_mul(31).wrapping_add(part));
    PartitionIndex(partition_for_key(&hash.to_be_bytes(), count).unwrap_or(0))
}

pub(crate) fn write_partition(out: &mut Writer<'_>, partition: &TopicIdPartition) -> Encoded {
    out.put(&partition.topic)?;
    out.put(&partition.topic_id.0)?;
    out.put(&partition.partition.0)?;
    out.tag_count(0);
    Ok(())
}

pub(crate) fn read_partition(input: &mut Reader<'_>) -> Result<TopicIdPartition, Error> {
    let topic = input.str("Name")?;
    let (id, index) = (TopicId(input.get("Id")?), PartitionIndex(input.get("Partition")?));
    input.no_tags("TopicIdPartition")?;
    Ok(TopicIdPartition::new(topic, id, index))
}

/// Writes the end of `RemoteLogSegmentId`, which begins with the partition.
fn write_id(out: &mut Writer<'_>, id: SegmentId) -> Encoded {
    out.put(&id.0)?;
    out.tag_count(0);
    Ok(())
}

fn read_id(input: &mut Reader<'_>) -> Result<SegmentId, Error> {
    let id = SegmentId(input.get("Id")?);
    input.no_tags("RemoteLogSegmentId")?;
    Ok(id)
}

pub(crate) fn write_segment(out: &mut Writer<'_>, segment: &Segment) -> Encoded {
    write_id(out, segment.id)?;
    out.put(&segment.start_offset.0)?;
    out.put(&segment.end_offset.0)?;
    out.put(&segment.broker.0)?;
    out.put(&segment.max_timestamp)?;
    out.put(&segment.event_timestamp)?;
    out.uvarint(u32::try_from(segment.epochs.len() + 1).unwrap_or(u32::MAX));
    for entry in &segment.epochs {
        out.put(&entry.epoch.0)?;
        out.put(&entry.start_offset.0)?;
        out.tag_count(0);
    }
    out.put(&segment.size.cast_signed())?;
    out.put(&segment.custom_metadata)?;
    out.put(&(segment.state as i8))?;
    out.tag_count(segment.txn_index_empty.into());
    if segment.txn_index_empty {
        out.tagged(0, |out| out.put(&true))?;
    }
    Ok(())
}

pub(crate) fn read_segment(input: &mut Reader<'_>) -> Result<Segment, Error> {
    let mut segment = Segment {
        id: read_id(input)?,
        start_offset: Offset(input.get("StartOffset")?),
        end_offset: Offset(input.get("EndOffset")?),
        broker: BrokerId(input.get("BrokerId")?),
        max_timestamp: input.get("MaxTimestampMs")?,
        event_timestamp: input.get("EventTimestampMs")?,
        epochs: read_epochs(input)?,
        size: input.get::<i32>("SegmentSizeInBytes")?.cast_unsigned(),
        custom_metadata: input.get("CustomMetadata")?,
        state: State::from_id(input.get("RemoteLogSegmentState")?)?,
        txn_index_empty: false,
    };
    input.tags("tags", |input, tag| {
        if tag == 0 {
            segment.txn_index_empty = input.get("TxnIndexEmpty")?;
        }
        Ok(tag == 0)
    })?;
    segment.check()?;
    Ok(segment)
}

fn read_epochs(input: &mut Reader<'_>) -> Result<Vec<EpochEntry>, Error> {
    let mut epochs = Vec::new();
    for _ in 1..input.uvarint("SegmentLeaderEpochs")? {
        let epoch = LeaderEpoch(input.get("LeaderEpoch")?);
        epochs.push(EpochEntry { epoch, start_offset: Offset(input.get("Offset")?) });
        input.no_tags("SegmentLeaderEpochs")?;
    }
    // Kafka reads the list into a sorted map.
    epochs.sort_by_key(|entry| entry.epoch);
    Ok(epochs)
}
