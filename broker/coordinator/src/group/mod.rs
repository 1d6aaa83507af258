//! The group coordinator: the groups and committed offsets of one partition of `__consumer_offsets`.
//!
//! A [`Group`] is one of several protocols, each in a folder of its own; committed offsets are the same for all.
//!
//! Committed offsets are hard state: only [`Shard::replay`] changes them, and a failed append takes them back. So is the
//! existence of a group that has records. Membership of classic groups is soft, as in Kafka: sessions and rebalances live
//! here, and the group's record is a copy, written when a generation is assigned or empties, from which a load begins.

mod admin;
pub mod api;
pub mod assignor;
pub mod classic;
mod committed;
mod compacted;
pub mod config;
pub mod consumer;
mod deadlines;
pub mod expiry;
mod job;
pub mod kind;
mod loaded;
pub mod lost;
mod modern;
mod offsets;
pub mod pending;
pub mod records;
mod removal;
pub mod share;
pub mod streams;
mod subscription;
pub mod timeline;
mod timeline_message;
mod timers;
pub mod topics;
mod views;
mod visits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use controller::{MetadataDelta, MetadataImage};
use kafka_protocol::messages as m;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, ProducerId};

use super::shard::{
    CoordinatorRecord, Effects, InTransaction, Now, ReplayContext, ReplayError, Shard, Token,
};
use classic::ClassicGroup;
use committed::Committed;
use consumer::{Beat, Consumer, Due};
use deadlines::Deadlines;
use kind::Groups;
use lost::Gone;
use pending::{OffsetBefore, Pending};
use records::Record;
use records::consumer::ConsumerRecord;
use records::share::ShareRecord;
use records::streams::StreamsRecord;
use removal::{DeletedTopic, Deletion, Removal};
use share::Share;
use streams::Streams;
use timeline::{Happening, Timelines, Told};
use topics::Topics;

pub use api::{GroupRequest, GroupRequestBody, GroupResponse, Refused, RequestContext};
pub use config::GroupConfig;
pub use job::GroupJob;
pub use kind::{Group, GroupKind};

/// How often one request may be decided anew because its group changed by it.
const TRIES_MAX: u8 = 4;

/// The groups of one partition of `__consumer_offsets`.
#[derive(Debug)]
pub struct GroupShard {
    config: GroupConfig,
    groups: Groups,
    offsets: Committed,
    pending: Pending,
    is_loaded: bool,
    /// Each group's next deadline, so that a tick looks only at groups with something due.
    deadlines: Deadlines,
    expiry_check: Option<Instant>,
    clock_doubt_ms: i64,
    entropy: u128,
    ids: u64,
    members: usize,
    /// Member ids that classic groups have given out and that have not joined.
    invited: usize,
    topics: Topics,
    /// Offset of the metadata with the newest topic.
    topics_created: i64,
    /// Heartbeats that wait for the topics of their regular expression.
    parked: BTreeMap<Token, (RequestContext, m::ConsumerGroupHeartbeatRequest)>,
    /// How often the request that is decided now was decided before.
    tries: u8,
    timelines: Timelines,
    gone: Gone,
    /// Those with offsets that are to be taken away.
    deleted_topics: BTreeMap<Arc<str>, DeletedTopic>,
    /// By the requests that they answer.
    deletions: BTreeMap<Token, Deletion>,
    /// Downgraded groups until their record is replayed: it holds only the selected protocol.
    downgraded: BTreeMap<Arc<str>, ClassicGroup>,
    loaded: loaded::LoadedGroups,
}

