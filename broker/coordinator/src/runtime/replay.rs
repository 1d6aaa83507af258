//! Replays new records: at once, or while the log writes them.

use std::time::Instant;

use super::Slot;
use crate::shard::{CoordinatorRecord, ReplayContext, Shard};

/// Replays records, and returns what reverts them.
pub(super) fn replay_all<S: Shard>(
    shard: &mut S,
    context: ReplayContext,
    records: &[CoordinatorRecord],
) -> Vec<S::Undo> {
    let mut undo = Vec::with_capacity(records.len());
    for record in records {
        match shard.replay(context, record) {
            Ok(back) => undo.push(back),
            Err(error) => tracing::error!(%error, "failed to replay a new coordinator record"),
        }
    }
    undo
}

impl<S: Shard> Slot<S> {
    /// The shard with all records replayed. Every change of the shard goes through this.
    pub(super) fn replayed(&mut self) -> &mut S {
        if let Some(clock) = self.unreplayed.take() {
            self.replay_newest_step(clock);
        }
        &mut self.shard
    }

    fn replay_newest_step(&mut self, clock: Instant) {
        let is_flushed = self.gathering.is_none();
        let Some(step) = self.gathering.as_mut().or_else(|| self.in_flight.back_mut()) else {
            return;
        };
        let context = ReplayContext { offset: None, producer: None, clock };
        step.undo = replay_all(&mut self.shard, context, &step.records);
        if is_flushed {
            step.records = Vec::new();
        }
    }
}
