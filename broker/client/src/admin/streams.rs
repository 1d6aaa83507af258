//! Streams groups (KIP-1071): members have tasks, which read partitions of the topics of their part of the application.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::codec::streams::{StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};

use super::Cluster;
use super::groups::{Group, Member, is_there};
use crate::client::text;
use crate::error::CliError;

impl Cluster {
    /// A group of this protocol; `None` where there is none of this name.
    pub(super) fn describe_streams(&mut self, id: &str) -> Result<Option<Group>, CliError> {
        let request = StreamsGroupDescribeRequest {
            group_ids: vec![text(id)],
            ..StreamsGroupDescribeRequest::default()
        };
        let code = |answer: &StreamsGroupDescribeResponse| {
            answer.groups.first().map_or(0, |group| group.error_code)
        };
        let Some(answer) = self.ask_if_served(id, &request, code)? else { return Ok(None) };
        let Some(found) = is_there(id, code(&answer), answer.groups)? else { return Ok(None) };
        let parts = found.topology.and_then(|topology| topology.subtopologies).unwrap_or_default();
        let sources: BTreeMap<String, Vec<String>> = parts
            .into_iter()
            .map(|part| {
                let own = part.repartition_source_topics.into_iter().map(|topic| topic.name);
                let topics = part.source_topics.into_iter().chain(own);
                (part.subtopology_id.to_string(), topics.map(|name| name.to_string()).collect())
            })
            .collect();
        // A task may have a number that one of its topics has no partition for.
        let there = self.leaders(&sources.values().flatten().cloned().collect())?;
        let members = found.members.into_iter().map(|member| {
            let mut partitions = BTreeSet::new();
            for tasks in member.assignment.active_tasks {
                let topics = sources.get(tasks.subtopology_id.as_str()).into_iter().flatten();
                for topic in topics {
                    let places = tasks.partitions.iter().map(|index| (topic.clone(), *index));
                    partitions.extend(places.filter(|place| there.contains_key(place)));
                }
            }
            Member {
                id: member.member_id.to_string(),
                instance: member.instance_id.map(|instance| instance.to_string()),
                client: member.client_id.to_string(),
                host: member.client_host.trim_start_matches('/').to_owned(),
                partitions,
                target: None,
            }
        });
        Ok(Some(Group {
            kind: "streams",
            protocol_type: "streams".to_owned(),
            state: found.group_state.to_string(),
            protocol: found.assignor_name.map(|name| name.to_string()).unwrap_or_default(),
            members: members.collect(),
            ..Group::default()
        }))
    }
}
