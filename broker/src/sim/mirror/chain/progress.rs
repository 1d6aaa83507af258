//! Repeats a command until it succeeds. Between healthy clusters it may fail only for a true reason,
//! which the operator then removes as the manual says.

use std::rc::Rc;
use std::time::Duration;

use controller::mirror::{Cause, Phase, Severity};
use kelda_client::mirror::{Failure, MirrorStatus};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Chain;
use super::commands::{Command, Error, Exit, Link};
use super::topics::{self, Names, Topic};
use crate::sim::checks::eventually;
use crate::sim::client::ensure;
use crate::sim::random;

/// The attempts between healthy clusters. The first may still meet the effects of a fault.
pub(super) const ATTEMPTS: usize = 4;
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl Chain {
    /// Runs a command once, perhaps under faults, and confirms its claims if it succeeds.
    pub(super) async fn attempt(&mut self, link: &Link, command: &Command, may_fail: bool) -> Exit {
        let mut faults = JoinSet::new();
        if may_fail && random::one_in(5) {
            for _ in 0..random::within(1..3) {
                faults.spawn_local(Rc::clone(&self.run).fault());
            }
            random::pause(0..1500).await;
            self.note_interruption();
        }
        let (mut exit, has_faults) = (link.run(command, None).await, !faults.is_empty());
        if let Err(Error::Problems(problems)) = &exit.result
            && self.service.has_misreported_offsets.get()
            && problems.iter().all(|it| it.contains("still commits at the source"))
        {
            exit.result = Ok(());
        }
        // The operator reads this note.
        if matches!(command, Command::Wait)
            && exit.result.is_ok()
            && exit.status.differences.iter().any(|it| it.cause == Cause::MaybeRecreated)
        {
            exit.result = Err(Error::Problems(exit.status.notes()));
        }
        let has_stalled = matches!(exit.result, Err(Error::Failed(Failure::NoProgress(_))));
        assert!(
            has_faults || !has_stalled,
            "{command:?} stalls without a fault; {:?}",
            exit.status
        );
        let cut = exit.result.is_ok().then(|| self.run.disconnect());
        faults.join_all().await;
        self.run.heal().await;
        if has_faults {
            self.note_interruption();
            if matches!(command, Command::Return { .. }) {
                self.maybe_unequal.extend(self.moved.iter().filter(|it| command.covers(it)));
            }
        }
        if cut.is_some() {
            self.confirm(link, command, &exit).await;
        }
        exit
    }

    /// The topics for which a command has failed, as far as the operator can confirm the reasons.
    pub(super) fn true_reasons(&self, link: &Link, command: &Command, exit: &Exit) -> Names {
        use Failure::{CannotReturn, Differs, NotPromoted, ReturnStopped, Stopped, Unaccepted};
        let blames_topics = matches!(
            exit.result,
            Err(Error::Problems(_)
                | Error::Failed(
                    Stopped
                        | ReturnStopped(_)
                        | Differs(_)
                        | NotPromoted(_)
                        | CannotReturn(_)
                        | Unaccepted(_)
                ))
        );
        let covered =
            link.selected.iter().copied().filter(|it| blames_topics && command.covers(it));
        covered.filter(|it| self.is_truly_blamed(link, (command, &exit.status), it)).collect()
    }

    fn is_truly_blamed(
        &self,
        link: &Link,
        (command, status): (&Command, &MirrorStatus),
        topic: Topic,
    ) -> bool {
        let [theirs, ours] =
            [&link.source, &link.copy].map(|it| topics::partition_count(it, topic));
        let (phase, is_recreated) =
            (topics::phase(&link.copy, topic), self.recreated.contains(topic));
        let is_true = |cause: &Cause| match cause {
            Cause::ExistsHere { .. } => ours > 0 && phase.is_none(),
            Cause::Deleted => theirs == 0,
            Cause::ExtraPartitions | Cause::NoWayBack => theirs < ours,
            Cause::Recreated | Cause::MaybeRecreated => is_recreated,
            Cause::LateRecords { .. } if self.maybe_unequal.contains(topic) => {
                matches!(command, Command::Wait | Command::Verify)
            }
            _ if cause.severity() < Severity::Problem => false,
            // Only the records and partitions of another topic can be late.
            _ => is_recreated && phase.is_some_and(|it| !it.is_copying()),
        };
        let may_stop = is_recreated
            || theirs == 0
            || self.maybe_stale.contains(topic) && phase.is_some_and(Phase::is_copying);
        status.topics_with(is_true).contains(topic)
            || may_stop && status.topics.iter().any(|it| it.name == topic && it.is_stopped())
    }

    /// Repeats a command until it succeeds, or returns the topics for which it truly fails.
    pub(super) async fn insist(&mut self, link: &Link, command: &Command) -> Result<(), Names> {
        let mut failures = Vec::new();
        loop {
            let exit = self.attempt(link, command, failures.is_empty()).await;
            if matches!(command, Command::Promote(_)) && self.follow_promotion(link, command).await
            {
                return Ok(());
            }
            let reasons = self.true_reasons(link, command, &exit);
            match exit.result {
                Ok(()) => return Ok(()),
                Err(_) if !reasons.is_empty() => return Err(reasons),
                Err(error) => failures.push(error.to_string()),
            }
            let status = exit.status;
            assert!(
                failures.len() <= ATTEMPTS,
                "{command:?} keeps failing: {failures:?}; {status:?}"
            );
            sleep(RETRY_PAUSE).await;
        }
    }

    /// As [`Self::insist`], and repairs what the command fails for.
    pub(super) async fn achieve(&mut self, link: &mut Link, command: &Command) {
        for _ in 0..ATTEMPTS {
            let Err(reasons) = self.insist(link, command).await else { return };
            self.repair(link, reasons).await;
        }
        panic!("no repair helps {command:?} of {}", link.name);
    }

    /// Makes topics follow their source again, or gives up a copy that has no source.
    pub(super) async fn repair(&mut self, link: &mut Link, mut broken: Names) {
        tracing::info!(link = link.name, ?broken, "SIM repair");
        for topic in broken.clone() {
            if topics::exists(&link.source, topic) {
            } else if link.selected.len() > 1 && random::one_in(2) {
                self.delete_copy(link, topic).await;
                broken.remove(topic);
                continue;
            } else {
                self.create_at_source(topic).await;
            }
            let count = topics::partition_count(&link.copy, topic);
            if topics::partition_count(&link.source, topic) < count {
                topics::grow(&link.source, topic, count).await;
                self.observe(topic).await;
            }
        }
        if broken.is_empty() {
            return;
        }
        let is_default = broken.iter().all(|it| !self.is_cut(link, it))
            && random::one_in(2)
            && self.service.has_topic_ids();
        for &topic in &broken {
            if self.is_cut(link, topic) {
                self.move_to_source(topic).await;
            }
        }
        let command = Command::Resync((!is_default).then(|| broken.clone()));
        // The next command meets what is left.
        if self.insist(link, &command).await.is_ok() && !is_default {
            self.recreated.retain(|it| !broken.contains(it));
        }
    }

    async fn delete_copy(&mut self, link: &mut Link, topic: Topic) {
        link.selected.remove(topic);
        link.alter(link.selection()).await;
        link.set_paused(true).await;
        topics::delete(&link.copy, topic).await;
        link.set_paused(false).await;
        self.recreated.remove(topic);
        self.move_to_source(topic).await;
    }

    /// Moves the clients of the promoted topics, also if the command has missed the promotion's end.
    /// Returns whether a promotion has left nothing to promote.
    async fn follow_promotion(&mut self, link: &Link, command: &Command) -> bool {
        eventually("a promotion does not end", async || {
            ensure!(link.topics_in(|it| it == Phase::Promoting).is_empty(), "{}", link.name);
            Ok(())
        })
        .await;
        let promoted = link.topics_in(|it| it == Phase::Promoted);
        let new = Names::from_iter(promoted.into_iter().filter(|it| !self.is_cut(link, it)));
        for &topic in &new {
            if !self.moved.remove(topic) {
                self.moved.insert(topic);
            }
        }
        if !new.is_empty() {
            self.check_clients_sites().await;
        }
        !new.is_empty() || !link.topics_in(Phase::is_copying).iter().any(|it| command.covers(it))
    }
}
