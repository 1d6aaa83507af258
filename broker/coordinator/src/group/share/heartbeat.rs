//! ShareGroupHeartbeat: a member says which topics it reads, and hears which partitions.

use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::messages as m;
use protocol_compat::ErrorCode;

use super::assign::{Reader, assign};
use super::{ShareGroup, ShareRecord, UnkeptTopic};
use crate::group::classic::text;
use crate::group::kind::{Group, share_mut};
use crate::group::records::consumer::{GroupEpoch, Partitions, TargetEpoch};
use crate::group::records::share::{KeptPartitions, ShareAssignment, ShareMember, stored_hash};
use crate::group::topics::Topics;
use crate::group::{Fx, GroupResponse, GroupShard, Refused, RequestContext};
use crate::shard::{CoordinatorRecord, Now, Token};

type Request = m::ShareGroupHeartbeatRequest;

/// The epoch with which a member goes.
const LEAVE: i32 = -1;

/// The answer to a heartbeat that failed.
pub(crate) fn failed(refused: Refused) -> GroupResponse {
    GroupResponse::ShareGroupHeartbeat(
        m::ShareGroupHeartbeatResponse::default()
            .with_error_code(refused.code as i16)
            .with_error_message(refused.message.as_deref().map(text)),
    )
}

/// A group as it will be, with the records that make it so.
struct Next {
    now: Now,
    group: ShareGroup,
    records: Vec<CoordinatorRecord>,
}

impl Next {
    fn put(&mut self, record: ShareRecord) {
        self.records.push(record.write(&self.group.id));
        self.group.put(self.now.clock, record);
    }
}

fn invalid(message: &str) -> Refused {
    Refused::new(ErrorCode::InvalidRequest, message)
}

/// What no heartbeat may say, whatever the group is.
fn check(request: &Request) -> Result<(), Refused> {
    if request.member_id.trim().is_empty() {
        return Err(ErrorCode::InvalidRequest.into());
    }
    if request.group_id.trim().is_empty() {
        return Err(invalid("GroupId can't be empty."));
    }
    if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
        return Err(invalid("RackId can't be empty."));
    }
    if request.member_epoch < LEAVE {
        return Err(invalid("MemberEpoch is invalid."));
    }
    let reads_nothing = request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty);
    if request.member_epoch == 0 && reads_nothing {
        return Err(invalid("SubscribedTopicNames must be set in first request."));
    }
    Ok(())
}

impl GroupShard {
    /// `kept` are partitions whose state has been made for this request, if it was asked for before.
    pub(crate) fn share_heartbeat(
        &mut self,
        now: Now,
        token: Token,
        context: &RequestContext,
        request: &Request,
        kept: Option<&KeptPartitions>,
        fx: &mut Fx,
    ) {
        let done = check(request).and_then(|()| {
            if request.member_epoch < 0 {
                return self.share_leave(now, request, fx);
            }
            self.try_share_heartbeat(now, context, request, kept, fx)
        });
        match done {
            Ok(answer @ GroupResponse::ShareGroupUnkept(_)) => fx.replies.push((token, answer)),
            Ok(answer) => fx.replies_when_committed.push((token, answer)),
            Err(refused) => fx.replies.push((token, failed(refused))),
        }
    }

