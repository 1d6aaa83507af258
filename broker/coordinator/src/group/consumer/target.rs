//! The target assignment: made for all members at once, at most once in an interval.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol_compat::ids::TopicId;

use super::{ConsumerGroup, Member};
use crate::group::Fx;
use crate::group::assignor::{Assignor, Subscriber};
use crate::group::records::consumer::{ConsumerRecord, Partitions, TargetEpoch};
use crate::group::topics::Topics;
use crate::shard::Now;

impl ConsumerGroup {
    /// Whether a target assignment is due and may be made now.
    pub(super) fn may_assign(&self, now: Now, interval_ms: i64) -> bool {
        let last = self.target_epoch.map_or(0, |target| target.timestamp);
        // An interval of 0 also helps where the clock was set back.
        let waits = last != 0 && interval_ms != 0 && now.wall.0 < last.saturating_add(interval_ms);
        self.target_epoch() < self.epoch() && !waits
    }

    /// Records what has changed for whom, and that it holds for the group's epoch.
    pub(super) fn assign(&self, now: Now, topics: &Topics, known: &[Assignor], fx: &mut Fx) {
        let none = Partitions::new();
        let mut sets = Sets::default();
        let subscribers: Vec<Subscriber<'_>> = self
            .members()
            .map(|(id, member)| Subscriber {
                member_id: id,
                instance_id: member.metadata.instance_id.as_ref(),
                topics: sets.of(self, member, topics),
                assigned: self.targets.get(id).map_or(&none, |target| target),
            })
            .collect();
        let assignor = self.assignor(known);
        let assigned = assignor.assign(&subscribers, |topic| topics.partition_count(topic));
        for (subscriber, target) in subscribers.iter().zip(assigned) {
            let id = subscriber.member_id;
            if self.targets.get(id).is_none_or(|before| **before != target) {
                let record = ConsumerRecord::Target(Arc::clone(id), Some(Arc::new(target)));
                fx.records.push(record.write(&self.id));
            }
        }
        let epoch = TargetEpoch { epoch: self.epoch(), timestamp: now.wall.0 };
        fx.records.push(ConsumerRecord::TargetEpoch(Some(epoch)).write(&self.id));
    }

    /// The topics that a member reads, as far as they exist.
    pub(super) fn topics_of(&self, member: &Member, topics: &Topics) -> BTreeSet<TopicId> {
        let names = member.metadata.subscribed_topic_names.iter();
        let regex = self.regexes.get(&member.metadata.subscribed_topic_regex);
        let matched = regex.and_then(|regex| regex.resolved.as_ref());
        let matched = matched.into_iter().flat_map(|resolved| resolved.topics.iter());
        names.chain(matched).filter_map(|name| topics.id(name)).collect()
    }
}

/// Sets of topics: members with the same subscription share one.
#[derive(Default)]
struct Sets<'a> {
    last: Option<(&'a Member, Arc<BTreeSet<TopicId>>)>,
}

impl<'a> Sets<'a> {
    fn of(
        &mut self,
        group: &ConsumerGroup,
        member: &'a Member,
        topics: &Topics,
    ) -> Arc<BTreeSet<TopicId>> {
        let subscription = |member: &'a Member| {
            let metadata = &member.metadata;
            (&metadata.subscribed_topic_names, &metadata.subscribed_topic_regex)
        };
        if let Some((last, set)) = &self.last
            && subscription(last) == subscription(member)
        {
            return Arc::clone(set);
        }
        let set = Arc::new(group.topics_of(member, topics));
        self.last = Some((member, Arc::clone(&set)));
        set
    }
}
