//! Limits huge requests to less than half of a core's time.
//!
//! Such a request keeps its core busy for many milliseconds at once. Back to back, a few clients
//! would leave the others only the moments in between.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::time::{Duration, Instant};

use super::clock::monotonic;

/// A request of this size names several thousand partitions.
pub(crate) const HUGE_REQUEST_BYTES: usize = 256 << 10;
/// A stall of the machine is not the request's work.
const REST_MAX: Duration = Duration::from_millis(200);

thread_local! {
    /// When the core of this thread may start its next huge request.
    static NEXT_START: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs a huge request once the core has been free of such work for longer than the last took.
pub(crate) async fn limited<T>(request: impl Future<Output = T>) -> T {
    while let Some(wait) = NEXT_START.get().and_then(|it| it.checked_duration_since(monotonic())) {
        if wait.is_zero() {
            break;
        }
        tokio::time::sleep(wait).await;
    }
    let mut request = pin!(request);
    poll_fn(|context| {
        let start = monotonic();
        let poll = request.as_mut().poll(context);
        let end = monotonic();
        let owed =
            NEXT_START.get().map_or(Duration::ZERO, |it| it.saturating_duration_since(start));
        NEXT_START.set(Some(end + (owed + (end - start) * 3 / 2).min(REST_MAX)));
        poll
    })
    .await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_huge_request_waits_for_the_rest_after_the_last_one() {
        assert_eq!(limited(async { 1 }).now_or_never(), Some(1));
        assert!(NEXT_START.get().is_some());
        NEXT_START.set(Some(monotonic() + Duration::from_secs(3_600)));
        assert_eq!(limited(async { 2 }).now_or_never(), None);
    }
}
