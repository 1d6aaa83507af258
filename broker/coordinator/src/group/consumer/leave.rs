//! Members that go, by their own word or because they were silent or slow for too long.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::messages as m;

use super::{Consumer, ConsumerGroup, LEAVE_STATIC};
use crate::group::classic::text;
use crate::group::kind::{consumer, consumer_mut};
use crate::group::records::consumer::{ConsumerRecord, MemberAssignment, OwnedPartitions};
use crate::group::timeline::Happening;
use crate::group::{Continuation, Fx, GroupResponse, GroupShard, Refused};
use crate::shard::{Now, Token};

/// An answer that leaves with what it is about.
pub(crate) type Due = Option<(Token, GroupResponse)>;

impl GroupShard {
    /// A heartbeat with epoch -1, or -2 from a static member that will be back.
    pub(super) fn consumer_leave(
        &mut self,
        now: Now,
        token: Token,
        request: &m::ConsumerGroupHeartbeatRequest,
        fx: &mut Fx,
    ) -> Result<(), Refused> {
        let group = ConsumerGroup::find(&self.groups, &request.group_id)?;
        let member_id = request.member_id.as_str();
        let member = group.identify(member_id, request.instance_id.as_deref())?;
        let answer = GroupResponse::ConsumerGroupHeartbeat(
            m::ConsumerGroupHeartbeatResponse::default()
                .with_member_id(Some(text(member_id)))
                .with_member_epoch(request.member_epoch),
        );
        let member_id: Arc<str> = member_id.into();
        if request.member_epoch == LEAVE_STATIC {
            let away = away(&member.assignment);
            let reason = Some("as a static member that will be back".into());
            let left = Happening::Left { member: Arc::clone(&member_id), reason };
            self.timelines.tell(now, &group.id, left);
            let record = ConsumerRecord::Assignment(member_id, Some(away));
            fx.records.push(record.write(&group.id));
            fx.replies_when_committed.push((token, answer));
            return Ok(());
        }
        let id = Arc::clone(&group.id);
        let left = Happening::Left { member: Arc::clone(&member_id), reason: None };
        self.timelines.tell(now, &id, left);
        self.remove_members(now, &id, &[member_id], Some((token, answer)), fx);
        Ok(())
    }

    /// Takes members out of a group. Where only members of the classic protocol are left, the group becomes classic.
    pub(super) fn remove_members(
        &mut self,
        now: Now,
        id: &Arc<str>,
        members: &[Arc<str>],
        answer: Due,
        fx: &mut Fx,
    ) {
        let Some(group) = consumer(&self.groups, id) else { return };
        if self.becomes_classic(group, members) {
            self.downgraded.insert(
                Arc::clone(id),
                group.downgrade(now, group.epoch(), members, &self.topics, fx),
            );
            fx.replies_when_committed.extend(answer);
            fx.next.push(Continuation::Downgraded { group: Arc::clone(id) });
            return;
        }
        group.write(members.iter().flat_map(ConsumerGroup::member_tombstones), fx);
        fx.next.push(Continuation::Left { group: Arc::clone(id), answer });
    }

    /// Members have gone: the others share what they had.
    pub(crate) fn members_left(&mut self, now: Now, id: &Arc<str>, answer: Due, fx: &mut Fx) {
        if let Some(group) = consumer_mut(&mut self.groups, id) {
            group.tidy(fx);
            let used = group.protocol.regexes.values().filter(|regex| regex.members > 0);
            let matched =
                used.filter_map(|regex| regex.resolved.as_ref()).flat_map(|it| it.topics.iter());
            let names: BTreeSet<_> = group.protocol.names.keys().chain(matched).collect();
            let hash = self.topics.hash(names.into_iter());
            group.put_epoch(hash, fx);
            group.after_removal(now, group.member_count() == 0, &mut self.timelines, fx);
        }
        fx.replies_when_committed.extend(answer);
    }

    /// Takes out whoever is out of time.
    pub(crate) fn expire_consumers(&mut self, now: Now, id: &Arc<str>, fx: &mut Fx) {
        let late = self.expired::<Consumer>(now, id);
        if late.is_empty() {
            return;
        }
        tracing::debug!(group = %id, members = ?late, "consumer group members timed out");
        self.remove_members(now, id, &late, None, fx);
    }
}

/// A static member that is away: its partitions wait for it, and count as assigned from the start on to whoever comes back.
fn away(own: &MemberAssignment) -> MemberAssignment {
    let assigned = own.assigned.iter().map(|(topic, partitions)| {
        (*topic, partitions.keys().map(|partition| (*partition, 0)).collect())
    });
    let assigned: OwnedPartitions = assigned.collect();
    MemberAssignment {
        epoch: LEAVE_STATIC,
        assigned: Arc::new(assigned),
        revoking: Arc::default(),
        ..own.clone()
    }
}

impl ConsumerGroup {
    /// Whether everyone but `members` speaks the classic protocol, and anyone is left.
    pub(super) fn only_classic_without(&self, members: &[Arc<str>]) -> bool {
        let members = BTreeSet::from_iter(members);
        let mut left = self.members().filter(|(id, _)| !members.contains(id)).peekable();
        left.peek().is_some() && left.all(|(_, member)| member.metadata.classic.is_some())
    }
}
