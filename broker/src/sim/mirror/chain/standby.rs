//! The operations of a standby site: drills, and a failover with its failback.

use std::rc::Rc;

use controller::mirror::Phase;

use super::commands::{Command, Link};
use super::topics::{self, Names};
use super::{Chain, REVERSE};
use crate::sim::random;

impl Chain {
    /// Loses the source, perhaps with its last records, and works on the standby. Returns the
    /// topics that have failed over.
    async fn fail_over(&mut self, link: &Link, is_long: bool) -> Names {
        let is_abrupt = random::one_in(2);
        let early_cut = is_abrupt.then(|| self.run.disconnect());
        self.work_apart().await;
        let _cut = early_cut.unwrap_or_else(|| self.run.disconnect());
        self.note_interruption();
        self.insist(link, &Command::Failover).await.expect("a failover needs no topic");
        let failed_over = link.topics_in(|it| it == Phase::FailedOver);
        for &topic in &failed_over {
            self.moved.insert(topic);
            self.observe(topic).await;
        }
        if is_long || !random::one_in(3) {
            self.work_apart().await;
        }
        if is_long {
            self.outlast_retentions().await;
        }
        failed_over
    }

    /// The source's records count.
    pub(super) async fn drill(&mut self, link: &mut Link) -> bool {
        if link.topics_in(Phase::is_copying).is_empty() {
            return false;
        }
        tracing::info!(link = link.name, "SIM drill");
        let failed_over = self.fail_over(link, random::one_in(4)).await;
        self.follow_source(link, failed_over).await;
        true
    }

    /// The standby's records count, and the clients move back as the manual says.
    pub(super) async fn fail_back(&mut self, link: &mut Link) -> bool {
        tracing::info!(link = link.name, "SIM failback");
        self.cancel(link, None).await;
        self.achieve(link, &Command::Wait).await;
        if link.topics_in(Phase::is_copying).is_empty() {
            return false;
        }
        self.fail_over(link, !random::one_in(4)).await;
        let selected = link.topics_in(|_| true);
        let (source, copy) = (Rc::clone(&link.copy), Rc::clone(&link.source));
        let mut reverse = Link { name: REVERSE, source, copy, planned: Names::new(), selected };
        let mut settings = reverse.selection();
        settings.acls = Some(false);
        reverse.copy.create_named_link(REVERSE, settings).await;
        self.achieve(&mut reverse, &Command::Resync(None)).await;
        for command in [Command::Wait, Command::Verify] {
            if random::one_in(2) {
                self.achieve(&mut reverse, &command).await;
            }
        }
        self.achieve(&mut reverse, &Command::Promote(None)).await;
        reverse.delete().await;
        if random::one_in(2) {
            self.work().await;
        }
        self.follow_source(link, reverse.selected).await;
        true
    }

    /// Resyncs topics that the standby has written, and waits for the group offsets.
    async fn follow_source(&mut self, link: &mut Link, written: Names) {
        for &topic in &written {
            self.move_to_source(topic).await;
        }
        // Repairs may delete copies, or resync only some of them.
        for _ in 0..=written.len() {
            let left = &written & &link.topics_in(|it| !it.is_copying());
            if left.is_empty() {
                break;
            }
            if let Err(broken) = self.insist(link, &Command::Resync(Some(left))).await {
                self.repair(link, broken).await;
            }
        }
        for topic in written {
            let phase = topics::phase(&link.copy, topic);
            assert!(phase.is_none_or(Phase::is_copying), "no resync helps {topic}");
        }
        self.achieve(link, &Command::Wait).await;
    }
}
