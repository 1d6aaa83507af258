//! A consumer group (KIP-848): the coordinator assigns, members follow at their own pace.
//!
//! ```text
//!   what members say ─► group epoch ─► target assignment (of that epoch) ─► each member's assignment
//!                       +1 with each     at most one in an interval           gives up first what it is to lose,
//!                       change                                                gets what nobody has any more
//! ```
//!
//! All of it is hard state: the pieces of a group are its records, and `put` puts one in its place, in any
//! order, and gives back what was there. Beside them stand counts that follow from them, and timers, which are soft.

mod by_name;
mod classic_member;
pub mod config;
mod convert;
mod describe;
mod heartbeat;
mod leave;
mod re2;
mod reconcile;
pub mod regex;
mod target;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::Undo;
use super::api::{OffsetCommit, RequestContext};
use super::assignor::Assignor;
use super::kind::{Expiry, Group, GroupKind, Groups, consumer, consumer_mut};
use super::modern::{self, LEAVE_STATIC, MemberRecord, MemberStatus, ModernGroup, Protocol};
use super::records::consumer::{
    ConsumerRecord, GroupEpoch, MemberAssignment, MemberMetadata, MemberState, Partitions,
    ResolvedRegex, TargetEpoch,
};
use crate::shard::CoordinatorRecord;

pub(crate) use describe::undescribed;
pub use heartbeat::Beat;
pub(crate) use heartbeat::failed as heartbeat_failed;
pub(crate) use leave::Due;
pub use regex::{MatchTopics, TopicFilter};

/// A member.
pub type Member = modern::Member<MemberMetadata, MemberAssignment>;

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
pub type ConsumerGroup = ModernGroup<Consumer>;

/// The state that only a consumer group has.
#[derive(Debug, Default)]
pub struct Consumer {
    /// Kafka before 4.1 wrote a record that is to be taken away.
    has_partition_metadata: bool,
    regexes: BTreeMap<Arc<str>, Regex>,
    /// How many members read a topic by its name.
    names: BTreeMap<Arc<str>, usize>,
    /// How many members have a partition. More than one only while a log is loaded.
    owners: HashMap<(TopicId, PartitionIndex), usize, foldhash::fast::FixedState>,
    /// The number of entries in `owners` for each topic.
    owned_topics: BTreeMap<TopicId, usize>,
    /// Its regular expressions are being looked through.
    is_matching: bool,
    /// The number of members that ask for each of [`Assignor::ALL`].
    votes: [usize; Assignor::ALL.len()],
}

impl Protocol for Consumer {
    type Record = ConsumerRecord;
    type Epoch = GroupEpoch;
    type Metadata = MemberMetadata;
    type Assignment = MemberAssignment;
    type Target = Partitions;

    const KIND: GroupKind = GroupKind::Consumer;
    const GROUP: fn(ConsumerGroup) -> Group = Group::Consumer;
    const MEMBER: MemberRecord<MemberMetadata, ConsumerRecord> = ConsumerRecord::Member;
    const ASSIGNMENT: MemberRecord<MemberAssignment, ConsumerRecord> = ConsumerRecord::Assignment;
    const TARGET: MemberRecord<Arc<Partitions>, ConsumerRecord> = ConsumerRecord::Target;
    const TARGET_EPOCH: fn(Option<TargetEpoch>) -> ConsumerRecord = ConsumerRecord::TargetEpoch;
    const ENCODE: fn(&ConsumerRecord, &str) -> CoordinatorRecord = ConsumerRecord::write;
    const IS_TOMBSTONE: fn(&ConsumerRecord) -> bool = ConsumerRecord::is_tombstone;
    const APPLY: fn(&mut ConsumerGroup, Instant, ConsumerRecord) -> ConsumerRecord =
        ConsumerGroup::put;
    const GET: for<'a> fn(&'a Groups, &str) -> Option<&'a ConsumerGroup> = consumer;
    const GET_MUT: for<'a> fn(&'a mut Groups, &str) -> Option<&'a mut ConsumerGroup> = consumer_mut;

    fn undo(id: Arc<str>, before: ConsumerRecord, clock: Instant) -> Undo {
        Undo::Consumer { id, before, clock }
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
            is_revoking: member.assignment.state == MemberState::UnrevokedPartitions,
            rebalance_timeout: member.rebalance_timeout(),
            classic_session: member.classic_session(),
        }
    }

    fn reset_epochs(assignment: &mut MemberAssignment) {
        (assignment.epoch, assignment.previous_epoch) = (0, 0);
    }

    fn has_records(&self) -> bool {
        self.has_partition_metadata || !self.regexes.is_empty()
    }

    fn tombstones(&self) -> Vec<ConsumerRecord> {
        let regexes = self.regexes.keys().map(|it| ConsumerRecord::Regex(Arc::clone(it), None));
        let last = [ConsumerRecord::PartitionMetadata(false), ConsumerRecord::Epoch(None)];
        regexes.chain(last).collect()
    }
}

