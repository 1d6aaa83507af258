//! Streams groups (KIP-1071): types 17 and 19 to 23. Each record is one piece of a group, and the last one of its key counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};
use protocol_compat::codec::streams::Topology;
use protocol_compat::ids::PartitionIndex;

use super::consumer::TargetEpoch;
use super::wire::{Reader, Writer, bad};
use crate::shard::{CoordinatorRecord, ReplayError};

/// A part of the topology, and the partition of its sources.
pub type Task = (Arc<str>, PartitionIndex);

/// One piece of a streams group; `None` where it is taken away.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StreamsRecord {
    /// Type 17: the group's epoch.
    Epoch(Option<GroupEpoch>),
    /// Type 19: what a member says of itself.
    Member(Arc<str>, Option<MemberMetadata>),
    /// Type 20: the epoch of the target assignment.
    TargetEpoch(Option<TargetEpoch>),
    /// Type 21: what a member is to get.
    Target(Arc<str>, Option<Arc<Tasks>>),
    /// Type 22: what a member has.
    Assignment(Arc<str>, Option<MemberAssignment>),
    /// Type 23: what the application does.
    Topology(Option<Arc<Topology>>),
}

/// The group's epoch, with what it was made for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupEpoch {
    /// Grows when the target assignment has to be made anew.
    pub epoch: i32,
    /// Of the topics that the topology needs, to see whether they have changed.
    pub metadata_hash: i64,
    /// The topology whose topics were found to be right; -1 for none.
    pub validated_topology_epoch: i32,
    /// The settings that assignors go by.
    pub assignment_configs: BTreeMap<Arc<str>, Arc<str>>,
    /// What a plug-in of Apache Kafka has stored and failed to store; kept for it.
    pub description_epochs: [i32; 2],
}

/// What a member says of itself.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "named as Kafka's fields")]
pub struct MemberMetadata {
    pub instance_id: Option<Arc<str>>,
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub rebalance_timeout_ms: i32,
    pub topology_epoch: i32,
    /// Members of one process share its disk.
    pub process_id: Arc<str>,
    /// Host and port where the process answers questions about its state.
    pub user_endpoint: Option<(Arc<str>, u16)>,
    pub client_tags: BTreeMap<Arc<str>, Arc<str>>,
}

/// Tasks by what is done with them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tasks {
    /// Records are processed.
    pub active: BTreeSet<Task>,
    /// The state is kept up to date, to take over quickly.
    pub standby: BTreeSet<Task>,
    /// The state is being restored, to become active.
    pub warmup: BTreeSet<Task>,
}

/// As [`Tasks`]; active ones each with the epoch in which they were assigned (KIP-1251).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "as in Tasks")]
pub struct OwnedTasks {
    pub active: BTreeMap<Task, i32>,
    pub standby: BTreeSet<Task>,
    pub warmup: BTreeSet<Task>,
}

/// Where a member stands on its way to its target.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MemberState {
    /// It has what it is to have in its epoch.
    #[default]
    Stable,
    /// It has to give up tasks first.
    UnrevokedTasks,
    /// It waits for tasks that others have not given up.
    UnreleasedTasks,
    /// A state of a later release, by its number: the member has to begin anew.
    Unknown(i8),
}

impl MemberState {
    fn from_number(number: i8) -> Self {
        match number {
            1 => Self::Stable,
            2 => Self::UnrevokedTasks,
            3 => Self::UnreleasedTasks,
            number => Self::Unknown(number),
        }
    }