    fn try_share_heartbeat(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &Request,
        kept: Option<&KeptPartitions>,
        fx: &mut Fx,
    ) -> Result<GroupResponse, Refused> {
        let id: Arc<str> = request.group_id.as_str().into();
        let joins = request.member_epoch == 0;
        let new;
        let group = match self.groups.get(&id) {
            Some(Group::Share(group)) => group,
            Some(_) => {
                let message = format!("Group {id} is not a share group.");
                return Err(Refused::new(ErrorCode::GroupIdNotFound, message));
            }
            None if joins => {
                if self.groups.len() >= self.config.groups_max {
                    return Err(ErrorCode::PolicyViolation.into());
                }
                new = ShareGroup::new(Arc::clone(&id));
                &new
            }
            None => {
                let message = format!("Share group {id} not found.");
                return Err(Refused::new(ErrorCode::GroupIdNotFound, message));
            }
        };
        let member_id: Arc<str> = request.member_id.as_str().into();
        let member = group.members.get(&member_id);
        let own = group.assignments.get(&member_id).cloned().unwrap_or_default();
        match member {
            None if !joins => return Err(group.no_member(&member_id)),
            None => {
                let max = self.config.share.size_max;
                if group.member_count() >= max || self.members >= self.config.members_max {
                    let message = format!(
                        "The share group has reached its maximum capacity of {max} members."
                    );
                    return Err(Refused::new(ErrorCode::GroupMaxSizeReached, message));
                }
            }
            Some(_) if !joins => check_epoch(&own, request.member_epoch)?,
            Some(_) => {}
        }
        let said = said(member, context, request);
        if kept.is_none() {
            let others = group
                .members
                .iter()
                .take_while(|_| group.is_stale)
                .filter(|(id, _)| **id != member_id);
            let members = others.map(|(_, member)| member).chain([&said]);
            let names = members.flat_map(|member| member.subscribed_topic_names.iter()).collect();
            let unkept = unkept(group, names, &self.topics);
            if !unkept.is_empty() {
                return Ok(GroupResponse::ShareGroupUnkept(unkept));
            }
        }
        let reads_others = member
            .is_none_or(|member| member.subscribed_topic_names != said.subscribed_topic_names);
        let is_changed = member != Some(&said) || kept.is_some_and(|kept| !kept.topics.is_empty());
        let is_settled = group.epoch() == group.target_epoch() && own.epoch == group.target_epoch();
        let mut epoch = own.epoch;
        let mut assigned = Arc::clone(&own.assigned);
        if is_changed || group.is_stale || !is_settled {
            let mut next = Next { now, group: group.clone(), records: Vec::new() };
            if member != Some(&said) {
                next.put(ShareRecord::Member(Arc::clone(&member_id), Some(said)));
            }
            let is_due = reads_others || group.has_unassigned_partitions(&self.topics);
            next.renew_epoch(&mut self.topics, is_due);
            let interval = self.config.share.assignment_interval_ms(self.topics.image(), &id);
            next.assign(&self.topics, interval);
            next.follow(&member_id, &self.topics);
            // As in Kafka, the next heartbeat assigns the partitions that this one initialized.
            next.keep(kept);
            if let Some(own) = next.group.assignments.get(&member_id) {
                epoch = own.epoch;
                assigned = Arc::clone(&own.assigned);
            }
            fx.records.append(&mut next.records);
        }
        let image = self.topics.image();
        let session = now.clock + self.config.share.session_timeout(image, &id);
        let interval_ms = self.config.share.heartbeat_interval_ms(image, &id);
        if let Some(group) = share_mut(&mut self.groups, &id) {
            group.is_stale = kept.is_some();
            group.timers.touch(&member_id, session);
        }
        let is_full = request.subscribed_topic_names.is_some();
        let answer = m::ShareGroupHeartbeatResponse::default()
            .with_member_id(Some(text(&member_id)))
            .with_member_epoch(epoch)
            .with_heartbeat_interval_ms(interval_ms)
            .with_assignment((is_full || assigned != own.assigned).then(|| on_wire(&assigned)));
        Ok(GroupResponse::ShareGroupHeartbeat(answer))
    }

    fn share_leave(
        &mut self,
        now: Now,
        request: &Request,
        fx: &mut Fx,
    ) -> Result<GroupResponse, Refused> {
        let id = request.group_id.as_str();
        let group = match self.groups.get(id) {
            Some(Group::Share(group)) => group,
            other => {
                let what = if other.is_some() { "is not a share group" } else { "not found" };
                let message = format!("Group {id} {what}.");
                return Err(Refused::new(ErrorCode::GroupIdNotFound, message));
            }
        };
        let member: Arc<str> = request.member_id.as_str().into();
        if !group.members.contains_key(&member) {
            return Err(group.no_member(&member));
        }
        let id = Arc::clone(&group.id);
        let answer = m::ShareGroupHeartbeatResponse::default()
            .with_member_id(Some(text(&member)))
            .with_member_epoch(request.member_epoch);
        self.remove_sharers(now, &id, &[member], fx);
        Ok(GroupResponse::ShareGroupHeartbeat(answer))
    }

