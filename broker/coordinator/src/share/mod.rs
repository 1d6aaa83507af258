//! The share coordinator (KIP-932): what share groups have done with partitions, in one partition of `__share_group_state`.
//!
//! A *snapshot* has all of a share partition, an *update* what has changed since. The log is not compacted, since each update
//! counts: its beginning is cut off once a newer snapshot of everything stands behind it (`share/state.rs`).

pub mod records;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use controller::{MetadataDelta, MetadataImage};
use protocol_compat::ErrorCode;
use protocol_compat::hashing::coordinator_partition;
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::shard::{CoordinatorRecord, Effects, Now, ReplayContext, ReplayError, Shard, Token};
use records::ShareRecord;

/// One partition to one share group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ShareKey {
    /// The group.
    pub group: Arc<str>,
    /// The topic.
    pub topic: TopicId,
    /// The partition.
    pub partition: PartitionIndex,
}

impl ShareKey {
    /// As FindCoordinator names it: group, topic id and partition with colons between.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.rsplitn(3, ':');
        let partition = PartitionIndex(parts.next()?.parse().ok()?);
        let topic = parts.next()?.parse().ok()?;
        let group = parts.next().filter(|group| !group.trim().is_empty())?.into();
        Some(Self { group, topic, partition })
    }

    /// Which of `count` partitions of `__share_group_state` has its state.
    #[must_use]
    pub fn shard(&self, count: i32) -> Option<PartitionIndex> {
        let Self { group, topic, partition } = self;
        coordinator_partition(&format!("{group}:{topic}:{partition}"), count).map(PartitionIndex)
    }
}

/// How far a record has come: what is greater comes later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DeliveryState {
    /// It may be given.
    Available,
    /// It was processed.
    Acknowledged,
    /// It is not to be given again, and on its way to the dead letter queue.
    Archiving,
    /// It is not to be given again.
    Archived,
}

impl DeliveryState {
    /// By its number in records and on the wire.
    #[must_use]
    pub fn from_number(number: i8) -> Option<Self> {
        match number {
            // 1 is with a consumer, which is not kept.
            0 | 1 => Some(Self::Available),
            2 => Some(Self::Acknowledged),
            3 => Some(Self::Archiving),
            4 => Some(Self::Archived),
            _ => None,
        }
    }

    /// Its number in records and on the wire.
    #[must_use]
    pub fn number(self) -> i8 {
        match self {
            Self::Available => 0,
            Self::Acknowledged => 2,
            Self::Archiving => 3,
            Self::Archived => 4,
        }
    }
}

/// Consecutive records in one state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StateBatch {
    /// The first.
    pub first: i64,
    /// The last.
    pub last: i64,
    /// How far they have come.
    pub state: DeliveryState,
    /// How often they were given.
    pub delivery_count: i16,
}

impl StateBatch {
    /// Of two that know a record the greater counts.
    fn rank(&self) -> (i16, DeliveryState) {
        (self.delivery_count, self.state)
    }
}

/// What is kept of a share partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShareState {
    /// Which snapshot the updates belong to.
    pub snapshot_epoch: i32,
    /// Grows when an administrator sets the start.
    pub state_epoch: i32,
    /// The leader that wrote it.
    pub leader_epoch: i32,
    /// Everything before is done; -1 until the group has read.
    pub start_offset: i64,
    /// How many records behind the start are done; -1 for unknown.
    pub done_count: i32,
    /// When it was made, in milliseconds.
    pub created: i64,
    /// When it was written last.
    pub written: i64,
    /// What is known of records behind the start, in order.
    pub batches: Vec<StateBatch>,
}

impl Default for ShareState {
    fn default() -> Self {
        Self {
            snapshot_epoch: 0,
            state_epoch: 0,
            leader_epoch: 0,
            start_offset: -1,
            done_count: 0,
            created: 0,
            written: 0,
            batches: Vec::new(),
        }
    }
}

