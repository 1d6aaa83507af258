//! A summary of a log's sealed segments, by which a search skips those that cannot matter.

use std::sync::Arc;

use protocol_compat::ids::{Offset, Timestamp};

use super::files::SegmentFiles;
use super::segment::Segment;
use super::verify::Extent;

/// A sealed segment.
#[derive(Clone, Debug)]
pub(super) struct Summary {
    pub(super) files: Arc<SegmentFiles>,
    pub(super) extent: Extent,
    pub(super) max_timestamp: Option<(Timestamp, Offset)>,
    /// The number of the first segment with the largest timestamp up to this segment.
    newest: usize,
}

/// The sealed segments in order. A search on a pool thread shares them with the log.
#[derive(Clone, Debug, Default)]
pub(super) struct Timeline(Arc<Vec<Summary>>);

impl Timeline {
    pub(super) fn all(&self) -> &[Summary] {
        &self.0
    }

    /// The first segment with the largest timestamp.
    pub(super) fn newest(&self) -> Option<&Summary> {
        self.0.last().map(|last| &self.0[last.newest])
    }

    /// The segments from the first one that has a timestamp of at least `target` on.
    pub(super) fn reaching(&self, target: Timestamp) -> &[Summary] {
        let is_older = |it: &Summary| self.0[it.newest].largest().is_none_or(|max| max < target);
        &self.0[self.0.partition_point(is_older)..]
    }
}

impl Summary {
    pub(super) fn largest(&self) -> Option<Timestamp> {
        self.max_timestamp.map(|(max, _)| max)
    }
}

/// Describes the first [`Sealed::len`] segments of a log.
#[derive(Debug, Default)]
pub(super) struct Sealed {
    pub(super) timeline: Timeline,
    /// The numbers of the segments that have aborted transactions.
    with_aborted: Vec<usize>,
    /// The tracker's count of rebuilt transaction indexes when the summary was begun.
    rebuilds: u64,
}

fn rebuilds(segments: &[Segment]) -> u64 {
    let tracker = segments.first().and_then(|first| first.files.tracker.as_ref());
    tracker.map_or(0, |tracker| tracker.rebuilt_transaction_indexes())
}

impl Sealed {
    pub(super) fn of(segments: &[Segment]) -> Self {
        let mut sealed = Self { rebuilds: rebuilds(segments), ..Self::default() };
        sealed.extend(segments);
        sealed
    }

    pub(super) fn len(&self) -> usize {
        self.timeline.0.len()
    }

    /// Adds the segments that were sealed since the last call.
    pub(super) fn extend(&mut self, segments: &[Segment]) {
        for segment in segments[self.len()..].iter().take_while(|it| it.memory().is_none()) {
            let at = self.len();
            let largest = segment.max_timestamp.map(|(max, _)| max);
            let list = Arc::make_mut(&mut self.timeline.0);
            let earlier = list.last().map(|last| last.newest);
            list.push(Summary {
                files: Arc::clone(&segment.files),
                extent: segment.extent(segment.end),
                max_timestamp: segment.max_timestamp,
                newest: earlier.filter(|it| list[*it].largest() >= largest).unwrap_or(at),
            });
            self.with_aborted.extend(segment.has_aborted_file().then_some(at));
        }
    }

    /// The numbers of the segments from `first` on that may have aborted transactions.
    pub(super) fn with_aborted(
        &mut self,
        segments: &[Segment],
        first: usize,
    ) -> impl Iterator<Item = usize> {
        if self.rebuilds != rebuilds(segments) {
            *self = Self::of(segments);
        }
        let sealed = &self.with_aborted[self.with_aborted.partition_point(|at| *at < first)..];
        sealed.iter().copied().chain(first.max(self.len())..segments.len())
    }
}
