//! Groups: their members and committed offsets. Requests go to the coordinator.

use std::collections::{BTreeMap, BTreeSet};

use controller::acl::AclOperation;
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup as DescribedConsumerGroup,
};
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DeleteGroupsRequest,
    DeleteGroupsResponse, DescribeClusterRequest, DescribeGroupsRequest, DescribeGroupsResponse,
    FindCoordinatorRequest, GroupId, ListGroupsRequest, MetadataRequest, OffsetCommitRequest,
    OffsetDeleteRequest, OffsetFetchRequest, TopicName,
};
use kafka_protocol::protocol::{Request, StrBytes};
use protocol_compat::ErrorCode;
use protocol_compat::private_tags::{HIDDEN_TOPICS, SUBSCRIPTIONS};
use protocol_compat::system_topics::{OFFSETS, TopicRules};

use super::{Cluster, Lag, Lags, Place};
use crate::client::{name_of, refusal, text};
use crate::connect::{Failure, missing};
use crate::error::CliError;
use crate::escape;
use crate::refusal::check;

/// One row of a list.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Listed {
    /// The group id.
    pub id: String,
    /// `classic`, `consumer`, `streams` or `share`.
    pub kind: String,
    /// Such as `Stable` or `Empty`.
    pub state: String,
    /// Such as `consumer` or `connect`.
    pub protocol_type: String,
}

impl From<&ListedGroup> for Listed {
    fn from(group: &ListedGroup) -> Self {
        Self {
            id: group.group_id.to_string(),
            kind: group.group_type.to_string(),
            state: group.group_state.to_string(),
            protocol_type: group.protocol_type.to_string(),
        }
    }
}

/// A group with its members.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Group {
    /// The group id.
    pub id: String,
    /// `classic`, `consumer`, `streams`, `share`.
    pub kind: &'static str,
    /// Such as `Stable` or `Empty`.
    pub state: String,
    /// As in [`Listed`].
    pub protocol_type: String,
    /// The assignor.
    pub protocol: String,
    /// `HOST:PORT` of the coordinator.
    pub coordinator: String,
    /// The current members.
    pub members: Vec<Member>,
    /// Epochs of the group and of its assignment, in the newer protocol.
    pub epochs: Option<(i32, i32)>,
    /// The topics that the members of a classic group subscribe to, if the broker tells.
    pub subscribed: Option<BTreeSet<String>>,
}

/// A member of a group.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Member {
    /// The member id.
    pub id: String,
    /// `group.instance.id`.
    pub instance: Option<String>,
    /// `client.id`.
    pub client: String,
    /// The IP address of the client.
    pub host: String,
    /// The current assignment.
    pub partitions: BTreeSet<Place>,
    /// Its epoch, and what it is to have, in the newer protocol.
    pub target: Option<(i32, BTreeSet<Place>)>,
}

/// Where a group stands in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The next offset to read.
    pub offset: i64,
    /// The leader epoch of the last record that was read.
    pub epoch: Option<i32>,
}

impl From<i64> for Committed {
    fn from(offset: i64) -> Self {
        Self { offset, epoch: None }
    }
}

/// Who commits: a member in its generation, or, by default, somebody for a group without members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committer {
    /// The member id.
    pub member: StrBytes,
    /// The generation or member epoch.
    pub generation: i32,
}

impl Default for Committer {
    fn default() -> Self {
        Self { member: text(""), generation: -1 }
    }
}

pub(super) fn describe_request(ids: Vec<GroupId>) -> DescribeGroupsRequest {
    let request = DescribeGroupsRequest::default().with_groups(ids);
    request.with_unknown_tagged_field(SUBSCRIPTIONS.number, <_>::default())
}

