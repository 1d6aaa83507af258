//! The requests for a source's offsets, groups, configs and ACLs.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller::acl::{AccessControlEntry, AclOperation, PatternType, Permission, ResourceType};
use controller::image::configs::ConfigResourceKind;
use controller::mirror::COPIED_CONFIGS;
use futures_util::future::join_all;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{self as m, GroupId, TopicName};
use kelda_client::client::text;
use kelda_client::mirror::{MirrorStatus, Query};
use protocol_compat::ErrorCode;

use super::{Address, SourceClient, SourceView};
use crate::mirror::halt::Failure;
use crate::mirror::rules::comparison::{MIN_ISR, SourceConfigs};
use crate::mirror::rules::marks::{Mark, Marks, Named};
use crate::net::peer::requests::{self, LATEST};

/// The committed offsets of a group, with their metadata.
pub(crate) type GroupOffsets = BTreeMap<Named, (i64, Arc<str>)>;

/// The result of [`SourceClient::groups`] for each of some brokers.
pub(crate) type GroupLists = BTreeMap<Address, Result<BTreeMap<String, Listed>, Failure>>;

/// A group in a ListGroups response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Listed {
    /// It may also have members, because old brokers list no state.
    Idle,
    Active,
    Share,
}

/// Longer values are no numbers or names of any copied config.
const CONFIG_BYTES_MAX: usize = 100;
/// The newest version that every kind of broker reads as a consumer's request.
const LIST_OFFSETS_VERSION: i16 = 6;
const GROUP_COORDINATOR: i8 = 0;

fn success(code: i16, operation: &'static str) -> Result<(), Failure> {
    if code == 0 { Ok(()) } else { Err(Failure::Source(code, operation)) }
}

/// The offsets in a ListOffsets response, or the error codes.
pub(crate) fn offsets_of(response: m::ListOffsetsResponse) -> BTreeMap<Named, Result<i64, i16>> {
    let mut offsets = BTreeMap::new();
    for topic in response.topics {
        let name: Arc<str> = topic.name.as_str().into();
        for it in topic.partitions {
            let offset = match it.error_code {
                0 if it.offset >= 0 => Ok(it.offset),
                0 => Err(ErrorCode::OffsetNotAvailable.code()),
                code => Err(code),
            };
            offsets.insert((Arc::clone(&name), it.partition_index), offset);
        }
    }
    offsets
}

impl SourceClient {
    /// The high watermarks of partitions. Fails unless every leader responds.
    pub(crate) async fn marks(
        &self,
        view: &SourceView,
        partitions: impl IntoIterator<Item = Named>,
    ) -> Result<Marks, Failure> {
        let (marks, failure) = self.offsets_at(view, partitions, LATEST).await;
        failure.map_or(Ok(marks), Err)
    }

    /// The offsets that the leaders tell, and one of the failures of the others.
    pub(crate) async fn offsets_at(
        &self,
        view: &SourceView,
        partitions: impl IntoIterator<Item = Named>,
        timestamp: i64,
    ) -> (Marks, Option<Failure>) {
        let (mut by_leader, mut marks, mut failure) =
            (BTreeMap::<_, Vec<_>>::new(), Marks::new(), None);
        for name in partitions {
            match view.leader(&name) {
                Ok((leader, epoch)) => by_leader.entry(leader).or_default().push((name, epoch)),
                Err(error) => failure = Some(error.of_partition(&name)),
            }
        }
        let calls = by_leader.iter().map(|(leader, partitions)| {
            self.call(leader, LIST_OFFSETS_VERSION, move |_| {
                requests::foreign_offsets(partitions, timestamp)
            })
        });
        for (response, partitions) in join_all(calls).await.into_iter().zip(by_leader.values()) {
            let Ok(offsets) = response.map(offsets_of).map_err(|it| failure = Some(it)) else {
                continue;
            };
            for (name, epoch) in partitions {
                match offsets.get(name) {
                    Some(Ok(offset)) => {
                        marks.insert(name.clone(), Mark { offset: *offset, epoch: *epoch });
                    }
                    Some(Err(code)) => {
                        failure = Some(Failure::Source(*code, "DESCRIBE").of_partition(name))
                    }
                    None => failure = Some(Failure::Incomplete("offset").of_partition(name)),
                }
            }
        }
        (marks, failure)
    }

