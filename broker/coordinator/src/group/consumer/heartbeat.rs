//! ConsumerGroupHeartbeat: a member says what it wants and has, and hears what it is to have.
//!
//! What it says is checked and recorded first. What follows from it is a [`Beat`], whose stages each look at the state with
//! the records of the one before replayed: the group's epoch, the target assignment, the member's own assignment, the answer.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::messages as m;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::classic_member::{JoinAnswer, joined};
use super::reconcile::reconcile;
use super::regex::Matched;
use super::{ConsumerGroup, LEAVE_STATIC, Member};
use crate::group::assignor::Assignor;
use crate::group::classic::{heartbeat_response, join_failed, text};
use crate::group::kind::{Group, consumer, consumer_mut};
use crate::group::modern::heartbeat::{Caller, Stage, check_ids, invalid};
use crate::group::records::consumer::{
    ConsumerRecord, GroupEpoch, MemberMetadata, OwnedPartitions, ResolvedRegex,
};
use crate::group::timeline::Happening;
use crate::group::topics::Topics;
use crate::group::{
    Continuation, Fx, GroupRequest, GroupRequestBody, GroupResponse, GroupShard, Refused,
    RequestContext,
};
use crate::shard::{Now, Token};

type Request = m::ConsumerGroupHeartbeatRequest;

/// From this version on members choose their ids.
const OWN_MEMBER_ID_SINCE: i16 = 1;

/// What follows from what a member has said.
#[derive(Debug)]
pub struct Beat {
    pub(super) token: Token,
    pub(super) group: Arc<str>,
    pub(super) member: Arc<str>,
    pub(super) stage: Stage,
    /// What it says it owns; `None` when it does not say.
    pub(super) owned: Option<Vec<(TopicId, PartitionIndex)>>,
    /// It reads other topics than before.
    pub(super) reads_others: bool,
    /// The change bumps the group epoch at once. A new regular expression does so when resolved.
    pub(super) bumps_epoch: bool,
    /// A new regular expression and its topics. As in Kafka, they apply after the response.
    pub(super) new_regex: Option<(Arc<str>, ResolvedRegex)>,
    /// It was not there before.
    pub(super) is_new: bool,
    /// The assignor that most members wanted before.
    pub(super) assignor: Assignor,
    /// What it had before.
    pub(super) before: Arc<OwnedPartitions>,
    pub(super) answer: Answer,
}

/// What a member is answered with.
#[derive(Debug)]
pub(crate) enum Answer {
    /// To a heartbeat; with the assignment even where it has not changed, if the member asks for it.
    Heartbeat { in_full: bool },
    /// To a JoinGroup.
    Join(Box<JoinAnswer>),
    /// To a classic Heartbeat, which cannot change the member's own assignment.
    ClassicHeartbeat,
}

/// The answer to a heartbeat that failed.
pub(crate) fn failed(refused: Refused) -> GroupResponse {
    GroupResponse::ConsumerGroupHeartbeat(
        m::ConsumerGroupHeartbeatResponse::default()
            .with_error_code(refused.code as i16)
            .with_error_message(refused.message.as_deref().map(text)),
    )
}

impl GroupShard {
    /// `matched` is what the regular expression of the request stands for, once that is known.
    pub(crate) fn consumer_heartbeat(
        &mut self,
        now: Now,
        token: Token,
        context: RequestContext,
        mut request: Request,
        matched: Option<Matched>,
        fx: &mut Fx,
    ) {
        let is_old = context.api_version < OWN_MEMBER_ID_SINCE;
        if is_old && request.member_epoch == 0 && request.member_id.is_empty() {
            request.member_id = text(&self.new_uuid().to_string());
        }
        let done = self.check_heartbeat(&request).and_then(|()| {
            if request.member_epoch < 0 {
                return self.consumer_leave(now, token, &request, fx);
            }
            self.try_heartbeat(now, token, context, request, matched, fx)
        });
        if let Err(refused) = done {
            fx.records.clear();
            fx.next.clear();
            fx.replies.push((token, failed(refused)));
        }
    }

