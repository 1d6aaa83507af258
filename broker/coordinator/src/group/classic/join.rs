//! JoinGroup, and how a rebalance begins and ends.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages as m;
use protocol_compat::ErrorCode;

use super::leave::drop_member;
use super::{ClassicGroup, JoinTimer, Member, State, text};
use crate::group::kind::{Group, classic, classic_mut};
use crate::group::loaded::note_protocols;
use crate::group::records::group_record;
use crate::group::timeline::{Happening, Silence, millis, words};
use crate::group::{Continuation, Fx, GroupResponse, GroupShard, RequestContext};
use crate::shard::{Now, Token};

/// The first version in which a member must come back with the id that it was given (KIP-394).
const MEMBER_ID_REQUIRED_SINCE: i16 = 4;
/// The first version in which a returning static leader is told not to assign again (KIP-814).
const SKIP_ASSIGNMENT_SINCE: i16 = 9;

/// The answer to a JoinGroup that failed.
pub(crate) fn join_failed(member: &str, code: ErrorCode) -> GroupResponse {
    GroupResponse::JoinGroup(
        m::JoinGroupResponse::default()
            .with_error_code(code as i16)
            .with_generation_id(-1)
            .with_protocol_name(None)
            .with_member_id(text(member)),
    )
}

/// The answer to a SyncGroup that failed.
pub(crate) fn sync_failed(code: ErrorCode) -> GroupResponse {
    GroupResponse::SyncGroup(m::SyncGroupResponse::default().with_error_code(code as i16))
}

/// The response to a Heartbeat.
pub(crate) fn heartbeat_response(code: ErrorCode) -> GroupResponse {
    GroupResponse::Heartbeat(m::HeartbeatResponse::default().with_error_code(code as i16))
}

/// A JoinGroup in the words of this module.
struct Join {
    token: Token,
    version: i16,
    member_id: Arc<str>,
    instance_id: Option<Arc<str>>,
    client_id: Arc<str>,
    client_host: Arc<str>,
    protocol_type: Arc<str>,
    protocols: Vec<(Arc<str>, Bytes)>,
    session_timeout: Duration,
    rebalance_timeout: Duration,
    /// Why, in the client's words.
    reason: Option<Arc<str>>,
}

/// What follows a colon, if anything does.
struct Because<'a>(&'a Option<Arc<str>>);

impl fmt::Display for Because<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |reason| write!(f, ": {reason}"))
    }
}

impl Join {
    fn member(&self, now: Now, new_member_timeout: Duration) -> Member {
        Member {
            instance_id: self.instance_id.clone(),
            client_id: Arc::clone(&self.client_id),
            client_host: Arc::clone(&self.client_host),
            rebalance_timeout: self.rebalance_timeout,
            session_timeout: self.session_timeout,
            protocols: self.protocols.clone(),
            assignment: Bytes::new(),
            joining: Some(self.token),
            syncing: None,
            is_new: true,
            has_synced: false,
            deadline: now.clock + new_member_timeout,
        }
    }
}

impl GroupShard {
    pub(crate) fn join(
        &mut self,
        now: Now,
        token: Token,
        context: &RequestContext,
        request: m::JoinGroupRequest,
        fx: &mut Fx,
    ) {
        let timeout = |ms: i32| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
        let session_timeout = timeout(request.session_timeout_ms);
        let join = Join {
            token,
            version: context.api_version,
            member_id: (&*request.member_id).into(),
            instance_id: request.group_instance_id.as_deref().map(Arc::from),
            client_id: Arc::clone(&context.client_id),
            client_host: Arc::clone(&context.client_host),
            protocol_type: (&*request.protocol_type).into(),
            protocols: request
                .protocols
                .iter()
                // Not a slice of the frame, which would be kept as long as the member.
                .map(|p| ((&*p.name).into(), Bytes::copy_from_slice(&p.metadata)))
                .collect(),
            session_timeout,
            rebalance_timeout: if context.api_version >= 1 {
                timeout(request.rebalance_timeout_ms)
            } else {
                session_timeout
            },
            reason: words(request.reason.as_deref()),
        };
        if let Err((member, code)) = self.try_join(now, &request.group_id, join, fx) {
            fx.replies.push((token, join_failed(&member, code)));
        }
    }