    pub(crate) async fn coordinator(
        &self,
        via: &Address,
        kind: i8,
        key: &str,
    ) -> Result<Address, Failure> {
        let request =
            |_| m::FindCoordinatorRequest::default().with_key(text(key)).with_key_type(kind);
        let response = self.call(via, 3, request).await?;
        success(response.error_code, "DESCRIBE")?;
        Address::of(&response.host, response.port).ok_or(Failure::Incomplete("coordinator"))
    }

    pub(crate) async fn group_coordinator(
        &self,
        view: &SourceView,
        group: &str,
    ) -> Result<Address, Failure> {
        let mut found = Err(Failure::Unreachable);
        for via in view.brokers.values() {
            found = self.coordinator(via, GROUP_COORDINATOR, group).await;
            if !matches!(found, Err(Failure::Connection(..))) {
                break;
            }
        }
        found
    }

    /// The groups of one broker that read topics.
    pub(crate) async fn groups(
        &self,
        broker: &Address,
    ) -> Result<BTreeMap<String, Listed>, Failure> {
        let response = self.call(broker, 4, |_| m::ListGroupsRequest::default()).await?;
        success(response.error_code, "DESCRIBE")?;
        let is_idle =
            |state: &str| ["", "empty", "dead"].iter().any(|it| state.eq_ignore_ascii_case(it));
        let groups = response.groups.into_iter().filter_map(|it| {
            let listed = match &*it.protocol_type {
                "share" => Listed::Share,
                "" | "consumer" | "streams" if is_idle(&it.group_state) => Listed::Idle,
                "" | "consumer" | "streams" => Listed::Active,
                _ => return None,
            };
            Some((it.group_id.to_string(), listed))
        });
        Ok(groups.collect())
    }

