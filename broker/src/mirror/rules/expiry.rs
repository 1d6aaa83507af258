//! What retention would delete of a copy if its topic became writable now.
//!
//! A source that counts retention from a record's arrival keeps records whose timestamps have expired.

use storage::log::LocalRetention;

/// The time that a source may take to notice an expired segment.
const CHECK_TIME_MS: i64 = 3_600_000;

/// The limits beyond which even a source with other segment boundaries deletes by Kafka's rules.
pub(crate) fn overdue(
    limits: LocalRetention,
    (segment_ms, segment_bytes): (i64, u64),
) -> LocalRetention {
    LocalRetention::new(
        limits.ms.map(|it| it.saturating_add(segment_ms).saturating_add(CHECK_TIME_MS)),
        limits.bytes.map(|it| it.saturating_add(segment_bytes.saturating_mul(2))),
    )
}

/// The number of segments at the front that expire. Each has its size and its newest timestamp.
pub(crate) fn expired(
    limits: LocalRetention,
    (segments, mut bytes): (impl Iterator<Item = (u64, i64)>, u64),
    now_ms: i64,
) -> usize {
    let expires = |(size, newest_ms): &(u64, i64)| {
        bytes = bytes.saturating_sub(*size);
        limits.ms.is_some_and(|ms| now_ms.saturating_sub(*newest_ms) > ms)
            || limits.bytes.is_some_and(|limit| bytes >= limit)
    };
    segments.take_while(expires).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_front_expires_and_larger_segments_explain_some_of_it() {
        let hour = 3_600_000;
        let count = |limits| {
            let segments = [(10, 0), (10, 6 * hour), (10, 10 * hour), (10, 0)];
            expired(limits, (segments.into_iter(), 40), 10 * hour)
        };
        let (by_time, by_size) =
            (LocalRetention::new(Some(3 * hour), None), LocalRetention::new(None, Some(15)));
        assert_eq!([by_time, overdue(by_time, (hour, 5))].map(count), [2, 1]);
        assert_eq!([by_size, overdue(by_size, (hour, 5))].map(count), [2, 1]);
        assert_eq!(count(LocalRetention::new(None, None)), 0);
    }
}
