//! The requests for the start offsets of a source's share groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{self as m, GroupId, TopicName};
use kelda_client::client::text;
use protocol_compat::ErrorCode;

use super::admin::success;
use super::{Address, GroupOffsets, SourceClient, SourceView};
use crate::mirror::halt::Failure;
use crate::mirror::rules::bounds::ENTRY_BYTES;
use crate::net::peer::requests::{EARLIEST, LATEST};

fn start_offsets_of(
    response: m::DescribeShareGroupOffsetsResponse,
) -> Result<GroupOffsets, Failure> {
    let group = response.groups.first().ok_or(Failure::Incomplete("group"))?;
    if group.error_code != ErrorCode::GroupIdNotFound.code() {
        success(group.error_code, "DESCRIBE")?;
    }
    let mut offsets = GroupOffsets::new();
    for topic in &group.topics {
        let name: Arc<str> = topic.topic_name.as_str().into();
        for it in &topic.partitions {
            let offset = if it.error_code == 0 { it.start_offset } else { -1 };
            offsets.insert((Arc::clone(&name), it.partition_index), (offset, "".into()));
        }
    }
    Ok(offsets)
}

impl SourceClient {
    /// Kafka stores a start offset only with the first acknowledgement. In an empty log, it can
    /// only be the end.
    pub(super) async fn start_offsets(
        &self,
        (view, coordinator): (&SourceView, &Address),
        group: &str,
    ) -> Result<GroupOffsets, Failure> {
        let asked = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(None);
        let request = |_| m::DescribeShareGroupOffsetsRequest::default().with_groups(vec![asked]);
        let mut offsets = start_offsets_of(self.call(coordinator, 0, request).await?)?;
        self.allowance().take(offsets.len() * ENTRY_BYTES, "group offsets")?;
        let unknown = offsets.iter().filter(|(_, it)| it.0 < 0).map(|(name, _)| name.clone());
        let (starts, _) = self.offsets_at(view, Vec::from_iter(unknown), EARLIEST).await;
        for (name, end) in self.offsets_at(view, starts.keys().cloned(), LATEST).await.0 {
            if starts[&name].offset == end.offset {
                offsets.insert(name, (end.offset, "".into()));
            }
        }
        Ok(offsets)
    }

    pub(super) async fn set_start_offsets(
        &self,
        coordinator: &Address,
        group: &str,
        offsets: &GroupOffsets,
    ) -> Result<(), Failure> {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for ((name, index), (offset, _)) in offsets {
            let partition = AlterShareGroupOffsetsRequestPartition::default();
            let partition = partition.with_partition_index(*index).with_start_offset(*offset);
            topics.entry(name).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            AlterShareGroupOffsetsRequestTopic::default()
                .with_topic_name(TopicName(text(name)))
                .with_partitions(partitions)
        });
        let request = m::AlterShareGroupOffsetsRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(topics.collect());
        let response = self.call(coordinator, 0, |_| request).await?;
        let codes = response.responses.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
        match [response.error_code].into_iter().chain(codes).find(|code| *code != 0) {
            Some(code) if code == ErrorCode::NonEmptyGroup.code() => Err(Failure::MembersAtSource),
            code => success(code.unwrap_or(0), "READ"),
        }
    }
}
