//! The recorded cuts: offsets of all partitions between which no transaction is torn.
//!
//! A cut is named by its time and by that of its *base*, a cut with all partitions. Any other cut has
//! only the entries that differ from its base.

use std::collections::{BTreeMap, BTreeSet};

use kelda_objects::Store;
use protocol_compat::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId};
use protocol_compat::wire::structures;

use crate::owner::Owner;
use crate::{Error, format};

/// A base is replaced once later cuts have had this many entries more than it has.
const SLACK_ENTRIES: usize = 256;
/// A base is used for this long, and kept for twice as long, because any broker may be using one.
const BASE_MS: i64 = 3_600_000;

structures! {
    /// One partition at a cut.
    pub struct Extent {
        /// The log start offset.
        start: Offset,
        /// The batches that begin below this offset are in the cut.
        end: Offset,
        /// The leader epoch of the offset before `end`.
        epoch: Option<LeaderEpoch>,
        /// Transactions have written to the partition.
        @0 is_transactional: bool,
        /// Offset commits from here on are in the cut only if they belong to a transaction.
        @1 settled: Option<Offset>,
        /// A producer's open transaction is committed if it begins below the offset.
        @2 commits: Vec<(ProducerId, Offset)>,
    }

    struct Stored {
        /// The generation of the owner.
        generation: i32,
        partitions: Cut,
    }
}

/// A partition that a cut omits had no records.
pub type Cut = BTreeMap<(TopicId, PartitionIndex), Extent>;

/// Whether the consumers of a topic delete what they have processed, as Kafka Streams does.
#[must_use]
pub fn is_purged_by_consumers(topic: &str) -> bool {
    topic.ends_with("-repartition")
}

/// The time of a cut, and that of its base.
pub(crate) type Name = (Timestamp, Timestamp);

fn key(store: &Store, (time, base): Name) -> String {
    format::key(store, &format!("cuts/{:020}.{:020}", time.0, base.0))
}

/// All cuts, oldest first.
pub(crate) async fn list(store: &Store) -> Result<Vec<Name>, Error> {
    let name = |key: &str| {
        let (time, base) = key.rsplit('/').next()?.split_once('.')?;
        Some((Timestamp(time.parse().ok()?), Timestamp(base.parse().ok()?)))
    };
    let objects = store.list(&format::key(store, "cuts/")).await?;
    Ok(objects.iter().filter_map(|it| name(&it.key)).collect())
}

/// A cut, and the generation of the owner that recorded it.
pub(crate) async fn read(store: &Store, (time, base): Name) -> Result<(Cut, i32), Error> {
    let Stored { generation, mut partitions } =
        format::get(store, &key(store, (base, base))).await?;
    if time != base {
        partitions
            .extend(format::get::<Stored>(store, &key(store, (time, base))).await?.partitions);
    }
    Ok((partitions, generation))
}

/// Stores the cuts of one broker.
#[derive(Debug, Default)]
pub struct Recorder {
    base: Option<(Timestamp, Stored)>,
    /// The entries of the last cut that differ from the base, and their total since the base.
    changed: Cut,
    written: usize,
    last: Timestamp,
}

