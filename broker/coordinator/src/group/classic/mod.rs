//! The state of one classic group: members, generation, who waits for whom.
//!
//! ```text
//!   Empty ──join──► PreparingRebalance ──all joined, or time is up──► CompletingRebalance ──leader's sync──► Stable
//!     ▲                  ▲     │                                            │                                  │
//!     └── no members ────┼─────┘◄───────────── join, leave, time-out ───────┴──────────────────────────────────┘
//! ```

mod invited;
mod join;
mod leave;
mod sync;
mod triggers;
mod watch;

pub(crate) use join::{heartbeat_response, join_failed, sync_failed};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use indexmap::IndexMap;
use kafka_protocol::messages::JoinGroupResponse;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;

use super::api::OffsetCommit;
use super::kind::{Expiry, Readers};
use super::records::{GroupValue, MemberValue, group_record};
use super::subscription::{Subscription, read_assignment};
use super::{Fx, GroupResponse, visits};
use crate::shard::{Now, Token};
use invited::Invited;

/// `protocol.type` of consumers, whose subscriptions the coordinator can read.
const CONSUMER: &str = "consumer";

/// Where a group stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// No members; may hold offsets.
    Empty,
    /// Waits for its members to join.
    PreparingRebalance,
    /// Waits for the leader's assignment.
    CompletingRebalance,
    /// Members have their assignments.
    Stable,
}

impl State {
    /// Kafka's spelling.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// A member of a group.
#[derive(Clone, Debug)]
pub struct Member {
    /// `group.instance.id` of a static member.
    pub instance_id: Option<Arc<str>>,
    /// Who it is by its own account.
    pub client_id: Arc<str>,
    /// Its address.
    pub client_host: Arc<str>,
    /// How long it may take to join a rebalance.
    pub rebalance_timeout: Duration,
    /// How long it may be silent.
    pub session_timeout: Duration,
    /// Assignors that it knows, best first, each with its subscription.
    pub protocols: Vec<(Arc<str>, Bytes)>,
    /// What the leader gave it.
    pub assignment: Bytes,
    /// Its JoinGroup that waits for the others.
    pub joining: Option<Token>,
    /// Its SyncGroup that waits for the leader.
    pub syncing: Option<Token>,
    /// It has not been through a rebalance yet.
    pub is_new: bool,
    /// It has asked for its part of this generation.
    pub has_synced: bool,
    /// When it is taken for dead.
    pub deadline: Instant,
}

impl Member {
    /// Its subscription for one assignor.
    #[must_use]
    pub fn metadata(&self, protocol: &str) -> Bytes {
        let found = self.protocols.iter().find(|(name, _)| **name == *protocol);
        found.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }

    /// Whether it is excused from heartbeats: it waits for us.
    fn is_waiting(&self) -> bool {
        self.joining.is_some() || self.syncing.is_some()
    }

    /// `None` while the member needs no heartbeats.
    fn session_end(&self) -> Option<Instant> {
        visits::count();
        (self.is_new || !self.is_waiting()).then_some(self.deadline)
    }

