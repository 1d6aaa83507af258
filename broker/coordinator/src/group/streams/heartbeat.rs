//! StreamsGroupHeartbeat: a member says what it runs and has, and hears what it is to have.
//!
//! What it says is checked and recorded first. What follows from it is a [`Beat`], whose stages each look at the state with
//! the records of the one before replayed: the group's epoch, the target assignment, the member's own assignment, the answer.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use protocol_compat::ErrorCode;
use protocol_compat::codec::streams::{
    Endpoint, EndpointToPartitions, Status, StreamsGroupHeartbeatRequest as Request,
    StreamsGroupHeartbeatResponse, TaskIds, TopicPartition, Topology,
};

use super::config::RACK_AWARE_TAGS;
use super::describe::ASSIGNOR;
use super::reconcile::reconcile;
use super::said::{
    check_request, check_tasks, is_subset, needs_assignment, offsets, owned_tasks, said,
};
use super::topology::{Configured, Plan, configure, is_same};
use super::{Member, Problem, StreamsGroup, streams_mut};
use crate::group::classic::text;
use crate::group::kind::Group;
use crate::group::modern::heartbeat::{Caller, Stage, invalid};
use crate::group::records::streams::{GroupEpoch, StreamsRecord, Task, Tasks, by_subtopology};
use crate::group::topics::Topics;
use crate::group::{
    Continuation, Fx, GroupRequest, GroupRequestBody, GroupResponse, GroupShard, Refused,
    RequestContext,
};
use crate::shard::{Now, Token};

/// The answer, and what has to be done with it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct StreamsAnswer {
    /// For the member.
    pub response: StreamsGroupHeartbeatResponse,
    /// Topics of the application that are to be created.
    pub missing: Vec<CreatableTopic>,
}

/// What follows from what a member has said.
#[derive(Debug)]
pub struct Beat {
    token: Token,
    group: Arc<str>,
    member: Arc<str>,
    stage: Stage,
    /// What it says it has; `None` when it does not say.
    owned: Option<Tasks>,
    /// It is new, or another than before.
    is_changed: bool,
    joins: bool,
    /// The group had no record before.
    is_new: bool,
    /// The group had no members before.
    was_empty: bool,
    /// What it was before.
    before: Member,
    /// What it knows of the others' endpoints.
    endpoint_epoch: i32,
    offsets: [Option<BTreeMap<Task, i64>>; 2],
    shutdown: bool,
    api_version: i16,
    status: Vec<Status>,
}

pub(super) fn answered(response: StreamsGroupHeartbeatResponse) -> GroupResponse {
    let answer = StreamsAnswer { response, missing: Vec::new() };
    GroupResponse::StreamsGroupHeartbeat(Box::new(answer))
}

/// The answer to a heartbeat that failed.
pub(crate) fn failed(refused: Refused) -> GroupResponse {
    answered(StreamsGroupHeartbeatResponse {
        error_code: refused.code as i16,
        error_message: refused.message.as_deref().map(text),
        acceptable_recovery_lag: -1,
        status: Some(Vec::new()),
        ..StreamsGroupHeartbeatResponse::default()
    })
}

impl GroupShard {
    pub(crate) fn streams_heartbeat(
        &mut self,
        now: Now,
        token: Token,
        context: RequestContext,
        request: Request,
        fx: &mut Fx,
    ) {
        let served = self.config.streams.is_served(self.topics.image());
        let served = served.then_some(()).ok_or_else(|| ErrorCode::UnsupportedVersion.into());
        let done = served.and_then(|()| check_request(&request)).and_then(|()| {
            if request.member_epoch < 0 {
                return self.streams_leave(now, token, &request, fx);
            }
            self.try_streams_heartbeat(now, token, context, request, fx)
        });
        if let Err(refused) = done {
            fx.records.clear();
            fx.next.clear();
            fx.replies.push((token, failed(refused)));
        }
    }

