//! The commands that run an [`Operation`] on a mirror, and say how it has ended.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use controller::mirror::{Cause, Change, Difference, GroupHome, Risk, Severity};
use indicatif::{HumanCount, HumanDuration, ProgressBar, ProgressFinish, ProgressStyle};
use kelda_client::admin::SHARE;
use kelda_client::admin::preview::Preview;
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_client::mirror::{Activity, Failure, MirrorStatus, Operation, Step};

use super::{Session, previews, print};
use crate::{counted, say};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Shows how fast the number of records falls that an operation has left.
struct Progress {
    bar: ProgressBar,
    /// The activity, the most records that it has had left, and when.
    peak: Option<(Activity, u64, Instant)>,
    next_line: Instant,
}

impl Progress {
    fn new() -> Self {
        let bar = ProgressBar::new_spinner().with_style(ProgressStyle::default_spinner());
        let next_line = Instant::now() + LINE_INTERVAL / 3;
        Self { bar: bar.with_finish(ProgressFinish::AndClear), peak: None, next_line }
    }

    fn show(&mut self, (activity, left): (Activity, u64), status: &MirrorStatus) {
        let now = Instant::now();
        let known = self.peak.filter(|it| it.0 == activity && it.1 > left);
        let (_, most, since) = *self.peak.insert(known.unwrap_or((activity, left, now)));
        let share = left as f64 / (most - left) as f64;
        let estimate = Duration::try_from_secs_f64((now - since).as_secs_f64() * share).ok();
        let estimate =
            estimate.filter(|_| left > 0).map(|it| format!(", about {}", HumanDuration(it)));
        let obstacle = status.awaited.clone().or_else(|| status.problems().into_iter().next());
        let obstacle = obstacle.map(|it| format!(" ({})", escape::line(&it)));
        let count = (left > 0).then(|| format!(": {} records left", HumanCount(left)));
        let line = [Some(activity.to_string()), count, estimate, obstacle]
            .into_iter()
            .flatten()
            .collect::<String>();
        if self.bar.is_hidden() && self.next_line <= now {
            self.next_line = now + LINE_INTERVAL;
            errln!("{line}");
        }
        self.bar.set_message(line);
        self.bar.tick();
    }
}

/// Makes the operation of a command. A confirmation needs a second one.
pub(super) type Make<'a> = &'a dyn Fn() -> Result<Operation, CliError>;

/// An operation that has ended, or is about to submit a change.
struct Run {
    operation: Operation,
    start: Instant,
    status: MirrorStatus,
    /// The change to submit, or `None` after a success.
    next: Result<Option<Change>, Failure>,
}

impl Run {
    fn change(&self) -> Option<&Change> {
        self.next.as_ref().ok()?.as_ref()
    }
}

impl Session {
    /// Runs an operation up to its first change, which it does not submit.
    fn begin(&mut self, operation: Operation) -> Result<Run, CliError> {
        self.advance(operation, Instant::now())
    }

    fn advance(&mut self, mut operation: Operation, start: Instant) -> Result<Run, CliError> {
        let mut progress = Progress::new();
        loop {
            let asked = Instant::now();
            let status = self.status_of(&operation.query(&self.name))?;
            let next = match operation.step(&status, asked - start) {
                Ok(Step::Wait(activity, left)) => {
                    progress.show((activity, left), &status);
                    // The status of many partitions costs the brokers time.
                    std::thread::sleep(POLL_INTERVAL.max(asked.elapsed() * 3).min(LINE_INTERVAL));
                    continue;
                }
                Ok(Step::Submit(change)) => Ok(Some(change)),
                ended => ended.map(|_| None),
            };
            return Ok(Run { operation, start, status, next });
        }
    }

    /// Has the controller validate the first change of `run`, and a terminal confirm it.
    fn approve(
        &mut self,
        run: Run,
        mut again: impl FnMut(&mut Self) -> Result<Run, CliError>,
        preview: impl Fn(&Operation, &MirrorStatus) -> Preview,
    ) -> Result<Run, CliError> {
        let Some(change) = run.change() else { return Ok(run) };
        self.validate(change)?;
        let consent = self.consent;
        let preview = |it: &Run| preview(&it.operation, &it.status).depends_on(it.change());
        consent.confirm_plan(run, || again(self), preview)
    }

    /// Submits the changes of `run` until it has ended.
    fn drive(&mut self, mut run: Run) -> Result<Run, CliError> {
        while let Some(change) = run.change() {
            self.change(change)?;
            run = self.advance(run.operation, run.start)?;
        }
        Ok(run)
    }

    /// As [`Self::drive`]. A failure becomes an error, after the problems that explain it.
    fn finish(&mut self, run: Run) -> Result<Run, CliError> {
        let run = self.drive(run)?;
        match &run.next {
            Err(failure) => Err(self.explain(&run.status, failure)),
            Ok(_) => Ok(run),
        }
    }

