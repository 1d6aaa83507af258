//! Whether the copies have reached what the source had at one time.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A topic's name and a partition's index.
pub(crate) type Named = (Arc<str>, i32);

/// The high watermark of a source partition, from the leader of this epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mark {
    pub(crate) offset: i64,
    pub(crate) epoch: i32,
}

pub(crate) type Marks = BTreeMap<Named, Mark>;

/// What the leader of a partition does for its link.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CopyState {
    /// No leader has reported.
    #[default]
    Offline,
    /// It has not confirmed yet that the source has its last records.
    Checking,
    Copying,
    /// It retries after a problem.
    Waiting,
    Paused,
    Stopped,
    Resyncing,
    Writable,
    Returning,
    Returned,
}

/// A partition as its leader reports it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartitionReport {
    pub(crate) partition: i32,
    pub(crate) state: CopyState,
    pub(crate) leader_epoch: i32,
    pub(crate) log_end: i64,
    pub(crate) high_watermark: i64,
    pub(crate) last_stable: i64,
    /// The source's high watermark, when the leader last saw it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_end: Option<i64>,
    /// The epoch of the source's leader that has confirmed the last records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) source_epoch: Option<i32>,
    /// The copy has all that the source had this long ago.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag_ms: Option<i64>,
    /// The first offset that this cluster has written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cut: Option<i64>,
    /// The offsets that a verification has yet to compare.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unverified: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
}

impl PartitionReport {
    /// The records that the other side lacks, if that is known.
    pub(crate) fn lag(&self) -> Option<i64> {
        let ahead = self.source_end? - self.high_watermark;
        let is_writing_back = matches!(self.state, CopyState::Returning | CopyState::Returned);
        Some(if is_writing_back { -ahead } else { ahead }.max(0))
    }

    fn obstacle(&self) -> String {
        let state = format!("{:?}", self.state).to_lowercase();
        self.problem.clone().unwrap_or_else(|| format!("the partition is {state}"))
    }
}

pub(crate) type Reports = BTreeMap<Named, PartitionReport>;

/// The first partition whose copy lacks records below its mark, or has them in an open transaction.
/// A copy that an earlier leader of the source has confirmed may have other records there.
pub(crate) fn first_behind(marks: &Marks, reports: &Reports) -> Option<String> {
    let offline = PartitionReport::default();
    marks.iter().find_map(|(name, mark)| {
        let report = reports.get(name).unwrap_or(&offline);
        let is_confirmed =
            report.state == CopyState::Copying && report.source_epoch >= Some(mark.epoch);
        let why = if !is_confirmed {
            report.obstacle()
        } else if report.high_watermark < mark.offset {
            format!("the copy lacks {} records", mark.offset - report.high_watermark)
        } else if report.last_stable < mark.offset {
            format!("a transaction is open at offset {}", report.last_stable)
        } else {
            return None;
        };
        Some(format!("{}-{}: {why}", name.0, name.1))
    })
}

/// The offsets below the marks that are not committed here yet.
pub(crate) fn remaining(marks: &Marks, reports: &Reports) -> i64 {
    let lag = |(name, mark): (&Named, &Mark)| {
        mark.offset.saturating_sub(reports.get(name).map_or(0, |it| it.high_watermark)).max(0)
    };
    marks.iter().map(lag).fold(0, i64::saturating_add)
}

/// Why a promotion cannot cut. The reports were taken between the two sets of marks.
pub(crate) fn promotion_obstacle(
    first: &Marks,
    reports: &Reports,
    second: &Marks,
) -> Option<String> {
    let has_grown =
        |(name, mark): &(&Named, &Mark)| first.get(*name).is_none_or(|it| it.offset != mark.offset);
    let grown = Vec::from_iter(
        second.iter().filter(has_grown).map(|((name, index), _)| format!("{name}-{index}")),
    );
    if grown.is_empty() {
        return first_behind(second, reports);
    }
    let more =
        if grown.len() > 5 { format!(" and {} more", grown.len() - 5) } else { String::new() };
    Some(format!(
        "producers still write to {}{more} at the source",
        grown[..grown.len().min(5)].join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_needs_a_confirmed_and_stable_copy() {
        let name: Named = ("t".into(), 0);
        let marks = |offset| Marks::from([(name.clone(), Mark { offset, epoch: 3 })]);
        let ready = PartitionReport {
            state: CopyState::Copying,
            source_epoch: Some(3),
            high_watermark: 10,
            last_stable: 10,
            ..Default::default()
        };
        let reports = |report: PartitionReport| Reports::from([(name.clone(), report)]);
        assert_eq!(promotion_obstacle(&marks(10), &reports(ready.clone()), &marks(10)), None);
        assert!(promotion_obstacle(&marks(9), &reports(ready.clone()), &marks(10)).is_some());
        assert!(first_behind(&marks(0), &Reports::new()).is_some());
        for behind in [
            PartitionReport { high_watermark: 9, last_stable: 9, ..ready.clone() },
            PartitionReport { last_stable: 9, ..ready.clone() },
            PartitionReport { source_epoch: Some(2), ..ready.clone() },
            PartitionReport { state: CopyState::Stopped, ..ready },
        ] {
            assert!(first_behind(&marks(10), &reports(behind)).is_some());
        }
    }
}