impl ConsumerGroup {
    /// Puts one piece in its place, and gives what was there, which undoes it. Sessions of new members run from `clock`.
    pub(crate) fn put(&mut self, clock: Instant, record: ConsumerRecord) -> ConsumerRecord {
        match record {
            ConsumerRecord::Epoch(value) => {
                ConsumerRecord::Epoch(std::mem::replace(&mut self.epoch, value))
            }
            ConsumerRecord::PartitionMetadata(value) => {
                let before = std::mem::replace(&mut self.protocol.has_partition_metadata, value);
                ConsumerRecord::PartitionMetadata(before)
            }
            ConsumerRecord::TargetEpoch(value) => {
                ConsumerRecord::TargetEpoch(std::mem::replace(&mut self.target_epoch, value))
            }
            ConsumerRecord::Target(id, value) => self.set_target(id, value),
            ConsumerRecord::Member(id, value) => {
                self.count_subscribers(&id, &value.clone().unwrap_or_default());
                self.set_metadata(clock, id, value)
            }
            ConsumerRecord::Assignment(id, value) => {
                self.count_owners(&id, &value.clone().unwrap_or_default());
                self.set_assignment(clock, id, value)
            }
            ConsumerRecord::Regex(regex, value) => {
                let entry = self.protocol.regexes.entry(Arc::clone(&regex)).or_default();
                let before = std::mem::replace(&mut entry.resolved, value);
                self.drop_regex(&regex);
                ConsumerRecord::Regex(regex, before)
            }
        }
    }

    fn drop_regex(&mut self, regex: &str) {
        if self.protocol.regexes.get(regex).is_some_and(|r| r.members == 0 && r.resolved.is_none())
        {
            self.protocol.regexes.remove(regex);
        }
    }

    fn count_subscribers(&mut self, id: &str, after: &MemberMetadata) {
        let before = self.member(id).map(|member| member.metadata.clone()).unwrap_or_default();
        for (votes, assignor) in self.protocol.votes.iter_mut().zip(Assignor::ALL) {
            let [lost, won] = [&before, after].map(|member| {
                member.server_assignor.as_deref().and_then(Assignor::named) == Some(assignor)
            });
            *votes = *votes + usize::from(won) - usize::from(lost);
        }
        for name in before.subscribed_topic_names.iter() {
            if let Some(count) = self.protocol.names.get_mut(name) {
                *count -= 1;
                if *count == 0 {
                    self.protocol.names.remove(name);
                }
            }
        }
        for name in after.subscribed_topic_names.iter() {
            *self.protocol.names.entry(Arc::clone(name)).or_default() += 1;
        }
        if !before.subscribed_topic_regex.is_empty()
            && let Some(regex) = self.protocol.regexes.get_mut(&before.subscribed_topic_regex)
        {
            regex.members -= 1;
            self.drop_regex(&before.subscribed_topic_regex);
        }
        if !after.subscribed_topic_regex.is_empty() {
            let regex = Arc::clone(&after.subscribed_topic_regex);
            self.protocol.regexes.entry(regex).or_default().members += 1;
        }
    }

    fn count_owners(&mut self, id: &str, after: &MemberAssignment) {
        let before = self.member(id).map(|member| member.assignment.clone()).unwrap_or_default();
        for place in places(&before) {
            if let Some(count) = self.protocol.owners.get_mut(&place) {
                *count -= 1;
                if *count == 0 {
                    self.protocol.owners.remove(&place);
                    if let Some(count) = self.protocol.owned_topics.get_mut(&place.0) {
                        *count -= 1;
                        if *count == 0 {
                            self.protocol.owned_topics.remove(&place.0);
                        }
                    }
                }
            }
        }
        for place in places(after) {
            let count = self.protocol.owners.entry(place).or_default();
            *count += 1;
            if *count == 1 {
                *self.protocol.owned_topics.entry(place.0).or_default() += 1;
            }
        }
    }

    /// Whether nobody but `member` has a partition, or reads it by name ([`Self::read_by_name`]).
    fn is_free(
        &self,
        member: &MemberAssignment,
        read_by_name: &BTreeSet<(TopicId, PartitionIndex)>,
        topic: TopicId,
        partition: PartitionIndex,
    ) -> bool {
        #[cfg(test)]
        if super::testkit::planted::Fault::is_there() {
            return true;
        }
        let own = member.revoking.get(&topic).is_some_and(|own| own.contains_key(&partition));
        self.protocol.owners.get(&(topic, partition)).copied().unwrap_or(0) == usize::from(own)
            && !read_by_name.contains(&(topic, partition))
    }

    /// Where it stands, as Kafka spells it.
    #[must_use]
    pub fn state(&self) -> &'static str {
        self.rebalance_state()
    }

    /// The names of topics that members read, by name or by regular expression, in order.
    pub fn topics(&self) -> BTreeSet<&Arc<str>> {
        let matched = self.protocol.regexes.values().filter_map(|regex| regex.resolved.as_ref());
        self.protocol.names.keys().chain(matched.flat_map(|regex| regex.topics.iter())).collect()
    }

    /// Whether members read a topic.
    #[must_use]
    pub fn reads(&self, topic: &str) -> bool {
        self.protocol.names.contains_key(topic)
            || self.protocol.regexes.values().any(|regex| {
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
    pub(crate) fn check_commit(
        &self,
        context: &RequestContext,
        request: &OffsetCommit,
    ) -> Result<(), ErrorCode> {
        self.check_commit_epoch(context, request, |own, topic, partition| {
            let owned = [&own.assigned, &own.revoking];
            owned.iter().find_map(|owned| owned.get(&topic.topic_id?)?.get(&partition)).copied()
        })
    }

    /// Topics that it reads have changed, or new ones have come: the next heartbeat looks at them.
    pub fn metadata_changed(&mut self, changed: &[Arc<str>]) {
        self.is_stale |= changed.iter().any(|topic| self.reads(topic));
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
pub(super) mod testkit;
#[cfg(test)]
mod tests;
