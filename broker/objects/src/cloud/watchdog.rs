//! Ends a hung upload request early, without starving uploads on a slow link.
//!
//! The client reports no progress of a request's body, so a hung request looks like a slow one.
//! After a timeout, requests therefore get the client's full time until one has been fast again.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};

const LIMIT: Duration = Duration::from_secs(30);

pub(super) struct Watchdog {
    part_bytes: u64,
    is_slow: AtomicBool,
}

impl Watchdog {
    pub(super) fn new(part_bytes: u64) -> Self {
        Self { part_bytes, is_slow: AtomicBool::new(false) }
    }

    /// Runs a request whose body has `bytes`.
    pub(super) async fn run<T>(
        &self,
        bytes: u64,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> object_store::Result<T> {
        if !self.is_slow.load(Ordering::Relaxed) {
            return timeout(LIMIT, request).await.unwrap_or_else(|_| {
                self.is_slow.store(true, Ordering::Relaxed);
                let source = format!("no response within {} s", LIMIT.as_secs()).into();
                Err(object_store::Error::Generic { store: "upload", source })
            });
        }
        let (start, response) = (Instant::now(), request.await?);
        // At this rate a whole part would take less than a tenth of the limit, which leaves room
        // for concurrent parts.
        if start.elapsed() < LIMIT.mul_f64(bytes as f64 / self.part_bytes as f64) / 10 {
            self.is_slow.store(false, Ordering::Relaxed);
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_timeout_lifts_the_limit_until_a_request_is_fast() {
        let watchdog = Watchdog::new(100);
        let steps = [
            (100, 29, true),
            (100, 31, false),
            (1, 1, true),
            (100, 90, true),
            (100, 1, true),
            (100, 31, false),
        ];
        for (bytes, seconds, succeeds) in steps {
            let request = async {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok(())
            };
            assert_eq!(watchdog.run(bytes, request).await.is_ok(), succeeds, "{bytes} {seconds}");
        }
    }
}