impl From<DescribedGroup> for Group {
    fn from(found: DescribedGroup) -> Self {
        let subscriptions = found.members.iter().map(|it| subscribed(&it.member_metadata));
        let subscriptions = subscriptions.collect::<Option<Vec<_>>>();
        let members = found.members.into_iter().map(|member| Member {
            id: member.member_id.to_string(),
            instance: member.group_instance_id.map(|instance| instance.to_string()),
            client: member.client_id.to_string(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            partitions: assigned(&member.member_assignment),
            target: None,
        });
        Self {
            id: found.group_id.to_string(),
            kind: "classic",
            protocol_type: found.protocol_type.to_string(),
            state: found.group_state.to_string(),
            protocol: found.protocol_data.to_string(),
            subscribed: subscriptions.map(|all| all.into_iter().flatten().collect()),
            members: members.collect(),
            ..Self::default()
        }
    }
}

impl From<DescribedConsumerGroup> for Group {
    fn from(found: DescribedConsumerGroup) -> Self {
        let part = |assignment: Assignment| {
            let topics = assignment.topic_partitions.into_iter();
            topics
                .flat_map(|topic| {
                    let name = topic.topic_name.to_string();
                    topic.partitions.into_iter().map(move |index| (name.clone(), index))
                })
                .collect()
        };
        let members = found.members.into_iter().map(|member| Member {
            id: member.member_id.to_string(),
            instance: member.instance_id.map(|instance| instance.to_string()),
            client: member.client_id.to_string(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            partitions: part(member.assignment),
            target: Some((member.member_epoch, part(member.target_assignment))),
        });
        Self {
            id: found.group_id.to_string(),
            kind: "consumer",
            protocol_type: "consumer".to_owned(),
            state: found.group_state.to_string(),
            protocol: found.assignor_name.to_string(),
            members: members.collect(),
            epochs: Some((found.group_epoch, found.assignment_epoch)),
            ..Self::default()
        }
    }
}

impl Group {
    /// Whether members are there.
    pub fn is_live(&self) -> bool {
        !["Empty", "Dead"].contains(&&*self.state)
    }
}

impl Cluster {
    /// `HOST:PORT` of a group's coordinator.
    pub fn coordinator(&mut self, group: &str) -> Result<String, CliError> {
        let (code, address) = self.retry(&format!("group {group}"), |cluster| {
            // In version 3 a request names one group, and every broker has it.
            let request = FindCoordinatorRequest::default().with_key(text(group));
            let answer = cluster.bootstrap()?.call_up_to(&request, 3)?;
            Ok((answer.error_code, format!("{}:{}", answer.host.as_str(), answer.port)))
        })?;
        if code != 0 {
            return Err(failed(group, code, None));
        }
        Ok(address)
    }

