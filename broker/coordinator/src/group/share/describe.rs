//! ShareGroupDescribe.

use std::sync::Arc;

use kafka_protocol::messages::{GroupId, TopicName, share_group_describe_response as r};

use super::{Member, ShareGroup};
use crate::group::classic::text;
use crate::group::{GroupShard, Refused};

/// A group that cannot be described.
pub(crate) fn undescribed(id: &str, refused: Refused) -> r::DescribedGroup {
    r::DescribedGroup::default()
        .with_group_id(GroupId(text(id)))
        .with_error_code(refused.code as i16)
        .with_error_message(refused.message.as_deref().map(text))
}

impl GroupShard {
    pub(crate) fn describe_share_group(&self, id: &Arc<str>) -> r::DescribedGroup {
        ShareGroup::find(&self.groups, id)
            .map_or_else(|refused| undescribed(id, refused), |group| self.describe_sharers(group))
    }

    fn describe_sharers(&self, group: &ShareGroup) -> r::DescribedGroup {
        let members = group.members().map(|(id, Member { metadata: member, assignment: own })| {
            let assigned = own.assigned.iter().filter_map(|(id, partitions)| {
                let topic = r::TopicPartitions::default()
                    .with_topic_id(id.0)
                    .with_topic_name(TopicName(text(self.topics.name(*id)?)))
                    .with_partitions(partitions.iter().map(|partition| partition.0).collect());
                Some(topic)
            });
            let topics = member.subscribed_topic_names.iter().map(|name| TopicName(text(name)));
            r::Member::default()
                .with_member_id(text(id))
                .with_rack_id(member.rack_id.as_deref().map(text))
                .with_member_epoch(own.epoch)
                .with_client_id(text(&member.client_id))
                .with_client_host(text(&member.client_host))
                .with_subscribed_topic_names(topics.collect())
                .with_assignment(r::Assignment::default().with_topic_partitions(assigned.collect()))
        });
        r::DescribedGroup::default()
            .with_group_id(GroupId(text(&group.id)))
            .with_group_state(text(group.state()))
            .with_group_epoch(group.epoch())
            .with_assignment_epoch(group.target_epoch())
            .with_assignor_name(text("simple"))
            .with_members(members.collect())
    }
}
