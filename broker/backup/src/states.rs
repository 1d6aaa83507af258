//! The earlier states of the backup, which `kelda.backup.retention.ms` keeps.
//!
//! A state is not a copy. It consists of the newest metadata and positions up to its time, and of the
//! chunks and segments that had been stored by then. Their deletion waits for the retention.

use std::collections::BTreeMap;

use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, Timestamp};

use crate::positions::Stored;
use crate::{Error, format, intact};

/// How far back a broker looks for an intact state.
const DAMAGED_MAX: usize = 8;

/// How long the states stay. The default keeps none.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Retention {
    /// When a broker last had the value in its settings. The later value counts, so a broker that
    /// only passes one on follows the others.
    pub(crate) set_at: Timestamp,
    pub(crate) ms: i64,
}

impl Retention {
    /// The value of a broker's own setting.
    #[must_use]
    pub fn new(ms: i64, now: Timestamp) -> Self {
        Self { set_at: now, ms }
    }

    /// `i64::MAX` if the value is unknown, which keeps every state.
    #[must_use]
    pub fn ms(self) -> i64 {
        self.ms
    }

    /// The most recently set retention in the brokers' newest intact states. It is unknown for a
    /// state of an earlier release.
    ///
    /// # Errors
    /// A request failed.
    pub async fn read(store: &Store) -> Result<Self, Error> {
        let mut latest = Self::default();
        for (_, series) in list(store).await?.iter().filter(|((_, is_recent), _)| *is_recent) {
            let mut own = series.last().map(|(time, _)| Self::new(i64::MAX, *time));
            for (_, key) in series.iter().rev().take(DAMAGED_MAX) {
                let stored = intact(format::get::<Stored>(store, key).await, &mut Vec::new())?;
                let Some(Stored { retention_ms, retention_set_at, .. }) = stored else { continue };
                if retention_ms > 0 {
                    own = Some(Self::new(retention_ms, retention_set_at));
                }
                break;
            }
            latest = latest.max(own.unwrap_or_default());
        }
        Ok(latest)
    }
}

pub(crate) fn key(store: &Store, broker: BrokerId, time: Timestamp, extension: &str) -> String {
    format::key(store, &format!("states/{broker}-{:020}{extension}", time.0))
}

/// The times and keys of each broker's base objects and of its other objects, oldest first.
type Series = BTreeMap<(i32, bool), Vec<(Timestamp, String)>>;

async fn list(store: &Store) -> Result<Series, Error> {
    let mut all = Series::new();
    for object in store.list(&format::key(store, "states/")).await? {
        let Some((broker, time)) = format::numbers(&object.key) else { continue };
        let is_recent = !object.key.ends_with(crate::positions::BASE);
        all.entry((broker, is_recent)).or_default().push((Timestamp(time), object.key));
    }
    Ok(all)
}

/// The keys of the positions as of `at`, with each broker's base before its recent entries.
pub(crate) async fn keys_at(store: &Store, at: Timestamp) -> Result<Vec<String>, Error> {
    let all = list(store).await?.into_values();
    Ok(all.filter_map(|series| Some(series.into_iter().rfind(|it| it.0 <= at)?.1)).collect())
}

/// The times of all states, ascending.
pub(crate) async fn times(store: &Store) -> Result<Vec<Timestamp>, Error> {
    let all = list(store).await?.into_iter().filter(|((_, is_recent), _)| *is_recent);
    let mut times = Vec::from_iter(all.flat_map(|(_, series)| series).map(|it| it.0));
    times.sort_unstable();
    Ok(times)
}

/// Deletes the positions that no state from `since` on needs. Without a time it deletes all.
///
/// # Errors
/// A request failed, or `may_write` did.
pub async fn prune(
    store: &Store,
    since: Option<Timestamp>,
    may_write: impl Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let mut keys = Vec::new();
    for series in list(store).await?.into_values() {
        let unused = |since| series.partition_point(|it| it.0 <= since).saturating_sub(1);
        let count = since.map_or(series.len(), unused);
        keys.extend(series.into_iter().take(count).map(|it| it.1));
    }
    may_write()?;
    Ok(store.delete(&keys).await?)
}

#[cfg(test)]
mod tests {
    use kelda_objects::{PutMode, StoreConfig};

    use super::*;

    async fn put(store: &Store, broker: i32, time: i64, (retention_ms, set_at): (i64, i64)) {
        let stored =
            Stored { retention_ms, retention_set_at: Timestamp(set_at), ..Stored::default() };
        format::put(store, &key(store, BrokerId(broker), Timestamp(time), ""), &stored)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn the_retention_that_was_set_last_counts() {
        let directory = tempfile::tempdir().unwrap();
        let store = &Store::open(&StoreConfig::directory(directory.path())).unwrap();
        let read = async || Retention::read(store).await.unwrap().ms();
        assert_eq!(read().await, 0);
        put(store, 9, 10, (3, 10)).await;
        assert_eq!(read().await, 3);
        // An earlier release has run since, with a value that its states do not name.
        put(store, 1, 20, (0, 0)).await;
        assert_eq!(read().await, i64::MAX);
        put(store, 1, 30, (700, 30)).await;
        assert_eq!(read().await, 700);
        // Broker 2 passes that value on after broker 1 has lowered it.
        put(store, 1, 40, (5, 40)).await;
        put(store, 2, 50, (700, 30)).await;
        assert_eq!(read().await, 5);
        let damaged = key(store, BrokerId(1), Timestamp(60), "");
        store.put(&damaged, bytes::Bytes::from_static(b"x"), PutMode::Overwrite).await.unwrap();
        assert_eq!(read().await, 5);
    }
}
