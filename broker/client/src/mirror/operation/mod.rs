//! The course of a command on a mirror: what it submits, what it waits for, and when it has succeeded.
//!
//! A driver sends [`Operation::query`], passes the result to [`Operation::step`], and does what that
//! returns. Nothing here does I/O or reads a clock, so the simulation runs the same rules.

mod copy;
mod cuts;
mod resync;
mod returns;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use controller::mirror::{Cause, Change, Difference, Risks, Severity};

pub use self::steps::{Activity, Failure, Step};
use super::{MirrorStatus, PartitionStatus, Query, TopicStatus};

/// How long a command waits for a source that does not respond, before it has changed anything.
const SOURCE_TIME: Duration = Duration::from_secs(15);
/// How long a promotion, a failover or a cancellation, which have taken effect, wait for their last partitions.
const SETTLING_TIME: Duration = Duration::from_secs(30);

const REFRESH_TIME: Duration = Duration::from_millis(200);

/// Selects topics by their names. `None` selects the command's default.
pub type Filter = Option<Box<dyn Fn(&str) -> bool>>;

#[derive(Clone, Copy, Debug)]
enum Command {
    Await,
    Verify,
    Promote { quiet: Duration, timeout: Duration },
    Failover,
    Resync,
    Return { is_final: bool, translates: bool },
    Cancel,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Start,
    /// A first change, on which the main one builds.
    Preparing,
    Running,
    Ending,
}

/// One command on a mirror.
pub struct Operation {
    command: Command,
    filter: Filter,
    patience: Duration,
    accepted: Risks,
    stage: Stage,
    /// When the stage began.
    since: Duration,
    /// A status with older metadata may be from before the last change.
    floor: Option<i64>,
    /// A comparison that begins with the command may seem older than it, by the time of a query. So
    /// the command asks for a second one: `Some(true)` with the next query.
    refreshes_again: Option<bool>,
    /// The last measure of progress, and when it changed.
    progress: (u64, Duration),
    topics: BTreeSet<String>,
    translated: BTreeSet<String>,
    left_out: BTreeSet<String>,
    /// A final return has completed for all of `topics`.
    has_returned: bool,
    expiring: Vec<Difference>,
    /// The log end offsets that [`Self::wait`] has seen.
    ends: BTreeMap<(String, i32), i64>,
}

type Decided = Result<Step, Failure>;

fn is_within(age_ms: Option<u64>, time: Duration) -> bool {
    age_ms.is_some_and(|ms| u128::from(ms) <= time.as_millis())
}

/// The causes for which the source lacks a partition, so that no wait can help it.
fn is_absent(cause: &Cause) -> bool {
    matches!(cause, Cause::Deleted | Cause::ExtraPartitions | Cause::NoWayBack)
}

impl Operation {
    fn new(command: Command, filter: Filter) -> Self {
        let (since, floor, refreshes_again, progress, topics, translated, left_out, ends) =
            Default::default();
        let (patience, stage) = (Duration::from_secs(300), Stage::Start);
        Self {
            command,
            filter,
            patience,
            accepted: Risks::new(),
            stage,
            since,
            floor,
            refreshes_again,
            progress,
            topics,
            translated,
            left_out,
            has_returned: false,
            expiring: Vec::new(),
            ends,
        }
    }

    /// Waits until the copy has all that the source has now, or needs an operator.
    #[must_use]
    pub fn wait() -> Self {
        Self::new(Command::Await, None)
    }

    /// Compares all records, and everything else.
    #[must_use]
    pub fn verify() -> Self {
        Self::new(Command::Verify, None)
    }

    /// Makes topics writable without a loss, or changes nothing.
    #[must_use]
    pub fn promote(filter: Filter, quiet: Duration, timeout: Duration) -> Self {
        Self::new(Command::Promote { quiet, timeout }, filter)
    }

    /// Makes all topics writable without the source.
    #[must_use]
    pub fn fail_over() -> Self {
        Self::new(Command::Failover, None)
    }

    /// Makes topics follow the source again. By default those that have stopped or exist here.
    #[must_use]
    pub fn resync(filter: Filter) -> Self {
        Self::new(Command::Resync, filter)
    }

    /// Writes promoted topics back to the source.
    #[must_use]
    pub fn go_back(filter: Filter, is_final: bool, translates: bool) -> Self {
        Self::new(Command::Return { is_final, translates }, filter)
    }

    /// Ends a return, with its transactions at the source.
    #[must_use]
    pub fn cancel_return(filter: Filter) -> Self {
        Self::new(Command::Cancel, filter)
    }

    /// Sets the time without progress after which the command gives up. The default is five minutes.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    /// Lets a promotion or a return proceed despite these risks.
    #[must_use]
    pub fn accepting(self, accepted: Risks) -> Self {
        Self { accepted, ..self }
    }

    /// The topics that the command changes, from its first [`Step::Submit`] on.
    #[must_use]
    pub fn topics(&self) -> &BTreeSet<String> {
        &self.topics
    }

    /// Those of them that have returned at other offsets.
    #[must_use]
    pub fn translated(&self) -> &BTreeSet<String> {
        &self.translated
    }

    /// The next query for the status of a link.
    #[must_use]
    pub fn query(&self, link: &str) -> Query {
        Query::Status {
            name: Some(link.to_owned()),
            refresh: self.floor.is_none() || self.refreshes_again == Some(true),
        }
    }

