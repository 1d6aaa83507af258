//! Share groups (KIP-932): types 10 to 15. Each record is one piece of a group, and the last one of its key counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};

use super::consumer::{
    GroupEpoch, Partitions, TargetEpoch, no_tags, read_epoch, read_target, read_topics, value,
    write_epoch, write_partitions, write_target,
};
use super::wire::{Reader, Writer};
use crate::shard::{CoordinatorRecord, ReplayError};

type Read<T> = Result<T, ReplayError>;

/// One piece of a share group; `None` where it is taken away.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShareRecord {
    /// Type 10: what a member says of itself.
    Member(Arc<str>, Option<ShareMember>),
    /// Type 11: the group's epoch.
    Epoch(Option<GroupEpoch>),
    /// Type 12: the epoch of the target assignment.
    TargetEpoch(Option<TargetEpoch>),
    /// Type 13: what a member is to get.
    Target(Arc<str>, Option<Arc<Partitions>>),
    /// Type 14: what a member has.
    Assignment(Arc<str>, Option<ShareAssignment>),
    /// Type 15: partitions whose state is kept for the group.
    Kept(Option<Arc<KeptPartitions>>),
}

/// What a member says of itself.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[allow(missing_docs, reason = "named as Kafka's fields")]
pub struct ShareMember {
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub subscribed_topic_names: Arc<BTreeSet<Arc<str>>>,
}

/// What a member has.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShareAssignment {
    /// The epoch that it has reached.
    pub epoch: i32,
    /// The one before: an answer with the newer may have been lost.
    pub previous_epoch: i32,
    /// What it reads.
    pub assigned: Arc<Partitions>,
}

/// Partitions whose state is kept in `__share_group_state`, with the names that their topics had.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeptPartitions {
    /// By topic.
    pub topics: BTreeMap<TopicId, (Arc<str>, BTreeSet<PartitionIndex>)>,
}

impl ShareRecord {
    /// Reads a record of one of these types behind the type number of its key; gives its group, too. `None` for another type.
    ///
    /// # Errors
    /// Another version, or a key or value that is cut off.
    pub(crate) fn read(
        kind: i16,
        key: &mut Reader<'_>,
        value: Option<&[u8]>,
    ) -> Read<Option<(Arc<str>, Self)>> {
        if !matches!(kind, 10..=15) {
            return Ok(None);
        }
        let group = key.string()?;
        let record = match kind {
            10 => Self::Member(key.string()?, value.map(read_member).transpose()?),
            11 => Self::Epoch(value.map(read_epoch).transpose()?),
            12 => Self::TargetEpoch(value.map(TargetEpoch::read).transpose()?),
            13 => Self::Target(key.string()?, value.map(read_target).transpose()?.map(Arc::new)),
            14 => Self::Assignment(key.string()?, value.map(read_assignment).transpose()?),
            _ => Self::Kept(value.map(read_kept).transpose()?.map(Arc::new)),
        };
        Ok(Some((group, record)))
    }

    /// Whether it takes away.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        match self {
            Self::Member(_, value) => value.is_none(),
            Self::Epoch(value) => value.is_none(),
            Self::TargetEpoch(value) => value.is_none(),
            Self::Target(_, value) => value.is_none(),
            Self::Assignment(_, value) => value.is_none(),
            Self::Kept(value) => value.is_none(),
        }
    }

    /// The record in the log.
    #[must_use]
    pub fn write(&self, group: &str) -> CoordinatorRecord {
        let (kind, member, value) = match self {
            Self::Member(member, value) => (10, Some(member), value.as_ref().map(write_member)),
            Self::Epoch(value) => (11, None, value.as_ref().map(write_epoch)),
            Self::TargetEpoch(value) => (12, None, value.as_ref().map(TargetEpoch::write)),
            Self::Target(member, value) => (13, Some(member), value.as_deref().map(write_target)),
            Self::Assignment(member, value) => {
                (14, Some(member), value.as_ref().map(write_assignment))
            }
            Self::Kept(value) => (15, None, value.as_deref().map(write_kept)),
        };
        let mut key = Writer::key(kind);
        key.string(Some(group));
        if let Some(member) = member {
            key.string(Some(member));
        }
        CoordinatorRecord { key: key.finish(), value: value.map(Writer::finish) }
    }
}

fn read_member(bytes: &[u8]) -> Read<ShareMember> {
    let mut reader = value(bytes, "a member of a share group")?;
    let member = ShareMember {
        rack_id: reader.nullable_string()?,
        client_id: reader.string()?,
        client_host: reader.string()?,
        subscribed_topic_names: Arc::new(reader.list(Reader::string)?.into_iter().collect()),
    };
    no_tags(&mut reader)?;
    Ok(member)
}