/// What undoes one record of a group.
#[derive(Debug)]
pub enum Undo {
    /// The record changed nothing here.
    Nothing,
    /// Puts back what a group was: the record made it, or took it away.
    Group {
        /// The group.
        id: Arc<str>,
        /// What was there.
        before: Option<Box<Group>>,
    },
    /// Puts back a piece of a consumer group.
    Consumer {
        /// The group.
        id: Arc<str>,
        /// What was there.
        before: ConsumerRecord,
        /// When it was changed: sessions that begin again run from then.
        clock: Instant,
    },
    /// Puts back a piece of a share group.
    Share {
        /// The group.
        id: Arc<str>,
        /// What was there.
        before: ShareRecord,
        /// When it was changed: sessions that begin again run from then.
        clock: Instant,
    },
    /// Puts back a piece of a streams group.
    Streams {
        /// The group.
        id: Arc<str>,
        /// What was there.
        before: StreamsRecord,
        /// As of a consumer group.
        clock: Instant,
    },
    /// Puts back what was committed or pending of a partition.
    Offset {
        /// The record's key.
        key: Bytes,
        /// What was there.
        before: OffsetBefore,
    },
    /// Several of them.
    All(Vec<Undo>),
}

/// What waits for the records of a group.
#[derive(Debug)]
pub enum Continuation {
    /// The assignment of this generation is in the log, or is not.
    Assigned {
        /// The group.
        group: Arc<str>,
        /// The generation.
        generation: i32,
    },
    /// The record of a static member's return is in the log, or is not.
    Replaced {
        /// The group.
        group: Arc<str>,
        /// The id that it has now.
        new: Arc<str>,
        /// The id that it had.
        old: Arc<str>,
        /// What it was.
        member: Box<classic::Member>,
    },
    /// A request made its group another: it is decided again.
    Again {
        /// The request's.
        token: Token,
        /// The request.
        request: Box<GroupRequest>,
        /// How often it was decided.
        tries: u8,
    },
    /// What a member said of itself is replayed: more follows from it.
    Beat(Box<Beat>),
    /// As [`Self::Beat`], of a streams group.
    StreamsBeat(Box<streams::Beat>),
    /// Members of a consumer group are gone.
    Left {
        /// The group.
        group: Arc<str>,
        /// The answer to whoever took them out.
        answer: Due,
    },
    /// The topics of a consumer group's regular expressions were looked up.
    Renew {
        /// The group.
        group: Arc<str>,
        /// They are others than before.
        is_due: bool,
    },
    /// A consumer group has become a classic one.
    Downgraded {
        /// The group.
        group: Arc<str>,
    },
    /// More is to be taken away.
    Remove(Removal),
}

type Fx = Effects<GroupResponse, Continuation, GroupJob>;

impl GroupShard {
    /// The empty state of a partition. `entropy` is a secret that member ids are made from.
    #[must_use]
    pub fn new(config: GroupConfig, _partition: PartitionIndex, entropy: u128) -> Self {
        Self {
            config,
            groups: BTreeMap::new(),
            offsets: Committed::default(),
            pending: Pending::default(),
            is_loaded: false,
            deadlines: Deadlines::default(),
            expiry_check: None,
            clock_doubt_ms: 0,
            entropy,
            ids: 0,
            members: 0,
            invited: 0,
            topics: Topics::default(),
            topics_created: 0,
            parked: BTreeMap::new(),
            tries: 0,
            timelines: Timelines::default(),
            gone: Gone::new(),
            deleted_topics: BTreeMap::new(),
            deletions: BTreeMap::new(),
            downgraded: BTreeMap::new(),
            loaded: BTreeMap::new(),
        }
    }

    /// An id that nobody can guess.
    fn new_uuid(&mut self) -> uuid::Uuid {
        use std::hash::BuildHasher;
        self.ids += 1;
        let hasher = foldhash::quality::FixedState::with_seed(0);
        let halves = [0, 1].map(|half| hasher.hash_one((self.entropy, self.ids, half)));
        let bits = u128::from(halves[0]) << 64 | u128::from(halves[1]);
        uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid()
    }

    /// A member id as classic groups have them: `prefix-uuid`.
    fn new_member_id(&mut self, prefix: &str) -> Arc<str> {
        // The id must fit a protocol string.
        let prefix = &prefix[..prefix.floor_char_boundary(i16::MAX as usize - 37)];
        format!("{prefix}-{}", self.new_uuid()).into()
    }

    /// What happened in a group; `None` if nothing is known of it.
    #[must_use]
    pub fn timeline(&self, group: &str) -> Option<Told> {
        self.timelines.of(group)
    }

