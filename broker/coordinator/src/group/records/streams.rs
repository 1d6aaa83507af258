//! Streams groups (KIP-1071): types 17 and 19 to 23. Each record is one piece of a group, and the last one of its key counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::codec::streams::Topology;
use protocol_compat::ids::PartitionIndex;
use protocol_compat::wire::{Reader, null_as_default, structures};

use super::consumer::{TargetEpoch, with_epochs};
use crate::record_codec::{Read, decode, encode, record};
use crate::shard::CoordinatorRecord;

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

structures! {
    /// What a member says of itself.
    pub struct MemberMetadata {
        instance_id: Option<Arc<str>>,
        rack_id: Option<Arc<str>>,
        client_id: Arc<str>,
        client_host: Arc<str>,
        rebalance_timeout_ms: i32,
        topology_epoch: i32,
        /// Members of one process share its disk.
        process_id: Arc<str>,
        /// Host and port where the process answers questions about its state.
        user_endpoint: Option<(Arc<str>, u16)>,
        client_tags: BTreeMap<Arc<str>, Arc<str>>,
    }
    /// Tasks by what is done with them.
    pub struct Tasks {
        /// Records are processed.
        active: BTreeSet<Task> as task_set,
        /// The state is kept up to date, to take over quickly.
        standby: BTreeSet<Task> as task_set,
        /// The state is being restored, to become active.
        warmup: BTreeSet<Task> as task_set,
    }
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
        let group = key.get("group")?;
        let record = match kind {
            17 => Self::Epoch(decode(value)?.map(EpochValue::into_epoch)),
            19 => Self::Member(key.get("member")?, decode(value)?),
            20 => Self::TargetEpoch(decode(value)?),
            21 => Self::Target(key.get("member")?, decode(value)?),
            22 => Self::Assignment(
                key.get("member")?,
                decode(value)?.map(AssignmentValue::into_assignment),
            ),
            _ => Self::Topology(decode(value)?),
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
        let (kind, member, value) = match self {
            Self::Epoch(value) => {
                (17, None, value.as_ref().map(|value| encode(&EpochValue::new(value))))
            }
            Self::Member(member, value) => (19, Some(member), value.as_ref().map(encode)),
            Self::TargetEpoch(value) => (20, None, value.as_ref().map(encode)),
            Self::Target(member, value) => (21, Some(member), value.as_deref().map(encode)),
            Self::Assignment(member, value) => {
                (22, Some(member), value.as_ref().map(|value| encode(&AssignmentValue::new(value))))
            }
            Self::Topology(value) => (23, None, value.as_deref().map(encode)),
        };
        record(kind, group, member.map(Arc::as_ref), value)
    }
}

structures! {
    struct EpochValue {
        epoch: i32,
        metadata_hash: i64,
        @0 validated_topology_epoch: i32 = -1,
        @1 assignment_configs: BTreeMap<Arc<str>, Arc<str>> as null_as_default,
        @2 stored_description_epoch: i32 = -1,
        @3 failed_description_epoch: i32 = -1,
    }
    struct AssignmentValue {
        epoch: i32,
        previous_epoch: i32,
        state: i8,
        active: Vec<ActiveTasks>,
        standby: BTreeSet<Task> as task_set,
        warmup: BTreeSet<Task> as task_set,
        revoking_active: Vec<ActiveTasks>,
        revoking_standby: BTreeSet<Task> as task_set,
        revoking_warmup: BTreeSet<Task> as task_set,
    }
    struct ActiveTasks {
        subtopology: Arc<str>,
        partitions: Vec<PartitionIndex>,
        @0 epochs: Option<Vec<i32>>,
    }
}

impl EpochValue {
    fn new(group: &GroupEpoch) -> Self {
        Self {
            epoch: group.epoch,
            metadata_hash: group.metadata_hash,
            validated_topology_epoch: group.validated_topology_epoch,
            assignment_configs: group.assignment_configs.clone(),
            stored_description_epoch: group.description_epochs[0],
            failed_description_epoch: group.description_epochs[1],
        }
    }