    /// Asks a group's coordinator, until it has loaded.
    pub fn ask<R: Request>(
        &mut self,
        group: &str,
        request: &R,
        max: i16,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, CliError> {
        let asked = self.retry(&format!("group {group}"), |cluster| {
            let address = cluster.coordinator(group)?;
            let answer = cluster.connection(&address)?.call_up_to(request, max)?;
            Ok((code(&answer), answer))
        })?;
        Ok(asked.1)
    }

    /// All groups that the user may describe, by name.
    ///
    /// # Errors
    /// Also if some groups have no coordinator.
    pub fn list(&mut self) -> Result<Vec<Listed>, CliError> {
        let groups = self.list_available()?;
        self.unlisted().map_or(Ok(groups), |reason| Err(CliError::Failed(reason)))
    }

    /// The groups that have a coordinator. [`Cluster::unlisted`] tells whether those are all.
    pub fn list_available(&mut self) -> Result<Vec<Listed>, CliError> {
        match self.list_once() {
            // By now the controller has fenced a hung broker, and its groups have moved.
            Err(CliError::TimedOut(_)) => self.list_once(),
            listed => listed,
        }
    }

    /// Why no broker lists some groups, if that is so.
    pub fn unlisted(&mut self) -> Option<String> {
        // A request for the topic by its name would log a denial for most users.
        let offline =
            self.may_describe_cluster().then(|| self.leaderless(&OFFSETS, |_| true))??;
        (offline > 0).then(|| {
            format!(
                "some groups are missing, because a partition of {} has no leader",
                OFFSETS.name
            )
        })
    }

    /// How many partitions of a coordinators' topic have no live leader, so that no broker lists
    /// their state. `None` if the request fails.
    pub fn leaderless(
        &mut self,
        topic: &TopicRules,
        is_live: impl Fn(i32) -> bool,
    ) -> Option<usize> {
        let partitions = self.partitions(&[topic.name.to_owned()]).ok()?;
        Some(partitions.values().filter(|it| !it.leader.is_some_and(&is_live)).count())
    }

    /// Whether the brokers list every group for this user, whatever the ACLs of the groups say.
    pub(super) fn may_describe_cluster(&mut self) -> bool {
        if self.cluster_operations.is_none() {
            let request =
                DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
            self.cluster_operations =
                self.call_any(&request).ok().map(|it| it.cluster_authorized_operations);
        }
        self.cluster_operations.is_some_and(|it| it & (1 << AclOperation::Describe.code()) != 0)
    }

    fn list_once(&mut self) -> Result<Vec<Listed>, CliError> {
        let mut groups = self.persist(|cluster| {
            let mut groups = Vec::new();
            for broker in cluster.brokers()?.iter().filter(|broker| !broker.is_fenced) {
                let listed = cluster.list_on(&broker.address);
                groups.extend(
                    listed.map_err(|failure| failure.of(&format!("ListGroups on {broker}")))?,
                );
            }
            Ok(groups)
        })?;
        groups.sort();
        Ok(groups)
    }

    pub(super) fn list_on(&mut self, address: &str) -> Result<Vec<Listed>, Failure> {
        let response = self.call(address, &ListGroupsRequest::default())?;
        check(response.error_code, None)?;
        Ok(response.groups.iter().map(Listed::from).collect())
    }

    /// The id of the broker at this address.
    pub fn broker_id(&mut self, address: &str) -> Result<i32, CliError> {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let brokers = self.bootstrap()?.call(&request)?.brokers;
        let is_it = |broker: &&MetadataResponseBroker| {
            format!("{}:{}", broker.host.as_str(), broker.port) == address
        };
        Ok(brokers.iter().find(is_it).map_or(-1, |broker| broker.node_id.0))
    }

    /// As [`Cluster::ask`]; `None` of a broker without such requests, which has no such groups either.
    pub(super) fn ask_if_served<R: Request>(
        &mut self,
        group: &str,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<Option<R::Response>, CliError> {
        let address = self.coordinator(group)?;
        if !self.connection(&address)?.serves::<R>() {
            return Ok(None);
        }
        self.ask(group, request, i16::MAX, code).map(Some)
    }

    /// A group with its members; `None` where there is none of this name.
    pub fn describe(&mut self, id: &str) -> Result<Option<Group>, CliError> {
        for describe in [
            Self::describe_classic,
            Self::describe_consumer,
            Self::describe_streams,
            Self::describe_share,
        ] {
            if let Some(mut group) = describe(self, id)? {
                id.clone_into(&mut group.id);
                group.coordinator = self.coordinator(id)?;
                return Ok(Some(group));
            }
        }
        Ok(None)
    }

    fn describe_classic(&mut self, id: &str) -> Result<Option<Group>, CliError> {
        let request = describe_request(vec![GroupId(text(id))]);
        let code = |answer: &DescribeGroupsResponse| {
            answer.groups.first().map_or(0, |group| group.error_code)
        };
        let answer = self.ask(id, &request, 6, code)?;
        let found = is_there(id, code(&answer), answer.groups)?;
        Ok(found.filter(|found| found.group_state.as_str() != "Dead").map(Group::from))
    }

    /// A group of the newer protocol (KIP-848).
    fn describe_consumer(&mut self, id: &str) -> Result<Option<Group>, CliError> {
        let request =
            ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(id))]);
        let code = |answer: &ConsumerGroupDescribeResponse| {
            answer.groups.first().map_or(0, |group| group.error_code)
        };
        let Some(answer) = self.ask_if_served(id, &request, code)? else { return Ok(None) };
        Ok(is_there(id, code(&answer), answer.groups)?.map(Group::from))
    }