    /// Puts a group where another or none was, or takes it away; gives what was there.
    fn put_group(&mut self, id: Arc<str>, group: Option<Group>) -> Option<Group> {
        self.members += group.as_ref().map_or(0, Group::member_count);
        self.invited += group.as_ref().map_or(0, Group::invited_count);
        let before = match group {
            Some(group) => self.groups.insert(Arc::clone(&id), group),
            None => self.groups.remove(&id),
        };
        self.members -= before.as_ref().map_or(0, Group::member_count);
        self.invited -= before.as_ref().map_or(0, Group::invited_count);
        self.settle(&id);
        before
    }

    /// The record of a classic group makes the group where there is none, and takes it away. While the group lives here,
    /// its record is only a copy.
    fn replay_classic(
        &mut self,
        context: &ReplayContext,
        id: Arc<str>,
        value: Option<records::GroupValue>,
    ) -> Undo {
        let group = match (self.groups.get(&id), value) {
            (Some(Group::Classic(_)), Some(_)) if self.is_loaded => return Undo::Nothing,
            (None, None) => return Undo::Nothing,
            (_, Some(value)) => {
                let mut group = ClassicGroup::from_record(Arc::clone(&id), value, context.clock);
                for (id, source) in
                    self.downgraded.remove(&id).into_iter().flat_map(|it| it.members)
                {
                    group
                        .members
                        .entry(id)
                        .and_modify(|member| member.protocols = source.protocols);
                }
                Some(Group::Classic(group))
            }
            (Some(Group::Classic(_)), None) => None,
            (Some(Group::Consumer(_) | Group::Share(_) | Group::Streams(_)), None) => {
                return Undo::Nothing;
            }
        };
        let before = self.put_group(Arc::clone(&id), group).map(Box::new);
        Undo::Group { id, before }
    }

    /// Has a request decided again, once what it has led to is replayed.
    fn again(&self, token: Token, request: GroupRequest, fx: &mut Fx) {
        if self.tries >= TRIES_MAX {
            tracing::error!(?request, "group request exceeded the limit on state changes");
            fx.replies.push((token, Self::refuse(request, ErrorCode::UnknownServerError)));
            return;
        }
        let tries = self.tries + 1;
        fx.next.push(Continuation::Again { token, request: Box::new(request), tries });
    }

    /// What members of the classic protocol are told by a share group.
    fn refuses_classic(&self, body: &GroupRequestBody) -> Option<ErrorCode> {
        let (id, code) = match body {
            GroupRequestBody::JoinGroup(request) => {
                (&request.group_id, ErrorCode::InconsistentGroupProtocol)
            }
            GroupRequestBody::SyncGroup(request) => (&request.group_id, ErrorCode::UnknownMemberId),
            GroupRequestBody::Heartbeat(request) => (&request.group_id, ErrorCode::UnknownMemberId),

            _ => return None,
        };
        matches!(self.groups.get(id.as_str()), Some(Group::Share(_))).then_some(code)
    }

    /// After a group was touched: its next deadline, and whether it is still worth keeping.
    fn settle(&mut self, id: &str) {
        let Some(group) = self.groups.get_mut(id) else {
            self.deadlines.remove(id);
            return;
        };
        let deadline = match group {
            Group::Classic(group) if self.is_loaded => group.watched_deadline(),
            Group::Classic(_) | Group::Consumer(_) | Group::Share(_) | Group::Streams(_) => {
                group.next_deadline()
            }
        };
        match deadline {
            Some(deadline) => {
                self.deadlines.insert(Arc::clone(group.id()), deadline);
            }
            None => {
                self.deadlines.remove(id);
            }
        }
    }
}

impl Shard for GroupShard {
    type Request = GroupRequest;
    type Response = GroupResponse;
    type Undo = Undo;
    type Continuation = Continuation;
    type Job = GroupJob;