    pub(crate) async fn group_lists<'a>(
        &self,
        brokers: impl IntoIterator<Item = &'a Address>,
    ) -> GroupLists {
        let list = async |broker: &Address| (broker.clone(), self.groups(broker).await);
        join_all(brokers.into_iter().map(list)).await.into_iter().collect()
    }

    /// DescribeGroups knows only classic groups, and ListGroups has states only since Kafka 2.6.
    pub(crate) async fn has_members(
        &self,
        coordinator: &Address,
        listed: &GroupLists,
        group: &str,
    ) -> Result<bool, Failure> {
        let list = listed
            .get(coordinator)
            .ok_or_else(|| Failure::UnknownCoordinator(coordinator.clone()))?;
        if list.as_ref().map_err(Failure::clone)?.get(group) == Some(&Listed::Active) {
            return Ok(true);
        }
        let request =
            |_| m::DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
        let described = self.call(coordinator, 5, request).await?.groups.pop();
        let described = described.ok_or(Failure::Incomplete("group"))?;
        success(described.error_code, "DESCRIBE")?;
        Ok(!described.members.is_empty())
    }

    /// With `is_final`, a pending transaction is an error.
    pub(crate) async fn group_offsets(
        &self,
        coordinator: &Address,
        group: &str,
        is_final: bool,
    ) -> Result<GroupOffsets, Failure> {
        let request = |version| {
            let request = m::OffsetFetchRequest::default().with_group_id(GroupId(text(group)));
            request.with_topics(None).with_require_stable(is_final && version >= 7)
        };
        let response = self.call(coordinator, 7, request).await?;
        success(response.error_code, "DESCRIBE")?;
        let mut offsets = GroupOffsets::new();
        for topic in response.topics {
            let name: Arc<str> = topic.name.as_str().into();
            for it in topic.partitions {
                success(it.error_code, "DESCRIBE")?;
                let value =
                    (it.committed_offset, it.metadata.as_deref().unwrap_or_default().into());
                offsets.extend(
                    (value.0 >= 0).then(|| ((Arc::clone(&name), it.partition_index), value)),
                );
            }
        }
        Ok(offsets)
    }

    pub(crate) async fn commit(
        &self,
        coordinator: &Address,
        group: &str,
        offsets: &GroupOffsets,
    ) -> Result<(), Failure> {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for ((name, index), (offset, metadata)) in offsets {
            let partition = OffsetCommitRequestPartition::default().with_partition_index(*index);
            let partition = partition
                .with_committed_offset(*offset)
                .with_committed_metadata(Some(text(metadata)));
            topics.entry(name).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            OffsetCommitRequestTopic::default()
                .with_name(TopicName(text(name)))
                .with_partitions(partitions)
        });
        let request = m::OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics.collect());
        let response = self.call(coordinator, 8, |_| request).await?;
        let mut codes =
            response.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
        match codes.find(|code| *code != 0) {
            Some(code) if code == ErrorCode::UnknownMemberId.code() => {
                Err(Failure::MembersAtSource)
            }
            code => success(code.unwrap_or(0), "READ"),
        }
    }

    /// The configs of each topic, or its error code.
    pub(crate) async fn configs(
        &self,
        via: &Address,
        topics: &[&Arc<str>],
    ) -> Result<BTreeMap<String, Result<SourceConfigs, i16>>, Failure> {
        let resource = |name: &&Arc<str>| {
            DescribeConfigsResource::default()
                .with_resource_type(ConfigResourceKind::Topic as i8)
                .with_resource_name(text(name))
                .with_configuration_keys(None)
        };
        let request = |_| {
            m::DescribeConfigsRequest::default()
                .with_resources(topics.iter().map(resource).collect())
        };
        let results = self.call(via, 4, request).await?.results.into_iter().map(|result| {
            let mut configs = SourceConfigs::default();
            for it in &result.configs {
                let Some(value) = it.value.as_deref() else { continue };
                let is_own = it.config_source == controller::config_defs::Source::Topic as i8;
                let entry =
                    || (it.name.to_string(), value.chars().take(CONFIG_BYTES_MAX).collect());
                match &*it.name {
                    MIN_ISR => configs.min_isr = value.parse().ok(),
                    name if COPIED_CONFIGS.contains(&name) => configs.copied.extend([entry()]),
                    name if is_own && name.len() <= CONFIG_BYTES_MAX => {
                        configs.others.extend([entry()])
                    }
                    _ => {}
                }
            }
            let code = result.error_code;
            (result.resource_name.to_string(), if code == 0 { Ok(configs) } else { Err(code) })
        });
        Ok(results.collect())
    }

    /// The topics that a Kelda source copies from a cluster. Other brokers ignore the query.
    pub(crate) async fn copies_of(&self, via: &Address, cluster_id: &str) -> Vec<String> {
        let request = |_| Query::Status { name: None, refresh: false }.request();
        let links = self
            .call(via, 1, request)
            .await
            .ok()
            .and_then(|it| Query::result::<Vec<MirrorStatus>>(&it));
        let links = links
            .into_iter()
            .flatten()
            .filter(|it| it.settings.cluster_id.as_deref() == Some(cluster_id));
        links
            .flat_map(|it| it.topics)
            .filter(|it| it.phase.is_copying())
            .map(|it| it.name)
            .collect()
    }

    pub(crate) async fn acls(&self, via: &Address) -> Result<Vec<AccessControlEntry>, Failure> {
        let request = |_| {
            m::DescribeAclsRequest::default()
                .with_resource_type_filter(ResourceType::Any.code())
                .with_resource_name_filter(None)
                .with_pattern_type_filter(PatternType::Any.code())
                .with_principal_filter(None)
                .with_host_filter(None)
                .with_operation(AclOperation::Any.code())
                .with_permission_type(Permission::Any.code())
        };
        let response = self.call(via, 2, request).await?;
        success(response.error_code, "DESCRIBE")?;
        let entries = response.resources.iter().flat_map(|resource| {
            resource.acls.iter().map(|it| AccessControlEntry {
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.to_string(),
                pattern_type: resource.pattern_type,
                principal: it.principal.to_string(),
                host: it.host.to_string(),
                operation: it.operation,
                permission_type: it.permission_type,
            })
        });
        Ok(entries.collect())
    }
}