    fn knows(&self, protocol: &str) -> bool {
        visits::count();
        self.protocols.iter().any(|(name, _)| **name == *protocol)
    }
}

/// The time until which a rebalance waits for members.
#[derive(Clone, Copy, Debug)]
pub struct JoinTimer {
    /// When it ends.
    pub deadline: Instant,
    /// The first rebalance of an empty group: waits for more members, up to this much longer.
    pub initial_left: Option<Duration>,
}

/// A classic group.
#[derive(Debug)]
pub struct ClassicGroup {
    /// Its name.
    pub id: Arc<str>,
    /// Where it stands.
    pub state: State,
    /// Since when, in milliseconds of the wall clock.
    pub state_since: i64,
    /// `consumer`, `connect`, ...; `None` for a group that only holds offsets.
    pub protocol_type: Option<Arc<str>>,
    /// The assignor chosen by the last rebalance.
    pub protocol: Option<Arc<str>>,
    /// Grows with each rebalance.
    pub generation: i32,
    /// The member that assigns.
    pub leader: Option<Arc<str>>,
    /// Members in the order in which they came; the last takes the position of one that leaves.
    pub members: IndexMap<Arc<str>, Member>,
    /// Static members.
    pub instances: BTreeMap<Arc<str>, Arc<str>>,
    /// Ids that were given out.
    pub invited: Invited,
    /// The members that the group waits for.
    watch: watch::Watch,
    /// Of a rebalance under way.
    pub join_timer: Option<JoinTimer>,
    /// Until when every member of this generation must have synced.
    pub sync_deadline: Option<Instant>,
    /// A member came during the first rebalance's wait.
    pub new_member_added: bool,
    /// The group was a consumer group and has had no join phase since, so its leader does not know
    /// that it leads. The record of such a group has members and no leader.
    pub is_downgraded: bool,
    /// When the coordinator looks for partitions that a static leader has missed.
    pub partition_check: Option<Instant>,
}

impl ClassicGroup {
    /// An empty group.
    #[must_use]
    pub fn new(id: Arc<str>, state_since: i64) -> Self {
        Self {
            id,
            state: State::Empty,
            state_since,
            protocol_type: None,
            protocol: None,
            generation: 0,
            leader: None,
            members: IndexMap::new(),
            instances: BTreeMap::new(),
            invited: Invited::default(),
            watch: watch::Watch::default(),
            join_timer: None,
            sync_deadline: None,
            new_member_added: false,
            is_downgraded: false,
            partition_check: None,
        }
    }

    /// A group as its record has it. Sessions begin anew.
    #[must_use]
    pub(crate) fn from_record(id: Arc<str>, value: GroupValue, now: Instant) -> Self {
        let mut group = Self::new(id, value.current_state_timestamp);
        group.generation = value.generation;
        group.protocol_type = (!value.protocol_type.is_empty()).then_some(value.protocol_type);
        group.protocol = value.protocol;
        let first = value.members.first().map(|member| Arc::clone(&member.member_id));
        group.is_downgraded = value.leader.is_none() && first.is_some();
        group.leader = value.leader.or(first);
        let protocol = group.protocol.clone().unwrap_or_default();
        for member in value.members {
            let timeout = |ms: i32| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
            if let Some(instance) = &member.group_instance_id {
                group.instances.insert(Arc::clone(instance), Arc::clone(&member.member_id));
            }
            let session_timeout = timeout(member.session_timeout_ms);
            group.members.insert(
                member.member_id,
                Member {
                    instance_id: member.group_instance_id,
                    client_id: member.client_id,
                    client_host: member.client_host,
                    rebalance_timeout: timeout(member.rebalance_timeout_ms),
                    session_timeout,
                    protocols: vec![(Arc::clone(&protocol), member.subscription)],
                    assignment: member.assignment,
                    joining: None,
                    syncing: None,
                    is_new: false,
                    has_synced: true,
                    deadline: now + session_timeout,
                },
            );
        }
        group.state = if group.members.is_empty() { State::Empty } else { State::Stable };
        group
    }

    /// The group as its record keeps it.
    #[must_use]
    pub(crate) fn to_record(&self) -> GroupValue {
        let millis = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
        let protocol = self.protocol.clone().unwrap_or_default();
        let members = self.members.iter().map(|(id, member)| MemberValue {
            member_id: Arc::clone(id),
            group_instance_id: member.instance_id.clone(),
            client_id: Arc::clone(&member.client_id),
            client_host: Arc::clone(&member.client_host),
            rebalance_timeout_ms: millis(member.rebalance_timeout),
            session_timeout_ms: millis(member.session_timeout),
            subscription: member.metadata(&protocol),
            assignment: member.assignment.clone(),
        });
        GroupValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone().filter(|_| !self.is_downgraded),
            current_state_timestamp: self.state_since,
            members: members.collect(),
        }
    }

    /// Begins all sessions anew.
    pub(crate) fn begin_sessions(&mut self, now: Instant) {
        self.watch.reset();
        for member in self.members.values_mut() {
            member.deadline = now + member.session_timeout;
        }
    }

