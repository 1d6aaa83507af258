//! Appends that use only memory and the journal, and leave the log's files for later.
//!
//! The first append to an idle log may have to record a leader epoch, reopen the segment and read
//! its last block. After a failover, thousands of logs need that at once. Their small batches go to
//! a deferred write buffer instead, which one job writes when the journal asks the log for a sync.
//! Replay restores both the batches and their epochs.

use std::sync::Arc;

use super::files::SegmentFiles;
use super::tracker::Home;
use super::write::Strategy;
use super::write::buffer::{DeferredBytes, Unwritten};
use super::{DirectoryFailed, Log};
use crate::failure::failed;
use crate::format::journal::Entry;
use crate::format::manifest::Offsets;
use crate::format::names::LOG_SUFFIX;
use crate::set_aside::{Reason, create_for_entries, warn_unreplayed};

impl Log {
    /// The size of the staged batches, if they may join a deferred buffer of at most `limit` bytes.
    pub(crate) fn deferrable_bytes(&self, limit: usize) -> Option<usize> {
        let is_allowed = self.writer.staging.next_segment() == Some(self.writing.0)
            && !self.writer.is_direct()
            && self.may_buffer()
            && self.side_files.is_settled_but_for_epochs()
            && self.strategy(0) == Strategy::Journal
            && self.writer.may_defer(limit);
        let is_cold = || {
            !self.side_files.is_settled()
                || self.writer.is_deferred()
                || self.writer.is_unused()
                || self.writing.1.log().is_none()
        };
        (is_allowed && is_cold()).then(|| self.writer.staging.bytes())
    }

    /// Moves the batches of [`Self::deferrable_bytes`] to the deferred buffer.
    pub(crate) fn defer_staged(&mut self, memory: &DeferredBytes) {
        let epochs = self.side_files.take_unsaved_epochs().map(<[_]>::to_vec);
        if let Some(appended) = self.writer.defer_staged(self.written, epochs, memory) {
            self.advance_written(appended);
        }
    }

    /// The last write and the sync of a log that went offline. They can be repeated. If the segment
    /// is missing, its batches are set aside as replay would do it.
    pub(super) fn last_write(
        &mut self,
    ) -> Option<impl Fn() -> Result<(), DirectoryFailed> + Send + use<>> {
        let first = self.entry_at(self.writer.unwritten().map_or(0, |start| start.position))?;
        let (tracker, unwritten) =
            (self.tracker().cloned()?, self.writer.take_unwritten(self.writing.0));
        let (files, flushed) = (Arc::clone(&self.writing.1), self.written);
        let discarded = Arc::clone(&tracker);
        let write = move || {
            if let Some(unwritten) = &unwritten {
                match unwritten.write(&files) {
                    Err(error) if error.damage().is_some() => {
                        return unwritten.set_aside(&tracker.home, &first);
                    }
                    written => written?,
                }
            }
            files.sync().map_err(|cause| failed("sync of", &tracker.home.dir, cause))?;
            tracker.offsets.raise(Offsets { flushed, ..Offsets::default() });
            Ok(())
        };
        // Only the deletion of a discarded log may free the space that its last write lacks.
        Some(move || match write() {
            Err(error) if error.is_disk_full() && discarded.is_discarded() => Ok(()),
            written => written,
        })
    }
}

impl Unwritten {
    /// Writes the batches after their epochs. Blocks, and can be repeated.
    pub(super) fn write(&self, files: &SegmentFiles) -> Result<(), DirectoryFailed> {
        let failure = |cause| failed("write to", &files.path(LOG_SUFFIX), cause);
        let file = files.open_log().map_err(|cause| failure(files.explain(cause)))?;
        if let Some((tracker, epochs)) = files.tracker.as_ref().zip(self.epochs.as_ref()) {
            tracker.lock()?.record_epochs(epochs)?;
        }
        files.set_dirty(true);
        file.write_all_at(&self.chunks, self.position).map_err(failure)
    }

    fn set_aside(
        &self,
        Home { fs, dir, partition, .. }: &Home,
        first: &Entry,
    ) -> Result<(), DirectoryFailed> {
        let log_dir = dir.parent().unwrap_or(dir);
        let write = || {
            let (path, file) =
                create_for_entries(&**fs, log_dir, &partition.topic, first, Reason::Unreplayed)?;
            file.write_all_at(&self.chunks, 0).and_then(|()| file.sync_data()).map(|()| path)
        };
        let path = write().map_err(|cause| failed("setting records aside in", log_dir, cause))?;
        warn_unreplayed(partition, &path);
        Ok(())
    }
}
