//! What consumers of the classic protocol put into JoinGroup and take out of SyncGroup: opaque to classic groups, read and
//! written where such a member is part of a consumer group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::PartitionIndex;
use protocol_compat::wire::{Reader, null_as_default, structures};

use crate::record_codec::encode_version;
use crate::shard::ReplayError;

/// Partitions by the name of their topic.
pub(super) type NamedPartitions = BTreeMap<Arc<str>, BTreeSet<PartitionIndex>>;

/// A `ConsumerProtocolSubscription`, of any version.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Subscription {
    /// Its version, in which the member wants its assignment.
    pub(super) version: i16,
    pub(super) topics: BTreeSet<Arc<str>>,
    /// What the member says it owns (version 1).
    pub(super) owned: NamedPartitions,
    /// The member's rack (version 3).
    pub(super) rack_id: Option<Arc<str>>,
}

/// Clients may encode an empty array as null.
type PartitionList = Vec<(Arc<str>, Option<BTreeSet<PartitionIndex>>)>;

structures! {
    struct SubscriptionFields {
        topics: BTreeSet<Arc<str>> as null_as_default,
        user_data: Option<Bytes>,
        [(1..)] owned: PartitionList as null_as_default,
        [(2..)] generation: i32,
        [(3..)] rack_id: Option<Arc<str>>,
    }
}

impl Subscription {
    /// Reads one.
    ///
    /// # Errors
    /// Bytes that are none.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, ReplayError> {
        let mut reader = Reader::new(bytes, 0, false);
        reader.version = reader.get("version")?;
        let SubscriptionFields { topics, owned, rack_id, .. } = reader.get("subscription")?;
        let rack_id = rack_id.filter(|rack| !rack.is_empty());
        Ok(Self { version: reader.version, topics, owned: by_topic(owned), rack_id })
    }
}

fn by_topic(list: PartitionList) -> NamedPartitions {
    list.into_iter().map(|(topic, partitions)| (topic, partitions.unwrap_or_default())).collect()
}

/// Reads a `ConsumerProtocolAssignment` of any version: the partitions, and whether a client's assignor added data of its own.
///
/// # Errors
/// Bytes that are none.
pub(super) fn read_assignment(bytes: &[u8]) -> Result<(NamedPartitions, bool), ReplayError> {
    if bytes.is_empty() {
        // A member that has joined and never got one.
        return Ok((NamedPartitions::new(), false));
    }
    let (_version, partitions, user_data): (i16, Option<PartitionList>, Option<Bytes>) =
        Reader::new(bytes, 0, false).get("assignment")?;
    Ok((by_topic(partitions.unwrap_or_default()), user_data.is_some_and(|data| !data.is_empty())))
}

/// A `ConsumerProtocolAssignment` in the version of the member's subscription; all are alike.
#[must_use]
pub(super) fn write_assignment(version: i16, partitions: &NamedPartitions) -> Bytes {
    let user_data: Option<Bytes> = None;
    encode_version(version.clamp(0, 3), false, &(partitions.clone(), user_data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_come_back() {
        let partitions =
            NamedPartitions::from([("t".into(), [0, 2].map(PartitionIndex).into_iter().collect())]);
        let bytes = write_assignment(3, &partitions);
        assert_eq!(read_assignment(&bytes).expect("one"), (partitions, false));
        assert_eq!(read_assignment(b"").expect("none yet"), (NamedPartitions::new(), false));
        for cut in 1..bytes.len() {
            assert!(read_assignment(&bytes[..cut]).is_err());
        }
    }

    #[test]
    fn subscriptions_of_every_version_are_read() {
        let bytes = [
            &b"\0\x03"[..],
            b"\0\0\0\x02\0\x01a\0\x01b",              // topics
            b"\xff\xff\xff\xff",                      // user data
            b"\0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\x01", // owned partitions
            b"\0\0\0\x07",                            // generation
            b"\0\x04rack",
        ]
        .concat();
        let read = Subscription::read(&bytes).expect("one");
        assert_eq!(read.topics.iter().map(|topic| &**topic).collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(read.owned["a"].iter().map(|p| p.0).collect::<Vec<_>>(), [1]);
        assert_eq!(read.rack_id.as_deref(), Some("rack"));
        for (version, size) in [(0, 16), (1, 31), (2, 35)] {
            let mut old = bytes[..size].to_vec();
            old[1] = version;
            assert_eq!(Subscription::read(&old).expect("one").topics, read.topics);
        }
        assert!(Subscription::read(b"meta").is_err());
    }
}
