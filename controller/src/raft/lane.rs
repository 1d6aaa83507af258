//! An ordered queue of disk operations that runs in the background, one job at a time.

use std::collections::VecDeque;
use std::fmt;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use crate::driver::Spawn;
use crate::error::ControllerError;

/// The backoff after an operation ran out of descriptors or space.
const RETRY_MS: u64 = 200;

/// Owns files and runs operations on them. An operation that failed must be safe to run again.
pub(super) trait Worker: Send + 'static {
    type Op: Send + 'static;

    fn run(&mut self, op: &Self::Op) -> Result<(), ControllerError>;
}

/// What a job hands back.
struct Finished<W: Worker> {
    worker: W,
    remaining: VecDeque<W::Op>,
    result: Result<(), ControllerError>,
}

pub(super) struct Lane<W: Worker> {
    /// `None` while a job is in flight.
    pub(super) worker: Option<W>,
    /// The operations that no job has taken.
    pub(super) queue: VecDeque<W::Op>,
    /// `None` runs jobs inline.
    pub(super) spawn: Option<Spawn>,
    job: Option<Receiver<Finished<W>>>,
    retry_at: Option<u64>,
}

impl<W: Worker> fmt::Debug for Lane<W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lane").field("queued", &self.queue.len()).finish_non_exhaustive()
    }
}

impl<W: Worker> Lane<W> {
    pub(super) fn new(worker: W) -> Self {
        Self {
            worker: Some(worker),
            queue: VecDeque::new(),
            spawn: None,
            job: None,
            retry_at: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.worker.is_some() && self.queue.is_empty()
    }

    pub(super) fn is_retrying(&self) -> bool {
        self.retry_at.is_some()
    }

    /// When [`Lane::start`] has work to do.
    pub(super) fn next_deadline(&self) -> u64 {
        if self.worker.is_none() || self.queue.is_empty() {
            u64::MAX
        } else {
            self.retry_at.unwrap_or(0)
        }
    }

    /// Starts a job for all queued operations, if one is due.
    pub(super) fn start(&mut self, now: u64) {
        let is_due = now >= self.next_deadline();
        let Some(mut worker) = self.worker.take_if(|_| is_due) else { return };
        let mut remaining = std::mem::take(&mut self.queue);
        let (sender, receiver) = channel();
        self.job = Some(receiver);
        let job = move || {
            let mut done = 0;
            let result = remaining.iter().try_for_each(|op| worker.run(op).map(|()| done += 1));
            remaining.drain(..done);
            // The receiver is gone only when the controller is.
            let _ = sender.send(Finished { worker, remaining, result });
        };
        match &self.spawn {
            Some(spawn) => spawn(Box::new(job)),
            None => job(),
        }
    }

    /// Takes the worker back if its job has finished.
    pub(super) fn collect(
        &mut self,
        now: u64,
        is_retried: impl Fn(&ControllerError) -> bool,
    ) -> Result<(), ControllerError> {
        let Finished { worker, mut remaining, result } =
            match self.job.as_ref().map(Receiver::try_recv) {
                Some(Ok(finished)) => finished,
                None | Some(Err(TryRecvError::Empty)) => return Ok(()),
                Some(Err(TryRecvError::Disconnected)) => {
                    return Err(ControllerError::Refused(
                        "a metadata disk job was lost".to_owned(),
                    ));
                }
            };
        remaining.append(&mut self.queue);
        (self.worker, self.queue, self.job) = (Some(worker), remaining, None);
        match result {
            Ok(()) => self.retry_at = None,
            Err(error) if is_retried(&error) => {
                if self.retry_at.replace(now + RETRY_MS).is_none() {
                    tracing::warn!(%error, "failed to write metadata: retrying");
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