    /// What a group has committed.
    pub(super) fn committed(&mut self, id: &str) -> Result<Lags, CliError> {
        let request =
            OffsetFetchRequest::default().with_group_id(GroupId(text(id))).with_topics(None);
        let answer = self.ask(id, &request, 7, |answer| answer.error_code)?;
        if answer.error_code != 0 {
            return Err(failed(id, answer.error_code, None));
        }
        let offsets = answer.topics.iter().flat_map(|topic| {
            let name = topic.name.to_string();
            let known = topic.partitions.iter().filter(|part| part.committed_offset >= 0);
            known.map(move |part| {
                let epoch = Some(part.committed_leader_epoch).filter(|epoch| *epoch >= 0);
                let committed =
                    Lag { committed: Some(part.committed_offset), epoch, ..Lag::default() };
                ((name.clone(), part.partition_index), committed)
            })
        });
        let lacks_topics = answer.unknown_tagged_fields.contains_key(&HIDDEN_TOPICS.number);
        Ok(Lags { partitions: offsets.collect(), lacks_topics })
    }

    /// The offsets that a group has committed.
    pub fn offsets(&mut self, id: &str) -> Result<BTreeMap<Place, i64>, CliError> {
        Ok(self.committed(id)?.positions())
    }

    /// Commits offsets; what was refused, with its reason.
    pub fn commit(
        &mut self,
        id: &str,
        committer: &Committer,
        offsets: &BTreeMap<Place, impl Copy + Into<Committed>>,
    ) -> Result<Vec<(Place, String)>, CliError> {
        let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
        for ((topic, index), committed) in offsets {
            let committed: Committed = (*committed).into();
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(committed.offset)
                .with_committed_leader_epoch(committed.epoch.unwrap_or(-1))
                .with_committed_metadata(Some(text("")));
            topics.entry(topic).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            OffsetCommitRequestTopic::default()
                .with_name(TopicName(text(name)))
                .with_partitions(partitions)
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(id)))
            .with_member_id(committer.member.clone())
            .with_generation_id_or_member_epoch(committer.generation)
            .with_topics(topics.collect());
        let first = |answer: &kafka_protocol::messages::OffsetCommitResponse| {
            let parts = answer.topics.iter().flat_map(|topic| &topic.partitions);
            parts.map(|part| part.error_code).find(|code| *code != 0).unwrap_or(0)
        };
        let answer = self.ask(id, &request, 8, first)?;
        let refused = answer.topics.iter().flat_map(|topic| {
            let name = topic.name.to_string();
            let refused = topic.partitions.iter().filter(|part| part.error_code != 0);
            refused
                .map(move |part| ((name.clone(), part.partition_index), name_of(part.error_code)))
        });
        Ok(refused.collect())
    }

