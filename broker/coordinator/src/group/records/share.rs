//! Share groups (KIP-932): types 10 to 15. Each record is one piece of a group, and the last one of its key counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::{PartitionIndex, TopicId};
use protocol_compat::wire::{Reader, structures};

use super::consumer::{GroupEpoch, Partitions, TargetEpoch, TargetValue};
use crate::record_codec::{Read, decode, encode, record};
use crate::shard::CoordinatorRecord;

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

structures! {
    /// What a member says of itself.
    pub struct ShareMember {
        rack_id: Option<Arc<str>>,
        client_id: Arc<str>,
        client_host: Arc<str>,
        subscribed_topic_names: Arc<BTreeSet<Arc<str>>>,
    }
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
        let group = key.get("group")?;
        let record = match kind {
            10 => Self::Member(key.get("member")?, decode(value)?),
            11 => Self::Epoch(read_epoch(value)?),
            12 => Self::TargetEpoch(decode(value)?),
            13 => Self::Target(key.get("member")?, decode(value)?.map(TargetValue::into_target)),
            14 => Self::Assignment(
                key.get("member")?,
                decode(value)?.map(AssignmentValue::into_assignment),
            ),
            _ => Self::Kept(decode(value)?.map(KeptValue::into_kept).map(Arc::new)),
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
            Self::Member(member, value) => (10, Some(member), value.as_ref().map(encode)),
            Self::Epoch(value) => {
                (11, None, value.map(|it| encode(&(it.epoch, stored_hash(it.metadata_hash)))))
            }
            Self::TargetEpoch(value) => (12, None, value.as_ref().map(encode)),
            Self::Target(member, value) => {
                (13, Some(member), value.as_ref().map(|value| encode(&TargetValue::new(value))))
            }
            Self::Assignment(member, value) => {
                (14, Some(member), value.as_ref().map(|value| encode(&AssignmentValue::new(value))))
            }
            Self::Kept(value) => {
                (15, None, value.as_ref().map(|value| encode(&KeptValue::new(value))))
            }
        };
        record(kind, group, member.map(Arc::as_ref), value)
    }
}

structures! {
    /// The state of a share group member is always 0 (stable).
    struct AssignmentValue {
        epoch: i32,
        previous_epoch: i32,
        state: i8,
        assigned: Arc<Partitions>,
    }
    /// Replay drops pending initializations and deletions; the group derives them again.
    struct KeptValue {
        initializing: Vec<(TopicId, Arc<str>, BTreeSet<PartitionIndex>)>,
        initialized: Vec<(TopicId, Arc<str>, BTreeSet<PartitionIndex>)>,
        deleting: Vec<(TopicId, Arc<str>)>,
    }
}

/// The part of a metadata hash that share groups store and compare. The top byte is cleared because
/// Kelda 0.1.0 reads it as a count of tagged fields, and must load the record in a rolling upgrade.
pub(crate) fn stored_hash(hash: i64) -> i64 {
    hash & 0x00ff_ffff_ffff_ffff
}

/// In Kafka's layout the hash is an untagged field. Kelda 0.1.0 wrote it as tag 0, as in a consumer
/// group's record; the lengths of the two layouts differ.
fn read_epoch(value: Option<&[u8]>) -> Read<Option<GroupEpoch>> {
    let epoch = match value.and_then(|value| value.get(6..)) {
        Some([0] | [1, 0, 8, _, _, _, _, _, _, _, _]) => decode(value)?,
        _ => decode(value)?.map(|(epoch, metadata_hash)| GroupEpoch { epoch, metadata_hash }),
    };
    Ok(epoch.map(|it| GroupEpoch { metadata_hash: stored_hash(it.metadata_hash), ..it }))
}

impl AssignmentValue {
    fn new(member: &ShareAssignment) -> Self {
        let ShareAssignment { epoch, previous_epoch, assigned } = member.clone();
        Self { epoch, previous_epoch, state: 0, assigned }
    }

    fn into_assignment(self) -> ShareAssignment {
        let Self { epoch, previous_epoch, assigned, .. } = self;
        ShareAssignment { epoch, previous_epoch, assigned }
    }
}

impl KeptValue {
    fn new(kept: &KeptPartitions) -> Self {
        let topics = kept.topics.iter().map(|(id, (name, set))| (*id, name.clone(), set.clone()));
        Self { initialized: topics.collect(), ..Self::default() }
    }

    fn into_kept(self) -> KeptPartitions {
        let topics = self.initialized.into_iter().map(|(id, name, set)| (id, (name, set)));
        KeptPartitions { topics: topics.collect() }
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Uuid;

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
                let mut key = Reader::new(&written.key, 0, false);
                let kind = key.get::<i16>("type").expect("a type");
                ShareRecord::read(kind, &mut key, value).expect("readable").expect("ours")
            };
            assert_eq!(read(Some(value)), ("g".into(), record.clone()));
            assert!(read(None).1.is_tombstone() && !record.is_tombstone());
            // The first 7 bytes of an epoch record are a whole record in the layout of 0.1.0.
            let is_whole = |cut| cut == 7 && matches!(record, ShareRecord::Epoch(_));
            for cut in (0..value.len()).filter(|cut| !is_whole(*cut)) {
                let mut key = Reader::new(&written.key, 0, false);
                let kind = key.get::<i16>("type").expect("a type");
                assert!(
                    ShareRecord::read(kind, &mut key, Some(&value[..cut])).is_err(),
                    "{record:?}"
                );
            }
        }
    }
}
