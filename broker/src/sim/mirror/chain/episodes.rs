//! What a hosted source does for a while, and what a mirror must do meanwhile.

use std::rc::Rc;
use std::time::Duration;

use controller::mirror::Phase;
use kelda_client::mirror::Failure;
use tokio::time::sleep;

use super::access::{self, TOPIC};
use super::commands::{Command, Error, Link};
use super::contents::Contents;
use super::service::{Episode, SHOWN_RETENTION_MS};
use super::topics::{self, EVENTS, EXTRA, LOCAL, NOISE, Names, USERS};
use super::{Chain, NOISY};
use crate::sim::checks::{eventually, within};
use crate::sim::client::ensure;
use crate::sim::coverage::Case;
use crate::sim::random;

/// Longer than a mirror needs to notice that it gets no records.
const SILENT_TIME: Duration = Duration::from_secs(32);
/// The longest pause that a mirror makes at a response's request.
const THROTTLE_MAX: Duration = Duration::from_secs(60);
/// Several throttled responses.
const SLOW_LIMIT: Duration = Duration::from_secs(300);
/// Several runs of retention and of the cleaner.
const CLEANING_TIME: Duration = Duration::from_secs(3);

impl Chain {
    pub(super) async fn run_episode(&mut self, links: &mut [Link]) {
        for link in links.iter_mut() {
            self.achieve(link, &Command::Wait).await;
        }
        let copies = Names::from_iter(links.iter().flat_map(|it| it.topics_in(Phase::is_copying)));
        match random::within(0..12) {
            0 => self.withhold_records(links, &copies).await,
            1 => self.throttle(&copies).await,
            2 | 3 => self.retain_by_arrival(&links[1]).await,
            4..7 => self.send_extreme_responses(links).await,
            7..10 => self.send_extreme_batches().await,
            _ => self.deny_to_role(&links[random::pick(&[0, 1])]).await,
        }
        self.service.episode.take();
        for link in links {
            self.achieve(link, &Command::Wait).await;
        }
        self.access.is_misreported.set(false);
    }

    fn begin_episode(&self, episode: Episode, case: Case) {
        tracing::info!(?episode, "SIM episode");
        case.count();
        self.service.episode.set(Some(episode));
    }

    async fn withhold_records(&mut self, links: &[Link], copies: &Names) {
        self.begin_episode(Episode::NoRecords, Case::EmptyFetches);
        self.note_interruption();
        self.work_apart().await;
        sleep(SILENT_TIME).await;
        for &topic in copies.iter().filter(|it| ![USERS, EVENTS].contains(it)) {
            let copy = Contents::read(&self.run.mirror, topic).await.expect("a copy");
            if let Err(reason) = copy.is_prefix_of(&self.expected[topic]) {
                panic!("empty responses make a gap: {reason}");
            }
            let link = links.iter().find(|it| it.selected.contains(topic)).expect("a link");
            let status = link.run(&Command::Wait, Some(CLEANING_TIME)).await.status;
            let is_named =
                status.partitions().any(|(of, it)| of.name == topic && it.problem.is_some());
            assert!(is_named, "no problem names {topic}");
        }
    }

    /// The copy advances while the throttle lasts.
    async fn throttle(&mut self, copies: &Names) {
        self.begin_episode(Episode::Throttle, Case::Throttle);
        self.note_interruption();
        self.work_apart().await;
        self.await_ends("a throttled source is not copied", copies).await;
        self.service.episode.take();
        // The late responses that are on their way.
        sleep(Duration::from_secs(20)).await;
    }

    /// Waits until the copies that no delay can stop have their source's end.
    async fn await_ends(&self, failure: &str, copies: &Names) {
        for &topic in copies.iter().filter(|it| ![USERS, EVENTS].contains(it)) {
            let ends = |it: &Contents| Vec::from_iter(it.logs.iter().map(|it| it.end));
            within(SLOW_LIMIT, failure, async || {
                let copy = Contents::read(&self.run.mirror, topic).await.expect("a copy");
                ensure!(ends(&copy) == ends(&self.expected[topic]), "{topic} lags");
                Ok(())
            })
            .await;
        }
    }