    /// Whether a dry run ends here, before a change.
    fn stops_at(&self, run: &Run) -> bool {
        self.consent.is_dry_run() && run.change().is_some()
    }

    pub(super) fn explain(&self, status: &MirrorStatus, failure: &Failure) -> CliError {
        use Failure::{
            NeedsTranslation, NoProgress, NoSource, NotBegun, NotClosed, Offline, ReturnStopped,
            Stopped,
        };
        if matches!(
            failure,
            NoSource
                | NotBegun(_)
                | NoProgress(_)
                | Stopped
                | ReturnStopped(_)
                | NeedsTranslation(_)
                | Offline
                | NotClosed
        ) {
            print::lines("Waiting", status.awaited.as_slice());
            print::lines("Problem", &status.problems());
        }
        if matches!(failure, NeedsTranslation(_)) {
            let causes =
                status.differences.iter().filter(|it| it.cause == Cause::UnequalTransactions);
            print::lines("Note", &Difference::lines(causes));
        }
        CliError::Failed(format!("mirror {}: {}", self.name, escape::line(&failure.to_string())))
    }

    /// Returns the status with which the wait has ended. One that gives up fails here, unless that
    /// status has a problem, for which the command then fails.
    pub(super) fn await_copy(&mut self, operation: Operation) -> Result<MirrorStatus, CliError> {
        let Run { status, next, .. } = self.begin(operation)?;
        match next {
            Err(Failure::NoProgress(_)) if !status.problems().is_empty() => Ok(status),
            Err(failure) => Err(self.explain(&status, &failure)),
            Ok(_) => Ok(status),
        }
    }

    pub(super) fn verify(&mut self, operation: Operation) -> Result<(), CliError> {
        let copied = |status: &MirrorStatus| {
            let partitions = status.partitions().filter(|(topic, _)| topic.phase.is_copying());
            counted(partitions.count(), "partition")
        };
        let run = self.begin(operation)?;
        if self.stops_at(&run) {
            self.validate(&Change::Verify)?;
            say!("Would verify {}, and stop those that differ.", copied(&run.status));
            return Ok(());
        }
        let status = self.finish(run)?.status;
        print::omissions(&status, |_| true);
        say!(
            "Verified {}: the source has no other record at any of their offsets, and no record or selected topic is missing.",
            copied(&status)
        );
        print::check_problems(&self.name, &status.differences)
    }

    pub(super) fn promote(&mut self, make: Make<'_>, is_whole: bool) -> Result<(), CliError> {
        let run = self.begin(make()?)?;
        let run = self.approve(run, |it| it.begin(make()?), previews::promote)?;
        if self.stops_at(&run) {
            let topics = run.operation.topics();
            print::omissions(&run.status, |name| is_whole || topics.contains(name));
            say!("Would promote {} once the source gets no more records.", previews::names(topics));
            return Ok(());
        }
        // The comparison covers only topics that are being copied, so it is taken before the cut.
        let before = run.change().map(|_| run.status.clone());
        if before.is_some() {
            errln!(
                "Promoting. Ctrl-C does not cancel this; `kelda mirror pause {}` does.",
                self.name
            );
        }
        let Run { operation, status, .. } = self.finish(run)?;
        if let Some(mut before) = before {
            before.differences.retain(|it| !it.cause.is_expiry());
            before.differences.extend_from_slice(operation.expiring());
            print::omissions(&before, |name| is_whole || operation.topics().contains(name));
        }
        say!(
            "Promoted {}: producers can write here now.",
            counted(operation.topics().len(), "topic")
        );
        let following = status.following_groups.keys().map(String::as_str);
        let groups = Vec::from_iter(BTreeSet::from_iter(
            status.groups_at(GroupHome::Source).into_iter().chain(following),
        ));
        if !groups.is_empty() && is_whole {
            say!(
                "Each of these groups moves here when its last member leaves the source: {}",
                print::some_of(&groups)
            );
        }
        print::way_back(&status);
        Ok(())
    }

