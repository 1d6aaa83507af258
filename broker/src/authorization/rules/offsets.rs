//! Rules of the APIs of committed offsets.

use std::collections::HashMap;

use controller::acl::AclOperation::{self, Delete, Describe, Read, Write};
use controller::acl::ResourceType::{Group, Topic, TransactionalId};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::codec::offsets as o;
use protocol_compat::ids::Uuid;
use protocol_compat::mentions::distinct;
use serde_json::{Value, json};

use super::{GROUP_DENIED, Rule, TOPIC_DENIED, TRANSACTION_DENIED, Verdict};
use crate::authorization::Caller;
use crate::authorization::changes::each;

/// Decides an operation on a topic that a request names by id if `by_id`, and otherwise by name.
fn allows(caller: &Caller<'_>, operation: AclOperation, by_id: bool, name: &str, id: Uuid) -> bool {
    if by_id {
        caller.allows_topic_id(operation, id)
    } else {
        caller.allows(operation, Topic, name)
    }
}

/// Removes the topics that a commit may not include, and returns their results. With an `error`
/// for the whole request, these are all topics.
fn remove_uncommittable(
    caller: &Caller<'_>,
    error: Option<i16>,
    by_id: bool,
    topics: &mut Vec<o::OffsetCommitRequestTopic>,
) -> Vec<o::OffsetCommitResponseTopic> {
    let error_code = error.unwrap_or(TOPIC_DENIED);
    let denied = topics.extract_if(.., |topic| {
        error.is_some() || !allows(caller, Read, by_id, &topic.name, topic.topic_id)
    });
    let results = denied.map(|topic| {
        let partitions = topic.partitions.iter().map(|it| o::OffsetCommitResponsePartition {
            partition_index: it.partition_index,
            error_code,
        });
        let partitions = partitions.collect();
        o::OffsetCommitResponseTopic { name: topic.name, topic_id: topic.topic_id, partitions }
    });
    results.collect()
}

impl Rule for o::OffsetCommitRequest {
    type Response = o::OffsetCommitResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let error = (!caller.allows(Read, Group, &self.group_id)).then_some(GROUP_DENIED);
        let topics = remove_uncommittable(caller, error, caller.version() >= 10, &mut self.topics);
        if error.is_some() {
            return Verdict::Deny(Self::Response { topics, ..Default::default() });
        }
        Verdict::partly(&self.topics, topics, |it: &mut Self::Response| &mut it.topics)
    }
}

impl Rule for o::TxnOffsetCommitRequest {
    type Response = o::TxnOffsetCommitResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let error = if caller.allows(Write, TransactionalId, &self.transactional_id) {
            (!caller.allows(Read, Group, &self.group_id)).then_some(GROUP_DENIED)
        } else {
            Some(TRANSACTION_DENIED)
        };
        let topics = remove_uncommittable(caller, error, caller.version() >= 6, &mut self.topics.0);
        if error.is_some() {
            let topics = o::InTransaction(topics);
            return Verdict::Deny(Self::Response { topics, ..Default::default() });
        }
        Verdict::partly(&self.topics.0, topics, |it: &mut Self::Response| &mut it.topics.0)
    }
}

fn unfetched(topic: o::OffsetFetchRequestTopic, error_code: i16) -> o::OffsetFetchResponseTopic {
    let partitions =
        topic.partition_indexes.iter().map(|&partition_index| o::OffsetFetchResponsePartition {
            partition_index,
            committed_offset: -1,
            committed_leader_epoch: -1,
            metadata: Some(StrBytes::default()),
            error_code,
        });
    let partitions = partitions.collect();
    o::OffsetFetchResponseTopic { name: topic.name, topic_id: topic.topic_id, partitions }
}

/// What the topics of one group in an OffsetFetch response still need.
enum Fetched {
    /// The request is for all topics, and the caller gets those that it may describe.
    All,
    /// The results of the requested topics that the caller may not describe.
    Denied(Vec<o::OffsetFetchResponseTopic>),
}

