//! One member of a group of each kind. A member that its coordinator has dropped joins again.

use std::rc::Rc;

use kafka_protocol::messages as m;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{GroupId, TopicName};
use kafka_protocol::protocol::StrBytes;
use kelda_client::client::text;
use protocol_compat::ErrorCode::{self, FencedMemberEpoch, UnknownMemberId};
use protocol_compat::codec::streams::{StreamsGroupHeartbeatRequest, Subtopology, Topology};
use protocol_compat::ids::TopicId;

use super::{Clients, INPUT, Router, Target};
use crate::sim::client::{Outcome, check, ensure};
use crate::sim::cluster::Cluster;
use crate::sim::workload::REJOIN;

const MEMBER: &str = "member";
const DROPPED: &[ErrorCode] = &[FencedMemberEpoch, UnknownMemberId];
const REBALANCE_TIMEOUT_MS: i32 = 1000;
const ACCEPT: i8 = 1;

pub(super) fn spawn_all(clients: &mut Clients, cluster: &Rc<Cluster>, input: TopicId) {
    let mut classic = Classic { router: Router::new(cluster), id: text(""), generation: None };
    clients.spawn("classic member", async move || classic.step().await);
    let new = || Member { router: Router::new(cluster), epoch: 0 };
    let (mut consumer, mut share, mut streams) = (new(), new(), new());
    clients.spawn("consumer", async move || consumer.consumer_heartbeat().await);
    clients.spawn("streams member", async move || streams.streams_heartbeat().await);
    clients.spawn("share consumer", async move || {
        share.share_heartbeat().await?;
        share.consume(input).await
    });
}

fn input() -> TopicName {
    TopicName(text(INPUT))
}

/// The stable offset of a group, as Java 2.8 fetches it.
pub(super) async fn fetch_offset(router: &mut Router, group: &'static str) -> Outcome<i64> {
    let topic =
        OffsetFetchRequestTopic::default().with_name(input()).with_partition_indexes(vec![0]);
    let request = m::OffsetFetchRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_topics(Some(vec![topic]))
        .with_require_stable(true);
    let response = router.attempt(Target::Group(group), (7, &request), &[]).await?;
    Ok(response.topics[0].partitions[0].committed_offset)
}

struct Classic {
    router: Router,
    id: StrBytes,
    generation: Option<i32>,
}

impl Classic {
    const GROUP: &str = "classic";
    const COORDINATOR: Target = Target::Group(Self::GROUP);

    fn group() -> GroupId {
        GroupId(text(Self::GROUP))
    }

    async fn join(&mut self) -> Outcome<i32> {
        let request = m::JoinGroupRequest::default()
            .with_group_id(Self::group())
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(6000)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_protocol_type(text("simulated"))
            .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("any"))]);
        let joined = self.router.attempt(Self::COORDINATOR, (7, &request), REJOIN).await?;
        self.id =
            if joined.error_code == UnknownMemberId.code() { text("") } else { joined.member_id };
        check(joined.error_code, REJOIN)?;
        let request = m::SyncGroupRequest::default()
            .with_group_id(Self::group())
            .with_member_id(self.id.clone())
            .with_generation_id(joined.generation_id);
        let synced = self.router.attempt(Self::COORDINATOR, (4, &request), REJOIN).await?;
        check(synced.error_code, REJOIN)?;
        Ok(joined.generation_id)
    }

    async fn step(&mut self) -> Outcome {
        let generation = match self.generation {
            Some(generation) => generation,
            None => self.join().await?,
        };
        self.generation = Some(generation);
        let request = m::HeartbeatRequest::default()
            .with_group_id(Self::group())
            .with_member_id(self.id.clone())
            .with_generation_id(generation);
        let code = self.router.attempt(Self::COORDINATOR, (4, &request), REJOIN).await?.error_code;
        check(code, REJOIN).inspect_err(|_| self.generation = None)?;

        let offset = fetch_offset(&mut self.router, Self::GROUP).await? + 1;
        let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default().with_name(input());
        let request = m::OffsetCommitRequest::default()
            .with_group_id(Self::group())
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(generation)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        let response = self.router.attempt(Self::COORDINATOR, (8, &request), REJOIN).await?;
        Ok(check(response.topics[0].partitions[0].error_code, REJOIN)?)
    }
}

