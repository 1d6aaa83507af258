//! Members that leave, and what happens by the clock: sessions that end, rebalances whose time is up.

use std::sync::Arc;

use kafka_protocol::messages as m;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use protocol_compat::ErrorCode;

use super::{ClassicGroup, JoinTimer, State, join_failed, sync_failed};
use crate::group::kind::classic_mut;
use crate::group::timeline::{Happening, Silence, millis, words};
use crate::group::{Fx, GroupShard, RequestContext};
use crate::shard::Now;

impl GroupShard {
    pub(crate) fn leave(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: m::LeaveGroupRequest,
        fx: &mut Fx,
    ) -> m::LeaveGroupResponse {
        let id = request.group_id.as_str();
        let answer = m::LeaveGroupResponse::default();
        if id.is_empty() {
            return answer.with_error_code(ErrorCode::InvalidGroupId as i16);
        }
        let before = self.members;
        let answer = if context.api_version < 3 {
            let code = self.leave_one(now, id, &request.member_id, None, None, fx);
            answer.with_error_code(code as i16)
        } else {
            let members = request.members.into_iter().map(|member| {
                let (instance, reason) =
                    (member.group_instance_id.as_deref(), member.reason.as_deref());
                let code = self.leave_one(now, id, &member.member_id, instance, reason, fx);
                MemberResponse::default()
                    .with_member_id(member.member_id)
                    .with_group_instance_id(member.group_instance_id)
                    .with_error_code(code as i16)
            });
            let members = members.collect();
            answer.with_members(members)
        };
        // However many go, it is one rebalance.
        match before - self.members {
            // An id that was given out and will not be used may have held up the others.
            0 => self.complete_if_all_joined(now, id, fx),
            1 => self.lost_members(now, id, format_args!("a member left"), fx),
            left => self.lost_members(now, id, format_args!("{left} members left"), fx),
        }
        answer
    }

    fn leave_one(
        &mut self,
        now: Now,
        id: &str,
        member: &str,
        instance: Option<&str>,
        reason: Option<&str>,
        fx: &mut Fx,
    ) -> ErrorCode {
        let Some(group) = classic_mut(&mut self.groups, id) else {
            return ErrorCode::UnknownMemberId;
        };
        let member: Arc<str> = match (member, instance) {
            // By its instance alone: what an administrator sends.
            ("", Some(instance)) => match group.instances.get(instance) {
                Some(member) => Arc::clone(member),
                None => return ErrorCode::UnknownMemberId,
            },
            (member, _) => member.into(),
        };
        if group.invited.remove(&member) {
            self.invited -= 1;
            return ErrorCode::None;
        }
        if let Err(code) = group.check_member(&member, instance) {
            return code;
        }
        self.members -= usize::from(drop_member(group, &member, fx));
        let left = Happening::Left { member, reason: words(reason) };
        self.timelines.tell(now, &group.id, left);
        ErrorCode::None
    }

    /// Members are gone: the others share what those had.
    fn lost_members(&mut self, now: Now, id: &str, reason: std::fmt::Arguments<'_>, fx: &mut Fx) {
        match classic_mut(&mut self.groups, id).map(|group| group.state) {
            Some(State::Stable | State::CompletingRebalance) => {
                self.prepare_rebalance(now, id, reason, fx);
            }
            Some(State::PreparingRebalance) => self.complete_if_all_joined(now, id, fx),
            Some(State::Empty) | None => {}
        }
    }

    /// Everything of a group that is due.
    pub(crate) fn expire(&mut self, now: Now, id: &str, fx: &mut Fx) {
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        let unused = group.invited.expire(now.clock);
        self.invited -= unused;
        let silent = group.take_silent(now.clock);
        for (member, after) in &silent {
            self.members -= usize::from(drop_member(group, member, fx));
            let (member, after_ms) = (Arc::clone(member), millis(*after));
            let out = Happening::TimedOut { member, silence: Silence::Session, after_ms };
            self.timelines.tell(now, &group.id, out);
        }
        match silent.len() {
            0 if unused > 0 => self.complete_if_all_joined(now, id, fx),
            0 => {}
            1 => self.lost_members(now, id, format_args!("a member timed out"), fx),
            out => self.lost_members(now, id, format_args!("{out} members timed out"), fx),
        }
        self.expire_sync(now, id, fx);
        self.expire_join(now, id, fx);
        self.check_partitions(now, id, fx);
    }

    /// Members that have not asked for their parts in time are out, also where the others have theirs already: what was
    /// assigned to the silent is read by nobody.
    fn expire_sync(&mut self, now: Now, id: &str, fx: &mut Fx) {
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        if group.sync_deadline.is_none_or(|deadline| deadline > now.clock) {
            return;
        }
        group.sync_deadline = None;
        let silent = group.members.iter().filter(|(_, member)| !member.has_synced);
        let silent: Vec<_> = silent.map(|(id, _)| Arc::clone(id)).collect();
        let after_ms = millis(group.rebalance_timeout());
        let count = silent.len();
        for member in silent {
            self.members -= usize::from(drop_member(group, &member, fx));
            let out = Happening::TimedOut { member, silence: Silence::Sync, after_ms };
            self.timelines.tell(now, &group.id, out);
        }
        if count > 0 {
            let reason = format_args!("{count} members did not ask for their parts");
            self.prepare_rebalance(now, id, reason, fx);
        }
    }

    /// The time for joining is up.
    fn expire_join(&mut self, now: Now, id: &str, fx: &mut Fx) {
        let delay = self.config.initial_rebalance_delay;
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        let Some(timer) = group.join_timer.filter(|timer| timer.deadline <= now.clock) else {
            return;
        };
        match timer.initial_left {
            Some(left) if group.new_member_added && !left.is_zero() => {
                group.new_member_added = false;
                let delay = delay.min(left);
                group.join_timer = Some(JoinTimer {
                    deadline: now.clock + delay,
                    initial_left: Some(left.saturating_sub(delay)),
                });
            }
            _ => {
                group.join_timer = None;
                self.complete_join(now, id, fx);
            }
        }
    }
}

/// Takes a member out of a group and answers what it waits for; whether it was there.
pub(super) fn drop_member(group: &mut ClassicGroup, id: &str, fx: &mut Fx) -> bool {
    let Some(mut member) = group.members.swap_remove(id) else { return false };
    group.watch.forget(id);
    if let Some(instance) = &member.instance_id
        && group.instances.get(instance).is_some_and(|current| **current == *id)
    {
        group.instances.remove(instance);
    }
    if let Some(token) = member.joining.take() {
        fx.replies.push((token, join_failed("", ErrorCode::UnknownMemberId)));
    }
    if let Some(token) = member.syncing.take() {
        fx.replies.push((token, sync_failed(ErrorCode::UnknownMemberId)));
    }
    if group.is_leader(id) {
        // The end of the rebalance replaces this one too, unless it has joined.
        group.leader = group.members.first().map(|(id, _)| Arc::clone(id));
    }
    true
}
