//! How a shard comes to serve: its log is replayed from the start to the end first.

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::batch::{BatchError, BatchHeader, BatchIter, records};
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex};

use super::{Out, Runtime, Slot, Step};
use crate::shard::{CoordinatorRecord, Effects, Now, ReplayContext, Shard};

/// Names one load of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadId(PartitionIndex, u64);

/// The newest load of a partition.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) id: LoadId,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) next_append: u64,
}

/// A shard that replays its log from the start to the end before it serves: wherever the shell likes, while others serve.
#[derive(Debug)]
pub struct Loading<S> {
    id: LoadId,
    shard: S,
    now: Now,
    batch_bytes_max: usize,
    /// The offset after the last replayed batch.
    end: Offset,
}

impl<S: Shard> Runtime<S> {
    /// This broker leads a partition now: gives the shard that its log is to be replayed to, in order, before it serves. Until then
    /// requests wait briefly or get `COORDINATOR_LOAD_IN_PROGRESS`. `entropy` is secret and random: member ids are made from it.
    pub fn begin_load(
        &mut self,
        now: Now,
        partition: PartitionIndex,
        leader_epoch: LeaderEpoch,
        entropy: u128,
        out: &mut Out<S>,
    ) -> Loading<S> {
        let next_append = self.unload(partition, out);
        self.loads += 1;
        let id = LoadId(partition, self.loads);
        self.loading.insert(partition, Load { id, leader_epoch, next_append });
        let shard = (self.new_shard)(partition, entropy);
        let batch_bytes_max = self.config.load_batch_bytes_max;
        Loading { id, shard, now, batch_bytes_max, end: Offset(0) }
    }

    /// Whether a load is still wanted: no other has begun, and the partition is led here.
    #[must_use]
    pub fn awaits_load(&self, id: LoadId) -> bool {
        self.loading.get(&id.0).is_some_and(|load| load.id == id)
    }

    /// The load from which the shard of a partition serves, if it does.
    #[must_use]
    pub fn serving_load(&self, partition: PartitionIndex) -> Option<LoadId> {
        self.shards.get(&partition).map(|slot| slot.load)
    }

    /// A log is replayed to its end, and its shard serves from now on. Records below `high_watermark` are committed.
    pub fn end_load(
        &mut self,
        now: Now,
        loading: Loading<S>,
        high_watermark: Offset,
        out: &mut Out<S>,
    ) {
        let Some(load) = self.take_load(loading.id) else { return };
        let mut slot = Slot::new(loading.shard, load, high_watermark);
        slot.loaded_end = loading.end;
        if high_watermark < loading.end && S::awaits_loaded_records() {
            // The next leader may lack the end of this log. Whatever depends on the loaded state
            // therefore waits for the high watermark, as it does behind an append.
            let mut step = Step::new(&mut slot.next_append, now.clock + self.config.commit_timeout);
            step.last_offset = Some(Offset(loading.end.0 - 1));
            slot.in_flight.push_back(step);
        }
        let mut fx = Effects::default();
        slot.shard.loaded(now, &self.image, &mut fx);
        slot.absorb(now, load.id.0, &self.config, fx, out);
        self.changed.insert(load.id.0);
        self.shards.insert(load.id.0, slot);
        for request in self.held.take(load.id.0) {
            self.request(now, load.id.0, request.token, request.body, out);
        }
    }

    /// A log cannot be read: requests are answered with `NOT_COORDINATOR` until it is loaded again.
    pub fn fail_load(&mut self, id: LoadId, out: &mut Out<S>) {
        if self.take_load(id).is_some() {
            self.unload(id.0, out);
        }
    }

    fn take_load(&mut self, id: LoadId) -> Option<Load> {
        if self.awaits_load(id) { self.loading.remove(&id.0) } else { None }
    }
}

impl<S: Shard> Loading<S> {
    /// Which one it is.
    #[must_use]
    pub fn id(&self) -> LoadId {
        self.id
    }

    /// Replays the whole batches at the front of `bytes`, the next of the log, and gives the offset after them. Records that cannot
    /// be read are left out and logged: the rest must be served.
    ///
    /// # Errors
    /// There is no whole batch, or something else where one must begin.
    pub fn replay(&mut self, bytes: &Bytes) -> Result<Offset, BatchError> {
        let mut next = None;
        for batch in BatchIter::new(bytes) {
            let batch = batch?;
            next = Some(batch.header.next_offset());
            let whole = bytes.slice(batch.position..batch.position + batch.bytes.len());
            if let Err(error) = self.replay_batch(&batch.header, &whole) {
                tracing::error!(%error, offset = %batch.header.base_offset, "failed to read a batch of the coordinator log");
            }
        }
        self.end = next.unwrap_or(self.end);
        next.ok_or_else(|| {
            BatchError::new(ErrorCode::CorruptMessage, "incomplete batch".to_owned())
        })
    }

    fn replay_batch(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<(), BatchError> {
        let producer = header.producer().filter(|_| header.attributes.is_transactional());
        let producer = producer.map(|producer| (producer.id, producer.epoch));
        self.shard.load_batch_of(header.partition_leader_epoch);
        for record in records(batch, self.batch_bytes_max)? {
            let record = record?;
            if header.attributes.is_control() {
                // Key: version, type; 0 is abort, 1 is commit.
                let kind = record.key.as_deref().and_then(|key| key.get(3)).copied();
                if let (Some((id, _)), Some(kind @ 0..=1)) = (producer, kind) {
                    drop(self.shard.replay_end_transaction(id, kind == 1));
                }
                continue;
            }
            let Some(key) = record.key else { continue };
            let context =
                ReplayContext { offset: Some(record.offset), producer, clock: self.now.clock };
            let record = CoordinatorRecord { key, value: record.value };
            if let Err(error) = self.shard.replay(context, &record) {
                tracing::warn!(%error, "skipped invalid coordinator record");
            }
        }
        Ok(())
    }
}
