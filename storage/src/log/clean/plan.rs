//! What of a log can be cleaned, whether it is worth it, and which segments become one: Kafka's `LogCleanerManager` and the
//! grouping of its `Cleaner`, as functions over what is known of the segments.

use std::ops::Range;

use protocol_compat::ids::{Offset, Timestamp};

use crate::format::{offset_index, time_index};
use crate::log::LogConfig;
use crate::log::segment::{Index, Segment};

/// What is known of a segment without reading it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts {
    pub(super) base: Offset,
    /// Base of the next.
    pub(super) end: Offset,
    pub(super) size: u32,
    /// Entries of its indexes.
    pub(super) points: u32,
    pub(super) times: u32,
    /// Whether it is complete and durable.
    pub(super) is_sealed: bool,
    /// Of its first batch.
    pub(super) first_timestamp: Option<Timestamp>,
    /// The largest, or when it was made.
    pub(super) newest: Timestamp,
}

impl Facts {
    pub(super) fn of(segment: &Segment) -> Self {
        let (points, times, is_sealed) = match segment.index {
            Index::Files { points, times, .. } => (points, times, true),
            Index::Memory(_) => (0, 0, false),
        };
        Self {
            base: segment.base,
            end: segment.end,
            size: segment.size,
            points,
            times,
            is_sealed,
            first_timestamp: segment.oldest(),
            newest: segment.newest(),
        }
    }
}

/// The part of a log that a cleaning would take up.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Dirty {
    /// Where it begins: all before was cleaned.
    pub(super) from: Offset,
    /// Base of the first segment that cannot be cleaned.
    pub(super) upto: Offset,
    /// Bytes of the segments that begin before.
    pub(super) clean_bytes: u64,
    /// Bytes of the segments that it takes in.
    pub(super) dirty_bytes: u64,
    /// For how long records have waited beyond `max.compaction.lag.ms`. Milliseconds.
    pub(super) delay_ms: i64,
}

impl Dirty {
    /// Share of the dirty part, as `min.cleanable.dirty.ratio` means it.
    pub(super) fn ratio(&self) -> f64 {
        let total = self.clean_bytes + self.dirty_bytes;
        if total == 0 { 0.0 } else { self.dirty_bytes as f64 / total as f64 }
    }

    /// Whether it is to be cleaned now.
    pub(super) fn is_due(&self, config: &LogConfig) -> bool {
        self.dirty_bytes > 0
            && (self.delay_ms > 0 || self.ratio() > config.min_cleanable_dirty_ratio)
    }
}

/// Number of the segment that holds an offset.
fn floor(segments: &[Facts], offset: Offset) -> usize {
    segments.partition_point(|segment| segment.base <= offset).saturating_sub(1)
}

/// The dirty part of a log whose first dirty offset is `from`: up to the active segment, the last stable offset (at most the
/// high watermark), what is not durable yet, and what is younger than `min.compaction.lag.ms`.
pub(super) fn dirty(
    segments: &[Facts],
    from: Offset,
    last_stable: Offset,
    config: &LogConfig,
    now: Timestamp,
) -> Dirty {
    let active = segments.len().saturating_sub(1);
    let first = floor(segments, from).min(active);
    let unsealed = segments.iter().position(|segment| !segment.is_sealed).unwrap_or(active);
    let mut end = floor(segments, last_stable).min(active).min(unsealed);
    if config.min_compaction_lag_ms > 0 {
        let limit = now.0.saturating_sub(config.min_compaction_lag_ms);
        let young = segments[first..active].iter().position(|segment| segment.newest.0 > limit);
        end = end.min(young.map_or(active, |at| first + at));
    }
    let oldest = segments[first..active]
        .iter()
        .filter_map(|segment| segment.first_timestamp)
        .filter(|timestamp| timestamp.0 > 0)
        .min();
    let limit = now.0.saturating_sub(config.max_compaction_lag_ms.max(0));
    let bytes = |segments: &[Facts]| segments.iter().map(|segment| u64::from(segment.size)).sum();
    Dirty {
        from,
        upto: segments.get(end).map_or(from, |segment| segment.base),
        clean_bytes: bytes(&segments[..segments.partition_point(|segment| segment.base < from)]),
        dirty_bytes: bytes(segments.get(first..end).unwrap_or(&[])),
        delay_ms: oldest.map_or(0, |oldest| limit.saturating_sub(oldest.0).max(0)),
    }
}