/// A member of a consumer, share or streams group.
struct Member {
    router: Router,
    epoch: i32,
}

impl Member {
    /// Takes the epoch from a heartbeat's response.
    fn update(&mut self, code: i16, epoch: i32) -> Outcome {
        self.epoch = if code == 0 { epoch } else { 0 };
        Ok(check(code, DROPPED)?)
    }

    async fn consumer_heartbeat(&mut self) -> Outcome {
        let request = m::ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text("consumer")))
            .with_member_id(text(MEMBER))
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_subscribed_topic_names(Some(vec![input()]))
            .with_topic_partitions(Some(Vec::new()));
        let response =
            self.router.attempt(Target::Group("consumer"), (1, &request), DROPPED).await?;
        self.update(response.error_code, response.member_epoch)
    }

    async fn streams_heartbeat(&mut self) -> Outcome {
        let subtopology = Subtopology {
            subtopology_id: text("0"),
            source_topics: vec![text(INPUT)],
            ..Subtopology::default()
        };
        let topology = Topology { epoch: 0, subtopologies: vec![subtopology] };
        let request = StreamsGroupHeartbeatRequest {
            group_id: text("streams"),
            member_id: text(MEMBER),
            member_epoch: self.epoch,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            topology: (self.epoch == 0).then_some(topology),
            active_tasks: Some(Vec::new()),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
            process_id: Some(text("process")),
            ..StreamsGroupHeartbeatRequest::default()
        };
        let response =
            self.router.attempt(Target::Group("streams"), (0, &request), DROPPED).await?;
        self.update(response.error_code, response.member_epoch)
    }

    async fn share_heartbeat(&mut self) -> Outcome {
        let request = m::ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text("share")))
            .with_member_id(text(MEMBER))
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names(Some(vec![input()]));
        let response = self.router.attempt(Target::Group("share"), (1, &request), DROPPED).await?;
        self.update(response.error_code, response.member_epoch)
    }

    /// Acquires records in a new share session, and accepts them.
    async fn consume(&mut self, topic: TopicId) -> Outcome {
        let (group, leader) = (Some(GroupId(text("share"))), Target::Leader(INPUT));
        let partitions = vec![FetchPartition::default()];
        let request = m::ShareFetchRequest::default()
            .with_group_id(group.clone())
            .with_member_id(Some(text(MEMBER)))
            .with_max_wait_ms(500)
            .with_min_bytes(1)
            .with_max_records(100)
            .with_batch_size(100)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(topic.0).with_partitions(partitions),
            ]);
        let response = self.router.attempt(leader, (1, &request), &[]).await?;
        let partitions = response.responses.iter().flat_map(|it| &it.partitions);
        let batches = Vec::from_iter(partitions.flat_map(|it| &it.acquired_records).map(|it| {
            AcknowledgementBatch::default()
                .with_first_offset(it.first_offset)
                .with_last_offset(it.last_offset)
                .with_acknowledge_types(vec![ACCEPT])
        }));
        ensure!(!batches.is_empty(), "no records");
        let partitions =
            vec![AcknowledgePartition::default().with_acknowledgement_batches(batches)];
        let topic = AcknowledgeTopic::default().with_topic_id(topic.0).with_partitions(partitions);
        let request = m::ShareAcknowledgeRequest::default()
            .with_group_id(group)
            .with_member_id(Some(text(MEMBER)))
            .with_share_session_epoch(1)
            .with_topics(vec![topic]);
        // A new leader has released the records.
        let released = &[ErrorCode::InvalidRecordState];
        let response = self.router.attempt(leader, (1, &request), released).await?;
        Ok(check(response.responses[0].partitions[0].error_code, released)?)
    }
}
