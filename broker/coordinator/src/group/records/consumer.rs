//! Consumer groups (KIP-848): types 3 to 8 and 16. Each record is one piece of a group, and the last one of its key counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};

use super::wire::{Reader, Writer, bad};
use crate::shard::{CoordinatorRecord, ReplayError};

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

/// The group's epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupEpoch {
    /// Grows when the target assignment has to be made anew.
    pub epoch: i32,
    /// Of the topics that the group reads, to see whether they have changed.
    pub metadata_hash: i64,
}

/// What a member says of itself.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "named as Kafka's fields")]
pub struct MemberMetadata {
    pub instance_id: Option<Arc<str>>,
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub subscribed_topic_names: Arc<BTreeSet<Arc<str>>>,
    /// Empty for none.
    pub subscribed_topic_regex: Arc<str>,
    pub rebalance_timeout_ms: i32,
    pub server_assignor: Option<Arc<str>>,
    /// For a member that speaks the classic protocol.
    pub classic: Option<Arc<ClassicMember>>,
}

/// What a member of the classic protocol said when it joined a consumer group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClassicMember {
    /// How long it may be silent.
    pub session_timeout_ms: i32,
    /// Assignors that it knows, best first, each with its subscription.
    pub protocols: Vec<(Arc<str>, Bytes)>,
}

/// The epoch of the target assignment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TargetEpoch {
    /// The group's epoch that it was made for.
    pub epoch: i32,
    /// When it was made, in milliseconds; 0 where the next need not wait.
    pub timestamp: i64,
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

/// The topics that a regular expression stands for.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ResolvedRegex {
    /// Names of topics.
    pub topics: Arc<BTreeSet<Arc<str>>>,
    /// Offset of the metadata that was looked at.
    pub version: i64,
    /// When, in milliseconds.
    pub timestamp: i64,
}

type Read<T> = Result<T, ReplayError>;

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
        let group = key.string()?;
        let record = match kind {
            3 => Self::Epoch(value.map(read_epoch).transpose()?),
            4 => Self::PartitionMetadata(value.is_some()),
            5 => Self::Member(key.string()?, value.map(read_member).transpose()?),
            6 => Self::TargetEpoch(value.map(TargetEpoch::read).transpose()?),
            7 => Self::Target(key.string()?, value.map(read_target).transpose()?.map(Arc::new)),
            8 => Self::Assignment(key.string()?, value.map(read_assignment).transpose()?),
            _ => Self::Regex(key.string()?, value.map(read_regex).transpose()?),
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
            Self::Epoch(value) => (3, None, value.as_ref().map(write_epoch)),
            // Only ever taken away.
            Self::PartitionMetadata(_) => (4, None, None),
            Self::Member(member, value) => (5, Some(member), value.as_ref().map(write_member)),
            Self::TargetEpoch(value) => (6, None, value.as_ref().map(TargetEpoch::write)),
            Self::Target(member, value) => (7, Some(member), value.as_deref().map(write_target)),
            Self::Assignment(member, value) => {
                (8, Some(member), value.as_ref().map(write_assignment))
            }
            Self::Regex(regex, value) => (16, Some(regex), value.as_ref().map(write_regex)),
        };
        let mut key = Writer::key(kind);
        key.string(Some(group));
        if let Some(part) = part {
            key.string(Some(part));
        }
        CoordinatorRecord { key: key.finish(), value: value.map(Writer::finish) }
    }
}

pub(super) fn value<'a>(bytes: &'a [u8], what: &str) -> Read<Reader<'a>> {
    Reader::value(bytes, what, 0, 0).map(|(reader, _)| reader)
}

pub(super) fn no_tags(reader: &mut Reader<'_>) -> Read<()> {
    reader.tags(|_, _| Ok(()))
}

fn tagged_i64(bytes: &[u8]) -> Read<i64> {
    <[u8; 8]>::try_from(bytes).map(i64::from_be_bytes).map_err(|_| bad("a number of another size"))
}