    /// What no heartbeat may say, whatever the group is.
    fn check_heartbeat(&self, request: &Request) -> Result<(), Refused> {
        if !self.config.consumer.is_enabled || self.topics.image().features().lacks("group.version")
        {
            return Err(ErrorCode::UnsupportedVersion.into());
        }
        let (instance, rack) = (request.instance_id.as_deref(), request.rack_id.as_deref());
        check_ids(&request.member_id, &request.group_id, instance, rack)?;
        match request.member_epoch {
            0 => {
                if request.rebalance_timeout_ms == -1 {
                    return Err(invalid("RebalanceTimeoutMs must be provided in first request."));
                }
                if request.topic_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) {
                    return Err(invalid("TopicPartitions must be empty when (re-)joining."));
                }
                if request.subscribed_topic_names.is_none()
                    && request.subscribed_topic_regex.is_none()
                {
                    return Err(invalid(
                        "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
                    ));
                }
            }
            LEAVE_STATIC if request.instance_id.is_none() => {
                return Err(invalid("InstanceId can't be null."));
            }
            ..LEAVE_STATIC => return Err(invalid("MemberEpoch is invalid.")),
            _ => {}
        }
        if let Some(name) = &request.server_assignor {
            let known = &self.config.consumer.assignors;
            if !known.iter().any(|assignor| assignor.name() == name.as_str()) {
                let known: Vec<_> = known.iter().map(|assignor| assignor.name()).collect();
                return Err(Refused::new(
                    ErrorCode::UnsupportedAssignor,
                    format!(
                        "ServerAssignor {name} is not supported. Supported assignors: {}.",
                        known.join(", ")
                    ),
                ));
            }
        }
        Ok(())
    }

    fn try_heartbeat(
        &mut self,
        now: Now,
        token: Token,
        context: RequestContext,
        request: Request,
        matched: Option<Matched>,
        fx: &mut Fx,
    ) -> Result<(), Refused> {
        let id: Arc<str> = request.group_id.as_str().into();
        let joins = request.member_epoch == 0;
        // An invalid regular expression must neither upgrade the group nor replace a static member
        // (KAFKA-21515).
        let regex = request.subscribed_topic_regex.as_deref().filter(|it| !it.is_empty());
        let is_checked = || match (regex, &matched) {
            (Some(regex), Some(matched)) => matched.resolved(regex).map(|_| true),
            _ => Ok(regex.is_none()),
        };
        if joins && matches!(self.groups.get(&id), Some(Group::Classic(_))) {
            if !is_checked()? {
                self.match_topics_for(now, token, context, request, fx);
                return Ok(());
            }
            self.upgrade(now, &id, fx)?;
            let body = GroupRequestBody::ConsumerGroupHeartbeat(request);
            self.again(token, GroupRequest { context, body }, fx);
            return Ok(());
        }
        let new = ConsumerGroup::new(Arc::clone(&id));
        let group = ConsumerGroup::find_or(&self.groups, &new, joins, self.config.groups_max)?;
        let member_id: Arc<str> = request.member_id.as_str().into();
        let caller = Caller { id: &member_id, instance: request.instance_id.as_deref(), joins };
        self.check_capacity(group, &caller, self.config.consumer.size_max)?;
        if let Some(old) = group.replaced_by(&caller)? {
            if !regex.is_some_and(|regex| group.knows_regex(regex)) && !is_checked()? {
                self.match_topics_for(now, token, context, request, fx);
                return Ok(());
            }
            group.replace(old, &member_id, fx);
            self.timelines.tell(now, &id, caller.returned(old, &context));
            let body = GroupRequestBody::ConsumerGroupHeartbeat(request);
            self.again(token, GroupRequest { context, body }, fx);
            return Ok(());
        }
        let owned = request.topic_partitions.as_ref().map(|topics| {
            let all = topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|p| (TopicId(topic.topic_id), PartitionIndex(*p)))
            });
            all.collect::<Vec<_>>()
        });
        let member = group.check_member(&caller, request.member_epoch, |own| {
            let has = |(topic, index): &(TopicId, PartitionIndex)| {
                own.assigned.get(topic).is_some_and(|it| it.contains_key(index))
            };
            owned.as_ref().is_some_and(|owned| owned.iter().all(has))
        })?;
        let before = member.cloned().unwrap_or_default();
        let metadata = said(&before.metadata, &context, &request);
        let regex = &metadata.subscribed_topic_regex;
        let regex_changed = *regex != before.metadata.subscribed_topic_regex;
        let mut new_regex = None;
        if regex_changed && !regex.is_empty() && !group.knows_regex(regex) {
            let Some(matched) = matched else {
                self.match_topics_for(now, token, context, request, fx);
                return Ok(());
            };
            new_regex = Some((Arc::clone(regex), matched.resolved(regex)?));
        }
        let names_changed =
            metadata.subscribed_topic_names != before.metadata.subscribed_topic_names;
        // All that a request says in full is there: the member has lost track, or begins.
        let in_full = joins
            || (request.rebalance_timeout_ms != -1
                && (request.subscribed_topic_names.is_some()
                    || request.subscribed_topic_regex.is_some())
                && owned.is_some());
        let beat = Beat {
            token,
            group: Arc::clone(&id),
            member: Arc::clone(&member_id),
            stage: Stage::Epoch,
            owned,
            reads_others: names_changed || regex_changed,
            bumps_epoch: names_changed
                || (regex_changed && new_regex.is_none())
                || changes_rack(&caller, member, &metadata),
            new_regex,
            is_new: member.is_none(),
            assignor: group.assignor(&self.config.consumer.assignors),
            before: Arc::clone(&before.assignment.assigned),
            answer: Answer::Heartbeat { in_full },
        };
        if member.is_none() {
            self.timelines.tell(now, &id, caller.joined(&context));
        }
        if member.is_none() || metadata != before.metadata {
            fx.records.push(ConsumerRecord::Member(member_id, Some(metadata)).write(&id));
        }
        self.beat(now, beat, fx);
        Ok(())
    }

    /// Goes on until something is recorded, which has to be replayed first, or the member has its answer.
    pub(crate) fn beat(&mut self, now: Now, mut beat: Beat, fx: &mut Fx) {
        while fx.records.is_empty() {
            let Some(group) = consumer_mut(&mut self.groups, &beat.group) else {
                // Its first record could not be replayed; that was logged.
                fx.replies.push((beat.token, beat.failed(ErrorCode::UnknownServerError.into())));
                return;
            };
            beat.stage = match beat.stage {
                Stage::Epoch => {
                    let other = group.assignor(&self.config.consumer.assignors) != beat.assignor;
                    let is_due = beat.bumps_epoch || other;
                    if group.renew_epoch(&mut self.topics, is_due, fx) {
                        self.timelines
                            .rebalance(now, &beat.group, group.epoch(), || beat.reason(other));
                    }
                    Stage::Target
                }
                // The classic group rebalances instead of computing a target assignment.
                Stage::Target
                    if beat.downgrade().is_some() && group.target_epoch() < group.epoch() =>
                {
                    Stage::Answer
                }
                Stage::Target => {
                    let interval = self
                        .config
                        .consumer
                        .assignment_interval_ms(self.topics.image(), &beat.group);
                    if group.may_assign(now, interval) {
                        group.assign(now, &self.topics, &self.config.consumer.assignors, fx);
                    }
                    Stage::Assignment
                }
                Stage::Assignment if matches!(beat.answer, Answer::ClassicHeartbeat) => {
                    Stage::Answer
                }
                Stage::Assignment => {
                    let next = reconcile(group, &self.topics, &beat);
                    match next {
                        Ok(Some(next)) => {
                            let record =
                                ConsumerRecord::Assignment(Arc::clone(&beat.member), Some(next));
                            fx.records.push(record.write(&beat.group));
                        }
                        Ok(None) => {}
                        Err(refused) => {
                            fx.replies.push((beat.token, beat.failed(refused)));
                            return;
                        }
                    }
                    Stage::Answer
                }
                Stage::Answer => {
                    self.end_beat(now, beat, fx);
                    return;
                }
            };
        }
        fx.next.push(Continuation::Beat(Box::new(beat)));
    }

    fn end_beat(&mut self, now: Now, beat: Beat, fx: &mut Fx) {
        fx.replies_when_committed.push((beat.token, self.answer_beat(now, &beat)));
        let Some(group) = consumer(&self.groups, &beat.group) else { return };
        let id = Arc::clone(&beat.group);
        if self.timelines.is_rebalancing(&id) && group.state() == "Stable" {
            let assignor = group.assignor(&self.config.consumer.assignors);
            group.tell_stable(now, assignor.name(), &mut self.timelines);
        }
        if let Some(generation) = beat.downgrade() {
            self.downgraded
                .insert(beat.group, group.downgrade(now, generation, &[], &self.topics, fx));
            if !group.downgrades_without_rebalance() {
                fx.next.push(Continuation::Downgraded { group: id });
            } else {
                self.timelines.tell(now, &id, Happening::Became { protocol: "classic" });
            }
        } else if let Some((regex, resolved)) = beat.new_regex {
            group.tidy(fx);
            fx.records.push(ConsumerRecord::Regex(regex, Some(resolved)).write(&id));
            // Even if no topic matches, the member has released its earlier topics (KAFKA-21409).
            fx.next.push(Continuation::Renew { group: id, is_due: true });
        } else if matches!(beat.answer, Answer::Heartbeat { .. }) {
            // Only this request carries the filter of the topics that its sender may describe.
            self.refresh_regexes(now, beat.token, &id, fx);
        }
    }

    fn answer_beat(&mut self, now: Now, beat: &Beat) -> GroupResponse {
        let config = &self.config.consumer;
        let image = self.topics.image();
        let session = config.session_timeout(image, &beat.group);
        let interval = config.heartbeat_interval_ms(image, &beat.group);
        let Some(group) = consumer_mut(&mut self.groups, &beat.group) else {
            return beat.failed(ErrorCode::UnknownServerError.into());
        };
        let member = match group.identify(&beat.member, None) {
            Ok(member) => member.clone(),
            Err(refused) => return beat.failed(refused),
        };
        let own = &member.assignment;
        match &beat.answer {
            Answer::Heartbeat { in_full } => {
                group.timers.touch(&beat.member, now.clock + session);
                let assigned = (*in_full || own.assigned != beat.before).then(|| {
                    m::consumer_group_heartbeat_response::Assignment::default()
                        .with_topic_partitions(on_wire(&own.assigned))
                });
                GroupResponse::ConsumerGroupHeartbeat(
                    m::ConsumerGroupHeartbeatResponse::default()
                        .with_member_id(Some(text(&beat.member)))
                        .with_member_epoch(own.epoch)
                        .with_heartbeat_interval_ms(interval)
                        .with_assignment(assigned),
                )
            }
            Answer::Join(join) => {
                let timeout = member.rebalance_timeout();
                group.timers.touch(&beat.member, now.clock + join.session_timeout);
                group.timers.await_sync(&beat.member, now.clock + timeout);
                joined(&beat.member, own.epoch, join)
            }
            Answer::ClassicHeartbeat => heartbeat_response(group.classic_heartbeat(
                now,
                &beat.member,
                &member,
                &self.topics,
            )),
        }
    }
}

