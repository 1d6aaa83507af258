//! Members of a classic group and of a consumer group.

use anyhow::{Result, ensure};
use bytes::Bytes;
use integration::wire::Client;
use integration::wire::requests::{text, topic_name};
use integration::wire::router::success;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, GroupId, HeartbeatRequest, JoinGroupRequest,
    OffsetCommitRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;

use super::partitions::retry;

pub(crate) const CLASSIC: &str = "classic";
/// Longer than a run, so that no member needs to send heartbeats.
pub(crate) const SESSION_MS: i32 = 1_800_000;

/// A classic group with a connection for each member.
#[derive(Default)]
pub(crate) struct ClassicGroup {
    members: Vec<(Client, StrBytes)>,
    generation: i32,
}

/// An OffsetCommit request for partition 0 from outside the group.
pub(crate) fn commit_request(group: &str, topic: &str) -> OffsetCommitRequest {
    let topic = OffsetCommitRequestTopic::default()
        .with_name(topic_name(topic))
        .with_partitions(vec![OffsetCommitRequestPartition::default().with_committed_offset(1)]);
    OffsetCommitRequest::default().with_group_id(GroupId(text(group))).with_topics(vec![topic])
}

/// The request with which a member joins the consumer group.
pub(crate) fn consumer_join(member: &str, topic: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("consumer")))
        .with_member_id(text(member))
        .with_rebalance_timeout_ms(SESSION_MS)
        .with_subscribed_topic_names(Some(vec![topic_name(topic)]))
        .with_topic_partitions(Some(Vec::new()))
}

impl ClassicGroup {
    pub(crate) fn size(&self) -> usize {
        self.members.len()
    }

    fn join_request(&self) -> JoinGroupRequest {
        // New metadata in each generation makes the first request start a rebalance.
        let metadata = Bytes::copy_from_slice(&self.generation.to_be_bytes());
        let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
        JoinGroupRequest::default()
            .with_group_id(GroupId(text(CLASSIC)))
            .with_protocol_type(text("growth"))
            .with_protocols(vec![protocol.with_metadata(metadata)])
            .with_session_timeout_ms(SESSION_MS)
            .with_rebalance_timeout_ms(SESSION_MS)
    }

    /// Gets a member id. The member joins with the next rebalance.
    pub(crate) fn add(&mut self, mut client: Client) -> Result<()> {
        let id = retry(|| {
            let response = client.try_call(7, &self.join_request())?;
            let code = response.error_code;
            ensure!(code == ErrorCode::MemberIdRequired as i16, "JoinGroup returned {code}");
            Ok(response.member_id)
        })?;
        self.members.push((client, id));
        Ok(())
    }

    /// Every member joins and syncs.
    pub(crate) fn rebalance(&mut self) -> Result<()> {
        let (join, mut sent) = (self.join_request(), Vec::new());
        for (client, id) in &mut self.members {
            sent.push(client.send(7, &join.clone().with_member_id(id.clone()))?);
        }
        let mut syncs = Vec::new();
        for ((client, id), sent) in self.members.iter_mut().zip(sent) {
            let joined = client.receive::<JoinGroupRequest>(7, sent)?;
            success("JoinGroup", joined.error_code)?;
            self.generation = joined.generation_id;
            let assignments = joined.members.into_iter().map(|member| {
                SyncGroupRequestAssignment::default()
                    .with_member_id(member.member_id)
                    .with_assignment(Bytes::from_static(b"assignment"))
            });
            let sync = SyncGroupRequest::default()
                .with_group_id(join.group_id.clone())
                .with_generation_id(self.generation)
                .with_member_id(id.clone())
                .with_assignments(assignments.collect());
            syncs.push(client.send(4, &sync)?);
        }
        for ((client, _), sent) in self.members.iter_mut().zip(syncs) {
            success("SyncGroup", client.receive::<SyncGroupRequest>(4, sent)?.error_code)?;
        }
        Ok(())
    }

    fn newest_member(&self) -> StrBytes {
        self.members.last().map(|(_, id)| id.clone()).unwrap_or_default()
    }

    pub(crate) fn heartbeat_request(&self) -> HeartbeatRequest {
        HeartbeatRequest::default()
            .with_group_id(GroupId(text(CLASSIC)))
            .with_generation_id(self.generation)
            .with_member_id(self.newest_member())
    }

    pub(crate) fn commit_request(&self, topic: &str) -> OffsetCommitRequest {
        commit_request(CLASSIC, topic)
            .with_generation_id_or_member_epoch(self.generation)
            .with_member_id(self.newest_member())
    }
}