impl ShareState {
    /// Takes what is known of more records, and forgets what lies before the start.
    fn merge(&mut self, more: &[StateBatch]) {
        for new in more {
            let from = self.batches.partition_point(|batch| batch.last < new.first);
            let to = self.batches.partition_point(|batch| batch.first <= new.last);
            let mut between = Vec::with_capacity(3);
            let mut at = new.first;
            for old in &self.batches[from..to] {
                if old.first < new.first {
                    between.push(StateBatch { last: new.first - 1, ..*old });
                }
                if at < old.first {
                    between.push(StateBatch { first: at, last: old.first - 1, ..*new });
                }
                let (first, last) = (old.first.max(new.first), old.last.min(new.last));
                let known = if old.rank() > new.rank() { old } else { new };
                between.push(StateBatch { first, last, ..*known });
                if old.last > new.last {
                    between.push(StateBatch { first: new.last + 1, ..*old });
                }
                at = old.last + 1;
            }
            if at <= new.last {
                between.push(StateBatch { first: at, ..*new });
            }
            self.batches.splice(from..to, between);
        }
        let start = self.start_offset;
        self.batches.retain_mut(|batch| {
            batch.first = batch.first.max(start);
            batch.first <= batch.last
        });
        self.batches.dedup_by(|next, before| {
            let same = before.last + 1 == next.first
                && before.state == next.state
                && before.delivery_count == next.delivery_count;
            if same {
                before.last = next.last;
            }
            same
        });
    }
}

/// A request to the shard of one share partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ShareRequest {
    /// Makes the state of a partition that a group is to read, if there is none.
    Make {
        /// Whose.
        key: ShareKey,
        /// Where; -1 leaves the choice to the first reader.
        start_offset: i64,
    },
    /// Begins anew.
    Initialize {
        /// Whose.
        key: ShareKey,
        /// Refused where it is older than the current one, and ignored where the group has
        /// consumed in it; `None` for the next.
        state_epoch: Option<i32>,
        /// Where; -1 leaves the choice to the first reader.
        start_offset: i64,
    },
    /// What is known, for the partition's leader: earlier ones are refused from now on.
    Read {
        /// Whose.
        key: ShareKey,
        /// In which epoch it leads.
        leader_epoch: i32,
    },
    /// What is known, for anybody.
    Look(ShareKey),
    /// Records what has changed.
    Write {
        /// Whose.
        key: ShareKey,
        /// The start, which never moves back, and the batches that have changed. Refused from an earlier leader, and where the state
        /// has begun anew since.
        changes: ShareState,
    },
    /// Forgets it.
    Delete(ShareKey),
    /// Writes a snapshot of everything, so that what stands in the log before is needed no more.
    Snapshot,
}

/// What is known of it; nothing where nothing is.
pub type ShareResponse = Result<Option<ShareState>, ErrorCode>;

#[derive(Clone, PartialEq, Eq, Debug)]
struct Kept {
    state: ShareState,
    /// The newest leader that has read it, also before it began anew.
    leader_epoch: i32,
    /// Since the last snapshot.
    updates: usize,
}

impl Kept {
    /// Whether the state may have been written since its initialization.
    fn may_have_progress(&self) -> bool {
        self.state.start_offset >= 0
            && (self.updates > 0 || self.state.written != self.state.created)
    }
}

/// What undoes a record.
#[derive(Debug)]
pub struct Undo(Option<(ShareKey, Option<Kept>)>);

type Fx = Effects<ShareResponse, ()>;

/// The share partitions of one partition of `__share_group_state`.
#[derive(Debug)]
pub struct ShareShard {
    kept: BTreeMap<ShareKey, Kept>,
    /// `share.coordinator.snapshot.update.records.per.snapshot`.
    updates_max: usize,
}

impl ShareShard {
    /// The empty state of a partition.
    #[must_use]
    pub fn new(updates_max: usize) -> Self {
        Self { kept: BTreeMap::new(), updates_max }
    }

    fn snapshot(now: Now, key: &ShareKey, state: ShareState, fx: &mut Fx) {
        let state = ShareState { written: now.wall.0, ..state };
        fx.records.push(ShareRecord::Snapshot(key.clone(), Some(state)).write());
    }