    fn number(self) -> i8 {
        match self {
            Self::Stable => 1,
            Self::UnrevokedTasks => 2,
            Self::UnreleasedTasks => 3,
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
    pub assigned: Arc<OwnedTasks>,
    /// What it still owns and has to give up.
    pub revoking: Arc<OwnedTasks>,
}

type Read<T> = Result<T, ReplayError>;

impl StreamsRecord {
    /// Reads a record of one of these types behind the type number of its key; gives its group, too. `None` for another type.
    ///
    /// # Errors
    /// Another version, or a key or value that is cut off.
    pub(crate) fn read(
        kind: i16,
        key: &mut Reader<'_>,
        value: Option<&[u8]>,
    ) -> Read<Option<(Arc<str>, Self)>> {
        if !matches!(kind, 17 | 19..=23) {
            return Ok(None);
        }
        let group = key.string()?;
        let record = match kind {
            17 => Self::Epoch(value.map(read_epoch).transpose()?),
            19 => Self::Member(key.string()?, value.map(read_member).transpose()?),
            20 => Self::TargetEpoch(value.map(TargetEpoch::read).transpose()?),
            21 => Self::Target(key.string()?, value.map(read_target).transpose()?.map(Arc::new)),
            22 => Self::Assignment(key.string()?, value.map(read_assignment).transpose()?),
            _ => Self::Topology(value.map(read_topology).transpose()?.map(Arc::new)),
        };
        Ok(Some((group, record)))
    }

    /// Whether it takes away.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        match self {
            Self::Epoch(value) => value.is_none(),
            Self::Member(_, value) => value.is_none(),
            Self::TargetEpoch(value) => value.is_none(),
            Self::Target(_, value) => value.is_none(),
            Self::Assignment(_, value) => value.is_none(),
            Self::Topology(value) => value.is_none(),
        }
    }

    /// The record in the log.
    #[must_use]
    pub fn write(&self, group: &str) -> CoordinatorRecord {
        let finish = Writer::finish;
        let (kind, member, value) = match self {
            Self::Epoch(value) => (17, None, value.as_ref().map(write_epoch).map(finish)),
            Self::Member(member, value) => {
                (19, Some(member), value.as_ref().map(write_member).map(finish))
            }
            Self::TargetEpoch(value) => {
                (20, None, value.as_ref().map(TargetEpoch::write).map(finish))
            }
            Self::Target(member, value) => {
                (21, Some(member), value.as_deref().map(write_target).map(finish))
            }
            Self::Assignment(member, value) => {
                (22, Some(member), value.as_ref().map(write_assignment).map(finish))
            }
            Self::Topology(value) => (23, None, value.as_deref().map(write_topology)),
        };
        let mut key = Writer::key(kind);
        key.string(Some(group));
        if let Some(member) = member {
            key.string(Some(member));
        }
        CoordinatorRecord { key: key.finish(), value }
    }
}

fn value<'a>(bytes: &'a [u8], what: &str) -> Read<Reader<'a>> {
    Reader::value(bytes, what, 0, 0).map(|(reader, _)| reader)
}

fn no_tags(reader: &mut Reader<'_>) -> Read<()> {
    reader.tags(|_, _| Ok(()))
}

fn pair(reader: &mut Reader<'_>) -> Read<(Arc<str>, Arc<str>)> {
    let pair = (reader.string()?, reader.string()?);
    no_tags(reader)?;
    Ok(pair)
}

fn put_pairs(out: &mut Writer, pairs: &BTreeMap<Arc<str>, Arc<str>>) {
    out.list(pairs.iter(), |out, (key, value)| {
        out.string(Some(key));
        out.string(Some(value));
        out.tags(&[]);
    });
}