    fn decide(&mut self, now: Now, token: Token, request: GroupRequest, fx: &mut Fx) {
        let GroupRequest { context, body } = request;
        let is_being_deleted = body.group().is_some_and(|group| self.is_being_deleted(group));
        let refusal = is_being_deleted.then_some(ErrorCode::CoordinatorLoadInProgress);
        let refusal = refusal.or_else(|| self.refuses_classic(&body));
        if let Some(code) = refusal.or_else(|| self.check_loaded_id(&body)) {
            let request = GroupRequest { context, body };
            fx.replies.push((token, Self::refuse(request, code)));
            return;
        }
        match body {
            GroupRequestBody::JoinGroup(request) => {
                let id = request.group_id.to_string();
                // `join` rejects an invalid session timeout, which must not convert the group.
                let bounds = self.config.session_timeout_min..=self.config.session_timeout_max;
                let timeout =
                    Duration::from_millis(request.session_timeout_ms.try_into().unwrap_or(0));
                match self.groups.get(id.as_str()).filter(|_| bounds.contains(&timeout)) {
                    Some(group @ (Group::Consumer(_) | Group::Streams(_)))
                        if group.member_count() == 0 =>
                    {
                        if request.member_id.is_empty() {
                            group.put_tombstones(fx);
                            let body = GroupRequestBody::JoinGroup(request);
                            self.again(token, GroupRequest { context, body }, fx);
                        } else {
                            let code = ErrorCode::UnknownMemberId;
                            fx.replies
                                .push((token, classic::join_failed(&request.member_id, code)));
                        }
                    }
                    Some(Group::Consumer(_)) => {
                        self.consumer_join(now, token, context, request, fx);
                    }
                    Some(Group::Streams(_)) => {
                        let code = ErrorCode::InconsistentGroupProtocol;
                        fx.replies.push((token, classic::join_failed("", code)));
                    }
                    Some(Group::Classic(_) | Group::Share(_)) | None => {
                        self.join(now, token, &context, request, fx);
                    }
                }
                self.settle(&id);
            }
            GroupRequestBody::SyncGroup(request) => {
                let id = request.group_id.to_string();
                match self.groups.get(id.as_str()) {
                    Some(Group::Consumer(_)) => self.consumer_sync(now, token, &request, fx),
                    Some(Group::Classic(_) | Group::Share(_) | Group::Streams(_)) | None => {
                        self.sync(now, token, request, fx)
                    }
                }
                self.settle(&id);
            }
            GroupRequestBody::Heartbeat(request) => {
                let id = request.group_id.to_string();
                match self.groups.get(id.as_str()) {
                    Some(Group::Consumer(_)) => {
                        self.consumer_beat(now, token, &request, fx);
                        self.settle(&id);
                    }
                    // A session that goes on ends later: the group is looked at anew when it would have ended.
                    Some(Group::Classic(_) | Group::Share(_) | Group::Streams(_)) | None => {
                        let code = self.heartbeat(now, &request);
                        fx.replies.push((token, classic::heartbeat_response(code)));
                    }
                }
            }
            GroupRequestBody::LeaveGroup(request) => {
                let id = request.group_id.to_string();
                match self.groups.get(id.as_str()) {
                    Some(Group::Consumer(_)) => {
                        self.consumer_leave_group(now, token, &context, request, fx);
                    }
                    Some(Group::Classic(_) | Group::Share(_) | Group::Streams(_)) | None => {
                        let response = self.leave(now, &context, request, fx);
                        fx.replies_when_committed
                            .push((token, GroupResponse::LeaveGroup(response)));
                    }
                }
                self.settle(&id);
            }
            GroupRequestBody::ConsumerGroupHeartbeat(request) => {
                let id = request.group_id.to_string();
                self.consumer_heartbeat(now, token, context, request, None, fx);
                self.settle(&id);
            }
            GroupRequestBody::ConsumerGroupDescribe(ids) => {
                let list = ids.iter().map(|id| self.describe_consumer_group(id)).collect();
                fx.replies_when_committed.push((token, GroupResponse::ConsumerGroupDescribe(list)));
            }
            GroupRequestBody::ShareGroupHeartbeat(request, kept) => {
                let id = request.group_id.to_string();
                self.share_heartbeat(now, token, &context, &request, kept.as_ref(), fx);
                self.settle(&id);
            }
            GroupRequestBody::ShareGroupDescribe(ids) => {
                let list = ids.iter().map(|id| self.describe_share_group(id)).collect();
                fx.replies_when_committed.push((token, GroupResponse::ShareGroupDescribe(list)));
            }
            GroupRequestBody::ShareGroupPartitions(id) => {
                let response = GroupResponse::ShareGroupPartitions(self.kept_by(&id));
                fx.replies_when_committed.push((token, response));
            }
            GroupRequestBody::ShareGroupChange(id, change) => {
                let response = self.change_kept(&id, &change, fx);
                let response = GroupResponse::ShareGroupPartitions(response);
                fx.replies_when_committed.push((token, response));
            }
            GroupRequestBody::StreamsGroupHeartbeat(request) => {
                let id = request.group_id.to_string();
                self.streams_heartbeat(now, token, context, *request, fx);
                self.settle(&id);
            }
            GroupRequestBody::StreamsGroupDescribe(ids) => {
                let list = ids.iter().map(|id| self.describe_streams_group(id)).collect();
                fx.replies_when_committed.push((token, GroupResponse::StreamsGroupDescribe(list)));
            }
            GroupRequestBody::OffsetCommit(request) => {
                // Deadlines become later by it, if anything.
                self.commit(now, token, &context, request, fx);
            }
            GroupRequestBody::OffsetFetch(request) => {
                let response = GroupResponse::OffsetFetch(self.fetch_offsets(request));
                fx.replies_when_committed.push((token, response));
            }
            GroupRequestBody::OffsetDelete(request) => {
                let deleted = self.delete_offsets(&context, &request, fx);
                let response = GroupResponse::OffsetDelete(deleted);
                fx.replies_when_committed.push((token, response));
            }
            GroupRequestBody::EndTransaction(marker) => {
                fx.transaction = Some(InTransaction::End(marker));
                fx.replies_when_committed.push((token, GroupResponse::EndTransaction(Ok(()))));
            }
            GroupRequestBody::DescribeGroups(ids) => {
                let list = ids.iter().map(|id| self.describe(&context, id)).collect();
                fx.replies.push((token, GroupResponse::DescribeGroups(list)));
            }
            GroupRequestBody::ListGroups(filter) => {
                fx.replies.push((token, GroupResponse::ListGroups(Ok(self.list(&filter)))));
            }
            GroupRequestBody::DeleteGroups(ids) => {
                self.delete_groups(now, token, ids, fx);
            }
        }
    }

