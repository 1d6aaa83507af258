//! The offsets of each partition as its leader last saw them. They tell a restore which records were
//! deleted, and which are missing.
//!
//! Each backup writes only the entries that have changed since the broker's base object.

use std::collections::{BTreeMap, BTreeSet};

use controller::MetadataImage;
use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use protocol_compat::wire::structures;
use storage::log::Log;

use crate::metadata::Snapshot;
use crate::owner::Owner;
use crate::states::Retention;
use crate::{Error, format, intact, metadata, states};

/// The latest leader epochs of a log that are recorded. All those from the last remote record on
/// are recorded too, up to the maximum.
const EPOCHS_MIN: usize = 8;
const EPOCHS_MAX: usize = 1_024;
/// The base is replaced once backups have written this many entries more than it has.
const SLACK_ENTRIES: usize = 256;
pub(crate) const BASE: &str = ".base";

pub(crate) type Key = (TopicId, PartitionIndex);

structures! {
    pub(crate) struct Position {
        leader_epoch: LeaderEpoch,
        log_start: Offset,
        /// Finished remote segments held every record below this offset.
        remote_end: Offset,
        high_watermark: Offset,
        /// Descending.
        epochs: Vec<(LeaderEpoch, Offset)>,
        /// The generation of the owner that recorded the entry.
        @0 generation: i32,
        /// When the entry last changed.
        @1 time: Timestamp,
    }

    pub(crate) struct Stored {
        time: Timestamp,
        partitions: BTreeMap<Key, Position>,
        /// The fields of a [`Retention`]. Earlier releases write neither.
        @0 retention_ms: i64,
        @1 retention_set_at: Timestamp,
    }
}

/// The positions that one broker knows.
#[derive(Debug, Default)]
pub struct Positions {
    base: Stored,
    recent: Stored,
    /// The entries that were written since the base.
    written: usize,
    /// Whether each save also keeps a state, and whether the states have the current base.
    keeps_states: bool,
    has_kept_base: bool,
    retention: Retention,
    /// The next save does not vouch for the entries that have not changed.
    is_incomplete: bool,
    /// Earlier states have earlier metadata, which may have topics that are now deleted.
    metadata_time: Timestamp,
}

fn key(store: &Store, broker: BrokerId) -> String {
    format::key(store, &format!("positions/{broker}"))
}

impl Positions {
    /// Reads what a broker saved last. It keeps the entries of partitions that it no longer leads,
    /// because their new leaders may not have saved any yet.
    ///
    /// # Errors
    /// The request failed.
    pub async fn load(store: &Store, broker: BrokerId) -> Result<Self, Error> {
        let key = key(store, broker);
        let base = intact(format::get(store, &format!("{key}{BASE}")).await, &mut Vec::new())?;
        let recent = intact(format::get(store, &key).await, &mut Vec::new())?;
        let (base, recent) = (base.unwrap_or_default(), recent.unwrap_or_default());
        Ok(Self { base, recent, ..Self::default() })
    }

    /// Makes each save keep the positions as an earlier state, too.
    #[cfg(test)]
    pub(crate) fn keep_states(&mut self) {
        self.keeps_states = true;
    }

    /// Keeps states if the retention is above 0, and stores it in them.
    pub fn set_retention(&mut self, retention: Retention) {
        (self.keeps_states, self.retention) = (retention.ms > 0, retention);
        self.has_kept_base &= self.keeps_states;
    }

    /// Makes the next save keep the time of the last. A partition that has closed since then may
    /// have had changes that no entry shows.
    pub fn keep_time(&mut self) {
        self.is_incomplete = true;
    }

    /// Takes the saved snapshot of the image that the next save gets. Another broker may have dated
    /// it after that save, which then keeps the entries of deleted topics.
    pub fn follow(&mut self, snapshot: &Snapshot) {
        self.metadata_time = snapshot.saved_at;
    }

    /// Records who saw the inserted entries, and when.
    pub fn stamp(&mut self, owner: &Owner, now: Timestamp) {
        for position in self.recent.partitions.values_mut() {
            (position.generation, position.time) = (owner.0.generation, now);
        }
    }

