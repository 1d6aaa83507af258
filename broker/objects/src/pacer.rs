//! The upload rate limit, which all puts of a store share.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock;

/// A put of up to this size counts but does not wait, so that no lease expires behind uploads.
const URGENT_BYTES_MAX: u64 = 128;

#[derive(Debug)]
pub(crate) struct Pacer {
    bytes_per_second: Option<u64>,
    /// When the bytes admitted so far have been paid for.
    free_at: Mutex<Option<Instant>>,
}

impl Pacer {
    pub(crate) fn new(bytes_per_second: Option<u64>) -> Self {
        Self { bytes_per_second, free_at: Mutex::new(None) }
    }

    /// Waits until `bytes` may be sent.
    pub(crate) async fn admit(&self, bytes: u64) {
        if let Some(start) = self.reserve(bytes, Instant::now()) {
            tokio::time::sleep_until(start).await;
        }
    }

    fn reserve(&self, bytes: u64, now: Instant) -> Option<Instant> {
        let rate = self.bytes_per_second?;
        let mut free_at = lock(&self.free_at);
        let start = free_at.map_or(now, |free_at| free_at.max(now));
        *free_at = Some(start + Duration::from_secs_f64(bytes as f64 / rate as f64));
        (bytes > URGENT_BYTES_MAX).then_some(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_spaced_by_the_rate_and_idle_time_earns_no_burst() {
        let (pacer, now) = (Pacer::new(Some(1000)), Instant::now());
        let at = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(pacer.reserve(2000, now), Some(now));
        assert_eq!(pacer.reserve(1000, now), Some(at(2)));
        assert_eq!(pacer.reserve(1000, at(60)), Some(at(60)));
        assert_eq!(pacer.reserve(1000, at(60)), Some(at(61)));
        assert_eq!(pacer.reserve(URGENT_BYTES_MAX, at(60)), None);
        assert_eq!(Pacer::new(None).reserve(1000, now), None);
    }
}
