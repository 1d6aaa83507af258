//! What a scrape reads of a shard's groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use protocol_compat::ids::{Offset, PartitionIndex};

use super::GroupShard;
use super::kind::Readers;
use crate::view::GroupView;

impl GroupShard {
    /// The groups whose ids follow `after`, each with about the number of its
    /// [`Self::positions`].
    pub fn summaries(&self, after: Option<&str>) -> impl Iterator<Item = (GroupView, usize)> {
        self.summaries_if(after, |_| true)
    }

    /// As [`Self::summaries`], for the groups whose number of members is wanted.
    pub fn summaries_if(
        &self,
        after: Option<&str>,
        is_wanted: fn(usize) -> bool,
    ) -> impl Iterator<Item = (GroupView, usize)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let groups = self.groups.range::<str, _>((from, Bound::Unbounded));
        groups.filter(move |(_, group)| is_wanted(group.member_count())).map(|(id, group)| {
            let view = GroupView {
                id: Arc::clone(id),
                kind: group.kind(),
                state: group.state(),
                members: group.member_count(),
                past: self.timelines.past(id),
            };
            let consumed =
                self.consumed_topics(id).into_iter().map(|it| self.partitions_of(&it).count());
            (view, self.current_offsets(id).count().max(consumed.sum()))
        })
    }

    /// The partitions in which a group can lag, in order, each with its committed offset.
    #[must_use]
    pub fn positions(&self, group: &str) -> Vec<(Arc<str>, PartitionIndex, Option<Offset>)> {
        // Committing -1 means that the group has no offset.
        let committed = self.current_offsets(group).filter(|(.., offset)| offset.0 >= 0);
        let mut all = BTreeMap::from_iter(committed.map(|it| ((it.0, it.1), Some(it.2))));
        let topics = self.consumed_topics(group);
        for topic in &topics {
            self.partitions_of(topic).for_each(|index| _ = all.entry((topic, index)).or_default());
        }
        all.into_iter().map(|((topic, index), at)| (Arc::clone(topic), index, at)).collect()
    }

    /// The topics of which a group consumes every partition. Consumers that assign partitions
    /// themselves never join their group, so it has no protocol.
    fn consumed_topics(&self, id: &str) -> BTreeSet<Arc<str>> {
        let group = self.groups.get(id).filter(|it| !it.protocol_type().is_empty());
        let Some(group) = group else { return BTreeSet::new() };
        let mut topics = match group.readers() {
            Ok(Readers::Of(subscribed)) => subscribed,
            Ok(Readers::Unknown) | Err(_) => BTreeSet::new(),
        };
        for (topic, _, offset) in self.current_offsets(id) {
            if offset.0 >= 0 && !topics.contains(topic) {
                topics.insert(Arc::clone(topic));
            }
        }
        topics
    }

    fn partitions_of(&self, topic: &str) -> impl Iterator<Item = PartitionIndex> + use<> {
        (0..self.topics.id(topic).map_or(0, |id| self.topics.partition_count(id)))
            .map(PartitionIndex)
    }

    fn current_offsets(
        &self,
        group: &str,
    ) -> impl Iterator<Item = (&Arc<str>, PartitionIndex, Offset)> {
        self.offsets.topics_of(group).flat_map(|(topic, partitions)| {
            let is_current = self.is_current_in(topic);
            let current = partitions.iter().filter(move |(_, value)| is_current(value));
            current.map(move |(index, value)| (topic, *index, value.offset))
        })
    }
}