/// Which segments become one: as many neighbours as together have the size of one, so that segments do not get ever smaller.
/// The offsets of a group stay within what indexes can say (KAFKA-6264: 2^31 - 1 from the base), and its size within `room`.
pub(super) fn group(segments: &[Facts], config: &LogConfig, room: u64) -> Vec<Range<usize>> {
    let mut groups = Vec::new();
    let mut start = 0;
    while let Some(first) = segments.get(start) {
        let index_bytes = u64::from(config.segment_index_bytes);
        let sizes = |segment: &Facts| {
            [
                u64::from(segment.size),
                u64::from(segment.points) * offset_index::ENTRY_BYTES as u64,
                u64::from(segment.times) * time_index::ENTRY_BYTES as u64,
            ]
        };
        let limits = [room.min(config.segment_bytes.into()), index_bytes, index_bytes];
        let mut total = sizes(first);
        let mut end = start + 1;
        while let Some(next) = segments.get(end) {
            let more = sizes(next);
            let fits = (0..total.len()).all(|at| total[at] + more[at] <= limits[at]);
            let in_reach = next.size == 0 || next.end.0 - 1 - first.base.0 <= i64::from(i32::MAX);
            if !fits || !in_reach {
                break;
            }
            (0..total.len()).for_each(|at| total[at] += more[at]);
            end += 1;
        }
        groups.push(start..end);
        start = end;
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    /// Segments of 100 bytes at 0, 10, 20...; the last is active. Segment n has records of hour n.
    fn segments(count: i64) -> Vec<Facts> {
        let segment = |n: i64| Facts {
            base: Offset(10 * n),
            end: Offset(10 * n + 10),
            size: 100,
            points: 3,
            times: 3,
            is_sealed: n + 1 < count,
            first_timestamp: Some(Timestamp(n * HOUR + 1)),
            newest: Timestamp(n * HOUR + 9),
        };
        (0..count).map(segment).collect()
    }

    fn config() -> LogConfig {
        LogConfig { segment_bytes: 250, ..LogConfig::default() }
    }

    fn now(hours: i64) -> Timestamp {
        Timestamp(hours * HOUR)
    }

    #[test]
    fn the_dirty_part_ends_at_whole_segments_that_are_stable_and_sealed() {
        let part =
            |from, stable| dirty(&segments(5), Offset(from), Offset(stable), &config(), now(9));
        let all = part(0, 50);
        assert_eq!((all.upto, all.clean_bytes, all.dirty_bytes), (Offset(40), 0, 400));
        assert_eq!(part(20, 50).dirty_bytes, 200);
        // A segment in which the dirty part begins counts on both sides, as in Kafka.
        let middle = part(25, 50);
        assert_eq!((middle.clean_bytes, middle.dirty_bytes), (300, 200));
        assert_eq!(part(0, 29).upto, Offset(20));
        assert_eq!(part(0, 30).upto, Offset(30));
        assert_eq!(part(40, 50).dirty_bytes, 0);
        assert_eq!(part(30, 9).dirty_bytes, 0);
        let mut unsealed = segments(5);
        unsealed[1].is_sealed = false;
        let part = dirty(&unsealed, Offset(0), Offset(50), &config(), now(9));
        assert_eq!((part.upto, part.dirty_bytes), (Offset(10), 100));
    }

    #[test]
    fn young_segments_wait_and_old_ones_do_not() {
        let lag = |min_hours, max_hours| LogConfig {
            min_compaction_lag_ms: min_hours * HOUR,
            max_compaction_lag_ms: max_hours * HOUR,
            min_cleanable_dirty_ratio: 1.0,
            ..config()
        };
        let part = |config: &LogConfig, from| {
            dirty(&segments(5), Offset(from), Offset(50), config, now(5))
        };
        assert_eq!(part(&lag(3, 100), 0).upto, Offset(20));
        assert_eq!(part(&lag(6, 100), 0).dirty_bytes, 0);
        assert!(!part(&lag(0, 100), 0).is_due(&lag(0, 100)));
        let late = part(&lag(0, 2), 10);
        assert_eq!(late.delay_ms, 2 * HOUR - 1);
        assert!(late.is_due(&lag(0, 2)));
        assert_eq!(part(&lag(0, 2), 30).delay_ms, 0);
    }

    #[test]
    fn a_log_is_due_when_it_is_dirtier_than_asked() {
        let part = |from| dirty(&segments(5), Offset(from), Offset(50), &config(), now(5));
        assert!(part(10).is_due(&config()));
        assert!(!part(20).is_due(&config()), "a half is not more than a half");
        let eager = LogConfig { min_cleanable_dirty_ratio: 0.0, ..config() };
        assert!(part(30).is_due(&eager) && !part(40).is_due(&eager));
    }

    #[test]
    fn neighbours_are_joined_up_to_the_size_of_a_segment() {
        let joined = |segments: &[Facts], config: &LogConfig| group(segments, config, u64::MAX);
        assert_eq!(joined(&segments(5), &config()), [0..2, 2..4, 4..5]);
        let small_index = LogConfig { segment_index_bytes: 36, ..config() };
        assert_eq!(joined(&segments(2), &small_index), [0..1, 1..2]);
        let mut large = segments(3);
        large[1].size = 1000;
        assert_eq!(joined(&large, &config()), [0..1, 1..2, 2..3]);
        assert_eq!(joined(&[], &config()), []);
    }

    #[test]
    fn o102_groups_stay_within_what_relative_offsets_can_say() {
        let mut sparse = segments(3);
        let far = i64::from(i32::MAX);
        (sparse[0].end, sparse[1].base, sparse[1].end) = (Offset(20), Offset(20), Offset(far + 1));
        (sparse[2].base, sparse[2].end) = (Offset(far + 1), Offset(far + 2));
        let wide = LogConfig { segment_bytes: 1000, ..config() };
        assert_eq!(group(&sparse, &wide, u64::MAX), [0..2, 2..3]);
        // An empty one has no offsets to reach.
        sparse[2].size = 0;
        assert_eq!(group(&sparse, &wide, u64::MAX).len(), 1);
        (sparse[1].end, sparse[2].base) = (Offset(far + 2), Offset(far + 2));
        assert_eq!(group(&sparse, &wide, u64::MAX), [0..1, 1..3]);
    }
}