    /// Deletes a group without members; the code that it came to.
    pub fn delete(&mut self, id: &str) -> Result<i16, CliError> {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(id))]);
        let first = |answer: &DeleteGroupsResponse| {
            answer.results.first().map_or(0, |result| result.error_code)
        };
        Ok(first(&self.ask(id, &request, 2, first)?))
    }

    /// Forgets what a group has committed for partitions; the code that it came to, and that of each.
    pub fn forget(
        &mut self,
        id: &str,
        places: impl IntoIterator<Item = Place>,
    ) -> Result<(i16, BTreeMap<Place, i16>), CliError> {
        let mut topics: BTreeMap<String, Vec<OffsetDeleteRequestPartition>> = BTreeMap::new();
        for (topic, index) in places {
            let partition = OffsetDeleteRequestPartition::default().with_partition_index(index);
            topics.entry(topic).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            OffsetDeleteRequestTopic::default()
                .with_name(TopicName(text(&name)))
                .with_partitions(partitions)
        });
        let request = OffsetDeleteRequest::default()
            .with_group_id(GroupId(text(id)))
            .with_topics(topics.collect());
        let answer = self.ask(id, &request, 0, |answer| answer.error_code)?;
        let codes = answer.topics.iter().flat_map(|topic| {
            let name = topic.name.to_string();
            let partitions = topic.partitions.iter();
            partitions.map(move |part| ((name.clone(), part.partition_index), part.error_code))
        });
        Ok((answer.error_code, codes.collect()))
    }

    /// Says that a group is not there, and which name is near.
    pub fn not_found(&mut self, wanted: &str) -> CliError {
        let groups = self.list_available().unwrap_or_default();
        missing("group", wanted, groups.iter().map(|group| &*group.id))
    }
}

/// The one group that was asked for; `None` where there is none of its kind.
pub(super) fn is_there<T>(id: &str, code: i16, groups: Vec<T>) -> Result<Option<T>, CliError> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => Ok(groups.into_iter().next()),
        Some(ErrorCode::GroupIdNotFound) => Ok(None),
        _ => Err(failed(id, code, None)),
    }
}

/// A request about a group was refused, perhaps with the broker's reason.
pub fn failed(group: &str, code: i16, reason: Option<&str>) -> CliError {
    CliError::Failed(format!("group {}: {}", escape::line(group), refusal(code, reason)))
}

fn take<'a>(bytes: &mut &'a [u8], size: usize) -> Option<&'a [u8]> {
    let (head, rest) = bytes.split_at_checked(size)?;
    *bytes = rest;
    Some(head)
}

fn int(bytes: &mut &[u8]) -> Option<i32> {
    take(bytes, 4)?.first_chunk().copied().map(i32::from_be_bytes)
}

fn string(bytes: &mut &[u8]) -> Option<String> {
    let size = take(bytes, 2)?.first_chunk().copied().map(u16::from_be_bytes)?;
    std::str::from_utf8(take(bytes, size.into())?).ok().map(str::to_owned)
}

/// The partitions in a classic member's assignment: version, then topics, each a name and indexes. What members of another
/// protocol have there is none; its counts are not believed.
pub fn assigned(bytes: &[u8]) -> BTreeSet<Place> {
    fn all(mut bytes: &[u8]) -> Option<BTreeSet<Place>> {
        take(&mut bytes, 2)?;
        let mut places = BTreeSet::new();
        for _ in 0..int(&mut bytes)? {
            let name = string(&mut bytes)?;
            for _ in 0..int(&mut bytes)? {
                places.insert((name.clone(), int(&mut bytes)?));
            }
        }
        Some(places)
    }
    all(bytes).unwrap_or_default()
}

/// The topics in a classic member's subscription: version, then names.
pub fn subscribed(mut bytes: &[u8]) -> Option<BTreeSet<String>> {
    take(&mut bytes, 2)?;
    (0..int(&mut bytes)?).map(|_| string(&mut bytes)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_are_read_and_never_believed() {
        let mut bytes = vec![0, 1, 0, 0, 0, 1, 0, 2, b't', b'1', 0, 0, 0, 2];
        bytes.extend([0, 0, 0, 4, 0, 0, 0, 7, 0xff, 0xff, 0xff, 0xff]);
        let places = BTreeSet::from([("t1".to_owned(), 4), ("t1".to_owned(), 7)]);
        assert_eq!(assigned(&bytes), places);
        for cut in 0..22 {
            assert!(assigned(&bytes[..cut]).is_empty(), "{cut}");
        }
        assert!(assigned(&[0, 1, 0x7f, 0xff, 0xff, 0xff]).is_empty());
    }
}
