//! Rules of the APIs of share groups, except ShareFetch (`data_path.rs`).

use std::collections::HashMap;

use controller::acl::AclOperation::{Delete, Describe, Read};
use controller::acl::ResourceType::{Group, Topic};
use kafka_protocol::messages::{self as m, GroupId};
use protocol_compat::codec::{self, share_offsets as o};
use protocol_compat::mentions::distinct;
use serde_json::{Value, json};

use super::groups::{HIDDEN_TOPICS, heartbeat_error, remove_hidden};
use super::{GROUP_DENIED, Rule, TOPIC_DENIED, Verdict, message};
use crate::authorization::Caller;
use crate::authorization::changes::each;

impl Rule for m::ShareGroupHeartbeatRequest {
    type Response = m::ShareGroupHeartbeatResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        match heartbeat_error(caller, &self.group_id, self.subscribed_topic_names.as_deref()) {
            Some(code) => Verdict::Deny(Self::Response::default().with_error_code(code)),
            None => Verdict::Allow,
        }
    }
}

impl Rule for m::ShareGroupDescribeRequest {
    type Response = m::ShareGroupDescribeResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let failed = |id: GroupId, code| {
            m::share_group_describe_response::DescribedGroup::default()
                .with_group_id(id)
                .with_error_code(code)
        };
        let denied = remove_hidden(caller, &mut self.group_ids);
        let with_operations = self.include_authorized_operations;
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for group in response.groups.iter_mut().filter(|group| group.error_code == 0) {
                let has_hidden_topic = group
                    .members
                    .iter()
                    .flat_map(|member| &member.assignment.topic_partitions)
                    .any(|topic| !caller.allows(Describe, Topic, &topic.topic_name));
                if has_hidden_topic {
                    *group = failed(group.group_id.clone(), TOPIC_DENIED)
                        .with_error_message(Some(HIDDEN_TOPICS.into()));
                } else if with_operations {
                    group.authorized_operations = caller.operations(Group, &group.group_id);
                }
            }
            response.groups.splice(..0, denied.into_iter().map(|id| failed(id, GROUP_DENIED)));
        })
    }
}

impl Rule for m::ShareAcknowledgeRequest {
    type Response = codec::ShareAcknowledgeResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        use m::share_acknowledge_response as r;
        // The handler rejects a request without a group.
        if self.group_id.as_ref().is_some_and(|group| !caller.allows(Read, Group, group)) {
            let response = m::ShareAcknowledgeResponse::default().with_error_code(GROUP_DENIED);
            return Verdict::Deny(Self::Response { response, lock_timeout_ms: 0 });
        }
        let denied = self.topics.extract_if(.., |it| !caller.allows_topic_id(Read, it.topic_id));
        let denied = Vec::from_iter(denied.map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                r::PartitionData::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(TOPIC_DENIED)
            });
            r::ShareAcknowledgeTopicResponse::default()
                .with_topic_id(topic.topic_id)
                .with_partitions(partitions.collect())
        }));
        // The session's epoch advances even if every topic is denied.
        Verdict::amend(move |_, answer: &mut Self::Response| {
            if answer.response.error_code == 0 {
                answer.response.responses.extend(denied);
            }
        })
    }
}

impl Rule for o::DescribeShareGroupOffsetsRequest {
    type Response = o::DescribeShareGroupOffsetsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        self.groups = distinct(std::mem::take(&mut self.groups), |group| group.group_id.clone());
        let denied = caller.remove_denied(Describe, Group, &mut self.groups, |it| &it.group_id);
        // A group that is missing here asks for all of its topics.
        let mut denied_topics = HashMap::new();
        for group in &mut self.groups {
            if let Some(topics) = &mut group.topics {
                let topics = caller.remove_denied(Describe, Topic, topics, |it| &it.topic_name);
                denied_topics.insert(group.group_id.clone(), topics);
            }
        }
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for group in response.groups.iter_mut().filter(|group| group.error_code == 0) {
                match denied_topics.remove(&group.group_id) {
                    Some(topics) => group.topics.extend(topics.into_iter().map(undescribed)),
                    None => {
                        let all = group.topics.len();
                        group.topics.retain(|it| caller.may(Describe, Topic, &it.topic_name));
                        response.hides_topics |= group.topics.len() < all;
                    }
                }
            }
            response.groups.extend(denied.into_iter().map(|group| o::GroupOffsets {
                group_id: group.group_id,
                error_code: GROUP_DENIED,
                ..Default::default()
            }));
        })
    }
}

fn undescribed(topic: o::TopicRequest) -> o::TopicOffsets {
    let partitions = topic.partitions.iter().map(|&partition_index| o::PartitionOffsets {
        partition_index,
        start_offset: -1,
        leader_epoch: 0,
        lag: -1,
        error_code: TOPIC_DENIED,
        error_message: message(TOPIC_DENIED),
    });
    let partitions = partitions.collect();
    o::TopicOffsets { topic_name: topic.topic_name, partitions, ..Default::default() }
}

impl Rule for m::AlterShareGroupOffsetsRequest {
    type Response = m::AlterShareGroupOffsetsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        use m::alter_share_group_offsets_response as r;
        if !caller.allows(Read, Group, &self.group_id) {
            let response = Self::Response::default().with_error_code(GROUP_DENIED);
            return Verdict::Deny(response.with_error_message(message(GROUP_DENIED)));
        }
        let denied = caller.remove_denied(Read, Topic, &mut self.topics, |it| &it.topic_name);
        Verdict::amend(move |caller, response: &mut Self::Response| {
            if response.error_code != 0 {
                return;
            }
            response.responses.extend(denied.into_iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|partition| {
                    r::AlterShareGroupOffsetsResponsePartition::default()
                        .with_partition_index(partition.partition_index)
                        .with_error_code(TOPIC_DENIED)
                        .with_error_message(message(TOPIC_DENIED))
                });
                // Kafka always returns the id, which discloses that the topic exists.
                let found = caller.image().topics().by_name(&topic.topic_name);
                let found = found.filter(|found| caller.may(Describe, Topic, found.name()));
                r::AlterShareGroupOffsetsResponseTopic::default()
                    .with_topic_id(found.map(|found| found.id().0).unwrap_or_default())
                    .with_partitions(partitions.collect())
                    .with_topic_name(topic.topic_name)
            }));
        })
    }

    fn changes(&self) -> Vec<Value> {
        let topics = each(false, &self.topics, |topic| topic.topic_name.as_str().into());
        vec![json!({"group": self.group_id.as_str(), "topics": topics})]
    }
}

impl Rule for m::DeleteShareGroupOffsetsRequest {
    type Response = m::DeleteShareGroupOffsetsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        if !caller.allows(Delete, Group, &self.group_id) {
            let response = Self::Response::default().with_error_code(GROUP_DENIED);
            return Verdict::Deny(response.with_error_message(message(GROUP_DENIED)));
        }
        let denied = caller.remove_denied(Read, Topic, &mut self.topics, |it| &it.topic_name);
        Verdict::amend(move |_, response: &mut Self::Response| {
            if response.error_code != 0 {
                return;
            }
            response.responses.extend(denied.into_iter().map(|topic| {
                m::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic::default()
                    .with_topic_name(topic.topic_name)
                    .with_error_code(TOPIC_DENIED)
                    .with_error_message(message(TOPIC_DENIED))
            }));
        })
    }

    fn changes(&self) -> Vec<Value> {
        let topics = each(false, &self.topics, |topic| topic.topic_name.as_str().into());
        vec![json!({"group": self.group_id.as_str(), "topics": topics})]
    }
}
