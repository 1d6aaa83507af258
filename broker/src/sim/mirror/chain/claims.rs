//! What each command claims with its success, checked against both clusters. The status counts only
//! for what it names as an exception.

use std::rc::Rc;

use controller::mirror::{self, Cause, GroupHome, Phase};
use kelda_client::mirror::MirrorStatus;

use super::access::{GROUP, TOPIC};
use super::commands::{Command, Exit, Link};
use super::contents::Contents;
use super::topics::{self, GROUPS, Topic, USERS};
use super::traffic::is_stray;
use super::{Chain, REVERSE, groups};
use crate::sim::client::{Outcome, ensure};

impl Chain {
    /// The clusters must be disconnected, so that the mirror cannot make a claim true afterwards.
    pub(super) async fn confirm(&self, link: &Link, command: &Command, exit: &Exit) {
        for &topic in link.selected.iter().filter(|it| command.covers(it)) {
            let is_own = exit.operation.topics().contains(topic);
            let confirmed = match command {
                Command::Wait | Command::Verify | Command::Promote(_) => {
                    self.confirm_copy(link, (command, &exit.status), topic).await
                }
                Command::Failover => self.confirm_failover(link, &exit.status, topic).await,
                Command::Resync(named) if is_own || named.is_some() => {
                    self.confirm_resync(link, topic).await
                }
                Command::Return { is_final: true, .. } if self.moved.contains(topic) => {
                    let is_translated = exit.operation.translated().contains(topic)
                        || !is_own && self.maybe_translated.contains(topic);
                    self.confirm_return(link, topic, is_translated).await
                }
                Command::Cancel(_) if is_own => confirm_cancellation(link, topic).await,
                _ => Ok(()),
            };
            if let Err(reason) = confirmed {
                let status = &exit.status;
                panic!(
                    "{command:?} of {} succeeds, but in {topic}: {reason}; {status:?}",
                    link.name
                );
            }
        }
    }

    /// Whether the link's own cluster was already the one that counts before the command.
    pub(super) fn is_cut(&self, link: &Link, topic: Topic) -> bool {
        Rc::ptr_eq(&self.site_of(topic), &link.copy)
    }

    async fn confirm_copy(
        &self,
        link: &Link,
        (command, status): (&Command, &MirrorStatus),
        topic: Topic,
    ) -> Outcome {
        let phase = topics::phase(&link.copy, topic);
        if self.is_cut(link, topic) {
            return Ok(());
        }
        let Some(source) = Contents::read(&link.source, topic).await else {
            ensure!(phase.is_none(), "it hides that the source has deleted the topic");
            return Ok(());
        };
        source
            .equals(&self.expected[topic])
            .map_err(|it| format!("the source has changed: {it}"))?;
        ensure!(phase.is_some(), "it leaves out the topic");
        let copy = Contents::read(&link.copy, topic).await.expect("a copy");
        copy.has_partitions_of(&source)?;
        copy.has_configs_of(&source)?;
        if link.name != REVERSE {
            self.confirm_access(link, status, topic)?;
            confirm_group_configs(link, status, topic).await?;
        }
        if matches!(command, Command::Verify) {
            return copy.is_prefix_of(&source);
        }
        let is_promotion = matches!(command, Command::Promote(_));
        ensure!(!is_promotion || phase == Some(Phase::Promoted), "it leaves out the topic");
        copy.equals(&source)?;
        for (key, offset) in copy.offsets.iter().filter(|it| !source.offsets.contains_key(it.0)) {
            let extra = Cause::ExtraOffsets { topic: topic.to_owned() }.of_group(key.0);
            let skips = copy.logs[key.1].records.first().is_some_and(|it| it.offset < *offset);
            // A group that has moved here keeps what it has read here.
            let is_named = status.differences.contains(&extra)
                || status.groups.get(key.0) == Some(&GroupHome::Here);
            ensure!(!skips || is_named, "{key:?} skips to {offset}, which the source lacks");
        }
        Ok(())
    }