    fn initialize(
        &self,
        now: Now,
        key: &ShareKey,
        state_epoch: Option<i32>,
        start_offset: i64,
        fx: &mut Fx,
    ) -> ShareResponse {
        let kept = self.kept.get(key);
        // A late or repeated request must not undo acknowledgements (KAFKA-21516). The epoch alone
        // does not identify one, because Kafka 4.4 sends consecutive offset resets in one epoch.
        if kept
            .is_some_and(|it| Some(it.state.state_epoch) == state_epoch && it.may_have_progress())
        {
            return Ok(None);
        }
        let before = kept.map(|kept| &kept.state);
        let next = before.map_or(0, |state| state.state_epoch.saturating_add(1));
        let state_epoch = state_epoch.unwrap_or(next);
        if before.is_some_and(|state| state_epoch < state.state_epoch) {
            return Err(ErrorCode::FencedStateEpoch);
        }
        let state = ShareState {
            snapshot_epoch: before.map_or(0, |state| state.snapshot_epoch.wrapping_add(1)),
            state_epoch,
            start_offset,
            done_count: if start_offset == -1 { -1 } else { 0 },
            created: now.wall.0,
            ..ShareState::default()
        };
        Self::snapshot(now, key, state, fx);
        Ok(None)
    }

    fn read(&self, now: Now, key: ShareKey, leader_epoch: i32, fx: &mut Fx) -> ShareResponse {
        let kept = self.kept.get(&key).ok_or(ErrorCode::InvalidRequest)?;
        if leader_epoch < kept.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if leader_epoch > kept.leader_epoch {
            let ShareState { start_offset, done_count, .. } = kept.state;
            let changes =
                ShareState { leader_epoch, start_offset, done_count, ..ShareState::default() };
            self.change(now, key, kept, changes, fx);
        }
        Ok(Some(kept.state.clone()))
    }

    fn write(&self, now: Now, key: ShareKey, changes: ShareState, fx: &mut Fx) -> ShareResponse {
        let kept = self.kept.get(&key).ok_or(ErrorCode::InvalidRequest)?;
        if changes.leader_epoch < kept.leader_epoch {
            return Err(ErrorCode::FencedLeaderEpoch);
        }
        if changes.state_epoch < kept.state.state_epoch {
            return Err(ErrorCode::FencedStateEpoch);
        }
        let ShareState { start_offset, done_count, leader_epoch, .. } = kept.state;
        let done_count = match changes.start_offset.cmp(&start_offset) {
            Ordering::Less => done_count,
            Ordering::Equal => done_count.max(changes.done_count),
            Ordering::Greater => changes.done_count,
        };
        let start_offset = start_offset.max(changes.start_offset);
        let changes = ShareState { start_offset, done_count, leader_epoch, ..changes };
        self.change(now, key, kept, changes, fx);
        Ok(None)
    }

    /// Records an update, or all of it where there were many.
    fn change(&self, now: Now, key: ShareKey, kept: &Kept, changes: ShareState, fx: &mut Fx) {
        if kept.updates >= self.updates_max {
            let mut state = kept.state.clone();
            state.update(changes);
            state.snapshot_epoch = state.snapshot_epoch.wrapping_add(1);
            Self::snapshot(now, &key, state, fx);
        } else {
            let update = ShareState { snapshot_epoch: kept.state.snapshot_epoch, ..changes };
            fx.records.push(ShareRecord::Update(key, Some(update)).write());
        }
    }
}

impl Shard for ShareShard {
    type Request = ShareRequest;
    type Response = ShareResponse;
    type Undo = Undo;
    type Continuation = ();
    type Job = ();

    fn decide(&mut self, now: Now, token: Token, request: ShareRequest, fx: &mut Fx) {
        let answer = match request {
            // Another member was faster, and may have read.
            ShareRequest::Make { key, .. } if self.kept.contains_key(&key) => Ok(None),
            ShareRequest::Make { key, start_offset } => {
                self.initialize(now, &key, None, start_offset, fx)
            }
            ShareRequest::Initialize { key, state_epoch, start_offset } => {
                self.initialize(now, &key, state_epoch, start_offset, fx)
            }
            ShareRequest::Read { key, leader_epoch } => self.read(now, key, leader_epoch, fx),
            ShareRequest::Look(key) => Ok(self.kept.get(&key).map(|kept| kept.state.clone())),
            ShareRequest::Write { key, changes } => self.write(now, key, changes, fx),
            ShareRequest::Delete(key) => {
                if self.kept.contains_key(&key) {
                    fx.records.push(ShareRecord::Snapshot(key, None).write());
                }
                Ok(None)
            }
            ShareRequest::Snapshot => {
                fx.is_divisible = true;
                for (key, kept) in &self.kept {
                    let snapshot_epoch = kept.state.snapshot_epoch.wrapping_add(1);
                    // Equal timestamps mark a state without progress.
                    let created =
                        if kept.may_have_progress() { kept.state.created } else { now.wall.0 };
                    let state = ShareState { snapshot_epoch, created, ..kept.state.clone() };
                    Self::snapshot(now, key, state, fx);
                }
                Ok(None)
            }
        };
        fx.replies_when_committed.push((token, answer));
    }

