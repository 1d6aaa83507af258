//! A resync, which makes topics follow the source again.

use std::time::Duration;

use controller::mirror::{Cause, Change};

use super::{Activity, Decided, Failure, Operation, SOURCE_TIME, Stage, Step, is_absent};
use crate::mirror::{CopyState, MirrorStatus, PartitionStatus};

impl Operation {
    pub(super) fn start_resync(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        // A new mirror of an earlier release reports its contact before the source's topics.
        let is_blank = status.topics.is_empty() && status.conflicts.is_empty();
        if !self.is_compared(status, now) || !status.compares && is_blank && now < SOURCE_TIME {
            return self.comparing(status, SOURCE_TIME, now);
        }
        let (has_filter, recreated) =
            (self.filter.is_some(), status.topics_with(|it| *it == Cause::Recreated));
        self.select(status, |it| {
            has_filter
                || it.phase.is_copying()
                    && (it.is_stopped() || recreated.contains(it.name.as_str()))
        });
        let conflicts = Vec::from_iter(status.conflicts.iter().filter(|it| self.is_selected(it)));
        self.topics.extend(conflicts.into_iter().cloned());
        let own = self.differences(status, |it| has_filter && *it == Cause::OwnAfterCut);
        self.topics.extend(own.into_iter().filter_map(|it| it.topic));
        let mut absent = self.differences(status, is_absent);
        absent.retain(|it| it.topic.as_ref().is_some_and(|name| self.topics.contains(name)));
        if !absent.is_empty() && absent.len() >= self.topics.len() {
            return Err(Failure::Differs(absent));
        }
        self.left_out.extend(absent.into_iter().filter_map(|it| it.topic));
        self.topics.retain(|name| !self.left_out.contains(name));
        if self.topics.is_empty() {
            return Ok(Step::Done);
        }
        let returning = self.own(status).into_iter().filter(|it| it.phase.is_writing_back());
        let returning = Vec::from_iter(returning.map(|it| it.name.clone()));
        if !returning.is_empty() && status.compares {
            return Ok(self.submit(
                Change::CancelReturn { topics: Some(returning) },
                Stage::Preparing,
                now,
            ));
        }
        self.enter(Stage::Preparing, now);
        self.resyncing(status, now)
    }

    pub(super) fn resyncing(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        let own = self.own(status);
        let partitions = || own.iter().flat_map(|it| &it.partitions);
        if self.stage == Stage::Preparing {
            // A resync forgets the producers of a return.
            if partitions().any(|it| it.is_closing) {
                return self.wait_on(
                    Activity::Closing,
                    partitions().filter(|it| it.is_closing),
                    now,
                );
            }
            let change = Change::Resync { topics: self.topics.iter().cloned().collect() };
            return Ok(self.submit(change, Stage::Running, now));
        }
        if own.len() < self.topics.len() || own.iter().any(|it| !it.phase.is_copying()) {
            return Err(Failure::Cancelled);
        }
        let is_open =
            |it: &&PartitionStatus| !matches!(it.state, CopyState::Copying | CopyState::Stopped);
        if partitions().any(|it| is_open(&it)) {
            return self.wait_on(Activity::Resyncing, partitions().filter(is_open), now);
        }
        // Only a leader's stop makes the controller accept a topic that was created again.
        let recreated = status.topics_with(|it| *it == Cause::Recreated);
        let again = own.iter().filter(|it| it.is_stopped() && recreated.contains(it.name.as_str()));
        let again = Vec::from_iter(again.map(|it| it.name.clone()));
        if self.stage == Stage::Running && !again.is_empty() {
            return Ok(self.submit(Change::Resync { topics: again }, Stage::Ending, now));
        }
        if own.iter().any(|it| it.is_stopped()) {
            return Err(Failure::Stopped);
        }
        let mut left_out = self.differences(status, is_absent);
        let was_meant = |name: &String| self.filter.is_some() || self.left_out.contains(name);
        left_out.retain(|it| it.topic.as_ref().is_some_and(was_meant));
        if left_out.is_empty() { Ok(Step::Done) } else { Err(Failure::Differs(left_out)) }
    }
}
