//! Share groups (KIP-932): a group has one offset in each partition, before which everything is done, and several members may read one.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest, GroupId,
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, TopicName,
};
use protocol_compat::codec::share_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, GroupRequest,
};

use super::groups::{Group, Member, failed, is_there};
use super::{Cluster, Lag, Lags, Place};
use crate::client::{refusal, text};
use crate::error::CliError;

/// As ListGroups names their type.
pub const SHARE: &str = "share";

impl Cluster {
    /// A group of this protocol; `None` where there is none of this name.
    pub(super) fn describe_share(&mut self, id: &str) -> Result<Option<Group>, CliError> {
        let request = ShareGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(id))]);
        let code = |answer: &ShareGroupDescribeResponse| {
            answer.groups.first().map_or(0, |group| group.error_code)
        };
        let Some(answer) = self.ask_if_served(id, &request, code)? else { return Ok(None) };
        let Some(found) = is_there(id, code(&answer), answer.groups)? else { return Ok(None) };
        let members = found.members.into_iter().map(|member| {
            let topics = member.assignment.topic_partitions.into_iter();
            let partitions = topics.flat_map(|topic| {
                let name = topic.topic_name.to_string();
                topic.partitions.into_iter().map(move |index| (name.clone(), index))
            });
            Member {
                id: member.member_id.to_string(),
                instance: None,
                client: member.client_id.to_string(),
                host: member.client_host.trim_start_matches('/').to_owned(),
                partitions: partitions.collect(),
                target: None,
            }
        });
        Ok(Some(Group {
            kind: SHARE,
            protocol_type: SHARE.to_owned(),
            state: found.group_state.to_string(),
            protocol: found.assignor_name.to_string(),
            members: members.collect(),
            ..Group::default()
        }))
    }

    /// Where a share group starts, and how much the broker says waits for it.
    pub(crate) fn share_lags(&mut self, id: &str) -> Result<Lags, CliError> {
        let group = GroupRequest { group_id: text(id), topics: None };
        let request = DescribeShareGroupOffsetsRequest { groups: vec![group] };
        let code = |answer: &DescribeShareGroupOffsetsResponse| {
            let partitions =
                answer.groups.iter().flat_map(|it| &it.topics).flat_map(|it| &it.partitions);
            let of_groups = answer.groups.iter().map(|it| it.error_code);
            of_groups.chain(partitions.map(|it| it.error_code)).find(|it| *it != 0).unwrap_or(0)
        };
        let Some(answer) = self.ask_if_served(id, &request, code)? else {
            return Ok(Lags::default());
        };
        let lacks_topics = answer.hides_topics;
        let found = is_there(id, code(&answer), answer.groups)?;
        let known = |number: i64| Some(number).filter(|number| *number >= 0);
        let topics = found.into_iter().flat_map(|group| group.topics);
        let lags = topics.flat_map(|topic| {
            let name = topic.topic_name.to_string();
            topic.partitions.into_iter().map(move |part| {
                let lag = Lag {
                    committed: known(part.start_offset),
                    told: if part.start_offset < 0 { Some(0) } else { known(part.lag) },
                    ..Lag::default()
                };
                ((name.clone(), part.partition_index), lag)
            })
        });
        Ok(Lags { partitions: lags.collect(), lacks_topics })
    }

    /// Sets where a share group without members starts; what was refused, with its reason.
    pub(crate) fn alter_share(
        &mut self,
        id: &str,
        offsets: &BTreeMap<Place, i64>,
    ) -> Result<Vec<(Place, String)>, CliError> {
        let mut topics: BTreeMap<&str, Vec<AlterShareGroupOffsetsRequestPartition>> =
            BTreeMap::new();
        for ((topic, index), offset) in offsets {
            let partition = AlterShareGroupOffsetsRequestPartition::default()
                .with_partition_index(*index)
                .with_start_offset(*offset);
            topics.entry(topic).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(TopicName(text(name)))
                .with_partitions(partitions)
        });
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(GroupId(text(id)))
            .with_topics(topics.collect());
        let answer = self.ask(id, &request, 0, |answer| answer.error_code)?;
        if answer.error_code != 0 {
            return Err(failed(id, answer.error_code, answer.error_message.as_deref()));
        }
        let refused = answer.responses.into_iter().flat_map(|topic| {
            let name = topic.topic_name.to_string();
            let refused = topic.partitions.into_iter().filter(|part| part.error_code != 0);
            refused.map(move |part| {
                let why = refusal(part.error_code, part.error_message.as_deref());
                ((name.clone(), part.partition_index), why)
            })
        });
        Ok(refused.collect())
    }

    /// Forgets what a share group without members has read of topics. Calls `deleted` for each.
    pub fn forget_share(
        &mut self,
        id: &str,
        topics: &[String],
        mut deleted: impl FnMut(&str),
    ) -> Result<(), CliError> {
        let topics = topics.iter().map(|name| {
            DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(TopicName(text(name)))
        });
        let request = DeleteShareGroupOffsetsRequest::default()
            .with_group_id(GroupId(text(id)))
            .with_topics(topics.collect());
        let answer = self.ask(id, &request, 0, |answer| answer.error_code)?;
        if answer.error_code != 0 {
            return Err(failed(id, answer.error_code, answer.error_message.as_deref()));
        }
        for topic in answer.responses {
            let name = topic.topic_name.as_str();
            if topic.error_code != 0 {
                let why = refusal(topic.error_code, topic.error_message.as_deref());
                return Err(CliError::Failed(format!("topic {name} of group {id}: {why}")));
            }
            deleted(name);
        }
        Ok(())
    }
}
