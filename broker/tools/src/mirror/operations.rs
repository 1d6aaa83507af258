//! The commands that start an operation on a mirror and follow it to its end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use controller::mirror::Phase;
use indicatif::{HumanCount, HumanDuration, ProgressBar, ProgressFinish, ProgressStyle};
use kelda_client::error::CliError;
use kelda_client::escape;
use serde_json::json;

use super::status::MirrorStatus;
use super::{Session, matcher, print};
use crate::group::table;
use crate::{counted, say};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a resync waits for the source's metadata.
const SOURCE_TIME: Duration = Duration::from_secs(15);
/// How long a promotion waits for idle groups to move here.
const GROUPS_TIME: Duration = Duration::from_secs(5);

impl Session {
    /// Polls until `remaining` returns `None`, and shows how fast its number of records falls.
    fn follow(
        &mut self,
        activity: &str,
        mut remaining: impl FnMut(&MirrorStatus) -> Option<u64>,
    ) -> Result<MirrorStatus, CliError> {
        let bar = ProgressBar::new_spinner().with_style(ProgressStyle::default_spinner());
        let bar = bar.with_finish(ProgressFinish::AndClear);
        let (mut peak, mut next_line) = ((0, Instant::now()), Instant::now() + LINE_INTERVAL / 3);
        loop {
            let asked = Instant::now();
            let status = self.status()?;
            let Some(left) = remaining(&status) else { return Ok(status) };
            if status.settings.paused && activity != "Failing over" {
                return Err(CliError::Failed(format!("mirror {} is paused: resume it", self.name)));
            }
            if left >= peak.0 {
                peak = (left, asked);
            }
            let share = left as f64 / (peak.0 - left) as f64;
            let estimate = Duration::try_from_secs_f64(peak.1.elapsed().as_secs_f64() * share).ok();
            let estimate =
                estimate.filter(|_| left > 0).map(|it| format!(", about {}", HumanDuration(it)));
            let obstacle = status.awaited.clone().or_else(|| status.problems().into_iter().next());
            let obstacle =
                obstacle.map(|it| format!(" ({})", escape::line(&it))).unwrap_or_default();
            let count = (left > 0).then(|| format!(": {} records left", HumanCount(left)));
            let line = format!(
                "{activity}{}{}{obstacle}",
                count.unwrap_or_default(),
                estimate.unwrap_or_default()
            );
            if bar.is_hidden() && next_line <= asked {
                next_line = asked + LINE_INTERVAL;
                errln!("{line}");
            }
            bar.set_message(line);
            bar.tick();
            // The status of many partitions costs the brokers time.
            std::thread::sleep(POLL_INTERVAL.max(asked.elapsed() * 3).min(LINE_INTERVAL));
        }
    }

    /// Fails if one of these topics has a stopped partition.
    fn check_running(
        status: &MirrorStatus,
        is_relevant: impl Fn(&str) -> bool,
    ) -> Result<(), CliError> {
        if !status.partitions().any(|(topic, it)| it.state == "stopped" && is_relevant(&topic.name))
        {
            return Ok(());
        }
        print::lines("Problem", &status.problems());
        Err(CliError::Failed(format!(
            "mirror {} has stopped partitions: see docs/mirror.md",
            status.name
        )))
    }

    pub(super) fn await_copy(&mut self) -> Result<(), CliError> {
        let start = Instant::now();
        self.query_status(true)?;
        let status = self.follow("Copying", |status| {
            let age_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
            let is_since = |ms: Option<u64>| ms.is_some_and(|ms| ms <= age_ms);
            let is_current =
                status.partitions().filter(|(topic, _)| topic.phase.is_copying()).all(|(_, it)| {
                    it.state == "stopped" || it.state == "copying" && is_since(it.lag_ms)
                });
            let is_stopped = status.partitions().any(|(_, it)| it.state == "stopped");
            let has_topics = status.has_failed_over
                || is_since(status.contact_age_ms) && !status.awaits_partitions;
            let is_done =
                is_current && has_topics && (is_stopped || is_since(status.offsets_age_ms));
            (!is_done).then(|| status.lag())
        })?;
        // Consumers get the last records only after the ISR has them.
        let ends = status.partitions().filter(|(_, it)| it.state == "copying");
        let ends = ends.map(|(topic, it)| ((topic.name.as_str(), it.partition), it.log_end));
        let ends = BTreeMap::from_iter(ends);
        let uncommitted = |status: &MirrorStatus| {
            let left = status.partitions().filter_map(|(topic, it)| {
                let end = ends.get(&(topic.name.as_str(), it.partition))?;
                // An election may have truncated the log.
                end.min(&it.log_end).checked_sub(it.high_watermark)
            });
            Some(left.sum()).filter(|left| *left > 0)
        };
        if uncommitted(&status).is_some() {
            self.follow("Committing", uncommitted)?;
        }
        Ok(())
    }