impl Fetched {
    fn screen(caller: &Caller<'_>, topics: Option<&mut Vec<o::OffsetFetchRequestTopic>>) -> Self {
        let Some(topics) = topics else { return Self::All };
        let by_id = caller.version() >= 10;
        let denied =
            topics.extract_if(.., |it| !allows(caller, Describe, by_id, &it.name, it.topic_id));
        Self::Denied(denied.map(|topic| unfetched(topic, TOPIC_DENIED)).collect())
    }

    /// Returns whether it removed a topic.
    fn amend(
        self,
        caller: &Caller<'_>,
        error: i16,
        topics: &mut Vec<o::OffsetFetchResponseTopic>,
    ) -> bool {
        let all = topics.len();
        // This also covers an id that was unknown at first. One that still is has no name.
        topics.retain(|topic| topic.name.is_empty() || caller.may(Describe, Topic, &topic.name));
        let hides_topics = topics.len() < all;
        // Versions 0 and 1 report the group's error for each partition.
        if let Self::Denied(denied) = self
            && (error == 0 || caller.version() < 2)
        {
            topics.extend(denied);
        }
        hides_topics
    }
}

impl Rule for o::OffsetFetchRequest {
    type Response = o::OffsetFetchResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        if caller.version() < 8 {
            if !caller.allows(Describe, Group, &self.group_id) {
                let topics = self.topics.take().filter(|_| caller.version() < 2);
                let topics = topics.into_iter().flatten().map(|it| unfetched(it, GROUP_DENIED));
                let (topics, error_code) = (topics.collect(), GROUP_DENIED);
                return Verdict::Deny(Self::Response { topics, error_code, ..Default::default() });
            }
            let fetched = Fetched::screen(caller, self.topics.as_mut());
            return Verdict::amend(move |caller, response: &mut Self::Response| {
                response.hides_topics =
                    fetched.amend(caller, response.error_code, &mut response.topics)
                        && caller.version() >= 6;
            });
        }
        self.groups = distinct(std::mem::take(&mut self.groups), |group| group.group_id.clone());
        let denied = caller.remove_denied(Describe, Group, &mut self.groups, |it| &it.group_id);
        let mut fetched: HashMap<_, _> = self
            .groups
            .iter_mut()
            .map(|group| (group.group_id.clone(), Fetched::screen(caller, group.topics.as_mut())))
            .collect();
        Verdict::amend(move |caller, response: &mut Self::Response| {
            for group in &mut response.groups {
                let fetched = fetched.remove(&group.group_id).unwrap_or(Fetched::All);
                response.hides_topics |= fetched.amend(caller, group.error_code, &mut group.topics);
            }
            response.groups.extend(denied.into_iter().map(|group| o::OffsetFetchResponseGroup {
                group_id: group.group_id,
                topics: Vec::new(),
                error_code: GROUP_DENIED,
            }));
        })
    }
}

impl Rule for m::OffsetDeleteRequest {
    type Response = m::OffsetDeleteResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        use m::offset_delete_response as r;
        if !caller.allows(Delete, Group, &self.group_id) {
            return Verdict::Deny(Self::Response::default().with_error_code(GROUP_DENIED));
        }
        let denied = caller.remove_denied(Read, Topic, &mut self.topics, |topic| &topic.name);
        Verdict::amend(move |_, response: &mut Self::Response| {
            if response.error_code != 0 {
                return;
            }
            response.topics.extend(denied.into_iter().map(|topic| {
                let partitions = topic.partitions.iter().map(|partition| {
                    r::OffsetDeleteResponsePartition::default()
                        .with_partition_index(partition.partition_index)
                        .with_error_code(TOPIC_DENIED)
                });
                r::OffsetDeleteResponseTopic::default()
                    .with_partitions(partitions.collect())
                    .with_name(topic.name)
            }));
        })
    }

    fn changes(&self) -> Vec<Value> {
        let topics = each(false, &self.topics, |topic| topic.name.as_str().into());
        vec![json!({"group": self.group_id.as_str(), "topics": topics})]
    }
}
