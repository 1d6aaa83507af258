//! Members of a consumer group that still speak the classic protocol: JoinGroup, SyncGroup, Heartbeat and LeaveGroup, answered
//! as by a group in which each member rebalances by itself. The coordinator assigns; nobody is the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages as m;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use protocol_compat::ErrorCode;

use super::by_name::reported;
use super::config::MigrationPolicy;
use super::heartbeat::{Answer, Beat, changes_rack};
use super::{ConsumerGroup, Member};
use crate::group::classic::{heartbeat_response, join_failed, sync_failed, text};
use crate::group::kind::{consumer, consumer_mut};
use crate::group::loaded::note_protocols;
use crate::group::modern::heartbeat::{Caller, Stage};
use crate::group::records::consumer::{ClassicMember, ConsumerRecord, MemberMetadata, MemberState};
use crate::group::subscription::{NamedPartitions, Subscription, write_assignment};
use crate::group::timeline::{Happening, words};
use crate::group::topics::Topics;
use crate::group::{Fx, GroupRequest, GroupRequestBody, GroupResponse, GroupShard, RequestContext};
use crate::shard::{Now, Token};

/// The first version in which a member must come back with the id that it was given (KIP-394).
const MEMBER_ID_REQUIRED_SINCE: i16 = 4;
/// The only protocol type that consumer groups know.
const CONSUMER: &str = "consumer";

/// What is needed to answer a JoinGroup.
#[derive(Debug)]
pub(crate) struct JoinAnswer {
    pub(super) session_timeout: Duration,
    protocol: Arc<str>,
    /// The generation of the classic group, if this join downgrades the group.
    pub(super) downgrade: Option<i32>,
}

/// The answer to a member that is in the group.
pub(super) fn joined(member: &str, epoch: i32, join: &JoinAnswer) -> GroupResponse {
    GroupResponse::JoinGroup(
        m::JoinGroupResponse::default()
            .with_generation_id(epoch)
            .with_protocol_type(Some(text(CONSUMER)))
            .with_protocol_name(Some(text(&join.protocol)))
            .with_member_id(text(member)),
    )
}

impl GroupShard {
    /// JoinGroup to a consumer group with members.
    pub(crate) fn consumer_join(
        &mut self,
        now: Now,
        token: Token,
        context: RequestContext,
        request: m::JoinGroupRequest,
        fx: &mut Fx,
    ) {
        if let Err((member, code)) = self.try_consumer_join(now, token, context, request, fx) {
            fx.records.clear();
            fx.next.clear();
            fx.replies.push((token, join_failed(&member.unwrap_or_default(), code)));
        }
    }

