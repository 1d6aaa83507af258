//! A return, and its cancellation.

use std::collections::BTreeSet;
use std::time::Duration;

use controller::mirror::{Cause, Change, Phase, Risk, Unaccepted};

use super::{
    Activity, Command, Decided, Failure, Operation, SETTLING_TIME, SOURCE_TIME, Stage, Step,
};
use crate::mirror::{CopyState, MirrorStatus, PartitionStatus, TopicStatus};

/// A preparation ends near the end of the log, because producers are still writing.
const PREPARED_LAG: u64 = 1_000;

impl Operation {
    fn start_return(&mut self, status: &MirrorStatus, translates: bool, now: Duration) -> Decided {
        if self.topics.is_empty() {
            self.select(status, |it| !it.phase.is_copying());
        }
        if self.topics.is_empty() {
            return Err(Failure::NoMatch("promoted"));
        }
        let own = self.own(status);
        let is_refused = own.is_empty() || own.iter().any(|it| it.phase == Phase::FailedOver);
        if !is_refused && !self.is_compared(status, now) {
            return self.comparing(status, SOURCE_TIME, now);
        }
        let is_promoted =
            |name: &str| own.iter().any(|it| it.name == name && it.phase == Phase::Promoted);
        let mut lasting =
            self.differences(status, |it| matches!(it, Cause::NoWayBack | Cause::Recreated));
        lasting.retain(|it| it.topic.as_deref().is_some_and(is_promoted));
        lasting.extend(self.differences(status, |it| matches!(it, Cause::ShorterAtSource { .. })));
        if !is_refused && !lasting.is_empty() {
            return Err(Failure::CannotReturn(lasting));
        }
        let mut unequal = status.topics_with(|it| {
            matches!(
                it,
                Cause::ExpiredAfterCut | Cause::UnequalOffsets | Cause::UnequalTransactions
            )
        });
        unequal
            .extend(own.iter().filter(|it| it.late_records.is_some()).map(|it| it.name.as_str()));
        unequal.retain(|name| is_promoted(name));
        if !is_refused && !translates {
            self.topics.retain(|it| !unequal.contains(it.as_str()));
            self.left_out.extend(unequal.into_iter().map(str::to_owned));
        }
        // An earlier command's return may have ended meanwhile.
        let own = self.own(status);
        if !is_refused && own.iter().all(|it| it.phase.is_copying()) {
            return self.end_return(Vec::new());
        }
        let is_own = |name: &str| self.topics.contains(name);
        let mut risky = Vec::from_iter(status.differences.iter().filter(|it| it.concerns(is_own)));
        // Without a translation, such records stop the return before any group can skip them.
        risky.retain(|it| {
            !is_refused && (translates || !matches!(it.cause, Cause::LateRecords { .. }))
        });
        Unaccepted::check(risky, Risk::of_return, &self.accepted).map_err(Failure::Unaccepted)?;
        // The topics stay writable until the source has accepted most records.
        let is_final = own.iter().any(|it| it.phase == Phase::Returning);
        Ok(self.submit_return(status, (is_final, translates), now))
    }

    fn submit_return(
        &mut self,
        status: &MirrorStatus,
        (is_final, translates): (bool, bool),
        now: Duration,
    ) -> Step {
        let left = self.own(status).into_iter().filter(|it| !it.phase.is_copying());
        let is_part = self.filter.is_some() || !self.left_out.is_empty();
        let topics = is_part.then(|| left.map(|it| it.name.clone()).collect());
        let stage = if is_final { Stage::Running } else { Stage::Preparing };
        self.submit(Change::Return { is_final, topics, translates }, stage, now)
    }

    pub(super) fn returning(
        &mut self,
        status: &MirrorStatus,
        (is_final, translates): (bool, bool),
        now: Duration,
    ) -> Decided {
        if self.stage == Stage::Start {
            return self.start_return(status, translates, now);
        }
        let own = self.own(status);
        if own.iter().any(|it| !it.phase.is_writing_back() && !it.phase.is_copying()) {
            return Err(Failure::Cancelled);
        }
        let is_unequal =
            |it: &PartitionStatus| it.needs_translation || it.state == CopyState::Resyncing;
        let unequal = own.iter().filter(|topic| topic.partitions.iter().any(is_unequal));
        self.translated.extend(unequal.map(|it| it.name.clone()));
        let (stopped, running): (Vec<&TopicStatus>, Vec<_>) =
            own.iter().filter(|it| it.phase.is_writing_back()).partition(|it| it.is_stopped());
        let is_prepared = |it: &&PartitionStatus| {
            self.stage == Stage::Preparing
                && it.lag.is_some_and(|lag| lag <= PREPARED_LAG)
                && it.problem.is_none()
        };
        let open = Vec::from_iter(
            running.iter().flat_map(|it| &it.partitions).filter(|it| !is_prepared(it)),
        );
        if !open.is_empty() && (stopped.is_empty() || self.stage == Stage::Running) {
            return self.wait_on(Activity::WritingBack, open, now);
        }
        let unequal = stopped.iter().filter(|it| self.translated.contains(&it.name) && !translates);
        match Vec::from_iter(unequal.map(|it| it.name.clone())) {
            names if !names.is_empty() => self.end_return(names),
            _ if !stopped.is_empty() => {
                Err(Failure::ReturnStopped(stopped.iter().map(|it| it.name.clone()).collect()))
            }
            _ if is_final && self.stage == Stage::Preparing => {
                Ok(self.submit_return(status, (true, translates), now))
            }
            _ => self.end_return(Vec::new()),
        }
    }

    /// `unequal` has the topics that have stopped on their way.
    fn end_return(&mut self, mut unequal: Vec<String>) -> Decided {
        let is_final = matches!(self.command, Command::Return { is_final: true, .. });
        self.has_returned = is_final && unequal.is_empty();
        unequal.extend(self.left_out.iter().cloned());
        if unequal.is_empty() { Ok(Step::Done) } else { Err(Failure::NeedsTranslation(unequal)) }
    }

    /// The selected topics that a return does not write, because they need a translation.
    #[must_use]
    pub fn left_out(&self) -> &BTreeSet<String> {
        &self.left_out
    }

    /// Whether a final return has failed only for the topics that it has left out.
    #[must_use]
    pub fn has_returned_others(&self) -> bool {
        self.has_returned && !self.topics.is_empty()
    }

    pub(super) fn cancelling(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        if self.stage == Stage::Start {
            self.select(status, |it| it.phase.is_writing_back());
            if !self.topics.is_empty() {
                return Ok(self.submit(
                    Change::CancelReturn { topics: self.named() },
                    Stage::Running,
                    now,
                ));
            }
            self.select(status, |topic| topic.partitions.iter().any(|it| it.is_closing));
            if self.topics.is_empty() {
                return Err(Failure::NoReturn);
            }
            self.enter(Stage::Running, now);
        }
        let own = self.own(status);
        if own.iter().any(|it| it.phase != Phase::Promoted) {
            return Err(Failure::Cancelled);
        }
        let open = own.iter().flat_map(|it| &it.partitions).filter(|it| it.is_closing).count();
        self.patience = self.patience.min(SETTLING_TIME);
        match open {
            0 => Ok(Step::Done),
            _ if status.settings.paused => Err(Failure::NotClosed),
            _ => {
                self.wait_for(Activity::Closing, (0, open as u64), now).or(Err(Failure::NotClosed))
            }
        }
    }
}