impl Beat {
    /// The group that it is about.
    #[must_use]
    pub fn group(&self) -> &Arc<str> {
        &self.group
    }

    fn downgrade(&self) -> Option<i32> {
        if let Answer::Join(join) = &self.answer { join.downgrade } else { None }
    }

    /// Why the group is assigned anew.
    fn reason(&self, other_assignor: bool) -> Arc<str> {
        let member = &self.member;
        match (self.is_new, self.reads_others, other_assignor) {
            (true, _, _) => format!("{member} joined").into(),
            (false, true, _) => format!("{member} changed its subscription").into(),
            (false, false, true) => "its members want another assignor".into(),
            (false, false, false) if self.bumps_epoch => {
                format!("{member} changed its rack").into()
            }
            (false, false, false) => "the topics that it reads have changed".into(),
        }
    }

    /// The answer when nothing came of its last step.
    pub(crate) fn give_up(&self, code: ErrorCode) -> (Token, GroupResponse) {
        (self.token, self.failed(code.into()))
    }

    fn failed(&self, refused: Refused) -> GroupResponse {
        match &self.answer {
            Answer::Heartbeat { .. } => failed(refused),
            Answer::Join(_) => join_failed(&self.member, refused.code),
            Answer::ClassicHeartbeat => heartbeat_response(refused.code),
        }
    }
}

