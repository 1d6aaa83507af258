//! What a scrape reads of a shard's groups.

use std::ops::Bound;
use std::sync::Arc;

use protocol_compat::ids::{Offset, PartitionIndex};

use super::GroupShard;
use crate::view::GroupView;

impl GroupShard {
    /// What metrics tell of each group.
    pub fn views(&self) -> impl Iterator<Item = GroupView> {
        self.summaries(None).map(|(view, _)| GroupView { offsets: self.offsets(&view.id), ..view })
    }

    /// The groups whose ids follow `after`, each without its offsets but with their number.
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
                offsets: Vec::new(),
            };
            (view, self.current_offsets(id).count())
        })
    }

    /// The committed offsets of a group, sorted by topic and partition.
    #[must_use]
    pub fn offsets(&self, group: &str) -> Vec<(Arc<str>, PartitionIndex, Offset)> {
        let all = self.current_offsets(group);
        all.map(|(topic, index, offset)| (Arc::clone(topic), index, offset)).collect()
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