    fn try_join(
        &mut self,
        now: Now,
        id: &str,
        join: Join,
        fx: &mut Fx,
    ) -> Result<(), (Arc<str>, ErrorCode)> {
        let same = Arc::clone(&join.member_id);
        let refuse = |code| Err((Arc::clone(&same), code));
        if id.is_empty() {
            return refuse(ErrorCode::InvalidGroupId);
        }
        let bounds = self.config.session_timeout_min..=self.config.session_timeout_max;
        if !bounds.contains(&join.session_timeout) {
            return refuse(ErrorCode::InvalidSessionTimeout);
        }
        let is_unknown = join.member_id.is_empty();
        if !self.groups.contains_key(id) {
            if !is_unknown {
                return refuse(ErrorCode::UnknownMemberId);
            }
            if self.groups.len() >= self.config.groups_max {
                return refuse(ErrorCode::PolicyViolation);
            }
            let id: Arc<str> = id.into();
            let group = ClassicGroup::new(Arc::clone(&id), now.wall.0);
            self.groups.insert(id, Group::Classic(group));
        }
        if !self.has_place(id, &join.member_id) {
            self.turn_away(now, id, &join.member_id, fx);
            return Err(("".into(), ErrorCode::GroupMaxSizeReached));
        }
        let Some(group) = classic(&self.groups, id) else {
            return refuse(ErrorCode::UnknownMemberId);
        };
        let name = Arc::clone(join.instance_id.as_ref().unwrap_or(&join.member_id));
        if !group.supports(&join.protocol_type, &join.protocols) {
            if group.protocol_type.as_ref() != Some(&join.protocol_type) {
                return refuse(ErrorCode::InconsistentGroupProtocol);
            }
            let offered = Vec::from_iter(join.protocols.iter().map(|(name, _)| &**name));
            self.check_loaded_protocols(now, id, &name, &offered, fx).or_else(refuse)?;
        }
        let count = join.protocols.len();
        if is_unknown {
            self.join_new(now, id, join, fx)?;
        } else {
            self.join_known(now, id, join, fx)?;
        }
        note_protocols(&mut self.loaded, id, &name, count);
        Ok(())
    }

    /// Whether a group takes one who joins. While it rebalances, those count that have joined: so a group that has grown
    /// above a smaller limit gets below it.
    fn has_place(&self, id: &str, member: &str) -> bool {
        let Some(group) = classic(&self.groups, id) else { return false };
        let known = group.members.get(member);
        let is_known = known.is_some() || group.invited.contains(member);
        if !is_known && self.members + self.invited >= self.config.members_max {
            return false;
        }
        match group.state {
            State::Empty => true,
            State::PreparingRebalance => {
                let joined = group.members.values().filter(|member| member.joining.is_some());
                known.is_some_and(|member| member.joining.is_some())
                    || group.members.len() - usize::from(known.is_some()) < self.config.size_max
                    || joined.count() < self.config.size_max
            }
            State::CompletingRebalance | State::Stable => {
                known.is_some() || group.members.len() < self.config.size_max
            }
        }
    }

    /// Takes out one that the group has no place for.
    fn turn_away(&mut self, now: Now, id: &str, member: &str, fx: &mut Fx) {
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        self.invited -= usize::from(group.invited.remove(member));
        self.members -= usize::from(drop_member(group, member, fx));
        self.complete_if_all_joined(now, id, fx);
    }

    fn join_new(
        &mut self,
        now: Now,
        id: &str,
        join: Join,
        fx: &mut Fx,
    ) -> Result<(), (Arc<str>, ErrorCode)> {
        if let Some(instance) = join.instance_id.clone() {
            let member_id = self.new_member_id(&instance);
            let replaced =
                classic(&self.groups, id).and_then(|group| group.instances.get(&instance));
            match replaced.cloned() {
                Some(old) => self.replace_static(now, id, &old, &member_id, join, fx),
                None => self.add_member(now, id, member_id, join, fx),
            }
            return Ok(());
        }
        let member_id = self.new_member_id(&join.client_id);
        if join.version >= MEMBER_ID_REQUIRED_SINCE {
            if let Some(group) = classic_mut(&mut self.groups, id) {
                let until = now.clock + join.session_timeout;
                group.invited.insert(Arc::clone(&member_id), until);
                self.invited += 1;
            }
            return Err((member_id, ErrorCode::MemberIdRequired));
        }
        self.add_member(now, id, member_id, join, fx);
        Ok(())
    }

