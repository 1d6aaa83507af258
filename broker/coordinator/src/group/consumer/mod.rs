//! A consumer group (KIP-848): the coordinator assigns, members follow at their own pace.
//!
//! ```text
//!   what members say ─► group epoch ─► target assignment (of that epoch) ─► each member's assignment
//!                       +1 with each     at most one in an interval           gives up first what it is to lose,
//!                       change                                                gets what nobody has any more
//! ```
//!
//! All of it is hard state: the pieces of a group are its records, and [`ConsumerGroup::put`] puts one in its place, in any
//! order, and gives back what was there. Beside them stand counts that follow from them, and timers, which are soft.

mod classic_member;
pub mod config;
mod convert;
mod describe;
mod heartbeat;
mod leave;
mod reconcile;
pub mod regex;
mod target;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::api::{OffsetCommit, OffsetFetch, RequestContext};
use super::kind::Expiry;
use super::records::consumer::{
    ConsumerRecord, GroupEpoch, MemberAssignment, MemberMetadata, MemberState, OwnedPartitions,
    Partitions, ResolvedRegex, TargetEpoch,
};
use super::timers::{SESSION, Timers};
use super::{Fx, Refused};

pub(crate) use describe::undescribed;
pub use heartbeat::Beat;
pub(crate) use heartbeat::failed as heartbeat_failed;
pub(crate) use leave::Due;
pub use regex::MatchTopics;

/// The epoch with which a static member goes away to come back.
const LEAVE_STATIC: i32 = -2;
/// The epoch of a group and of its target assignment before they have records.
const FIRST_EPOCH: i32 = 1;

/// A member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Member {
    /// What it says of itself.
    pub metadata: MemberMetadata,
    /// What it has.
    pub assignment: MemberAssignment,
}

impl Member {
    /// How long it may be silent, if it speaks the classic protocol.
    fn classic_session(&self) -> Option<Duration> {
        let classic = self.metadata.classic.as_ref()?;
        Some(Duration::from_millis(u64::try_from(classic.session_timeout_ms).unwrap_or(0)))
    }

