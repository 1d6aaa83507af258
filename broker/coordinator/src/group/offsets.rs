//! Committed offsets: shared by groups of every kind.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, ProducerId, Timestamp};

use super::api::{
    DeletedOffsets, FetchedOffsets, FetchedPartition, FetchedTopic, OffsetCommit, OffsetDelete,
    OffsetFetch, committed,
};
use super::classic::ClassicGroup;
use super::kind::Group;
use super::pending::OffsetBefore;
use super::records::{self, OffsetValue, Record, offset_record};
use super::timeline::Happening;
use super::{Fx, GroupResponse, GroupShard, RequestContext, Undo};
use crate::shard::{InTransaction, Now, Token};

/// The committed offsets of one group that pending writes have replaced.
type Earlier<'a> = BTreeMap<(Arc<str>, PartitionIndex), Option<&'a OffsetValue>>;

/// The oldest write of a partition has replaced its committed offset.
fn note_earlier<'a>(earlier: &mut Earlier<'a>, id: &str, undo: &'a Undo) {
    if let Undo::All(list) = undo {
        list.iter().for_each(|undo| note_earlier(earlier, id, undo));
    } else if let Undo::Offset { key, before: OffsetBefore::Committed(value) } = undo
        && let Ok(Record::Offset { group, topic, partition, .. }) = records::read(key, None)
        && group == id
    {
        earlier.entry((topic.into(), partition)).or_insert_with(|| value.as_ref());
    }
}

impl GroupShard {
    pub(super) fn commit(
        &mut self,
        now: Now,
        token: Token,
        context: &RequestContext,
        request: OffsetCommit,
        fx: &mut Fx,
    ) {
        if let Err(code) = self.check_commit(now, context, &request) {
            let answer = GroupResponse::OffsetCommit(committed(&request, |_| code));
            fx.replies.push((token, answer));
            return;
        }
        if request.generation_id < 0 && request.transaction.is_none() {
            self.tell_set(now, context, &request);
        }
        let limit = self.config.offset_metadata_max;
        let code = |metadata: &str| {
            if metadata.encode_utf16().count() > limit {
                ErrorCode::OffsetMetadataTooLarge
            } else {
                ErrorCode::None
            }
        };
        for topic in &request.topics {
            for part in &topic.partitions {
                if code(&part.metadata) != ErrorCode::None {
                    continue;
                }
                let expire = request
                    .retention_ms
                    .filter(|retention| *retention >= 0)
                    .map(|retention| Timestamp(now.wall.0.saturating_add(retention)));
                let value = OffsetValue {
                    offset: part.offset,
                    leader_epoch: part.leader_epoch,
                    metadata: Arc::clone(&part.metadata),
                    commit_timestamp: now.wall,
                    expire_timestamp: expire,
                    topic_id: topic.topic_id,
                };
                let record =
                    offset_record(&request.group_id, &topic.name, part.partition, Some(&value));
                fx.records.push(record);
            }
        }
        let producer = request.transaction.as_ref();
        fx.transaction = producer.map(|who| InTransaction::Records(who.producer_id, who.epoch));
        let answer = committed(&request, |part| code(&part.metadata));
        fx.replies_when_committed.push((token, GroupResponse::OffsetCommit(answer)));
    }

    /// Someone sets the offsets of a group that has had members: an administrator, as a rule.
    fn tell_set(&mut self, now: Now, context: &RequestContext, request: &OffsetCommit) {
        let id = &request.group_id;
        if self.groups.get(id).is_some_and(|group| !group.protocol_type().is_empty()) {
            let set = Happening::OffsetsSet {
                partitions: request.topics.iter().map(|topic| topic.partitions.len()).sum(),
                client: Arc::clone(&context.client_id),
                host: Arc::clone(&context.client_host),
            };
            self.timelines.tell(now, id, set);
        }
    }