impl ConsumerGroup {
    /// Takes what no member has any more, and makes the next epoch if members read other topics, or their topics have changed;
    /// whether it did.
    pub(super) fn renew_epoch(&mut self, topics: &mut Topics, is_due: bool, fx: &mut Fx) -> bool {
        if !is_due && !self.is_stale {
            return false;
        }
        self.is_stale = false;
        self.tidy(fx);
        let metadata_hash = topics.hash(self.topics().into_iter());
        let known = self.epoch.map_or(0, |epoch| epoch.metadata_hash);
        let renews = is_due || metadata_hash != known;
        if renews {
            self.put_epoch(metadata_hash, fx);
        }
        renews
    }

    /// The next epoch.
    pub(crate) fn put_epoch(&self, metadata_hash: i64, fx: &mut Fx) {
        let epoch = GroupEpoch { epoch: self.epoch().saturating_add(1), metadata_hash };
        tracing::debug!(group = %self.id, epoch = epoch.epoch, "started consumer group rebalance");
        fx.records.push(ConsumerRecord::Epoch(Some(epoch)).write(&self.id));
    }

    /// Regular expressions that nobody reads topics by, and what Kafka wrote before 4.1.
    pub(super) fn tidy(&self, fx: &mut Fx) {
        for (regex, _) in self.protocol.regexes.iter().filter(|(_, regex)| regex.members == 0) {
            fx.records.push(ConsumerRecord::Regex(Arc::clone(regex), None).write(&self.id));
        }
        if self.protocol.has_partition_metadata {
            fx.records.push(ConsumerRecord::PartitionMetadata(false).write(&self.id));
        }
    }