    /// Records the log of a leader.
    pub fn insert(&mut self, partition: Key, leader_epoch: LeaderEpoch, log: &Log) {
        let all = log.leader_epochs().iter().rev();
        let local = all.clone().take_while(|it| it.start_offset >= log.remote_end()).count();
        let epochs =
            all.take((local + 1).clamp(EPOCHS_MIN, EPOCHS_MAX)).filter(|_| log.is_tiered());
        let position = Position {
            leader_epoch,
            log_start: log.log_start_offset(),
            remote_end: log.remote_end(),
            high_watermark: log.high_watermark(),
            epochs: epochs.map(|it| (it.epoch, it.start_offset)).collect(),
            ..Position::default()
        };
        self.recent.partitions.insert(partition, position);
    }

    /// Takes the entries of `other`, except those of earlier leaders.
    pub fn merge(&mut self, other: Self) {
        for (key, position) in other.recent.partitions {
            let known = self.recent.partitions.get(&key).or_else(|| self.base.partitions.get(&key));
            let differs =
                |it: &Position| Position { time: position.time, ..it.clone() } != position;
            if known.is_none_or(|it| it.leader_epoch <= position.leader_epoch && differs(it)) {
                self.recent.partitions.insert(key, position);
            }
        }
    }

    /// Uploads the positions of the topics in `image`, which were read between `began` and `now`. The
    /// state has the later time, so that no state shows a trim that followed it.
    ///
    /// # Errors
    /// The request failed.
    pub async fn save(
        &mut self,
        store: &Store,
        broker: BrokerId,
        image: &MetadataImage,
        [began, now]: [Timestamp; 2],
    ) -> Result<(), Error> {
        let keeps_deleted = self.keeps_states && now < self.metadata_time;
        let exists = |(topic, _): &Key, _: &mut Position| {
            keeps_deleted || image.topics().by_id(*topic).is_some()
        };
        let key = key(store, broker);
        if !std::mem::take(&mut self.is_incomplete) {
            self.recent.time = began;
        }
        self.recent.partitions.retain(exists);
        if self.keeps_states {
            (self.recent.retention_ms, self.recent.retention_set_at) =
                (self.retention.ms, self.retention.set_at);
        }
        // This object overrides the base, so it must never be the older one.
        format::put(store, &key, &self.recent).await?;
        if self.keeps_states {
            if !self.has_kept_base {
                format::put(store, &states::key(store, broker, now, BASE), &self.base).await?;
                self.has_kept_base = true;
            }
            format::put(store, &states::key(store, broker, now, ""), &self.recent).await?;
        }
        self.written += self.recent.partitions.len();
        if self.written >= self.base.partitions.len() + SLACK_ENTRIES {
            self.base.partitions.retain(exists);
            self.base.partitions.extend(self.recent.partitions.clone());
            format::put(store, &format!("{key}{BASE}"), &self.base).await?;
            self.recent.partitions.clear();
            (self.written, self.has_kept_base) = (0, false);
        }
        Ok(())
    }
}

/// The positions of all brokers, each with the time of its broker's last backup.
#[derive(Debug, Default)]
pub(crate) struct Known {
    partitions: BTreeMap<Key, (Position, Timestamp)>,
    /// Whether any broker's object was read. Those of a cluster without topics have no entries.
    pub(crate) has_state: bool,
}

impl Known {
    /// A partition's position, and until when it is known to have held. `epoch` is the leader epoch
    /// in the metadata: a broker's later backups say nothing about a partition that it has left.
    pub(crate) fn get(&self, key: Key, epoch: LeaderEpoch) -> Option<(&Position, Timestamp)> {
        let (position, saved) = self.partitions.get(&key)?;
        Some((
            position,
            if position.leader_epoch < epoch { position.time } else { position.time.max(*saved) },
        ))
    }

    pub(crate) fn epochs(&self) -> impl Iterator<Item = LeaderEpoch> {
        self.partitions.values().map(|it| it.0.leader_epoch)
    }
}

