//! Serves the items of one request concurrently, so that their cores work at the same time and
//! their writes share a batch.

use std::hash::Hash;

use futures_util::{StreamExt, stream};
use protocol_compat::mentions::repeated;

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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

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
}