    async fn retain_by_arrival(&mut self, link: &Link) {
        let has_records = |it: &Contents| it.logs.iter().any(|it| !it.records.is_empty());
        if !link.topics_in(Phase::is_copying).contains(EXTRA) || !has_records(&self.expected[EXTRA])
        {
            return;
        }
        self.begin_episode(Episode::RetentionByArrival, Case::RetentionByArrival);
        link.run(&Command::Wait, None).await;
        let copy = Contents::read(&link.copy, EXTRA).await.expect("a copy");
        assert_eq!(copy.configs["retention.ms"], SHOWN_RETENTION_MS);
        sleep(CLEANING_TIME).await;
        let copy = Contents::read(&link.copy, EXTRA).await.expect("a copy");
        if let Err(reason) = copy.equals(&self.expected[EXTRA]) {
            panic!("the copy expires what its source keeps: {reason}");
        }
        let result = link.run(&Command::Promote(Some([EXTRA].into())), None).await.result;
        let is_refused = matches!(result, Err(Error::Failed(Failure::Unaccepted(_))));
        assert!(is_refused, "a promotion hides what retention deletes: {result:?}");
    }

    /// The standby's own topic takes writes for as long as `work` runs.
    async fn write_locally_during(&mut self, work: impl Future<Output = ()> + 'static) {
        let (work, standby) = (tokio::task::spawn_local(work), Rc::clone(&self.run.mirror));
        while !work.is_finished() {
            self.write_stray(&standby, LOCAL).await;
            random::pause(200..600).await;
        }
    }

    async fn send_extreme_responses(&mut self, links: &[Link]) {
        self.begin_episode(Episode::ExtremeResponses, Case::ExtremeResponses);
        self.access.is_misreported.set(true);
        self.note_interruption();
        self.work_apart().await;
        let own = links.to_vec();
        self.write_locally_during(async move {
            for link in own {
                // New connections send every kind of request.
                link.set_paused(true).await;
                link.set_paused(false).await;
                link.run(&Command::Wait, Some(random::millis(1000..4000))).await;
            }
        })
        .await;
        self.service.episode.take();
        if self.service.has_throttled.take() {
            sleep(THROTTLE_MAX).await;
        }
        // A false offset in a Produce response stops a return.
        for link in links {
            self.cancel(link, None).await;
        }
    }

    /// A source with such batches has no exact copy. What the copy has must be an ordinary log.
    async fn send_extreme_batches(&mut self) {
        let (source, copy) = (Rc::clone(&self.run.source), Rc::clone(&self.run.mirror));
        self.begin_episode(Episode::ExtremeBatches, Case::ExtremeBatches);
        topics::create(&source, NOISE, 1).await;
        let (planned, selected) = (Names::new(), Names::from([NOISE]));
        let link = Link { name: NOISY, source, copy, planned, selected };
        let mut settings = link.selection();
        (settings.groups, settings.acls) = (Some(String::new()), Some(false));
        link.copy.create_named_link(NOISY, settings).await;
        for _ in 0..random::within(4..12) {
            self.write_burst(NOISE).await;
            self.write_locally_during(random::pause(0..300)).await;
        }
        eventually("no copy", async || {
            ensure!(topics::phase(&link.copy, NOISE).is_some(), "{NOISE}");
            Ok(())
        })
        .await;
        self.write_locally_during(sleep(CLEANING_TIME)).await;
        link.run(&Command::Failover, None).await.result.expect("a failover needs no source");
        for _ in 0..2 {
            self.write_stray(&link.copy, NOISE).await;
            sleep(CLEANING_TIME).await;
            let log = &Contents::settled(&link.copy, NOISE).await.expect("a copy").logs[0];
            let last = log.records.last().filter(|it| it.offset + 1 == log.end);
            assert!(last.is_some(), "a write after the failover is lost: {log:?}");
        }
        link.delete().await;
        for site in [&link.copy, &link.source] {
            topics::delete(site, NOISE).await;
        }
    }

    async fn deny_to_role(&mut self, link: &Link) {
        let copies = Vec::from_iter(link.topics_in(Phase::is_copying));
        if copies.is_empty() || !self.access.is_copied {
            return;
        }
        Case::DeniedRole.count();
        let resource = (TOPIC, random::pick(&copies));
        let acls = access::denied_to_role(resource);
        for acl in &acls {
            self.access.set(&link.source, acl, true).await;
        }
        let result = link.run(&Command::Wait, None).await.result;
        if let Err(reason) = self.access.compare(&self.run, resource) {
            panic!("a DENY for a role has no effect: {reason}");
        }
        assert!(matches!(result, Err(Error::Problems(_))), "no held ALLOW is reported: {result:?}");
        self.access.set(&link.source, &acls[0], false).await;
    }
}