    fn replay(
        &mut self,
        context: ReplayContext,
        record: &CoordinatorRecord,
    ) -> Result<Undo, ReplayError> {
        let record_key = &record.key;
        let record = records::read(record_key, record.value.as_deref())?;
        if !self.is_loaded {
            self.complete_deletions(context.clock, &record);
        }
        match record {
            Record::Offset { group, topic, partition, value } => {
                let producer = context.producer.map(|(producer, _)| producer);
                let place = (group, topic, partition);
                Ok(self.replay_offset(producer, record_key, place, value))
            }
            Record::Classic { group, value } => Ok(self.replay_classic(&context, group, value)),
            Record::Consumer { group, piece } => {
                Ok(self.replay_modern::<Consumer>(context.clock, group, piece))
            }
            Record::Share { group, piece } => {
                Ok(self.replay_modern::<Share>(context.clock, group, piece))
            }
            Record::Streams { group, piece } => {
                Ok(self.replay_modern::<Streams>(context.clock, group, piece))
            }
            Record::Other(kind) => {
                tracing::debug!(kind, "ignored a record of an unsupported group type");
                Ok(Undo::Nothing)
            }
        }
    }

    fn replay_end_transaction(&mut self, producer: ProducerId, commit: bool) -> Option<Undo> {
        Some(self.end_transaction(producer, commit))
    }

    fn read_committed(
        &self,
        request: &GroupRequest,
        uncommitted: &mut dyn Iterator<Item = &Undo>,
    ) -> Option<GroupResponse> {
        let GroupRequestBody::OffsetFetch(request) = &request.body else { return None };
        (!request.require_stable)
            .then(|| GroupResponse::OffsetFetch(self.fetch_committed_offsets(request, uncommitted)))
    }