    pub(super) fn verify(&mut self) -> Result<(), CliError> {
        self.change(&json!({"op": "verify"}))?;
        let unverified =
            |it: &MirrorStatus| it.partitions().filter_map(|(_, it)| it.unverified).sum();
        let status = self.follow("Verifying", |it| it.is_verifying.then(|| unverified(it)))?;
        Self::check_running(&status, |_| true)?;
        if status.is_verification_cancelled {
            let reason = "a pause or a failover has cancelled the verification";
            return Err(CliError::Failed(reason.to_owned()));
        }
        let count = status.partitions().filter(|(topic, _)| topic.phase.is_copying()).count();
        say!(
            "Verified {}: the source has no other record at any offset of the local logs.",
            counted(count, "partition")
        );
        Ok(())
    }

    pub(super) fn promote(
        &mut self,
        topics: Option<&str>,
        quiet: Duration,
        timeout: Duration,
    ) -> Result<(), CliError> {
        let (is_selected, before) = (matcher(topics)?, self.status()?);
        let copied =
            before.topics.iter().filter(|it| it.phase.is_copying() && is_selected(&it.name));
        let names = BTreeSet::from_iter(copied.map(|it| it.name.as_str()));
        Self::check_running(&before, |name| names.contains(name))?;
        if names.is_empty() && topics.is_some() {
            return Err(CliError::Failed(
                "--topics matches no topic that is being copied".to_owned(),
            ));
        }
        if !before.is_promoting {
            let ms = |it: Duration| u64::try_from(it.as_millis()).unwrap_or(u64::MAX);
            let topics = topics.map(|_| &names);
            self.change(&json!({"op": "promote", "topics": topics, "quiet_ms": ms(quiet), "timeout_ms": ms(timeout)}))?;
        }
        errln!("Promoting. Ctrl-C does not cancel this; `kelda mirror pause {}` does.", self.name);
        let status = self.follow("Promoting", |it| it.is_promoting.then(|| it.lag()))?;
        if let Some(reason) = &status.promotion_failure {
            return Err(CliError::Failed(format!("nothing was promoted: {reason}")));
        }
        let (start, is_whole) =
            (Instant::now(), status.topics.iter().all(|it| !it.phase.is_copying()));
        let status = self.follow("Moving groups", |it| {
            (is_whole && !it.groups_at("source").is_empty() && start.elapsed() < GROUPS_TIME)
                .then_some(0)
        })?;
        say!("Promoted {}: producers can write here now.", counted(names.len(), "topic"));
        let groups = status.groups_at("source");
        if !groups.is_empty() {
            say!(
                "Each of these groups moves here when its last member leaves the source: {}",
                print::some_of(&groups)
            );
        }
        Ok(())
    }

    pub(super) fn fail_over(&mut self, applies: bool) -> Result<(), CliError> {
        let before = self.status()?;
        let is_copying = before.topics.iter().any(|it| it.phase.is_copying());
        if is_copying {
            let mut unset = before.groups_at("source");
            unset.retain(|id| self.cluster.offsets(id).is_ok_and(|it| it.is_empty()));
            print::loss(&before, &unset);
        } else {
            say!("No topic is being copied. A failover ends a return, and admits all groups.");
        }
        if is_copying
            && !applies
            && before.contact_age_ms.is_some_and(|ms| ms < 10_000)
            && before.problems.is_empty()
            && !before.settings.paused
        {
            say!(
                "The source still responds. `kelda mirror promote {}` would lose nothing.",
                self.name
            );
        }
        if !applies {
            say!("Nothing has changed. Repeat the command with --apply.");
            return Ok(());
        }
        self.change(&json!({"op": "failover"}))?;
        let start = Instant::now();
        let status = self.follow("Failing over", |it| {
            (it.partitions().any(|(_, it)| it.state != "writable")
                && start.elapsed() < LINE_INTERVAL)
                .then_some(0)
        })?;
        print::lines("Problem", &status.problems());
        say!(
            "Failed over: {} and all groups are writable here. Restart transactional producers.",
            counted(status.topics.len(), "topic")
        );
        Ok(())
    }

