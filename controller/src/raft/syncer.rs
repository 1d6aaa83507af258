//! Runs the syncs of the metadata log in the background, so that the quorum thread keeps serving.

use std::fmt;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};

use storage::disk::FileRef;

use crate::driver::DiskJob;

/// Runs a job in the background, then wakes the quorum thread.
pub(crate) type Wake = Box<dyn Fn(DiskJob) + Send>;

/// At most one sync is in flight.
pub(super) struct Syncer {
    spawn: Wake,
    queued: Arc<Mutex<Option<FileRef>>>,
    sender: Sender<io::Result<()>>,
    done: Receiver<io::Result<()>>,
    is_busy: bool,
}

impl fmt::Debug for Syncer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Syncer").field("is_busy", &self.is_busy).finish_non_exhaustive()
    }
}

impl Syncer {
    pub(super) fn new(spawn: Wake) -> Self {
        let (sender, done) = channel();
        Self { spawn, queued: Arc::default(), sender, done, is_busy: false }
    }

    pub(super) fn sync(&mut self, file: FileRef) {
        (self.queued, self.is_busy) = (Arc::new(Mutex::new(Some(file))), true);
        (self.spawn)(self.job());
    }

    fn job(&self) -> DiskJob {
        let (queued, sender) = (Arc::clone(&self.queued), self.sender.clone());
        Box::new(move || {
            let file = queued.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(file) = file {
                let _ = sender.send(file.sync_data());
            }
        })
    }

    /// How the sync ended, if it has.
    pub(super) fn ended(&mut self) -> Option<io::Result<()>> {
        let ended = self.done.try_recv().ok()?;
        self.is_busy = false;
        Some(ended)
    }

    /// Waits for the sync in flight, or runs it here if it has not started.
    pub(super) fn wait(&mut self) -> Option<io::Result<()>> {
        if !std::mem::take(&mut self.is_busy) {
            return None;
        }
        self.job()();
        self.done.recv().ok()
    }
}
