//! Blocking threads for one kind of the registry's work, shared fairly between owners.

use kelda_console::Threads;
use kelda_schema::Response;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::{REQUEST_TIMEOUT, overloaded};
use crate::runtime::budget::Owner;
use crate::runtime::host;

#[derive(Debug)]
pub(crate) struct Lane<const THREADS: usize = 3>(Threads<Owner>);

impl<const THREADS: usize> Default for Lane<THREADS> {
    fn default() -> Self {
        Self(Threads::new(THREADS))
    }
}

/// The right to run one job.
pub(crate) struct Turn {
    _permits: [OwnedSemaphorePermit; 2],
}

impl<const THREADS: usize> Lane<THREADS> {
    pub(crate) async fn enter(&self, owner: Owner) -> Result<Turn, Response> {
        let permits = timeout(REQUEST_TIMEOUT, self.0.enter(owner)).await.ok().flatten();
        Ok(Turn { _permits: permits.ok_or_else(overloaded)? })
    }
}

impl Turn {
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Response> {
        // The permits travel with the result, so that unclaimed results cannot pile up.
        let done = host::run_blocking(move || (work(), self)).await;
        done.map(|(result, _)| result)
            .ok_or_else(|| Response::error(500, "Internal error: see the broker's log"))
    }
}
