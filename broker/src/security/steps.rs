//! Queues the login steps that block, which are those of GSSAPI.
//!
//! Each listener has its own queue, in which addresses take turns. Clients therefore cannot delay
//! the logins of nodes on another listener, and delay them little on the same one.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use super::lock;

const THREADS: usize = 4;
const THREADS_OF_ONE_ADDRESS: usize = 2;

/// The queue of one listener.
pub(crate) struct Steps {
    threads: Arc<Semaphore>,
    by_address: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl Default for Steps {
    fn default() -> Self {
        Self { threads: Arc::new(Semaphore::new(THREADS)), by_address: Mutex::default() }
    }
}

impl Steps {
    /// Waits for the right to run one step on a thread.
    pub(crate) async fn permit(
        &self,
        address: IpAddr,
    ) -> Result<[OwnedSemaphorePermit; 2], AcquireError> {
        let own = self.of(address).acquire_owned().await?;
        Ok([own, Arc::clone(&self.threads).acquire_owned().await?])
    }

    fn of(&self, address: IpAddr) -> Arc<Semaphore> {
        let mut all = lock(&self.by_address);
        all.get(&address).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, other| other.strong_count() > 0);
            let new = Arc::new(Semaphore::new(THREADS_OF_ONE_ADDRESS));
            all.insert(address, Arc::downgrade(&new));
            new
        })
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
        std::pin::Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_node_does_not_wait_behind_the_backlog_of_clients() {
        let (steps, other_listener) = (Steps::default(), Steps::default());
        let address = |last: u8| IpAddr::from([127, 0, 0, last]);
        let mut backlog = Vec::from_iter((0..100).map(|n| Box::pin(steps.permit(address(n % 2)))));
        let mut running: Vec<_> = backlog.iter_mut().map(poll).filter(Poll::is_ready).collect();
        assert_eq!(running.len(), THREADS);
        assert!(poll(&mut Box::pin(other_listener.permit(address(0)))).is_ready());

        let mut node = Box::pin(steps.permit(address(9)));
        assert!(poll(&mut node).is_pending());
        running.pop();
        assert!(backlog[THREADS..].iter_mut().all(|step| poll(step).is_pending()));
        assert!(poll(&mut node).is_ready());

        drop((backlog, running));
        assert!(poll(&mut Box::pin(steps.permit(address(7)))).is_ready());
        assert_eq!(lock(&steps.by_address).len(), 1);
    }
}
