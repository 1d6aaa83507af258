//! The deleted topics whose objects may still exist.
//!
//! The broker that first saves metadata without a topic writes a tombstone before. That proof
//! outlives the cluster's own, so any broker can delete the topic's objects after the retention.

use std::collections::BTreeSet;

use controller::MetadataImage;
use kelda_objects::Store;
use protocol_compat::ids::{Timestamp, TopicId};
use protocol_compat::wire::structures;

use crate::owner::Owner;
use crate::{Error, format, intact, metadata};

/// A tombstone stays at least this long, because a leader that lags may still put objects.
const LINGER_MS: i64 = 600_000;
/// The listings that one call of [`collect`] requests.
const PAGES_MAX: usize = 64;

structures! {
    struct Tombstone {
        generation: i32,
        time: Timestamp,
        topics: Vec<(TopicId, String)>,
    }
}

/// Writes a tombstone for the topics of the newest backup that `image` proves to be deleted. Call it
/// before saving that image.
///
/// # Errors
/// A request failed.
pub async fn record(
    store: &Store,
    owner: &Owner,
    image: &MetadataImage,
    now: Timestamp,
) -> Result<(), Error> {
    let Some((at, backup)) = metadata::newest(store, &mut Vec::new()).await? else { return Ok(()) };
    let (topics, own) = (image.topics(), image.provenance());
    // A topic that is merely absent may have been lost with the metadata.
    let continues = backup.owner == owner.0
        && at < (own.epoch.0, own.offset.0)
        && controller::restore::epoch_floor(image).is_none_or(|floor| floor.0 <= at.0);
    let proven = BTreeSet::from_iter(topics.deleted());
    let mut gone = backup.topics();
    gone.retain(|(id, _)| topics.by_id(*id).is_none() && (continues || proven.contains(id)));
    let Some((first, _)) = gone.first() else { return Ok(()) };
    let key = format::key(store, &format!("deleted/{:020}-{first}", now.0));
    format::put(store, &key, &Tombstone { generation: owner.0.generation, time: now, topics: gone })
        .await
}

/// The name of each deleted topic, and the time of its last state, oldest first.
pub(crate) async fn read_all(store: &Store) -> Result<Vec<(String, Timestamp)>, Error> {
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    for object in store.list(&format::key(store, "deleted/")).await? {
        let tombstone = format::get::<Tombstone>(store, &object.key).await;
        let Some(Tombstone { time, topics, .. }) = intact(tombstone, &mut Vec::new())? else {
            continue;
        };
        // Several brokers may have noticed a deletion.
        let first = topics.into_iter().filter(|(id, _)| seen.insert(*id));
        all.extend(first.map(|(_, name)| (name, Timestamp(time.0.saturating_sub(1)))));
    }
    Ok(all)
}

/// Deletes the objects of deleted topics once their retention has passed.
#[derive(Debug, Default)]
pub struct Collector {
    /// The topics that have had their first pass, and those that have had their last.
    passes: BTreeSet<(TopicId, bool)>,
}

impl Collector {
    /// Does a bounded amount of work, and returns when more is due. The caller has saved `image`, and
    /// `may_write` fails once it may not delete any more.
    ///
    /// # Errors
    /// A request failed.
    pub async fn collect(
        &mut self,
        (store, owner): (&Store, &Owner),
        image: &MetadataImage,
        (now, retention_ms): (Timestamp, i64),
        may_write: impl Fn() -> Result<(), Error>,
    ) -> Result<Option<Timestamp>, Error> {
        let (mut due, mut pages, mut known) = (None::<i64>, 0, BTreeSet::new());
        for object in store.list(&format::key(store, "deleted/")).await? {
            let name = object.key.rsplit_once("deleted/").and_then(|it| it.1.split_once('-'));
            let Some(time) = name.and_then(|it| it.0.parse::<i64>().ok()) else { continue };
            let [first, last] =
                [retention_ms, retention_ms.max(LINGER_MS)].map(|it| time.saturating_add(it));
            let is_last = now.0 >= last;
            let is_early = retention_ms > 0 && now.0 < first;
            if !is_last {
                let next = if is_early { first } else { last };
                due = Some(due.map_or(next, |due| due.min(next)));
            }
            let id = name.and_then(|it| it.1.parse().ok());
            known.extend(id);
            if is_early || id.is_some_and(|id| self.passes.contains(&(id, is_last))) && !is_last {
                continue;
            }
            let tombstone = format::get::<Tombstone>(store, &object.key).await;
            let Some(tombstone) = intact(tombstone, &mut Vec::new())? else { continue };
            let mut is_done = is_last;
            // The key names the first topic, so its pass must end last.
            for (id, name) in tombstone.topics.iter().rev() {
                known.insert(*id);
                if image.topics().by_id(*id).is_some() {
                    // A restore has brought the topic back, or this broker lags.
                    is_done &= tombstone.generation < owner.0.generation;
                } else if !self.passes.contains(&(*id, is_last)) {
                    let segments = format!("{}{name}-{id}/", store.prefix());
                    for prefix in [format::key(store, &format!("logs/{id}/")), segments] {
                        if !delete_below(store, &prefix, &mut pages, &may_write).await? {
                            return Ok(Some(now));
                        }
                    }
                    self.passes.insert((*id, is_last));
                }
            }
            if is_done {
                may_write()?;
                store.delete(&[object.key]).await?;
            }
        }
        self.passes.retain(|(id, _)| known.contains(id));
        Ok(due.map(Timestamp))
    }
}

/// Returns false if the budget ended first.
async fn delete_below(
    store: &Store,
    prefix: &str,
    pages: &mut usize,
    may_write: &impl Fn() -> Result<(), Error>,
) -> Result<bool, Error> {
    let mut token = None;
    while *pages < PAGES_MAX {
        *pages += 1;
        let page = store.list_page(prefix, token).await?;
        may_write()?;
        store.delete(&Vec::from_iter(page.objects.iter().map(|it| &it.key))).await?;
        token = page.next;
        if token.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}