    fn try_streams_heartbeat(
        &mut self,
        now: Now,
        token: Token,
        context: RequestContext,
        request: Request,
        fx: &mut Fx,
    ) -> Result<(), Refused> {
        let id: Arc<str> = request.group_id.as_str().into();
        let joins = request.member_epoch == 0;
        let empty_classic = match self.groups.get(&id) {
            Some(Group::Classic(group)) if joins && group.is_empty() => Some(group),
            _ => None,
        };
        let new = StreamsGroup::new(Arc::clone(&id));
        let group = match empty_classic {
            Some(_) => &new,
            None => StreamsGroup::find_or(&self.groups, &new, joins, self.config.groups_max)?,
        };
        let member_id: Arc<str> = request.member_id.as_str().into();
        let caller = Caller { id: &member_id, instance: request.instance_id.as_deref(), joins };
        if joins {
            self.check_capacity(group, &caller, self.config.streams.size_max)?;
        }
        let replaced = group.replaced_by(&caller)?;
        let owned = owned_tasks(&request);
        let member = group.check_member(&caller, request.member_epoch, |own| {
            owned.as_ref().is_some_and(|owned| is_subset(owned, &own.assigned))
        })?;
        if let Some(topology) = &request.topology {
            group.check_topology(topology, &self.topics)?;
        }
        if let (Some(configured), Some(owned)) = (&group.protocol.configured, &owned) {
            check_tasks(configured, owned)?;
        }
        let offsets = [
            offsets(request.task_offsets.as_deref())?,
            offsets(request.task_end_offsets.as_deref())?,
        ];
        // Every check precedes these records, because a rejected request must replace nothing.
        if let Some(classic) = empty_classic {
            classic.put_tombstones(fx);
        } else if let Some(old) = replaced {
            group.replace(old, &member_id, fx);
            self.timelines.tell(now, &id, caller.returned(old, &context));
        }
        if empty_classic.is_some() || replaced.is_some() {
            let body = GroupRequestBody::StreamsGroupHeartbeat(Box::new(request));
            self.again(token, GroupRequest { context, body }, fx);
            return Ok(());
        }
        if let (None, Some(topology)) = (&group.protocol.plan, &request.topology) {
            group.write([StreamsRecord::Topology(Some(Arc::new(topology.clone())))], fx);
        }
        let before = member.cloned().unwrap_or_default();
        let metadata = said(&before.metadata, member.is_none(), &context, &request);
        let mut status = Vec::new();
        if let Some(plan) = &group.protocol.plan
            && metadata.topology_epoch < plan.topology.epoch
        {
            let detail = format!(
                "The member's topology epoch {} is behind the group's topology epoch {}.",
                metadata.topology_epoch, plan.topology.epoch
            );
            status.push(Status { status_code: STALE_TOPOLOGY, status_detail: text(&detail) });
        }
        let beat = Beat {
            token,
            group: Arc::clone(&id),
            member: Arc::clone(&member_id),
            stage: Stage::Epoch,
            owned,
            is_changed: member.is_none() || needs_assignment(&before.metadata, &metadata, &request),
            joins,
            is_new: group.epoch.is_none(),
            was_empty: group.member_count() == 0,
            endpoint_epoch: request.endpoint_information_epoch,
            offsets,
            shutdown: request.shutdown_application,
            api_version: context.api_version,
            status,
            before,
        };
        if member.is_none() {
            self.timelines.tell(now, &id, caller.joined(&context));
        }
        if member.is_none() || metadata != beat.before.metadata {
            fx.records.push(StreamsRecord::Member(member_id, Some(metadata)).write(&id));
        }
        self.streams_beat(now, beat, fx);
        Ok(())
    }