    fn join_known(
        &mut self,
        now: Now,
        id: &str,
        join: Join,
        fx: &mut Fx,
    ) -> Result<(), (Arc<str>, ErrorCode)> {
        let member_id = Arc::clone(&join.member_id);
        let Some(group) = classic_mut(&mut self.groups, id) else {
            return Err((member_id, ErrorCode::UnknownMemberId));
        };
        if group.invited.remove(&member_id) {
            self.invited -= 1;
            self.add_member(now, id, member_id, join, fx);
            return Ok(());
        }
        if let Err(code) = group.check_member(&member_id, join.instance_id.as_deref()) {
            return Err((member_id, code));
        }
        let is_leader = group.is_leader(&member_id);
        let known = group.members.get(&member_id);
        let is_same = known.is_some_and(|member| member.protocols == join.protocols);
        let may_answer = match group.state {
            State::PreparingRebalance | State::Empty => false,
            State::CompletingRebalance => is_same,
            // The leader comes back when the topics that it watches have changed.
            State::Stable => is_same && !is_leader,
        };
        if may_answer {
            let with_members = is_leader && group.state == State::CompletingRebalance;
            let response = GroupResponse::JoinGroup(group.joined(&member_id, with_members));
            group.touch(&member_id, now.clock);
            fx.replies.push((join.token, response));
            return Ok(());
        }
        if let Some(member) = group.members.get_mut(&member_id) {
            member.protocols = join.protocols;
            member.rebalance_timeout = join.rebalance_timeout;
            member.session_timeout = join.session_timeout;
            // A request that was given up by the client. Were it not, it would join again and keep its id.
            if let Some(token) = member.joining.replace(join.token) {
                fx.replies.push((token, join_failed(&member_id, ErrorCode::RebalanceInProgress)));
            }
        }
        let what = match (is_same, is_leader) {
            (false, _) => "changed its subscription",
            (true, true) => "leads and joined again",
            (true, false) => "joined again",
        };
        let because = Because(&join.reason);
        self.rebalance_or_complete(now, id, format_args!("{member_id} {what}{because}"), fx);
        Ok(())
    }

    fn add_member(&mut self, now: Now, id: &str, member_id: Arc<str>, join: Join, fx: &mut Fx) {
        let timeout = self.config.new_member_join_timeout;
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        // The first rebalance of an empty group waits for more of them.
        group.new_member_added |=
            group.join_timer.is_some_and(|timer| timer.initial_left.is_some());
        if group.members.is_empty() {
            group.protocol_type = Some(Arc::clone(&join.protocol_type));
        }
        if group.leader.is_none() {
            group.leader = Some(Arc::clone(&member_id));
        }
        if let Some(instance) = &join.instance_id {
            group.instances.insert(Arc::clone(instance), Arc::clone(&member_id));
        }
        group.members.insert(Arc::clone(&member_id), join.member(now, timeout));
        group.watch.note(&member_id, now.clock + timeout);
        self.members += 1;
        let joined = Happening::Joined {
            member: Arc::clone(&member_id),
            client: Arc::clone(&join.client_id),
            host: Arc::clone(&join.client_host),
            instance: join.instance_id.clone(),
        };
        self.timelines.tell(now, &group.id, joined);
        let because = Because(&join.reason);
        self.rebalance_or_complete(now, id, format_args!("{member_id} joined{because}"), fx);
    }

