//! Whether the copies have reached what the source had at one time.

use std::collections::BTreeMap;
use std::sync::Arc;

use kelda_client::mirror::{CopyState, PartitionStatus};

use crate::mirror::halt::{Behind, Wait};

/// A topic's name and a partition's index.
pub(crate) type Named = (Arc<str>, i32);

/// The high watermark of a source partition, from the leader of this epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Mark {
    pub(crate) offset: i64,
    pub(crate) epoch: i32,
}

pub(crate) type Marks = BTreeMap<Named, Mark>;

pub(crate) type Reports = BTreeMap<Named, PartitionStatus>;

/// Whether a copy lacks records below its mark, or has them in an open transaction. A copy that an
/// earlier leader of the source has confirmed may have other records there.
pub(crate) fn behind(mark: Mark, report: Option<&PartitionStatus>) -> Option<Behind> {
    let Some(it) = report else { return Some(Behind::State(CopyState::Offline)) };
    if it.state != CopyState::Copying || it.source_epoch < Some(mark.epoch) {
        let reported = it.problem.as_ref().or(it.awaited.as_ref());
        Some(reported.map_or(Behind::State(it.state), |text| Behind::Reported(text.clone())))
    } else if it.high_watermark < mark.offset {
        Some(Behind::Records(mark.offset - it.high_watermark))
    } else {
        (it.last_stable < mark.offset).then_some(Behind::Transaction(it.last_stable))
    }
}

/// The offsets below the marks that are not committed here yet.
pub(crate) fn remaining(marks: &Marks, reports: &Reports) -> i64 {
    let lag = |(name, mark): (&Named, &Mark)| {
        mark.offset.saturating_sub(reports.get(name).map_or(0, |it| it.high_watermark)).max(0)
    };
    marks.iter().map(lag).fold(0, i64::saturating_add)
}

/// Fails if the source has got records between two sets of marks.
pub(crate) fn check_quiet(first: &Marks, second: &Marks) -> Result<(), Wait> {
    let has_grown =
        |(name, mark): &(&Named, &Mark)| first.get(*name).is_none_or(|it| it.offset != mark.offset);
    let grown = Vec::from_iter(
        second.iter().filter(has_grown).map(|((name, index), _)| format!("{name}-{index}")),
    );
    let more = (grown.len() > 5).then(|| format!(" and {} more", grown.len() - 5));
    let names = grown[..grown.len().min(5)].join(", ") + &more.unwrap_or_default();
    if grown.is_empty() { Ok(()) } else { Err(Wait::Producers(names)) }
}

/// Fails unless every copy has reached its mark.
pub(crate) fn check_reached(marks: &Marks, reports: &Reports) -> Result<(), Wait> {
    marks.iter().try_for_each(|(name, mark)| {
        behind(*mark, reports.get(name))
            .map_or(Ok(()), |why| Err(Wait::Partition(name.clone(), why)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_needs_a_confirmed_and_stable_copy() {
        let mark = Mark { offset: 10, epoch: 3 };
        for (state, epoch, high_watermark, last_stable, expected) in [
            (CopyState::Copying, 3, 10, 10, None),
            (CopyState::Copying, 3, 9, 9, Some(Behind::Records(1))),
            (CopyState::Copying, 3, 10, 9, Some(Behind::Transaction(9))),
            (CopyState::Copying, 2, 10, 10, Some(Behind::State(CopyState::Copying))),
            (CopyState::Stopped, 3, 10, 10, Some(Behind::State(CopyState::Stopped))),
        ] {
            let mut report = PartitionStatus::default();
            (report.state, report.source_epoch) = (state, Some(epoch));
            (report.high_watermark, report.last_stable) = (high_watermark, last_stable);
            assert_eq!(behind(mark, Some(&report)), expected);
        }
        let marks = |offset| Marks::from([(("t".into(), 0), Mark { offset, ..mark })]);
        assert!(check_reached(&marks(0), &Reports::new()).is_err());
        assert!(
            check_quiet(&marks(9), &marks(10)).is_err()
                && check_quiet(&marks(9), &marks(9)).is_ok()
        );
    }
}
