//! The target assignment: made for all members at once, at most once in an interval.

use super::StreamsGroup;
use super::assign::{Worker, assign};
use super::config::STANDBY_REPLICAS;
use crate::group::Fx;
use crate::shard::Now;

/// Why there is no newer target assignment yet, in Kafka's words.
pub(super) type Delay = Option<&'static str>;

impl StreamsGroup {
    /// Makes a target assignment, if one is due and may be made now: records what has changed for whom, and that it holds for the
    /// group's epoch.
    pub(super) fn assign_if_due(&self, now: Now, interval_ms: i64, fx: &mut Fx) -> Delay {
        if self.protocol.delay.is_some() {
            return Some("Assignment delayed due to the configured initial rebalance delay.");
        }
        if self.target_epoch() >= self.epoch() {
            return None;
        }
        if !self.may_assign(now, interval_ms) {
            return Some("Assignment delayed due to the configured assignment interval.");
        }
        self.assign(now, fx);
        None
    }

    fn assign(&self, now: Now, fx: &mut Fx) {
        let configs = self.epoch.as_ref().map(|epoch| &epoch.assignment_configs);
        let replicas = configs.and_then(|configs| configs.get(STANDBY_REPLICAS)?.parse().ok());
        let workers: Vec<_> = self
            .members()
            .map(|(id, member)| Worker {
                process: &member.metadata.process_id,
                owned: &member.assignment.assigned,
                offsets: self.protocol.offsets.get(id).map(|known| &known.offsets),
            })
            .collect();
        // While topics are missing there are no tasks.
        let ready = self.protocol.ready();
        let none = Default::default();
        let parts = ready.map_or(&none, |configured| &configured.parts);
        let targets = assign(&workers, parts, replicas.unwrap_or(0));
        self.write(self.target_records(now, targets), fx);
    }
}
