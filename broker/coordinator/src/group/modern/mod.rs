//! The state that consumer, share and streams groups have in common.
//!
//! In all three protocols the coordinator bumps a group epoch, computes a target assignment for
//! that epoch, and moves each member towards its target. A [`Protocol`] adds the rest.

pub(super) mod config;
pub(super) mod heartbeat;
mod offsets;
mod records;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::kind::{Group, GroupKind, Groups};
use super::records::consumer::TargetEpoch;
use super::timers::Timers;
use super::{Undo, visits};
use crate::shard::CoordinatorRecord;

/// The member epoch with which a static member leaves temporarily.
pub(super) const LEAVE_STATIC: i32 = -2;
/// The group epoch and the assignment epoch before their first records.
const FIRST_EPOCH: i32 = 1;

/// Builds the record of a member id and a value.
pub(super) type MemberRecord<V, R> = fn(Arc<str>, Option<V>) -> R;

/// The records of one group type. The implementing type holds the state that only this type has.
pub trait Protocol: Debug + Default {
    /// Any record of the group.
    type Record;
    /// The value of the group epoch record.
    type Epoch: Clone + Debug;
    /// A member's subscription and client details.
    type Metadata: Clone + Debug + Default;
    /// A member's current assignment.
    type Assignment: Clone + Debug + Default;
    /// A member's target assignment.
    type Target: Debug + Default + PartialEq;

    /// The group type.
    const KIND: GroupKind;
    /// The variant of [`Group`].
    const GROUP: fn(ModernGroup<Self>) -> Group;
    /// Builds a member metadata record.
    const MEMBER: MemberRecord<Self::Metadata, Self::Record>;
    /// Builds a current assignment record.
    const ASSIGNMENT: MemberRecord<Self::Assignment, Self::Record>;
    /// Builds a target assignment record.
    const TARGET: MemberRecord<Arc<Self::Target>, Self::Record>;
    /// Builds an assignment epoch record.
    const TARGET_EPOCH: fn(Option<TargetEpoch>) -> Self::Record;
    /// Encodes a record of the named group.
    const ENCODE: fn(&Self::Record, &str) -> CoordinatorRecord;
    /// Whether a record deletes its key.
    const IS_TOMBSTONE: fn(&Self::Record) -> bool;
    /// Applies a record and returns the record that undoes it.
    const APPLY: fn(&mut ModernGroup<Self>, Instant, Self::Record) -> Self::Record;
    /// Finds a group of this type.
    const GET: for<'a> fn(&'a Groups, &str) -> Option<&'a ModernGroup<Self>>;
    /// Finds a group of this type to change it.
    const GET_MUT: for<'a> fn(&'a mut Groups, &str) -> Option<&'a mut ModernGroup<Self>>;

    /// The variant of [`Undo`] that restores `before`.
    fn undo(id: Arc<str>, before: Self::Record, clock: Instant) -> Undo;
    /// The group epoch in its record.
    fn group_epoch(value: &Self::Epoch) -> i32;
    /// The protocol-independent fields of a member.
    fn status(member: &MemberOf<Self>) -> MemberStatus<'_>;
    /// Sets the member epoch and the previous member epoch to 0.
    fn reset_epochs(assignment: &mut Self::Assignment);
    /// Whether a record that only this protocol has exists.
    fn has_records(&self) -> bool;
    /// The tombstones of those records and of the group epoch, in Kafka's order.
    fn tombstones(&self) -> Vec<Self::Record>;
    /// A deadline other than those of the members.
    fn deadline(&self) -> Option<Instant> {
        None
    }
}

/// A member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Member<M, A> {
    /// The subscription and client details.
    pub metadata: M,
    /// The current assignment.
    pub assignment: A,
}

pub(super) type MemberOf<P> = Member<<P as Protocol>::Metadata, <P as Protocol>::Assignment>;

/// The protocol-independent fields of a member.
#[derive(Debug, Default)]
pub struct MemberStatus<'a> {
    pub(super) instance: Option<&'a Arc<str>>,
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    /// The member has nothing to revoke and waits for nothing.
    pub(super) is_stable: bool,
    pub(super) is_revoking: bool,
    pub(super) rebalance_timeout: Duration,
    /// The session timeout of a member that uses the classic protocol.
    pub(super) classic_session: Option<Duration>,
}

impl MemberStatus<'_> {
    /// A classic member has deadlines for JoinGroup and SyncGroup instead.
    fn revocation_deadline(&self, clock: Instant) -> Option<Instant> {
        (self.is_revoking && self.classic_session.is_none()).then(|| clock + self.rebalance_timeout)
    }
}

