//! Clients that write until a full disk rejects them, and single steps that show what still works.

use std::rc::Rc;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, TopicName};
use kelda_client::client::text;

use super::records::{Producer, Reader};
use super::{Actor, PLAIN, Workload, groups};
use crate::sim::client::{Client, Outcome, check};
use crate::sim::model::LogModel;

/// The default of `offset.metadata.max.bytes`.
const METADATA_BYTES: usize = 4096;

/// One idempotent producer, which retries its batches in each later step.
pub(in crate::sim) struct Filler(Producer);

impl Filler {
    pub(in crate::sim) fn new(log: &Rc<LogModel>) -> Self {
        Self(Producer::new(Rc::clone(log)))
    }

    pub(in crate::sim) async fn step(&mut self, workload: &Workload) -> Outcome {
        self.0.step(workload, &mut Client::new(&workload.cluster)).await
    }
}

impl Workload {
    /// Commits about 8 KiB for a new group, so that compaction frees none of it.
    pub(in crate::sim) async fn commit_for_new_group(&self, number: usize) -> Outcome {
        let (mut client, group) = (Client::new(&self.cluster), format!("filler-{number}"));
        let coordinator = client.coordinator(0, &group).await?;
        let partitions = [0, 1].map(|index| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(index)
                .with_committed_metadata(Some(text(&"x".repeat(METADATA_BYTES))))
        });
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(PLAIN)))
            .with_partitions(partitions.to_vec());
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(&group)))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);
        let response = client.call(coordinator, 8, &request).await?;
        Ok(check(response.topics[0].partitions[0].error_code, &[])?)
    }

    /// Fetches from a random partition, and compares the records with the model.
    pub(in crate::sim) async fn read_once(&self) -> Outcome {
        Reader.step(self, &mut Client::new(&self.cluster)).await
    }

    /// Completes a rebalance of a group that no other client uses.
    pub(in crate::sim) async fn join_new_group(&self, name: &str) -> Outcome {
        groups::join_alone(&mut Client::new(&self.cluster), name).await
    }
}
