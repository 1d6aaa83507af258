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

    /// Rejects offsets that no log can have, so that arithmetic on them cannot overflow.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let (start, end) = (self.start_offset.0, self.end_offset.0);
        if start < 0 || end < start || end == i64::MAX {
            return Err(Error::new(format!("segment {} has offsets {start} to {end}", self.id)));
        }
        Ok(())
    }
}
