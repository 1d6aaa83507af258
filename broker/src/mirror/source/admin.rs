//! The requests for a source's offsets, records, configs and ACLs.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller::acl::{AccessControlEntry, AclOperation, PatternType, Permission, ResourceType};
use controller::image::configs::ConfigResourceKind;
use controller::mirror::{COPIED_CONFIGS, Configs, Phase, normalized_config};
use kafka_protocol::messages as m;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kelda_client::client::text;
use kelda_client::mirror::Query;
use protocol_compat::ErrorCode;
use protocol_compat::ids::Offset;
use serde::Deserialize;

use super::{Address, SourceClient, SourceView};
use crate::mirror::halt::Failure;
use crate::mirror::rules::bounds::{self, ENTRY_BYTES};
use crate::mirror::rules::comparison::{MIN_ISR, SourceConfigs};
use crate::mirror::rules::marks::{Mark, Marks, Named};
use crate::net::peer::requests::{self, FOREIGN_FETCH_VERSION, ForeignFetch, LATEST};
use crate::runtime::concurrent;

/// The parts of a Kelda source's status that are read. They take about the memory of their text.
#[derive(Deserialize)]
struct TheirLink {
    settings: TheirSettings,
    topics: Vec<TheirTopic>,
}

#[derive(Deserialize)]
struct TheirSettings {
    cluster_id: Option<String>,
}

#[derive(Deserialize)]
struct TheirTopic {
    name: String,
    phase: Phase,
}

/// More than any broker has of topic configs that are not copied.
const OTHER_CONFIGS_MAX: usize = 64;
/// Longer values are no numbers or names of any copied config.
const CONFIG_BYTES_MAX: usize = 100;
/// The newest version that every kind of broker reads as a consumer's request.
const LIST_OFFSETS_VERSION: i16 = 6;
const FETCH_BYTES: usize = 64 << 10;
/// DYNAMIC_GROUP_CONFIG, the source of a group's own configs in DescribeConfigs.
const GROUP_SOURCE: i8 = 8;
/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const GROUPS_PER_REQUEST: usize = 200;

pub(super) fn success(code: i16, operation: &'static str) -> Result<(), Failure> {
    if code == 0 { Ok(()) } else { Err(Failure::Source(code, operation)) }
}

