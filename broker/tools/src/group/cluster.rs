//! What a cluster says of its groups: each is asked at its coordinator, offsets at the leaders of their partitions.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::consumer_group_describe_response::Assignment;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{
    BrokerId, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DeleteGroupsRequest,
    DeleteGroupsResponse, DescribeClusterRequest, DescribeGroupsRequest, DescribeGroupsResponse,
    FindCoordinatorRequest, GroupId, ListGroupsRequest, ListOffsetsRequest, MetadataRequest,
    OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, TopicName,
};
use kafka_protocol::protocol::{Request, StrBytes};
use kelda_client::client::{Client, ClientError, name_of, refusal, text};
use kelda_client::connect::{Connect, Failure, missing, name, retry, topics};
use kelda_client::error::CliError;
use kelda_client::escape;
use protocol_compat::ErrorCode;

/// Topic and partition.
pub(crate) type Place = (String, i32);

/// One row of a list.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Listed {
    pub(crate) id: String,
    pub(crate) kind: String,
    pub(crate) state: String,
    pub(crate) protocol_type: String,
}

/// A group with its members.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Group {
    pub(crate) id: String,
    /// `classic`, `consumer`, `streams`, `share`.
    pub(crate) kind: &'static str,
    pub(crate) state: String,
    /// The assignor.
    pub(crate) protocol: String,
    pub(crate) coordinator: String,
    pub(crate) members: Vec<Member>,
    /// Epochs of the group and of its assignment, in the newer protocol.
    pub(crate) epochs: Option<(i32, i32)>,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) instance: Option<String>,
    pub(crate) client: String,
    pub(crate) host: String,
    pub(crate) partitions: BTreeSet<Place>,
    /// Its epoch, and what it is to have, in the newer protocol.
    pub(crate) target: Option<(i32, BTreeSet<Place>)>,
}

/// Where a group stands in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Committed {
    pub(crate) offset: i64,
    /// The leader epoch of the last record that was read.
    pub(crate) epoch: Option<i32>,
}

impl From<i64> for Committed {
    fn from(offset: i64) -> Self {
        Self { offset, epoch: None }
    }
}

/// Who commits: a member in its generation, or, by default, somebody for a group without members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Committer {
    pub(crate) member: StrBytes,
    pub(crate) generation: i32,
}

impl Default for Committer {
    fn default() -> Self {
        Self { member: text(""), generation: -1 }
    }
}

impl Group {
    /// Whether members are there.
    pub(crate) fn is_live(&self) -> bool {
        !["Empty", "Dead"].contains(&&*self.state)
    }
}

/// The cluster, with a connection to each broker that was asked.
pub(crate) struct Cluster {
    connect: Connect,
    connections: BTreeMap<String, Client>,
}

impl Cluster {
    pub(crate) fn connect(connect: &Connect) -> Result<Self, CliError> {
        let mut cluster = Self { connect: connect.clone(), connections: BTreeMap::new() };
        // Where nobody is at first, the address is wrong more likely than that a broker comes back.
        cluster.bootstrap()?;
        Ok(cluster)
    }

    /// A connection to one of the brokers that are asked first.
    pub(crate) fn bootstrap(&mut self) -> Result<&mut Client, ClientError> {
        let address = self.connect.bootstrap_server.clone();
        self.connection(&address)
    }

    pub(crate) fn connection(&mut self, address: &str) -> Result<&mut Client, ClientError> {
        if !self.connections.contains_key(address) {
            let client = self.connect.client_of(address)?;
            self.connections.insert(address.to_owned(), client);
        }
        Ok(self.connections.get_mut(address).expect("inserted above"))
    }