    /// The configured assignor with the most votes. The order of `known` decides a tie.
    pub(super) fn assignor(&self, known: &[Assignor]) -> Assignor {
        let votes = |wanted: &Assignor| {
            let mut all = Assignor::ALL.into_iter().zip(self.protocol.votes);
            all.find(|(assignor, _)| assignor == wanted).map_or(0, |(_, votes)| votes)
        };
        known.iter().copied().min_by_key(|it| Reverse(votes(it))).unwrap_or(Assignor::Uniform)
    }
}

/// Whether a known static member reports another rack, which bumps the group epoch (KAFKA-20909).
pub(super) fn changes_rack(
    caller: &Caller<'_>,
    before: Option<&Member>,
    after: &MemberMetadata,
) -> bool {
    caller.instance.is_some() && before.is_some_and(|it| it.metadata.rack_id != after.rack_id)
}

/// What a member says of itself; what it leaves out is as before.
fn said(before: &MemberMetadata, context: &RequestContext, request: &Request) -> MemberMetadata {
    let or = |said: Option<&str>, before: &Option<Arc<str>>| match said {
        Some(said) if before.as_deref() != Some(said) => Some(said.into()),
        _ => before.clone(),
    };
    let same = |said: &[m::TopicName]| {
        let names: BTreeSet<_> = said.iter().map(|name| name.as_str()).collect();
        names.into_iter().eq(before.subscribed_topic_names.iter().map(|name| &**name))
    };
    MemberMetadata {
        instance_id: or(request.instance_id.as_deref(), &before.instance_id),
        rack_id: or(request.rack_id.as_deref(), &before.rack_id),
        client_id: Arc::clone(&context.client_id),
        client_host: Arc::clone(&context.client_host),
        subscribed_topic_names: match &request.subscribed_topic_names {
            Some(names) if !same(names) => {
                Arc::new(names.iter().map(|name| Arc::from(name.as_str())).collect())
            }
            _ => Arc::clone(&before.subscribed_topic_names),
        },
        subscribed_topic_regex: match request.subscribed_topic_regex.as_deref() {
            Some(regex) if *regex != *before.subscribed_topic_regex => regex.into(),
            _ => Arc::clone(&before.subscribed_topic_regex),
        },
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => before.rebalance_timeout_ms,
            timeout => timeout,
        },
        server_assignor: or(request.server_assignor.as_deref(), &before.server_assignor),
        classic: None,
    }
}

fn on_wire(owned: &OwnedPartitions) -> Vec<m::consumer_group_heartbeat_response::TopicPartitions> {
    let topics = owned.iter().map(|(topic, partitions)| {
        m::consumer_group_heartbeat_response::TopicPartitions::default()
            .with_topic_id(topic.0)
            .with_partitions(partitions.keys().map(|partition| partition.0).collect())
    });
    topics.collect()
}
