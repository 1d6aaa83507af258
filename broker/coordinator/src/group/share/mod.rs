//! A share group (KIP-932): its members read the same partitions side by side. The coordinator only says who reads what; which
//! records have been given to whom is kept with the partitions (`broker::share`).
//!
//! A member follows its target at once: nobody waits for others to give up partitions. A partition is assigned only once its
//! state is kept in `__share_group_state`: a heartbeat that brings others is answered when the API has seen to that.

mod assign;
pub mod config;
mod describe;
mod heartbeat;
mod offsets;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::records::consumer::{GroupEpoch, Partitions, TargetEpoch};
use super::records::share::{KeptPartitions, ShareAssignment, ShareMember, ShareRecord};
use super::timers::Timers;
use super::{Fx, Refused};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

pub(crate) use describe::undescribed;
pub(crate) use heartbeat::failed as heartbeat_failed;
pub use offsets::KeptChange;

/// The epoch of a group and of its target assignment before they have records.
const FIRST_EPOCH: i32 = 1;

/// Partitions of a topic that a group is to read, and whose state is not kept yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnkeptTopic {
    /// Which topic.
    pub id: TopicId,
    /// Its name.
    pub name: Arc<str>,
    /// The partitions.
    pub partitions: BTreeSet<PartitionIndex>,
    /// Where the group begins. A partition that was added to a topic that it reads is read from its first record, so that none
    /// is passed over; -1 leaves a new topic to `share.auto.offset.reset`.
    pub start_offset: i64,
}

/// A share group.
#[derive(Clone, Debug)]
pub struct ShareGroup {
    /// Its name.
    pub id: Arc<str>,
    epoch: Option<GroupEpoch>,
    target_epoch: Option<TargetEpoch>,
    members: BTreeMap<Arc<str>, ShareMember>,
    targets: BTreeMap<Arc<str>, Arc<Partitions>>,
    assignments: BTreeMap<Arc<str>, ShareAssignment>,
    kept: Option<Arc<KeptPartitions>>,
    /// Soft.
    timers: Timers,
    /// Topics that it reads may have changed. Soft.
    is_stale: bool,
}

impl ShareGroup {
    /// A group without records.
    #[must_use]
    pub fn new(id: Arc<str>) -> Self {
        Self {
            id,
            epoch: None,
            target_epoch: None,
            members: BTreeMap::new(),
            targets: BTreeMap::new(),
            assignments: BTreeMap::new(),
            kept: None,
            timers: Timers::default(),
            is_stale: true,
        }
    }

    /// Puts one piece in its place, and gives what was there, which undoes it. Sessions of new members last until `session_end`.
    pub(crate) fn put(&mut self, session_end: Instant, record: ShareRecord) -> ShareRecord {
        fn swap<T>(map: &mut BTreeMap<Arc<str>, T>, id: &Arc<str>, value: Option<T>) -> Option<T> {
            match value {
                Some(value) => map.insert(Arc::clone(id), value),
                None => map.remove(id),
            }
        }
        match record {
            ShareRecord::Member(id, value) => {
                match &value {
                    Some(_) => self.timers.begin(&id, session_end),
                    None => self.timers.forget(&id),
                }
                let before = swap(&mut self.members, &id, value);
                ShareRecord::Member(id, before)
            }
            ShareRecord::Epoch(value) => {
                ShareRecord::Epoch(std::mem::replace(&mut self.epoch, value))
            }
            ShareRecord::TargetEpoch(value) => {
                ShareRecord::TargetEpoch(std::mem::replace(&mut self.target_epoch, value))
            }
            ShareRecord::Target(id, value) => {
                let before = swap(&mut self.targets, &id, value);
                ShareRecord::Target(id, before)
            }
            ShareRecord::Assignment(id, value) => {
                let before = swap(&mut self.assignments, &id, value);
                ShareRecord::Assignment(id, before)
            }
            ShareRecord::Kept(value) => ShareRecord::Kept(std::mem::replace(&mut self.kept, value)),
        }
    }

    /// Whether nothing is left of it.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.epoch.is_none()
            && self.target_epoch.is_none()
            && self.members.is_empty()
            && self.targets.is_empty()
            && self.assignments.is_empty()
            && self.kept.is_none()
    }

    /// Grows when the target assignment has to be made anew.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.epoch.map_or(FIRST_EPOCH, |value| value.epoch)
    }

    /// The group's epoch that the target assignment was made for.
    #[must_use]
    pub fn target_epoch(&self) -> i32 {
        self.target_epoch.map_or(FIRST_EPOCH, |value| value.epoch)
    }

    /// How many members it has.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.members.len()
    }

    /// Where it stands, as Kafka spells it.
    #[must_use]
    pub fn state(&self) -> &'static str {
        if self.members.is_empty() { "Empty" } else { "Stable" }
    }

    /// Partitions whose state is kept.
    #[must_use]
    pub fn kept(&self) -> Arc<KeptPartitions> {
        self.kept.clone().unwrap_or_default()
    }

    /// The records that take the group away.
    pub fn put_tombstones(&self, fx: &mut Fx) {
        let mut put = |record: ShareRecord| fx.records.push(record.write(&self.id));
        for id in self.assignments.keys() {
            put(ShareRecord::Assignment(Arc::clone(id), None));
        }
        for id in self.targets.keys() {
            put(ShareRecord::Target(Arc::clone(id), None));
        }
        put(ShareRecord::TargetEpoch(None));
        for id in self.members.keys() {
            put(ShareRecord::Member(Arc::clone(id), None));
        }
        put(ShareRecord::Kept(None));
        put(ShareRecord::Epoch(None));
    }

    /// Begins all sessions anew.
    pub fn begin_sessions(&mut self, clock: Instant, session: Duration) {
        for id in self.members.keys() {
            self.timers.touch(id, clock + session);
        }
    }

    /// Topics of these names have changed: the next heartbeat looks at them.
    pub fn metadata_changed(&mut self, changed: &[Arc<str>]) {
        self.is_stale |= self
            .members
            .values()
            .any(|member| changed.iter().any(|name| member.subscribed_topic_names.contains(name)));
    }

    /// When the session of a member ends next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    fn no_member(&self, id: &str) -> Refused {
        let message = format!("Member {id} is not a member of group {}.", self.id);
        Refused::new(ErrorCode::UnknownMemberId, message)
    }
}

#[cfg(test)]
mod tests;
