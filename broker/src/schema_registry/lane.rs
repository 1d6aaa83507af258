//! Blocking threads for one kind of the registry's work, shared fairly between owners.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use kelda_schema::Response;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::{REQUEST_TIMEOUT, overloaded};
use crate::runtime::budget::Owner;
use crate::runtime::host;

/// An owner gets all threads but one. Only that many of its requests queue for a thread, so owners
/// take turns.
#[derive(Debug)]
pub(crate) struct Lane<const THREADS: usize = 3> {
    threads: Arc<Semaphore>,
    owners: Mutex<HashMap<Owner, Weak<Semaphore>>>,
}

impl<const THREADS: usize> Default for Lane<THREADS> {
    fn default() -> Self {
        Self { threads: Arc::new(Semaphore::new(THREADS)), owners: Mutex::default() }
    }
}

/// The right to run one job.
pub(crate) struct Turn {
    _permits: [OwnedSemaphorePermit; 2],
}

impl<const THREADS: usize> Lane<THREADS> {
    pub(crate) async fn enter(&self, owner: Owner) -> Result<Turn, Response> {
        let own = {
            let mut owners = self.owners.lock().unwrap_or_else(PoisonError::into_inner);
            owners.retain(|_, permits| permits.strong_count() > 0);
            let own = owners.get(&owner).and_then(Weak::upgrade);
            let own = own.unwrap_or_else(|| Arc::new(Semaphore::new(THREADS - 1)));
            owners.insert(owner, Arc::downgrade(&own));
            own
        };
        let permits = async {
            Some([
                own.acquire_owned().await.ok()?,
                Arc::clone(&self.threads).acquire_owned().await.ok()?,
            ])
        };
        let permits = timeout(REQUEST_TIMEOUT, permits).await.ok().flatten();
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
