//! Consumer groups (KIP-848): types 3 to 8 and 16. Each record is one piece of a group, and the last one of its key counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};
use protocol_compat::wire::{Reader, null_as_default, structures};

use crate::record_codec::{Read, decode, encode, record};
use crate::shard::CoordinatorRecord;

/// Partitions by topic.
pub type Partitions = BTreeMap<TopicId, BTreeSet<PartitionIndex>>;
/// Partitions by topic, each with the epoch in which it was assigned (KIP-1251).
pub type OwnedPartitions = BTreeMap<TopicId, BTreeMap<PartitionIndex, i32>>;

/// One piece of a consumer group; `None` where it is taken away.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConsumerRecord {
    /// Type 3: the group's epoch.
    Epoch(Option<GroupEpoch>),
    /// Type 4: whether there is a record that Kafka wrote before 4.1, which is to be taken away.
    PartitionMetadata(bool),
    /// Type 5: what a member says of itself.
    Member(Arc<str>, Option<MemberMetadata>),
    /// Type 6: the epoch of the target assignment.
    TargetEpoch(Option<TargetEpoch>),
    /// Type 7: what a member is to get.
    Target(Arc<str>, Option<Arc<Partitions>>),
    /// Type 8: what a member has.
    Assignment(Arc<str>, Option<MemberAssignment>),
    /// Type 16: the topics that a regular expression stands for.
    Regex(Arc<str>, Option<ResolvedRegex>),
}

structures! {
    /// The group's epoch.
    #[derive(Copy)]
    pub struct GroupEpoch {
        /// Grows when the target assignment has to be made anew.
        epoch: i32,
        /// Of the topics that the group reads, to see whether they have changed.
        @0 metadata_hash: i64,
    }
    /// What a member says of itself.
    pub struct MemberMetadata {
        instance_id: Option<Arc<str>>,
        rack_id: Option<Arc<str>>,
        client_id: Arc<str>,
        client_host: Arc<str>,
        subscribed_topic_names: Arc<BTreeSet<Arc<str>>>,
        /// Empty for none.
        subscribed_topic_regex: Arc<str> as null_as_default,
        rebalance_timeout_ms: i32,
        server_assignor: Option<Arc<str>>,
        /// For a member that speaks the classic protocol.
        // Kafka reads an absent tag as a classic member with a session timeout of 0.
        @0(always) classic: Option<Arc<ClassicMember>> as classic_member,
    }
    /// What a member of the classic protocol said when it joined a consumer group.
    pub struct ClassicMember {
        /// How long it may be silent.
        session_timeout_ms: i32,
        /// Assignors that it knows, best first, each with its subscription.
        protocols: Vec<(Arc<str>, Bytes)>,
    }
    /// The epoch of the target assignment.
    #[derive(Copy)]
    pub struct TargetEpoch {
        /// The group's epoch that it was made for.
        epoch: i32,
        /// When it was made, in milliseconds; 0 where the next need not wait.
        @0 timestamp: i64,
    }
}

/// Where a member stands on its way to its target.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MemberState {
    /// It has what it is to have in its epoch.
    #[default]
    Stable,
    /// It has to give up partitions first.
    UnrevokedPartitions,
    /// It waits for partitions that others have not given up.
    UnreleasedPartitions,
    /// A state of a later release, by its number: the member has to begin anew.
    Unknown(i8),
}

impl MemberState {
    fn from_number(number: i8) -> Self {
        match number {
            0 => Self::Stable,
            1 => Self::UnrevokedPartitions,
            2 => Self::UnreleasedPartitions,
            number => Self::Unknown(number),
        }
    }

    fn number(self) -> i8 {
        match self {
            Self::Stable => 0,
            Self::UnrevokedPartitions => 1,
            Self::UnreleasedPartitions => 2,
            Self::Unknown(number) => number,
        }
    }
}

/// What a member has.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberAssignment {
    /// The epoch that it has reached; -2 for a static member that will be back.
    pub epoch: i32,
    /// The one before: an answer with the newer may have been lost.
    pub previous_epoch: i32,
    /// Where it stands.
    pub state: MemberState,
    /// What it owns.
    pub assigned: Arc<OwnedPartitions>,
    /// What it still owns and has to give up.
    pub revoking: Arc<OwnedPartitions>,
}

