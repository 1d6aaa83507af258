//! Elects a leader for a partition with an empty ISR by comparing the logs that brokers report.
//!
//! | state of the partition | the controller waits for | and elects |
//! | --- | --- | --- |
//! | an ELR member is up | a confirmed log, a second log, or [`GRACE_MS`] | the most complete member |
//! | the ELR is empty | the last known ELR, or every replica | the most complete replica |
//! | unclean election is enabled | the replicas that are up | the most complete replica |
//!
//! The second row follows the balanced unclean recovery of KIP-966.

use std::collections::BTreeMap;

use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId};

use super::Context;
use super::partition_change::{Election, PartitionChange, Rules};
use super::partitions::is_available;
use crate::facts::Cause;
use crate::image::{BrokerRegistration, PartitionImage, TopicImage};
use crate::log_report::{LogReport, LogReports, LogState, sends_reports};
use crate::records::MetadataRecord;

/// How long a recovered log waits for another one to compare with. Recovery cannot tell damage to
/// the last write before a power loss from an unfinished write; a second replica can.
const GRACE_MS: u64 = 5_000;

type Key = (TopicId, PartitionIndex);

#[derive(Clone, Copy, Debug)]
struct Candidate {
    id: BrokerId,
    broker_epoch: BrokerEpoch,
    log: LogReport,
    /// When the broker first reported in this leader epoch.
    since_ms: u64,
}

impl Candidate {
    /// A log with a greater position has every committed record of a log with a smaller one.
    fn position(&self) -> (LeaderEpoch, Offset) {
        (self.log.last_epoch, self.log.end)
    }

    /// Whether this replica holds committed records that the other lacks.
    fn exposes(&self, other: &Self) -> bool {
        self.log.high_watermark > other.log.end && self.position() > other.position()
    }
}

/// The latest reports of each broker. Brokers repeat them, so a new controller needs no history.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reports(BTreeMap<BrokerId, BTreeMap<Key, Candidate>>);

impl Reports {
    pub(super) fn replace(&mut self, broker: &BrokerRegistration, logs: LogReports, now_ms: u64) {
        let before = self.0.remove(&broker.id).unwrap_or_default();
        let candidates = logs.into_iter().map(|(key, log)| {
            let same = before.get(&key).filter(|known| {
                known.broker_epoch == broker.epoch && known.log.leader_epoch == log.leader_epoch
            });
            let since_ms = same.map_or(now_ms, |known| known.since_ms);
            (key, Candidate { id: broker.id, broker_epoch: broker.epoch, log, since_ms })
        });
        self.0.insert(broker.id, candidates.collect());
    }
}

/// The current reports about one partition, in assignment order.
struct Comparison<'a, 'c> {
    context: &'a Context<'c>,
    topic: &'a TopicImage,
    index: PartitionIndex,
    partition: &'a PartitionImage,
    intact: Vec<Candidate>,
    damaged: Vec<Candidate>,
}

/// Among equal logs the preferred replica wins.
fn most_complete(candidates: &[Candidate]) -> Option<Candidate> {
    candidates.iter().rev().copied().max_by_key(Candidate::position)
}

impl<'a, 'c> Comparison<'a, 'c> {
    fn of(context: &'a Context<'c>, reports: &Reports, key: Key) -> Option<Self> {
        let topic = context.image.topics().by_id(key.0)?;
        let partition = topic.partition(key.1).filter(|partition| partition.leader.is_none())?;
        let current = partition.replicas.iter().filter_map(|id| {
            let candidate = *reports.0.get(id)?.get(&key)?;
            let is_current = candidate.log.leader_epoch == partition.leader_epoch
                && candidate.broker_epoch == context.image.broker(*id)?.epoch;
            is_current.then_some(candidate)
        });
        let (damaged, mut intact): (Vec<_>, Vec<_>) =
            current.partition(|candidate| candidate.log.state == LogState::Damaged);
        intact.retain(|candidate| is_available(context, partition, candidate.id));
        Some(Self { context, topic, index: key.1, partition, intact, damaged })
    }

    fn has_intact_log(&self, id: BrokerId) -> bool {
        self.intact.iter().any(|candidate| candidate.id == id)
    }

    /// Whether a replica is up and its report is still to come.
    fn is_expected(&self, id: BrokerId) -> bool {
        is_available(self.context, self.partition, id)
            && self.context.image.broker(id).is_some_and(sends_reports)
            && !self.has_intact_log(id)
    }

    fn has_responded(&self, id: &BrokerId) -> bool {
        self.context.image.broker(*id).is_none_or(|it| it.is_active() && !self.is_expected(*id))
    }

