//! The requests for a source's offsets, groups, configs and ACLs.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller::acl::{AclOperation, PatternType, Permission, ResourceType};
use controller::image::configs::ConfigResourceKind;
use controller::mirror::COPIED_CONFIGS;
use futures_util::future::join_all;
use kafka_protocol::messages::describe_acls_response::DescribeAclsResource;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{self as m, GroupId, TopicName};
use kelda_client::client::text;
use protocol_compat::ErrorCode;

use super::{Address, SourceClient, SourceView, explain};
use crate::mirror::rules::marks::{Mark, Marks, Named};
use crate::net::peer::requests::{self, LATEST};

/// The committed offsets of a group, with their metadata.
pub(crate) type GroupOffsets = BTreeMap<Named, (i64, Arc<str>)>;

/// The result of [`SourceClient::groups`] for each of some brokers.
pub(crate) type GroupLists = BTreeMap<Address, Result<BTreeMap<String, bool>, String>>;

/// The newest version that every kind of broker reads as a consumer's request.
const LIST_OFFSETS_VERSION: i16 = 6;
const GROUP_COORDINATOR: i8 = 0;

fn success(code: i16, operation: &str) -> Result<(), String> {
    if code == 0 { Ok(()) } else { Err(explain(code, operation)) }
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
    ) -> Result<Marks, String> {
        self.offsets_at(view, partitions, LATEST).await
    }

    pub(crate) async fn offsets_at(
        &self,
        view: &SourceView,
        partitions: impl IntoIterator<Item = Named>,
        timestamp: i64,
    ) -> Result<Marks, String> {
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for name in partitions {
            let (leader, epoch) =
                view.leader(&name).map_err(|it| format!("{}-{}: {it}", name.0, name.1))?;
            by_leader.entry(leader).or_default().push((name, epoch));
        }
        let calls = by_leader.iter().map(|(leader, partitions)| {
            self.call(leader, LIST_OFFSETS_VERSION, move |_| {
                requests::foreign_offsets(partitions, timestamp)
            })
        });
        let mut marks = Marks::new();
        for (response, partitions) in join_all(calls).await.into_iter().zip(by_leader.values()) {
            let offsets = offsets_of(response?);
            for (name, epoch) in partitions {
                let offset = offsets
                    .get(name)
                    .copied()
                    .unwrap_or_else(|| Err(ErrorCode::UnknownServerError.code()));
                let offset = offset.map_err(|code| {
                    format!("{}-{}: {}", name.0, name.1, explain(code, "DESCRIBE"))
                })?;
                marks.insert(name.clone(), Mark { offset, epoch: *epoch });
            }
        }
        Ok(marks)
    }

    pub(crate) async fn coordinator(
        &self,
        via: &Address,
        kind: i8,
        key: &str,
    ) -> Result<Address, String> {
        let request =
            |_| m::FindCoordinatorRequest::default().with_key(text(key)).with_key_type(kind);
        let response = self.call(via, 3, request).await?;
        success(response.error_code, "DESCRIBE")?;
        Address::of(&response.host, response.port)
            .ok_or_else(|| "the coordinator has no address".to_owned())
    }

    pub(crate) async fn group_coordinator(
        &self,
        via: &Address,
        group: &str,
    ) -> Result<Address, String> {
        self.coordinator(via, GROUP_COORDINATOR, group).await
    }

    /// The groups of one broker that commit offsets, and whether each is known to have members.
    pub(crate) async fn groups(&self, broker: &Address) -> Result<BTreeMap<String, bool>, String> {
        let response = self.call(broker, 4, |_| m::ListGroupsRequest::default()).await?;
        success(response.error_code, "DESCRIBE")?;
        let groups = response
            .groups
            .into_iter()
            .filter(|it| ["", "consumer", "streams"].contains(&&*it.protocol_type));
        let is_idle =
            |state: &str| ["", "empty", "dead"].iter().any(|it| state.eq_ignore_ascii_case(it));
        Ok(groups.map(|it| (it.group_id.to_string(), !is_idle(&it.group_state))).collect())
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
    ) -> Result<bool, String> {
        let unknown = || format!("its coordinator {coordinator} is not in the source's metadata");
        if listed.get(coordinator).ok_or_else(unknown)?.as_ref()?.get(group) == Some(&true) {
            return Ok(true);
        }
        let request =
            |_| m::DescribeGroupsRequest::default().with_groups(vec![GroupId(text(group))]);
        let described = self.call(coordinator, 5, request).await?.groups.pop();
        let described = described.ok_or("the source does not describe the group")?;
        success(described.error_code, "DESCRIBE")?;
        Ok(!described.members.is_empty())
    }

    /// With `is_final`, a pending transaction is an error.
    pub(crate) async fn group_offsets(
        &self,
        coordinator: &Address,
        group: &str,
        is_final: bool,
    ) -> Result<GroupOffsets, String> {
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
    ) -> Result<(), String> {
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
        let response = self.call(coordinator, 8, |_| request.clone()).await?;
        let mut codes =
            response.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
        match codes.find(|code| *code != 0) {
            Some(code) if code == ErrorCode::UnknownMemberId.code() => {
                Err("it has members at the source".to_owned())
            }
            code => success(code.unwrap_or(0), "READ"),
        }
    }

    /// The effective values of the copied configs, or the error code of a topic.
    pub(crate) async fn configs(
        &self,
        via: &Address,
        topics: &[&Arc<str>],
    ) -> Result<BTreeMap<String, Result<BTreeMap<String, String>, i16>>, String> {
        let resource = |name: &&Arc<str>| {
            DescribeConfigsResource::default()
                .with_resource_type(ConfigResourceKind::Topic as i8)
                .with_resource_name(text(name))
                .with_configuration_keys(Some(COPIED_CONFIGS.iter().map(|it| text(it)).collect()))
        };
        let request = |_| {
            m::DescribeConfigsRequest::default()
                .with_resources(topics.iter().map(resource).collect())
        };
        let results = self.call(via, 4, request).await?.results.into_iter().map(|result| {
            let configs = result
                .configs
                .iter()
                .filter_map(|it| Some((it.name.to_string(), it.value.as_ref()?.to_string())));
            let configs = configs
                .filter(|(name, value)| COPIED_CONFIGS.contains(&&**name) && value.len() <= 100);
            (
                result.resource_name.to_string(),
                if result.error_code == 0 { Ok(configs.collect()) } else { Err(result.error_code) },
            )
        });
        Ok(results.collect())
    }

    pub(crate) async fn acls(&self, via: &Address) -> Result<Vec<DescribeAclsResource>, String> {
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
        Ok(response.resources)
    }
}