    fn try_consumer_join(
        &mut self,
        now: Now,
        token: Token,
        context: RequestContext,
        mut request: m::JoinGroupRequest,
        fx: &mut Fx,
    ) -> Result<(), (Option<Arc<str>>, ErrorCode)> {
        let refuse = |code| Err((None, code));
        let session_timeout =
            Duration::from_millis(u64::try_from(request.session_timeout_ms).unwrap_or(0));
        let bounds = self.config.session_timeout_min..=self.config.session_timeout_max;
        if !bounds.contains(&session_timeout) {
            return Err((
                Some(request.member_id.as_str().into()),
                ErrorCode::InvalidSessionTimeout,
            ));
        }
        let id: Arc<str> = request.group_id.as_str().into();
        if self.config.consumer.migration == MigrationPolicy::Disabled {
            return refuse(ErrorCode::InconsistentGroupProtocol);
        }
        let is_unknown = request.member_id.is_empty();
        let instance = request.group_instance_id.as_deref().map(Arc::<str>::from);
        if is_unknown {
            let prefix = instance.as_deref().unwrap_or(&context.client_id);
            request.member_id = text(&self.new_member_id(prefix));
        }
        let member_id: Arc<str> = request.member_id.as_str().into();
        let Some(group) = consumer(&self.groups, &id) else {
            return refuse(ErrorCode::UnknownMemberId);
        };
        let caller = Caller { id: &member_id, instance: instance.as_deref(), joins: true };
        self.check_capacity(group, &caller, self.config.consumer.size_max)
            .map_err(|refused| (None, refused.code))?;
        if *request.protocol_type != *CONSUMER {
            return refuse(ErrorCode::InconsistentGroupProtocol);
        }
        let name = instance.as_deref().unwrap_or(&member_id);
        if !group.knows_classic(&request.protocols) {
            let offered = Vec::from_iter(request.protocols.iter().map(|it| it.name.as_str()));
            if let Err(code) = self.check_loaded_protocols(now, &id, name, &offered, fx) {
                // An `Err` would discard the record of the new group epoch.
                fx.replies.push((token, join_failed("", code)));
                return Ok(());
            }
        }
        let group = consumer(&self.groups, &id).ok_or((None, ErrorCode::UnknownMemberId))?;
        let was = instance.as_deref().and_then(|instance| group.static_member(instance));
        if is_unknown && instance.is_none() && context.api_version >= MEMBER_ID_REQUIRED_SINCE {
            return Err((Some(member_id), ErrorCode::MemberIdRequired));
        }
        let protocols = request.protocols.iter().map(|protocol| {
            // Not a slice of the frame, which would be kept as long as the member.
            (Arc::from(protocol.name.as_str()), Bytes::copy_from_slice(&protocol.metadata))
        });
        let protocols: Vec<_> = protocols.collect();
        let Some((protocol, metadata)) = protocols.first().cloned() else {
            return refuse(ErrorCode::InconsistentGroupProtocol);
        };
        // A malformed subscription must not replace a static member.
        let Ok(subscription) = Subscription::read(&metadata) else {
            return refuse(ErrorCode::InconsistentGroupProtocol);
        };
        let member = match was {
            Some((known, _)) if **known != *member_id => {
                if !is_unknown {
                    return refuse(ErrorCode::FencedInstanceId);
                }
                group.replace(known, &member_id, fx);
                self.timelines.tell(now, &id, caller.returned(known, &context));
                let body = GroupRequestBody::JoinGroup(request);
                self.again(token, GroupRequest { context, body }, fx);
                return Ok(());
            }
            Some((_, member)) => Some(member),
            None if instance.is_some() && !is_unknown => return refuse(ErrorCode::UnknownMemberId),
            None => group.member(&member_id),
        };
        let before = member.cloned().unwrap_or_default();
        note_protocols(&mut self.loaded, &id, name, protocols.len());
        let owned = reported(&subscription.owned, &before.assignment, &self.topics);
        let said = MemberMetadata {
            instance_id: instance.clone(),
            rack_id: subscription.rack_id.or_else(|| before.metadata.rack_id.clone()),
            client_id: Arc::clone(&context.client_id),
            client_host: Arc::clone(&context.client_host),
            subscribed_topic_names: Arc::new(subscription.topics),
            subscribed_topic_regex: "".into(),
            rebalance_timeout_ms: if context.api_version >= 1 {
                request.rebalance_timeout_ms
            } else {
                request.session_timeout_ms
            },
            server_assignor: before.metadata.server_assignor.clone(),
            classic: Some(Arc::new(ClassicMember {
                session_timeout_ms: request.session_timeout_ms,
                protocols,
            })),
        };
        let reads_others = said.subscribed_topic_names != before.metadata.subscribed_topic_names
            || said.subscribed_topic_regex != before.metadata.subscribed_topic_regex;
        let bumps_epoch = reads_others || changes_rack(&caller, member, &said);
        let assignor = group.assignor(&self.config.consumer.assignors);
        if member.is_none() {
            self.timelines.tell(now, &id, caller.joined(&context));
        }
        if member.is_none() || said != before.metadata {
            let record = ConsumerRecord::Member(Arc::clone(&member_id), Some(said));
            fx.records.push(record.write(&id));
        }
        let downgrades = was.is_some()
            && self.config.consumer.migration.downgrades()
            && group.member_count() <= self.config.size_max
            && group
                .members()
                .all(|(id, member)| *id == member_id || member.metadata.classic.is_some())
            && group.readers_of_deleted(&self.topics).next().is_none();
        let downgrade = downgrades.then(|| group.epoch());
        let beat = Beat {
            token,
            group: id,
            member: member_id,
            stage: Stage::Epoch,
            owned: Some(owned),
            reads_others,
            bumps_epoch,
            new_regex: None,
            is_new: member.is_none(),
            assignor,
            before: Arc::clone(&before.assignment.assigned),
            answer: Answer::Join(Box::new(JoinAnswer { session_timeout, protocol, downgrade })),
        };
        self.beat(now, beat, fx);
        Ok(())
    }