    /// Whether it has no members.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.state == State::Empty
    }

    /// Whether an offset may be committed by who asks, whose session goes on then.
    ///
    /// # Errors
    /// The code for every partition of the request.
    pub(crate) fn check_commit(
        &mut self,
        now: Now,
        request: &OffsetCommit,
    ) -> Result<(), ErrorCode> {
        if request.generation_id < 0 && self.is_empty() {
            return Ok(());
        }
        let is_member = request.generation_id >= 0
            || !request.member_id.is_empty()
            || request.group_instance_id.is_some();
        let in_transaction = request.transaction.is_some();
        if !is_member {
            // Producers could not always say for whom they commit.
            return if in_transaction { Ok(()) } else { Err(ErrorCode::UnknownMemberId) };
        }
        self.check_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != self.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        if in_transaction {
            return Ok(());
        }
        if self.state == State::CompletingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.touch(&request.member_id, now.clock);
        Ok(())
    }

    /// Which of its offsets may expire; `None` for none.
    #[must_use]
    pub fn expiry(&self) -> Option<Expiry> {
        match (&self.protocol_type, self.state) {
            // Consumers that manage their partitions themselves.
            (None, _) => Some(Expiry::default()),
            // From when the group became empty, if that was after the commit.
            (Some(_), State::Empty) => {
                Some(Expiry { since: self.state_since, read: BTreeSet::new() })
            }
            // Members are there: only topics that they no longer read.
            (Some(_), State::Stable) => Some(Expiry { since: 0, read: self.subscribed()? }),
            (Some(_), State::PreparingRebalance | State::CompletingRebalance) => None,
        }
    }

    /// Whose offsets may not be deleted.
    ///
    /// # Errors
    /// NON_EMPTY_GROUP where its members are no consumers.
    pub fn readers(&self) -> Result<Readers, ErrorCode> {
        if self.is_empty() {
            return Ok(Readers::Of(BTreeSet::new()));
        }
        if self.protocol_type.as_deref() != Some(CONSUMER) {
            return Err(ErrorCode::NonEmptyGroup);
        }
        Ok(self.subscribed().map_or(Readers::Unknown, Readers::Of))
    }

    /// The topics that the members of a consumer group read; `None` where that cannot be told.
    fn subscribed(&self) -> Option<BTreeSet<Arc<str>>> {
        if self.protocol_type.as_deref() != Some(CONSUMER) {
            return None;
        }
        let protocol = self.protocol.clone()?;
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            topics.append(&mut Subscription::read(&member.metadata(&protocol)).ok()?.topics);
        }
        Some(topics)
    }

    /// Whether a consumer joined with a partition that its assignment lacks. A cooperative assignor
    /// gives that partition to nobody until the member has revoked it and joined again.
    fn is_revoking(&self, member: &Member) -> bool {
        let metadata = member.metadata(self.protocol.as_deref().unwrap_or_default());
        let (Some(CONSUMER), Ok(subscription), Ok((assigned, _))) = (
            self.protocol_type.as_deref(),
            Subscription::read(&metadata),
            read_assignment(&member.assignment),
        ) else {
            return false;
        };
        subscription.owned.iter().any(|(topic, owned)| {
            owned.iter().any(|it| assigned.get(topic).is_none_or(|kept| !kept.contains(it)))
        })
    }

    /// The record that takes the group away.
    pub(crate) fn put_tombstones(&self, fx: &mut Fx) {
        fx.records.push(group_record(&self.id, None));
    }

    /// Takes back the requests that wait for something, answered with `code`.
    pub fn give_up(&mut self, code: ErrorCode, out: &mut Vec<(Token, GroupResponse)>) {
        self.watch.reset();
        for (id, member) in &mut self.members {
            if let Some(token) = member.joining.take() {
                out.push((token, join_failed(id, code)));
            }
            if let Some(token) = member.syncing.take() {
                out.push((token, sync_failed(code)));
            }
        }
    }

    /// Goes to another state.
    pub(crate) fn become_state(&mut self, state: State, wall: i64) {
        self.state = state;
        self.state_since = wall;
        self.watch.reset();
    }

    /// Whether a member is the leader.
    #[must_use]
    pub fn is_leader(&self, member: &str) -> bool {
        self.leader.as_deref() == Some(member)
    }

    /// Whether a member with these assignors may join.
    #[must_use]
    pub fn supports(&self, protocol_type: &str, protocols: &[(Arc<str>, Bytes)]) -> bool {
        if self.members.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        // The members have an assignor in common, which is among those of any one of them.
        let covers = |(_, member): (_, &Member)| {
            let is_offered = |(known, _): &(_, _)| protocols.iter().any(|(name, _)| name == known);
            !member.protocols.is_empty() && member.protocols.iter().all(is_offered)
        };
        self.protocol_type.as_deref() == Some(protocol_type)
            && (self.members.first().into_iter().chain(self.members.last()).any(covers)
                || protocols.iter().any(|(name, _)| self.everyone_knows(name)))
    }

    fn everyone_knows(&self, protocol: &str) -> bool {
        self.members.values().all(|member| member.knows(protocol))
    }

    /// The assignor that most members like best of those that all know; the leader's order decides a tie.
    #[must_use]
    pub(crate) fn select_protocol(&self) -> Option<Arc<str>> {
        let mut votes: IndexMap<Arc<str>, usize> = IndexMap::new();
        let mut common: BTreeMap<&str, bool> = BTreeMap::new();
        for member in self.members.values() {
            let mut protocols = member.protocols.iter();
            let best = protocols
                .find(|(name, _)| *common.entry(name).or_insert_with(|| self.everyone_knows(name)));
            if let Some((name, _)) = best {
                *votes.entry(Arc::clone(name)).or_default() += 1;
            }
        }
        let most = votes.values().copied().max()?;
        votes.into_iter().find(|(_, count)| *count == most).map(|(name, _)| name)
    }

    /// Checks that a request comes from who it says.
    ///
    /// # Errors
    /// FENCED_INSTANCE_ID for a static member that was replaced, UNKNOWN_MEMBER_ID for one that is not there.
    pub(crate) fn check_member(
        &self,
        member: &str,
        instance: Option<&str>,
    ) -> Result<(), ErrorCode> {
        if let Some(instance) = instance {
            let current = self.instances.get(instance).ok_or(ErrorCode::UnknownMemberId)?;
            if **current != *member {
                return Err(ErrorCode::FencedInstanceId);
            }
        }
        if self.members.contains_key(member) { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
    }

    /// The longest time that a member may take to join.
    #[must_use]
    pub(crate) fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.rebalance_timeout).max().unwrap_or_default()
    }

    /// The members with their subscriptions, for the leader.
    #[must_use]
    pub fn subscriptions(&self) -> Vec<JoinGroupResponseMember> {
        let protocol = self.protocol.clone().unwrap_or_default();
        let members = self.members.iter().map(|(id, member)| {
            JoinGroupResponseMember::default()
                .with_member_id(text(id))
                .with_group_instance_id(member.instance_id.as_deref().map(text))
                .with_metadata(member.metadata(&protocol))
        });
        members.collect()
    }

    /// The answer to a member that is part of this generation.
    #[must_use]
    pub fn joined(&self, member: &str, with_members: bool) -> JoinGroupResponse {
        JoinGroupResponse::default()
            .with_generation_id(self.generation)
            .with_protocol_type(self.protocol_type.as_deref().map(text))
            .with_protocol_name(Some(text(self.protocol.as_deref().unwrap_or_default())))
            .with_leader(text(self.leader.as_deref().unwrap_or_default()))
            .with_member_id(text(member))
            .with_members(if with_members { self.subscriptions() } else { Vec::new() })
    }

    /// Begins a session anew: something was heard of the member.
    pub fn touch(&mut self, member: &str, now: Instant) {
        let Some((_, id, member)) = self.members.get_full_mut(member) else { return };
        let before = std::mem::replace(&mut member.deadline, now + member.session_timeout);
        if member.deadline < before {
            self.watch.note(id, member.deadline);
        }
    }

    /// When something is due next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.members.values().filter_map(Member::session_end).chain(self.timers()).min()
    }

    /// The deadlines other than those of sessions.
    fn timers(&self) -> impl Iterator<Item = Instant> {
        let join = self.join_timer.map(|timer| timer.deadline);
        [self.invited.next_deadline(), join, self.sync_deadline, self.partition_check]
            .into_iter()
            .flatten()
    }
}

/// Text for the wire.
#[must_use]
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
