//! The offsets of each partition as its leader last saw them. They tell a restore which records were
//! deleted, and which are missing.
//!
//! Each backup writes only the entries that have changed since the broker's base object.

use std::collections::BTreeMap;

use controller::MetadataImage;
use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use protocol_compat::wire::structures;
use storage::log::Log;

use crate::{Error, format, intact};

/// The latest leader epochs of a log that are recorded.
const EPOCHS_MAX: usize = 8;
/// The base is replaced once backups have written this many entries more than it has.
const SLACK_ENTRIES: usize = 256;
const BASE: &str = ".base";

pub(crate) type Key = (TopicId, PartitionIndex);

structures! {
    pub(crate) struct Position {
        leader_epoch: LeaderEpoch,
        log_start: Offset,
        /// Finished remote segments held every record below this offset.
        remote_end: Offset,
        high_watermark: Offset,
        epochs: Vec<(LeaderEpoch, Offset)>,
    }

    pub(crate) struct Stored {
        time: Timestamp,
        partitions: BTreeMap<Key, Position>,
    }
}

/// The positions that one broker knows.
#[derive(Debug, Default)]
pub struct Positions {
    base: Stored,
    recent: Stored,
    /// The entries that were written since the base.
    written: usize,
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
        Ok(Self { base: base.unwrap_or_default(), recent: recent.unwrap_or_default(), written: 0 })
    }

    /// Records the log of a leader.
    pub fn insert(&mut self, partition: Key, leader_epoch: LeaderEpoch, log: &Log) {
        let epochs = log.leader_epochs().iter().rev().take(EPOCHS_MAX).filter(|_| log.is_tiered());
        let position = Position {
            leader_epoch,
            log_start: log.log_start_offset(),
            remote_end: log.remote_end(),
            high_watermark: log.high_watermark(),
            epochs: epochs.map(|it| (it.epoch, it.start_offset)).collect(),
        };
        self.recent.partitions.insert(partition, position);
    }

    /// Takes the entries of `other`, except those of earlier leaders.
    pub fn merge(&mut self, other: Self) {
        for (key, position) in other.recent.partitions {
            let known = self.recent.partitions.get(&key).or_else(|| self.base.partitions.get(&key));
            if known.is_none_or(|it| it.leader_epoch <= position.leader_epoch && *it != position) {
                self.recent.partitions.insert(key, position);
            }
        }
    }

    /// Uploads the positions of the topics in `image`.
    ///
    /// # Errors
    /// The request failed.
    pub async fn save(
        &mut self,
        store: &Store,
        broker: BrokerId,
        image: &MetadataImage,
        now: Timestamp,
    ) -> Result<(), Error> {
        let exists = |(topic, _): &Key, _: &mut Position| image.topics().by_id(*topic).is_some();
        let key = key(store, broker);
        self.recent.time = now;
        self.recent.partitions.retain(exists);
        // This object overrides the base, so it must never be the older one.
        format::put(store, &key, &self.recent).await?;
        self.written += self.recent.partitions.len();
        if self.written >= self.base.partitions.len() + SLACK_ENTRIES {
            self.base.partitions.retain(exists);
            self.base.partitions.extend(self.recent.partitions.clone());
            format::put(store, &format!("{key}{BASE}"), &self.base).await?;
            self.recent.partitions.clear();
            self.written = 0;
        }
        Ok(())
    }
}

/// The positions of all brokers, and the time of the latest.
pub(crate) async fn read_all(store: &Store, damage: &mut Vec<String>) -> Result<Stored, Error> {
    let mut all = Positions::default();
    // In this order, a broker's base precedes its recent entries.
    for object in store.list(&format::key(store, "positions/")).await?.iter().rev() {
        if let Some(recent) = intact(format::get::<Stored>(store, &object.key).await, damage)? {
            all.recent.time = all.recent.time.max(recent.time);
            all.merge(Positions { recent, ..Positions::default() });
        }
    }
    Ok(all.recent)
}