/// The offsets in a ListOffsets response, or the error codes.
pub(crate) fn offsets_of(response: m::ListOffsetsResponse) -> BTreeMap<Named, Result<i64, i16>> {
    let mut offsets = BTreeMap::new();
    for topic in response.topics {
        let name: Arc<str> = topic.name.as_str().into();
        for it in topic.partitions {
            let offset = match it.error_code {
                0 if bounds::is_offset(it.offset) => Ok(it.offset),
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
        let ask = async |(leader, partitions): (&&Address, &Vec<(Named, i32)>)| {
            let request = |_| requests::foreign_offsets(partitions, timestamp);
            let offsets = offsets_of(self.call(leader, LIST_OFFSETS_VERSION, request).await?);
            Ok(Vec::from_iter(partitions.iter().map(|(name, _)| offsets.get(name).copied())))
        };
        let results = concurrent::map(&by_leader, ask).await;
        for (offsets, partitions) in results.into_iter().zip(by_leader.values()) {
            let Ok(offsets) = offsets.map_err(|it| failure = Some(it)) else { continue };
            for ((name, epoch), offset) in partitions.iter().zip(&offsets) {
                match offset {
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

    /// One small fetch outside of a session.
    pub(crate) async fn fetch(
        &self,
        (view, name): (&SourceView, &Named),
        from: Offset,
        is_committed: bool,
    ) -> Result<PartitionData, Failure> {
        let (leader, epoch) = view.leader(name)?;
        let fetch = ForeignFetch::once(vec![(name.clone(), epoch, from)], FETCH_BYTES);
        let request = |version| fetch.request(version).with_isolation_level(is_committed.into());
        let response = self.call(leader, FOREIGN_FETCH_VERSION, request).await?;
        match response.responses.into_iter().flat_map(|it| it.partitions).next() {
            Some(data) => success(data.error_code, "READ").map(|()| data),
            None => Err(Failure::Incomplete("partition")),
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
        let mut results = self.call(via, 4, request).await?.results;
        results.retain(|it| topics.iter().any(|name| ***name == *it.resource_name));
        let results = results.into_iter().map(|result| {
            let mut configs = SourceConfigs::default();
            for it in &result.configs {
                let Some(value) = it.value.as_deref() else { continue };
                let value = normalized_config(&it.name, value);
                let has_room = configs.others.len() < OTHER_CONFIGS_MAX;
                let is_own = it.config_source == controller::config_defs::Source::Topic as i8;
                let entry =
                    || (it.name.to_string(), value.chars().take(CONFIG_BYTES_MAX).collect());
                match &*it.name {
                    MIN_ISR => {
                        (configs.min_isr, configs.states_min_isr) = (value.parse().ok(), is_own)
                    }
                    name if COPIED_CONFIGS.contains(&name) => configs.copied.extend([entry()]),
                    name if is_own && has_room && name.len() <= CONFIG_BYTES_MAX => {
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

    /// Each group's own configs. It is empty for a source without group configs.
    pub(crate) async fn group_configs(
        &self,
        via: &Address,
        groups: impl IntoIterator<Item = &String>,
    ) -> Result<BTreeMap<String, Result<Configs, Failure>>, Failure> {
        let (groups, mut all, allowance) =
            (Vec::from_iter(groups), BTreeMap::new(), self.allowance());
        // Both came with Kafka 4.0. An older broker may close the connection.
        if groups.is_empty() || !self.has::<m::ConsumerGroupHeartbeatRequest>(via, 1).await? {
            return Ok(all);
        }
        for groups in groups.chunks(GROUPS_PER_REQUEST) {
            let resources = groups.iter().map(|id| {
                DescribeConfigsResource::default()
                    .with_resource_type(ConfigResourceKind::Group as i8)
                    .with_resource_name(text(id))
                    .with_configuration_keys(None)
            });
            let request = m::DescribeConfigsRequest::default().with_resources(resources.collect());
            let results = self.call(via, 4, |_| request).await?.results;
            for id in groups {
                let result = results.iter().find(|it| *it.resource_name == ***id);
                let result = result.ok_or(Failure::Incomplete("group configs"))?;
                if matches!(
                    ErrorCode::from_code(result.error_code),
                    Some(ErrorCode::InvalidRequest | ErrorCode::UnsupportedVersion)
                ) {
                    continue;
                }
                let own = result.configs.iter().filter(|it| it.config_source == GROUP_SOURCE);
                let own =
                    Configs::from_iter(own.filter_map(|it| {
                        Some((it.name.to_string(), it.value.as_deref()?.to_owned()))
                    }));
                let bytes = own.iter().map(|(name, value)| ENTRY_BYTES + name.len() + value.len());
                allowance.take(bytes.sum(), "group configs")?;
                let configs = success(result.error_code, "DESCRIBE_CONFIGS").map(|()| own);
                all.insert(id.to_string(), configs);
            }
        }
        Ok(all)
    }

    /// Sets some configs of a group, and removes those without a value.
    pub(crate) async fn alter_group_configs(
        &self,
        via: &Address,
        group: &str,
        changes: &[(&String, Option<&String>)],
    ) -> Result<(), Failure> {
        let configs = changes.iter().map(|(name, value)| {
            AlterableConfig::default()
                .with_name(text(name))
                .with_config_operation(if value.is_some() { SET } else { DELETE })
                .with_value(value.map(|it| text(it)))
        });
        let resource = AlterConfigsResource::default()
            .with_resource_type(ConfigResourceKind::Group as i8)
            .with_resource_name(text(group))
            .with_configs(configs.collect());
        let request = m::IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let result = self.call(via, 1, |_| request).await?.responses.pop();
        success(result.ok_or(Failure::Incomplete("group"))?.error_code, "ALTER_CONFIGS")
    }

    /// The wanted groups that have configs. Kafka lists them since 4.1.
    pub(crate) async fn configured_groups(
        &self,
        via: &Address,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, Failure> {
        if !self.has::<m::ListConfigResourcesRequest>(via, 1).await? {
            return Ok(Vec::new());
        }
        let kind = ConfigResourceKind::Group as i8;
        let request = |_| m::ListConfigResourcesRequest::default().with_resource_types(vec![kind]);
        let response = self.call(via, 1, request).await?;
        success(response.error_code, "DESCRIBE_CONFIGS")?;
        let names = response.config_resources.iter().map(|it| it.resource_name.as_str());
        let names = Vec::from_iter(names.filter(|it| is_wanted(it)).map(str::to_owned));
        self.allowance()
            .take(names.iter().map(|it| ENTRY_BYTES + it.len()).sum(), "group configs")?;
        Ok(names)
    }

    /// The topics that a Kelda source copies from a cluster. Other brokers ignore the query.
    pub(crate) async fn copies_of(&self, via: &Address, cluster_id: &str) -> Vec<String> {
        let request = |_| Query::Status { name: None, refresh: false }.request();
        let links = self
            .call(via, 1, request)
            .await
            .ok()
            .and_then(|it| Query::result::<Vec<TheirLink>>(&it));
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
        let allowance = self.allowance();
        for resource in &response.resources {
            let size = |it: &m::describe_acls_response::AclDescription| {
                ENTRY_BYTES + resource.resource_name.len() + it.principal.len() + it.host.len()
            };
            allowance.take(resource.acls.iter().map(size).sum(), "ACLs")?;
        }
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
