//! Moves the offsets of groups into the restored logs. A group beyond the end of a log would skip the
//! new records that get those offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use controller::MetadataImage;
use kelda_coordinator::group::records::{self, OffsetValue, Record, offset_record};
use kelda_coordinator::share::records::ShareRecord;
use kelda_coordinator::share::{ShareKey, ShareState};
use kelda_coordinator::topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use kelda_tiered::TopicIdPartition;
use protocol_compat::batch::{self, BatchHeader};
use protocol_compat::ids::{Offset, PartitionIndex, ProducerId, Timestamp};
use storage::format::marker;

use super::plan::Draft;
use crate::Error;
use crate::positions::Key;

const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// A group, a topic and a partition.
type CommitKey = (String, String, PartitionIndex);
/// Each commit, with the offset of its record.
type Commits = BTreeMap<CommitKey, (Offset, Option<OffsetValue>)>;

/// The offsets in one partition of a coordinator's topic.
#[derive(Debug, Default)]
pub(super) struct Groups {
    is_share_state: bool,
    commits: Commits,
    /// The commit that each key's last tombstone has removed, with the time of that tombstone.
    removed: BTreeMap<CommitKey, (Timestamp, OffsetValue)>,
    pending: BTreeMap<ProducerId, Commits>,
    /// The keys whose last commit belongs to a transaction.
    transactional: BTreeSet<CommitKey>,
    /// Other commits from this offset on may be ahead of the outputs, and the keys that have any.
    settled: Option<Offset>,
    undone: BTreeSet<CommitKey>,
    /// The last snapshot with the latest start offset, and the offset after all delivered records.
    shares: BTreeMap<ShareKey, (ShareState, i64)>,
}

impl Groups {
    /// `None` for a topic that holds no offsets.
    pub(super) fn of(topic: &str, settled: Option<Offset>) -> Option<Self> {
        let is_share_state = topic == SHARE_STATE_TOPIC;
        (is_share_state || topic == OFFSETS_TOPIC).then(|| Self {
            is_share_state,
            settled,
            ..Self::default()
        })
    }

    /// Applies a batch. Records that cannot be decoded are left to the coordinator.
    pub(super) fn replay(&mut self, header: &BatchHeader, bytes: &Bytes) -> Result<(), Error> {
        if header.attributes.is_control() {
            if matches!(marker::parse(header, bytes), Ok(Some(it)) if !it.aborted) {
                self.commit(header.producer_id);
            }
            self.pending.remove(&header.producer_id);
            return Ok(());
        }
        for record in batch::records(bytes, DECOMPRESSED_BYTES_MAX).map_err(Error::failed)? {
            let record = record.map_err(Error::failed)?;
            let (key, value) = (record.key.as_deref().unwrap_or_default(), record.value.as_deref());
            if self.is_share_state {
                if let Ok(Some(record)) = ShareRecord::read(key, value) {
                    self.replay_share(record);
                }
            } else if let Ok(Record::Offset { group, topic, partition, value }) =
                records::read(key, value)
            {
                let key: CommitKey = (group.into(), topic.into(), partition);
                let commits = if header.attributes.is_transactional() {
                    self.pending.entry(header.producer_id).or_default()
                } else if self.settled.is_some_and(|it| record.offset >= it) {
                    self.commits.entry(key.clone()).or_default();
                    self.undone.insert(key);
                    continue;
                } else {
                    self.transactional.remove(&key);
                    &mut self.commits
                };
                let tombstone = value.is_none().then(|| key.clone());
                let replaced = commits.insert(key, (record.offset, value)).and_then(|it| it.1);
                self.removed.extend(tombstone.zip(replaced.map(|it| (header.max_timestamp, it))));
            }
        }
        Ok(())
    }

    /// Commits the offsets of a producer's open transaction.
    pub(super) fn commit(&mut self, producer: ProducerId) {
        for (key, commit) in self.pending.remove(&producer).unwrap_or_default() {
            if self.commits.get(&key).is_none_or(|known| known.0 <= commit.0) {
                self.transactional.insert(key.clone());
                self.commits.insert(key, commit);
            }
        }
    }

