//! [`ProduceWindow`]: how much a connection may produce ahead of its responses. It does no IO.
//!
//! librdkafka sends its whole queue without waiting. A leader that took all of it would spend a slow
//! disk on records that cannot be committed yet, and leave its followers behind until they are
//! removed from the ISR. The window keeps that queue at the client.

use std::time::{Duration, Instant};

/// Every connection may have this much in flight.
const BASE_BYTES: usize = 4 << 20;
/// It may add what was acknowledged in this time, so any shorter latency costs no throughput.
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct ProduceWindow {
    in_flight_bytes: usize,
    /// What was acknowledged in the current period, and in the one before it.
    acknowledged_bytes: [usize; 2],
    period_end: Option<Instant>,
}

impl ProduceWindow {
    /// A request begins to wait for its response.
    #[inline]
    pub(super) fn add(&mut self, bytes: usize, now: Instant) {
        self.advance(now);
        self.in_flight_bytes += bytes;
    }

    /// A request has got its response.
    #[inline]
    pub(super) fn remove(&mut self, bytes: usize, now: Instant) {
        self.advance(now);
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes);
        self.acknowledged_bytes[0] += bytes;
    }

    #[inline]
    pub(super) fn is_full(&self) -> bool {
        let [current, previous] = self.acknowledged_bytes;
        self.in_flight_bytes >= BASE_BYTES + current.max(previous)
    }

    #[inline]
    fn advance(&mut self, now: Instant) {
        if self.period_end.is_none_or(|end| now >= end) {
            let follows = self.period_end.is_some_and(|end| now < end + PERIOD);
            self.acknowledged_bytes = [0, if follows { self.acknowledged_bytes[0] } else { 0 }];
            self.period_end = Some(now + PERIOD);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const REQUEST_BYTES: usize = 1 << 20;

    /// A producer that always has more, and a log that commits a request every `service_ms`, no
    /// sooner than `latency_ms` after its arrival. Returns the requests of the last ten seconds of
    /// thirty, and the longest wait for a response in milliseconds.
    fn flood(
        window: &mut ProduceWindow,
        start: Instant,
        [service_ms, latency_ms]: [u64; 2],
    ) -> (u64, u64) {
        let (mut due, mut last, mut counted, mut longest) = (VecDeque::new(), 0, 0, 0);
        for ms in 0..30_000 {
            let now = start + Duration::from_millis(ms);
            while due.pop_front_if(|at| *at <= ms).is_some() {
                window.remove(REQUEST_BYTES, now);
                counted += u64::from(ms >= 20_000);
            }
            while !window.is_full() {
                window.add(REQUEST_BYTES, now);
                last = (last + service_ms).max(ms + latency_ms);
                due.push_back(last);
                longest = longest.max(last - ms);
            }
        }
        due.iter().for_each(|_| window.remove(REQUEST_BYTES, start + 30 * PERIOD));
        (counted, longest)
    }

    #[test]
    fn a_slow_disk_has_a_short_queue_and_a_distant_follower_costs_no_throughput() {
        for [service_ms, latency_ms] in [[400, 1], [2, 1], [2, 500]] {
            let (mut window, start) = (ProduceWindow::default(), Instant::now());
            let (requests, longest_ms) = flood(&mut window, start, [service_ms, latency_ms]);
            assert_eq!(requests, 10_000 / service_ms, "{service_ms} ms, {latency_ms} ms");
            assert!(longest_ms <= 1_000 + 5 * service_ms, "{longest_ms} ms");
        }
    }

    #[test]
    fn an_idle_connection_loses_what_it_has_earned() {
        let (mut window, start) = (ProduceWindow::default(), Instant::now());
        flood(&mut window, start, [2, 1]);
        window.add(BASE_BYTES, start + 33 * PERIOD);
        assert!(window.is_full());
    }
}
