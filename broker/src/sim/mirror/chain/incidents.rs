//! What happens to a mirror between its operator's plans: outages, pauses, and changes at the source.

use controller::mirror::{self, GroupHome, Phase};

use super::commands::{Command, Link};
use super::contents::Contents;
use super::topics::{self, GROUP_RESOURCE, GROUPS, JOBS, Names, ORDERS, TOPIC_RESOURCE, Topic};
use super::{Chain, groups};
use crate::sim::checks::eventually;
use crate::sim::random;

const PARTITIONS_MAX: i32 = 3;

fn one_of(names: Names) -> Option<Topic> {
    (!names.is_empty()).then(|| random::pick(&Vec::from_iter(names)))
}

impl Chain {
    pub(super) async fn create_at_source(&mut self, topic: Topic) {
        topics::create(&self.run.source, topic, if topic == ORDERS { 2 } else { 1 }).await;
        if topics::phase(&self.run.mirror, topic).is_some() {
            self.recreated.insert(topic);
        }
        self.observe(topic).await;
    }

    /// An outage or a pause, which often outlasts the short retentions.
    pub(super) async fn interrupt(&mut self, link: &mut Link) -> bool {
        let cut = random::one_in(2).then(|| self.run.disconnect());
        tracing::info!(link = link.name, is_outage = cut.is_some(), "SIM interruption");
        self.note_interruption();
        if cut.is_none() {
            link.set_paused(true).await;
        }
        self.work_apart().await;
        if cut.is_none() {
            let command = random::pick(&[Command::Wait, Command::Verify]);
            let exit = self.attempt(link, &command, false).await;
            // After a failover, nothing is left to wait for.
            let is_idle =
                exit.status.has_failed_over && link.topics_in(Phase::is_copying).is_empty();
            assert!(exit.result.is_err() || is_idle, "{command:?} succeeds on a paused mirror");
        }
        if !random::one_in(4) {
            self.outlast_retentions().await;
        }
        match cut {
            Some(cut) => drop(cut),
            None => link.set_paused(false).await,
        }
        if random::one_in(2) {
            self.look_at(link).await;
        }
        true
    }

    /// The source deletes a topic, and mostly creates it again.
    pub(super) async fn remove_topic(&mut self, link: &mut Link) -> bool {
        let mut candidates = link.topics_in(|it| !it.is_writing_back());
        candidates.retain(|it| topics::exists(&link.source, it));
        let Some(topic) = one_of(candidates) else { return false };
        let is_recreated = !random::one_in(3);
        tracing::info!(topic, is_recreated, "SIM source deletes a topic");
        topics::delete(&link.source, topic).await;
        if is_recreated {
            random::pause(random::pick(&[0..1, 0..2000])).await;
            self.create_at_source(topic).await;
        }
        self.observe(topic).await;
        self.work().await;
        if is_recreated || random::one_in(4) {
            self.await_other_offsets(link, topic).await;
        }
        true
    }

    /// While one topic is broken, the groups' offsets in the others still follow the source.
    async fn await_other_offsets(&self, link: &Link, broken: Topic) {
        let others = &(&link.topics_in(Phase::is_copying) - &self.maybe_stale) - &self.recreated;
        for topic in others.into_iter().filter(|it| *it != broken) {
            let Some(expected) = self.expected.get(topic) else { continue };
            eventually(&format!("one topic blocks the group offsets of {topic}"), async || {
                Contents::read(&link.copy, topic).await.expect("a copy").has_offsets_of(expected)
            })
            .await;
        }
    }

    /// The source adds a partition, or changes a config or ACLs, right before a command.
    pub(super) async fn change_topic(&mut self, link: &mut Link) -> bool {
        let mut candidates = &link.selected - &self.moved;
        candidates.retain(|it| topics::exists(&link.source, it));
        let Some(topic) = one_of(candidates) else { return false };
        let count = topics::partition_count(&link.source, topic) + 1;
        tracing::info!(topic, "SIM source changes a topic");
        if random::one_in(3) {
            self.access.change(&link.source).await;
        } else if count <= PARTITIONS_MAX && random::one_in(2) {
            topics::grow(&link.source, topic, count).await;
        } else {
            let (name, values) = random::pick(&[
                ("max.message.bytes", (100_000, 1_000_000)),
                ("min.insync.replicas", (3, 4)),
            ]);
            let value = random::within(values.0..values.1).to_string();
            let value = (!random::one_in(4)).then_some(&*value);
            topics::configure(&link.source, (TOPIC_RESOURCE, topic), (name, value)).await;
        }
        self.observe(topic).await;
        match random::within(0..4) {
            0 => self.achieve(link, &Command::Wait).await,
            1 => self.achieve(link, &Command::Verify).await,
            2 => drop(self.promote(link).await),
            _ => {}
        }
        true
    }

    /// The source deletes a group or some of its offsets, and the group later commits again.
    pub(super) async fn delete_offsets(&mut self, link: &mut Link) -> bool {
        let Some(topic) = one_of(link.topics_in(Phase::is_copying)) else { return false };
        self.achieve(link, &Command::Wait).await;
        let image = link.copy.cluster.metadata.image();
        let readers = Vec::from_iter(GROUPS.into_iter().filter(|(group, topics)| {
            // The operator waits for only this link.
            let is_own = *group == JOBS || topics.iter().all(|it| link.planned.contains(it));
            is_own
                && topics.contains(&topic)
                && topics.iter().all(|it| !self.moved.contains(it))
                && mirror::home(&image, link.name, group) == Some(GroupHome::Source)
        }));
        if readers.is_empty() || !link.selected.contains(topic) {
            return true;
        }
        let (group, topics) = random::pick(&readers);
        tracing::info!(group, topic, "SIM source deletes offsets");
        groups::delete(&link.source, group, topic).await;
        for topic in topics {
            self.observe(topic).await;
        }
        self.achieve(link, &Command::Wait).await;
        let copy = Contents::read(&link.copy, topic).await;
        let kept = copy.and_then(|it| it.offsets.get(&(group, 0)).copied());
        assert!(kept.is_none(), "{group} keeps the deleted offset {kept:?} in {topic}");
        self.work().await;
        true
    }

    /// The source sets or removes a group's config.
    pub(super) async fn configure_group(&mut self, link: &mut Link) -> bool {
        let Some(topic) = one_of(link.topics_in(Phase::is_copying)) else { return false };
        let readers = Vec::from_iter(GROUPS.into_iter().filter(|it| it.1.contains(&topic)));
        let group = random::pick(&readers).0;
        tracing::info!(group, "SIM source configures a group");
        let value = random::within(6..10).to_string();
        for value in [Some(&*value), None].into_iter().take(random::pick(&[1, 1, 2])) {
            topics::configure(&link.source, (GROUP_RESOURCE, group), (groups::CONFIG, value)).await;
            groups::config(&link.source, group).await;
            self.achieve(link, &Command::Wait).await;
        }
        true
    }
}
