//! The status of a mirror as a broker reports it, and its problems.

use std::collections::BTreeMap;

use controller::mirror::{LinkSettings, Phase};
use kelda_client::error::CliError;
use kelda_client::{Client, ClientError, report};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::counted;

#[derive(Deserialize)]
pub(crate) struct MirrorStatus {
    pub(crate) name: String,
    pub(super) settings: LinkSettings,
    pub(super) is_promoting: bool,
    pub(super) promotion_failure: Option<String>,
    pub(super) is_verifying: bool,
    pub(super) is_verification_cancelled: bool,
    pub(super) awaits_partitions: bool,
    pub(super) has_failed_over: bool,
    pub(super) awaited: Option<String>,
    pub(super) contact_age_ms: Option<u64>,
    pub(super) lag_at_outage: Option<u64>,
    pub(super) offsets_age_ms: Option<u64>,
    pub(super) problems: Vec<BrokerProblem>,
    pub(super) conflicts: Vec<String>,
    pub(super) topics: Vec<TopicStatus>,
    pub(super) groups: BTreeMap<String, String>,
}

#[derive(Deserialize)]
pub(super) struct BrokerProblem {
    text: String,
    brokers: Vec<i32>,
}

#[derive(Deserialize)]
pub(super) struct TopicStatus {
    pub(super) name: String,
    pub(super) phase: Phase,
    pub(super) late_records: Option<u64>,
    pub(super) partitions: Vec<PartitionStatus>,
}

#[derive(Deserialize)]
pub(super) struct PartitionStatus {
    pub(super) partition: i32,
    pub(super) state: String,
    pub(super) log_end: u64,
    pub(super) high_watermark: u64,
    pub(super) last_stable: u64,
    pub(super) source_end: Option<u64>,
    pub(super) lag: Option<u64>,
    pub(super) lag_ms: Option<u64>,
    pub(super) cut: Option<u64>,
    pub(super) unverified: Option<u64>,
    pub(super) problem: Option<String>,
}

/// `None` if the broker does not know or denies the query.
pub(crate) fn fetch(client: &mut Client, name: Option<&str>) -> Result<Option<Value>, ClientError> {
    report::mirror(client, &json!({"op": "status", "name": name}))
}

pub(crate) fn parse(json: Option<Value>) -> Result<Vec<MirrorStatus>, CliError> {
    let denied = "the broker does not support mirrors, or the ACLs deny DESCRIBE on the cluster";
    let json = json.ok_or_else(|| CliError::Failed(denied.to_owned()))?;
    serde_json::from_value(json)
        .map_err(|error| CliError::Failed(format!("invalid status of a mirror: {error}")))
}

impl MirrorStatus {
    pub(super) fn partitions(&self) -> impl Iterator<Item = (&TopicStatus, &PartitionStatus)> {
        self.topics.iter().flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it)))
    }

    /// The sum of the known lags.
    pub(crate) fn lag(&self) -> u64 {
        self.partitions().filter_map(|(_, it)| it.lag).fold(0, u64::saturating_add)
    }

    pub(super) fn groups_at(&self, home: &str) -> Vec<&str> {
        self.groups.iter().filter(|(_, it)| *it == home).map(|(id, _)| id.as_str()).collect()
    }

    /// One line for each cause.
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut lines = Vec::new();
        // After a failover the source is expected to be gone.
        for BrokerProblem { text, brokers } in
            self.problems.iter().filter(|_| !self.has_failed_over)
        {
            let ids = Vec::from_iter(brokers.iter().map(ToString::to_string)).join(", ");
            lines.push(format!("broker{} {ids}: {text}", if brokers.len() > 1 { "s" } else { "" }));
        }
        let mut by_cause = BTreeMap::<_, Vec<_>>::new();
        for (topic, it) in self.partitions() {
            let cause = it
                .problem
                .as_deref()
                .or_else(|| (it.state == "offline").then_some("no leader reports it"));
            if let Some(cause) = cause.filter(|_| it.state != "paused") {
                let name = format!("{}-{}", topic.name, it.partition);
                by_cause.entry((it.state != "stopped", cause)).or_default().push(name);
            }
        }
        for ((is_retried, cause), names) in by_cause {
            let more = if names.len() > 1 {
                format!(" and {} more", names.len() - 1)
            } else {
                String::new()
            };
            lines.push(format!(
                "{}{more}{}: {cause}",
                names[0],
                if is_retried { "" } else { " stopped" }
            ));
        }
        for name in &self.conflicts {
            lines.push(format!(
                "topic {name} exists here, and is copied only after `kelda mirror resync {}`",
                self.name
            ));
        }
        for (topic, count) in self.topics.iter().filter_map(|it| Some((&it.name, it.late_records?)))
        {
            lines.push(format!(
                "topic {topic}: the source has {} beyond the cut, which this cluster lacks",
                counted(count, "record")
            ));
        }
        lines
    }
}
