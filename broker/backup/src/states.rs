//! The earlier states of the backup, which `kelda.backup.retention.ms` keeps.
//!
//! A state is not a copy. It consists of the newest metadata and positions up to its time, and of the
//! chunks and segments that had been stored by then. Their deletion waits for the retention.

use std::collections::BTreeMap;

use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, Timestamp};

use crate::positions::Stored;
use crate::{Error, format, intact};

/// The retention of states that do not name theirs. It keeps them all.
pub(crate) const UNKNOWN_RETENTION: i64 = i64::MAX;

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

/// The longest retention that any broker's newest state names. It is 0 if the bucket has no state,
/// and `i64::MAX` if no state names one, because an earlier release wrote them.
///
/// # Errors
/// A request failed.
pub async fn retention_ms(store: &Store) -> Result<i64, Error> {
    let (all, mut longest) = (list(store).await?, 0);
    let recent = all.iter().filter(|((_, is_recent), _)| *is_recent);
    for (_, key) in recent.filter_map(|(_, series)| series.last()) {
        let stored = intact(format::get::<Stored>(store, key).await, &mut Vec::new())?;
        longest = longest.max(stored.map_or(0, |it| it.retention_ms));
    }
    Ok(if longest == 0 && !all.is_empty() { UNKNOWN_RETENTION } else { longest })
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