    fn remove_sharers(&mut self, now: Now, id: &str, members: &[Arc<str>], fx: &mut Fx) {
        let Some(group) = share_mut(&mut self.groups, id) else { return };
        let mut next = Next { now, group: group.clone(), records: Vec::new() };
        for member in members {
            next.put(ShareRecord::Assignment(Arc::clone(member), None));
            next.put(ShareRecord::Target(Arc::clone(member), None));
            next.put(ShareRecord::Member(Arc::clone(member), None));
        }
        next.renew_epoch(&mut self.topics, true);
        if next.group.members.is_empty() {
            // As if it was new: the next member need not wait for its assignment.
            let epoch = TargetEpoch { epoch: next.group.epoch(), timestamp: 0 };
            next.put(ShareRecord::TargetEpoch(Some(epoch)));
        }
        fx.records.append(&mut next.records);
    }

    /// Takes out members that were silent for too long.
    pub(crate) fn expire_sharers(&mut self, now: Now, id: &Arc<str>, fx: &mut Fx) {
        let Some(group) = share_mut(&mut self.groups, id) else { return };
        let late = group.timers.expired(now.clock).into_iter();
        let late: Vec<_> = late.map(|(member, _)| member).collect();
        if !late.is_empty() {
            tracing::debug!(group = %id, members = ?late, "share group members timed out");
            self.remove_sharers(now, id, &late, fx);
        }
    }
}

impl ShareGroup {
    /// Whether an up-to-date target assignment lacks initialized partitions of a subscribed topic.
    fn has_unassigned_partitions(&self, topics: &Topics) -> bool {
        self.target_epoch() >= self.epoch()
            && self.kept().topics.iter().any(|(id, (name, initialized))| {
                let assigned: BTreeSet<_> =
                    self.targets.values().filter_map(|target| target.get(id)).flatten().collect();
                assigned.len() < initialized.len()
                    && topics.name(*id).is_some()
                    && self
                        .members
                        .values()
                        .any(|member| member.subscribed_topic_names.contains(name))
            })
    }
}

impl Next {
    /// Adds partitions whose state is kept now.
    fn keep(&mut self, more: Option<&KeptPartitions>) {
        let Some(more) = more.filter(|more| !more.topics.is_empty()) else { return };
        let mut kept = self.group.kept().as_ref().clone();
        kept.add(more);
        self.put(ShareRecord::Kept(Some(Arc::new(kept))));
    }

    fn renew_epoch(&mut self, topics: &mut Topics, is_due: bool) {
        let members = self.group.members.values();
        let names: BTreeSet<&Arc<str>> =
            members.flat_map(|member| member.subscribed_topic_names.iter()).collect();
        let metadata_hash = stored_hash(topics.hash(names.into_iter()));
        if is_due || self.group.epoch.is_none_or(|epoch| epoch.metadata_hash != metadata_hash) {
            let epoch = self.group.epoch().saturating_add(1);
            self.put(ShareRecord::Epoch(Some(GroupEpoch { epoch, metadata_hash })));
        }
    }

    /// Makes the target assignment anew, if it is due and may be made now.
    fn assign(&mut self, topics: &Topics, interval_ms: i64) {
        let last = self.group.target_epoch.map_or(0, |target| target.timestamp);
        let waits =
            last != 0 && interval_ms != 0 && self.now.wall.0 < last.saturating_add(interval_ms);
        if self.group.target_epoch() >= self.group.epoch() || waits {
            return;
        }
        let there = self.group.kept();
        let there: Partitions = there
            .topics
            .iter()
            .filter(|(id, _)| topics.name(**id).is_some())
            .map(|(id, (_, partitions))| (*id, partitions.clone()))
            .collect();
        let members = std::mem::take(&mut self.group.members);
        let readers: Vec<_> = members
            .iter()
            .map(|(id, member)| Reader {
                id,
                topics: member
                    .subscribed_topic_names
                    .iter()
                    .filter_map(|name| topics.id(name))
                    .collect(),
                before: self.group.targets.get(id).cloned().unwrap_or_default(),
            })
            .collect();
        for (reader, target) in readers.iter().zip(assign(&readers, &there)) {
            if self.group.targets.get(reader.id).is_none_or(|before| **before != target) {
                self.put(ShareRecord::Target(Arc::clone(reader.id), Some(Arc::new(target))));
            }
        }
        drop(readers);
        self.group.members = members;
        let epoch = TargetEpoch { epoch: self.group.epoch(), timestamp: self.now.wall.0 };
        self.put(ShareRecord::TargetEpoch(Some(epoch)));
    }

