//! A consumer of the classic protocol that behaves as Java's does, one step at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{self as m, GroupId};
use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;

use crate::group::classic::text;
use crate::group::subscription::{
    NamedPartitions, Subscription, read_assignment, write_assignment,
};
use crate::group::testkit::Story;
use crate::group::{GroupRequestBody, GroupResponse};
use crate::record_codec::encode_version;
use crate::shard::Token;

/// The assignors of a consumer that keeps its partitions during a rebalance.
pub(crate) const COOPERATIVE: &[&str] = &["cooperative-sticky"];
/// Java's default assignors. Such a consumer revokes all its partitions before it joins.
pub(crate) const BOTH: &[&str] = &["range", "cooperative-sticky"];

/// What the consumer does next.
#[derive(Debug, Default)]
enum Step {
    #[default]
    Join,
    AwaitJoin(Token),
    Sync(Box<m::JoinGroupResponse>),
    AwaitSync(Token),
    Heartbeat,
}

#[derive(Debug, Default)]
pub(crate) struct ClassicConsumer {
    pub(crate) id: String,
    pub(crate) instance: Option<String>,
    pub(crate) topics: Vec<String>,
    pub(crate) protocols: &'static [&'static str],
    pub(crate) rack: Option<&'static str>,
    pub(crate) generation: i32,
    /// The partitions that it reads.
    pub(crate) owned: NamedPartitions,
    /// The partition counts for which it assigned, if it leads.
    watched: BTreeMap<Arc<str>, i32>,
    /// A fatal error is kept in `failure`, and does not fail the test.
    pub(crate) may_fail: bool,
    pub(crate) failure: Option<ErrorCode>,
    step: Step,
}

fn partition_count(story: &Story, name: &str) -> i32 {
    let topics = &story.shard().topics;
    topics.id(name).map_or(0, |id| topics.partition_count(id))
}

fn error(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).expect("a code of Kafka's")
}