/// Reads the newest positions, or those of the state at a time.
pub(crate) async fn read_all(
    store: &Store,
    at: Option<Timestamp>,
    damage: &mut Vec<String>,
) -> Result<Known, Error> {
    let keys = match at {
        Some(at) => states::keys_at(store, at).await?,
        None => {
            let objects = store.list(&format::key(store, "positions/")).await?;
            objects.into_iter().rev().map(|it| it.key).collect()
        }
    };
    let mut all = Known::default();
    // In both orders, a broker's base directly precedes its recent entries.
    for keys in keys.chunk_by(|first, second| broker_of(first) == broker_of(second)) {
        let (mut own, mut time) = (BTreeMap::new(), Timestamp(0));
        // The base may be replaced meanwhile, and then has what the recent entries had.
        for key in keys.iter().rev() {
            let stored = intact(format::get::<Stored>(store, key).await, damage)?;
            let Some(stored) = stored else { continue };
            (time, all.has_state) = (time.max(stored.time), true);
            own = stored.partitions.into_iter().chain(own).collect();
        }
        for (key, position) in own {
            if all
                .partitions
                .get(&key)
                .is_none_or(|it| (it.0.leader_epoch, it.1) <= (position.leader_epoch, time))
            {
                all.partitions.insert(key, (position, time));
            }
        }
    }
    Ok(all)
}

/// Deletes the positions of unregistered brokers, once all states from `since` on have later ones.
///
/// # Errors
/// A request failed, or `may_write` did.
pub async fn prune_departed(
    store: &Store,
    image: &MetadataImage,
    since: Option<Timestamp>,
    may_write: impl Fn() -> Result<(), Error>,
) -> Result<(), Error> {
    let objects = store.list(&format::key(store, "positions/")).await?;
    let brokers = objects.iter().filter_map(|it| Some(BrokerId(broker_of(&it.key)?.parse().ok()?)));
    let departed = BTreeSet::from_iter(brokers.filter(|id| image.broker(*id).is_none()));
    if departed.is_empty() {
        return Ok(());
    }
    let known = read_all(store, since, &mut Vec::new()).await?;
    let oldest = metadata::newest_at(store, since, &mut Vec::new()).await?;
    let Some(topics) = oldest.map(|(_, it)| BTreeMap::from_iter(it.topics())) else {
        return Ok(());
    };
    for broker in departed {
        let Positions { base, recent, .. } = Positions::load(store, broker).await?;
        let is_replaced = |(key, own): (&Key, &Position)| {
            !topics.contains_key(&key.0)
                || known
                    .partitions
                    .get(key)
                    .is_some_and(|(it, _)| it.leader_epoch > own.leader_epoch)
        };
        let is_old = since.is_none_or(|it| base.time.max(recent.time) <= it);
        if is_old && base.partitions.iter().chain(&recent.partitions).all(is_replaced) {
            let states = store.list(&format::key(store, &format!("states/{broker}-"))).await?;
            let key = key(store, broker);
            may_write()?;
            store.delete(&Vec::from_iter(states.iter().map(|it| &it.key))).await?;
            store.delete(&[format!("{key}{BASE}"), key]).await?;
        }
    }
    Ok(())
}

fn broker_of(key: &str) -> Option<&str> {
    key.rsplit('/').next()?.split(['.', '-']).next()
}

#[cfg(test)]
mod tests {
    use kelda_config::BrokerConfig;
    use kelda_objects::StoreConfig;

    use super::*;

    #[tokio::test]
    async fn a_state_before_the_metadata_of_a_deletion_has_the_topics_positions() {
        let directory = tempfile::tempdir().unwrap();
        let store = &Store::open(&StoreConfig::directory(directory.path())).unwrap();
        let (image, config) = (MetadataImage::default(), BrokerConfig::default());
        let owner = Owner(crate::owner::Claim::default());
        let save_metadata = async |time| {
            let snapshot = Snapshot::of(&owner, &config, &image, false, None);
            let mut snapshot = snapshot.retaining(Timestamp(time), Timestamp(0));
            snapshot.save(store, None).await.unwrap();
            snapshot
        };
        let mut positions = Positions::default();
        positions.keep_states();
        let deleted = (TopicId(controller::restore::new_id()), PartitionIndex(0));
        positions.recent.partitions.insert(deleted, Position::default());

        // Another broker began its round later, and has saved the metadata first.
        save_metadata(20).await;
        for (time, has_topic) in [(19, true), (20, false)] {
            positions.follow(&save_metadata(time).await);
            positions.save(store, BrokerId(3), &image, [Timestamp(time); 2]).await.unwrap();
            let state = read_all(store, Some(Timestamp(time)), &mut Vec::new()).await.unwrap();
            assert_eq!(state.get(deleted, LeaderEpoch(0)).is_some(), has_topic, "at {time}");
        }
    }
}
