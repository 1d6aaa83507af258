//! The wait for a copy, and its verification.

use std::time::Duration;

use controller::mirror::{Cause, Severity};

use super::{Activity, Decided, Failure, Operation, Stage, Step, is_absent, is_within};
use crate::mirror::{CopyState, MirrorStatus, PartitionStatus, TopicStatus};

impl Operation {
    pub(super) fn copying(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        let (absent, unawaited) =
            (status.topics_with(is_absent), status.topics_with(|it| *it == Cause::Unawaited));
        let copied = status.topics.iter().filter(|it| it.phase.is_copying());
        let copied = Vec::from_iter(copied.filter(|it| !absent.contains(it.name.as_str())));
        let is_current = |it: &PartitionStatus| {
            it.state == CopyState::Stopped
                || it.state == CopyState::Copying && is_within(it.lag_ms, now)
        };
        let open = Vec::from_iter(
            copied.iter().flat_map(|it| &it.partitions).filter(|it| !is_current(it)),
        );
        // The offsets of a topic that was passed over follow a round after its records.
        let awaits_offsets = copied.iter().any(|topic| {
            let is_stable = topic.partitions.iter().all(|it| it.last_stable == it.high_watermark);
            unawaited.contains(topic.name.as_str()) && is_stable && !topic.is_stopped()
        });
        let has_offsets = is_within(status.offsets_age_ms, now) && !awaits_offsets
            || !status.compares && copied.iter().any(|it| it.is_stopped());
        let is_complete = self.is_compared(status, now)
            && !status.awaits_partitions
            && status.differences_of(Severity::Pending).next().is_none();
        if self.awaits_operator(status, now) {
            return Ok(Step::Done);
        }
        if !(status.has_failed_over || open.is_empty() && is_complete && has_offsets) {
            return self.wait_on(Activity::Copying, open, now);
        }
        let ends = status.partitions().filter(|(_, it)| it.state == CopyState::Copying);
        self.ends =
            ends.map(|(topic, it)| ((topic.name.clone(), it.partition), it.log_end)).collect();
        self.enter(Stage::Ending, now);
        self.committing(status, now)
    }

    /// Whether records are held back for a reason that no wait removes.
    fn awaits_operator(&self, status: &MirrorStatus, now: Duration) -> bool {
        status.differences.iter().any(|it| it.cause.holds_records())
            && self.is_compared(status, now)
    }

    /// Consumers get the last records only after the ISR has them.
    pub(super) fn committing(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        let is_open = |(topic, it): &(&TopicStatus, &PartitionStatus)| {
            let end = self.ends.get(&(topic.name.clone(), it.partition));
            // After an election, the new leader copies what it lacks.
            end.is_some_and(|end| it.high_watermark < *end)
                && topic.phase.is_copying()
                && !matches!(it.state, CopyState::Stopped | CopyState::Resyncing)
        };
        match Vec::from_iter(status.partitions().filter(is_open).map(|it| it.1)) {
            open if open.is_empty() => Ok(Step::Done),
            open => self.wait_on(Activity::Committing, open, now),
        }
    }

    pub(super) fn verifying(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        if status.is_verifying {
            let open = status.partitions().map(|it| it.1).filter(|it| it.unverified.is_some());
            return self.wait_on(Activity::Verifying, open, now);
        }
        if status.topics.iter().any(TopicStatus::is_stopped) {
            return Err(Failure::Stopped);
        }
        if status.is_verification_cancelled {
            return Err(Failure::VerificationCancelled);
        }
        // A partition without a report may have stopped.
        let is_reported = status.partitions().all(|(_, it)| it.state != CopyState::Offline);
        let is_settled = self.of_severity(status, Severity::Pending).is_empty()
            || self.awaits_operator(status, now);
        if !(self.is_compared(status, now) && is_settled && is_reported) {
            return self.wait_for(Activity::Comparing, (0, 0), now);
        }
        self.select(status, |it| it.phase.is_copying());
        let is_loss = |it: &Cause| {
            it.severity() == Severity::Loss
                || matches!(it, Cause::LateRecords { .. } | Cause::LatePartitions)
                || matches!(it, Cause::StartsLater { .. })
        };
        match self.differences(status, is_loss) {
            losses if losses.is_empty() => Ok(Step::Done),
            losses => Err(Failure::Differs(losses)),
        }
    }
}