/// A member exists while it has either record.
#[derive(Clone, Debug, Default)]
struct Slot<M> {
    member: M,
    has_metadata: bool,
    has_assignment: bool,
}

/// A consumer, share or streams group.
#[derive(Clone, Debug)]
pub struct ModernGroup<P: Protocol> {
    /// The group id.
    pub id: Arc<str>,
    pub(super) epoch: Option<P::Epoch>,
    pub(super) target_epoch: Option<TargetEpoch>,
    pub(super) targets: BTreeMap<Arc<str>, Arc<P::Target>>,
    slots: BTreeMap<Arc<str>, Slot<MemberOf<P>>>,
    /// The member id of each instance id.
    instances: BTreeMap<Arc<str>, Arc<str>>,
    /// The number of stable members in each member epoch.
    stable: BTreeMap<i32, usize>,
    pub(super) timers: Timers,
    /// The session timeout of a member whose first record is replayed.
    session: Duration,
    /// Subscribed topics may have changed since the last heartbeat.
    pub(super) is_stale: bool,
    pub(super) protocol: P,
}

impl<P: Protocol> ModernGroup<P> {
    /// A group without records.
    #[must_use]
    pub fn new(id: Arc<str>) -> Self {
        Self {
            id,
            epoch: None,
            target_epoch: None,
            targets: BTreeMap::new(),
            slots: BTreeMap::new(),
            instances: BTreeMap::new(),
            stable: BTreeMap::new(),
            timers: Timers::default(),
            session: Duration::ZERO,
            is_stale: true,
            protocol: P::default(),
        }
    }

    /// A copy without timers, on which a request can try out its records.
    pub(super) fn draft(&self) -> Self
    where
        P: Clone,
    {
        Self {
            id: Arc::clone(&self.id),
            epoch: self.epoch.clone(),
            targets: self.targets.clone(),
            slots: self.slots.clone(),
            instances: self.instances.clone(),
            stable: self.stable.clone(),
            timers: Timers::default(),
            protocol: self.protocol.clone(),
            ..*self
        }
    }

    /// Whether every record of the group is deleted.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.epoch.is_none()
            && self.target_epoch.is_none()
            && self.slots.is_empty()
            && self.targets.is_empty()
            && !self.protocol.has_records()
    }

    /// The group epoch.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.epoch.as_ref().map_or(FIRST_EPOCH, P::group_epoch)
    }

    /// The group epoch for which the target assignment was computed.
    #[must_use]
    pub(crate) fn target_epoch(&self) -> i32 {
        self.target_epoch.map_or(FIRST_EPOCH, |value| value.epoch)
    }

    /// The member with this id.
    #[must_use]
    pub fn member(&self, id: &str) -> Option<&MemberOf<P>> {
        self.slots.get(id).map(|slot| &slot.member)
    }

    /// The members in the order of their ids.
    pub fn members(&self) -> impl Iterator<Item = (&Arc<str>, &MemberOf<P>)> {
        self.slots.iter().inspect(|_| visits::count()).map(|(id, slot)| (id, &slot.member))
    }

    /// The number of members.
    #[must_use]
    pub(crate) fn member_count(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn static_member(&self, instance: &str) -> Option<(&Arc<str>, &MemberOf<P>)> {
        let id = self.instances.get(instance)?;
        Some((id, self.member(id)?))
    }

    pub(super) fn target(&self, id: &str) -> Arc<P::Target> {
        self.targets.get(id).cloned().unwrap_or_default()
    }

    /// Kafka's name for the progress of the members towards the group epoch.
    pub(super) fn rebalance_state(&self) -> &'static str {
        if self.slots.is_empty() {
            "Empty"
        } else if self.epoch() > self.target_epoch() {
            "Assigning"
        } else if self.stable.get(&self.target_epoch()) == Some(&self.slots.len()) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// Restarts every member's timers. Classic members have their own session timeout.
    pub(crate) fn begin_sessions(&mut self, clock: Instant, session: Duration) {
        for (id, slot) in &self.slots {
            let status = P::status(&slot.member);
            self.timers.touch(id, clock + status.classic_session.unwrap_or(session));
            self.timers.revoke(id, status.revocation_deadline(clock));
        }
    }

    /// The earliest time at which a timer of the group may expire.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.next().into_iter().chain(self.protocol.deadline()).min()
    }
}
