//! A streams group (KIP-1071): members run the tasks of one topology, the coordinator makes the topics that it needs and assigns.
//!
//! ```text
//!   topology + topics ─► parts with tasks ─┐
//!   what members say ─────────────────────►├─► group epoch ─► target assignment ─► each member's assignment
//!   settings of the group ─────────────────┘   +1 with each     (of that epoch)      gives up first what it is to lose,
//!                                              change                                gets what nobody has any more
//! ```
//!
//! As with consumer groups the pieces of a group are its records, and `put` puts one in its place, in any order.
//! What the topology comes to with the topics that there are is soft: it is found again by the next heartbeat.

mod assign;
pub mod config;
mod describe;
mod heartbeat;
mod leave;
mod reconcile;
mod said;
mod target;
pub mod topology;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;

use super::Undo;
use super::api::{OffsetCommit, RequestContext};
use super::kind::{Expiry, Group, GroupKind, Groups};
use super::modern::{self, LEAVE_STATIC, MemberRecord, MemberStatus, ModernGroup, Protocol};
use super::records::consumer::TargetEpoch;
use super::records::streams::{
    GroupEpoch, MemberAssignment, MemberMetadata, MemberState, StreamsRecord, Task, Tasks,
};
use crate::shard::CoordinatorRecord;
use topology::{Configured, Plan};

pub(crate) use describe::undescribed;
pub(crate) use heartbeat::failed as heartbeat_failed;
pub use heartbeat::{Beat, StreamsAnswer};

/// Why members have no tasks, or not all, while the topics are not right. With Kafka's text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Problem {
    /// Topics that others write are not there.
    MissingSourceTopics(String),
    /// Topics have numbers of partitions that do not fit.
    IncorrectlyPartitioned(String),
    /// Topics of the application itself are not there yet.
    MissingInternalTopics(String),
}

/// A member.
pub type Member = modern::Member<MemberMetadata, MemberAssignment>;

impl Member {
    /// How long it may take to give up tasks.
    fn rebalance_timeout(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.metadata.rebalance_timeout_ms).unwrap_or(0))
    }
}

/// How far the states on a member's disk are, and how far their topics.
#[derive(Clone, Debug, Default)]
struct TaskOffsets {
    offsets: BTreeMap<Task, i64>,
    ends: BTreeMap<Task, i64>,
}

/// A streams group.
pub type StreamsGroup = ModernGroup<Streams>;

/// The state that only a streams group has.
#[derive(Debug, Default)]
pub struct Streams {
    plan: Option<Plan>,
    // Soft.
    configured: Option<Arc<Configured>>,
    /// By member.
    offsets: BTreeMap<Arc<str>, TaskOffsets>,
    /// Until when the first members wait for others.
    delay: Option<Instant>,
    /// Who has asked all members to end.
    shutdown_by: Option<Arc<str>>,
    /// Grows with what members are told of each other's endpoints.
    endpoint_epoch: i32,
}

impl Streams {
    /// The configured topology, if all of its topics exist with the right partition counts.
    fn ready(&self) -> Option<&Configured> {
        self.configured.as_deref().filter(|configured| configured.problem.is_none())
    }
}

/// The group of this name, if it is a streams group.
#[must_use]
pub fn streams<'a>(groups: &'a Groups, id: &str) -> Option<&'a StreamsGroup> {
    match groups.get(id)? {
        Group::Streams(group) => Some(group),
        Group::Classic(_) | Group::Consumer(_) | Group::Share(_) => None,
    }
}

/// As [`streams`].
#[must_use]
pub(crate) fn streams_mut<'a>(groups: &'a mut Groups, id: &str) -> Option<&'a mut StreamsGroup> {
    match groups.get_mut(id)? {
        Group::Streams(group) => Some(group),
        Group::Classic(_) | Group::Consumer(_) | Group::Share(_) => None,
    }
}

impl Protocol for Streams {
    type Record = StreamsRecord;
    type Epoch = GroupEpoch;
    type Metadata = MemberMetadata;
    type Assignment = MemberAssignment;
    type Target = Tasks;