    pub(super) fn fail_over(&mut self) -> Result<(), CliError> {
        let (consent, applies) = (self.consent, !self.consent.is_dry_run());
        // The report needs neither the source nor the controller.
        let before = self.fresh_status()?;
        let is_copying = before.topics.iter().any(|it| it.phase.is_copying());
        if is_copying {
            let mut unset = before.groups_at(GroupHome::Source);
            // A share group exists here only once it has start offsets.
            unset.retain(|id| {
                self.cluster.offsets(id).is_ok_and(|it| it.is_empty())
                    && !matches!(self.cluster.describe(id), Ok(Some(it)) if it.kind == SHARE)
            });
            print::loss(&before, &unset);
        } else {
            say!("No topic is being copied. A failover ends a return, and admits all groups.");
        }
        let lacking =
            before.differences.iter().filter(|it| it.cause.severity() >= Severity::Pending);
        print::lines("Missing", &Difference::lines(lacking));
        print::lines("Note", &Difference::lines(before.differences_of(Severity::Note)));
        let is_recent = |age_ms: Option<u64>| age_ms.is_some_and(|ms| ms < 10_000);
        let is_compared = !before.compares || is_recent(before.comparison.map(|it| it.age_ms));
        let is_healthy =
            is_compared && is_recent(before.contact_age_ms) && before.problems().is_empty();
        let mut causes = before.differences.iter().map(|it| &it.cause);
        let has_risks = causes.any(|it| Risk::of_promotion(it, &before.settings).is_some());
        if is_copying && !applies && is_healthy && !has_risks && !before.settings.paused {
            say!(
                "The source still responds. `kelda mirror promote {}` would lose no record.",
                self.name
            );
        }
        self.validate(&Change::Failover)?;
        if !applies {
            say!("Nothing has changed. Repeat the command with --apply.");
            return Ok(());
        }
        consent.confirm_plan(before, || self.fresh_status(), previews::fail_over)?;
        let run = self.begin(Operation::fail_over())?;
        let status = self.finish(run)?.status;
        print::lines("Problem", &status.problems());
        let held =
            status.differences.iter().filter(|it| matches!(it.cause, Cause::HeldByOther { .. }));
        let held = Difference::lines(held);
        print::lines("Note", &held);
        say!(
            "Failed over: {} and all {}groups are writable here. Restart transactional producers.",
            counted(status.topics.len(), "topic"),
            if held.is_empty() { "" } else { "other " }
        );
        Ok(())
    }

    /// The status after a new comparison, if the source responds at once. Otherwise the last one counts.
    pub(super) fn fresh_status(&mut self) -> Result<MirrorStatus, CliError> {
        let (start, mut refresh) = (Instant::now(), true);
        loop {
            let (waited, status) = (start.elapsed(), self.status(std::mem::take(&mut refresh))?);
            let is_fresh =
                status.comparison.is_some_and(|it| u128::from(it.age_ms) <= waited.as_millis());
            let is_lost = !status.problems.is_empty() || status.settings.paused || !status.compares;
            if is_fresh || is_lost || waited >= LINE_INTERVAL / 5 {
                return Ok(status);
            }
            std::thread::sleep(POLL_INTERVAL / 2);
        }
    }

    pub(super) fn resync(&mut self, make: Make<'_>) -> Result<(), CliError> {
        let run = self.begin(make()?)?;
        if run.change().is_some() {
            print::resync_plan(&run.status, run.operation.topics());
            if self.validates || !self.consent.is_dry_run() {
                self.check_idle_groups(run.operation.topics())?;
            }
        }
        let again = |session: &mut Self| {
            let run = session.begin(make()?)?;
            session.check_idle_groups(run.operation.topics()).map(|()| run)
        };
        let run = self.approve(run, again, previews::resync)?;
        if self.stops_at(&run) {
            say!(
                "These topics would become read-only copies, and their records that the source lacks would be set aside, or stay in the bucket."
            );
            say!("Nothing has changed. Repeat the command with --apply.");
            return Ok(());
        }
        if run.change().is_some() {
            errln!(
                "Resyncing. Ctrl-C does not cancel this; `kelda mirror failover {} --apply` does.",
                self.name
            );
        }
        let Run { operation, status, .. } = self.finish(run)?;
        let own = status.topics.iter().filter(|it| operation.topics().contains(&it.name));
        let tiered = Vec::from_iter(own.filter(|it| it.is_tiered).map(|it| it.name.as_str()));
        if !tiered.is_empty() {
            say!(
                "Note: replaced records that had left the disks are not set aside, and stay in the bucket until retention. The brokers log their offsets for: {}",
                print::some_of(&tiered)
            );
        }
        match operation.topics().len() {
            0 => say!(
                "No topic needs a resync. --topics also selects those that were promoted or failed over."
            ),
            count => say!(
                "Resynced {}. `kelda log set-aside` lists what each broker has set aside.",
                counted(count, "topic")
            ),
        }
        Ok(())
    }

