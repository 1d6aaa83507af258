//! A background task's access to a replica.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use kelda_tiered::rules::LocalSegment;
use kelda_tiered::{Catalog, History, TopicIdPartition};
use storage::log::Log;

use super::error::Error;
use super::{RemoteStorage, metadata};
use crate::core::Core;
use crate::partition::Partition;

/// Refers to a replica for as long as it stays open and is not truncated.
#[derive(Clone, Debug)]
pub(super) struct Handle {
    pub(super) core: Rc<Core>,
    pub(super) storage: Arc<RemoteStorage>,
    pub(super) name: TopicIdPartition,
    pub(super) partition: Weak<Partition>,
    cuts: u64,
}

impl Handle {
    /// `cuts` is the replica's count of truncations. `None` without tiered storage.
    pub(super) fn new(core: &Rc<Core>, partition: &Rc<Partition>, cuts: u64) -> Option<Self> {
        let topic = &partition.topic;
        Some(Self {
            storage: Arc::clone(core.shared.remote_storage.as_ref()?),
            core: Rc::clone(core),
            name: TopicIdPartition::new(Arc::clone(&topic.name), topic.id, partition.index),
            partition: Rc::downgrade(partition),
            cuts,
        })
    }

    pub(super) fn of(core: &Rc<Core>, partition: &Rc<Partition>) -> Option<Self> {
        Self::new(core, partition, partition.replica.borrow().cuts())
    }

    /// The caller must drop the partition before it waits.
    pub(super) fn partition(&self) -> Result<Rc<Partition>, Error> {
        let is_current = |partition: &Rc<Partition>| {
            let replica = partition.replica.borrow();
            !replica.is_offline() && replica.cuts() == self.cuts && !replica.log().is_cutting()
        };
        self.partition.upgrade().filter(is_current).ok_or(Error::Cancelled)
    }

    /// As [`Self::partition`], for work that changes the remote tier.
    pub(super) fn leader(&self) -> Result<Rc<Partition>, Error> {
        let partition = self.partition()?;
        let leads = partition.replica.borrow().leads();
        if leads && super::may_expire(&self.core) { Ok(partition) } else { Err(Error::Cancelled) }
    }

    pub(super) fn with_log<T>(&self, read: impl FnOnce(&Log) -> T) -> Result<T, Error> {
        let partition = self.partition()?;
        let replica = partition.replica.borrow();
        Ok(read(replica.log()))
    }

    /// Reads both tiers. The caller has synced the metadata before.
    pub(super) fn with_tiers<T>(
        &self,
        read: impl FnOnce(&Log, &Catalog, History<'_>) -> T,
    ) -> Result<T, Error> {
        let catalog = metadata::catalog(&self.core, &self.storage, &self.name)?;
        self.with_log(|log| read(log, &catalog, History::new(log.leader_epochs(), log.written())))
    }

    /// Reads the partition's metadata up to its current end.
    pub(super) async fn sync(&self) -> Result<(), Error> {
        metadata::sync(&self.core, &self.storage, &self.name).await
    }

    /// As [`Self::sync`], unless this broker has read the metadata before.
    pub(super) async fn load(&self) -> Result<(), Error> {
        match metadata::catalog(&self.core, &self.storage, &self.name).is_ok() {
            true => Ok(()),
            false => self.sync().await,
        }
    }
}

pub(super) fn local_segments(log: &Log) -> Vec<LocalSegment> {
    let segments = log.local_segments();
    segments.map(|(span, size, age)| LocalSegment::new(span.start, span.end, size, age.0)).collect()
}
