//! What the log directories do when their disks are full.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol_compat::ids::{DirectoryId, TopicId, TopicPartition};
use protocol_compat::system_topics::{self, LowSpace};
use storage::log::DirectoryFailed;
use uuid::Uuid;

use super::space::volume::Volume;
use super::space::{Cost, Need, Urgency};
use super::{Directories, Directory};
use crate::runtime::lock;

/// The ledger has refused a new log. No write has failed.
#[derive(Debug, thiserror::Error)]
#[error("the free space is below kelda.low.space.bytes")]
struct Refused;

impl Directory {
    /// Renames partitions for their deletion. On a full disk it retries at once after each piece of
    /// the ballast, before another program can take that space.
    pub(super) fn mark_deleted(
        &self,
        names: &[TopicPartition],
    ) -> Result<Vec<PathBuf>, DirectoryFailed> {
        loop {
            match self.log_dir.mark_deleted(names, Uuid::new_v4) {
                Err(error) if error.is_disk_full() && self.volume.release(Urgency::Freeing) => {
                    // The failed attempt may have renamed some.
                    self.delete_later(&[]);
                }
                marked => return marked,
            }
        }
    }

    /// Frees a log's name of a deleted partition, and checks that a new log has space.
    pub(super) fn prepare_open(
        &self,
        name: &TopicPartition,
        topic_id: TopicId,
    ) -> Result<(), DirectoryFailed> {
        match self.finish_deletions() {
            Err(error) if error.is_disk_full() && !lock(&self.undeleted).contains(name) => {}
            finished => finished?,
        }
        let need = match system_topics::rules(&name.topic).low_space {
            LowSpace::RefusesAll => Need::Data,
            _ => return Ok(()),
        };
        if self.space().can_afford(need, Cost::NEW_LOG) || self.log_dir.holds(name, topic_id) {
            return Ok(());
        }
        let cause = Arc::new(io::Error::new(io::ErrorKind::StorageFull, Refused));
        Err(DirectoryFailed { attempt: format!("creation of the log of {name}"), cause })
    }
}

impl Directories {
    /// Tells the ledger of work that has found the disk full.
    pub(crate) fn note_full(&self, id: DirectoryId, error: &DirectoryFailed, urgency: Urgency) {
        if !error.cause.get_ref().is_some_and(|cause| cause.is::<Refused>()) {
            self.space(id).note_full(urgency);
        }
    }

    /// Releases a piece of the ballast of each directory that was too full to be reconciled.
    pub(crate) fn release_for_next_start(&self) {
        let is_full = |it: &&Directory| it.log_dir.failure().is_some_and(|it| it.is_disk_full());
        self.all().filter(is_full).for_each(|it| _ = it.volume.release(Urgency::Freeing));
    }

    /// The online directories whose partitions other brokers should lead.
    pub(crate) fn full(&self) -> Vec<DirectoryId> {
        let full = self.all().filter(|it| !it.is_offline() && it.space().is_low());
        full.map(Directory::id).collect()
    }

    /// Whether any disk refuses producers.
    pub(crate) fn is_any_low(&self) -> bool {
        self.volumes.all().any(|volume| volume.space.is_low())
    }

    /// Whether any disk refuses replicated records too.
    pub(crate) fn is_any_exhausted(&self) -> bool {
        self.volumes.all().any(|volume| volume.space.refuses_followers())
    }

    /// The log directories on a file system.
    pub(crate) fn on<'a>(&'a self, volume: &'a Arc<Volume>) -> impl Iterator<Item = &'a Directory> {
        self.all().filter(|directory| Arc::ptr_eq(&directory.volume, volume))
    }

    /// Tells each file system how many logs it has, which sizes its ballast.
    pub(crate) fn count_logs(&self) {
        for volume in self.volumes.all() {
            let logs = self.on(volume).map(|it| it.partitions.load(Ordering::Relaxed)).sum();
            volume.logs.store(logs, Ordering::Relaxed);
        }
    }
}