impl ClassicConsumer {
    pub(crate) fn new(topics: &[&str], protocols: &'static [&'static str]) -> Self {
        let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
        Self { topics, protocols, ..Self::default() }
    }

    /// The number of partitions that it reads.
    pub(crate) fn count(&self) -> usize {
        self.owned.values().map(BTreeSet::len).sum()
    }

    /// Whether it takes part in no rebalance.
    pub(crate) fn is_at_rest(&self) -> bool {
        matches!(self.step, Step::Heartbeat)
    }

    /// Whether it has a JoinGroup response, and has not sent its SyncGroup.
    pub(crate) fn is_about_to_sync(&self) -> bool {
        matches!(self.step, Step::Sync(_))
    }

    /// Handles a response that has arrived, or sends the next request.
    pub(crate) fn step(&mut self, story: &mut Story) {
        match &self.step {
            Step::AwaitJoin(_) | Step::AwaitSync(_) => self.listen(story),
            Step::Join => self.join(story),
            Step::Sync(joined) => {
                let joined = joined.clone();
                self.sync(story, &joined);
            }
            Step::Heartbeat => self.heartbeat(story),
        }
    }

    /// Gives up the request in flight, and joins again.
    pub(crate) fn disconnect(&mut self) {
        if !self.is_at_rest() {
            self.step = Step::Join;
        }
    }

    /// Stops reading, and joins again.
    pub(crate) fn lose_partitions(&mut self) {
        self.owned.clear();
        self.step = Step::Join;
    }

    pub(crate) fn leave(&self, story: &mut Story) {
        let request = m::LeaveGroupRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_member_id(text(&self.id));
        let token = story.ask(2, GroupRequestBody::LeaveGroup(request));
        story.answer(token);
    }

    /// Handles the response to its JoinGroup or SyncGroup, if that has arrived.
    pub(crate) fn listen(&mut self, story: &mut Story) {
        let (Step::AwaitJoin(token) | Step::AwaitSync(token)) = self.step else { return };
        match story.answers.remove(&token) {
            None => {}
            Some(GroupResponse::JoinGroup(joined)) => match error(joined.error_code) {
                ErrorCode::None => {
                    self.id = joined.member_id.to_string();
                    self.generation = joined.generation_id;
                    self.step = Step::Sync(Box::new(joined));
                }
                ErrorCode::MemberIdRequired => {
                    self.id = joined.member_id.to_string();
                    self.step = Step::Join;
                }
                code => self.fail(code),
            },
            Some(GroupResponse::SyncGroup(synced)) => match error(synced.error_code) {
                ErrorCode::None => self.take(&synced.assignment),
                code => self.fail(code),
            },
            Some(other) => panic!("{other:?}"),
        }
    }

    fn fail(&mut self, code: ErrorCode) {
        match code {
            ErrorCode::RebalanceInProgress
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress => {
                self.step = Step::Join;
            }
            ErrorCode::IllegalGeneration => self.lose_partitions(),
            ErrorCode::UnknownMemberId => {
                self.id.clear();
                self.lose_partitions();
            }
            _ if self.may_fail => self.failure = Some(code),
            _ => panic!("the consumer got the fatal error {code:?}: {self:?}"),
        }
    }

    fn take(&mut self, assignment: &[u8]) {
        let (assigned, _) = read_assignment(assignment).expect("an assignment");
        let revokes = self.owned.iter().any(|(topic, owned)| {
            !owned.is_subset(assigned.get(topic).unwrap_or(&BTreeSet::new()))
        });
        self.step = if revokes { Step::Join } else { Step::Heartbeat };
        self.owned = assigned;
    }

    fn join(&mut self, story: &mut Story) {
        if self.protocols != COOPERATIVE {
            self.lose_partitions();
        }
        let topics = Vec::from_iter(self.topics.iter().map(|topic| text(topic)));
        let since_version_2 = (self.generation, self.rack.map(text));
        let fields = ((topics, None::<Bytes>, self.owned.clone()), since_version_2);
        let metadata = encode_version(3, false, &fields);
        let protocols = self.protocols.iter().map(|name| {
            JoinGroupRequestProtocol::default()
                .with_name(text(name))
                .with_metadata(metadata.clone())
        });
        let request = m::JoinGroupRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_session_timeout_ms(10_000)
            .with_rebalance_timeout_ms(30_000)
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance.as_deref().map(text))
            .with_protocol_type(text("consumer"))
            .with_protocols(protocols.collect());
        self.step = Step::AwaitJoin(story.ask(9, GroupRequestBody::JoinGroup(request)));
    }

    fn sync(&mut self, story: &mut Story, joined: &m::JoinGroupResponse) {
        // A leader that skips the assignment watches the topics as they are now.
        let mut assignments = self.assign(story, joined);
        if joined.skip_assignment {
            assignments.clear();
        }
        let request = m::SyncGroupRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_generation_id(self.generation)
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance.as_deref().map(text))
            .with_protocol_type(joined.protocol_type.clone())
            .with_protocol_name(joined.protocol_name.clone())
            .with_assignments(assignments);
        self.step = Step::AwaitSync(story.ask(5, GroupRequestBody::SyncGroup(request)));
    }

    /// Deals each topic's partitions to its subscribers in turn. As in a cooperative assignor, a
    /// partition goes to nobody while another member owns it. A follower has nothing to assign.
    fn assign(
        &mut self,
        story: &Story,
        joined: &m::JoinGroupResponse,
    ) -> Vec<SyncGroupRequestAssignment> {
        let members = BTreeMap::from_iter(joined.members.iter().map(|member| {
            (
                member.member_id.as_str(),
                Subscription::read(&member.metadata).expect("a subscription"),
            )
        }));
        let topics = members.values().flat_map(|member| &member.topics);
        self.watched =
            topics.map(|name| (Arc::clone(name), partition_count(story, name))).collect();
        let mut assigned =
            BTreeMap::from_iter(members.keys().map(|id| (*id, NamedPartitions::new())));
        for (topic, count) in &self.watched {
            let subscribers = members.iter().filter(|(_, member)| member.topics.contains(topic));
            for (partition, (id, _)) in (0..*count).map(PartitionIndex).zip(subscribers.cycle()) {
                let is_taken = members.iter().any(|(other, member)| {
                    other != id && member.owned.get(topic).is_some_and(|it| it.contains(&partition))
                });
                if !is_taken {
                    let own = assigned.entry(id).or_default();
                    own.entry(Arc::clone(topic)).or_default().insert(partition);
                }
            }
        }
        let assignments = assigned.iter().map(|(id, own)| {
            SyncGroupRequestAssignment::default()
                .with_member_id(text(id))
                .with_assignment(write_assignment(3, own))
        });
        assignments.collect()
    }

    fn heartbeat(&mut self, story: &mut Story) {
        if self.watched.iter().any(|(name, count)| partition_count(story, name) != *count) {
            self.step = Step::Join;
            return;
        }
        let request = m::HeartbeatRequest::default()
            .with_group_id(GroupId(text("g")))
            .with_generation_id(self.generation)
            .with_member_id(text(&self.id))
            .with_group_instance_id(self.instance.as_deref().map(text));
        let token = story.ask(4, GroupRequestBody::Heartbeat(request));
        let GroupResponse::Heartbeat(response) = story.answer(token) else {
            panic!("no Heartbeat")
        };
        if response.error_code != 0 {
            self.fail(error(response.error_code));
        }
    }
}

impl Story {
    /// Lets classic consumers take steps in turn until `is_done` holds.
    pub(crate) fn run_until(
        &mut self,
        members: &mut [&mut ClassicConsumer],
        is_done: impl Fn(&[&mut ClassicConsumer]) -> bool,
    ) {
        for turn in 0..200 * members.len() {
            if is_done(members) {
                return;
            }
            members[turn % members.len()].step(self);
            self.sleep_ms(100);
        }
        panic!("the consumers did not get there: {members:#?}");
    }

    /// Lets classic consumers take steps until they are at rest, with these numbers of partitions.
    pub(crate) fn run_to(&mut self, members: &mut [&mut ClassicConsumer], counts: &[usize]) {
        self.run_until(members, |members| {
            members.iter().zip(counts).all(|(it, count)| it.is_at_rest() && it.count() == *count)
        });
    }
}
