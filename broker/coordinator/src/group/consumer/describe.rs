//! ConsumerGroupDescribe.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::{GroupId, TopicName, consumer_group_describe_response as r};
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::{ConsumerGroup, Member};
use crate::group::classic::text;
use crate::group::topics::Topics;
use crate::group::{GroupShard, Refused};

/// A group that cannot be described.
pub(crate) fn undescribed(id: &str, refused: Refused) -> r::DescribedGroup {
    r::DescribedGroup::default()
        .with_group_id(GroupId(text(id)))
        .with_error_code(refused.code as i16)
        .with_error_message(refused.message.as_deref().map(text))
}

impl GroupShard {
    pub(crate) fn describe_consumer_group(&self, id: &Arc<str>) -> r::DescribedGroup {
        ConsumerGroup::find(&self.groups, id)
            .map_or_else(|refused| undescribed(id, refused), |group| self.describe_it(group))
    }

    fn describe_it(&self, group: &ConsumerGroup) -> r::DescribedGroup {
        let members = group.members().map(|(id, member)| self.describe_member(group, id, member));
        r::DescribedGroup::default()
            .with_group_id(GroupId(text(&group.id)))
            .with_group_state(text(group.state()))
            .with_group_epoch(group.epoch())
            .with_assignment_epoch(group.target_epoch())
            .with_assignor_name(text(group.assignor(&self.config.consumer.assignors).name()))
            .with_members(members.collect())
    }

    fn describe_member(&self, group: &ConsumerGroup, id: &Arc<str>, member: &Member) -> r::Member {
        let Member { metadata, assignment } = member;
        // What it has to give up it still answers for.
        let mut owned: BTreeMap<TopicId, Vec<PartitionIndex>> = BTreeMap::new();
        for (topic, partitions) in assignment.assigned.iter().chain(assignment.revoking.iter()) {
            owned.entry(*topic).or_default().extend(partitions.keys());
        }
        let target = group.target(id);
        let target = target.iter().map(|(topic, p)| (*topic, p.iter().copied().collect()));
        let topics = metadata.subscribed_topic_names.iter().map(|name| TopicName(text(name)));
        r::Member::default()
            .with_member_id(text(id))
            .with_instance_id(metadata.instance_id.as_deref().map(text))
            .with_rack_id(metadata.rack_id.as_deref().map(text))
            .with_member_epoch(assignment.epoch)
            .with_client_id(text(&metadata.client_id))
            .with_client_host(text(&metadata.client_host))
            .with_subscribed_topic_names(topics.collect())
            .with_subscribed_topic_regex(Some(text(&metadata.subscribed_topic_regex)))
            .with_assignment(assignment_of(owned.into_iter(), &self.topics))
            .with_target_assignment(assignment_of(target, &self.topics))
            .with_member_type(i8::from(metadata.classic.is_none()))
    }
}

/// Partitions of topics that exist, with their names.
fn assignment_of(
    partitions: impl Iterator<Item = (TopicId, Vec<PartitionIndex>)>,
    topics: &Topics,
) -> r::Assignment {
    let partitions = partitions.filter_map(|(id, partitions)| {
        let topic = r::TopicPartitions::default()
            .with_topic_id(id.0)
            .with_topic_name(TopicName(text(topics.name(id)?)))
            .with_partitions(partitions.iter().map(|partition| partition.0).collect());
        Some(topic)
    });
    r::Assignment::default().with_topic_partitions(partitions.collect())
}
