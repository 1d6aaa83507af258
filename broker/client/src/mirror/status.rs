//! The status of a mirror as a broker reports it, and the problems that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use controller::mirror::{Cause, Difference, GroupHome, LinkSettings, Phase, Severity};
use serde::{Deserialize, Serialize};

use super::is_default;

/// One link. `kelda mirror status --json` prints a list of these.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorStatus {
    /// The link's name.
    pub name: String,
    /// The operator's choices.
    pub settings: LinkSettings,
    /// A promotion is in progress.
    pub is_promoting: bool,
    /// Why the last promotion changed nothing.
    pub promotion_failure: Option<String>,
    /// A verification is in progress.
    pub is_verifying: bool,
    /// A pause or a failover has ended the last verification.
    pub is_verification_cancelled: bool,
    /// The source has selected partitions that do not exist here yet.
    pub awaits_partitions: bool,
    /// The source no longer counts.
    pub has_failed_over: bool,
    /// What the current promotion or return waits for.
    pub awaited: Option<String>,
    /// The age of the source's metadata.
    pub contact_age_ms: Option<u64>,
    /// The records that the copy was known to lack when the source became unreachable.
    pub lag_at_outage: Option<u64>,
    /// The age of the oldest group offsets.
    pub offsets_age_ms: Option<u64>,
    /// What keeps the brokers from their work, including the serious `differences`.
    pub problems: Vec<BrokerProblem>,
    /// Selected topics that exist here, and are not copied until a resync.
    pub conflicts: Vec<String>,
    /// By name.
    pub topics: Vec<TopicStatus>,
    /// The home of each group.
    pub groups: BTreeMap<String, GroupHome>,
    /// The groups that are here, with the topics in which their offsets still follow the source.
    pub following_groups: BTreeMap<String, Vec<String>>,
    /// How the copy differs from its source, apart from the lag.
    pub differences: Vec<Difference>,
    /// Whether all brokers take part in that comparison, which earlier releases lack.
    pub compares: bool,
    /// Whether all brokers know the risks that a promotion may accept.
    pub checks_risks: bool,
    /// `None` until every broker has compared since its start.
    pub comparison: Option<Comparison>,
    /// The same without a registry outside the source, if its last comparison has found nothing
    /// missing. A promotion ends with a new one, and need not wait for another.
    #[serde(skip_serializing_if = "is_default")]
    pub comparison_without_schemas: Option<Comparison>,
    /// The metadata that the responding broker has.
    pub metadata_offset: Option<i64>,
    /// After a refresh, the metadata that the controller has, if it has responded.
    #[serde(skip_serializing_if = "is_default")]
    pub decided_offset: Option<i64>,
}

/// When the oldest part of a comparison began.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Comparison {
    /// The time since then.
    pub age_ms: u64,
    /// The metadata that its broker had then.
    pub metadata_offset: i64,
}

/// A problem, and the brokers that have it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BrokerProblem {
    /// For an operator.
    pub text: String,
    /// Their ids.
    pub brokers: Vec<i32>,
}

/// One topic of a link.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct TopicStatus {
    /// The same on both sides.
    pub name: String,
    /// Which side writes.
    pub phase: Phase,
    /// The records that the source has beyond the cut.
    pub late_records: Option<u64>,
    /// What ends the return of a promoted topic at equal offsets, and the least time until then.
    #[serde(default, skip_serializing_if = "is_default")]
    pub return_limit: Option<(ReturnLimit, Option<u64>)>,
    /// The bucket may have records that no disk has.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_tiered: bool,
    /// By index.
    pub partitions: Vec<PartitionStatus>,
}

/// What removes the first record after a cut.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReturnLimit {
    /// `retention.ms`.
    Retention,
    /// `retention.bytes`, at a time that depends on the producers.
    Size,
    /// The cleaner, once it no longer waits for a return.
    Compaction,
}

/// What the leader of a partition does for its link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// No leader has reported.
    #[default]
    Offline,
    /// It has not confirmed yet that the source has its last records.
    Checking,
    /// It follows the source.
    Copying,
    /// It retries after a problem.
    Waiting,
    /// The link is paused.
    Paused,
    /// It needs an operator.
    Stopped,
    /// It replaces the records that the source lacks.
    Resyncing,
    /// It serves producers.
    Writable,
    /// It writes records to the source.
    Returning,
    /// The source has all of its records.
    Returned,
}

impl fmt::Display for CopyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// A partition as its leader reports it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionStatus {
    /// Its index.
    pub partition: i32,
    /// What the leader does.
    pub state: CopyState,
    /// The leader's epoch.
    pub leader_epoch: i32,
    /// The local log start offset, of both tiers.
    pub log_start: i64,
    /// The local log end offset.
    pub log_end: i64,
    /// The local high watermark.
    pub high_watermark: i64,
    /// The local last stable offset.
    pub last_stable: i64,
    /// The source's log start offset, when the leader last saw it.
    #[serde(skip_serializing_if = "is_default")]
    pub source_start: Option<i64>,
    /// The source's high watermark. In a return, the local offset below which it has all records.
    #[serde(skip_serializing_if = "is_default")]
    pub source_end: Option<i64>,
    /// The epoch of the source's leader that has confirmed the last records.
    #[serde(skip_serializing_if = "is_default")]
    pub source_epoch: Option<i32>,
    /// The records that the other side lacks, if that is known.
    pub lag: Option<u64>,
    /// The copy has all that the source had this long ago.
    #[serde(skip_serializing_if = "is_default")]
    pub lag_ms: Option<u64>,
    /// The first offset that this cluster has written.
    #[serde(skip_serializing_if = "is_default")]
    pub cut: Option<i64>,
    /// The offsets that a verification has yet to compare.
    #[serde(skip_serializing_if = "is_default")]
    pub unverified: Option<u64>,
    /// What the leader retries, or why it has stopped.
    #[serde(skip_serializing_if = "is_default")]
    pub problem: Option<String>,
    /// What the leader waits for in the normal course of its work.
    #[serde(skip_serializing_if = "is_default")]
    pub awaited: Option<String>,
    /// A return cannot keep the offsets.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_translation: bool,
    /// A cancelled return may still have a transaction open at the source.
    #[serde(skip_serializing_if = "is_default")]
    pub is_closing: bool,
    /// The offsets of a copy that this cluster's retention would delete at once.
    #[serde(skip_serializing_if = "is_default")]
    pub expiring: u64,
    /// Larger segments cannot explain why the source still has those records.
    #[serde(skip_serializing_if = "is_default")]
    pub is_overdue: bool,
    /// This cluster's producers have written transactions.
    #[serde(skip_serializing_if = "is_default")]
    pub has_transactions: bool,
}