    fn check_commit(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &OffsetCommit,
    ) -> Result<(), ErrorCode> {
        // The group without a name is one of those that only keep offsets: old simple consumers use it.
        let id = &request.group_id;
        if request.transaction.is_some() && self.pending.count() >= self.config.pending_offsets_max
        {
            // Clients take it as "a little later": transactions end, if only by their timeout.
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        if request.topics.iter().any(|topic| self.deleted_topics.contains_key(&topic.name)) {
            // Another topic has the name already, and offsets of the one before are still being taken away.
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        // What clients are told of groups whose members have epochs (KIP-848, KIP-1319).
        let knows_epochs = context.api_version >= if request.transaction.is_some() { 6 } else { 9 };
        let count = self.groups.len();
        if let Some(group) = self.groups.get_mut(id) {
            if context.api_version == RequestContext::OWN_VERSION {
                return Ok(());
            }
            return group.check_commit(now, context, request).or_else(|_| {
                // A partition whose metadata is too large fails alone, whoever owns it.
                let (mut valid, limit) = (request.clone(), self.config.offset_metadata_max);
                for topic in &mut valid.topics {
                    topic.partitions.retain(|it| it.metadata.encode_utf16().count() <= limit);
                }
                group.check_commit(now, context, &valid)
            });
        }
        if request.generation_id >= 0 {
            return Err(if knows_epochs {
                ErrorCode::GroupIdNotFound
            } else {
                ErrorCode::IllegalGeneration
            });
        }
        if count >= self.config.groups_max {
            return Err(ErrorCode::PolicyViolation);
        }
        // A consumer that manages its partitions itself.
        let group = ClassicGroup::new(Arc::clone(id), now.wall.0);
        self.groups.insert(Arc::clone(id), Group::Classic(group));
        Ok(())
    }

    /// An offset is committed or taken away; what a transaction writes counts once it commits.
    pub(super) fn replay_offset(
        &mut self,
        producer: Option<ProducerId>,
        key: &Bytes,
        (group, topic, partition): (&str, &str, PartitionIndex),
        value: Option<OffsetValue>,
    ) -> Undo {
        let undo = |before| Undo::Offset { key: key.clone(), before };
        let value = match (producer, value) {
            (Some(producer), Some(value)) => {
                let before = self.pending.write((group, topic, partition), producer, value);
                return undo(OffsetBefore::Pending(before));
            }
            (_, value) => value,
        };
        let pending = if value.is_some() {
            self.pending.outdate(group, topic, partition)
        } else {
            self.pending.put(group, topic, partition, Vec::new())
        };
        let before = self.offsets.put(group, topic, partition, value);
        let committed = undo(OffsetBefore::Committed(before));
        if pending.is_empty() {
            return committed;
        }
        Undo::All(vec![undo(OffsetBefore::Pending(pending)), committed])
    }

    /// What a producer has written in its transaction is committed, or forgotten.
    pub(super) fn end_transaction(&mut self, producer: ProducerId, commit: bool) -> Undo {
        let mut undo = Vec::new();
        for (group, topic, partition) in self.pending.of_producer(producer) {
            let key = offset_record(&group, &topic, partition, None).key;
            let place = (&*group, &*topic, partition);
            let (before, value) = self.pending.end(place, producer, commit);
            undo.push(Undo::Offset { key: key.clone(), before: OffsetBefore::Pending(before) });
            if value.is_some() {
                let before = self.offsets.put(&group, &topic, partition, value);
                undo.push(Undo::Offset { key, before: OffsetBefore::Committed(before) });
            }
        }
        Undo::All(undo)
    }

    /// Whether an offset belongs to the topic that now has this name. The offsets of a deleted topic
    /// stay in the log if no coordinator was active during the deletion.
    pub(super) fn is_current(&self, topic: &str, value: &OffsetValue) -> bool {
        self.is_current_in(topic)(value)
    }

    /// [`Self::is_current`] for many offsets of one topic.
    pub(super) fn is_current_in(&self, topic: &str) -> impl Fn(&OffsetValue) -> bool + use<> {
        let (id, is_deleted) = (self.topics.id(topic), self.deleted_topics.contains_key(topic));
        move |value| !is_deleted && value.topic_id.zip(id).is_none_or(|(then, now)| then == now)
    }

    pub(super) fn fetch_offsets(&self, request: OffsetFetch) -> FetchedOffsets {
        self.fetch_offsets_with(request, &Earlier::new())
    }

    /// As [`Self::fetch_offsets`], without the effect of the writes that `uncommitted` undoes.
    pub(super) fn fetch_committed_offsets(
        &self,
        request: &OffsetFetch,
        uncommitted: &mut dyn Iterator<Item = &Undo>,
    ) -> FetchedOffsets {
        let mut earlier = Earlier::new();
        uncommitted.for_each(|undo| note_earlier(&mut earlier, &request.group_id, undo));
        self.fetch_offsets_with(request.clone(), &earlier)
    }

    fn fetch_offsets_with(&self, request: OffsetFetch, earlier: &Earlier<'_>) -> FetchedOffsets {
        let allowed = self.groups.get(&request.group_id).map(|group| group.check_fetch(&request));
        if let Some(Err(error)) = allowed {
            return FetchedOffsets { group_id: request.group_id, error, topics: Vec::new() };
        }
        let find = |topic: &Arc<str>, partition: PartitionIndex| {
            let missing = |error| FetchedPartition {
                partition,
                offset: None,
                leader_epoch: None,
                metadata: "".into(),
                error,
            };
            let id = &request.group_id;
            if request.require_stable && !self.pending.get(id, topic, partition).is_empty() {
                return missing(ErrorCode::UnstableOffsetCommit);
            }
            let value = earlier
                .get(&(Arc::clone(topic), partition))
                .copied()
                .unwrap_or_else(|| self.offsets.get(id, topic, partition));
            match value.filter(|value| self.is_current(topic, value)) {
                Some(value) => FetchedPartition {
                    partition,
                    offset: Some(value.offset),
                    leader_epoch: value.leader_epoch,
                    metadata: Arc::clone(&value.metadata),
                    error: ErrorCode::None,
                },
                None => missing(ErrorCode::None),
            }
        };
        let topics = match request.topics {
            Some(topics) => topics
                .into_iter()
                .map(|topic| FetchedTopic {
                    partitions: topic.partitions.iter().map(|p| find(&topic.name, *p)).collect(),
                    name: topic.name,
                    topic_id: topic.topic_id,
                })
                .collect(),
            None => {
                let mut topics: Vec<FetchedTopic> = Vec::new();
                let mut all = Vec::from_iter(self.offsets.of_group(&request.group_id));
                if !earlier.is_empty() {
                    all.retain(|(topic, partition, _)| {
                        !earlier.contains_key(&(Arc::clone(topic), *partition))
                    });
                    all.extend(earlier.iter().filter_map(|((topic, partition), value)| {
                        Some((topic, *partition, (*value)?))
                    }));
                    all.sort_by_key(|(topic, partition, _)| (*topic, *partition));
                }
                let all = all.into_iter().filter(|(topic, _, value)| self.is_current(topic, value));
                for (topic, partition, value) in all {
                    let found = find(topic, partition);
                    match topics.last_mut().filter(|last| last.name == *topic) {
                        Some(last) => last.partitions.push(found),
                        None => topics.push(FetchedTopic {
                            name: Arc::clone(topic),
                            topic_id: value.topic_id,
                            partitions: vec![found],
                        }),
                    }
                }
                topics
            }
        };
        FetchedOffsets { group_id: request.group_id, error: ErrorCode::None, topics }
    }

    /// KIP-496: offsets of topics that the group reads stay, unless the broker itself deletes them.
    pub(super) fn delete_offsets(
        &self,
        context: &RequestContext,
        request: &OffsetDelete,
        fx: &mut Fx,
    ) -> Result<Vec<DeletedOffsets>, ErrorCode> {
        let (id, is_own) = (&request.group_id, context.api_version == RequestContext::OWN_VERSION);
        if id.is_empty() && !is_own {
            return Err(ErrorCode::InvalidGroupId);
        }
        let readers = self.groups.get(id).ok_or(ErrorCode::GroupIdNotFound)?.readers()?;
        fx.is_divisible = true;
        let topics = request.topics.iter().map(|(topic, partitions)| {
            let code = if readers.read(topic) && !is_own {
                ErrorCode::GroupSubscribedToTopic
            } else {
                ErrorCode::None
            };
            for partition in partitions.iter().filter(|_| code == ErrorCode::None) {
                if self.has_offset(id, topic, *partition) {
                    fx.records.push(offset_record(id, topic, *partition, None));
                }
            }
            partitions.iter().map(|partition| (*partition, code)).collect()
        });
        Ok(topics.collect())
    }

    /// Whether anything is committed or pending of a partition.
    fn has_offset(&self, id: &str, topic: &str, partition: PartitionIndex) -> bool {
        self.offsets.get(id, topic, partition).is_some()
            || !self.pending.get(id, topic, partition).is_empty()
    }
}