impl Recorder {
    /// Stores a cut unless it equals the last one. Returns whether it did.
    ///
    /// # Errors
    /// The request failed.
    pub async fn save(
        &mut self,
        (store, owner): (&Store, &Owner),
        mut cut: Cut,
        now: Timestamp,
    ) -> Result<bool, Error> {
        let (generation, time) = (owner.0.generation, now.max(Timestamp(self.last.0 + 1)));
        self.base.take_if(|(_, base)| base.generation != generation);
        if let Some((base_time, Stored { partitions: base, .. })) = &self.base {
            let mut changed = Cut::new();
            for (key, extent) in &mut cut {
                // A log forgets idle producers, but their records may still wait for their upload.
                let last = self.changed.get(key).or_else(|| base.get(key));
                extent.is_transactional |= last.is_some_and(|it| it.is_transactional);
                if base.get(key) != Some(extent) {
                    changed.insert(*key, extent.clone());
                }
            }
            if changed == self.changed {
                return Ok(false);
            }
            self.last = time;
            if self.written + changed.len() < base.len() + SLACK_ENTRIES
                && time.0 - base_time.0 < BASE_MS
            {
                let stored = Stored { generation, partitions: changed };
                format::put(store, &key(store, (time, *base_time)), &stored).await?;
                self.written += stored.partitions.len();
                self.changed = stored.partitions;
                return Ok(true);
            }
        }
        let stored = Stored { generation, partitions: cut };
        self.last = time;
        format::put(store, &key(store, (time, time)), &stored).await?;
        (self.base, self.changed, self.written) = (Some((time, stored)), Cut::new(), 0);
        Ok(true)
    }

    /// Deletes the cuts that no state from `since` on needs.
    ///
    /// # Errors
    /// A request failed, or `may_write` did.
    pub async fn prune(
        &mut self,
        store: &Store,
        since: Timestamp,
        may_write: impl Fn() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let all = list(store).await?;
        // Another broker may have pruned this one's base.
        self.base.take_if(|(time, _)| !all.contains(&(*time, *time)));
        let (old, kept) = all.split_at(all.partition_point(|it| it.0 <= since).saturating_sub(1));
        let bases = BTreeSet::from_iter(kept.iter().map(|it| it.1));
        let may_be_used = |it: &Name| it.0 == it.1 && it.0.0 > since.0.saturating_sub(2 * BASE_MS);
        let unused = old.iter().filter(|it| !bases.contains(&it.0) && !may_be_used(it));
        may_write()?;
        Ok(store.delete(&Vec::from_iter(unused.map(|it| key(store, *it)))).await?)
    }
}

#[cfg(test)]
mod tests {
    use kelda_objects::StoreConfig;
    use protocol_compat::ids::Uuid;

    use super::*;
    use crate::owner::Claim;

    #[tokio::test]
    async fn a_cut_costs_what_has_changed_and_outlives_the_cuts_before_it() {
        let root = tempfile::tempdir().unwrap();
        let store = &Store::open(&StoreConfig::directory(root.path())).unwrap();
        let (owner, mut recorder) = (&Owner(Claim::default()), Recorder::default());
        let cut = |busy| {
            let extent = |index| Extent {
                end: Offset(if index == 0 { busy } else { 1 }),
                ..Extent::default()
            };
            let key = |index| (TopicId(Uuid::from_u128(1)), PartitionIndex(index));
            Cut::from_iter((0..1_000).map(|index| (key(index), extent(index))))
        };
        for (time, busy, is_stored) in [(10, 1, true), (20, 2, true), (30, 2, false), (40, 3, true)]
        {
            let saved = recorder.save((store, owner), cut(busy), Timestamp(time)).await;
            assert_eq!(saved.unwrap(), is_stored, "at {time}");
        }
        recorder.prune(store, Timestamp(45), || Ok(())).await.unwrap();
        let names = list(store).await.unwrap();
        assert_eq!(Vec::from_iter(names.iter().map(|it| it.0.0)), [10, 40]);
        assert_eq!(read(store, names[1]).await.unwrap().0, cut(3));
        // Another broker makes cuts for a while, and prunes.
        let mut other = Recorder::default();
        other.save((store, owner), cut(4), Timestamp(50)).await.unwrap();
        let size = store.head(&key(store, names[1])).await.unwrap().size;
        other.prune(store, Timestamp(55), || Ok(())).await.unwrap();
        recorder.save((store, owner), cut(5), Timestamp(60)).await.unwrap();
        assert_eq!(read(store, (Timestamp(60), Timestamp(10))).await.unwrap().0, cut(5));
        assert!(size < 100);
    }
}
