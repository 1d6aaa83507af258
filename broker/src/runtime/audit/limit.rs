//! Byte budgets for the audit events that a client can cause without any permission.
//!
//! Each source has a budget, so that one flood hides no other source. All sources of a kind also
//! share a budget, so that many addresses or principals cannot multiply the rate.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Sources of one kind. Further sources share [`OTHERS`].
const SOURCES_MAX: usize = 4_096;
const OTHERS: u64 = 0;
/// The shortest time between two scans for idle sources.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const SOURCE: Rate = Rate { burst_bytes: 64 << 10, bytes_per_second: 512 };

/// Events that share a budget.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// Failed logins, and TLS handshakes without a certificate.
    Unauthenticated,
    Login,
    Denial,
    /// Administrative requests that are not known to have changed anything.
    FailedChange,
}

impl Kind {
    pub(super) const ALL: [Self; 4] =
        [Self::Unauthenticated, Self::Login, Self::Denial, Self::FailedChange];

    /// One principal stays below this rate even if it is denied every API.
    fn shared_rate(self) -> Rate {
        match self {
            Self::Unauthenticated => Rate { burst_bytes: 1 << 20, bytes_per_second: 8 << 10 },
            Self::Login | Self::Denial | Self::FailedChange => {
                Rate { burst_bytes: 8 << 20, bytes_per_second: 64 << 10 }
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Rate {
    burst_bytes: usize,
    bytes_per_second: u32,
}

impl Rate {
    fn time_for(self, bytes: usize) -> Duration {
        Duration::from_secs(bytes as u64) / self.bytes_per_second
    }
}

/// A token bucket, stored as the time at which it is full again. One line may overdraw it.
#[derive(Clone, Copy, Default)]
struct Bucket(Option<Instant>);

impl Bucket {
    fn deficit(self, now: Instant) -> Duration {
        self.0.map_or(Duration::ZERO, |full| full.saturating_duration_since(now))
    }

    fn has_room(self, rate: Rate, now: Instant) -> bool {
        self.deficit(now) < rate.time_for(rate.burst_bytes)
    }

    fn charge(&mut self, rate: Rate, bytes: usize, now: Instant) {
        self.0 = Some(now + self.deficit(now) + rate.time_for(bytes));
    }
}

#[derive(Default)]
struct Source {
    bucket: Bucket,
    suppressed: u64,
}

/// The budgets of one kind of event.
pub(super) struct Limit {
    rate: Rate,
    shared: Bucket,
    sources: HashMap<u64, Source>,
    swept: Option<Instant>,
    /// Suppressed events whose source was forgotten before its next line.
    unreported: u64,
}

impl Limit {
    pub(super) fn new(kind: Kind) -> Self {
        let (rate, shared) = (kind.shared_rate(), Bucket::default());
        Self { rate, shared, sources: HashMap::new(), swept: None, unreported: 0 }
    }

    /// Returns the line if the budgets have room for it. `render` gets the number of the source's
    /// events that were suppressed since its last line.
    pub(super) fn admit(
        &mut self,
        mut key: u64,
        now: Instant,
        render: impl FnOnce(u64) -> String,
    ) -> Option<String> {
        if !self.sources.contains_key(&key) && !self.make_room(now) {
            key = OTHERS;
        }
        let source = self.sources.entry(key).or_default();
        if !source.bucket.has_room(SOURCE, now) || !self.shared.has_room(self.rate, now) {
            source.suppressed += 1;
            return None;
        }
        let line = render(std::mem::take(&mut source.suppressed));
        source.bucket.charge(SOURCE, line.len(), now);
        self.shared.charge(self.rate, line.len(), now);
        Some(line)
    }

    /// Takes the count of the suppressed events that no later line will report.
    pub(super) fn take_unreported(&mut self) -> u64 {
        std::mem::take(&mut self.unreported)
    }

    /// Takes the count of all suppressed events that no line has reported.
    pub(super) fn take_suppressed(&mut self) -> u64 {
        let counts = self.sources.values_mut().map(|it| std::mem::take(&mut it.suppressed));
        counts.sum::<u64>() + self.take_unreported()
    }

    /// Forgets the sources with a full budget if the table is full.
    fn make_room(&mut self, now: Instant) -> bool {
        let is_due = self.swept.is_none_or(|swept| now >= swept + SWEEP_INTERVAL);
        if self.sources.len() >= SOURCES_MAX && is_due {
            self.swept = Some(now);
            let idle = self.sources.extract_if(|_, it| it.bucket.deficit(now).is_zero());
            self.unreported += idle.map(|(_, it)| it.suppressed).sum::<u64>();
        }
        self.sources.len() < SOURCES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::monotonic;

    /// The `suppressed` count of a line of 1 KiB, if the line is admitted.
    fn offer(limit: &mut Limit, source: u64, now: Instant) -> Option<u64> {
        let mut count = None;
        limit.admit(source, now, |suppressed| {
            count = Some(suppressed);
            "x".repeat(1024)
        })?;
        count
    }

    #[test]
    fn a_flood_is_counted_and_hides_no_other_source() {
        let (mut limit, start) = (Limit::new(Kind::Denial), monotonic());
        assert_eq!((0..1_000).filter_map(|_| offer(&mut limit, 1, start)).count(), 64);
        assert_eq!(offer(&mut limit, 2, start), Some(0));
        let later = start + Duration::from_secs(2);
        assert_eq!([offer(&mut limit, 1, later), offer(&mut limit, 1, later)], [Some(936), None]);
        assert_eq!(limit.take_suppressed(), 1);
    }

    #[test]
    fn many_sources_share_one_rate_and_every_event_is_counted() {
        let (mut limit, start) = (Limit::new(Kind::Unauthenticated), monotonic());
        let (mut lines, mut counted) = (0, 0);
        // 100 seconds with 500 new sources in each.
        for source in 0..50_000 {
            let count = offer(&mut limit, source, start + Duration::from_millis(2 * source));
            lines += u64::from(count.is_some());
            counted += count.unwrap_or(0);
            assert!(limit.sources.len() <= SOURCES_MAX + 1);
        }
        assert_eq!(lines, 1024 + 100 * 8);
        assert_eq!(lines + counted + limit.take_suppressed(), 50_000);
    }
}
