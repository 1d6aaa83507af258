//! OffsetDelete (47), v0. KIP-496: takes committed offsets away from a group that does not read their topics.

use std::rc::Rc;
use std::sync::Arc;

use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};
use kelda_coordinator::group::api::OffsetDelete;
use kelda_coordinator::group::{GroupRequestBody, GroupResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;

use super::groups::request;
use crate::coordination::host::ask;
use crate::core::Core;
use crate::net::context::Context;

/// Answers a request. Partitions that do not exist are answered here; the shard gets the others.
pub(crate) async fn handle(
    core: &Rc<Core>,
    context: &Context,
    wire: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let image = core.image();
    let known = wire.topics.iter().map(|topic| {
        let name: Arc<str> = (&**topic.name).into();
        let partitions = topic.partitions.iter().map(|p| PartitionIndex(p.partition_index));
        let partitions = partitions.filter(|index| image.topics().has(&name, *index));
        (Arc::clone(&name), partitions.collect())
    });
    let delete = OffsetDelete { group_id: (&**wire.group_id).into(), topics: known.collect() };
    let asked = request(context, GroupRequestBody::OffsetDelete(delete));
    let deleted = match ask(core, &wire.group_id, asked).await {
        GroupResponse::OffsetDelete(deleted) => deleted,
        _ => Err(ErrorCode::UnknownServerError),
    };
    let deleted = match deleted {
        Ok(deleted) => deleted,
        Err(code) => return OffsetDeleteResponse::default().with_error_code(code as i16),
    };
    let topics = wire.topics.into_iter().zip(deleted).map(|(topic, codes)| {
        let mut codes = codes.into_iter().peekable();
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let code = codes.next_if(|(answered, _)| answered.0 == index);
            let code = code.map_or(ErrorCode::UnknownTopicOrPartition, |(_, code)| code);
            OffsetDeleteResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code as i16)
        });
        let partitions = partitions.collect();
        OffsetDeleteResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}