    fn revert(&mut self, undo: Undo) {
        match undo {
            Undo::Nothing => {}
            Undo::Consumer { id, before, clock } => {
                self.revert_modern::<Consumer>(clock, &id, before);
            }
            Undo::Share { id, before, clock } => self.revert_modern::<Share>(clock, &id, before),
            Undo::Streams { id, before, clock } => {
                self.revert_modern::<Streams>(clock, &id, before);
            }
            Undo::Group { id, before } => drop(self.put_group(id, before.map(|group| *group))),
            Undo::Offset { key, before } => {
                if let Ok(Record::Offset { group, topic, partition, .. }) =
                    records::read(&key, None)
                {
                    match before {
                        OffsetBefore::Committed(value) => {
                            self.offsets.put(group, topic, partition, value);
                        }
                        OffsetBefore::Pending(written) => {
                            self.pending.put(group, topic, partition, written);
                        }
                    }
                }
            }
            Undo::All(list) => list.into_iter().rev().for_each(|undo| self.revert(undo)),
        }
    }

    /// A refused Heartbeat would reach its member as a success, without having renewed the session.
    fn is_keep_alive(request: &GroupRequest) -> bool {
        matches!(request.body, GroupRequestBody::Heartbeat(_))
    }

    /// Offsets stay readable after a failover that leaves the ISR below its minimum. At worst a
    /// reader sees a commit that was requested but not acknowledged.
    fn awaits_loaded_records() -> bool {
        false
    }

    fn loaded(&mut self, now: Now, image: &Arc<MetadataImage>, fx: &mut Fx) {
        self.is_loaded = true;
        self.topics.update(image, None);
        self.topics_created = image.offset().0;
        let simple = self.offsets.groups().chain(self.pending.groups());
        let simple = simple.filter(|id| !self.groups.contains_key(*id)).cloned();
        for id in simple.collect::<BTreeSet<_>>() {
            let group = ClassicGroup::new(Arc::clone(&id), now.wall.0);
            self.groups.insert(id, Group::Classic(group));
        }
        for group in self.groups.values_mut() {
            let session = self.config.session_timeout(group.kind(), image, group.id());
            match group {
                Group::Classic(group) => {
                    group.begin_sessions(now.clock);
                    group.schedule_partition_check(now.clock);
                }
                Group::Consumer(group) => group.begin_sessions(now.clock, session),
                Group::Share(group) => group.begin_sessions(now.clock, session),
                Group::Streams(group) => group.begin_sessions(now.clock, session),
            }
            if let Some(deadline) = group.next_deadline() {
                self.deadlines.insert(Arc::clone(group.id()), deadline);
            }
            let members = group.member_count();
            if members > 0 {
                self.timelines.tell(now, group.id(), Happening::Loaded { members });
            }
        }
        self.note_loaded_members();
        self.rebalance_loaded(now, fx);
        self.await_expiry(now);
    }

    fn unloaded(&mut self, code: ErrorCode) -> Vec<(Token, GroupResponse)> {
        let mut out = Vec::new();
        for group in self.groups.values_mut() {
            group.give_up(code, &mut out);
        }
        for (token, (context, request)) in std::mem::take(&mut self.parked) {
            let body = GroupRequestBody::ConsumerGroupHeartbeat(request);
            out.push((token, Self::refuse(GroupRequest { context, body }, code)));
        }
        self.give_up_deletions(code, &mut out);
        out
    }

    fn metadata_changed(
        &mut self,
        now: Now,
        image: &Arc<MetadataImage>,
        delta: &MetadataDelta,
        fx: &mut Fx,
    ) {
        let changed = self.topics.advance(image, delta);
        if !delta.created_topics.is_empty() {
            self.topics_created = image.offset().0;
        }
        if !changed.is_empty() {
            for group in self.groups.values_mut() {
                match group {
                    Group::Consumer(group) => group.metadata_changed(&changed),
                    Group::Share(group) => group.metadata_changed(&changed),
                    // Streams groups look at their topics with each heartbeat.
                    Group::Classic(_) | Group::Streams(_) => {}
                }
            }
            self.classic_topics_changed(now, &changed, fx);
        }
        if !delta.deleted_topics.is_empty() {
            self.topics_deleted(delta, fx);
            for group in self.groups.values() {
                if let Group::Share(group) = group {
                    group.topics_deleted(|id| delta.deleted_topics.contains_key(id), fx);
                }
            }
        }
    }

