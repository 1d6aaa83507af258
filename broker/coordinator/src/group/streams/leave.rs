//! Members that go, by their own word or because they were silent or slow for too long.

use std::sync::Arc;

use protocol_compat::ErrorCode;
use protocol_compat::codec::streams::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};

use super::heartbeat::{answered, fenced_instance, unknown_instance};
use super::{LEAVE_STATIC, Member, StreamsGroup, streams_mut};
use crate::group::classic::text;
use crate::group::kind::Group;
use crate::group::records::consumer::TargetEpoch;
use crate::group::records::streams::{GroupEpoch, MemberAssignment, OwnedTasks, StreamsRecord};
use crate::group::timeline::{Happening, Silence, Timelines, millis};
use crate::group::{Fx, GroupShard, Refused};
use crate::shard::{Now, Token};

impl GroupShard {
    /// A heartbeat with epoch -1, or -2 from a static member that will be back.
    pub(super) fn streams_leave(
        &mut self,
        now: Now,
        token: Token,
        request: &StreamsGroupHeartbeatRequest,
        fx: &mut Fx,
    ) -> Result<(), Refused> {
        let id = request.group_id.as_str();
        let group = match self.groups.get_mut(id) {
            Some(Group::Streams(group)) => group,
            Some(Group::Classic(_) | Group::Consumer(_) | Group::Share(_)) => {
                let message = format!("Group {id} is not a streams group.");
                return Err(Refused::new(ErrorCode::GroupIdNotFound, message));
            }
            None => {
                let message = format!("Group {id} not found.");
                return Err(Refused::new(ErrorCode::GroupIdNotFound, message));
            }
        };
        let member_id = request.member_id.as_str();
        if request.shutdown_application {
            group.ask_for_shutdown(member_id);
        }
        let member = match request.instance_id.as_deref() {
            None => group.member(member_id).ok_or_else(|| group.no_member(member_id))?,
            Some(instance) => {
                let known = group.static_member(instance);
                let (known, member) = known.ok_or_else(|| unknown_instance(instance))?;
                if **known != *member_id {
                    return Err(fenced_instance(member_id, instance, known));
                }
                member
            }
        };
        let answer = StreamsGroupHeartbeatResponse {
            member_id: text(member_id),
            member_epoch: request.member_epoch,
            status: Some(Vec::new()),
            acceptable_recovery_lag: -1,
            ..StreamsGroupHeartbeatResponse::default()
        };
        let member_id: Arc<str> = member_id.into();
        let is_back_soon = request.member_epoch == LEAVE_STATIC;
        let reason = is_back_soon.then(|| "as a static member that will be back".into());
        let left = Happening::Left { member: Arc::clone(&member_id), reason };
        self.timelines.tell(now, &group.id, left);
        if is_back_soon {
            let away = away(&member.assignment);
            let record = StreamsRecord::Assignment(member_id, Some(away));
            fx.records.push(record.write(&group.id));
        } else {
            group.remove_members(now, &[member_id], &mut self.timelines, fx);
        }
        fx.replies_when_committed.push((token, answered(answer)));
        Ok(())
    }

    /// Takes out whoever is out of time, and assigns when the first members have waited long enough for others.
    pub(crate) fn expire_streams(&mut self, now: Now, id: &Arc<str>, fx: &mut Fx) {
        let interval = self.config.streams.assignment_interval_ms(self.topics.image(), id);
        let session = self.config.streams.session_timeout(self.topics.image(), id);
        let Some(group) = streams_mut(&mut self.groups, id) else { return };
        let late = group.timers.expired(now.clock);
        if !late.is_empty() {
            tracing::debug!(group = %id, members = ?late, "streams group members timed out");
            let late = late.into_iter().map(|(member, silence)| {
                let known = group.member(&member).filter(|_| silence != Silence::Session);
                let after_ms = millis(known.map_or(session, Member::rebalance_timeout));
                let out = Happening::TimedOut { member: Arc::clone(&member), silence, after_ms };
                self.timelines.tell(now, id, out);
                member
            });
            let late: Vec<_> = late.collect();
            group.remove_members(now, &late, &mut self.timelines, fx);
        } else if group.delay.is_some_and(|delay| delay <= now.clock) {
            group.delay = None;
            if group.member_count() > 0 && group.configured.is_some() {
                group.assign_if_due(now, interval, fx);
            }
        }
    }
}

/// A static member that is away: its tasks wait for it, and count as assigned from the start on to whoever comes back.
fn away(own: &MemberAssignment) -> MemberAssignment {
    let active = own.assigned.active.keys().map(|task| (task.clone(), 0)).collect();
    let assigned = OwnedTasks { active, ..own.assigned.as_ref().clone() };
    MemberAssignment {
        epoch: LEAVE_STATIC,
        assigned: Arc::new(assigned),
        revoking: Arc::default(),
        ..own.clone()
    }
}

impl StreamsGroup {
    /// Takes members out of a group: the others share what they had.
    fn remove_members(
        &self,
        now: Now,
        members: &[Arc<str>],
        timelines: &mut Timelines,
        fx: &mut Fx,
    ) {
        let mut put = |record: StreamsRecord| fx.records.push(record.write(&self.id));
        for member in members {
            put(StreamsRecord::Assignment(Arc::clone(member), None));
            put(StreamsRecord::Target(Arc::clone(member), None));
            put(StreamsRecord::Member(Arc::clone(member), None));
        }
        let next = self.epoch().saturating_add(1);
        let epoch = self.epoch.clone().unwrap_or_else(|| GroupEpoch::first(next));
        put(StreamsRecord::Epoch(Some(GroupEpoch { epoch: next, ..epoch })));
        let generation = self.epoch();
        if self.members().any(|(id, _)| !members.contains(id)) {
            timelines.rebalance(now, &self.id, generation, || "members are gone".into());
        } else {
            timelines.tell(now, &self.id, Happening::Empty { generation });
            // As if it was new: the next member need not wait for its assignment.
            let epoch = TargetEpoch { epoch: next, timestamp: 0 };
            put(StreamsRecord::TargetEpoch(Some(epoch)));
        }
    }

    /// A member wants all of them to end.
    pub(super) fn ask_for_shutdown(&mut self, member: &str) {
        if self.shutdown_by.is_none() {
            tracing::info!(group = %self.id, member, "streams group member requested application shutdown");
            self.shutdown_by = Some(member.into());
        }
    }
}
