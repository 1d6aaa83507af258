//! SyncGroup, which gives each member its part, and Heartbeat.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages as m;
use protocol_compat::ErrorCode;

use super::{ClassicGroup, State, sync_failed, text};
use crate::group::kind::classic_mut;
use crate::group::records::group_record;
use crate::group::timeline::{Happening, millis};
use crate::group::{Continuation, Fx, GroupResponse, GroupShard};
use crate::shard::{Now, Token};

fn synced(group: &ClassicGroup, assignment: Bytes) -> GroupResponse {
    GroupResponse::SyncGroup(
        m::SyncGroupResponse::default()
            .with_protocol_type(group.protocol_type.as_deref().map(text))
            .with_protocol_name(group.protocol.as_deref().map(text))
            .with_assignment(assignment),
    )
}

impl GroupShard {
    pub(crate) fn sync(
        &mut self,
        now: Now,
        token: Token,
        request: m::SyncGroupRequest,
        fx: &mut Fx,
    ) {
        if let Err(code) = self.try_sync(now, token, &request, fx) {
            fx.replies.push((token, sync_failed(code)));
        }
    }

    fn try_sync(
        &mut self,
        now: Now,
        token: Token,
        request: &m::SyncGroupRequest,
        fx: &mut Fx,
    ) -> Result<(), ErrorCode> {
        if request.group_id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        let group =
            classic_mut(&mut self.groups, &request.group_id).ok_or(ErrorCode::UnknownMemberId)?;
        group.check_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != group.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        // The consumer group may have named another protocol in its JoinGroup response.
        if group.is_downgraded && group.state == State::PreparingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        let differs = |asked: Option<&str>, ours: Option<&str>| {
            asked.is_some_and(|asked| ours.is_some_and(|ours| ours != asked))
        };
        if differs(request.protocol_type.as_deref(), group.protocol_type.as_deref())
            || differs(request.protocol_name.as_deref(), group.protocol.as_deref())
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if let Some(member) = group.members.get_mut(&*request.member_id) {
            member.has_synced = true;
        }
        match group.state {
            State::Empty => Err(ErrorCode::UnknownMemberId),
            State::PreparingRebalance => Err(ErrorCode::RebalanceInProgress),
            State::Stable => {
                group.touch(&request.member_id, now.clock);
                let member = group.members.get(&*request.member_id);
                let assignment = member.map(|member| member.assignment.clone()).unwrap_or_default();
                fx.replies.push((token, synced(group, assignment)));
                Ok(())
            }
            State::CompletingRebalance => {
                if let Some(member) = group.members.get_mut(&*request.member_id)
                    && let Some(before) = member.syncing.replace(token)
                {
                    // Given up by the client. Were it not, it would join again and keep its id.
                    fx.replies.push((before, sync_failed(ErrorCode::RebalanceInProgress)));
                }
                if group.is_leader(&request.member_id) {
                    for member in group.members.values_mut() {
                        member.assignment = Bytes::new();
                    }
                    for own in &request.assignments {
                        if let Some(member) = group.members.get_mut(&*own.member_id) {
                            member.assignment = Bytes::copy_from_slice(&own.assignment);
                        }
                    }
                    fx.records.push(group_record(&group.id, Some(&group.to_record())));
                    fx.continuations.push(Continuation::Assigned {
                        group: Arc::clone(&group.id),
                        generation: group.generation,
                    });
                }
                Ok(())
            }
        }
    }

    /// The leader's assignment is in the log: everyone hears of it. Or it is not: the group starts over.
    pub(crate) fn assigned(
        &mut self,
        now: Now,
        id: &str,
        generation: i32,
        result: Result<(), ErrorCode>,
        fx: &mut Fx,
    ) {
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        if group.state != State::CompletingRebalance || group.generation != generation {
            return;
        }
        match result {
            Ok(()) => {
                group.become_state(State::Stable, now.wall.0);
                let took = self.timelines.rebalancing_for(now, id);
                let stable = Happening::Stable {
                    generation,
                    members: group.members.len(),
                    assignor: group.protocol.clone().unwrap_or_default(),
                    took_ms: millis(took),
                };
                self.timelines.tell(now, &group.id, stable);
                let (kind, name) = (group.protocol_type.clone(), group.protocol.clone());
                for member in group.members.values_mut() {
                    let Some(token) = member.syncing.take() else { continue };
                    member.deadline = now.clock + member.session_timeout;
                    let response = m::SyncGroupResponse::default()
                        .with_protocol_type(kind.as_deref().map(text))
                        .with_protocol_name(name.as_deref().map(text))
                        .with_assignment(member.assignment.clone());
                    fx.replies.push((token, GroupResponse::SyncGroup(response)));
                }
            }
            Err(code) => {
                for member in group.members.values_mut() {
                    if let Some(token) = member.syncing.take() {
                        fx.replies.push((token, sync_failed(code)));
                        member.deadline = now.clock + member.session_timeout;
                    }
                }
                let name = code.name();
                let reason = format_args!("its assignment could not be written ({name})");
                self.prepare_rebalance(now, id, reason, fx);
            }
        }
    }

    pub(crate) fn heartbeat(&mut self, now: Now, request: &m::HeartbeatRequest) -> ErrorCode {
        if request.group_id.is_empty() {
            return ErrorCode::InvalidGroupId;
        }
        let Some(group) = classic_mut(&mut self.groups, &request.group_id) else {
            return ErrorCode::UnknownMemberId;
        };
        if let Err(code) =
            group.check_member(&request.member_id, request.group_instance_id.as_deref())
        {
            return code;
        }
        if request.generation_id != group.generation {
            return ErrorCode::IllegalGeneration;
        }
        match group.state {
            State::Empty => ErrorCode::UnknownMemberId,
            State::PreparingRebalance => {
                group.touch(&request.member_id, now.clock);
                ErrorCode::RebalanceInProgress
            }
            State::CompletingRebalance | State::Stable => {
                group.touch(&request.member_id, now.clock);
                ErrorCode::None
            }
        }
    }
}
