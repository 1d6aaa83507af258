//! Limits the connections of one broker to one source. Services cap their number and their rate,
//! and this cluster's own clients and logs need file descriptors too.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::mirror::halt::Failure;
use crate::net::peer::foreign::Patience;
use crate::quota::bucket::Bucket;
use crate::runtime::file_limit::FileLimit;
use crate::runtime::{lock, tasks};

/// From this many on, no connection is opened only for speed.
const CROWD: usize = 128;
const NEW_PER_SECOND: f64 = 20.0;
const BURST_TIME: Duration = Duration::from_millis(500);

pub(crate) struct Connections {
    patience: Arc<Patience>,
    opened: Mutex<Option<Bucket>>,
    limit: usize,
}

impl Connections {
    pub(super) fn new() -> Self {
        let limit = (FileLimit::current(0).limit / 8).max(CROWD);
        Self { patience: Arc::default(), opened: Mutex::default(), limit }
    }

    /// Includes those that wait for their turn.
    fn count(&self) -> usize {
        Arc::strong_count(&self.patience) - 1
    }

    pub(crate) fn is_crowded(&self) -> bool {
        self.count() >= CROWD.min(self.limit / 2)
    }

    /// Whether idle connections must close.
    pub(super) fn is_scarce(&self) -> bool {
        self.count() >= self.limit - self.limit / 4
    }

    /// Waits for a new connection's turn. The connection counts while it holds the result.
    pub(super) async fn admit(&self) -> Result<Arc<Patience>, Failure> {
        if self.count() >= self.limit {
            return Err(Failure::Connections(self.limit));
        }
        let (patience, now) = (Arc::clone(&self.patience), Instant::now().into_std());
        let pause = lock(&self.opened)
            .get_or_insert_with(|| Bucket::new(NEW_PER_SECOND, BURST_TIME, BURST_TIME, now))
            .charge(now, 1.0);
        if !pause.is_zero() {
            tasks::pause(pause).await;
        }
        Ok(patience)
    }
}
