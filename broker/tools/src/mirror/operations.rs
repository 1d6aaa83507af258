//! The commands that run an [`Operation`] on a mirror, and say how it has ended.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use controller::mirror::{Cause, Change, Difference, GroupHome, Severity};
use indicatif::{HumanCount, HumanDuration, ProgressBar, ProgressFinish, ProgressStyle};
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_client::mirror::{Activity, Failure, MirrorStatus, Operation, Step};

use super::{Session, print};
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

/// The last status, and `None` if a dry run has ended the operation.
type Ended = (MirrorStatus, Option<Result<(), Failure>>);

impl Session {
    /// `confirm` sees the first change before it is sent, and may end the operation.
    fn drive(
        &mut self,
        operation: &mut Operation,
        confirm: impl FnOnce(&mut Self, &Operation, &MirrorStatus) -> Result<bool, CliError>,
    ) -> Result<Ended, CliError> {
        let (start, mut progress, mut confirm) = (Instant::now(), Progress::new(), Some(confirm));
        loop {
            let asked = Instant::now();
            let status = self.status_of(&operation.query(&self.name))?;
            match operation.step(&status, asked - start) {
                Ok(Step::Wait(activity, left)) => {
                    progress.show((activity, left), &status);
                    // The status of many partitions costs the brokers time.
                    std::thread::sleep(POLL_INTERVAL.max(asked.elapsed() * 3).min(LINE_INTERVAL));
                }
                Ok(Step::Submit(change)) => {
                    if let Some(confirm) = confirm.take()
                        && !progress.bar.suspend(|| confirm(self, operation, &status))?
                    {
                        return Ok((status, None));
                    }
                    self.change(&change)?;
                }
                ended => return Ok((status, Some(ended.map(drop)))),
            }
        }
    }

    /// As [`Self::drive`]. A failure becomes an error, after the problems that explain it.
    fn run(
        &mut self,
        operation: &mut Operation,
        confirm: impl FnOnce(&mut Self, &Operation, &MirrorStatus) -> Result<bool, CliError>,
    ) -> Result<Option<MirrorStatus>, CliError> {
        match self.drive(operation, confirm)? {
            (status, Some(Err(failure))) => Err(self.explain(&status, &failure)),
            (status, ended) => Ok(ended.map(|_| status)),
        }
    }

