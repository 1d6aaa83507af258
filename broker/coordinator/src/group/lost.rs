//! Records that were removed before a group had committed them: by retention, by DeleteRecords, or with their topic.
//!
//! Cores tell of what is removed from the partitions that they own; what is removed on other brokers is not heard of.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol_compat::ids::{Offset, PartitionIndex, TopicId};

use super::GroupShard;
use super::timeline::Happening;
use crate::shard::Now;

/// Records that are there no longer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Removed {
    /// Their topic.
    pub topic: Arc<str>,
    /// Its id.
    pub topic_id: TopicId,
    /// Their partition.
    pub partition: PartitionIndex,
    /// The first of them.
    pub from: Offset,
    /// Behind the last.
    pub end: Offset,
    /// They went with their topic.
    pub topic_deleted: bool,
}

impl Removed {
    /// How many of them a group that has committed `offset` has not read.
    fn unread(&self, offset: Offset) -> u64 {
        u64::try_from(self.end.0 - self.from.max(offset).0).unwrap_or(0)
    }
}

/// What groups had committed for topics that are deleted, until it is heard what was in them.
pub(super) type Gone = BTreeMap<(TopicId, PartitionIndex), Vec<(Arc<str>, Offset)>>;

impl GroupShard {
    /// Tells groups what they have lost.
    pub fn records_removed<'a>(&mut self, now: Now, removed: &'a [Removed]) {
        let mut lost: BTreeMap<(Arc<str>, &str), (usize, u64)> = BTreeMap::new();
        let mut topics: BTreeMap<&str, &Removed> = BTreeMap::new();
        let mut add = |group: &Arc<str>, removed: &'a Removed, offset: Offset| {
            let unread = removed.unread(offset);
            if unread > 0 {
                let (partitions, records) =
                    lost.entry((Arc::clone(group), &*removed.topic)).or_default();
                *partitions += 1;
                *records += unread;
            }
        };
        let mut current: BTreeMap<&str, Vec<&Removed>> = BTreeMap::new();
        for removed in removed {
            topics.insert(&removed.topic, removed);
            if let Some(gone) = self.gone.remove(&(removed.topic_id, removed.partition)) {
                gone.iter().for_each(|(group, offset)| add(group, removed, *offset));
            } else if self.topics.id(&removed.topic) == Some(removed.topic_id) {
                // Otherwise another topic has the name by now.
                current.entry(&removed.topic).or_default().push(removed);
            }
        }
        // One pass over the groups, however many partitions have lost records.
        for (group, topic, partitions) in self.offsets.topics().take_while(|_| !current.is_empty())
        {
            for removed in current.get(&**topic).into_iter().flatten() {
                if let Some(value) = partitions.get(&removed.partition) {
                    add(group, removed, value.offset);
                }
            }
        }
        for ((group, topic), (partitions, records)) in lost {
            let Some(removed) = topics.get(topic) else { continue };
            let topic_deleted = removed.topic_deleted;
            let what = Happening::Lost {
                topic: Arc::clone(&removed.topic),
                partitions,
                records,
                topic_deleted,
            };
            if self.timelines.tell(now, &group, what) {
                tracing::warn!(%group, topic, partitions, records, topic_deleted, "records were deleted before the group committed their offsets");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ErrorCode;

    use super::*;
    use crate::group::testkit::Story;

    fn lost(story: &Story) -> Vec<String> {
        let told = story.shard().timeline("g").map(|told| told.events).unwrap_or_default();
        told.into_iter().map(|event| event.text).filter(|text| text.contains("lost")).collect()
    }

    #[test]
    fn groups_hear_of_records_that_went_before_they_read_them() {
        let mut story = Story::new();
        story.cluster(|cluster| cluster.topic("t", 2));
        assert_eq!(story.commit_to(0, 5, (-1, ""), ""), ErrorCode::None);
        assert_eq!(story.commit_to(1, 40, (-1, ""), ""), ErrorCode::None);
        let topic_id = story.topic_id("t");
        let removed = |partition, from, end, topic_deleted| Removed {
            topic: "t".into(),
            topic_id,
            partition: PartitionIndex(partition),
            from: Offset(from),
            end: Offset(end),
            topic_deleted,
        };
        story.removed(&[removed(0, 0, 5, false), removed(1, 0, 40, false)]);
        assert!(lost(&story).is_empty(), "all of them were read");
        story.removed(&[removed(0, 5, 12, false), removed(1, 40, 41, false)]);
        story.removed(&[removed(0, 12, 14, false)]);
        let first = "lost 10 records in 2 partitions of t: they were removed before the group had committed them";
        assert_eq!(lost(&story), [first]);
        // The topic is gone before its partitions tell, and another has its name.
        story.cluster(|cluster| cluster.remove("t"));
        story.cluster(|cluster| cluster.topic("t", 2));
        assert_eq!(story.commit_to(0, 0, (-1, ""), ""), ErrorCode::None);
        story.removed(&[removed(0, 14, 20, true), removed(1, 41, 41, true)]);
        let second = "lost 6 records in 1 partition of t: the topic was deleted before the group had committed them";
        assert_eq!(lost(&story), [first, second]);
        assert_eq!(story.shard().timelines.past("g").lost[&Arc::from("t")], 16);
    }
}
