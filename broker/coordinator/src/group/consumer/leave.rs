//! Members that go, by their own word or because they were silent or slow for too long.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::messages as m;
use protocol_compat::ErrorCode;

use super::heartbeat::fenced_instance;
use super::{ConsumerGroup, LEAVE_STATIC, Member};
use crate::group::classic::text;
use crate::group::kind::{Group, consumer, consumer_mut};
use crate::group::records::consumer::{
    ConsumerRecord, MemberAssignment, OwnedPartitions, TargetEpoch,
};
use crate::group::timeline::{Happening, Silence, millis};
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
        let id = request.group_id.as_str();
        let group = match self.groups.get(id) {
            Some(Group::Consumer(group)) => group,
            Some(Group::Classic(_) | Group::Share(_) | Group::Streams(_)) => {
                let message = format!("Group {id} is not a consumer group.");
                return Err(Refused::new(ErrorCode::GroupIdNotFound, message));
            }
            None => {
                let message = format!("Group {id} not found.");
                return Err(Refused::new(ErrorCode::GroupIdNotFound, message));
            }
        };
        let member_id = request.member_id.as_str();
        let (member_id, member) = match request.instance_id.as_deref() {
            None => (member_id, group.member(member_id).ok_or_else(|| group.no_member(member_id))?),
            Some(instance) => {
                let (known, member) = group.static_member(instance).ok_or_else(|| {
                    let message = format!("Instance id {instance} is unknown.");
                    Refused::new(ErrorCode::UnknownMemberId, message)
                })?;
                if **known != *member_id {
                    return Err(fenced_instance(member_id, instance, known));
                }
                (member_id, member)
            }
        };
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
            self.downgraded.insert(Arc::clone(id), group.downgrade(now, members, &self.topics, fx));
            fx.replies_when_committed.extend(answer);
            fx.next.push(Continuation::Downgraded { group: Arc::clone(id) });
            return;
        }
        for member in members {
            let mut put = |record: ConsumerRecord| fx.records.push(record.write(id));
            put(ConsumerRecord::Assignment(Arc::clone(member), None));
            put(ConsumerRecord::Target(Arc::clone(member), None));
            put(ConsumerRecord::Member(Arc::clone(member), None));
        }
        fx.next.push(Continuation::Left { group: Arc::clone(id), answer });
    }

    /// Members have gone: the others share what they had.
    pub(crate) fn members_left(&mut self, now: Now, id: &Arc<str>, answer: Due, fx: &mut Fx) {
        if let Some(group) = consumer_mut(&mut self.groups, id) {
            group.tidy(fx);
            let used = group.regexes.values().filter(|regex| regex.members > 0);
            let matched =
                used.filter_map(|regex| regex.resolved.as_ref()).flat_map(|it| it.topics.iter());
            let names: BTreeSet<_> = group.names.keys().chain(matched).collect();
            let hash = self.topics.hash(names.into_iter());
            group.put_epoch(hash, fx);
            let generation = group.epoch();
            if group.member_count() > 0 {
                self.timelines.rebalance(now, id, generation, || "members are gone".into());
            } else {
                self.timelines.tell(now, id, Happening::Empty { generation });
                // As if it was new: the next member need not wait for its assignment.
                let epoch = TargetEpoch { epoch: group.epoch().saturating_add(1), timestamp: 0 };
                fx.records.push(ConsumerRecord::TargetEpoch(Some(epoch)).write(id));
            }
        }
        fx.replies_when_committed.extend(answer);
    }

    /// Takes out whoever is out of time.
    pub(crate) fn expire_consumers(&mut self, now: Now, id: &Arc<str>, fx: &mut Fx) {
        let Some(group) = consumer_mut(&mut self.groups, id) else { return };
        let late = group.timers.expired(now.clock);
        if late.is_empty() {
            return;
        }
        tracing::debug!(group = %id, members = ?late, "consumer group members timed out");
        let session = self.config.consumer.session_timeout(self.topics.image(), id);
        let late = late.into_iter().map(|(member, silence)| {
            let known = group.member(&member);
            let after = match silence {
                Silence::Session => known.and_then(Member::classic_session).unwrap_or(session),
                Silence::Join | Silence::Sync | Silence::Revoke => {
                    known.map(Member::rebalance_timeout).unwrap_or_default()
                }
            };
            let (name, after_ms) = (Arc::clone(&member), millis(after));
            let out = Happening::TimedOut { member: name, silence, after_ms };
            self.timelines.tell(now, id, out);
            member
        });
        let late: Vec<_> = late.collect();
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
        let mut left = self.members().filter(|(id, _)| !members.contains(id)).peekable();
        left.peek().is_some() && left.all(|(_, member)| member.metadata.classic.is_some())
    }
}