    fn replay(
        &mut self,
        _context: ReplayContext,
        record: &CoordinatorRecord,
    ) -> Result<Undo, ReplayError> {
        let Some(record) = ShareRecord::read(&record.key, record.value.as_deref())? else {
            return Ok(Undo(None));
        };
        let (key, before) = match record {
            ShareRecord::Snapshot(key, state) => {
                let before = self.kept.remove(&key);
                if let Some(state) = state {
                    let read_by = before.as_ref().map_or(0, |kept| kept.leader_epoch);
                    let leader_epoch = state.leader_epoch.max(read_by);
                    self.kept.insert(key.clone(), Kept { state, leader_epoch, updates: 0 });
                }
                (key, before)
            }
            // Without its snapshot it is older than a newer one that follows.
            ShareRecord::Update(key, update) => {
                let Some((kept, update)) = self.kept.get_mut(&key).zip(update) else {
                    return Ok(Undo(None));
                };
                let before = kept.clone();
                kept.leader_epoch = kept.leader_epoch.max(update.leader_epoch);
                kept.state.update(update);
                kept.updates += 1;
                (key, Some(before))
            }
        };
        Ok(Undo(Some((key, before))))
    }

    fn revert(&mut self, undo: Undo) {
        if let Some((key, before)) = undo.0 {
            match before {
                Some(before) => self.kept.insert(key, before),
                None => self.kept.remove(&key),
            };
        }
    }

    fn loaded(&mut self, _now: Now, image: &Arc<MetadataImage>, fx: &mut Fx) {
        // Topics may have gone while nobody looked.
        fx.is_divisible = true;
        for key in self.kept.keys().filter(|key| image.topics().by_id(key.topic).is_none()) {
            fx.records.push(ShareRecord::Snapshot(key.clone(), None).write());
        }
    }

    fn metadata_changed(
        &mut self,
        _now: Now,
        _image: &Arc<MetadataImage>,
        delta: &MetadataDelta,
        fx: &mut Fx,
    ) {
        if delta.deleted_topics.is_empty() {
            return;
        }
        fx.is_divisible = true;
        for key in self.kept.keys().filter(|key| delta.deleted_topics.contains_key(&key.topic)) {
            fx.records.push(ShareRecord::Snapshot(key.clone(), None).write());
        }
    }

    fn unloaded(&mut self, _code: ErrorCode) -> Vec<(Token, ShareResponse)> {
        Vec::new()
    }

    fn worked(&mut self, _now: Now, (): (), _fx: &mut Fx) {}

    fn resume(&mut self, _now: Now, (): (), _result: Result<(), ErrorCode>, _fx: &mut Fx) {}

    fn tick(&mut self, _now: Now, _fx: &mut Fx) {}

    fn next_deadline(&self) -> Option<Instant> {
        None
    }

    fn refuse(_request: ShareRequest, code: ErrorCode) -> ShareResponse {
        Err(code)
    }

    fn fail(_response: ShareResponse, code: ErrorCode) -> ShareResponse {
        Err(code)
    }
}

impl ShareState {
    /// Takes what has changed.
    pub fn update(&mut self, update: Self) {
        self.leader_epoch = update.leader_epoch;
        if update.start_offset >= 0 {
            self.start_offset = update.start_offset;
        }
        self.done_count = update.done_count;
        self.merge(&update.batches);
    }
}

#[cfg(test)]
mod tests;
