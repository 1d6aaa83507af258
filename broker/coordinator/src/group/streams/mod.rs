//! A streams group (KIP-1071): members run the tasks of one topology, the coordinator makes the topics that it needs and assigns.
//!
//! ```text
//!   topology + topics ─► parts with tasks ─┐
//!   what members say ─────────────────────►├─► group epoch ─► target assignment ─► each member's assignment
//!   settings of the group ─────────────────┘   +1 with each     (of that epoch)      gives up first what it is to lose,
//!                                              change                                gets what nobody has any more
//! ```
//!
//! As with consumer groups the pieces of a group are its records, and [`StreamsGroup::put`] puts one in its place, in any order.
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

use super::api::{OffsetCommit, OffsetFetch, RequestContext};
use super::kind::{Expiry, Group, Groups};
use super::records::consumer::TargetEpoch;
use super::records::streams::{
    GroupEpoch, MemberAssignment, MemberMetadata, MemberState, StreamsRecord, Task, Tasks,
};
use super::timers::{SESSION, Timers};
use super::{Fx, Refused};

pub(crate) use describe::undescribed;
pub(crate) use heartbeat::failed as heartbeat_failed;
pub use heartbeat::{Beat, StreamsAnswer};
use topology::{Configured, Plan};

/// The epoch with which a static member goes away to come back.
const LEAVE_STATIC: i32 = -2;
/// The epoch of a group and of its target assignment before they have records.
const FIRST_EPOCH: i32 = 1;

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
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Member {
    /// What it says of itself.
    pub metadata: MemberMetadata,
    /// What it has.
    pub assignment: MemberAssignment,
}

impl Member {
    /// How long it may take to give up tasks.
    fn rebalance_timeout(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.metadata.rebalance_timeout_ms).unwrap_or(0))
    }

    /// Until when it must have given up what it is to lose.
    fn revokes_until(&self, clock: Instant) -> Option<Instant> {
        let revokes = self.assignment.state == MemberState::UnrevokedTasks;
        revokes.then(|| clock + self.rebalance_timeout())
    }
}

/// A member's records; it is there while it has one.
#[derive(Debug, Default)]
struct Slot {
    member: Member,
    has_metadata: bool,
    has_assignment: bool,
}

/// How far the states on a member's disk are, and how far their topics.
#[derive(Clone, Debug, Default)]
struct TaskOffsets {
    offsets: BTreeMap<Task, i64>,
    ends: BTreeMap<Task, i64>,
}

/// A streams group.
#[derive(Debug)]
pub struct StreamsGroup {
    /// Its name.
    pub id: Arc<str>,
    epoch: Option<GroupEpoch>,
    target_epoch: Option<TargetEpoch>,
    plan: Option<Plan>,
    slots: BTreeMap<Arc<str>, Slot>,
    targets: BTreeMap<Arc<str>, Arc<Tasks>>,
    /// Static members by instance; follows from the records.
    instances: BTreeMap<Arc<str>, Arc<str>>,
    // Soft.
    timers: Timers,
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
pub fn streams_mut<'a>(groups: &'a mut Groups, id: &str) -> Option<&'a mut StreamsGroup> {
    match groups.get_mut(id)? {
        Group::Streams(group) => Some(group),
        Group::Classic(_) | Group::Consumer(_) | Group::Share(_) => None,
    }
}

impl StreamsGroup {
    /// A group without records.
    #[must_use]
    pub fn new(id: Arc<str>) -> Self {
        Self {
            id,
            epoch: None,
            target_epoch: None,
            plan: None,
            slots: BTreeMap::new(),
            targets: BTreeMap::new(),
            instances: BTreeMap::new(),
            timers: Timers::default(),
            configured: None,
            offsets: BTreeMap::new(),
            delay: None,
            shutdown_by: None,
            endpoint_epoch: 0,
        }
    }

