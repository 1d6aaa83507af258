//! [`SideFiles`]: what a log's manifest, epoch checkpoint and `partition.metadata` must say before
//! its next batch is written.

use std::sync::Arc;

use protocol_compat::batch::BatchHeader;
use protocol_compat::ids::{LeaderEpoch, Offset};

use super::epochs::Epochs;
use super::files::SegmentFiles;
use super::jobs::{Settle, Unsynced};
use super::tracker::Tracker;
use crate::format::epoch_checkpoint::EpochEntry;
use crate::format::manifest::HeaderRules;

/// What differs between memory and the disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unsaved {
    /// The names that a power cut may still undo.
    pub(super) names: Unsynced,
    pub(super) epochs: UnsavedEpochs,
    pub(super) manifest: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum UnsavedEpochs {
    None,
    /// Only new epochs, of which the first starts at this offset.
    New(Offset),
    Changed,
}

/// What [`SideFiles::settle`] hands to a job, in case that job has to be repeated.
#[derive(Debug)]
pub(super) struct Unsettled {
    unsaved: Unsaved,
    identity: Option<Vec<u8>>,
}

/// Every change marks its file as unsaved, until [`SideFiles::settle`] hands it to a job.
#[derive(Debug)]
pub(super) struct SideFiles {
    /// Maintains the manifest of a log that was opened through a log directory.
    tracker: Option<Arc<Tracker>>,
    unsaved: Unsaved,
    /// `partition.metadata`, where it is to be written before the next append.
    identity: Option<Vec<u8>>,
    epochs: Epochs,
    /// Where the last epoch starts that the manifest has, or is about to get.
    recorded_epoch_start: Option<Offset>,
    /// See [`HeaderRules`].
    contiguous_from: Offset,
    epochs_from: Offset,
}

impl SideFiles {
    pub(super) fn new(tracker: Option<Arc<Tracker>>, rules: HeaderRules, unsaved: Unsaved) -> Self {
        let HeaderRules { contiguous_from, epochs_from, epochs } = rules;
        let (epochs, identity) = (Epochs::new(epochs), None);
        let recorded_epoch_start = epochs.latest_start();
        Self {
            tracker,
            unsaved,
            identity,
            epochs,
            recorded_epoch_start,
            contiguous_from,
            epochs_from,
        }
    }

    #[inline]
    pub(super) fn tracker(&self) -> Option<&Arc<Tracker>> {
        self.tracker.as_ref()
    }

    #[inline]
    pub(super) fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    pub(super) fn contiguous_from(&self) -> Offset {
        self.contiguous_from
    }

    /// The rules that all staged batches follow.
    pub(super) fn rules(&self) -> HeaderRules {
        let Self { contiguous_from, epochs_from, .. } = *self;
        HeaderRules { contiguous_from, epochs_from, epochs: self.epochs.entries().to_vec() }
    }

    pub(super) fn set_identity(&mut self, file: Vec<u8>) {
        self.identity = Some(file);
    }

    /// A truncation does not write `partition.metadata`, so the reloaded log must still do that.
    pub(super) fn inherit_identity(&mut self, earlier: &mut Self) {
        self.identity = earlier.identity.take();
    }

    pub(super) fn start_epoch(&mut self, epoch: LeaderEpoch, start_offset: Offset) {
        if self.epochs.assign(epoch, start_offset) && self.unsaved.epochs == UnsavedEpochs::None {
            self.unsaved.epochs = UnsavedEpochs::New(start_offset);
        }
    }

    /// Notes the epoch of a staged batch. A batch from an older epoch would look damaged, so the
    /// manifest must allow it before it is written.
    #[inline]
    pub(super) fn note_batch(&mut self, header: &BatchHeader) {
        let epoch = header.partition_leader_epoch;
        if self.epochs.latest().is_none_or(|latest| latest < epoch) {
            self.start_epoch(epoch, header.base_offset);
        }
        if self.epochs.latest().is_some_and(|latest| latest != epoch) {
            self.epochs_from = header.next_offset();
            self.unsaved.manifest = self.tracker.is_some();
        }
    }