    /// Moves the member to its target assignment, without the topics that it has unsubscribed from.
    fn follow(&mut self, id: &Arc<str>, topics: &Topics) {
        let Some(member) = self.group.members.get(id) else { return };
        let own = self.group.assignments.get(id).cloned().unwrap_or_default();
        let epoch = self.group.target_epoch();
        let mut assigned = self.group.targets.get(id).cloned().unwrap_or_default();
        let names = &member.subscribed_topic_names;
        Arc::make_mut(&mut assigned)
            .retain(|topic, _| topics.name(*topic).is_some_and(|name| names.contains(name)));
        let previous_epoch = if own.epoch == epoch { own.previous_epoch } else { own.epoch };
        let next = ShareAssignment { epoch, previous_epoch, assigned };
        if next != own {
            self.put(ShareRecord::Assignment(Arc::clone(id), Some(next)));
        }
    }
}

/// Whether a member is in the epoch that it says: its own, or the one before if the answer with its own may have been lost.
fn check_epoch(own: &ShareAssignment, epoch: i32) -> Result<(), Refused> {
    let message = if epoch > own.epoch {
        format!(
            "The share group member has a greater member epoch ({epoch}) than the one known by the group coordinator ({}). \
             The member must abandon all its partitions and rejoin.",
            own.epoch
        )
    } else if epoch < own.epoch && epoch != own.previous_epoch {
        format!(
            "The share group member has a smaller member epoch ({epoch}) than the one known by the group coordinator ({}), \
             and it does not match the previous member epoch ({}). The member must abandon all its partitions and rejoin.",
            own.epoch, own.previous_epoch
        )
    } else {
        return Ok(());
    };
    Err(Refused::new(ErrorCode::FencedMemberEpoch, message))
}

/// What a member says of itself; what it leaves out is as before.
fn said(before: Option<&ShareMember>, context: &RequestContext, request: &Request) -> ShareMember {
    let names = request.subscribed_topic_names.as_ref();
    let same = before.map(|member| Arc::clone(&member.subscribed_topic_names));
    let rack = request.rack_id.as_deref().map(Arc::from);
    ShareMember {
        rack_id: rack.or_else(|| before.and_then(|member| member.rack_id.clone())),
        client_id: Arc::clone(&context.client_id),
        client_host: Arc::clone(&context.client_host),
        subscribed_topic_names: match names {
            Some(names) => Arc::new(names.iter().map(|name| Arc::from(name.as_str())).collect()),
            None => same.unwrap_or_default(),
        },
    }
}

/// Partitions of these topics whose state is not kept.
fn unkept(group: &ShareGroup, names: BTreeSet<&Arc<str>>, topics: &Topics) -> Vec<UnkeptTopic> {
    let mut unkept = Vec::new();
    for name in names {
        let Some(id) = topics.id(name) else { continue };
        let count = topics.partition_count(id);
        let kept = group.kept.as_ref().and_then(|kept| kept.topics.get(&id));
        let known = kept.map_or(0, |(_, partitions)| partitions.len());
        if usize::try_from(count).is_ok_and(|count| known < count) {
            let all = (0..count).map(protocol_compat::ids::PartitionIndex);
            let missing =
                all.filter(|p| kept.is_none_or(|(_, partitions)| !partitions.contains(p)));
            unkept.push(UnkeptTopic {
                id,
                name: Arc::clone(name),
                partitions: missing.collect(),
                start_offset: if kept.is_some() { 0 } else { -1 },
            });
        }
    }
    unkept
}

fn on_wire(assigned: &Partitions) -> m::share_group_heartbeat_response::Assignment {
    let topics = assigned.iter().map(|(topic, partitions)| {
        m::share_group_heartbeat_response::TopicPartitions::default()
            .with_topic_id(topic.0)
            .with_partitions(partitions.iter().map(|partition| partition.0).collect())
    });
    m::share_group_heartbeat_response::Assignment::default().with_topic_partitions(topics.collect())
}