    /// Puts one piece in its place, and gives what was there, which undoes it. Sessions of new members run from `clock`.
    pub(crate) fn put(&mut self, clock: Instant, record: StreamsRecord) -> StreamsRecord {
        match record {
            StreamsRecord::Epoch(value) => {
                StreamsRecord::Epoch(std::mem::replace(&mut self.epoch, value))
            }
            StreamsRecord::TargetEpoch(value) => {
                StreamsRecord::TargetEpoch(std::mem::replace(&mut self.target_epoch, value))
            }
            StreamsRecord::Topology(value) => {
                self.configured = None;
                let before = std::mem::replace(&mut self.plan, value.map(Plan::new));
                StreamsRecord::Topology(before.map(|plan| plan.topology))
            }
            StreamsRecord::Target(id, value) => {
                let before = match value {
                    Some(value) => self.targets.insert(Arc::clone(&id), value),
                    None => self.targets.remove(&id),
                };
                StreamsRecord::Target(id, before)
            }
            StreamsRecord::Member(id, value) => {
                let slot = self.slots.entry(Arc::clone(&id)).or_default();
                let had = std::mem::replace(&mut slot.has_metadata, value.is_some());
                let after = value.unwrap_or_default();
                let instance = after.instance_id.clone();
                let before = std::mem::replace(&mut slot.member.metadata, after);
                if let Some(old) = &before.instance_id
                    && self.instances.get(old) == Some(&id)
                {
                    self.instances.remove(old);
                }
                if let Some(instance) = instance {
                    self.instances.insert(instance, Arc::clone(&id));
                }
                self.settle_member(clock, &id);
                StreamsRecord::Member(id, had.then_some(before))
            }
            StreamsRecord::Assignment(id, value) => {
                let slot = self.slots.entry(Arc::clone(&id)).or_default();
                let had = std::mem::replace(&mut slot.has_assignment, value.is_some());
                let after = value.unwrap_or_default();
                let before = std::mem::replace(&mut slot.member.assignment, after);
                self.settle_member(clock, &id);
                let until = self.member(&id).and_then(|member| member.revokes_until(clock));
                self.timers.revoke(&id, until);
                StreamsRecord::Assignment(id, had.then_some(before))
            }
        }
    }

    fn settle_member(&mut self, clock: Instant, id: &Arc<str>) {
        let slot = self.slots.get(id);
        if slot.is_some_and(|slot| slot.has_metadata || slot.has_assignment) {
            self.timers.begin(id, clock + SESSION);
            return;
        }
        self.slots.remove(id);
        self.timers.forget(id);
        self.offsets.remove(id);
        if self.slots.is_empty() {
            self.shutdown_by = None;
        }
    }