    /// The topic, the partition and the offset of each commit, and whether a transaction has made it.
    pub(super) fn inputs(&self) -> impl Iterator<Item = (&str, PartitionIndex, Offset, bool)> {
        let committed = self.commits.iter().map(|it| (it, self.transactional.contains(it.0)));
        let all = committed.chain(self.pending.values().flatten().map(|it| (it, true)));
        all.filter_map(|(((_, topic, index), (_, value)), is_transactional)| {
            Some((&**topic, *index, value.as_ref()?.offset, is_transactional))
        })
    }

    fn replay_share(&mut self, record: ShareRecord) {
        let reach = |it: &ShareState| {
            it.batches.iter().fold(it.start_offset, |end, it| end.max(it.last + 1))
        };
        match record {
            ShareRecord::Snapshot(key, Some(state)) => {
                let end = reach(&state);
                self.shares.insert(key, (state, end));
            }
            ShareRecord::Snapshot(key, None) => drop(self.shares.remove(&key)),
            ShareRecord::Update(key, update) => {
                if let Some(((state, end), update)) = self.shares.get_mut(&key).zip(update) {
                    state.start_offset = state.start_offset.max(update.start_offset);
                    *end = reach(&update).max(*end);
                }
            }
        }
    }

    /// The group, the partition and the offset of each commit for the topic of `name`. Tombstones from
    /// `undo_from` on do not count.
    pub(super) fn of_topic(
        mut self,
        name: &TopicIdPartition,
        undo_from: Option<Timestamp>,
    ) -> Vec<(String, PartitionIndex, Offset)> {
        let commits = self.commits.into_iter().filter(|((_, topic, _), _)| **topic == *name.topic);
        let commits = commits.filter_map(|(key, (_, value))| {
            let undone =
                self.removed.remove(&key).filter(|it| undo_from.is_some_and(|from| it.0 >= from));
            let ((group, _, index), value) = (key, value.or_else(|| undone.map(|it| it.1)));
            let value = value.filter(|it| it.topic_id.is_none_or(|id| id == name.topic_id))?;
            (value.offset.0 >= 0).then_some((group, index, value.offset))
        });
        commits.collect()
    }

    /// Appends a correction for each offset outside its log. `logs` has the restored offsets.
    pub(super) fn clamp(
        self,
        draft: &mut Draft,
        image: &MetadataImage,
        logs: &BTreeMap<Key, Range<Offset>>,
    ) -> Result<(), Error> {
        let (mut records, lines) = (Vec::new(), &mut draft.findings.groups);
        for (key, (_, value)) in self.commits {
            let (is_undone, (group, topic, index)) = (self.undone.contains(&key), key);
            if is_undone {
                records.push(offset_record(&group, &topic, index, value.as_ref()));
            }
            let Some(value) = value.filter(|it| it.offset.0 >= 0) else { continue };
            let id = image.topics().by_name(&topic).map(|it| it.id());
            let id = id.filter(|id| value.topic_id.is_none_or(|own| own == *id));
            let (log, from) = (id.and_then(|id| logs.get(&(id, index))), value.offset);
            let to = log.map(|log| from.max(log.start).min(log.end));
            if to != Some(from) {
                let shown = to.map_or_else(|| "none".to_owned(), |to| to.to_string());
                lines.push(format!("group {group:?}, {topic}-{index}: from {from} to {shown}"));
                let value = to.map(|offset| OffsetValue { offset, leader_epoch: None, ..value });
                records.push(offset_record(&group, &topic, index, value.as_ref()));
            }
        }
        for (key, (mut state, reach)) in self.shares {
            let log = logs.get(&(key.topic, key.partition)).filter(|log| log.end.0 < reach);
            let Some((log, topic)) = log.zip(image.topics().by_id(key.topic)) else { continue };
            let (from, to) = (state.start_offset, state.start_offset.min(log.end.0));
            let (group, topic, index) = (&key.group, topic.name(), key.partition);
            lines.push(format!("share group {group:?}, {topic}-{index}: from {from} to {to}"));
            state.snapshot_epoch = state.snapshot_epoch.saturating_add(1);
            (state.start_offset, state.done_count, state.batches) = (to, 0, Vec::new());
            records.push(ShareRecord::Snapshot(key, Some(state)).write());
        }
        draft.append(records.into_iter().map(|it| (Some(it.key), it.value)))
    }
}