    /// A static member came back without its id: it takes the place of what it was before (KIP-345).
    fn replace_static(
        &mut self,
        now: Now,
        id: &str,
        old: &str,
        new: &Arc<str>,
        join: Join,
        fx: &mut Fx,
    ) {
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        let Some(mut member) = group.members.get(old).cloned() else { return };
        let fenced = ErrorCode::FencedInstanceId;
        if let Some(token) = member.joining.take() {
            fx.replies.push((token, join_failed(old, fenced)));
        }
        if let Some(token) = member.syncing.take() {
            fx.replies.push((token, sync_failed(fenced)));
        }
        let was_leader = group.is_leader(old);
        let old_leader = group.leader.clone();
        if was_leader {
            group.leader = Some(Arc::clone(new));
        }
        member.protocols = join.protocols.clone();
        member.session_timeout = join.session_timeout;
        member.rebalance_timeout = join.rebalance_timeout;
        member.client_id = Arc::clone(&join.client_id);
        member.client_host = Arc::clone(&join.client_host);
        member.deadline = now.clock + join.session_timeout;
        if let Some(instance) = &join.instance_id {
            group.instances.insert(Arc::clone(instance), Arc::clone(new));
        }
        let Some((old_id, before)) = group.replace_member(old, Arc::clone(new), member) else {
            return;
        };
        let instance = join.instance_id.clone().unwrap_or_default();
        let returned = Happening::Returned {
            member: Arc::clone(new),
            instance: Arc::clone(&instance),
            before: Arc::clone(&old_id),
            host: Arc::clone(&join.client_host),
        };
        self.timelines.tell(now, &group.id, returned);
        // The old process owed the rebalance that hands its revoked partitions on.
        if group.state == State::Stable
            && group.select_protocol() == group.protocol
            && !group.is_revoking(&before)
        {
            if was_leader {
                group.schedule_partition_check(now.clock);
            }
            let skips = join.version >= SKIP_ASSIGNMENT_SINCE;
            let mut response = group.joined(new, skips && was_leader);
            if skips {
                response.skip_assignment = was_leader;
            } else if let Some(leader) = old_leader {
                // An older client would assign again if it heard that it leads.
                response.leader = text(&leader);
            }
            fx.records.push(group_record(&group.id, Some(&group.to_record())));
            fx.replies_when_committed.push((join.token, GroupResponse::JoinGroup(response)));
            fx.continuations.push(Continuation::Replaced {
                group: Arc::clone(&group.id),
                new: Arc::clone(new),
                old: old_id,
                member: Box::new(before),
            });
            return;
        }
        if let Some(member) = group.members.get_mut(new) {
            member.joining = Some(join.token);
        }
        self.rebalance_or_complete(now, id, format_args!("instance {instance} is back"), fx);
    }

    /// The record of a static member's return is in the log, or is not: then it has never been back.
    pub(crate) fn replaced(
        &mut self,
        now: Now,
        id: &str,
        (new, old): (&str, Arc<str>),
        mut member: Member,
        result: Result<(), ErrorCode>,
    ) {
        let Some(group) = classic_mut(&mut self.groups, id).filter(|_| result.is_err()) else {
            return;
        };
        if !group.members.contains_key(new) {
            return;
        }
        if group.is_leader(new) {
            group.leader = Some(Arc::clone(&old));
        }
        if let Some(instance) = &member.instance_id {
            group.instances.insert(Arc::clone(instance), Arc::clone(&old));
        }
        // What it waited for was answered when it was replaced.
        (member.joining, member.syncing) = (None, None);
        member.deadline = now.clock + member.session_timeout;
        group.replace_member(new, old, member);
    }

    pub(super) fn rebalance_or_complete(
        &mut self,
        now: Now,
        id: &str,
        reason: fmt::Arguments<'_>,
        fx: &mut Fx,
    ) {
        match classic(&self.groups, id).map(|group| group.state) {
            Some(State::PreparingRebalance) => self.complete_if_all_joined(now, id, fx),
            Some(State::Empty | State::CompletingRebalance | State::Stable) => {
                self.prepare_rebalance(now, id, reason, fx);
            }
            None => {}
        }
    }