impl TopicStatus {
    /// A topic without partitions.
    #[must_use]
    pub fn new(name: &str, phase: Phase) -> Self {
        let (late_records, return_limit, is_tiered, partitions) = Default::default();
        Self { name: name.to_owned(), phase, late_records, return_limit, is_tiered, partitions }
    }

    /// `None` unless all partitions know their lag.
    #[must_use]
    pub fn lag(&self) -> Option<u64> {
        self.partitions.iter().try_fold(0, |sum: u64, it| Some(sum.saturating_add(it.lag?)))
    }

    /// As [`Self::lag`], the highest [`PartitionStatus::lag_ms`].
    #[must_use]
    pub fn lag_ms(&self) -> Option<u64> {
        self.partitions.iter().try_fold(0, |most: u64, it| Some(most.max(it.lag_ms?)))
    }

    /// The phase in words.
    #[must_use]
    pub fn phase_name(&self) -> String {
        serde_json::json!(self.phase).as_str().unwrap_or_default().replace('_', " ")
    }

    /// Whether a partition needs an operator.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.partitions.iter().any(|it| it.state == CopyState::Stopped)
    }
}

impl MirrorStatus {
    /// Every partition, with its topic.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicStatus, &PartitionStatus)> {
        self.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
    }

    /// The sum of the known lags.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.partitions().filter_map(|(_, it)| it.lag).fold(0, u64::saturating_add)
    }

    /// The groups with this home.
    #[must_use]
    pub fn groups_at(&self, home: GroupHome) -> Vec<&str> {
        self.groups.iter().filter(|(_, it)| **it == home).map(|(id, _)| id.as_str()).collect()
    }

    /// The topics that have a difference with one of some causes.
    pub fn topics_with(&self, is_meant: impl Fn(&Cause) -> bool) -> BTreeSet<&str> {
        let meant = self.differences.iter().filter(|it| is_meant(&it.cause));
        meant.filter_map(|it| it.topic.as_deref()).collect()
    }

    /// The differences of one severity.
    pub fn differences_of(&self, severity: Severity) -> impl Iterator<Item = &Difference> {
        self.differences.iter().filter(move |it| it.cause.severity() == severity)
    }

    /// One line for each difference that needs no operator.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        Difference::lines(
            self.differences.iter().filter(|it| it.cause.severity() < Severity::Problem),
        )
    }

    /// One line for each cause that needs an operator.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let (mut lines, differences) = (Vec::new(), self.serious_differences());
        // After a failover the source is expected to be gone.
        for BrokerProblem { text, brokers } in self
            .problems
            .iter()
            .filter(|it| !self.has_failed_over && !differences.contains(&it.text))
        {
            let ids = Vec::from_iter(brokers.iter().map(ToString::to_string)).join(", ");
            lines.push(format!("broker{} {ids}: {text}", if brokers.len() > 1 { "s" } else { "" }));
        }
        let (mut by_cause, deleted) =
            (BTreeMap::<_, Vec<_>>::new(), self.topics_with(|it| *it == Cause::Deleted));
        for (topic, it) in self.partitions().filter(|(_, it)| it.state != CopyState::Paused) {
            let is_retried = it.state != CopyState::Stopped;
            let offline = || (it.state == CopyState::Offline).then_some("no leader reports it");
            if let Some(cause) = it.problem.as_deref().or_else(offline)
                && !(is_retried && deleted.contains(topic.name.as_str()))
            {
                let name = format!("{}-{}", topic.name, it.partition);
                by_cause.entry((is_retried, cause)).or_default().push(name);
            }
        }
        for ((is_retried, cause), names) in by_cause {
            let more = (names.len() > 1).then(|| format!(" and {} more", names.len() - 1));
            let state = if is_retried { "" } else { " stopped" };
            lines.push(format!("{}{}{state}: {cause}", names[0], more.unwrap_or_default()));
        }
        [lines, differences].concat()
    }

    fn serious_differences(&self) -> Vec<String> {
        // A broker of an earlier release has only these two fields.
        let conflict = |name| Cause::ExistsHere { mirror: self.name.clone() }.of_topic(name);
        let named = self.topics_with(|it| matches!(it, Cause::LateRecords { .. }));
        let late = self.topics.iter().filter(|it| !named.contains(&*it.name)).filter_map(|it| {
            Some(
                Cause::LateRecords { count: it.late_records?, is_partial: false }
                    .of_topic(&it.name),
            )
        });
        let older = Vec::from_iter(self.conflicts.iter().map(|it| conflict(it)).chain(late));
        let serious = self.differences.iter().filter(|it| it.cause.severity() >= Severity::Problem);
        Difference::lines(serious.chain(&older))
    }
}
