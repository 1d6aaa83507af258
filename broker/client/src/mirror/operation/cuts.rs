//! A promotion and a failover, which make topics writable.

use std::time::Duration;

use controller::mirror::{Cause, Change, Difference, GroupHome, Phase, Risk, Severity, Unaccepted};

use super::{Activity, Decided, Failure, Operation, SETTLING_TIME, SOURCE_TIME, Stage, Step};
use crate::mirror::{CopyState, MirrorStatus};

/// How long a promotion waits for idle groups to move here.
const GROUPS_TIME: Duration = Duration::from_secs(5);

impl Operation {
    pub(super) fn start_promotion(
        &mut self,
        status: &MirrorStatus,
        (quiet, timeout): (Duration, Duration),
        now: Duration,
    ) -> Decided {
        self.select(status, |it| it.phase.is_copying());
        if self.own(status).iter().any(|it| it.is_stopped()) {
            return Err(Failure::Stopped);
        }
        if status.is_promoting {
            if self.own(status).iter().any(|it| it.phase != Phase::Promoting) {
                return Err(Failure::OtherPromotion);
            }
            self.enter(Stage::Running, now);
            return Ok(Step::Wait(Activity::Promoting, status.lag()));
        }
        let is_created = self.differences(status, |it| *it == Cause::NotCreated).is_empty();
        if !self.is_compared(status, now) || !is_created {
            return self.comparing(status, timeout.max(SOURCE_TIME), now);
        }
        let mut losses = self.of_severity(status, Severity::Loss);
        let is_cut = |name: &String| {
            status.topics.iter().any(|it| it.name == *name && !it.phase.is_copying())
        };
        losses.retain(|it| !it.topic.as_ref().is_some_and(is_cut));
        if !losses.is_empty() {
            return Err(Failure::NotPromoted(Difference::lines(&losses).join("; ")));
        }
        self.check_risks(status)?;
        self.note_expiring(status);
        if self.topics.is_empty() {
            return Err(Failure::NoMatch("being copied"));
        }
        let ms = |it: Duration| u64::try_from(it.as_millis()).unwrap_or(u64::MAX);
        let change = Change::Promote {
            topics: self.named(),
            quiet_ms: ms(quiet),
            timeout_ms: ms(timeout),
            allows_expiry: self.accepted.contains(&Risk::OverdueRecords),
            accepts: self.accepted.iter().copied().filter(|_| status.checks_risks).collect(),
        };
        Ok(self.submit(change, Stage::Running, now))
    }

    /// The brokers repeat this check once the copy is complete.
    fn check_risks(&self, status: &MirrorStatus) -> Result<(), Failure> {
        let risk_of = |it: &Cause| Risk::of_promotion(it, &status.settings);
        Unaccepted::check(&self.differences(status, |_| true), risk_of, &self.accepted)
            .map_err(Failure::Unaccepted)
    }

    fn note_expiring(&mut self, status: &MirrorStatus) {
        if self.own(status).iter().all(|it| it.phase.is_copying()) {
            self.expiring = self.differences(status, Cause::is_expiry);
        }
    }

    /// What retention deletes after a promotion, by the last status before its cut.
    #[must_use]
    pub fn expiring(&self) -> &[Difference] {
        &self.expiring
    }

    pub(super) fn promoting(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        if self.stage == Stage::Running {
            let joined = status.topics.iter().filter(|it| it.phase == Phase::Promoting);
            self.topics.extend(joined.map(|it| it.name.clone()));
            // The brokers end a promotion that makes no progress.
            if status.is_promoting {
                self.progress.1 = now;
                self.note_expiring(status);
                return Ok(Step::Wait(Activity::Promoting, status.lag()));
            }
            if let Some(reason) = &status.promotion_failure {
                self.check_risks(status)?;
                return Err(Failure::NotPromoted(reason.clone()));
            }
            if self.own(status).iter().any(|it| it.phase != Phase::Promoted) {
                return Err(Failure::Cancelled);
            }
            self.enter(Stage::Ending, now);
        }
        let are_all_moving = status.topics.iter().all(|it| !it.phase.is_copying());
        let has_groups =
            !status.groups_at(GroupHome::Source).is_empty() || !status.following_groups.is_empty();
        let mut partitions = self.own(status).into_iter().flat_map(|it| &it.partitions);
        let is_writable = partitions.all(|it| it.state == CopyState::Writable);
        let limit = if is_writable { GROUPS_TIME } else { SETTLING_TIME };
        match (is_writable, now - self.since < limit) {
            (true, may_wait) if !(may_wait && are_all_moving && has_groups) => Ok(Step::Done),
            (false, false) => Err(Failure::Offline),
            _ => Ok(Step::Wait(Activity::MovingGroups, 0)),
        }
    }

    pub(super) fn failing_over(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        self.select(status, |_| true);
        if self.stage == Stage::Start {
            return Ok(self.submit(Change::Failover, Stage::Running, now));
        }
        if !status.has_failed_over {
            return Err(Failure::Cancelled);
        }
        let open = status.partitions().filter(|(_, it)| it.state != CopyState::Writable).count();
        self.patience = self.patience.min(SETTLING_TIME);
        match open {
            0 => Ok(Step::Done),
            _ => self
                .wait_for(Activity::FailingOver, (0, open as u64), now)
                .or(Err(Failure::Offline)),
        }
    }
}
