//! [`RemotePart`]: what a tiered log takes over from the records before its first segment.

use std::path::PathBuf;
use std::sync::Arc;

use protocol_compat::ids::Offset;

use crate::disk::FileSystem;
use crate::format::epoch_checkpoint::EpochEntry;
use crate::format::names::DELETED_SUFFIX;
use crate::format::producer_snapshot::{self, ProducerEntry};
use crate::small_files;

/// What a log must know of records that are only in remote storage.
#[derive(Clone, Debug)]
pub struct RemotePart {
    pub(super) log_start: Offset,
    pub(super) end: Offset,
    pub(super) epochs: Vec<EpochEntry>,
    pub(super) producers: Vec<ProducerEntry>,
}

impl RemotePart {
    /// Describes the records from `log_start` up to `end`, with the producers as they were at `end`.
    /// Epochs that do not rise are dropped.
    #[must_use]
    pub fn new(
        log_start: Offset,
        end: Offset,
        epochs: &[EpochEntry],
        mut producers: Vec<ProducerEntry>,
    ) -> Self {
        let mut rising = Vec::with_capacity(epochs.len());
        for entry in epochs.iter().filter(|entry| entry.start_offset < end) {
            entry.add_to(&mut rising);
        }
        producers.sort_unstable_by_key(|producer| producer.producer_id);
        Self { log_start: log_start.min(end).max(Offset(0)), end, epochs: rising, producers }
    }
}

/// A [`RemotePart`] whose producer snapshot is not read yet.
#[derive(Clone, Debug)]
pub(crate) struct UnreadRemotePart {
    pub(super) part: RemotePart,
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) snapshot: PathBuf,
}

impl UnreadRemotePart {
    /// Blocks.
    pub(crate) fn read(&self) -> std::io::Result<RemotePart> {
        let (fs, path) = (&*self.fs, &self.snapshot);
        let mut deleted = path.clone().into_os_string();
        deleted.push(DELETED_SUFFIX);
        let bytes = match small_files::read_if_present(fs, path)? {
            Some(bytes) => bytes,
            None => small_files::read(fs, deleted.as_ref())?,
        };
        let producers = producer_snapshot::parse(&bytes).map_err(std::io::Error::other)?;
        Ok(RemotePart { producers, ..self.part.clone() })
    }
}