    fn explain(&self, status: &MirrorStatus, failure: &Failure) -> CliError {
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

    /// The status that follows shows the problems, so only a wait that ends without one fails here.
    pub(super) fn await_copy(&mut self, mut operation: Operation) -> Result<(), CliError> {
        match self.drive(&mut operation, |_, _, _| Ok(true))? {
            (status, Some(Err(Failure::NoProgress(_)))) if !status.problems().is_empty() => Ok(()),
            (status, Some(Err(failure))) => Err(self.explain(&status, &failure)),
            _ => Ok(()),
        }
    }

    pub(super) fn verify(&mut self, mut operation: Operation) -> Result<(), CliError> {
        let Some(status) = self.run(&mut operation, |_, _, _| Ok(true))? else { return Ok(()) };
        print::omissions(&status, |_| true);
        let count = status.partitions().filter(|(topic, _)| topic.phase.is_copying()).count();
        say!(
            "Verified {}: the source has no other record at any of their offsets, and no record or selected topic is missing.",
            counted(count, "partition")
        );
        Ok(())
    }

    pub(super) fn promote(
        &mut self,
        mut operation: Operation,
        is_whole: bool,
    ) -> Result<(), CliError> {
        // The comparison covers only topics that are being copied, so it is taken before the cut.
        let mut before = None;
        let ended = self.run(&mut operation, |session, _, status| {
            before = Some(status.clone());
            errln!(
                "Promoting. Ctrl-C does not cancel this; `kelda mirror pause {}` does.",
                session.name
            );
            Ok(true)
        })?;
        let Some(status) = ended else { return Ok(()) };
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

    pub(super) fn fail_over(&mut self, applies: bool) -> Result<(), CliError> {
        // The report needs neither the source nor the controller.
        let before = self.fresh_status()?;
        let is_copying = before.topics.iter().any(|it| it.phase.is_copying());
        if is_copying {
            let mut unset = before.groups_at(GroupHome::Source);
            unset.retain(|id| self.cluster.offsets(id).is_ok_and(|it| it.is_empty()));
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
        let expires = !before.topics_with(Cause::needs_allow_expiry).is_empty();
        if is_copying && !applies && is_healthy && !expires && !before.settings.paused {
            say!(
                "The source still responds. `kelda mirror promote {}` would lose no record.",
                self.name
            );
        }
        if !applies {
            say!("Nothing has changed. Repeat the command with --apply.");
            return Ok(());
        }
        let Some(status) = self.run(&mut Operation::fail_over(), |_, _, _| Ok(true))? else {
            return Ok(());
        };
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
    fn fresh_status(&mut self) -> Result<MirrorStatus, CliError> {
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

    pub(super) fn resync(
        &mut self,
        mut operation: Operation,
        applies: bool,
    ) -> Result<(), CliError> {
        let ended = self.run(&mut operation, |session, operation, status| {
            print::resync_plan(status, operation.topics());
            if !applies {
                say!("These topics would become read-only copies, and their records that the source lacks would be set aside, or stay in the bucket.");
                say!("Nothing has changed. Repeat the command with --apply.");
                return Ok(false);
            }
            session.check_idle_groups(operation.topics())?;
            errln!("Resyncing. Ctrl-C does not cancel this; `kelda mirror failover {} --apply` does.", session.name);
            Ok(true)
        })?;
        let own = ended
            .iter()
            .flat_map(|it| &it.topics)
            .filter(|it| operation.topics().contains(&it.name));
        let tiered = Vec::from_iter(own.filter(|it| it.is_tiered).map(|it| it.name.as_str()));
        if !tiered.is_empty() {
            say!(
                "Note: replaced records that had left the disks are not set aside, and stay in the bucket until retention. The brokers log their offsets for: {}",
                print::some_of(&tiered)
            );
        }
        match (&ended, operation.topics().len()) {
            (None, _) => {}
            (_, 0) => say!(
                "No topic needs a resync. --topics also selects those that were promoted or failed over."
            ),
            (_, count) => say!(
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

    pub(super) fn cancel_return(&mut self, mut operation: Operation) -> Result<(), CliError> {
        self.run(&mut operation, |_, _, _| Ok(true))?;
        let topics = counted(operation.topics().len(), "topic");
        say!(
            "Cancelled the return of {topics}: producers can write here, and no transaction is left open at the source."
        );
        Ok(())
    }

    pub(super) fn go_back(
        &mut self,
        mut operation: Operation,
        is_final: bool,
    ) -> Result<(), CliError> {
        let (mut late, mut notes) = (Vec::new(), Vec::new());
        let (status, ended) = self.drive(&mut operation, |session, operation, status| {
            if !operation.left_out().is_empty() {
                let names = Vec::from_iter(operation.left_out().iter().map(String::as_str));
                errln!("Leaving out what can return only with --translate: {}", print::some_of(&names));
            }
            if is_final {
                errln!("Returning. Ctrl-C does not cancel this; `kelda mirror return {} --cancel` does.", session.name);
            }
            let is_named = |it: &&Difference| {
                matches!(it.cause, Cause::ChangedHere { .. } | Cause::SchemasStay) && it.concerns(|name| operation.topics().contains(name))
            };
            notes = Difference::lines(status.differences.iter().filter(is_named));
            let expired = status.topics_with(|it| *it == Cause::ExpiredAfterCut).into_iter();
            let expired = expired.filter(|it| operation.topics().contains(*it));
            notes.extend(expired.map(|it| format!("retention has deleted records of topic {it} after the cut, which neither side has")));
            let own = status.topics.iter().filter(|it| operation.topics().contains(&it.name));
            late.extend(own.filter(|it| it.late_records.is_some()).map(|it| it.name.clone()));
            Ok(true)
        })?;
        let names = |all: &mut dyn Iterator<Item = &String>| {
            print::some_of(&Vec::from_iter(all.map(String::as_str)))
        };
        print::lines("Note", &notes);
        if let Some(Err(failure)) = ended {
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

    pub(super) fn alter(&mut self, change: &Change, done: &str) -> Result<(), CliError> {
        self.change(change)?;
        say!("{done} mirror {}.", self.name);
        Ok(())
    }
}
