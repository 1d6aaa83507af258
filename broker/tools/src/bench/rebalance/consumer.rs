//! Members of consumer groups (KIP-848): they say what they have as soon as it changes, and hear what they are to have.

use std::io;
use std::time::Duration;

use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, GroupId, TopicName};
use kelda_client::client::{name_of, text};
use protocol_compat::ErrorCode;

use super::{Member, RETRY, Report, Wire};

const VERSION: i16 = 1;
/// The epoch of a member that leaves.
const LEAVE: i32 = -1;

impl Member {
    /// Lives in a group whose members read `topic`, until it is told to leave.
    pub(super) async fn consume(&self, topic: &str) -> io::Result<()> {
        let mut wire = Wire::connect(self.address.clone()).await?;
        let id = format!("{}-{}", self.name, self.number);
        let base = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&self.name)))
            .with_member_id(text(&id));
        let mut leave = self.leave.clone();
        let (mut epoch, mut owned) = (0, Vec::<TopicPartitions>::new());
        // What it has that the coordinator has not heard of.
        let mut says = true;
        loop {
            let mut beat = base.clone().with_member_epoch(epoch);
            if says {
                beat = beat.with_topic_partitions(Some(owned.clone()));
            }
            if epoch == 0 {
                beat = beat
                    .with_rebalance_timeout_ms(300_000)
                    .with_subscribed_topic_names(Some(vec![TopicName(text(topic))]));
            }
            let answer = wire.call(VERSION, &beat).await?;
            match ErrorCode::from_code(answer.error_code) {
                Some(ErrorCode::None) => {}
                Some(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId) => {
                    (epoch, says) = (0, true);
                    owned.clear();
                    continue;
                }
                Some(code) if code.is_retriable() => {
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
                _ => return Err(io::Error::other(name_of(answer.error_code))),
            }
            says = answer.assignment.is_some();
            if let Some(assignment) = answer.assignment {
                let topics = assignment.topic_partitions.into_iter().map(|topic| {
                    TopicPartitions::default()
                        .with_topic_id(topic.topic_id)
                        .with_partitions(topic.partitions)
                });
                owned = topics.collect();
            }
            if says || answer.member_epoch != epoch {
                epoch = answer.member_epoch;
                let parts = owned.iter().map(|topic| topic.partitions.len()).sum();
                let report = Report { parts, ..self.report(Some(epoch)) };
                let _ = self.reports.send(report);
            }
            let pause = if says { Duration::ZERO } else { self.beat };
            tokio::select! {
                _ = leave.wait_for(|leave| *leave) => {
                    wire.call(VERSION, &base.with_member_epoch(LEAVE)).await?;
                    let _ = self.reports.send(self.report(None));
                    return Ok(());
                }
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
}