    /// All members are to join again.
    pub(crate) fn prepare_rebalance(
        &mut self,
        now: Now,
        id: &str,
        reason: fmt::Arguments<'_>,
        fx: &mut Fx,
    ) {
        let initial = self.config.initial_rebalance_delay;
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        let (generation, reason) = (group.generation, reason.to_string().into());
        self.timelines.tell(now, &group.id, Happening::Rebalancing { generation, reason });
        // Members keep their assignments: cooperative consumers go on reading during a rebalance,
        // and an upgrade must know what they own (KAFKA-21645).
        for member in group.members.values_mut() {
            if let Some(token) = member.syncing.take() {
                fx.replies.push((token, sync_failed(ErrorCode::RebalanceInProgress)));
                member.deadline = now.clock + member.session_timeout;
            }
        }
        group.sync_deadline = None;
        let timeout = group.rebalance_timeout();
        let first = group.state == State::Empty && !initial.is_zero();
        group.join_timer = Some(if first {
            group.new_member_added = false;
            JoinTimer {
                deadline: now.clock + initial.min(timeout),
                initial_left: Some(timeout.saturating_sub(initial)),
            }
        } else {
            JoinTimer { deadline: now.clock + timeout, initial_left: None }
        });
        group.become_state(State::PreparingRebalance, now.wall.0);
        self.complete_if_all_joined(now, id, fx);
    }

    pub(super) fn complete_if_all_joined(&mut self, now: Now, id: &str, fx: &mut Fx) {
        let ready = classic_mut(&mut self.groups, id).is_some_and(|group| {
            group.state == State::PreparingRebalance
                && group.join_timer.is_none_or(|timer| timer.initial_left.is_none())
                && group.awaits_nobody()
        });
        if ready {
            self.complete_join(now, id, fx);
        }
    }

    /// Everyone who is coming has come: a new generation begins.
    pub(super) fn complete_join(&mut self, now: Now, id: &str, fx: &mut Fx) {
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        // Static members keep their place until their session ends.
        let gone: Vec<_> = group
            .members
            .iter()
            .filter(|(_, member)| member.joining.is_none() && member.instance_id.is_none())
            .map(|(id, _)| Arc::clone(id))
            .collect();
        let after_ms = millis(self.timelines.rebalancing_for(now, id));
        for member in gone {
            self.members -= usize::from(drop_member(group, &member, fx));
            let out = Happening::TimedOut { member, silence: Silence::Join, after_ms };
            self.timelines.tell(now, &group.id, out);
        }
        let joined = group.members.iter().find(|(_, member)| member.joining.is_some());
        let new_leader = joined.map(|(id, _)| Arc::clone(id));
        let leader_joined = group
            .leader
            .as_ref()
            .and_then(|leader| group.members.get(leader))
            .is_some_and(|leader| leader.joining.is_some());
        if !leader_joined {
            match new_leader {
                Some(leader) => group.leader = Some(leader),
                None if !group.members.is_empty() => {
                    // Only static members that are away: wait for them as long again.
                    let deadline = now.clock + group.rebalance_timeout();
                    group.join_timer = Some(JoinTimer { deadline, initial_left: None });
                    return;
                }
                None => {}
            }
        }
        group.join_timer = None;
        group.is_downgraded = false;
        group.generation = group.generation.checked_add(1).unwrap_or(1);
        #[cfg(test)]
        if crate::group::testkit::planted::Fault::is_there() {
            group.generation = 1;
        }
        if group.members.is_empty() {
            self.become_empty(now, id, fx);
            return;
        }
        group.protocol = group.select_protocol();
        group.become_state(State::CompletingRebalance, now.wall.0);
        group.sync_deadline = Some(now.clock + group.rebalance_timeout());
        let leader = group.leader.clone();
        let members: Vec<_> = group.members.keys().cloned().collect();
        for member_id in members {
            let is_leader = leader.as_deref() == Some(&member_id);
            let response = group.joined(&member_id, is_leader);
            if let Some(member) = group.members.get_mut(&member_id) {
                member.is_new = false;
                member.has_synced = false;
                member.deadline = now.clock + member.session_timeout;
                if let Some(token) = member.joining.take() {
                    fx.replies.push((token, GroupResponse::JoinGroup(response)));
                }
            }
        }
    }

    fn become_empty(&mut self, now: Now, id: &str, fx: &mut Fx) {
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        group.protocol = None;
        group.leader = None;
        group.sync_deadline = None;
        group.become_state(State::Empty, now.wall.0);
        let generation = group.generation;
        self.timelines.tell(now, &group.id, Happening::Empty { generation });
        fx.records.push(group_record(&group.id, Some(&group.to_record())));
    }
}