    pub(super) fn resync(&mut self, topics: Option<&str>, applies: bool) -> Result<(), CliError> {
        let start = Instant::now();
        self.query_status(true)?;
        let has_responded = |status: &MirrorStatus| {
            status.contact_age_ms.is_some_and(|ms| u128::from(ms) <= start.elapsed().as_millis())
        };
        let before = self.follow("Reading the source", |it| {
            // A new mirror has not seen the source's topics yet.
            let is_known = has_responded(it) && !(it.topics.is_empty() && it.conflicts.is_empty());
            (!is_known && start.elapsed() < SOURCE_TIME).then_some(0)
        })?;
        if !has_responded(&before) {
            print::lines("Problem", &before.problems());
            let reason = "the source does not respond, so nothing has changed";
            return Err(CliError::Failed(reason.to_owned()));
        }
        let (is_selected, mut rows) = (matcher(topics)?, Vec::new());
        for topic in before.topics.iter().filter(|it| is_selected(&it.name)) {
            let stopped = topic
                .partitions
                .iter()
                .find(|it| it.state == "stopped" && topic.phase.is_copying());
            let written =
                topic.partitions.iter().filter_map(|it| it.high_watermark.checked_sub(it.cut?));
            let reason = match stopped {
                Some(it) => format!(
                    "partition {}: {}",
                    it.partition,
                    it.problem.as_deref().unwrap_or_default()
                ),
                None if topics.is_none() => continue,
                None if topic.phase.is_copying() => "it is being copied".to_owned(),
                None => {
                    format!("this cluster has written {}", counted(written.sum::<u64>(), "record"))
                }
            };
            rows.push(vec![topic.name.clone(), reason]);
        }
        let conflicts = before.conflicts.iter().filter(|it| is_selected(it));
        rows.extend(
            conflicts.map(|it| vec![it.clone(), "it is a topic of this cluster".to_owned()]),
        );
        if rows.is_empty() {
            say!(
                "No topic needs a resync. --topics also selects those that were promoted or failed over."
            );
            return Ok(());
        }
        table(&["TOPIC", "REASON"], &rows);
        if !applies {
            say!(
                "These topics would become read-only copies, and their records that the source lacks would be set aside."
            );
            say!("Nothing has changed. Repeat the command with --apply.");
            return Ok(());
        }
        let names = BTreeSet::from_iter(rows.iter().map(|row| row[0].as_str()));
        self.check_idle_groups(&names)?;
        self.change(&json!({"op": "resync", "topics": names}))?;
        errln!(
            "Resyncing. Ctrl-C does not cancel this; `kelda mirror failover {} --apply` does.",
            self.name
        );
        let status = self.follow("Resyncing", |status| {
            let mut own =
                status.partitions().filter(|(topic, _)| names.contains(topic.name.as_str()));
            own.any(|(_, it)| !["copying", "stopped"].contains(&it.state.as_str()))
                .then(|| status.lag())
        })?;
        Self::check_running(&status, |name| names.contains(name))?;
        say!(
            "Resynced {}. `kelda log set-aside` lists what each broker has set aside.",
            counted(names.len(), "topic")
        );
        Ok(())
    }

    /// A member may have read records beyond its group's offsets, and would continue after them.
    fn check_idle_groups(&mut self, topics: &BTreeSet<&str>) -> Result<(), CliError> {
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

    pub(super) fn cancel_return(&mut self) -> Result<(), CliError> {
        if !self.status()?.topics.iter().any(|it| it.phase.is_writing_back()) {
            return Err(CliError::Failed(format!(
                "mirror {} has no return in progress",
                self.name
            )));
        }
        self.change(&json!({"op": "cancel_return"}))?;
        say!("Cancelled the return: its topics are writable here.");
        Ok(())
    }

    pub(super) fn go_back(&mut self, is_final: bool) -> Result<(), CliError> {
        let before = self.status()?;
        if let Some(topic) =
            before.topics.iter().find(|it| it.late_records.is_some() && it.phase == Phase::Promoted)
        {
            return Err(CliError::Failed(format!(
                "the source has got records for topic {} since the promotion, so the offsets after the cut are taken",
                topic.name
            )));
        }
        // The topics stay writable until the source has accepted most records.
        if !is_final || before.topics.iter().all(|it| it.phase != Phase::Returning) {
            self.write_back(false)?;
        }
        if is_final {
            self.write_back(true)?;
            say!(
                "Returned: the source has all records and group offsets. Start the clients there; this cluster mirrors it again."
            );
        } else {
            say!(
                "The source follows this cluster. Stop the clients here, and run `kelda mirror return {}`.",
                self.name
            );
        }
        Ok(())
    }

    fn write_back(&mut self, is_final: bool) -> Result<(), CliError> {
        let phase = if is_final { Phase::Returning } else { Phase::PreparingReturn };
        self.change(&json!({"op": "return", "is_final": is_final}))?;
        let status = self.follow("Writing back", |status| {
            let own = || status.partitions().filter(|(topic, _)| topic.phase == phase);
            let is_stopped = own().any(|(_, it)| it.state == "stopped");
            // Producers are still writing, so a preparation ends near the end.
            let is_open = own().any(|(_, it)| {
                is_final || it.lag.is_none_or(|lag| lag > 1_000) || it.problem.is_some()
            });
            (is_open && !is_stopped).then(|| status.lag())
        })?;
        Self::check_running(&status, |name| {
            status.topics.iter().any(|it| it.name == name && it.phase == phase)
        })
    }
}