fn write_member(value: &ShareMember) -> Writer {
    let mut out = Writer::value(0, true);
    out.string(value.rack_id.as_deref());
    out.string(Some(&value.client_id));
    out.string(Some(&value.client_host));
    out.list(value.subscribed_topic_names.iter(), |out, name| out.string(Some(name)));
    out.tags(&[]);
    out
}

fn read_assignment(bytes: &[u8]) -> Read<ShareAssignment> {
    let mut reader = value(bytes, "an assignment of a share group")?;
    let (epoch, previous_epoch) = (reader.i32()?, reader.i32()?);
    // A state: there is only one.
    reader.i8()?;
    let assigned = read_topics(&mut reader, |reader, partitions| {
        no_tags(reader)?;
        Ok(partitions.into_iter().collect())
    })?;
    no_tags(&mut reader)?;
    Ok(ShareAssignment { epoch, previous_epoch, assigned: Arc::new(assigned) })
}

fn write_assignment(value: &ShareAssignment) -> Writer {
    let mut out = Writer::value(0, true);
    out.i32(value.epoch);
    out.i32(value.previous_epoch);
    out.i8(0);
    write_partitions(&mut out, &value.assigned);
    out.tags(&[]);
    out
}

/// What was on its way when it was written is not there: it is begun anew, and what was to be taken away is looked at anew, too.
fn read_kept(bytes: &[u8]) -> Read<KeptPartitions> {
    let mut reader = value(bytes, "the partitions of a share group")?;
    let mut topics = || {
        reader.list(|reader| {
            let id = TopicId(Uuid::from_bytes(reader.array()?));
            let name = reader.string()?;
            let partitions = reader.list(|reader| reader.i32().map(PartitionIndex))?;
            no_tags(reader)?;
            Ok((id, (name, partitions.into_iter().collect())))
        })
    };
    let _initializing = topics()?;
    let initialized = topics()?;
    reader.list(|reader| {
        reader.array::<16>()?;
        reader.string()?;
        no_tags(reader)
    })?;
    no_tags(&mut reader)?;
    Ok(KeptPartitions { topics: initialized.into_iter().collect() })
}

fn write_kept(value: &KeptPartitions) -> Writer {
    let mut out = Writer::value(0, true);
    out.list([(); 0].iter(), |_, ()| ());
    out.list(value.topics.iter(), |out, (id, (name, partitions))| {
        out.raw(id.0.as_bytes());
        out.string(Some(name));
        out.list(partitions.iter(), |out, partition| out.i32(partition.0));
        out.tags(&[]);
    });
    out.list([(); 0].iter(), |_, ()| ());
    out.tags(&[]);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let topic = TopicId(Uuid::from_u128(7));
        let partitions: Partitions =
            [(topic, [PartitionIndex(1), PartitionIndex(3)].into())].into();
        let kept = [(topic, (Arc::from("t"), [PartitionIndex(0)].into()))].into();
        let names: BTreeSet<Arc<str>> = ["a".into(), "b".into()].into();
        let member = ShareMember {
            rack_id: Some("r".into()),
            client_id: "c".into(),
            client_host: "/127.0.0.1".into(),
            subscribed_topic_names: Arc::new(names),
        };
        let assignment =
            ShareAssignment { epoch: 4, previous_epoch: 3, assigned: Arc::new(partitions.clone()) };
        for record in [
            ShareRecord::Member("m".into(), Some(member)),
            ShareRecord::Epoch(Some(GroupEpoch { epoch: 2, metadata_hash: 9 })),
            ShareRecord::TargetEpoch(Some(TargetEpoch { epoch: 2, timestamp: 5 })),
            ShareRecord::Target("m".into(), Some(Arc::new(partitions))),
            ShareRecord::Assignment("m".into(), Some(assignment)),
            ShareRecord::Kept(Some(Arc::new(KeptPartitions { topics: kept }))),
        ] {
            let written = record.write("g");
            let value = written.value.as_deref().expect("a value");
            let read = |value| {
                let mut key = Reader::key(&written.key);
                let kind = key.i16().expect("a type");
                ShareRecord::read(kind, &mut key, value).expect("readable").expect("ours")
            };
            assert_eq!(read(Some(value)), ("g".into(), record.clone()));
            assert!(read(None).1.is_tombstone() && !record.is_tombstone());
            for cut in 0..value.len() {
                let mut key = Reader::key(&written.key);
                let kind = key.i16().expect("a type");
                assert!(
                    ShareRecord::read(kind, &mut key, Some(&value[..cut])).is_err(),
                    "{record:?}"
                );
            }
        }
    }
}