    fn confirm_access(&self, link: &Link, status: &MirrorStatus, topic: Topic) -> Outcome {
        for (group, _) in GROUPS {
            // Another mirror of the group may not have followed the source yet.
            let is_named = status.differences.contains(&Cause::ExtraAcls.of_group(group));
            // The mirror may have released a deleted group since the status was read.
            let home = mirror::home(&link.copy.cluster.metadata.image(), link.name, group);
            let is_held = status.groups.get(group) == Some(&GroupHome::Source) && home.is_some();
            if is_held && !is_named {
                self.access.compare(&self.run, (GROUP, group))?;
            }
        }
        self.access.compare(&self.run, (TOPIC, topic))
    }

    async fn confirm_failover(&self, link: &Link, status: &MirrorStatus, topic: Topic) -> Outcome {
        let Some(source) = self.expected.get(topic).filter(|_| !self.is_cut(link, topic)) else {
            return Ok(());
        };
        let Some(phase) = topics::phase(&link.copy, topic) else {
            // The mirror need not have seen a topic that the source has created lately.
            let is_named =
                status.topics_with(|_| true).contains(topic) || !topics::exists(&link.copy, topic);
            ensure!(is_named, "it leaves out the topic");
            return Ok(());
        };
        ensure!(phase == Phase::FailedOver, "the topic is {phase:?}");
        if self.recreated.contains(topic) {
            return Ok(());
        }
        let copy = Contents::settled(&link.copy, topic).await.expect("a copy");
        for (_, it) in status.partitions().filter(|(of, _)| of.name == topic) {
            let (index, cut) = (it.partition as usize, it.cut.ok_or("it reports no cut")?);
            if topics::has_earlier_cut(&link.copy, (topic, it.partition)) {
                // The records beyond it are this cluster's own, and may have replaced live keys.
                // Once retention has passed it, the cut is too high and nothing below it is left.
                if topic != USERS && cut > it.log_start {
                    copy.equals_below(source, index, cut)?;
                }
                continue;
            }
            // A transaction that was open at the cut is aborted, and its marker follows the cut.
            let log = &copy.logs[index];
            let after_last = log.records.last().map_or(0, |it| it.offset + 1);
            ensure!(after_last <= cut, "partition {index} has records beyond its cut {cut}");
            copy.equals_below(source, index, if log.end > cut { after_last } else { cut })?;
            for (key, offset) in copy.offsets.iter().filter(|(key, _)| key.1 == index) {
                let limit = source.offsets.get(key).map_or(log.end, |it| log.end.min(*it));
                ensure!(*offset <= limit, "{key:?} skips the offsets {limit} to {offset}");
            }
        }
        Ok(())
    }

    async fn confirm_resync(&self, link: &Link, topic: Topic) -> Outcome {
        let phase = topics::phase(&link.copy, topic);
        ensure!(phase == Some(Phase::Mirroring), "the topic is {phase:?}");
        let source = Contents::read(&link.source, topic).await.ok_or("the source lacks it")?;
        Contents::read(&link.copy, topic).await.expect("a copy").is_prefix_of(&source)
    }

    pub(super) async fn confirm_return(
        &self,
        link: &Link,
        topic: Topic,
        is_translated: bool,
    ) -> Outcome {
        let phase = topics::phase(&link.copy, topic);
        ensure!(phase == Some(Phase::Mirroring), "the topic is {phase:?}");
        let source = Contents::read(&link.source, topic).await.ok_or("the source lacks it")?;
        match is_translated {
            true => source.translates(&self.expected[topic], is_stray),
            false => source.equals(&self.expected[topic]),
        }
    }
}

async fn confirm_group_configs(link: &Link, status: &MirrorStatus, topic: Topic) -> Outcome {
    for (group, _) in GROUPS.iter().filter(|it| it.1.contains(&topic)) {
        if status.groups.get(*group) == Some(&GroupHome::Source) {
            let ours = groups::config(&link.copy, group).await;
            let theirs = groups::config(&link.source, group).await;
            ensure!(ours == theirs, "{group} has the group config {ours} in place of {theirs}");
        }
    }
    Ok(())
}

async fn confirm_cancellation(link: &Link, topic: Topic) -> Outcome {
    let phase = topics::phase(&link.copy, topic);
    ensure!(phase == Some(Phase::Promoted), "the topic is {phase:?}");
    let source = Contents::read(&link.source, topic).await;
    ensure!(!source.is_some_and(|it| it.has_open_transaction()), "a transaction stays open");
    Ok(())
}
