//! The identity and metadata of a remote segment.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::{self, BadUuid, BrokerId, Offset, PartitionIndex, TopicId, Uuid};

use crate::{EpochEntry, Error};

/// A partition of one incarnation of a topic.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TopicIdPartition {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The topic's id.
    pub topic_id: TopicId,
    /// The partition's index.
    pub partition: PartitionIndex,
}

impl TopicIdPartition {
    /// Names a partition.
    #[must_use]
    pub fn new(topic: impl Into<Arc<str>>, topic_id: TopicId, partition: PartitionIndex) -> Self {
        Self { topic: topic.into(), topic_id, partition }
    }
}

impl fmt::Display for TopicIdPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// The id of one upload. Another leader's upload of the same offsets has another id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentId(pub(crate) Uuid);

impl SegmentId {
    /// The id of a rewritten segment, which lacks the records at its first `trimmed` offsets.
    ///
    /// Kafka's metadata has no field for that count, so it begins a UUID of version 8. The ids of
    /// other uploads have version 4.
    fn of_rewrite(random: Uuid, trimmed: u32) -> Self {
        let mut bytes = random.into_bytes();
        bytes[..4].copy_from_slice(&trimmed.to_be_bytes());
        Self(uuid::Builder::from_custom_bytes(bytes).into_uuid())
    }

    pub(crate) fn trimmed(self) -> i64 {
        let is_rewrite = self.0.get_version() == Some(uuid::Version::Custom);
        if is_rewrite { self.0.as_fields().0.into() } else { 0 }
    }
}

impl From<Uuid> for SegmentId {
    fn from(id: Uuid) -> Self {
        Self(id)
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&ids::to_base64(self.0))
    }
}

impl fmt::Debug for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SegmentId({self})")
    }
}

impl FromStr for SegmentId {
    type Err = BadUuid;

    fn from_str(text: &str) -> Result<Self, BadUuid> {
        ids::from_base64(text).map(Self)
    }
}

/// The states of a remote segment, in the order in which it passes them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum State {
    /// Some of the objects may exist.
    CopyStarted = 0,
    /// All objects exist. Only this state is readable.
    CopyFinished = 1,
    /// Some of the objects may be gone.
    DeleteStarted = 2,
    /// All objects are gone.
    DeleteFinished = 3,
}

impl State {
    pub(crate) fn from_id(id: i8) -> Result<Self, Error> {
        Ok(match id {
            0 => Self::CopyStarted,
            1 => Self::CopyFinished,
            2 => Self::DeleteStarted,
            3 => Self::DeleteFinished,
            _ => return Err(Error::new(format!("unknown segment state {id}"))),
        })
    }
}

/// The metadata of a remote segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Segment {
    /// The upload's id.
    pub id: SegmentId,
    /// The base offset.
    pub start_offset: Offset,
    /// The last offset, inclusive: one below the base offset of the next segment.
    pub end_offset: Offset,
    /// The size of the segment file, before any compression by the plugin.
    pub size: u32,
    /// The largest record timestamp, in milliseconds.
    pub max_timestamp: i64,
    /// The leader epochs of the records, ascending. Kafka rejects a segment without any.
    pub epochs: Vec<EpochEntry>,
    /// Whether no transaction was aborted in this segment. Kafka before 4.0 always says false.
    pub txn_index_empty: bool,
    /// The broker that made the last change of state.
    pub broker: BrokerId,
    /// The time of the last change of state, in milliseconds.
    pub event_timestamp: i64,
    /// The plugin's custom metadata, which can override the object keys.
    pub custom_metadata: Option<Bytes>,
    /// The state.
    pub state: State,
}

impl Segment {
    /// A segment in state `CopyStarted`. The caller sets the remaining fields.
    #[must_use]
    pub fn new(
        id: SegmentId,
        start_offset: Offset,
        end_offset: Offset,
        size: u32,
        max_timestamp: i64,
        epochs: Vec<EpochEntry>,
    ) -> Self {
        Self {
            id,
            start_offset,
            end_offset,
            size,
            max_timestamp,
            epochs,
            txn_index_empty: false,
            broker: BrokerId(-1),
            event_timestamp: -1,
            custom_metadata: None,
            state: State::CopyStarted,
        }
    }

    /// The first offset whose record the segment can have. Only a rewrite raises it above the start.
    #[must_use]
    pub fn first_offset(&self) -> Offset {
        Offset(self.start_offset.0.saturating_add(self.id.trimmed()))
    }

    /// This segment without the records below `first`, in state `CopyStarted`. The caller sets the
    /// size, the broker and the time. `None` unless `first` divides the segment.
    #[must_use]
    pub fn rewritten(&self, first: Offset, random: Uuid) -> Option<Self> {
        let trimmed = u32::try_from(first.0.checked_sub(self.start_offset.0)?).ok()?;
        (self.first_offset() < first && first <= self.end_offset).then(|| Self {
            id: SegmentId::of_rewrite(random, trimmed),
            custom_metadata: None,
            state: State::CopyStarted,
            ..self.clone()
        })
    }

    /// Whether both segments are copies of the same records, apart from trimmed ones.
    pub(crate) fn is_copy_of(&self, other: &Self) -> bool {
        (self.start_offset, self.end_offset, &self.epochs)
            == (other.start_offset, other.end_offset, &other.epochs)
    }

    /// Rejects offsets that no log can have, so that arithmetic on them cannot overflow.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let (start, end) = (self.start_offset.0, self.end_offset.0);
        if start < 0 || end < self.first_offset().0 || end == i64::MAX {
            return Err(Error::new(format!("segment {} has offsets {start} to {end}", self.id)));
        }
        Ok(())
    }
}