    fn choose(&self, rules: Rules<'_>, now_ms: u64) -> Option<Candidate> {
        let partition = self.partition;
        let best = most_complete(&self.intact)?;
        let has_waited = |candidate: &Candidate| now_ms >= candidate.since_ms + GRACE_MS;
        let none_expected = !partition.replicas.iter().any(|id| self.is_expected(*id));

        let mut eligible = self.intact.clone();
        eligible.retain(|it| partition.elr.contains(&it.id) || partition.isr.contains(&it.id));
        // A demoted broker leads only if it alone can, or if it has committed records that others lack.
        let is_demoted = |id: BrokerId| rules.facts.has(id, Cause::Demoted);
        let may_lead =
            |id: &BrokerId| self.has_intact_log(*id) || self.is_expected(*id) && !has_waited(&best);
        if partition.elr.iter().any(|id| !is_demoted(*id) && may_lead(id)) {
            eligible.retain(|it| !is_demoted(it.id));
        }
        if let Some(chosen) = most_complete(&eligible) {
            let all_responded = partition.elr.iter().all(|id| self.has_responded(id));
            if best.exposes(&chosen) {
                return (all_responded || rules.unclean_election).then_some(best);
            }
            let is_decided = eligible.len() > 1
                || chosen.log.state == LogState::Confirmed
                || all_responded && none_expected
                || has_waited(&chosen);
            return is_decided.then_some(chosen);
        }

        let is_allowed = rules.unclean_election || self.may_recover_with(&best);
        (is_allowed && (none_expected || has_waited(&best))).then_some(best)
    }

    /// Whether no replica that is down or damaged can hold more than `best`.
    fn may_recover_with(&self, best: &Candidate) -> bool {
        let last_known = &self.partition.last_known_elr;
        // Above its high watermark, `best` may hold other records than the damaged log.
        let is_covered =
            |it: &Candidate| last_known.contains(&it.id) && it.log.end <= best.log.high_watermark;
        let intact = last_known.iter().filter(|id| self.has_intact_log(**id)).count();
        // One log that lost records proves nothing about the replicas that left the ISR earlier.
        let awaited = if intact > 1 { last_known } else { &self.partition.replicas };
        self.partition.isr.is_empty()
            && self.partition.elr.is_empty()
            && awaited.iter().all(|id| self.has_responded(id))
            && (intact > 0 || self.damaged.iter().any(is_covered))
    }

    fn elect(&self, leader: BrokerId, rules: Rules<'_>) -> Option<MetadataRecord> {
        let place = (self.index, self.partition);
        let mut change = PartitionChange::new(self.topic.id(), place, rules, |id| id == leader);
        // The election of an ELR member is still clean.
        change.election = Election::Unclean;
        let is_exposed = |it: &&Candidate| self.intact.iter().any(|other| other.exposes(it));
        let mut exposed = self.intact.iter().filter(is_exposed).map(|it| it.id);
        change.unclean_shutdown = exposed.find(|id| self.partition.elr.contains(id));
        change.build().map(MetadataRecord::PartitionChange)
    }
}

/// The elections that a broker's latest reports make possible.
pub(crate) fn elect(
    context: &Context<'_>,
    reports: &Reports,
    broker: BrokerId,
    now_ms: u64,
) -> Vec<MetadataRecord> {
    let reported = reports.0.get(&broker).into_iter().flat_map(BTreeMap::keys);
    let elect = |key: &Key| {
        let comparison = Comparison::of(context, reports, *key)?;
        let rules = Rules::of(context, comparison.topic);
        let chosen = comparison.choose(rules, now_ms)?;
        if !comparison.partition.elr.contains(&chosen.id) {
            tracing::warn!(
                topic = %comparison.topic.name(),
                partition = %key.1,
                leader = %chosen.id,
                log_end_offset = %chosen.log.end,
                "unclean leader election: no replica is known to be complete, elected the most \
                 complete log"
            );
        }
        comparison.elect(chosen.id, rules)
    };
    reported.filter_map(elect).collect()
}

/// An operator's unclean election: the most complete log that is up, without waiting.
pub(super) fn force(context: &Context<'_>, reports: &Reports, key: Key) -> Option<MetadataRecord> {
    let comparison = Comparison::of(context, reports, key)?;
    let partition = comparison.partition;
    let any = partition.replicas.iter().copied().find(|id| is_available(context, partition, *id));
    let leader = most_complete(&comparison.intact).map(|best| best.id).or(any)?;
    comparison.elect(leader, Rules::of(context, comparison.topic))
}

#[cfg(test)]
#[path = "recovery_tests.rs"]
mod tests;