fn read_epoch(bytes: &[u8]) -> Read<GroupEpoch> {
    let mut reader = value(bytes, "a streams group's epoch")?;
    let mut group = GroupEpoch {
        epoch: reader.i32()?,
        metadata_hash: reader.i64()?,
        validated_topology_epoch: -1,
        assignment_configs: BTreeMap::new(),
        description_epochs: [-1; 2],
    };
    reader.tags(|tag, bytes| {
        let mut field = Reader::structure(bytes);
        match tag {
            0 => group.validated_topology_epoch = field.i32()?,
            1 => group.assignment_configs = field.list(pair)?.into_iter().collect(),
            2 => group.description_epochs[0] = field.i32()?,
            3 => group.description_epochs[1] = field.i32()?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(group)
}

fn write_epoch(value: &GroupEpoch) -> Writer {
    let mut out = Writer::value(0, true);
    out.i32(value.epoch);
    out.i64(value.metadata_hash);
    let mut configs = Writer::structure();
    put_pairs(&mut configs, &value.assignment_configs);
    let configs = configs.finish();
    let [stored, failed] = value.description_epochs;
    let numbers = [value.validated_topology_epoch, stored, failed].map(i32::to_be_bytes);
    let fields: [(u32, &[u8], bool); 4] = [
        (0, &numbers[0], value.validated_topology_epoch != -1),
        (1, &configs, !value.assignment_configs.is_empty()),
        (2, &numbers[1], stored != -1),
        (3, &numbers[2], failed != -1),
    ];
    let fields = fields.iter().filter(|(_, _, is_there)| *is_there);
    out.tags(&fields.map(|(tag, bytes, _)| (*tag, *bytes)).collect::<Vec<_>>());
    out
}

fn read_member(bytes: &[u8]) -> Read<MemberMetadata> {
    let mut reader = value(bytes, "a member of a streams group")?;
    let member = MemberMetadata {
        instance_id: reader.nullable_string()?,
        rack_id: reader.nullable_string()?,
        client_id: reader.string()?,
        client_host: reader.string()?,
        rebalance_timeout_ms: reader.i32()?,
        topology_epoch: reader.i32()?,
        process_id: reader.string()?,
        // A structure that may be null has a byte in front that says so.
        user_endpoint: if reader.i8()? < 0 {
            None
        } else {
            let endpoint = (reader.string()?, reader.i16()?.cast_unsigned());
            no_tags(&mut reader)?;
            Some(endpoint)
        },
        client_tags: reader.list(pair)?.into_iter().collect(),
    };
    no_tags(&mut reader)?;
    Ok(member)
}

fn write_member(value: &MemberMetadata) -> Writer {
    let mut out = Writer::value(0, true);
    out.string(value.instance_id.as_deref());
    out.string(value.rack_id.as_deref());
    out.string(Some(&value.client_id));
    out.string(Some(&value.client_host));
    out.i32(value.rebalance_timeout_ms);
    out.i32(value.topology_epoch);
    out.string(Some(&value.process_id));
    match &value.user_endpoint {
        None => out.i8(-1),
        Some((host, port)) => {
            out.i8(1);
            out.string(Some(host));
            out.i16(port.cast_signed());
            out.tags(&[]);
        }
    }
    put_pairs(&mut out, &value.client_tags);
    out.tags(&[]);
    out
}

/// Tasks, each with the epoch that stands with it, if there is one.
fn read_tasks<T: FromIterator<(Task, Option<i32>)>>(reader: &mut Reader<'_>) -> Read<T> {
    let parts = reader.list(|reader| {
        let part = reader.string()?;
        let partitions = reader.list(|reader| reader.i32().map(PartitionIndex))?;
        let mut epochs = Vec::new();
        reader.tags(|tag, bytes| {
            if tag == 0 {
                epochs = Reader::structure(bytes).list(Reader::i32)?;
            }
            Ok(())
        })?;
        Ok((part, partitions, epochs))
    })?;
    let tasks = parts.into_iter().flat_map(|(part, partitions, epochs)| {
        let known = epochs.len() == partitions.len();
        let epochs = epochs.into_iter().map(Some).chain(std::iter::repeat(None));
        let each = partitions.into_iter().zip(epochs);
        each.map(move |(p, epoch)| ((Arc::clone(&part), p), epoch.filter(|_| known)))
    });
    Ok(tasks.collect())
}

/// A set of tasks without epochs.
fn read_set(reader: &mut Reader<'_>) -> Read<BTreeSet<Task>> {
    let tasks: Vec<(Task, Option<i32>)> = read_tasks(reader)?;
    Ok(tasks.into_iter().map(|(task, _)| task).collect())
}

/// Partitions by subtopology, as all messages have them.
pub(crate) fn by_subtopology<'a>(
    tasks: impl IntoIterator<Item = &'a Task>,
) -> BTreeMap<&'a Arc<str>, Vec<i32>> {
    let mut parts: BTreeMap<_, Vec<i32>> = BTreeMap::new();
    for (part, partition) in tasks {
        parts.entry(part).or_default().push(partition.0);
    }
    parts
}

fn write_set(out: &mut Writer, tasks: &BTreeSet<Task>) {
    out.list(by_subtopology(tasks).into_iter(), |out, (part, partitions)| {
        out.string(Some(part));
        out.list(partitions.into_iter(), Writer::i32);
        out.tags(&[]);
    });
}

fn read_target(bytes: &[u8]) -> Read<Tasks> {
    let mut reader = value(bytes, "a target assignment of a streams group")?;
    let tasks = Tasks {
        active: read_set(&mut reader)?,
        standby: read_set(&mut reader)?,
        warmup: read_set(&mut reader)?,
    };
    no_tags(&mut reader)?;
    Ok(tasks)
}

fn write_target(value: &Tasks) -> Writer {
    let mut out = Writer::value(0, true);
    for tasks in [&value.active, &value.standby, &value.warmup] {
        write_set(&mut out, tasks);
    }
    out.tags(&[]);
    out
}

fn read_assignment(bytes: &[u8]) -> Read<MemberAssignment> {
    let mut reader = value(bytes, "an assignment of a streams group")?;
    let epoch = reader.i32()?;
    let previous_epoch = reader.i32()?;
    let state = MemberState::from_number(reader.i8()?);
    let mut owned = || -> Read<Arc<OwnedTasks>> {
        // Records of Kafka before 4.3 have no epochs for tasks.
        let active: Vec<(Task, Option<i32>)> = read_tasks(&mut reader)?;
        let active = active.into_iter().map(|(task, since)| (task, since.unwrap_or(epoch)));
        Ok(Arc::new(OwnedTasks {
            active: active.collect(),
            standby: read_set(&mut reader)?,
            warmup: read_set(&mut reader)?,
        }))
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
        out.list(by_subtopology(owned.active.keys()).into_iter(), |out, (part, partitions)| {
            let since = |p: &i32| owned.active.get(&(Arc::clone(part), PartitionIndex(*p)));
            let mut epochs = Writer::structure();
            epochs.list(partitions.iter(), |out, p| out.i32(since(p).copied().unwrap_or(0)));
            out.string(Some(part));
            out.list(partitions.iter(), |out, partition| out.i32(*partition));
            out.tags(&[(0, &epochs.finish())]);
        });
        write_set(&mut out, &owned.standby);
        write_set(&mut out, &owned.warmup);
    }
    out.tags(&[]);
    out
}

/// The value is the topology of a heartbeat, field by field.
fn read_topology(bytes: &[u8]) -> Read<Topology> {
    let (version, body) =
        bytes.split_first_chunk().ok_or_else(|| bad("a topology that is cut off"))?;
    if *version != [0, 0] {
        return Err(bad("a topology of another version"));
    }
    let mut body = Bytes::copy_from_slice(body);
    Topology::decode(&mut body, 0).map_err(|error| bad(&format!("a topology: {error}")))
}

fn write_topology(value: &Topology) -> Bytes {
    let mut out = BytesMut::from(&[0, 0][..]);
    // It came in a request, so all of its lengths fit.
    if let Err(error) = value.encode(&mut out, 0) {
        tracing::error!(%error, "a topology cannot be written");
    }
    out.freeze()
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
        let table = include_str!("../../../testdata/streams-records.tsv");
        let mut kinds = BTreeSet::new();
        for line in table.lines().filter(|line| !line.starts_with('#')) {
            let fields: Vec<_> = line.split('\t').collect();
            let kind: i16 = fields[0].parse().expect("a type");
            let (key, value) = (bytes(fields[1]), bytes(fields[2]));
            let read = |value: Option<&[u8]>| {
                let mut reader = Reader::key(&key);
                assert_eq!(reader.i16().expect("a type"), kind);
                StreamsRecord::read(kind, &mut reader, value)
            };
            let (group, record) = read(Some(&value)).expect(line).expect("one of ours");
            let (same, gone) = read(None).expect(line).expect("one of ours");
            assert!(same == group && gone.is_tombstone() && !record.is_tombstone());
            assert_eq!(&gone.write(&group).key[..], key, "{line}");
            let written = record.write(&group).value.expect("a value");
            assert_eq!(read(Some(&written)).expect(line), Some((group, record)));
            let sorted = |bytes: &[u8]| {
                let mut bytes = bytes.to_vec();
                bytes.sort_unstable();
                bytes
            };
            assert_eq!(sorted(&written), sorted(&value), "{line}");
            for cut in 0..value.len() {
                assert!(read(Some(&value[..cut])).is_err(), "{line} cut at {cut}");
            }
            kinds.insert(kind);
        }
        assert_eq!(kinds.into_iter().collect::<Vec<_>>(), [17, 19, 20, 21, 22, 23]);
    }
}
