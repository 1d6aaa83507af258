//! Serves the items of one request or job concurrently, so that their cores work at the same time
//! and their writes share a batch.
//!
//! A loop over a `buffered` stream must not wait in its body. The stream's futures are not polled
//! meanwhile, so a lock that one of them holds, or is granted, is never released. Use [`pipeline`].

use std::hash::Hash;
use std::pin::pin;

use futures_util::{StreamExt, stream};
use protocol_compat::mentions::repeated;
use tokio::sync::mpsc;

/// The items of one request that are served at once.
const CONCURRENT_MAX: usize = 32;

/// Calls `run` for each item. The results keep the order of the items.
pub(crate) async fn map<T, R>(
    items: impl IntoIterator<Item = T>,
    run: impl AsyncFn(T) -> R,
) -> Vec<R> {
    map_at_most(CONCURRENT_MAX, items, run).await
}

/// As [`map`], for writes. If a key occurs twice, the order matters and the items run one by one.
pub(crate) async fn map_writes<T, K: Hash + Eq + Clone, R>(
    items: Vec<T>,
    key: impl Fn(&T) -> K,
    run: impl AsyncFn(T) -> R,
) -> Vec<R> {
    let are_independent = repeated(items.iter().map(key)).is_empty();
    map_at_most(if are_independent { CONCURRENT_MAX } else { 1 }, items, run).await
}

async fn map_at_most<T, R>(
    limit: usize,
    items: impl IntoIterator<Item = T>,
    run: impl AsyncFn(T) -> R,
) -> Vec<R> {
    stream::iter(items).map(|item| run(item)).buffered(limit).collect().await
}

/// Calls `run` for up to `limit` items at once, and meanwhile `finish` for their results, in order
/// and up to `limit` at a time. No item starts while twice that many are running or queued.
pub(crate) async fn pipeline<T, R>(
    limit: usize,
    items: impl IntoIterator<Item = T>,
    run: impl AsyncFn(T) -> R,
    mut finish: impl AsyncFnMut(Vec<R>),
) {
    let (sender, mut queue) = mpsc::channel(2 * limit);
    let first = async move {
        // An item waits for room before it runs, and not with its result.
        let run = async |item| Some((sender.reserve().await.ok()?, run(item).await));
        let mut results = pin!(stream::iter(items).map(run).buffered(limit));
        while let Some((room, result)) = results.next().await.flatten() {
            room.send(result);
        }
    };
    let second = async {
        let mut results = Vec::new();
        while queue.recv_many(&mut results, limit).await > 0 {
            finish(std::mem::take(&mut results)).await;
        }
    };
    tokio::join!(first, second);
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    async fn most_running(keys: Vec<usize>) -> usize {
        let (running, most) = (Cell::new(0), Cell::new(0));
        let write = async |key| {
            running.set(running.get() + 1);
            most.set(most.get().max(running.get()));
            for _ in 0..=key {
                tokio::task::yield_now().await;
            }
            running.set(running.get() - 1);
            key
        };
        assert_eq!(map_writes(keys.clone(), |key| *key, write).await, keys);
        most.get()
    }

    #[tokio::test]
    async fn writes_overlap_up_to_the_limit_unless_a_key_repeats() {
        assert_eq!(most_running((0..100).rev().collect()).await, CONCURRENT_MAX);
        assert_eq!(most_running(vec![3, 1, 3]).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_second_stage_gets_a_lock_of_the_first_and_bounds_its_lead() {
        let (lock, started, mut finished) = (tokio::sync::Mutex::new(()), Cell::new(0), Vec::new());
        let run = async |item| {
            started.update(|count| count + 1);
            let _held = lock.lock().await;
            sleep(Duration::from_millis(1)).await;
            item
        };
        let finish = async |results: Vec<usize>| {
            sleep(Duration::from_secs(1)).await;
            let _held = lock.lock().await;
            finished.extend(results);
            assert_eq!(started.get(), (finished.len() + 8).min(100));
        };
        let ended = timeout(Duration::from_secs(1000), pipeline(4, 0..100, run, finish)).await;
        assert_eq!((ended, finished), (Ok(()), Vec::from_iter(0..100)));
    }
}