    const KIND: GroupKind = GroupKind::Streams;
    const GROUP: fn(StreamsGroup) -> Group = Group::Streams;
    const MEMBER: MemberRecord<MemberMetadata, StreamsRecord> = StreamsRecord::Member;
    const ASSIGNMENT: MemberRecord<MemberAssignment, StreamsRecord> = StreamsRecord::Assignment;
    const TARGET: MemberRecord<Arc<Tasks>, StreamsRecord> = StreamsRecord::Target;
    const TARGET_EPOCH: fn(Option<TargetEpoch>) -> StreamsRecord = StreamsRecord::TargetEpoch;
    const ENCODE: fn(&StreamsRecord, &str) -> CoordinatorRecord = StreamsRecord::write;
    const IS_TOMBSTONE: fn(&StreamsRecord) -> bool = StreamsRecord::is_tombstone;
    const APPLY: fn(&mut StreamsGroup, Instant, StreamsRecord) -> StreamsRecord = StreamsGroup::put;
    const GET: for<'a> fn(&'a Groups, &str) -> Option<&'a StreamsGroup> = streams;
    const GET_MUT: for<'a> fn(&'a mut Groups, &str) -> Option<&'a mut StreamsGroup> = streams_mut;

    fn undo(id: Arc<str>, before: StreamsRecord, clock: Instant) -> Undo {
        Undo::Streams { id, before, clock }
    }

    fn group_epoch(value: &GroupEpoch) -> i32 {
        value.epoch
    }

    fn status(member: &Member) -> MemberStatus<'_> {
        MemberStatus {
            epoch: member.assignment.epoch,
            previous_epoch: member.assignment.previous_epoch,
            instance: member.metadata.instance_id.as_ref(),
            is_stable: member.assignment.state == MemberState::Stable,
            is_revoking: member.assignment.state == MemberState::UnrevokedTasks,
            rebalance_timeout: member.rebalance_timeout(),
            classic_session: None,
        }
    }

    fn reset_epochs(assignment: &mut MemberAssignment) {
        (assignment.epoch, assignment.previous_epoch) = (0, 0);
    }

    fn has_records(&self) -> bool {
        self.plan.is_some()
    }

    fn tombstones(&self) -> Vec<StreamsRecord> {
        // Kafka removes the group with its epoch, and would keep the topology's topics indexed.
        vec![StreamsRecord::Topology(None), StreamsRecord::Epoch(None)]
    }

    fn deadline(&self) -> Option<Instant> {
        self.delay
    }
}

impl StreamsGroup {
    /// Puts one piece in its place, and gives what was there, which undoes it. Sessions of new members run from `clock`.
    pub(crate) fn put(&mut self, clock: Instant, record: StreamsRecord) -> StreamsRecord {
        let before = match record {
            StreamsRecord::Epoch(value) => {
                StreamsRecord::Epoch(std::mem::replace(&mut self.epoch, value))
            }
            StreamsRecord::TargetEpoch(value) => {
                StreamsRecord::TargetEpoch(std::mem::replace(&mut self.target_epoch, value))
            }
            StreamsRecord::Topology(value) => {
                self.protocol.configured = None;
                let before = std::mem::replace(&mut self.protocol.plan, value.map(Plan::new));
                StreamsRecord::Topology(before.map(|plan| plan.topology))
            }
            StreamsRecord::Target(id, value) => self.set_target(id, value),
            StreamsRecord::Member(id, value) => self.set_metadata(clock, id, value),
            StreamsRecord::Assignment(id, value) => self.set_assignment(clock, id, value),
        };
        if let StreamsRecord::Member(id, _) | StreamsRecord::Assignment(id, _) = &before
            && self.member(id).is_none()
        {
            self.protocol.offsets.remove(id);
            if self.member_count() == 0 {
                self.protocol.shutdown_by = None;
            }
        }
        before
    }

    /// The topology whose topics were found to be right; -1 for none.
    fn validated_epoch(&self) -> i32 {
        self.epoch.as_ref().map_or(-1, |value| value.validated_topology_epoch)
    }

    /// Where it stands, as Kafka spells it.
    #[must_use]
    pub fn state(&self) -> &'static str {
        let topology = self.protocol.plan.as_ref().map(|plan| plan.topology.epoch);
        if self.member_count() > 0 && topology != Some(self.validated_epoch()) {
            return "NotReady";
        }
        self.rebalance_state()
    }

    /// Topics that its members read.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<str>> {
        let plan = self.protocol.plan.as_ref().filter(|_| self.member_count() > 0);
        plan.into_iter().flat_map(|plan| plan.sources.keys())
    }

    /// Which of its offsets may expire: those of topics that nobody reads, from their commit on.
    #[must_use]
    pub fn expiry(&self) -> Expiry {
        Expiry { since: 0, read: self.topics().cloned().collect() }
    }

    /// Whether an offset may be committed by who asks (KIP-1251): in the member's epoch, or in an older one in which the task
    /// was its own already.
    ///
    /// # Errors
    /// The code for every partition of the request.
    pub(crate) fn check_commit(
        &self,
        context: &RequestContext,
        request: &OffsetCommit,
    ) -> Result<(), ErrorCode> {
        self.check_commit_epoch(context, request, |own, topic, partition| {
            let subtopology = self.protocol.plan.as_ref()?.sources.get(&topic.name)?;
            let task = (Arc::clone(subtopology), partition);
            own.assigned.active.get(&task).or_else(|| own.revoking.active.get(&task)).copied()
        })
    }
}

#[cfg(test)]
mod tests;
