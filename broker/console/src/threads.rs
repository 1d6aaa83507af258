//! Shares a few threads between users, or between addresses where there is no login. The schema
//! registry uses this too.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// An owner gets all threads but one, and owners take turns.
#[derive(Debug)]
pub struct Threads<O = String> {
    free: Arc<Semaphore>,
    each_max: usize,
    owners: Mutex<HashMap<O, Weak<Semaphore>>>,
}

impl<O: Eq + Hash> Threads<O> {
    /// Shares `count` threads, which must be at least two.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(count)),
            each_max: count - 1,
            owners: Mutex::default(),
        }
    }

    fn part_of(&self, owner: O) -> Arc<Semaphore> {
        let mut owners = self.owners.lock().unwrap_or_else(PoisonError::into_inner);
        owners.retain(|_, part| part.strong_count() > 0);
        let entry = owners.entry(owner).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let part = Arc::new(Semaphore::new(self.each_max));
            *entry = Arc::downgrade(&part);
            part
        })
    }

    /// Waits for a thread, which the owner has until the permits are dropped.
    pub async fn enter(&self, owner: O) -> Option<[OwnedSemaphorePermit; 2]> {
        let own = self.part_of(owner).acquire_owned().await.ok()?;
        Some([own, Arc::clone(&self.free).acquire_owned().await.ok()?])
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn one_owner_leaves_a_thread_to_the_others() {
        let threads = Threads::<String>::new(3);
        let turns = ["a", "a", "a", "b", "c"].map(|owner| {
            pin!(threads.enter(owner.into())).poll(&mut Context::from_waker(Waker::noop()))
        });
        assert_eq!(turns.each_ref().map(Poll::is_ready), [true, true, false, true, false]);
    }
}
