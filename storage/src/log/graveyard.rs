//! [`Graveyard`]: renames the files of deleted segments, and removes them after a delay.

use std::path::Path;
use std::sync::Arc;

use protocol_compat::ids::{Offset, Timestamp};

use super::io::{LogJob, Outcome, REMOVE, Slot};
use super::{DirectoryFailed, jobs};
use crate::disk::FileSystem;
use crate::format::names::{SNAPSHOT_SUFFIX, file_name};
use crate::small_files;

/// Segments that left the log and whose files are still there.
#[derive(Debug, Default)]
pub(super) struct Graveyard {
    /// To be renamed.
    pub(super) fresh: Vec<Offset>,
    /// The producer snapshots of those that lack one at their end. A recovery would restore
    /// transactions from these whose markers are gone.
    pub(super) stale_snapshots: Vec<Offset>,
    /// Being renamed or removed.
    in_job: Vec<Offset>,
    renaming: bool,
    /// Renamed, with the time to remove them.
    renamed: Vec<(Timestamp, Offset)>,
    /// Whether the active segment was rolled so that it can be deleted.
    pub(super) rolling: bool,
    /// The disk is short of space, so that files are removed without a delay.
    pub(super) is_urgent: bool,
    pub(super) clock_doubt_ms: i64,
    delay_ms: i64,
    now: Timestamp,
}

/// The renames of segments that have left the log.
pub(super) struct Deletion {
    bases: Vec<Offset>,
    stale_snapshots: Vec<Offset>,
}

impl Deletion {
    /// Blocks.
    pub(super) fn run(&self, fs: &dyn FileSystem, dir: &Path) -> Result<(), DirectoryFailed> {
        for offset in &self.stale_snapshots {
            small_files::remove(fs, &dir.join(file_name(*offset, SNAPSHOT_SUFFIX)))?;
        }
        if !self.stale_snapshots.is_empty() {
            small_files::sync_dir(fs, dir)?;
        }
        jobs::mark_deleted(fs, dir, &self.bases)
    }
}

impl Graveyard {
    pub(super) fn deletion(&self) -> Deletion {
        Deletion { bases: self.fresh.clone(), stale_snapshots: self.stale_snapshots.clone() }
    }

    /// Whether a job is out or could be asked for now, but for the removal of what is renamed: the next start does that too.
    pub(super) fn has_work(&self) -> bool {
        !self.fresh.is_empty() || !self.in_job.is_empty()
    }

    pub(super) fn has_renamed(&self) -> bool {
        !self.renamed.is_empty()
    }

    /// A reloaded log has the segments again that were not renamed yet.
    pub(super) fn reloaded(self) -> Self {
        Self { fresh: Vec::new(), stale_snapshots: Vec::new(), ..self }
    }

    pub(super) fn job_done(&mut self) {
        let bases = std::mem::take(&mut self.in_job);
        if self.renaming {
            let due = Timestamp(self.now.0.saturating_add(self.delay_ms));
            self.renamed(&bases, due);
        }
    }

    /// Files were renamed that may go at the time `due`.
    pub(super) fn renamed(&mut self, bases: &[Offset], due: Timestamp) {
        let due = if self.is_urgent { self.now } else { due };
        self.renamed.extend(bases.iter().map(|base| (due, *base)));
    }

    /// Notes a retention pass, whose files are removed `delay_ms` after `now`.
    pub(super) fn start_pass(&mut self, now: Timestamp, delay_ms: i64) {
        let delay_ms = if self.is_urgent { 0 } else { delay_ms };
        (self.now, self.delay_ms) = (now, delay_ms);
        // A wall clock that jumped back must not postpone removals.
        let latest = Timestamp(now.0.saturating_add(delay_ms));
        self.renamed.iter_mut().for_each(|(due, _)| *due = latest.min(*due));
    }

    /// The next job on deleted files.
    pub(super) fn next_job(
        &mut self,
        fs: &Arc<dyn FileSystem>,
        dir: &Arc<Path>,
        now: Timestamp,
    ) -> Option<LogJob> {
        if !self.fresh.is_empty() {
            let (fs, dir, deletion) = (fs.clone(), dir.clone(), self.deletion());
            self.in_job = std::mem::take(&mut self.fresh);
            self.stale_snapshots.clear();
            self.renaming = true;
            return Some(LogJob::new("delete", Slot::Back, move || {
                deletion.run(&*fs, &dir).map(|()| Outcome::Deleted)
            }));
        }
        if self.renamed.first().is_some_and(|(due, _)| *due <= now) {
            let (fs, dir) = (fs.clone(), dir.clone());
            let due = self.renamed.partition_point(|(due, _)| *due <= now);
            let bases: Vec<Offset> = self.renamed.drain(..due).map(|(_, base)| base).collect();
            self.in_job.clone_from(&bases);
            self.renaming = false;
            return Some(LogJob::new(REMOVE, Slot::Back, move || {
                jobs::remove_deleted(&*fs, &dir, &bases).map(|()| Outcome::Deleted)
            }));
        }
        None
    }
}