pub(super) fn read_epoch(bytes: &[u8]) -> Read<GroupEpoch> {
    let mut reader = value(bytes, "a group's epoch")?;
    let epoch = reader.i32()?;
    let mut metadata_hash = 0;
    reader.tags(|tag, bytes| {
        if tag == 0 {
            metadata_hash = tagged_i64(bytes)?;
        }
        Ok(())
    })?;
    Ok(GroupEpoch { epoch, metadata_hash })
}

pub(super) fn write_epoch(value: &GroupEpoch) -> Writer {
    let mut out = Writer::value(0, true);
    out.i32(value.epoch);
    match value.metadata_hash {
        0 => out.tags(&[]),
        hash => out.tags(&[(0, &hash.to_be_bytes())]),
    }
    out
}

impl TargetEpoch {
    pub(super) fn read(bytes: &[u8]) -> Read<Self> {
        let mut reader = value(bytes, "an epoch of a target assignment")?;
        let epoch = reader.i32()?;
        let mut timestamp = 0;
        reader.tags(|tag, bytes| {
            if tag == 0 {
                timestamp = tagged_i64(bytes)?;
            }
            Ok(())
        })?;
        Ok(Self { epoch, timestamp })
    }

    pub(super) fn write(&self) -> Writer {
        let mut out = Writer::value(0, true);
        out.i32(self.epoch);
        match self.timestamp {
            0 => out.tags(&[]),
            timestamp => out.tags(&[(0, &timestamp.to_be_bytes())]),
        }
        out
    }
}

fn read_member(bytes: &[u8]) -> Read<MemberMetadata> {
    let mut reader = value(bytes, "a member")?;
    let mut member = MemberMetadata {
        instance_id: reader.nullable_string()?,
        rack_id: reader.nullable_string()?,
        client_id: reader.string()?,
        client_host: reader.string()?,
        subscribed_topic_names: Arc::new(reader.list(Reader::string)?.into_iter().collect()),
        subscribed_topic_regex: reader.nullable_string()?.unwrap_or_default(),
        rebalance_timeout_ms: reader.i32()?,
        server_assignor: reader.nullable_string()?,
        classic: None,
    };
    reader.tags(|tag, bytes| {
        if tag == 0 {
            member.classic = read_classic_member(bytes)?.map(Arc::new);
        }
        Ok(())
    })?;
    Ok(member)
}

/// A structure that may be null has a byte in front that says so.
fn read_classic_member(bytes: &[u8]) -> Read<Option<ClassicMember>> {
    let mut reader = Reader::structure(bytes);
    if reader.i8()? < 0 {
        return Ok(None);
    }
    let session_timeout_ms = reader.i32()?;
    let protocols = reader.list(|reader| {
        let protocol = (reader.string()?, reader.bytes()?);
        no_tags(reader)?;
        Ok(protocol)
    })?;
    no_tags(&mut reader)?;
    Ok(Some(ClassicMember { session_timeout_ms, protocols }))
}

fn write_member(value: &MemberMetadata) -> Writer {
    let mut out = Writer::value(0, true);
    out.string(value.instance_id.as_deref());
    out.string(value.rack_id.as_deref());
    out.string(Some(&value.client_id));
    out.string(Some(&value.client_host));
    out.list(value.subscribed_topic_names.iter(), |out, name| out.string(Some(name)));
    out.string(Some(&value.subscribed_topic_regex));
    out.i32(value.rebalance_timeout_ms);
    out.string(value.server_assignor.as_deref());
    match &value.classic {
        None => out.tags(&[]),
        Some(classic) => {
            let mut field = Writer::structure();
            field.i8(1);
            field.i32(classic.session_timeout_ms);
            field.list(classic.protocols.iter(), |field, (name, metadata)| {
                field.string(Some(name));
                field.bytes(metadata);
                field.tags(&[]);
            });
            field.tags(&[]);
            out.tags(&[(0, &field.finish())]);
        }
    }
    out
}

