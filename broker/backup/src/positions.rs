//! The offsets of each partition as its leader last saw them. They tell a restore which records were
//! deleted, and which are missing.

use std::collections::BTreeMap;

use controller::MetadataImage;
use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};
use protocol_compat::wire::structures;
use storage::log::Log;

use crate::{Error, format, intact};

/// The latest leader epochs of a log that are recorded.
const EPOCHS_MAX: usize = 8;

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
pub struct Positions(Stored);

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
        let stored = intact(format::get(store, &key(store, broker)).await, &mut Vec::new())?;
        Ok(Self(stored.unwrap_or_default()))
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
        self.0.partitions.insert(partition, position);
    }

    /// Takes the entries of `other`, except those of earlier leaders.
    pub fn merge(&mut self, other: Self) {
        for (key, position) in other.0.partitions {
            if self.0.partitions.get(&key).is_none_or(|it| it.leader_epoch <= position.leader_epoch)
            {
                self.0.partitions.insert(key, position);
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
        self.0.time = now;
        self.0.partitions.retain(|(topic, _), _| image.topics().by_id(*topic).is_some());
        format::put(store, &key(store, broker), &self.0).await
    }
}

/// The positions of all brokers, and the time of the latest.
pub(crate) async fn read_all(store: &Store, damage: &mut Vec<String>) -> Result<Stored, Error> {
    let mut all = Positions::default();
    for object in store.list(&format::key(store, "positions/")).await? {
        if let Some(stored) = intact(format::get::<Stored>(store, &object.key).await, damage)? {
            all.0.time = all.0.time.max(stored.time);
            all.merge(Positions(stored));
        }
    }
    Ok(all.0)
}