    /// SyncGroup to a consumer group.
    pub(crate) fn consumer_sync(
        &mut self,
        now: Now,
        token: Token,
        request: &m::SyncGroupRequest,
        fx: &mut Fx,
    ) {
        let id = request.group_id.as_str();
        match self.try_consumer_sync(now, id, request) {
            Ok(assignment) => {
                let answer = m::SyncGroupResponse::default()
                    .with_protocol_type(request.protocol_type.clone())
                    .with_protocol_name(request.protocol_name.clone())
                    .with_assignment(assignment);
                fx.replies_when_committed.push((token, GroupResponse::SyncGroup(answer)));
            }
            Err(code) => fx.replies.push((token, sync_failed(code))),
        }
    }

    fn try_consumer_sync(
        &mut self,
        now: Now,
        id: &str,
        request: &m::SyncGroupRequest,
    ) -> Result<Bytes, ErrorCode> {
        let group = consumer_mut(&mut self.groups, id).ok_or(ErrorCode::UnknownMemberId)?;
        let member = group.classic_member(
            &request.member_id,
            request.group_instance_id.as_deref(),
            request.generation_id,
        )?;
        let classic = member.metadata.classic.clone().unwrap_or_default();
        let (protocol, metadata) = classic.protocols.first().cloned().unwrap_or_default();
        // After conversions, the protocol that the member was told may be lost. The member is then
        // behind the group epoch, and joins again instead of getting a fatal error.
        let is_other = request.protocol_name.as_deref().is_some_and(|name| *name != *protocol);
        if request.protocol_type.as_deref().is_some_and(|kind| kind != CONSUMER)
            || (is_other && member.assignment.epoch >= group.epoch())
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        if is_other
            || (group.target_epoch() > member.assignment.epoch
                && member.assignment.state != MemberState::UnrevokedPartitions)
        {
            let until = now.clock + member.rebalance_timeout();
            group.timers.await_join(&request.member_id, until);
            return Err(ErrorCode::RebalanceInProgress);
        }
        if let Some(timeout) = member.classic_session() {
            group.timers.touch(&request.member_id, now.clock + timeout);
        }
        group.timers.synced(&request.member_id);
        let mut named = NamedPartitions::new();
        for (topic, partitions) in member.assignment.assigned.iter() {
            if let Some(name) = self.topics.name(*topic) {
                named.insert(Arc::clone(name), partitions.keys().copied().collect());
            }
        }
        let version = Subscription::read(&metadata).map_or(0, |subscription| subscription.version);
        Ok(write_assignment(version, &named))
    }

    /// Heartbeat to a consumer group. It also updates the group epoch and the target assignment,
    /// because the group may have only classic members (KAFKA-21431, KAFKA-21458).
    pub(crate) fn consumer_beat(
        &mut self,
        now: Now,
        token: Token,
        request: &m::HeartbeatRequest,
        fx: &mut Fx,
    ) {
        let instance = request.group_instance_id.as_deref();
        let group = consumer(&self.groups, &request.group_id).ok_or(ErrorCode::UnknownMemberId);
        let beat = group.and_then(|group| {
            let member =
                group.classic_member(&request.member_id, instance, request.generation_id)?;
            Ok(Beat {
                token,
                group: Arc::clone(&group.id),
                member: request.member_id.as_str().into(),
                stage: Stage::Epoch,
                owned: None,
                reads_others: false,
                bumps_epoch: false,
                new_regex: None,
                is_new: false,
                assignor: group.assignor(&self.config.consumer.assignors),
                before: member.assignment.assigned,
                answer: Answer::ClassicHeartbeat,
            })
        });
        match beat {
            Ok(beat) => self.beat(now, beat, fx),
            Err(code) => fx.replies.push((token, heartbeat_response(code))),
        }
    }