structures! {
    /// The topics that a regular expression stands for.
    pub struct ResolvedRegex {
        /// Names of topics.
        topics: Arc<BTreeSet<Arc<str>>>,
        /// Offset of the metadata that was looked at.
        version: i64,
        /// When, in milliseconds.
        timestamp: i64,
    }
}

impl ConsumerRecord {
    /// Reads a record of one of these types behind the type number of its key; gives its group, too. `None` for another type.
    ///
    /// # Errors
    /// Another version, or a key or value that is cut off.
    pub(crate) fn read(
        kind: i16,
        key: &mut Reader<'_>,
        value: Option<&[u8]>,
    ) -> Read<Option<(Arc<str>, Self)>> {
        if !matches!(kind, 3..=8 | 16) {
            return Ok(None);
        }
        let group = key.get("group")?;
        let record = match kind {
            3 => Self::Epoch(decode(value)?),
            4 => Self::PartitionMetadata(value.is_some()),
            5 => Self::Member(key.get("member")?, decode(value)?),
            6 => Self::TargetEpoch(decode(value)?),
            7 => Self::Target(key.get("member")?, decode(value)?.map(TargetValue::into_target)),
            8 => Self::Assignment(
                key.get("member")?,
                decode(value)?.map(AssignmentValue::into_assignment),
            ),
            _ => Self::Regex(key.get("regex")?, decode(value)?),
        };
        Ok(Some((group, record)))
    }

    /// Whether it takes away.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        match self {
            Self::Epoch(value) => value.is_none(),
            Self::PartitionMetadata(is_there) => !is_there,
            Self::Member(_, value) => value.is_none(),
            Self::TargetEpoch(value) => value.is_none(),
            Self::Target(_, value) => value.is_none(),
            Self::Assignment(_, value) => value.is_none(),
            Self::Regex(_, value) => value.is_none(),
        }
    }

    /// The record in the log.
    #[must_use]
    pub fn write(&self, group: &str) -> CoordinatorRecord {
        let (kind, part, value) = match self {
            Self::Epoch(value) => (3, None, value.as_ref().map(encode)),
            // Only ever taken away.
            Self::PartitionMetadata(_) => (4, None, None),
            Self::Member(member, value) => (5, Some(member), value.as_ref().map(encode)),
            Self::TargetEpoch(value) => (6, None, value.as_ref().map(encode)),
            Self::Target(member, value) => {
                (7, Some(member), value.as_ref().map(|value| encode(&TargetValue::new(value))))
            }
            Self::Assignment(member, value) => {
                (8, Some(member), value.as_ref().map(|value| encode(&AssignmentValue::new(value))))
            }
            Self::Regex(regex, value) => (16, Some(regex), value.as_ref().map(encode)),
        };
        record(kind, group, part.map(Arc::as_ref), value)
    }
}

structures! {
    pub(super) struct TargetValue {
        topics: Arc<Partitions>,
    }
    struct AssignmentValue {
        epoch: i32,
        previous_epoch: i32,
        state: i8,
        assigned: Vec<OwnedTopic>,
        revoking: Vec<OwnedTopic>,
    }
    struct OwnedTopic {
        id: Uuid,
        partitions: Vec<PartitionIndex>,
        @0 epochs: Option<Vec<i32>>,
    }
}

/// Adapter for `ClassicMemberMetadata`, a tagged nullable structure: its presence marker is a
/// varint, where 0 is null.
mod classic_member {
    use protocol_compat::wire::{Decoded, Encoded, Reader, Writer};

    type Value = Option<super::Arc<super::ClassicMember>>;

    /// Zero as a two-byte varint. Kafka reads it as null. So does Kelda 0.1.0 during a rolling
    /// upgrade, which expects a negative first byte.
    const NULL: u16 = 0x8000;

    pub(super) fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<Value> {
        (reader.uvarint(field)? > 0).then(|| reader.get(field)).transpose()
    }

    pub(super) fn write(value: &Value, writer: &mut Writer<'_>) -> Encoded {
        if value.is_some() { writer.put(value) } else { writer.put(&NULL) }
    }
}

impl TargetValue {
    pub(super) fn new(topics: &Arc<Partitions>) -> Self {
        Self { topics: Arc::clone(topics) }
    }

