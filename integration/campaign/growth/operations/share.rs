//! A share consumer whose session includes the idle partitions.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use integration::wire::Client;
use integration::wire::requests::{text, topic_name};
use integration::wire::router::success;
use kafka_protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic,
};
use kafka_protocol::messages::{GroupId, ShareFetchRequest, ShareGroupHeartbeatRequest};
use protocol_compat::ids::Uuid;

use crate::growth::counts::Counts;
use crate::growth::partitions::{self, retry};
use crate::growth::rig::{Rig, TOPIC};
use crate::growth::sampler::Sampler;

const ACCEPT: i8 = 1;
const CATCH_UP_MAX: Duration = Duration::from_secs(20);

struct Consumer {
    client: Client,
    heartbeat: ShareGroupHeartbeatRequest,
    next: ShareFetchRequest,
}

impl Consumer {
    /// Joins the group, and waits until all partitions are assigned.
    fn join(rig: &Rig) -> Result<Self> {
        let (group, member) = (GroupId(text("share")), text(&Uuid::new_v4().to_string()));
        let topics = rig.idle.keys().map(String::as_str).chain([TOPIC]).map(topic_name);
        let mut heartbeat = ShareGroupHeartbeatRequest::default()
            .with_group_id(group.clone())
            .with_member_id(member.clone())
            .with_subscribed_topic_names(Some(topics.collect()));
        let mut client = rig.connect()?;
        let assigned = retry(|| {
            let response = client.try_call(1, &heartbeat)?;
            success("ShareGroupHeartbeat", response.error_code)?;
            heartbeat.member_epoch = response.member_epoch;
            heartbeat.subscribed_topic_names = None;
            let topics = response.assignment.context("no assignment")?.topic_partitions;
            let count: usize = topics.iter().map(|topic| topic.partitions.len()).sum();
            ensure!(count > partitions::count(&rig.idle), "only {count} partitions are assigned");
            Ok(topics)
        })?;
        let topics = assigned.into_iter().map(|topic| {
            let of = |index| FetchPartition::default().with_partition_index(index);
            let partitions = topic.partitions.into_iter().map(of).collect();
            FetchTopic::default().with_topic_id(topic.topic_id).with_partitions(partitions)
        });
        let next = ShareFetchRequest::default()
            .with_group_id(Some(group))
            .with_member_id(Some(member))
            .with_max_wait_ms(100)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(500)
            .with_batch_size(500)
            .with_topics(topics.collect());
        Ok(Self { client, heartbeat, next })
    }

    /// Accepts the previous records and acquires more. Returns the last offset of each range.
    fn poll(&mut self) -> Result<Vec<i64>> {
        let response = self.client.try_call(1, &self.next)?;
        success("ShareFetch", response.error_code)?;
        self.next.share_session_epoch += 1;
        self.next.topics.clear();
        let mut ends = Vec::new();
        for topic in response.responses {
            let mut accepted = FetchTopic::default().with_topic_id(topic.topic_id);
            for partition in topic.partitions {
                success("ShareAcknowledge", partition.acknowledge_error_code)?;
                let mut own =
                    FetchPartition::default().with_partition_index(partition.partition_index);
                for range in partition.acquired_records {
                    ends.push(range.last_offset);
                    let batch = AcknowledgementBatch::default()
                        .with_first_offset(range.first_offset)
                        .with_last_offset(range.last_offset);
                    own.acknowledgement_batches.push(batch.with_acknowledge_types(vec![ACCEPT]));
                }
                accepted
                    .partitions
                    .extend((!own.acknowledgement_batches.is_empty()).then_some(own));
            }
            self.next.topics.extend((!accepted.partitions.is_empty()).then_some(accepted));
        }
        Ok(ends)
    }

    fn leave(mut self) -> Result<()> {
        let closed = self.client.try_call(1, &self.next.with_share_session_epoch(-1))?;
        success("ShareFetch", closed.error_code)?;
        let left = self.client.try_call(1, &self.heartbeat.with_member_epoch(-1))?;
        success("ShareGroupHeartbeat", left.error_code)
    }
}

pub(super) fn fetch(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let (mut producer, mut consumer) = (rig.connect()?, Consumer::join(rig)?);
    let mut deliver = || -> Result<bool> {
        let offset = rig.write(&mut producer, TOPIC, 0)?;
        Ok(consumer.poll()?.contains(&offset))
    };
    // The consumer first receives what other operations wrote.
    let start = Instant::now();
    while !deliver()? {
        ensure!(start.elapsed() < CATCH_UP_MAX, "the share consumer did not reach the log's end");
    }
    let cost = sampler.measure(|| {
        ensure!(deliver()?, "ShareFetch did not return the record");
        Ok(())
    })?;
    consumer.leave()?;
    Ok(cost)
}