    /// Takes the result of the query. `now` is the time from the command's start to that query.
    ///
    /// # Errors
    /// The command has failed.
    pub fn step(&mut self, status: &MirrorStatus, now: Duration) -> Decided {
        let is_late = || now >= REFRESH_TIME && !self.is_compared(status, now);
        self.refreshes_again =
            self.refreshes_again.map(|_| false).or_else(|| is_late().then_some(true));
        // A broker of an earlier release reports neither offset.
        let known = status.metadata_offset.unwrap_or(i64::MAX);
        self.floor =
            self.floor.or(status.decided_offset).or_else(|| (known == i64::MAX).then_some(0));
        if self.floor.is_none_or(|floor| known < floor) {
            return self.wait_for(Activity::Comparing, (0, self.progress.0), now);
        }
        if status.settings.paused && !matches!(self.command, Command::Failover | Command::Cancel) {
            return match self.command {
                Command::Await if status.has_failed_over => Ok(Step::Done),
                Command::Verify if self.stage != Stage::Start => {
                    Err(Failure::VerificationCancelled)
                }
                Command::Promote { .. } if self.stage != Stage::Start => {
                    self.promoting(status, now)
                }
                _ => Err(Failure::Paused),
            };
        }
        let is_start = self.stage == Stage::Start;
        match self.command {
            Command::Await if is_start => self.copying(status, now),
            Command::Await => self.committing(status, now),
            Command::Verify if is_start => Ok(self.submit(Change::Verify, Stage::Running, now)),
            Command::Verify => self.verifying(status, now),
            Command::Promote { quiet, timeout } if is_start => {
                self.start_promotion(status, (quiet, timeout), now)
            }
            Command::Promote { .. } => self.promoting(status, now),
            Command::Failover => self.failing_over(status, now),
            Command::Resync if is_start => self.start_resync(status, now),
            Command::Resync => self.resyncing(status, now),
            Command::Return { is_final, translates } => {
                self.returning(status, (is_final, translates), now)
            }
            Command::Cancel => self.cancelling(status, now),
        }
    }

    fn enter(&mut self, stage: Stage, now: Duration) {
        (self.stage, self.since, self.progress.1) = (stage, now, now);
    }

    fn submit(&mut self, change: Change, next: Stage, now: Duration) -> Step {
        self.enter(next, now);
        self.floor = None;
        Step::Submit(change)
    }

    /// Any change of `measure` counts as progress.
    fn wait_for(
        &mut self,
        activity: Activity,
        (left, measure): (u64, u64),
        now: Duration,
    ) -> Decided {
        if measure != self.progress.0 {
            self.progress = (measure, now);
        }
        match now.saturating_sub(self.progress.1) < self.patience {
            true => Ok(Step::Wait(activity, left)),
            false if self.stage == Stage::Start && !matches!(self.command, Command::Await) => {
                Err(Failure::NotBegun(self.patience))
            }
            false => Err(Failure::NoProgress(self.patience)),
        }
    }

    /// Waits for partitions. Only their own progress counts.
    fn wait_on<'a>(
        &mut self,
        activity: Activity,
        open: impl IntoIterator<Item = &'a PartitionStatus>,
        now: Duration,
    ) -> Decided {
        let (mut left, mut measure) = (0_u64, 0_u64);
        for it in open {
            left = left.saturating_add(it.unverified.or(it.lag).unwrap_or(0));
            let position = match activity {
                Activity::WritingBack => it.source_end.unwrap_or(0),
                Activity::Verifying => {
                    it.high_watermark.wrapping_sub_unsigned(it.unverified.unwrap_or(0))
                }
                _ => it.high_watermark.wrapping_add_unsigned(it.unverified.unwrap_or(0)),
            };
            measure = measure.wrapping_add_signed(position).wrapping_add(1);
        }
        self.wait_for(activity, (left, measure), now)
    }

    fn is_selected(&self, name: &str) -> bool {
        self.filter.as_ref().is_none_or(|matches| matches(name))
    }

    fn select(&mut self, status: &MirrorStatus, is_meant: impl Fn(&TopicStatus) -> bool) {
        let meant = status.topics.iter().filter(|it| is_meant(it) && self.is_selected(&it.name));
        self.topics = meant.map(|it| it.name.clone()).collect();
    }

    fn own<'a>(&self, status: &'a MirrorStatus) -> Vec<&'a TopicStatus> {
        status.topics.iter().filter(|it| self.topics.contains(&it.name)).collect()
    }

    /// The topics for a change; `None` unless the operator has selected them.
    fn named(&self) -> Option<Vec<String>> {
        self.filter.as_ref().map(|_| self.topics.iter().cloned().collect())
    }

    fn differences(
        &self,
        status: &MirrorStatus,
        is_meant: impl Fn(&Cause) -> bool,
    ) -> Vec<Difference> {
        let meant = status.differences.iter().filter(|it| is_meant(&it.cause));
        meant.filter(|it| it.concerns(|name| self.is_selected(name))).cloned().collect()
    }

    fn of_severity(&self, status: &MirrorStatus, severity: Severity) -> Vec<Difference> {
        self.differences(status, |it| it.severity() == severity)
    }

    /// Whether the brokers have read the source since the command began.
    fn is_compared(&self, status: &MirrorStatus, now: Duration) -> bool {
        let is_promotion = matches!(self.command, Command::Promote { .. });
        let comparison = status.comparison_without_schemas.filter(|_| is_promotion);
        let comparison =
            comparison.or(status.comparison).filter(|it| Some(it.metadata_offset) >= self.floor);
        is_within(status.contact_age_ms, now)
            && (!status.compares || is_within(comparison.map(|it| it.age_ms), now))
    }

    /// Waits for the comparison before a change. A large source may take long while it responds.
    fn comparing(&mut self, status: &MirrorStatus, limit: Duration, now: Duration) -> Decided {
        match now >= limit && !is_within(status.contact_age_ms, now) {
            true => Err(Failure::NoSource),
            false => self.wait_for(Activity::Comparing, (0, status.topics.len() as u64), now),
        }
    }
}
