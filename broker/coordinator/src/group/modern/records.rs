//! Replays and writes the records of members and target assignments.

use std::mem::replace;
use std::sync::Arc;
use std::time::Instant;

use super::{ModernGroup, Protocol};
use crate::group::records::consumer::TargetEpoch;
use crate::group::{Fx, GroupShard, Undo};
use crate::shard::Now;

impl GroupShard {
    /// Applies a record. The first record creates the group, and the last tombstone removes it.
    pub(crate) fn replay_modern<P: Protocol>(
        &mut self,
        clock: Instant,
        id: Arc<str>,
        record: P::Record,
    ) -> Undo {
        if P::GET(&self.groups, &id).is_none() && !P::IS_TOMBSTONE(&record) {
            // This replaces a group that only holds offsets, or during a load a compacted one.
            self.put_group(Arc::clone(&id), Some(P::GROUP(ModernGroup::new(Arc::clone(&id)))));
        }
        let Some(group) = P::GET_MUT(&mut self.groups, &id) else { return Undo::Nothing };
        group.session = self.config.session_timeout(P::KIND, self.topics.image(), &id);
        let members = group.member_count();
        let before = P::APPLY(group, clock, record);
        self.members = self.members + group.member_count() - members;
        if group.is_gone() {
            self.groups.remove(&id);
        }
        self.settle(&id);
        P::undo(id, before, clock)
    }

    /// Undoes a record whose append failed. If it was an epoch bump, the next heartbeat must find
    /// the change of topics again.
    pub(crate) fn revert_modern<P: Protocol>(
        &mut self,
        clock: Instant,
        id: &Arc<str>,
        before: P::Record,
    ) {
        self.replay_modern::<P>(clock, Arc::clone(id), before);
        if let Some(group) = P::GET_MUT(&mut self.groups, id) {
            group.is_stale = true;
        }
    }
}

impl<P: Protocol> ModernGroup<P> {
    pub(crate) fn set_target(&mut self, id: Arc<str>, value: Option<Arc<P::Target>>) -> P::Record {
        let before = match value {
            Some(value) => self.targets.insert(Arc::clone(&id), value),
            None => self.targets.remove(&id),
        };
        P::TARGET(id, before)
    }

    pub(crate) fn set_metadata(
        &mut self,
        clock: Instant,
        id: Arc<str>,
        value: Option<P::Metadata>,
    ) -> P::Record {
        self.uncount(&id);
        let slot = self.slots.entry(Arc::clone(&id)).or_default();
        if let Some(instance) = P::status(&slot.member).instance
            && self.instances.get(instance) == Some(&id)
        {
            self.instances.remove(instance);
        }
        let existed = replace(&mut slot.has_metadata, value.is_some());
        let before = replace(&mut slot.member.metadata, value.unwrap_or_default());
        if let Some(instance) = P::status(&slot.member).instance {
            self.instances.insert(Arc::clone(instance), Arc::clone(&id));
        }
        self.settle_member(clock, &id);
        P::MEMBER(id, existed.then_some(before))
    }

    pub(crate) fn set_assignment(
        &mut self,
        clock: Instant,
        id: Arc<str>,
        value: Option<P::Assignment>,
    ) -> P::Record {
        self.uncount(&id);
        let slot = self.slots.entry(Arc::clone(&id)).or_default();
        let existed = replace(&mut slot.has_assignment, value.is_some());
        let before = replace(&mut slot.member.assignment, value.unwrap_or_default());
        let deadline = P::status(&slot.member).revocation_deadline(clock);
        self.settle_member(clock, &id);
        self.timers.revoke(&id, deadline);
        P::ASSIGNMENT(id, existed.then_some(before))
    }

    /// Must precede a change of a member. [`Self::settle_member`] counts the member again.
    fn uncount(&mut self, id: &str) {
        let stable = self.member(id).map(P::status).filter(|status| status.is_stable);
        if let Some(epoch) = stable.map(|status| status.epoch)
            && let Some(count) = self.stable.remove(&epoch).filter(|count| *count > 1)
        {
            self.stable.insert(epoch, count - 1);
        }
    }

    /// Starts the session of a new member, or removes a member that has no record left.
    fn settle_member(&mut self, clock: Instant, id: &Arc<str>) {
        if let Some(slot) = self.slots.get(id).filter(|it| it.has_metadata || it.has_assignment) {
            let status = P::status(&slot.member);
            if status.is_stable {
                *self.stable.entry(status.epoch).or_default() += 1;
            }
            self.timers.begin(id, clock + status.classic_session.unwrap_or(self.session));
        } else {
            self.slots.remove(id);
            self.timers.forget(id);
        }
    }

    pub(crate) fn write(&self, records: impl IntoIterator<Item = P::Record>, fx: &mut Fx) {
        fx.records.extend(records.into_iter().map(|record| P::ENCODE(&record, &self.id)));
    }

    /// Writes the tombstones that delete the group.
    pub(crate) fn put_tombstones(&self, fx: &mut Fx) {
        self.write(self.slots.keys().map(|id| P::ASSIGNMENT(Arc::clone(id), None)), fx);
        self.write(self.targets.keys().map(|id| P::TARGET(Arc::clone(id), None)), fx);
        self.write([P::TARGET_EPOCH(None)], fx);
        self.write(self.slots.keys().map(|id| P::MEMBER(Arc::clone(id), None)), fx);
        self.write(self.protocol.tombstones(), fx);
    }

    pub(crate) fn member_tombstones(id: &Arc<str>) -> [P::Record; 3] {
        let id = || Arc::clone(id);
        [P::ASSIGNMENT(id(), None), P::TARGET(id(), None), P::MEMBER(id(), None)]
    }

    /// Writes the records that restart a static member in epoch 0, under the member id `new`.
    pub(crate) fn replace(&self, old: &Arc<str>, new: &Arc<str>, fx: &mut Fx) {
        let mut member = self.member(old).cloned().unwrap_or_default();
        P::reset_epochs(&mut member.assignment);
        if old != new {
            self.write(Self::member_tombstones(old), fx);
            self.write([P::MEMBER(Arc::clone(new), Some(member.metadata))], fx);
            self.write([P::TARGET(Arc::clone(new), Some(self.target(old)))], fx);
        }
        self.write([P::ASSIGNMENT(Arc::clone(new), Some(member.assignment))], fx);
    }

    /// Whether the target assignment is stale and the assignment interval has passed.
    pub(crate) fn may_assign(&self, now: Now, interval_ms: i64) -> bool {
        let last = self.target_epoch.map_or(0, |target| target.timestamp);
        // A time in the future means that the clock was set back, which must not delay anything.
        let waits = last != 0 && (last..last.saturating_add(interval_ms)).contains(&now.wall.0);
        self.target_epoch() < self.epoch() && !waits
    }

    /// The records of a new target assignment. `targets` is in the order of the members.
    pub(crate) fn target_records(&self, now: Now, targets: Vec<P::Target>) -> Vec<P::Record> {
        let epoch = TargetEpoch { epoch: self.epoch(), timestamp: now.wall.0 };
        std::iter::zip(self.slots.keys(), targets)
            .filter(|(id, target)| self.targets.get(*id).is_none_or(|before| **before != *target))
            .map(|(id, target)| P::TARGET(Arc::clone(id), Some(Arc::new(target))))
            .chain([P::TARGET_EPOCH(Some(epoch))])
            .collect()
    }
}
