//! StreamsGroupDescribe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ErrorCode;
use protocol_compat::codec::streams::{
    Assignment, DescribedGroup, DescribedMember, DescribedSubtopology, DescribedTopology, Endpoint,
    KeyValue, Subtopology, TaskOffset, TopicInfo,
};

use super::heartbeat::task_ids;
use super::{Member, StreamsGroup};
use crate::group::classic::text;
use crate::group::records::streams::Task;
use crate::group::{GroupShard, Refused};

/// The only assignor.
pub(super) const ASSIGNOR: &str = "sticky";

/// A group that cannot be described.
pub(crate) fn undescribed(id: &str, refused: Refused) -> DescribedGroup {
    DescribedGroup {
        group_id: text(id),
        error_code: refused.code as i16,
        error_message: refused.message.as_deref().map(text),
        authorized_operations: i32::MIN,
        ..DescribedGroup::default()
    }
}

impl GroupShard {
    pub(crate) fn describe_streams_group(&self, id: &Arc<str>) -> DescribedGroup {
        if !self.config.streams.is_served(self.topics.image()) {
            return undescribed(id, ErrorCode::UnsupportedVersion.into());
        }
        StreamsGroup::find(&self.groups, id)
            .map_or_else(|refused| undescribed(id, refused), StreamsGroup::describe)
    }
}

impl StreamsGroup {
    fn describe(&self) -> DescribedGroup {
        DescribedGroup {
            group_id: text(&self.id),
            group_state: text(self.state()),
            group_epoch: self.epoch(),
            assignment_epoch: self.target_epoch(),
            topology: self.describe_topology(),
            members: self.members().map(|(id, member)| self.describe_member(id, member)).collect(),
            authorized_operations: i32::MIN,
            assignor_name: Some(text(ASSIGNOR)),
            ..DescribedGroup::default()
        }
    }

    fn describe_topology(&self) -> Option<DescribedTopology> {
        let topology = &self.protocol.plan.as_ref()?.topology;
        // Where the topics are right it is told how many partitions they have.
        let ready = self.protocol.ready();
        let count = |topic: &TopicInfo| {
            let counts = ready.map(|configured| &configured.counts);
            counts.and_then(|counts| counts.get(topic.name.as_str())).copied()
        };
        let infos = |topics: &[TopicInfo]| {
            let mut topics: Vec<_> = topics
                .iter()
                .map(|topic| TopicInfo {
                    partitions: count(topic).unwrap_or(topic.partitions),
                    ..topic.clone()
                })
                .collect();
            topics.sort_by(|a, b| a.name.as_str().cmp(b.name.as_str()));
            topics
        };
        let names = |names: &[kafka_protocol::protocol::StrBytes]| {
            let mut names = names.to_vec();
            names.sort_by(|a, b| a.as_str().cmp(b.as_str()));
            names
        };
        let mut parts: Vec<&Subtopology> = topology.subtopologies.iter().collect();
        parts.sort_by(|a, b| a.subtopology_id.as_str().cmp(b.subtopology_id.as_str()));
        let parts = parts.into_iter().map(|part| DescribedSubtopology {
            subtopology_id: part.subtopology_id.clone(),
            source_topics: names(&part.source_topics),
            repartition_sink_topics: names(&part.repartition_sink_topics),
            state_changelog_topics: infos(&part.state_changelog_topics),
            repartition_source_topics: infos(&part.repartition_source_topics),
        });
        Some(DescribedTopology { epoch: topology.epoch, subtopologies: Some(parts.collect()) })
    }

    fn describe_member(&self, id: &Arc<str>, member: &Member) -> DescribedMember {
        let Member { metadata, assignment } = member;
        // A member owns a task until it has acknowledged the revocation (KAFKA-21182).
        let (owned, revoking) = (&assignment.assigned, &assignment.revoking);
        let active: BTreeSet<_> = owned.active.keys().chain(revoking.active.keys()).collect();
        let target = self.target(id);
        let known = self.protocol.offsets.get(id).cloned().unwrap_or_default();
        let tags = metadata.client_tags.iter();
        DescribedMember {
            member_id: text(id),
            member_epoch: assignment.epoch,
            instance_id: metadata.instance_id.as_deref().map(text),
            rack_id: metadata.rack_id.as_deref().map(text),
            client_id: text(&metadata.client_id),
            client_host: text(&metadata.client_host),
            topology_epoch: metadata.topology_epoch,
            process_id: text(&metadata.process_id),
            user_endpoint: metadata
                .user_endpoint
                .as_ref()
                .map(|(host, port)| Endpoint { host: text(host), port: *port }),
            client_tags: tags
                .map(|(key, value)| KeyValue { key: text(key), value: text(value) })
                .collect(),
            task_offsets: on_wire(&known.offsets),
            task_end_offsets: on_wire(&known.ends),
            assignment: Assignment {
                active_tasks: task_ids(active),
                standby_tasks: task_ids(owned.standby.union(&revoking.standby)),
                warmup_tasks: task_ids(owned.warmup.union(&revoking.warmup)),
            },
            target_assignment: Assignment {
                active_tasks: task_ids(&target.active),
                standby_tasks: task_ids(&target.standby),
                warmup_tasks: task_ids(&target.warmup),
            },
            is_classic: false,
        }
    }
}

fn on_wire(offsets: &BTreeMap<Task, i64>) -> Vec<TaskOffset> {
    let offsets = offsets.iter().map(|((part, partition), offset)| TaskOffset {
        subtopology_id: text(part),
        partition: partition.0,
        offset: *offset,
    });
    offsets.collect()
}