    /// Goes on until something is recorded, which has to be replayed first, or the member has its answer.
    pub(crate) fn streams_beat(&mut self, now: Now, mut beat: Beat, fx: &mut Fx) {
        while fx.records.is_empty() {
            let config = &self.config.streams;
            let image = Arc::clone(self.topics.image());
            let Some(group) = streams_mut(&mut self.groups, &beat.group) else {
                // Its first record could not be replayed; that was logged.
                fx.replies.push((beat.token, failed(ErrorCode::UnknownServerError.into())));
                return;
            };
            let done = match beat.stage {
                Stage::Epoch => {
                    group.heard(&mut beat);
                    let delay = config.initial_rebalance_delay(&image, &beat.group);
                    if beat.was_empty && !delay.is_zero() && group.protocol.delay.is_none() {
                        group.protocol.delay = Some(now.clock + delay);
                    }
                    let configs = config.assignment_configs(&image, &beat.group);
                    let renewed = group.renew_epoch(&mut self.topics, configs, beat.is_changed, fx);
                    if !fx.records.is_empty() {
                        let why = || {
                            if beat.is_changed {
                                format!("{} is new or has changed", beat.member).into()
                            } else {
                                "topics or settings have changed".into()
                            }
                        };
                        self.timelines.rebalance(now, &beat.group, group.epoch(), why);
                    }
                    renewed.map(|()| Stage::Target)
                }
                Stage::Target => {
                    let interval = config.assignment_interval_ms(&image, &beat.group);
                    if let Some(why) = group.assign_if_due(now, interval, fx) {
                        let status_detail = text(why);
                        beat.status.push(Status { status_code: ASSIGNMENT_DELAYED, status_detail });
                    }
                    Ok(Stage::Assignment)
                }
                Stage::Assignment => {
                    reconcile(group, &beat.member, beat.owned.as_ref()).map(|next| {
                        if let Some(next) = next {
                            let member = Arc::clone(&beat.member);
                            let record = StreamsRecord::Assignment(member, Some(next));
                            fx.records.push(record.write(&beat.group));
                        }
                        Stage::Answer
                    })
                }
                Stage::Answer => {
                    // The last member that had to change may have what it is to have.
                    if self.timelines.is_rebalancing(&beat.group) && group.state() == "Stable" {
                        group.tell_stable(now, ASSIGNOR, &mut self.timelines);
                    }
                    let token = beat.token;
                    let answer = self.answer_streams_beat(now, beat);
                    fx.replies_when_committed.push((token, answer));
                    return;
                }
            };
            beat.stage = match done {
                Ok(next) => next,
                Err(refused) => {
                    fx.replies.push((beat.token, failed(refused)));
                    return;
                }
            };
        }
        fx.next.push(Continuation::StreamsBeat(Box::new(beat)));
    }

    fn answer_streams_beat(&mut self, now: Now, beat: Beat) -> GroupResponse {
        let config = &self.config.streams;
        let image = self.topics.image();
        let session = config.session_timeout(image, &beat.group);
        let interval = config.heartbeat_interval_ms(image, &beat.group);
        let Some(group) = streams_mut(&mut self.groups, &beat.group) else {
            return failed(ErrorCode::UnknownServerError.into());
        };
        let member = match group.identify(&beat.member, None) {
            Ok(member) => member.clone(),
            Err(refused) => return failed(refused),
        };
        group.timers.touch(&beat.member, now.clock + session);
        let Member { metadata, assignment } = &member;
        let assigned = &assignment.assigned;
        let has_moved = *assigned != beat.before.assignment.assigned;
        if metadata.user_endpoint != beat.before.metadata.user_endpoint
            || (has_moved && metadata.user_endpoint.is_some())
        {
            group.protocol.endpoint_epoch = group.protocol.endpoint_epoch.saturating_add(1);
        }
        let endpoints = (group.protocol.endpoint_epoch != beat.endpoint_epoch)
            .then(|| group.endpoints(&beat.member, &self.topics));
        if beat.is_new {
            // Kafka keeps no count before a group has its first record.
            group.protocol.endpoint_epoch = 0;
        }
        let mut response = StreamsGroupHeartbeatResponse {
            member_id: text(&beat.member),
            member_epoch: assignment.epoch,
            heartbeat_interval_ms: interval,
            acceptable_recovery_lag: config.acceptable_recovery_lag(image, &beat.group),
            task_offset_interval_ms: config.task_offset_interval_ms(image, &beat.group),
            endpoint_information_epoch: group.protocol.endpoint_epoch,
            partitions_by_user_endpoint: endpoints,
            ..StreamsGroupHeartbeatResponse::default()
        };
        // A member that reports its tasks may have lost a response (KAFKA-21255). Tasks that equal
        // its assignment prove nothing, because the member may still be moving to an older one.
        if beat.joins || has_moved || beat.owned.is_some() {
            response.active_tasks = Some(task_ids(assigned.active.keys()));
            response.standby_tasks = Some(task_ids(&assigned.standby));
            response.warmup_tasks = Some(task_ids(&assigned.warmup));
        }
        let mut status = beat.status;
        let mut tell = |status_code, detail: &str| {
            status.push(Status { status_code, status_detail: text(detail) });
        };
        let mut missing = Vec::new();
        if let Some(configured) = &group.protocol.configured {
            missing.extend(configured.missing.values().cloned());
            if let Some(problem) = &configured.problem {
                tell(problem.status(), &problem.detail());
            }
        }
        if let Some(by) = &group.protocol.shutdown_by {
            tell(
                SHUTDOWN_APPLICATION,
                &format!(
                    "Streams group member {by} encountered a fatal error and requested a shutdown for the entire application."
                ),
            );
        }
        let configs = group.epoch.as_ref().map(|epoch| &epoch.assignment_configs);
        let tags = configs.and_then(|configs| configs.get(RACK_AWARE_TAGS));
        let tags = tags.into_iter().flat_map(|tags| tags.split(','));
        let lacks: Vec<_> = tags.filter(|tag| !metadata.client_tags.contains_key(*tag)).collect();
        if beat.api_version >= 1 && !lacks.is_empty() {
            tell(
                MISSING_CLIENT_TAGS,
                &format!(
                    "Missing required client tags for rack-aware standby assignment: [{}]. Configure them via 'client.tag.<tagKey>' in your Streams config.",
                    lacks.join(", ")
                ),
            );
        }
        response.status = Some(status);
        GroupResponse::StreamsGroupHeartbeat(Box::new(StreamsAnswer { response, missing }))
    }
}