    /// A member may have read records beyond its group's offsets, and would continue after them.
    fn check_idle_groups(&mut self, topics: &BTreeSet<String>) -> Result<(), CliError> {
        for group in self.cluster.list()? {
            if ["Empty", "Dead"].contains(&group.state.as_str()) {
                continue;
            }
            let members = self.cluster.describe(&group.id)?.into_iter().flat_map(|it| it.members);
            let mut places = Vec::from_iter(members.flat_map(|it| it.partitions));
            if group.kind != "share" {
                places.extend(self.cluster.offsets(&group.id)?.into_keys());
            }
            if places.iter().any(|(topic, _)| topics.contains(topic.as_str())) {
                return Err(CliError::Failed(format!(
                    "group {} still consumes these topics here: stop its members first",
                    group.id
                )));
            }
        }
        Ok(())
    }

    pub(super) fn cancel_return(&mut self, operation: Operation) -> Result<(), CliError> {
        let run = self.begin(operation)?;
        if let Some(change) = run.change().filter(|_| self.consent.is_dry_run()) {
            self.validate(change)?;
            say!("Would cancel the return of {}.", previews::names(run.operation.topics()));
            return Ok(());
        }
        let Run { operation, status, .. } = self.finish(run)?;
        let copies = status.topics.iter().filter(|it| it.phase.is_copying());
        let copies = Vec::from_iter(copies.map(|it| it.name.as_str()));
        if !copies.is_empty() {
            say!(
                "Note: these topics have returned or were never promoted, and are read-only until `kelda mirror promote {}`: {}",
                self.name,
                print::some_of(&copies)
            );
        }
        let topics = counted(operation.topics().len(), "topic");
        say!(
            "Cancelled the return of {topics}: producers can write here, and no transaction is left open at the source."
        );
        Ok(())
    }

    pub(super) fn go_back(&mut self, make: Make<'_>, is_final: bool) -> Result<(), CliError> {
        let (mut late, mut notes) = (Vec::new(), Vec::new());
        let run = self.begin(make()?)?;
        let preview = |operation: &_, status: &_| previews::go_back(operation, status, is_final);
        let run = self.approve(run, |it| it.begin(make()?), preview)?;
        if run.change().is_some() {
            let Run { operation, status, .. } = &run;
            if !operation.left_out().is_empty() {
                let names = Vec::from_iter(operation.left_out().iter().map(String::as_str));
                errln!(
                    "Leaving out what can return only with --translate: {}",
                    print::some_of(&names)
                );
            }
            if is_final && !self.consent.is_dry_run() {
                errln!(
                    "Returning. Ctrl-C does not cancel this; `kelda mirror return {} --cancel` does.",
                    self.name
                );
            }
            let is_named = |it: &&Difference| {
                matches!(
                    it.cause,
                    Cause::ChangedHere { .. }
                        | Cause::SchemasStay
                        | Cause::OffsetsOnlyAtSource { .. }
                ) && it.concerns(|name| operation.topics().contains(name))
            };
            notes = Difference::lines(status.differences.iter().filter(is_named));
            let expired = status.topics_with(|it| *it == Cause::ExpiredAfterCut).into_iter();
            let expired = expired.filter(|it| operation.topics().contains(*it));
            notes.extend(expired.map(|it| format!("retention has deleted records of topic {it} after the cut, which neither side has")));
            let own = status.topics.iter().filter(|it| operation.topics().contains(&it.name));
            late.extend(own.filter(|it| it.late_records.is_some()).map(|it| it.name.clone()));
        }
        if self.stops_at(&run) {
            print::lines("Note", &notes);
            let verb = if is_final { "return" } else { "start to write back" };
            say!("Would {verb} {}.", previews::names(run.operation.topics()));
            return match Vec::from_iter(run.operation.left_out().iter().cloned()) {
                left_out if left_out.is_empty() => Ok(()),
                left_out => Err(self.explain(&run.status, &Failure::NeedsTranslation(left_out))),
            };
        }
        let Run { operation, status, next, .. } = self.drive(run)?;
        let names = |all: &mut dyn Iterator<Item = &String>| {
            print::some_of(&Vec::from_iter(all.map(String::as_str)))
        };
        print::lines("Note", &notes);
        if let Err(failure) = next {
            if operation.has_returned_others() {
                say!("Returned only these topics: {}", names(&mut operation.topics().iter()));
            }
            return Err(self.explain(&status, &failure));
        }
        if !is_final {
            say!(
                "The source follows this cluster. Stop the clients here, and repeat the command without --prepare."
            );
            return Ok(());
        }
        if !operation.translated().is_empty() {
            say!(
                "Translated: the source has the last records of these topics at other offsets, which this cluster now copies: {}",
                names(&mut operation.translated().iter())
            );
        }
        if !late.is_empty() {
            say!(
                "Note: a group that has read beyond the cut here skips the records that only the source had in: {}",
                names(&mut late.iter())
            );
        }
        say!(
            "Returned {}: the source has all records and group offsets. Start the clients there; this cluster mirrors it again.",
            counted(operation.topics().len(), "topic")
        );
        Ok(())
    }
}
