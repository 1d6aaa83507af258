//! What consumers of the classic protocol put into JoinGroup and take out of SyncGroup: opaque to classic groups, read and
//! written where such a member is part of a consumer group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ids::PartitionIndex;

use super::records::wire::{Reader, Writer};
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

impl Subscription {
    /// Reads one.
    ///
    /// # Errors
    /// Bytes that are none.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, ReplayError> {
        let mut reader = Reader::key(bytes);
        let version = reader.i16()?;
        let mut subscription = Self { version, ..Self::default() };
        subscription.topics = reader.list(Reader::string)?.into_iter().collect();
        reader.bytes()?;
        if version >= 1 {
            subscription.owned = read_partitions(&mut reader)?;
        }
        if version >= 2 {
            // The generation in which it owned them.
            reader.i32()?;
        }
        if version >= 3 {
            subscription.rack_id = reader.nullable_string()?.filter(|rack| !rack.is_empty());
        }
        Ok(subscription)
    }
}

fn read_partitions(reader: &mut Reader<'_>) -> Result<NamedPartitions, ReplayError> {
    let list = reader.list(|reader| {
        let topic = reader.string()?;
        let partitions = reader.list(|reader| reader.i32().map(PartitionIndex))?;
        Ok((topic, partitions.into_iter().collect()))
    })?;
    Ok(list.into_iter().collect())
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
    let mut reader = Reader::key(bytes);
    reader.i16()?;
    let partitions = read_partitions(&mut reader)?;
    Ok((partitions, !reader.bytes()?.is_empty()))
}

/// A `ConsumerProtocolAssignment` in the version of the member's subscription; all are alike.
#[must_use]
pub(super) fn write_assignment(version: i16, partitions: &NamedPartitions) -> Bytes {
    let mut out = Writer::value(version.clamp(0, 3), false);
    out.list(partitions.iter(), |out, (topic, partitions)| {
        out.string(Some(topic));
        out.list(partitions.iter(), |out, partition| out.i32(partition.0));
    });
    // No data of an assignor's own.
    out.i32(-1);
    out.finish()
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
        let mut out = Writer::value(3, false);
        out.list(["a", "b"].iter(), |out, name| out.string(Some(name)));
        out.i32(-1);
        out.list([("a", 1)].iter(), |out, (topic, partition)| {
            out.string(Some(topic));
            out.list([*partition].iter(), |out, partition| out.i32(*partition));
        });
        out.i32(7);
        out.string(Some("rack"));
        let bytes = out.finish();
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