    /// LeaveGroup to a consumer group, also by an administrator.
    pub(crate) fn consumer_leave_group(
        &mut self,
        now: Now,
        token: Token,
        context: &RequestContext,
        request: m::LeaveGroupRequest,
        fx: &mut Fx,
    ) {
        let id: Arc<str> = request.group_id.as_str().into();
        let Some(group) = consumer(&self.groups, &id) else { return };
        let find = |member: &str, instance: Option<&str>| -> Result<Arc<str>, ErrorCode> {
            let unknown = ErrorCode::UnknownMemberId;
            let Some(instance) = instance else {
                return group.member(member).map(|_| member.into()).ok_or(unknown);
            };
            let (known, _) = group.static_member(instance).ok_or(unknown)?;
            if !member.is_empty() && **known != *member {
                return Err(ErrorCode::FencedInstanceId);
            }
            Ok(Arc::clone(known))
        };
        let mut leaving = BTreeMap::new();
        let mut leave = |member: &str, instance: Option<&str>, reason: Option<&str>| match find(
            member, instance,
        ) {
            Ok(id) => {
                leaving.insert(id, words(reason));
                0
            }
            Err(code) => code as i16,
        };
        let answer = m::LeaveGroupResponse::default();
        let answer = if context.api_version < 3 {
            answer.with_error_code(leave(&request.member_id, None, None))
        } else {
            let members = request.members.into_iter().map(|member| {
                let (instance, reason) =
                    (member.group_instance_id.as_deref(), member.reason.as_deref());
                let code = leave(&member.member_id, instance, reason);
                MemberResponse::default()
                    .with_member_id(member.member_id)
                    .with_group_instance_id(member.group_instance_id)
                    .with_error_code(code)
            });
            answer.with_members(members.collect())
        };
        let answer = (token, GroupResponse::LeaveGroup(answer));
        if leaving.is_empty() {
            fx.replies.push(answer);
            return;
        }
        let leaving = leaving.into_iter().map(|(member, reason)| {
            let left = Happening::Left { member: Arc::clone(&member), reason };
            self.timelines.tell(now, &id, left);
            member
        });
        let leaving: Vec<_> = leaving.collect();
        self.remove_members(now, &id, &leaving, Some(answer), fx);
    }
}

impl ConsumerGroup {
    /// Whether all members of the classic protocol know one of these assignors.
    fn knows_classic(&self, protocols: &[m::join_group_request::JoinGroupRequestProtocol]) -> bool {
        let known: Vec<_> =
            self.members().filter_map(|(_, member)| member.metadata.classic.as_ref()).collect();
        protocols.iter().any(|protocol| {
            known.iter().all(|classic| {
                classic.protocols.iter().any(|(name, _)| **name == *protocol.name.as_str())
            })
        })
    }

    /// The member of the classic protocol that a request is from.
    fn classic_member(
        &self,
        id: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> Result<Member, ErrorCode> {
        let member = self.identify(id, instance).map_err(|refused| refused.code)?;
        if member.metadata.classic.is_none() {
            return Err(ErrorCode::UnknownMemberId);
        }
        if member.assignment.epoch != generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        Ok(member.clone())
    }

    /// Extends a classic member's session, and returns the code of its Heartbeat response.
    pub(super) fn classic_heartbeat(
        &mut self,
        now: Now,
        id: &str,
        member: &Member,
        topics: &Topics,
    ) -> ErrorCode {
        if let Some(timeout) = member.classic_session() {
            self.timers.touch(id, now.clock + timeout);
        }
        let own = &member.assignment;
        // It joins again for a newer target, to give up partitions, and to get those that have become free.
        let joins = own.epoch < self.target_epoch()
            || own.state == MemberState::UnrevokedPartitions
            || (own.state == MemberState::UnreleasedPartitions
                && !self.waits_for_others(id, member, topics));
        if !joins {
            return ErrorCode::None;
        }
        self.timers.await_join(id, now.clock + member.rebalance_timeout());
        ErrorCode::RebalanceInProgress
    }

    /// Whether others still have something that a member is to get.
    fn waits_for_others(&self, id: &str, member: &Member, topics: &Topics) -> bool {
        let own = &member.assignment;
        let read_by_name = self.read_by_name(id, topics);
        self.target(id).iter().any(|(topic, partitions)| {
            let has = own.assigned.get(topic);
            partitions.iter().any(|partition| {
                has.is_none_or(|has| !has.contains_key(partition))
                    && !self.is_free(own, &read_by_name, *topic, *partition)
            })
        })
    }
}