const STALE_TOPOLOGY: i8 = 0;
const SHUTDOWN_APPLICATION: i8 = 4;
const ASSIGNMENT_DELAYED: i8 = 5;
const MISSING_CLIENT_TAGS: i8 = 6;

impl Problem {
    fn status(&self) -> i8 {
        match self {
            Self::MissingSourceTopics(_) => 1,
            Self::IncorrectlyPartitioned(_) => 2,
            Self::MissingInternalTopics(_) => 3,
        }
    }

    fn detail(&self) -> String {
        match self {
            Self::MissingSourceTopics(names) => format!("Source topics {names} are missing."),
            Self::IncorrectlyPartitioned(why) => why.clone(),
            Self::MissingInternalTopics(names) => format!("Internal topics are missing: {names}"),
        }
    }
}

impl Beat {
    /// The group that it is about.
    #[must_use]
    pub fn group(&self) -> &Arc<str> {
        &self.group
    }

    /// The answer when nothing came of its last step.
    pub(crate) fn give_up(&self, code: ErrorCode) -> (Token, GroupResponse) {
        (self.token, failed(code.into()))
    }
}

impl GroupEpoch {
    /// Of a group without an earlier one.
    pub(super) fn first(epoch: i32) -> Self {
        Self {
            epoch,
            metadata_hash: 0,
            validated_topology_epoch: -1,
            assignment_configs: BTreeMap::new(),
            description_epochs: [-1; 2],
        }
    }
}

impl StreamsGroup {
    /// The first member brings the topology, the others must have the same, or an older one.
    fn check_topology(&self, topology: &Topology, topics: &Topics) -> Result<(), Refused> {
        let Some(plan) = &self.protocol.plan else {
            return configure(&Plan::new(Arc::new(topology.clone())), 0, topics).map(drop);
        };
        let epoch = plan.topology.epoch;
        if topology.epoch > epoch {
            return Err(invalid("Topology updates are not supported yet."));
        }
        if topology.epoch == epoch && !is_same(&plan.topology, topology) {
            let message = format!(
                "The member's topology differs from the group's, although both have epoch {epoch}."
            );
            return Err(Refused::new(ErrorCode::StreamsInvalidTopologyEpoch, message));
        }
        Ok(())
    }

