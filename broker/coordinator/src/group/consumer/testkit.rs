//! Members as clients are: they take what they are given, give up first what they lose, and say so.

mod classic;

use std::collections::BTreeSet;

use kafka_protocol::messages as m;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{GroupId, TopicName};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

use crate::group::classic::text;
use crate::group::testkit::Story;
use crate::group::{GroupRequestBody, GroupResponse};

pub(crate) use classic::{BOTH, COOPERATIVE, ClassicConsumer};

/// Partitions of one owner.
pub(crate) type Owned = BTreeSet<(TopicId, PartitionIndex)>;

/// A client of the consumer protocol.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consumer {
    pub(crate) id: String,
    pub(crate) instance: Option<String>,
    pub(crate) topics: Vec<String>,
    pub(crate) regex: Option<String>,
    pub(crate) assignor: Option<&'static str>,
    /// As it was told last; 0 to join.
    pub(crate) epoch: i32,
    pub(crate) owned: Owned,
    /// What it has said last that it owns; `None` when it does not know what was heard.
    pub(crate) said: Option<Owned>,
}

impl Consumer {
    pub(crate) fn new(id: &str, topics: &[&str]) -> Self {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        Self { id: id.to_owned(), topics, ..Self::default() }
    }

    /// The next heartbeat: in full when it joins or has lost an answer, else only what has changed.
    pub(crate) fn request(&self) -> m::ConsumerGroupHeartbeatRequest {
        let request = m::ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_member_id(text(&self.id))
            .with_instance_id(self.instance.as_deref().map(text))
            .with_member_epoch(self.epoch);
        let changed = self.epoch == 0 || self.said.as_ref() != Some(&self.owned);
        let request = request.with_topic_partitions(changed.then(|| on_wire(&self.owned)));
        if self.epoch != 0 && self.said.is_some() {
            return request;
        }
        let names = self.topics.iter().map(|topic| TopicName(text(topic))).collect();
        request
            .with_rebalance_timeout_ms(60_000)
            .with_subscribed_topic_names(self.regex.is_none().then_some(names))
            .with_subscribed_topic_regex(self.regex.as_deref().map(text))
            .with_server_assignor(self.assignor.map(text))
    }

    /// Says what it has and takes what it is told; gives the code.
    pub(crate) fn beat(&mut self, story: &mut Story) -> ErrorCode {
        let request = self.request();
        let answer = story.beat(request);
        self.said = Some(self.owned.clone());
        self.take(&answer)
    }

    /// Takes an answer.
    pub(crate) fn take(&mut self, answer: &m::ConsumerGroupHeartbeatResponse) -> ErrorCode {
        let code = ErrorCode::from_code(answer.error_code).expect("a code of Kafka's");
        match code {
            ErrorCode::None => {
                self.epoch = answer.member_epoch;
                if let Some(assignment) = &answer.assignment {
                    let topics = assignment.topic_partitions.iter();
                    self.owned = topics
                        .flat_map(|t| {
                            let id = TopicId(t.topic_id);
                            t.partitions.iter().map(move |p| (id, PartitionIndex(*p)))
                        })
                        .collect();
                }
            }
            ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId => {
                self.epoch = 0;
                self.owned.clear();
                self.said = None;
            }
            _ => {}
        }
        code
    }

    /// How many partitions it has.
    pub(crate) fn count(&self) -> usize {
        self.owned.len()
    }

    /// Leaves; a static member for good.
    pub(crate) fn leave(&mut self, story: &mut Story, epoch: i32) -> ErrorCode {
        let answer = story.beat(self.request().with_member_epoch(epoch));
        self.epoch = 0;
        self.owned.clear();
        self.said = None;
        ErrorCode::from_code(answer.error_code).expect("a code of Kafka's")
    }
}

fn on_wire(owned: &Owned) -> Vec<TopicPartitions> {
    let topics: BTreeSet<TopicId> = owned.iter().map(|(topic, _)| *topic).collect();
    let topics = topics.into_iter().map(|topic| {
        let own = owned.iter().filter(|(id, _)| *id == topic).map(|(_, partition)| partition.0);
        TopicPartitions::default().with_topic_id(topic.0).with_partitions(own.collect())
    });
    topics.collect()
}

impl Story {
    /// Sends a heartbeat of the newest version.
    pub(crate) fn beat(
        &mut self,
        request: m::ConsumerGroupHeartbeatRequest,
    ) -> m::ConsumerGroupHeartbeatResponse {
        let token = self.ask(1, GroupRequestBody::ConsumerGroupHeartbeat(request));
        match self.answer(token) {
            GroupResponse::ConsumerGroupHeartbeat(answer) => answer,
            other => panic!("{other:?}"),
        }
    }

    /// Lets all of them beat until nothing changes for any.
    pub(crate) fn settle(&mut self, members: &mut [&mut Consumer]) {
        for _ in 0..40 {
            // Longer than the interval between two target assignments.
            self.sleep_ms(1_100);
            let mut moved = false;
            for member in members.iter_mut() {
                let before = (member.epoch, member.owned.clone(), member.said.clone());
                member.beat(self);
                moved |= before != (member.epoch, member.owned.clone(), member.said.clone());
            }
            if !moved {
                return;
            }
        }
        panic!("no rest: {members:#?}");
    }
}