    /// How long it may take to give up partitions, to join and to sync.
    fn rebalance_timeout(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.metadata.rebalance_timeout_ms).unwrap_or(0))
    }

    /// Until when it must have given up what it is to lose. Members of the classic protocol have time until they join and until they
    /// sync.
    fn revokes_until(&self, clock: Instant) -> Option<Instant> {
        let revokes = self.assignment.state == MemberState::UnrevokedPartitions
            && self.metadata.classic.is_none();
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

/// A regular expression that members read topics by.
#[derive(Debug, Default)]
struct Regex {
    /// How many members have it.
    members: usize,
    /// What it stood for when it was last looked at.
    resolved: Option<ResolvedRegex>,
}

/// A consumer group.
#[derive(Debug)]
pub struct ConsumerGroup {
    /// Its name.
    pub id: Arc<str>,
    epoch: Option<GroupEpoch>,
    target_epoch: Option<TargetEpoch>,
    /// Kafka before 4.1 wrote a record that is to be taken away.
    has_partition_metadata: bool,
    slots: BTreeMap<Arc<str>, Slot>,
    targets: BTreeMap<Arc<str>, Arc<Partitions>>,
    regexes: BTreeMap<Arc<str>, Regex>,
    // What follows from the records.
    /// Static members by instance.
    instances: BTreeMap<Arc<str>, Arc<str>>,
    /// How many members read a topic by its name.
    names: BTreeMap<Arc<str>, usize>,
    /// How many members have a partition. More than one only while a log is loaded.
    owners: HashMap<(TopicId, PartitionIndex), usize, foldhash::fast::FixedState>,
    // Soft.
    timers: Timers,
    /// Topics that it reads may have changed.
    is_stale: bool,
    /// Its regular expressions are being looked through.
    is_matching: bool,
}

impl ConsumerGroup {
    /// A group without records.
    #[must_use]
    pub fn new(id: Arc<str>) -> Self {
        Self {
            id,
            epoch: None,
            target_epoch: None,
            has_partition_metadata: false,
            slots: BTreeMap::new(),
            targets: BTreeMap::new(),
            regexes: BTreeMap::new(),
            instances: BTreeMap::new(),
            names: BTreeMap::new(),
            owners: HashMap::default(),
            timers: Timers::default(),
            is_stale: true,
            is_matching: false,
        }
    }

    /// Puts one piece in its place, and gives what was there, which undoes it. Sessions of new members run from `clock`.
    pub(crate) fn put(&mut self, clock: Instant, record: ConsumerRecord) -> ConsumerRecord {
        match record {
            ConsumerRecord::Epoch(value) => {
                ConsumerRecord::Epoch(std::mem::replace(&mut self.epoch, value))
            }
            ConsumerRecord::PartitionMetadata(value) => {
                let before = std::mem::replace(&mut self.has_partition_metadata, value);
                ConsumerRecord::PartitionMetadata(before)
            }
            ConsumerRecord::TargetEpoch(value) => {
                ConsumerRecord::TargetEpoch(std::mem::replace(&mut self.target_epoch, value))
            }
            ConsumerRecord::Target(id, value) => {
                let before = match value {
                    Some(value) => self.targets.insert(Arc::clone(&id), value),
                    None => self.targets.remove(&id),
                };
                ConsumerRecord::Target(id, before)
            }
            ConsumerRecord::Member(id, value) => {
                let before = self.put_metadata(clock, &id, value);
                ConsumerRecord::Member(id, before)
            }
            ConsumerRecord::Assignment(id, value) => {
                let before = self.put_assignment(clock, &id, value);
                ConsumerRecord::Assignment(id, before)
            }
            ConsumerRecord::Regex(regex, value) => {
                let entry = self.regexes.entry(Arc::clone(&regex)).or_default();
                let before = std::mem::replace(&mut entry.resolved, value);
                self.drop_regex(&regex);
                ConsumerRecord::Regex(regex, before)
            }
        }
    }

    fn drop_regex(&mut self, regex: &str) {
        if self.regexes.get(regex).is_some_and(|r| r.members == 0 && r.resolved.is_none()) {
            self.regexes.remove(regex);
        }
    }

    fn put_metadata(
        &mut self,
        clock: Instant,
        id: &Arc<str>,
        value: Option<MemberMetadata>,
    ) -> Option<MemberMetadata> {
        let slot = self.slots.entry(Arc::clone(id)).or_default();
        let had = std::mem::replace(&mut slot.has_metadata, value.is_some());
        let before = std::mem::replace(&mut slot.member.metadata, value.unwrap_or_default());
        let after = slot.member.metadata.clone();
        let is_there = slot.has_metadata || slot.has_assignment;
        for name in before.subscribed_topic_names.iter() {
            if let Some(count) = self.names.get_mut(name) {
                *count -= 1;
                if *count == 0 {
                    self.names.remove(name);
                }
            }
        }
        for name in after.subscribed_topic_names.iter() {
            *self.names.entry(Arc::clone(name)).or_default() += 1;
        }
        if !before.subscribed_topic_regex.is_empty()
            && let Some(regex) = self.regexes.get_mut(&before.subscribed_topic_regex)
        {
            regex.members -= 1;
            self.drop_regex(&before.subscribed_topic_regex);
        }
        if !after.subscribed_topic_regex.is_empty() {
            let regex = Arc::clone(&after.subscribed_topic_regex);
            self.regexes.entry(regex).or_default().members += 1;
        }
        if let Some(instance) = &before.instance_id
            && self.instances.get(instance) == Some(id)
        {
            self.instances.remove(instance);
        }
        if let Some(instance) = &after.instance_id {
            self.instances.insert(Arc::clone(instance), Arc::clone(id));
        }
        self.settle_member(clock, id, is_there);
        had.then_some(before)
    }

    fn put_assignment(
        &mut self,
        clock: Instant,
        id: &Arc<str>,
        value: Option<MemberAssignment>,
    ) -> Option<MemberAssignment> {
        let slot = self.slots.entry(Arc::clone(id)).or_default();
        let had = std::mem::replace(&mut slot.has_assignment, value.is_some());
        let before = std::mem::replace(&mut slot.member.assignment, value.unwrap_or_default());
        let after = slot.member.assignment.clone();
        let is_there = slot.has_metadata || slot.has_assignment;
        for place in places(&before) {
            if let Some(count) = self.owners.get_mut(&place) {
                *count -= 1;
                if *count == 0 {
                    self.owners.remove(&place);
                }
            }
        }
        for place in places(&after) {
            *self.owners.entry(place).or_default() += 1;
        }
        self.settle_member(clock, id, is_there);
        self.timers.revoke(id, self.member(id).and_then(|member| member.revokes_until(clock)));
        had.then_some(before)
    }

    fn settle_member(&mut self, clock: Instant, id: &Arc<str>, is_there: bool) {
        if is_there {
            let session = self.member(id).and_then(Member::classic_session).unwrap_or(SESSION);
            self.timers.begin(id, clock + session);
        } else {
            self.slots.remove(id);
            self.timers.forget(id);
        }
    }

    /// Whether nothing is left of it.
    #[must_use]
    pub fn is_gone(&self) -> bool {
        self.epoch.is_none()
            && self.target_epoch.is_none()
            && !self.has_partition_metadata
            && self.slots.is_empty()
            && self.targets.is_empty()
            && self.regexes.is_empty()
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
    fn target(&self, id: &str) -> Arc<Partitions> {
        self.targets.get(id).cloned().unwrap_or_default()
    }

    /// Whether nobody but `member` has a partition.
    fn is_free(
        &self,
        member: &MemberAssignment,
        topic: TopicId,
        partition: PartitionIndex,
    ) -> bool {
        #[cfg(test)]
        if super::testkit::planted::Fault::is_there() {
            return true;
        }
        let own = member.revoking.get(&topic).is_some_and(|own| own.contains_key(&partition));
        self.owners.get(&(topic, partition)).copied().unwrap_or(0) == usize::from(own)
    }

    /// Where it stands, as Kafka spells it.
    #[must_use]
    pub fn state(&self) -> &'static str {
        if self.slots.is_empty() {
            return "Empty";
        }
        if self.epoch() > self.target_epoch() {
            return "Assigning";
        }
        let target = self.target_epoch();
        let settled = |member: &Member| {
            member.assignment.state == MemberState::Stable && member.assignment.epoch == target
        };
        if self.members().all(|(_, member)| settled(member)) { "Stable" } else { "Reconciling" }
    }

    /// The names of topics that members read, by name or by regular expression, in order.
    pub fn topics(&self) -> BTreeSet<&Arc<str>> {
        let matched = self.regexes.values().filter_map(|regex| regex.resolved.as_ref());
        self.names.keys().chain(matched.flat_map(|regex| regex.topics.iter())).collect()
    }

    /// Whether members read a topic.
    #[must_use]
    pub fn reads(&self, topic: &str) -> bool {
        self.names.contains_key(topic)
            || self.regexes.values().any(|regex| {
                regex.resolved.as_ref().is_some_and(|resolved| resolved.topics.contains(topic))
            })
    }

    /// Which of its offsets may expire: those of topics that nobody reads, from their commit on.
    #[must_use]
    pub fn expiry(&self) -> Expiry {
        Expiry { since: 0, read: self.topics().into_iter().cloned().collect() }
    }

    /// Whether an offset may be committed by who asks (KIP-848, KIP-1251): in the member's epoch, or in an older one in which
    /// the partition was its own already.
    ///
    /// # Errors
    /// The code for every partition of the request.
    pub fn check_commit(
        &self,
        context: &RequestContext,
        request: &OffsetCommit,
    ) -> Result<(), ErrorCode> {
        let epoch = request.generation_id;
        // An administrator, or a consumer that manages its partitions itself.
        if (epoch < 0 && self.slots.is_empty()) || request.is_of_unnamed_producer() {
            return Ok(());
        }
        let member = self.member(&request.member_id).ok_or(ErrorCode::UnknownMemberId)?;
        let stale = match member.metadata.classic {
            None if context.api_version < 9 && request.transaction.is_none() => {
                return Err(ErrorCode::UnsupportedVersion);
            }
            None => ErrorCode::StaleMemberEpoch,
            Some(_) => ErrorCode::IllegalGeneration,
        };
        let own = &member.assignment;
        if epoch == own.epoch {
            return Ok(());
        }
        if epoch > own.epoch {
            return Err(stale);
        }
        let since = |owned: &OwnedPartitions, topic: &TopicId, partition| {
            owned.get(topic).and_then(|partitions| partitions.get(&partition)).copied()
        };
        for topic in &request.topics {
            for part in &topic.partitions {
                let id = topic.topic_id.ok_or(stale)?;
                let assigned = since(&own.assigned, &id, part.partition)
                    .or_else(|| since(&own.revoking, &id, part.partition));
                if assigned.is_none_or(|assigned| epoch < assigned) {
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
        Err(match member.metadata.classic {
            None => ErrorCode::StaleMemberEpoch,
            Some(_) => ErrorCode::IllegalGeneration,
        })
    }

    /// The records that take the group away.
    pub fn put_tombstones(&self, fx: &mut Fx) {
        let mut put = |record: ConsumerRecord| fx.records.push(record.write(&self.id));
        for id in self.slots.keys() {
            put(ConsumerRecord::Assignment(Arc::clone(id), None));
        }
        for id in self.targets.keys() {
            put(ConsumerRecord::Target(Arc::clone(id), None));
        }
        put(ConsumerRecord::TargetEpoch(None));
        for id in self.slots.keys() {
            put(ConsumerRecord::Member(Arc::clone(id), None));
        }
        for regex in self.regexes.keys() {
            put(ConsumerRecord::Regex(Arc::clone(regex), None));
        }
        put(ConsumerRecord::PartitionMetadata(false));
        put(ConsumerRecord::Epoch(None));
    }

    /// Begins all sessions anew: `session` is that of members of the consumer protocol.
    pub fn begin_sessions(&mut self, clock: Instant, session: Duration) {
        for (id, slot) in &self.slots {
            let session = slot.member.classic_session().unwrap_or(session);
            self.timers.touch(id, clock + session);
            self.timers.revoke(id, slot.member.revokes_until(clock));
        }
    }

    /// Topics that it reads have changed, or new ones have come: the next heartbeat looks at them.
    pub fn metadata_changed(&mut self, changed: &[Arc<str>]) {
        self.is_stale |= changed.iter().any(|topic| self.reads(topic));
    }

    /// When something of it is due next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    fn no_member(&self, id: &str) -> Refused {
        let message = format!("Member {id} is not a member of group {}.", self.id);
        Refused::new(ErrorCode::UnknownMemberId, message)
    }
}

fn places(
    assignment: &MemberAssignment,
) -> impl Iterator<Item = (TopicId, PartitionIndex)> + use<> {
    let (assigned, revoking) = (&assignment.assigned, &assignment.revoking);
    let all: Vec<_> = [assigned, revoking]
        .into_iter()
        .flat_map(|owned| owned.iter())
        .flat_map(|(topic, partitions)| partitions.keys().map(|partition| (*topic, *partition)))
        .collect();
    all.into_iter()
}

#[cfg(test)]
mod sim;
#[cfg(test)]
mod testkit;
#[cfg(test)]
mod tests;
