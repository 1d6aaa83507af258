//! Members that go, by their own word or because they were silent or slow for too long.

use std::sync::Arc;

use protocol_compat::codec::streams::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};

use super::heartbeat::answered;
use super::{LEAVE_STATIC, Streams, StreamsGroup, streams_mut};
use crate::group::classic::text;
use crate::group::records::streams::{GroupEpoch, MemberAssignment, OwnedTasks, StreamsRecord};
use crate::group::timeline::{Happening, Timelines};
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
        let (id, member_id) = (request.group_id.as_str(), request.member_id.as_str());
        if request.shutdown_application
            && let Some(group) = streams_mut(&mut self.groups, id)
        {
            group.ask_for_shutdown(member_id);
        }
        let group = StreamsGroup::find(&self.groups, id)?;
        let member = group.identify(member_id, request.instance_id.as_deref())?;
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
        let late = self.expired::<Streams>(now, id);
        let Some(group) = streams_mut(&mut self.groups, id) else { return };
        if !late.is_empty() {
            tracing::debug!(group = %id, members = ?late, "streams group members timed out");
            group.remove_members(now, &late, &mut self.timelines, fx);
        } else if group.protocol.delay.is_some_and(|delay| delay <= now.clock) {
            group.protocol.delay = None;
            if group.member_count() > 0 && group.protocol.configured.is_some() {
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
        self.write(members.iter().flat_map(Self::member_tombstones), fx);
        let next = self.epoch().saturating_add(1);
        let epoch = self.epoch.clone().unwrap_or_else(|| GroupEpoch::first(next));
        self.write([StreamsRecord::Epoch(Some(GroupEpoch { epoch: next, ..epoch }))], fx);
        let members = std::collections::BTreeSet::from_iter(members);
        self.after_removal(now, self.members().all(|(id, _)| members.contains(id)), timelines, fx);
    }

    /// A member wants all of them to end.
    pub(super) fn ask_for_shutdown(&mut self, member: &str) {
        if self.protocol.shutdown_by.is_none() {
            tracing::info!(group = %self.id, member, "streams group member requested application shutdown");
            self.protocol.shutdown_by = Some(member.into());
        }
    }
}