/// A list of topics, each with its partitions; the rest of a structure comes from `more`.
pub(super) fn read_topics<T>(
    reader: &mut Reader<'_>,
    mut more: impl FnMut(&mut Reader<'_>, Vec<PartitionIndex>) -> Read<T>,
) -> Read<BTreeMap<TopicId, T>> {
    let topics = reader.list(|reader| {
        let topic = TopicId(Uuid::from_bytes(reader.array()?));
        let partitions = reader.list(|reader| reader.i32().map(PartitionIndex))?;
        Ok((topic, more(reader, partitions)?))
    })?;
    Ok(topics.into_iter().collect())
}

pub(super) fn read_target(bytes: &[u8]) -> Read<Partitions> {
    let mut reader = value(bytes, "a target assignment")?;
    let target = read_topics(&mut reader, |reader, partitions| {
        no_tags(reader)?;
        Ok(partitions.into_iter().collect())
    })?;
    no_tags(&mut reader)?;
    Ok(target)
}

pub(super) fn write_target(value: &Partitions) -> Writer {
    let mut out = Writer::value(0, true);
    write_partitions(&mut out, value);
    out.tags(&[]);
    out
}

pub(super) fn write_partitions(out: &mut Writer, value: &Partitions) {
    out.list(value.iter(), |out, (topic, partitions)| {
        out.raw(topic.0.as_bytes());
        out.list(partitions.iter(), |out, partition| out.i32(partition.0));
        out.tags(&[]);
    });
}

fn read_assignment(bytes: &[u8]) -> Read<MemberAssignment> {
    let mut reader = value(bytes, "an assignment")?;
    let epoch = reader.i32()?;
    let previous_epoch = reader.i32()?;
    let state = MemberState::from_number(reader.i8()?);
    // Records of Kafka before 4.3 have no epochs for partitions; those of a static member that is away count from 0.
    let otherwise = epoch.max(0);
    let mut owned = || -> Read<Arc<OwnedPartitions>> {
        let topics = read_topics(&mut reader, |reader, partitions| {
            let mut epochs = Vec::new();
            reader.tags(|tag, bytes| {
                if tag == 0 {
                    let mut field = Reader::structure(bytes);
                    epochs = field.list(Reader::i32)?;
                }
                Ok(())
            })?;
            let known = epochs.len() == partitions.len();
            let epochs = epochs.into_iter().map(Some).chain(std::iter::repeat(None));
            let each = partitions.into_iter().zip(epochs);
            Ok(each.map(|(p, epoch)| (p, epoch.filter(|_| known).unwrap_or(otherwise))).collect())
        })?;
        Ok(Arc::new(topics))
    };
    let assigned = owned()?;
    let revoking = owned()?;
    no_tags(&mut reader)?;
    Ok(MemberAssignment { epoch, previous_epoch, state, assigned, revoking })
}

fn write_assignment(value: &MemberAssignment) -> Writer {
    let mut out = Writer::value(0, true);
    out.i32(value.epoch);
    out.i32(value.previous_epoch);
    out.i8(value.state.number());
    for owned in [&value.assigned, &value.revoking] {
        out.list(owned.iter(), |out, (topic, partitions)| {
            out.raw(topic.0.as_bytes());
            out.list(partitions.keys(), |out, partition| out.i32(partition.0));
            let mut epochs = Writer::structure();
            epochs.list(partitions.values(), |out, epoch| out.i32(*epoch));
            out.tags(&[(0, &epochs.finish())]);
        });
    }
    out.tags(&[]);
    out
}

fn read_regex(bytes: &[u8]) -> Read<ResolvedRegex> {
    let mut reader = value(bytes, "a regular expression")?;
    let topics = Arc::new(reader.list(Reader::string)?.into_iter().collect());
    let resolved = ResolvedRegex { topics, version: reader.i64()?, timestamp: reader.i64()? };
    no_tags(&mut reader)?;
    Ok(resolved)
}

fn write_regex(value: &ResolvedRegex) -> Writer {
    let mut out = Writer::value(0, true);
    out.list(value.topics.iter(), |out, name| out.string(Some(name)));
    out.i64(value.version);
    out.i64(value.timestamp);
    out.tags(&[]);
    out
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
                let mut reader = Reader::key(&key);
                assert_eq!(reader.i16().expect("a type"), kind);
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
