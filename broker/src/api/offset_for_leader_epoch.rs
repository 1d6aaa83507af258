//! OffsetForLeaderEpoch (23), v0 to v4. KIP-101, KIP-279, KIP-320.

use std::pin::Pin;
use std::rc::Rc;

use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, PartitionIndex};

use crate::core::Core;
use crate::partition::each_partition::{check_epoch, map_partitions, on_partition_in};
use crate::partition::{Partition, mirrored};

#[derive(Clone, Copy, Debug)]
struct Asked {
    current: Option<LeaderEpoch>,
    epoch: LeaderEpoch,
}

/// Answers a request.
pub(crate) async fn handle(
    core: &Rc<Core>,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.into_iter().map(|it| (it.topic, it.partitions));
    let topics = map_partitions(topics, async |name, partition| {
        let current = partition.current_leader_epoch;
        let asked = Asked {
            current: (current != -1).then_some(LeaderEpoch(current)),
            epoch: LeaderEpoch(partition.leader_epoch),
        };
        let index = PartitionIndex(partition.partition);
        let place = (index, asked.current);
        let end = on_partition_in(core, name, place, asked, find).await;
        let answer = EpochEndOffset::default().with_partition(index.0);
        match end {
            Ok((epoch, offset)) => answer.with_leader_epoch(epoch).with_end_offset(offset),
            Err(code) => {
                answer.with_error_code(code as i16).with_leader_epoch(-1).with_end_offset(-1)
            }
        }
    });
    let topics = topics.await.into_iter().map(|(name, partitions)| {
        OffsetForLeaderTopicResult::default().with_topic(name).with_partitions(partitions)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

/// The epoch found and its end.
type Finding = Pin<Box<dyn Future<Output = Result<(i32, i64), ErrorCode>>>>;

fn find(_core: Rc<Core>, partition: Rc<Partition>, asked: Asked) -> Finding {
    Box::pin(async move {
        check_epoch(&partition, asked.current)?;
        if asked.epoch.0 == -1 {
            return Ok((-1, -1));
        }
        let replica = partition.replica.borrow();
        let end = mirrored::end_of_epoch(&partition.topic, replica.log(), asked.epoch);
        Ok(end.map_or((-1, -1), |end| (end.leader_epoch.0, end.end_offset.0)))
    })
}