    /// Runs `attempt` until it gives no code that time can heal, each time but the first with new connections.
    fn retry<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&mut Self) -> Result<(i16, T), Failure>,
    ) -> Result<(i16, T), CliError> {
        let mut is_first = true;
        retry(self.connect.patience(), || {
            if !std::mem::take(&mut is_first) {
                self.connections.clear();
            }
            let (code, value) = attempt(self)?;
            if ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable) {
                return Err(Failure::Passing(format!("{}: {}", escape::line(what), name_of(code))));
            }
            Ok((code, value))
        })
    }

    /// Where a group is coordinated.
    fn coordinator(&mut self, group: &str) -> Result<String, CliError> {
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
    pub(crate) fn ask<R: Request>(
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

    /// All groups of all brokers, by name.
    pub(crate) fn list(&mut self) -> Result<Vec<Listed>, CliError> {
        match self.list_once() {
            // By now the controller has fenced a hung broker, and its groups have moved.
            Err(CliError::TimedOut(_)) => self.list_once(),
            listed => listed,
        }
    }

    fn list_once(&mut self) -> Result<Vec<Listed>, CliError> {
        let (code, mut groups) = self.retry("ListGroups", |cluster| {
            let mut groups = Vec::new();
            for address in cluster.live_brokers()? {
                let answer = cluster.connection(&address)?.call(&ListGroupsRequest::default())?;
                if answer.error_code != 0 {
                    return Ok((answer.error_code, groups));
                }
                groups.extend(answer.groups.into_iter().map(|group| Listed {
                    id: group.group_id.to_string(),
                    kind: group.group_type.to_string(),
                    state: group.group_state.to_string(),
                    protocol_type: group.protocol_type.to_string(),
                }));
            }
            Ok((0, groups))
        })?;
        if code != 0 {
            return Err(CliError::Failed(format!("ListGroups: {}", name_of(code))));
        }
        groups.sort();
        Ok(groups)
    }

    /// The addresses of the unfenced brokers. Kelda's Metadata also lists those fenced just now.
    fn live_brokers(&mut self) -> Result<Vec<String>, ClientError> {
        let client = self.bootstrap()?;
        let address = |host: &StrBytes, port: i32| format!("{}:{port}", host.as_str());
        match client.call(&DescribeClusterRequest::default()) {
            Ok(cluster) if cluster.error_code == 0 => {
                Ok(cluster.brokers.iter().map(|it| address(&it.host, it.port)).collect())
            }
            Ok(_) | Err(ClientError::Unsupported { .. }) => {
                let request = MetadataRequest::default().with_topics(Some(Vec::new()));
                let brokers = client.call(&request)?.brokers;
                Ok(brokers.iter().map(|it| address(&it.host, it.port)).collect())
            }
            Err(error) => Err(error),
        }
    }

    /// The id of the broker at this address.
    pub(crate) fn broker_id(&mut self, address: &str) -> Result<i32, CliError> {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let brokers = self.bootstrap()?.call(&request)?.brokers;
        let is_it = |broker: &&MetadataResponseBroker| {
            format!("{}:{}", broker.host.as_str(), broker.port) == address
        };
        Ok(brokers.iter().find(is_it).map_or(-1, |broker| broker.node_id.0))
    }

    /// As [`Cluster::ask`]; `None` of a broker without such requests, which has no such groups either.
    pub(crate) fn ask_if_served<R: Request>(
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
    pub(crate) fn describe(&mut self, id: &str) -> Result<Option<Group>, CliError> {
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
        let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(id))]);
        let code = |answer: &DescribeGroupsResponse| {
            answer.groups.first().map_or(0, |group| group.error_code)
        };
        let answer = self.ask(id, &request, 6, code)?;
        let found = is_there(id, code(&answer), answer.groups)?;
        let Some(found) = found.filter(|found| found.group_state.as_str() != "Dead") else {
            return Ok(None);
        };
        let members = found.members.into_iter().map(|member| Member {
            id: member.member_id.to_string(),
            instance: member.group_instance_id.map(|instance| instance.to_string()),
            client: member.client_id.to_string(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            partitions: assigned(&member.member_assignment),
            target: None,
        });
        Ok(Some(Group {
            kind: "classic",
            state: found.group_state.to_string(),
            protocol: found.protocol_data.to_string(),
            members: members.collect(),
            ..Group::default()
        }))
    }

    /// A group of the newer protocol (KIP-848).
    fn describe_consumer(&mut self, id: &str) -> Result<Option<Group>, CliError> {
        let request =
            ConsumerGroupDescribeRequest::default().with_group_ids(vec![GroupId(text(id))]);
        let code = |answer: &ConsumerGroupDescribeResponse| {
            answer.groups.first().map_or(0, |group| group.error_code)
        };
        let Some(answer) = self.ask_if_served(id, &request, code)? else { return Ok(None) };
        let Some(found) = is_there(id, code(&answer), answer.groups)? else { return Ok(None) };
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
        Ok(Some(Group {
            kind: "consumer",
            state: found.group_state.to_string(),
            protocol: found.assignor_name.to_string(),
            members: members.collect(),
            epochs: Some((found.group_epoch, found.assignment_epoch)),
            ..Group::default()
        }))
    }

    /// What a group has committed.
    pub(crate) fn committed(&mut self, id: &str) -> Result<BTreeMap<Place, Committed>, CliError> {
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
                let committed = Committed { offset: part.committed_offset, epoch };
                ((name.clone(), part.partition_index), committed)
            })
        });
        Ok(offsets.collect())
    }

    /// The offsets that a group has committed.
    pub(crate) fn offsets(&mut self, id: &str) -> Result<BTreeMap<Place, i64>, CliError> {
        let committed = self.committed(id)?.into_iter();
        Ok(committed.map(|(place, committed)| (place, committed.offset)).collect())
    }

    /// Commits offsets; what was refused, with its reason.
    pub(crate) fn commit(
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
    pub(crate) fn delete(&mut self, id: &str) -> Result<i16, CliError> {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(id))]);
        let first = |answer: &DeleteGroupsResponse| {
            answer.results.first().map_or(0, |result| result.error_code)
        };
        Ok(first(&self.ask(id, &request, 2, first)?))
    }

    /// Forgets what a group has committed for partitions; the code that it came to, and that of each.
    pub(crate) fn forget(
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

    /// Partitions of topics, with the addresses of their leaders.
    pub(crate) fn leaders(
        &mut self,
        topics: &BTreeSet<String>,
    ) -> Result<BTreeMap<Place, String>, CliError> {
        if topics.is_empty() {
            return Ok(BTreeMap::new());
        }
        let wanted = topics
            .iter()
            .map(|name| MetadataRequestTopic::default().with_name(Some(TopicName(text(name)))));
        let request = MetadataRequest::default()
            .with_topics(Some(wanted.collect()))
            .with_allow_auto_topic_creation(false);
        let answer = self.bootstrap()?.call(&request)?;
        let mut leaders = BTreeMap::new();
        for topic in answer.topics.iter().filter(|topic| topic.error_code == 0) {
            let name = topic.name.as_ref().map_or("", |name| name.as_str()).to_owned();
            for partition in &topic.partitions {
                let leader = partition.leader_id;
                let broker = answer.brokers.iter().find(|broker| broker.node_id == leader);
                if let Some(broker) = broker {
                    let address = format!("{}:{}", broker.host.as_str(), broker.port);
                    leaders.insert((name.clone(), partition.partition_index), address);
                }
            }
        }
        Ok(leaders)
    }

    /// The partitions of topics, whoever leads them.
    pub(crate) fn places(&mut self, of: &BTreeSet<String>) -> Result<BTreeSet<Place>, CliError> {
        let names: Vec<_> = of.iter().cloned().collect();
        let (_, found) = self.retry("topics", |cluster| {
            let found =
                if names.is_empty() { Vec::new() } else { topics(cluster.bootstrap()?, &names)? };
            Ok((0, found))
        })?;
        let places = found.iter().flat_map(|topic| {
            let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
            indexes.map(|index| (name(topic).to_owned(), index))
        });
        Ok(places.collect())
    }

    /// The offsets of partitions at a time, or at [`LATEST`] or [`EARLIEST`]; none where no record is as new.
    pub(crate) fn offsets_at(
        &mut self,
        leaders: &BTreeMap<Place, String>,
        timestamp: i64,
    ) -> Result<BTreeMap<Place, i64>, CliError> {
        let mut asked: BTreeMap<&str, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
        for ((topic, index), address) in leaders {
            asked.entry(address).or_default().entry(topic).or_default().push(*index);
        }
        let mut found = BTreeMap::new();
        for (address, topics) in asked {
            let topics = topics.into_iter().map(|(name, indexes)| {
                let partitions = indexes.into_iter().map(|index| {
                    ListOffsetsPartition::default()
                        .with_partition_index(index)
                        .with_current_leader_epoch(-1)
                        .with_timestamp(timestamp)
                });
                ListOffsetsTopic::default()
                    .with_name(TopicName(text(name)))
                    .with_partitions(partitions.collect())
            });
            let request = ListOffsetsRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_topics(topics.collect());
            let (_, answer) = self.retry(address, |cluster| {
                let answer = cluster.connection(address)?.call(&request)?;
                let parts = answer.topics.iter().flat_map(|topic| &topic.partitions);
                let code = parts.map(|part| part.error_code).find(|code| *code != 0);
                Ok((code.unwrap_or(0), answer))
            })?;
            for topic in answer.topics {
                let name = topic.name.to_string();
                for part in topic.partitions.iter().filter(|part| part.offset >= 0) {
                    found.insert((name.clone(), part.partition_index), part.offset);
                }
            }
        }
        Ok(found)
    }

    /// Says that a group is not there, and which name is near.
    pub(crate) fn not_found(&mut self, wanted: &str) -> CliError {
        let groups = self.list().unwrap_or_default();
        missing("group", wanted, groups.iter().map(|group| &*group.id))
    }
}

/// The one group that was asked for; `None` where there is none of its kind.
pub(crate) fn is_there<T>(id: &str, code: i16, groups: Vec<T>) -> Result<Option<T>, CliError> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => Ok(groups.into_iter().next()),
        Some(ErrorCode::GroupIdNotFound) => Ok(None),
        _ => Err(failed(id, code, None)),
    }
}

/// A request about a group was refused, perhaps with the broker's reason.
pub(crate) fn failed(group: &str, code: i16, reason: Option<&str>) -> CliError {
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
pub(crate) fn assigned(bytes: &[u8]) -> BTreeSet<Place> {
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
pub(crate) fn subscribed(mut bytes: &[u8]) -> Option<BTreeSet<String>> {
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