    /// A staged batch leaves offsets below `end` without records, which would look like damage too.
    pub(super) fn allow_gaps_below(&mut self, end: Offset) {
        self.contiguous_from = end;
        self.unsaved.manifest = self.tracker.is_some();
    }

    /// Compaction has replaced segments below `end`. Its job has updated the manifest.
    pub(super) fn note_compacted(&mut self, end: Offset) {
        self.contiguous_from = self.contiguous_from.max(end);
    }

    pub(super) fn drop_epochs_below(&mut self, log_start: Offset) {
        if self.epochs.truncate_start(log_start) {
            self.unsaved.epochs = UnsavedEpochs::Changed;
        }
    }

    /// Forgets the epochs without records at the log end `end`.
    pub(super) fn drop_empty_epochs(&mut self, end: Offset) {
        if self.epochs.truncate_end(end) {
            self.unsaved.epochs = UnsavedEpochs::Changed;
            // Replay only adds epochs, so the manifest must drop this one before the next append.
            self.unsaved.manifest |=
                self.tracker.is_some() && self.recorded_epoch_start >= Some(end);
        }
    }

    /// The epochs, if they changed. The caller must record them before the next segment write.
    pub(super) fn take_unsaved_epochs(&mut self) -> Option<&[EpochEntry]> {
        self.recorded_epoch_start = self.epochs.latest_start();
        let unsaved = std::mem::replace(&mut self.unsaved.epochs, UnsavedEpochs::None);
        (unsaved != UnsavedEpochs::None).then(|| self.epochs.entries())
    }

    /// Whether a batch may be written to a segment.
    #[inline]
    pub(super) fn is_settled(&self) -> bool {
        self.unsaved.epochs == UnsavedEpochs::None && self.is_settled_but_for_epochs()
    }

    #[inline]
    pub(super) fn is_settled_but_for_epochs(&self) -> bool {
        !self.unsaved.manifest && self.unsaved.names == Unsynced::Nothing && self.identity.is_none()
    }

    /// Call before [`Self::settle`].
    pub(super) fn unsettled(&self) -> Unsettled {
        Unsettled { unsaved: self.unsaved, identity: self.identity.clone() }
    }

    /// Marks everything as unsaved that a failed job was to save.
    pub(super) fn put_back(&mut self, Unsettled { unsaved, identity }: Unsettled) {
        self.unsaved.names = self.unsaved.names.max(unsaved.names);
        self.unsaved.manifest |= unsaved.manifest;
        // The manifest may be unwritten even if only the epochs had changed.
        self.unsaved.epochs = UnsavedEpochs::Changed;
        self.identity = self.identity.take().or(identity);
    }

    /// The work that saves everything. See [`Settle`] for `limits` and `unsynced`.
    pub(super) fn settle(
        &mut self,
        active: &SegmentFiles,
        limits: (Offset, Offset),
        unsynced: Vec<Arc<SegmentFiles>>,
    ) -> Settle {
        Settle {
            fs: active.fs.clone(),
            dir: active.dir.clone(),
            names: std::mem::replace(&mut self.unsaved.names, Unsynced::Nothing),
            identity: self.identity.take(),
            epochs: self.take_unsaved_epochs().is_some().then(|| self.epochs.file()),
            tracker: self.tracker.clone(),
            rules: Some(self.rules()),
            limits: std::mem::take(&mut self.unsaved.manifest).then_some(limits),
            unsynced,
        }
    }

    /// Leaves out what a clean stop does anyway: the last save writes the manifest, and the log
    /// directory is synced when it is closed. An epoch without records at the log end `end` is not
    /// saved either, because loading would drop it. Returns whether anything else is unsaved.
    pub(super) fn begin_close(&mut self, end: Offset) -> bool {
        self.unsaved.manifest = false;
        self.unsaved.names = self.unsaved.names.min(Unsynced::Files);
        let needs_no_save = [UnsavedEpochs::None, UnsavedEpochs::New(end)];
        !(needs_no_save.contains(&self.unsaved.epochs) && self.is_settled_but_for_epochs())
    }
}
