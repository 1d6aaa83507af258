//! The pauses between retries.

use std::time::Duration;

use protocol_compat::ids::Uuid;

/// Pauses that double, with jitter so that partitions do not retry together.
#[derive(Debug, Default)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    const MIN: Duration = Duration::from_millis(100);
    const MAX: Duration = Duration::from_secs(10);

    pub(crate) async fn pause(&mut self) {
        self.0 = (self.0 * 2).clamp(Self::MIN, Self::MAX);
        let jitter = f64::from(Uuid::new_v4().as_bytes()[0]) / 1024.0;
        tokio::time::sleep(self.0.mul_f64(1.0 - jitter)).await;
    }
}