    fn worked(&mut self, now: Now, job: GroupJob, fx: &mut Fx) {
        match job {
            GroupJob::MatchTopics(job) => self.topics_matched(now, job, fx),
            GroupJob::FindRanges(sweep) => self.expire_offsets(now, sweep, fx),
        }
    }

    fn resume(
        &mut self,
        now: Now,
        continuation: Continuation,
        result: Result<(), ErrorCode>,
        fx: &mut Fx,
    ) {
        match continuation {
            Continuation::Beat(beat) if let Err(code) = result => {
                fx.replies.push(beat.give_up(code));
            }
            Continuation::StreamsBeat(beat) if let Err(code) = result => {
                fx.replies.push(beat.give_up(code));
            }
            Continuation::Assigned { group, generation } => {
                self.assigned(now, &group, generation, result, fx);
                self.settle(&group);
            }
            Continuation::Replaced { group, new, old, member } => {
                self.replaced(now, &group, (&new, old), *member, result);
                self.settle(&group);
            }
            Continuation::Again { token, request, tries } => {
                self.tries = tries;
                self.decide(now, token, *request, fx);
                self.tries = 0;
            }
            Continuation::Beat(beat) => {
                let id = Arc::clone(beat.group());
                self.beat(now, *beat, fx);
                self.settle(&id);
            }
            Continuation::StreamsBeat(beat) => {
                let id = Arc::clone(beat.group());
                self.streams_beat(now, *beat, fx);
                self.settle(&id);
            }
            Continuation::Left { group, answer } => self.members_left(now, &group, answer, fx),
            Continuation::Renew { group, is_due } => self.renew(now, &group, is_due, fx),
            Continuation::Downgraded { group } => {
                self.timelines.tell(now, &group, Happening::Became { protocol: "classic" });
                let reason = format_args!("its last member of the newer protocol has gone");
                self.prepare_rebalance(now, &group, reason, fx);
                self.settle(&group);
            }
            Continuation::Remove(removal) => self.go_on_removing(now, removal, result, fx),
        }
    }

    fn tick(&mut self, now: Now, fx: &mut Fx) {
        for id in self.deadlines.due(now.clock) {
            match self.groups.get(&id) {
                Some(Group::Classic(_)) => self.expire(now, &id, fx),
                Some(Group::Consumer(_)) => self.expire_consumers(now, &id, fx),
                Some(Group::Share(_)) => self.expire_sharers(now, &id, fx),
                Some(Group::Streams(_)) => self.expire_streams(now, &id, fx),
                None => {}
            }
            self.settle(&id);
        }
        if self.expiry_check.is_some_and(|at| at <= now.clock) {
            // Until all are looked at.
            self.expiry_check = None;
            fx.later.push(Continuation::Remove(Removal::Expired(expiry::Sweep::default())));
            // Whoever was to tell of them has done so.
            self.gone.clear();
            self.timelines.expire(now.wall, |id| self.groups.contains_key(id));
        }
    }

    fn set_clock_doubt(&mut self, doubt_ms: i64) {
        self.clock_doubt_ms = doubt_ms;
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().into_iter().chain(self.expiry_check).min()
    }

    fn refuse(request: GroupRequest, code: ErrorCode) -> GroupResponse {
        api::refuse(request, code)
    }

    fn fail(response: GroupResponse, code: ErrorCode) -> GroupResponse {
        api::fail(response, code)
    }

    /// Only offset commits: rejecting a large assignment would stall its group.
    fn is_size_limited(batch: &[CoordinatorRecord]) -> bool {
        let last = batch.last().filter(|record| record.value.is_some());
        last.is_some_and(|it| matches!(records::read(&it.key, None), Ok(Record::Offset { .. })))
    }
}

#[cfg(any(test, feature = "testkit"))]
#[allow(
    missing_docs,
    clippy::new_without_default,
    clippy::should_implement_trait,
    reason = "test fixtures"
)]
pub mod testkit;
#[cfg(test)]
mod tests;