    /// Whether nothing is left of it.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.epoch.is_none()
            && self.target_epoch.is_none()
            && self.plan.is_none()
            && self.slots.is_empty()
            && self.targets.is_empty()
    }

    /// Grows when the target assignment has to be made anew.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.epoch.as_ref().map_or(FIRST_EPOCH, |value| value.epoch)
    }

    /// The group's epoch that the target assignment was made for.
    #[must_use]
    pub fn target_epoch(&self) -> i32 {
        self.target_epoch.map_or(FIRST_EPOCH, |value| value.epoch)
    }

    /// The topology whose topics were found to be right; -1 for none.
    fn validated_epoch(&self) -> i32 {
        self.epoch.as_ref().map_or(-1, |value| value.validated_topology_epoch)
    }

    /// A member.
    #[must_use]
    pub fn member(&self, id: &str) -> Option<&Member> {
        self.slots.get(id).map(|slot| &slot.member)
    }

    /// Members in the order of their ids.
    pub fn members(&self) -> impl Iterator<Item = (&Arc<str>, &Member)> {
        self.slots.iter().map(|(id, slot)| (id, &slot.member))
    }

    /// How many members it has.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.slots.len()
    }

    /// The member that is this instance.
    fn static_member(&self, instance: &str) -> Option<(&Arc<str>, &Member)> {
        let id = self.instances.get(instance)?;
        Some((id, self.member(id)?))
    }

    /// What a member is to get.
    fn target(&self, id: &str) -> Arc<Tasks> {
        self.targets.get(id).cloned().unwrap_or_default()
    }

    /// Where it stands, as Kafka spells it.
    #[must_use]
    pub fn state(&self) -> &'static str {
        if self.slots.is_empty() {
            return "Empty";
        }
        let topology = self.plan.as_ref().map(|plan| plan.topology.epoch);
        if topology != Some(self.validated_epoch()) {
            return "NotReady";
        }
        let target = self.target_epoch();
        if self.epoch() > target {
            return "Assigning";
        }
        let settled = |member: &Member| {
            member.assignment.state == MemberState::Stable && member.assignment.epoch == target
        };
        if self.members().all(|(_, member)| settled(member)) { "Stable" } else { "Reconciling" }
    }

    /// Topics that its members read.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<str>> {
        let plan = self.plan.as_ref().filter(|_| !self.slots.is_empty());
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
    pub fn check_commit(
        &self,
        context: &RequestContext,
        request: &OffsetCommit,
    ) -> Result<(), ErrorCode> {
        let epoch = request.generation_id;
        // An administrator.
        if (epoch < 0 && self.slots.is_empty()) || request.is_of_unnamed_producer() {
            return Ok(());
        }
        let member = self.member(&request.member_id).ok_or(ErrorCode::UnknownMemberId)?;
        if context.api_version < 9 && request.transaction.is_none() {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let own = &member.assignment;
        if epoch == own.epoch {
            return Ok(());
        }
        let stale = ErrorCode::StaleMemberEpoch;
        if epoch > own.epoch {
            return Err(stale);
        }
        let sources = &self.plan.as_ref().ok_or(stale)?.sources;
        for topic in &request.topics {
            let part = sources.get(&topic.name).ok_or(stale)?;
            for partition in &topic.partitions {
                let task = (Arc::clone(part), partition.partition);
                let since = [&own.assigned, &own.revoking];
                let since = since.iter().find_map(|owned| owned.active.get(&task));
                if since.is_none_or(|since| epoch < *since) {
                    return Err(stale);
                }
            }
        }
        Ok(())
    }

    /// Whether offsets may be read by who asks.
    ///
    /// # Errors
    /// The code for the whole group.
    pub fn check_fetch(&self, request: &OffsetFetch) -> Result<(), ErrorCode> {
        if request.member_id.is_none() && request.member_epoch < 0 {
            return Ok(());
        }
        let member = request.member_id.as_deref().and_then(|id| self.member(id));
        let member = member.ok_or(ErrorCode::UnknownMemberId)?;
        if request.member_epoch == member.assignment.epoch {
            return Ok(());
        }
        Err(ErrorCode::StaleMemberEpoch)
    }

    /// The records that take the group away.
    pub fn put_tombstones(&self, fx: &mut Fx) {
        let mut put = |record: StreamsRecord| fx.records.push(record.write(&self.id));
        for id in self.slots.keys() {
            put(StreamsRecord::Assignment(Arc::clone(id), None));
        }
        for id in self.targets.keys() {
            put(StreamsRecord::Target(Arc::clone(id), None));
        }
        put(StreamsRecord::TargetEpoch(None));
        for id in self.slots.keys() {
            put(StreamsRecord::Member(Arc::clone(id), None));
        }
        put(StreamsRecord::Epoch(None));
        put(StreamsRecord::Topology(None));
    }

    /// Begins all sessions anew.
    pub fn begin_sessions(&mut self, clock: Instant, session: Duration) {
        for (id, slot) in &self.slots {
            self.timers.touch(id, clock + session);
            self.timers.revoke(id, slot.member.revokes_until(clock));
        }
    }

    /// When something of it is due next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        [self.timers.next(), self.delay].into_iter().flatten().min()
    }

    fn no_member(&self, id: &str) -> Refused {
        let message = format!("Member {id} is not a member of group {}.", self.id);
        Refused::new(ErrorCode::UnknownMemberId, message)
    }
}

#[cfg(test)]
mod tests;
