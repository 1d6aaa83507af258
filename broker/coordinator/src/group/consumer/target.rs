//! The target assignment: made for all members at once, at most once in an interval.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol_compat::ids::TopicId;

use super::{ConsumerGroup, Member};
use crate::group::Fx;
use crate::group::assignor::{Assignor, Subscriber};
use crate::group::records::consumer::Partitions;
use crate::group::topics::Topics;
use crate::shard::Now;

impl ConsumerGroup {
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
        self.write(self.target_records(now, assigned), fx);
    }

    /// The topics that a member reads, as far as they exist.
    pub(super) fn topics_of(&self, member: &Member, topics: &Topics) -> BTreeSet<TopicId> {
        let names = member.metadata.subscribed_topic_names.iter();
        let regex = self.protocol.regexes.get(&member.metadata.subscribed_topic_regex);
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
