//! A group member that commits increasing offsets and reads them back after each rebalance.

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    GroupId, JoinGroupRequest, OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use protocol_compat::ErrorCode;
use protocol_compat::ids::BrokerId;

use super::{Actor, PLAIN, Workload};
use crate::sim::client::{Client, Outcome, check};
use crate::sim::random;

const GROUP: &str = "group";
const KEY_TYPE: i8 = 0;

pub(in crate::sim) const REJOIN: &[ErrorCode] = &[
    ErrorCode::IllegalGeneration,
    ErrorCode::MemberIdRequired,
    ErrorCode::RebalanceInProgress,
    ErrorCode::UnknownMemberId,
];

#[derive(Default)]
pub(super) struct Member {
    id: StrBytes,
    /// The coordinator and the generation. After any error the member rejoins, which fences its
    /// delayed commits.
    session: Option<(BrokerId, i32)>,
    sent: i64,
}

/// Joins and syncs as the member `id`, which the coordinator may replace. Returns the coordinator
/// and the generation.
async fn rebalance(
    client: &mut Client,
    group: &str,
    id: &mut StrBytes,
) -> Outcome<(BrokerId, i32)> {
    let coordinator = client.coordinator(KEY_TYPE, group).await?;
    let request = JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(id.clone())
        .with_session_timeout_ms(6000)
        .with_rebalance_timeout_ms(500)
        .with_protocol_type(text("simulated"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("any"))]);
    let joined = client.call(coordinator, 6, &request).await?;
    match ErrorCode::from_code(joined.error_code) {
        Some(ErrorCode::MemberIdRequired) => *id = joined.member_id,
        Some(ErrorCode::UnknownMemberId) => *id = StrBytes::default(),
        _ => {}
    }
    check(joined.error_code, REJOIN)?;
    let request = SyncGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_member_id(id.clone())
        .with_generation_id(joined.generation_id);
    check(client.call(coordinator, 4, &request).await?.error_code, REJOIN)?;
    Ok((coordinator, joined.generation_id))
}

/// Joins as a new member. The first attempt only gets the member id.
pub(super) async fn join_alone(client: &mut Client, group: &str) -> Outcome {
    let mut id = StrBytes::default();
    let _ = rebalance(client, group, &mut id).await;
    rebalance(client, group, &mut id).await.map(drop)
}

impl Member {
    async fn join(&mut self, workload: &Workload, client: &mut Client) -> Outcome<(BrokerId, i32)> {
        let (coordinator, generation) = rebalance(client, GROUP, &mut self.id).await?;
        self.check_offset(workload, client, coordinator).await?;
        Ok((coordinator, generation))
    }

    async fn check_offset(
        &self,
        workload: &Workload,
        client: &mut Client,
        coordinator: BrokerId,
    ) -> Outcome {
        let topic = OffsetFetchRequestTopics::default()
            .with_name(TopicName(text(PLAIN)))
            .with_partition_indexes(vec![0]);
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_topics(Some(vec![topic]));
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        let response = client.call(coordinator, 8, &request).await?;
        check(response.groups[0].error_code, &[])?;
        let partition = &response.groups[0].topics[0].partitions[0];
        check(partition.error_code, &[])?;
        let (found, valid) =
            (partition.committed_offset, workload.committed_offset.get().unwrap_or(-1)..=self.sent);
        assert!(
            valid.contains(&found),
            "a committed offset is lost: node {coordinator} has {found}, not {valid:?}"
        );
        Ok(())
    }
}

impl Actor for Member {
    const NAME: &str = "group member";
    const PAUSE_MS: u64 = 1200;

    async fn step(&mut self, workload: &Workload, client: &mut Client) -> Outcome {
        let (coordinator, generation) = match self.session.take().filter(|_| !random::one_in(10)) {
            Some(session) => session,
            None => self.join(workload, client).await?,
        };
        self.sent += 1;
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(self.sent);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(PLAIN)))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![topic]);
        let response = client.call(coordinator, 8, &request).await?;
        check(response.topics[0].partitions[0].error_code, REJOIN)?;
        workload.committed_offset.set(Some(self.sent));
        self.session = Some((coordinator, generation));
        Ok(())
    }
}
