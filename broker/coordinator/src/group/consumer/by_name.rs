//! Classic members read topics by name. A member that holds a partition of a deleted topic therefore
//! reads the same partition of a new topic with that name, until it has revoked the partition.
//!
//! No record has the name of a deleted topic, so any topic that the member names may be its successor.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};
use xxhash_rust::xxh3::xxh3_128;

use super::{ConsumerGroup, Member, places};
use crate::group::records::consumer::MemberAssignment;
use crate::group::subscription::{NamedPartitions, Subscription};
use crate::group::topics::Topics;

type Place = (TopicId, PartitionIndex);

impl ConsumerGroup {
    /// The classic members that hold a partition of a deleted topic.
    pub(super) fn readers_of_deleted<'a>(
        &'a self,
        topics: &'a Topics,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Member)> {
        let has_deleted = self.protocol.owned_topics.keys().any(|id| topics.name(*id).is_none());
        has_deleted.then(|| self.members()).into_iter().flatten().filter(|(_, member)| {
            member.metadata.classic.is_some()
                && deleted(&member.assignment, topics).next().is_some()
        })
    }

    /// The partitions that members other than `id` may read in place of deleted ones.
    pub(super) fn read_by_name(&self, id: &str, topics: &Topics) -> BTreeSet<Place> {
        let mut read = BTreeSet::new();
        for (_, member) in self.readers_of_deleted(topics).filter(|(other, _)| ***other != *id) {
            // A cooperative member may still own a topic to which it no longer subscribes.
            let protocol = member.metadata.classic.as_ref().and_then(|it| it.protocols.first());
            let subscription = protocol.and_then(|(_, bytes)| Subscription::read(bytes).ok());
            let reported = subscription.iter().flat_map(|it| it.owned.keys());
            let names = member.metadata.subscribed_topic_names.iter().chain(reported);
            let indexes = Vec::from_iter(deleted(&member.assignment, topics).map(|(_, it)| it));
            for topic in names.filter_map(|name| topics.id(name)) {
                read.extend(indexes.iter().map(|index| (topic, *index)));
            }
        }
        read
    }
}

/// The partitions that a JoinGroup reports by name. A reported partition that the member
/// does not hold under the topic's current id stands for the deleted partitions with its index.
pub(super) fn reported(
    named: &NamedPartitions,
    own: &MemberAssignment,
    topics: &Topics,
) -> Vec<Place> {
    let held = BTreeSet::from_iter(places(own));
    let (mut owned, mut unmatched) = (Vec::new(), BTreeSet::new());
    for (name, indexes) in named {
        let topic = topics.id(name);
        for index in indexes {
            let place = topic.map(|topic| (topic, *index));
            owned.extend(place);
            if place.is_none_or(|place| !held.contains(&place)) {
                unmatched.insert(*index);
            }
        }
    }
    owned.extend(deleted(own, topics).filter(|(_, index)| unmatched.contains(index)));
    owned
}

/// Stands for the id of a deleted topic, of which a classic group knows only the name.
pub(super) fn deleted_id(name: &str) -> TopicId {
    TopicId(Uuid::from_u128(xxh3_128(name.as_bytes())))
}

fn deleted(own: &MemberAssignment, topics: &Topics) -> impl Iterator<Item = Place> {
    places(own).filter(|(topic, _)| topics.name(*topic).is_none())
}