    /// Soft state of what a member has said.
    fn heard(&mut self, beat: &mut Beat) {
        if beat.shutdown {
            self.ask_for_shutdown(&beat.member);
        }
        let [offsets, ends] = std::mem::take(&mut beat.offsets);
        if offsets.is_none() && ends.is_none() {
            return;
        }
        let known = self.protocol.offsets.entry(Arc::clone(&beat.member)).or_default();
        if let Some(offsets) = offsets {
            known.offsets = offsets;
        }
        if let Some(ends) = ends {
            known.ends = ends;
        }
    }

    /// Makes the next epoch if members, topics or settings have changed.
    fn renew_epoch(
        &mut self,
        topics: &mut Topics,
        configs: BTreeMap<Arc<str>, Arc<str>>,
        is_due: bool,
        fx: &mut Fx,
    ) -> Result<(), Refused> {
        let Some(plan) = &self.protocol.plan else { return Ok(()) };
        let metadata_hash = topics.hash(plan.required.iter());
        let known =
            self.protocol.configured.as_ref().filter(|known| known.metadata_hash == metadata_hash);
        let configured = match known {
            Some(known) => Arc::clone(known),
            None => Arc::new(configure(plan, metadata_hash, topics)?),
        };
        let is_ready = configured.problem.is_none();
        let next = GroupEpoch {
            epoch: self.epoch(),
            metadata_hash,
            validated_topology_epoch: if is_ready { plan.topology.epoch } else { -1 },
            assignment_configs: configs,
            description_epochs: self.epoch.as_ref().map_or([-1; 2], |e| e.description_epochs),
        };
        // The partitions of an endpoint can change although no task moves (KAFKA-21486).
        let before = self.protocol.configured.replace(configured);
        if before.is_some_and(|before| before.metadata_hash != metadata_hash)
            && self.members().any(|(_, member)| member.metadata.user_endpoint.is_some())
        {
            self.protocol.endpoint_epoch = self.protocol.endpoint_epoch.saturating_add(1);
        }
        if is_due || self.epoch.as_ref() != Some(&next) {
            let next = GroupEpoch { epoch: next.epoch.saturating_add(1), ..next };
            tracing::debug!(group = %self.id, epoch = next.epoch, "started streams group rebalance");
            fx.records.push(StreamsRecord::Epoch(Some(next)).write(&self.id));
        }
        Ok(())
    }

    /// Whose state can be asked for where; the member's own comes last.
    fn endpoints(&self, member: &str, topics: &Topics) -> Vec<EndpointToPartitions> {
        let Some(configured) = self.protocol.ready() else { return Vec::new() };
        let others = self.members().filter(|(id, _)| ***id != *member);
        let own = self.member(member);
        let all = others.map(|(_, member)| member).chain(own);
        all.filter_map(|member| {
            let (host, port) = member.metadata.user_endpoint.as_ref()?;
            let owned = &member.assignment.assigned;
            Some(EndpointToPartitions {
                user_endpoint: Endpoint { host: text(host), port: *port },
                active_partitions: configured.partitions_of(owned.active.keys(), topics),
                standby_partitions: configured
                    .partitions_of(owned.standby.union(&owned.warmup), topics),
            })
        })
        .collect()
    }
}

impl Configured {
    /// The partitions of the sources that tasks read.
    fn partitions_of<'a>(
        &self,
        tasks: impl IntoIterator<Item = &'a Task>,
        topics: &Topics,
    ) -> Vec<TopicPartition> {
        let mut found = Vec::new();
        for (part, partitions) in by_subtopology(tasks) {
            let sources = self.parts.get(part).into_iter().flat_map(|part| &part.sources);
            for topic in sources {
                let count = topics.id(topic).map_or(0, |id| topics.partition_count(id));
                let there = partitions.iter().copied().filter(|p| *p < count).collect::<Vec<_>>();
                if !there.is_empty() {
                    found.push(TopicPartition { topic: text(topic), partitions: there });
                }
            }
        }
        found
    }
}

pub(super) fn task_ids<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> Vec<TaskIds> {
    let parts = by_subtopology(tasks).into_iter();
    parts.map(|(part, partitions)| TaskIds { subtopology_id: text(part), partitions }).collect()
}
