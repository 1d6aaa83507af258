//! The requests that read, set and delete the offsets of either kind of group, and read its config.

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::{self as m, GroupId, TopicName};
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::codec::share_offsets::{DescribeShareGroupOffsetsRequest, GroupRequest};

use super::contents::read_configs;
use super::topics::{GROUP_RESOURCE, JOBS, Topic};
use crate::kraft::codes::Codes;
use crate::sim::checks::eventually;
use crate::sim::client::{Client, Outcome, check, ensure};
use crate::sim::mirror::clients;
use crate::sim::mirror::site::{Place, Site};

pub(super) const CONFIG: &str = "share.delivery.count.limit";

/// A broker counts the codes of a newer form of this response.
impl Codes for m::DeleteGroupsResponse {
    fn codes(&self, visit: &mut dyn FnMut(i16)) {
        self.results.iter().for_each(|it| visit(it.error_code));
    }

    fn codes_mut(&mut self, visit: &mut dyn FnMut(&mut i16)) {
        self.results.iter_mut().for_each(|it| visit(&mut it.error_code));
    }

    fn throttle_time_ms(&mut self) -> Option<&mut i32> {
        Some(&mut self.throttle_time_ms)
    }
}

/// A group's offsets in a topic, by partition.
pub(super) async fn offsets(
    client: &mut Client,
    group: &str,
    topic: Topic,
) -> Outcome<Vec<(i32, i64)>> {
    let coordinator = client.coordinator(0, group).await?;
    if group == JOBS {
        let groups = vec![GroupRequest { group_id: text(group), topics: None }];
        let request = DescribeShareGroupOffsetsRequest { groups };
        let found = client.call(coordinator, 0, &request).await?.groups.remove(0);
        check(found.error_code, &[])?;
        let own = found.topics.iter().filter(|it| it.topic_name.as_str() == topic);
        let own = own.flat_map(|it| &it.partitions).map(|it| (it.partition_index, it.start_offset));
        let own = Vec::from_iter(own);
        ensure!(own.iter().all(|it| it.1 >= 0), "a start offset is unknown");
        return Ok(own);
    }
    let request =
        m::OffsetFetchRequest::default().with_group_id(GroupId(text(group))).with_topics(None);
    let response = client.call(coordinator, 7, &request).await?;
    check(response.error_code, &[])?;
    let own = response.topics.iter().filter(|it| it.name.as_str() == topic);
    let own = own.flat_map(|it| &it.partitions).filter(|it| it.committed_offset >= 0);
    Ok(own.map(|it| (it.partition_index, it.committed_offset)).collect())
}

pub(super) async fn commit(client: &mut Client, group: &str, place: Place, offset: i64) -> Outcome {
    if group != JOBS {
        return clients::commit(client, group, place, offset).await;
    }
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_partition_index(place.1);
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(TopicName(text(place.0)))
        .with_partitions(vec![partition.with_start_offset(offset)]);
    let request = m::AlterShareGroupOffsetsRequest::default().with_group_id(GroupId(text(group)));
    let coordinator = client.coordinator(0, group).await?;
    let response = client.call(coordinator, 0, &request.with_topics(vec![topic])).await?;
    check(response.error_code, &[])?;
    Ok(check(
        response.responses[0].partitions[0].error_code,
        &[ErrorCode::UnknownTopicOrPartition],
    )?)
}

/// Deletes a consumer group, or a share group's offsets in `topic`. The client cannot send
/// OffsetDelete, which has no flexible version.
pub(super) async fn delete(site: &Site, group: &str, topic: Topic) {
    let (id, name) = (GroupId(text(group)), TopicName(text(topic)));
    eventually("offsets are not deleted", async || {
        let client = &mut site.client();
        let coordinator = client.coordinator(0, group).await?;
        if group != JOBS {
            let request = m::DeleteGroupsRequest::default().with_groups_names(vec![id.clone()]);
            client.call(coordinator, 2, &request).await?;
        } else {
            let topic =
                DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(name.clone());
            let request = m::DeleteShareGroupOffsetsRequest::default().with_group_id(id.clone());
            client.call(coordinator, 0, &request.with_topics(vec![topic])).await?;
        }
        let left = offsets(client, group, topic).await?;
        ensure!(left.is_empty(), "{group} has {left:?}");
        Ok(())
    })
    .await;
}

/// The value of [`CONFIG`], once all brokers agree on it.
pub(super) async fn config(site: &Site, group: &str) -> String {
    let mut value = None;
    eventually("a group's config cannot be read", async || {
        let resource = (GROUP_RESOURCE, group);
        value = read_configs(site, &mut site.client(), resource, &[CONFIG]).await?.remove(CONFIG);
        Ok(())
    })
    .await;
    value.expect("a value")
}
