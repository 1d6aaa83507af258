//! The operations of a migration: waves, promotions, and the way back.

use std::rc::Rc;

use controller::mirror::{Cause, Phase};
use kelda_client::mirror::Failure;
use tokio::time::sleep;

use super::commands::{Command, Error, Link};
use super::progress::{ATTEMPTS, RETRY_PAUSE};
use super::topics::{self, ARCHIVE, EVENTS, Names, Topic, USERS};
use super::{Chain, some_of};
use crate::sim::random;

/// All topics, or some as with `--topics`.
fn all_or_some(names: &Names) -> Option<Names> {
    random::one_in(2).then(|| some_of(names))
}

impl Chain {
    pub(super) async fn create_mirror(&mut self, name: &'static str, planned: &[Topic]) -> Link {
        let (source, copy) = (Rc::clone(&self.run.source), Rc::clone(&self.run.mirror));
        let planned = Names::from_iter(planned.iter().copied());
        let selected = all_or_some(&planned).unwrap_or_else(|| planned.clone());
        let mut link = Link { name, source, copy, planned, selected };
        self.occupy_a_name(&link, &link.selected).await;
        let mut settings = link.selection();
        settings.groups = Some(self.service.group_selection());
        settings.acls = Some(self.access.is_copied);
        if link.planned.contains(ARCHIVE) || random::one_in(4) {
            let local =
                random::pick(&[("local.retention.ms", "500"), ("local.retention.bytes", "1")]);
            let configs =
                [("remote.storage.enable", "true"), ("internal.segment.bytes", "600"), local];
            settings
                .configs
                .extend(configs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        link.copy.create_named_link(name, settings).await;
        self.look_at(&mut link).await;
        link
    }

    /// Sometimes the standby already has a topic with the name of one that is about to be selected.
    async fn occupy_a_name(&mut self, link: &Link, wave: &Names) {
        if random::one_in(3) {
            let topic = random::pick(&Vec::from_iter(wave.iter().copied()));
            tracing::info!(topic, "SIM local topic");
            topics::create(&link.copy, topic, 1).await;
            self.write_stray(&link.copy, topic).await;
        }
    }

    /// Waits for the copy, and may leave its problems to the next commands.
    pub(super) async fn look_at(&mut self, link: &mut Link) {
        match self.insist(link, &Command::Wait).await {
            Err(broken) if random::one_in(2) => self.repair(link, broken).await,
            _ => {}
        }
    }

    pub(super) async fn next_wave(&mut self, link: &mut Link) -> bool {
        let wave = some_of(&(&link.planned - &link.selected));
        if wave.is_empty() {
            return false;
        }
        tracing::info!(link = link.name, ?wave, "SIM wave");
        for &topic in &wave {
            if !topics::exists(&link.source, topic) {
                self.create_at_source(topic).await;
            }
        }
        self.occupy_a_name(link, &wave).await;
        link.selected.extend(&wave);
        link.alter(link.selection()).await;
        self.look_at(link).await;
        for topic in wave {
            assert!(topics::exists(&link.copy, topic), "the next wave leaves out {topic}");
        }
        true
    }

    pub(super) async fn inspect(&mut self, link: &mut Link, command: &Command) -> bool {
        self.achieve(link, command).await;
        true
    }

    pub(super) async fn promote(&mut self, link: &mut Link) -> bool {
        let copied = link.topics_in(Phase::is_copying);
        if !copied.is_empty() {
            self.achieve(link, &Command::Promote(all_or_some(&copied))).await;
        }
        !copied.is_empty()
    }

    pub(super) async fn go_back(&mut self, link: &mut Link) -> bool {
        let promoted = link.topics_in(|it| !it.is_copying());
        if promoted.is_empty() {
            return false;
        }
        let topics = all_or_some(&promoted);
        let meant = Vec::from_iter(topics.clone().unwrap_or(promoted));
        let (topic, kind) = (random::pick(&meant), random::within(0..8));
        tracing::info!(link = link.name, ?topics, topic, kind, "SIM way back");
        match kind {
            0 => drop(self.write_back(link, topics, false).await),
            1 | 2 => self.prepare_and_cancel(link, topics, topic).await,
            3 => {
                let command = Command::Return { topics, is_final: true, translates: false };
                link.run(&command, Some(random::millis(200..2000))).await;
                self.cancel(link, None).await;
            }
            _ => {
                let is_idle = topics::phase(&link.copy, topic) == Some(Phase::Promoted);
                if kind == 4 && is_idle && topic != USERS && topics::exists(&link.source, topic) {
                    // A forgotten producer.
                    self.write_stray(&link.source, topic).await;
                    self.maybe_unequal.insert(topic);
                }
                self.write_back(link, topics, true).await;
            }
        }
        true
    }

    /// Cancels a preparation, which has often written a part of a transaction to the source.
    async fn prepare_and_cancel(&mut self, link: &mut Link, topics: Option<Names>, topic: Topic) {
        if !self.write_back(link, topics.clone(), false).await {
            return;
        }
        let open =
            if topics::has_transactions(topic) { Some(self.begin(topic).await) } else { None };
        random::pause(0..1000).await;
        self.cancel(link, topics).await;
        if let Some(producer) = open {
            self.end(topic, producer).await;
            self.observe(topic).await;
        }
        if !random::one_in(3) {
            self.write_late(link, topic).await;
        }
    }

    /// Promotes a topic, and cancels its return once that has written to the source. A late write
    /// then hides behind the return's offsets.
    pub(super) async fn rehearse_return(&mut self, link: &mut Link) -> bool {
        let all = link.topics_in(|it| matches!(it, Phase::Mirroring | Phase::Promoted));
        let all = Vec::from_iter(all.into_iter().filter(|it| self.keeps_late_writes(link, it)));
        if all.is_empty() {
            return false;
        }
        let topic = random::pick(&all);
        tracing::info!(link = link.name, topic, "SIM rehearsal");
        let (copy, names) = (Rc::clone(&link.copy), Some(Names::from([topic])));
        let is_in = |phase| topics::phase(&copy, topic) == Some(phase);
        if is_in(Phase::Mirroring) {
            self.achieve(link, &Command::Promote(names.clone())).await;
        }
        if !is_in(Phase::Promoted) || !self.write_back(link, names.clone(), false).await {
            return true;
        }
        self.write_burst(topic).await;
        self.observe(topic).await;
        random::pause(1000..2000).await;
        self.cancel(link, names).await;
        self.write_late(link, topic).await;
        true
    }

    /// Whether the source has the topic that was copied, and removes none of its records.
    fn keeps_late_writes(&self, link: &Link, topic: Topic) -> bool {
        ![USERS, EVENTS].contains(&topic)
            && topics::exists(&link.source, topic)
            && !self.recreated.contains(topic)
    }

    /// A forgotten producer writes to the source, but fewer records than the clients write here.
    async fn write_late(&mut self, link: &Link, topic: Topic) {
        if !self.keeps_late_writes(link, topic)
            || topics::phase(&link.copy, topic) != Some(Phase::Promoted)
        {
            return;
        }
        tracing::info!(topic, "SIM late write");
        self.write_burst(topic).await;
        self.observe(topic).await;
        self.write_stray(&link.source, topic).await;
        self.maybe_unequal.insert(topic);
        let exit = link.run(&Command::Wait, None).await;
        let late = exit.status.topics_with(|it| matches!(it, Cause::LateRecords { .. }));
        let is_reported = exit.result.is_err() && late.contains(topic);
        // After a failover, the command does not wait for a comparison.
        assert!(
            is_reported || exit.status.has_failed_over,
            "the status hides a late record: {:?}",
            exit.status
        );
    }

    /// Returns whether the command has succeeded. Otherwise its topics were broken, and are repaired.
    async fn write_back(&mut self, link: &mut Link, topics: Option<Names>, is_final: bool) -> bool {
        let (mut translates, mut failures) = (random::one_in(6), Vec::new());
        loop {
            let command = Command::Return { topics: topics.clone(), is_final, translates };
            let meant = &link.selected & &self.moved;
            let meant = Names::from_iter(meant.into_iter().filter(|it| command.covers(it)));
            if meant.is_empty() {
                return true;
            }
            self.maybe_translated.extend(meant.iter().filter(|_| translates));
            let exit = self.attempt(link, &command, failures.is_empty()).await;
            self.follow_return(link).await;
            let broken = self.true_reasons(link, &command, &exit);
            let may_differ = |name: &String| name == EVENTS || self.maybe_unequal.contains(&**name);
            match &exit.result {
                Ok(()) => return true,
                Err(Error::Failed(Failure::NeedsTranslation(names)))
                    if !translates && names.iter().all(may_differ) =>
                {
                    translates = true;
                    continue;
                }
                Err(_) if !broken.is_empty() => {
                    self.cancel(link, None).await;
                    self.repair(link, broken).await;
                    return false;
                }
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

    /// Ends the returns in progress, unless they end first.
    pub(super) async fn cancel(&mut self, link: &Link, topics: Option<Names>) {
        let command = Command::Cancel(topics);
        for attempt in 0.. {
            let mut returning = link.topics_in(Phase::is_writing_back);
            returning.retain(|it| command.covers(it));
            if returning.is_empty() {
                break;
            }
            // The cancellation aborts transactions at the source, and their markers take offsets.
            self.maybe_unequal.extend(returning.iter().filter(|it| topics::has_transactions(it)));
            let exit = self.attempt(link, &command, attempt == 0).await;
            assert!(attempt < ATTEMPTS, "{command:?} keeps failing: {:?}", exit.result);
        }
        self.follow_return(link).await;
    }

    /// Moves the clients of the returned topics, also if no command has seen the return's end.
    async fn follow_return(&mut self, link: &Link) {
        for topic in &link.topics_in(Phase::is_copying) & &self.moved {
            let is_translated = self.maybe_translated.contains(topic);
            if let Err(reason) = self.confirm_return(link, topic, is_translated).await {
                panic!("the return of {topic} has ended, but {reason}");
            }
            self.move_to_source(topic).await;
        }
    }
}