    pub(super) fn into_target(self) -> Arc<Partitions> {
        self.topics
    }
}

/// Pairs partitions with their assignment epochs. Kafka before 4.3 stored no epochs.
pub(super) fn with_epochs(
    partitions: Vec<PartitionIndex>,
    epochs: Option<Vec<i32>>,
    fallback: i32,
) -> impl Iterator<Item = (PartitionIndex, i32)> {
    let epochs = epochs.filter(|epochs| epochs.len() == partitions.len()).unwrap_or_default();
    partitions.into_iter().zip(epochs.into_iter().chain(std::iter::repeat(fallback)))
}

impl AssignmentValue {
    fn new(member: &MemberAssignment) -> Self {
        let topics = |owned: &OwnedPartitions| {
            let topics = owned.iter().map(|(id, partitions)| OwnedTopic {
                id: id.0,
                partitions: partitions.keys().copied().collect(),
                epochs: Some(partitions.values().copied().collect()),
            });
            topics.collect()
        };
        Self {
            epoch: member.epoch,
            previous_epoch: member.previous_epoch,
            state: member.state.number(),
            assigned: topics(&member.assigned),
            revoking: topics(&member.revoking),
        }
    }

    fn into_assignment(self) -> MemberAssignment {
        // A static member that has left has a negative epoch.
        let fallback = self.epoch.max(0);
        let topic = |OwnedTopic { id, partitions, epochs }| {
            (TopicId(id), with_epochs(partitions, epochs, fallback).collect())
        };
        MemberAssignment {
            epoch: self.epoch,
            previous_epoch: self.previous_epoch,
            state: MemberState::from_number(self.state),
            assigned: Arc::new(self.assigned.into_iter().map(topic).collect()),
            revoking: Arc::new(self.revoking.into_iter().map(topic).collect()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let digits = (0..hex.len()).step_by(2);
        digits.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
    }

    /// Keys and values as the Java classes of Apache Kafka 4.4.0 write them, of random content: lists are not in our order.
    #[test]
    fn records_of_kafka_are_read_and_written_with_the_same_bytes() {
        let table = include_str!("../../../testdata/group-records.tsv");
        let mut kinds = BTreeSet::new();
        for line in table.lines().filter(|line| !line.starts_with('#')) {
            let fields: Vec<_> = line.split('\t').collect();
            let kind: i16 = fields[0].parse().expect("a type");
            let key = [&kind.to_be_bytes()[..], &bytes(fields[1])].concat();
            let value = [&[0, 0], &bytes(fields[2])[..]].concat();
            let read = |value: Option<&[u8]>| {
                let mut reader = Reader::new(&key, 0, false);
                assert_eq!(reader.get::<i16>("type").expect("a type"), kind);
                ConsumerRecord::read(kind, &mut reader, value)
            };
            let (group, record) = read(Some(&value)).expect(line).expect("one of ours");
            let (same, gone) = read(None).expect(line).expect("one of ours");
            assert!(same == group && gone.is_tombstone() && !record.is_tombstone());
            assert_eq!(&gone.write(&group).key[..], key, "{line}");
            // What Kafka wrote before 4.1 is only ever taken away.
            if kind != 4 {
                let written = record.write(&group).value.expect("a value");
                assert_eq!(read(Some(&written)).expect(line), Some((group, record)));
                let sorted = |bytes: &[u8]| {
                    let mut bytes = bytes.to_vec();
                    bytes.sort_unstable();
                    bytes
                };
                // Assignments of random content lack the epochs that Kafka always writes.
                if kind != 8 {
                    // Kelda writes the null that these rows leave out.
                    let written = match written.strip_suffix(&[1, 0, 2, 0x80, 0]) {
                        Some(fields) => [fields, &[0]].concat(),
                        None => written.to_vec(),
                    };
                    assert_eq!(sorted(&written), sorted(&value), "{line}");
                }
                for cut in 0..value.len() {
                    let _ = read(Some(&value[..cut]));
                }
            }
            kinds.insert(kind);
        }
        assert_eq!(kinds.into_iter().collect::<Vec<_>>(), [3, 4, 5, 6, 7, 8, 16]);
    }
}