    fn into_epoch(self) -> GroupEpoch {
        GroupEpoch {
            epoch: self.epoch,
            metadata_hash: self.metadata_hash,
            validated_topology_epoch: self.validated_topology_epoch,
            assignment_configs: self.assignment_configs,
            description_epochs: [self.stored_description_epoch, self.failed_description_epoch],
        }
    }
}

impl AssignmentValue {
    fn new(member: &MemberAssignment) -> Self {
        let active = |owned: &OwnedTasks| {
            // Grouping keeps the order of the tasks, so their epochs follow in step.
            let mut epochs = owned.active.values().copied();
            let grouped = by_subtopology(owned.active.keys()).into_iter();
            let tasks = grouped.map(|(subtopology, partitions)| ActiveTasks {
                subtopology: Arc::clone(subtopology),
                epochs: Some(epochs.by_ref().take(partitions.len()).collect()),
                partitions: partitions.into_iter().map(PartitionIndex).collect(),
            });
            tasks.collect()
        };
        Self {
            epoch: member.epoch,
            previous_epoch: member.previous_epoch,
            state: member.state.number(),
            active: active(&member.assigned),
            standby: member.assigned.standby.clone(),
            warmup: member.assigned.warmup.clone(),
            revoking_active: active(&member.revoking),
            revoking_standby: member.revoking.standby.clone(),
            revoking_warmup: member.revoking.warmup.clone(),
        }
    }

    fn into_assignment(self) -> MemberAssignment {
        let tasks = |ActiveTasks { subtopology, partitions, epochs }| {
            with_epochs(partitions, epochs, self.epoch)
                .map(move |(partition, epoch)| ((Arc::clone(&subtopology), partition), epoch))
        };
        let owned = |active: Vec<ActiveTasks>, standby, warmup| {
            let active = active.into_iter().flat_map(tasks).collect();
            Arc::new(OwnedTasks { active, standby, warmup })
        };
        MemberAssignment {
            epoch: self.epoch,
            previous_epoch: self.previous_epoch,
            state: MemberState::from_number(self.state),
            assigned: owned(self.active, self.standby, self.warmup),
            revoking: owned(self.revoking_active, self.revoking_standby, self.revoking_warmup),
        }
    }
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

/// Adapter that stores a set of tasks as partitions by subtopology.
mod task_set {
    use protocol_compat::wire::{Decoded, Encoded, Reader, Writer};

    use super::{Arc, BTreeSet, PartitionIndex, Task, by_subtopology};

    pub(super) fn read(reader: &mut Reader<'_>, field: &'static str) -> Decoded<BTreeSet<Task>> {
        let grouped: Vec<(Arc<str>, Vec<PartitionIndex>)> = reader.get(field)?;
        let tasks = grouped.iter().flat_map(|(subtopology, partitions)| {
            partitions.iter().map(|partition| (Arc::clone(subtopology), *partition))
        });
        Ok(tasks.collect())
    }

    pub(super) fn write(tasks: &BTreeSet<Task>, writer: &mut Writer<'_>) -> Encoded {
        let grouped = by_subtopology(tasks).into_iter();
        writer
            .put(&grouped.map(|(id, partitions)| (Arc::clone(id), partitions)).collect::<Vec<_>>())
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
        let table = include_str!("../../../testdata/streams-records.tsv");
        let mut kinds = BTreeSet::new();
        for line in table.lines().filter(|line| !line.starts_with('#')) {
            let fields: Vec<_> = line.split('\t').collect();
            let kind: i16 = fields[0].parse().expect("a type");
            let (key, value) = (bytes(fields[1]), bytes(fields[2]));
            let read = |value: Option<&[u8]>| {
                let mut reader = Reader::new(&key, 0, false);
                assert_eq!(reader.get::<i16>("type").expect("a type"), kind);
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
