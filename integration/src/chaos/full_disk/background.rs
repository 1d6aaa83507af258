//! Runs a client on its own thread, with the retries of a stock client.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail};
use protocol_compat::ErrorCode;

use crate::harness::is_retriable;
use crate::wire::router::{ResponseError, Router};

/// The default of `retry.backoff.ms`.
const BACKOFF: Duration = Duration::from_millis(100);

/// A client that remembers what the cluster acknowledged.
pub(super) trait Actor: Send + Sync {
    /// Makes one attempt at the next operation.
    fn step(&mut self, router: &Router) -> Result<()>;

    /// Reads back everything that was acknowledged, and returns the number of those writes.
    fn verify(&self, _: &Router) -> Result<u64> {
        Ok(0)
    }
}

/// Whether a request was rejected with KAFKA_STORAGE_ERROR.
pub(super) fn is_storage_error(error: &Error) -> bool {
    let code = error.downcast_ref::<ResponseError>().map(|it| it.code);
    code == Some(ErrorCode::KafkaStorageError.code())
}

struct Status {
    /// A copy, so that a check does not wait for a request that hangs.
    actor: Arc<dyn Actor>,
    successes: u64,
    last_success: Instant,
    longest_pause: Duration,
    /// The error of the last step, if it failed.
    error: Option<Error>,
}

/// An actor on its thread, which ends when this is dropped or after an error that is not retriable.
pub(super) struct Background {
    name: String,
    // The thread writes the status, and the episode reads it.
    status: Arc<Mutex<Status>>,
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Background {
    /// Starts the actor, which pauses for `pace` after each success.
    pub(super) fn start(
        name: &str,
        mut actor: impl Actor + Clone + 'static,
        router: Arc<Router>,
        pace: Duration,
    ) -> Self {
        let status = Arc::new(Mutex::new(Status {
            actor: Arc::new(actor.clone()),
            successes: 0,
            last_success: Instant::now(),
            longest_pause: Duration::ZERO,
            error: None,
        }));
        let (shared, (stop, stopped)) = (Arc::clone(&status), channel());
        let thread = std::thread::spawn(move || {
            loop {
                let error = actor.step(&router).err();
                let is_fatal = error.as_ref().is_some_and(|it| !is_retriable(it));
                let pause = if error.is_some() { BACKOFF } else { pace };
                lock(&shared).record(Arc::new(actor.clone()), error);
                if is_fatal || stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        Self { name: name.to_owned(), status, thread: Some((stop, thread)) }
    }

    /// Ends the thread after its current step.
    pub(super) fn stop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            thread.join().ok();
        }
    }

    /// Fails if the actor got an error that a stock client would not retry.
    pub(super) fn check(&self) -> Result<()> {
        let has_ended = self.thread.as_ref().is_some_and(|(_, thread)| thread.is_finished());
        if has_ended || lock(&self.status).error.as_ref().is_some_and(|it| !is_retriable(it)) {
            bail!("an error is not retriable: {}", self.describe());
        }
        Ok(())
    }

    /// The name and the current error.
    pub(super) fn describe(&self) -> String {
        let error = lock(&self.status).error.as_ref().map(|it| format!("{it:#}"));
        format!("{}: {}", self.name, error.as_deref().unwrap_or("no error"))
    }

    pub(super) fn successes(&self) -> u64 {
        lock(&self.status).successes
    }

    /// Whether the last step got KAFKA_STORAGE_ERROR.
    pub(super) fn has_storage_error(&self) -> bool {
        lock(&self.status).error.as_ref().is_some_and(is_storage_error)
    }

    /// Whether every step of the last `time` failed.
    pub(super) fn has_failed_for(&self, time: Duration) -> bool {
        let status = lock(&self.status);
        status.error.is_some() && status.last_success.elapsed() >= time
    }

    /// The longest time without a success since the last call.
    pub(super) fn take_longest_pause(&self) -> Duration {
        let mut status = lock(&self.status);
        let current = std::mem::replace(&mut status.last_success, Instant::now()).elapsed();
        std::mem::take(&mut status.longest_pause).max(current)
    }

    /// See [`Actor::verify`].
    pub(super) fn verify(&self, router: &Router) -> Result<u64> {
        let actor = Arc::clone(&lock(&self.status).actor);
        actor.verify(router).map_err(|error| error.context(self.name.clone()))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Status {
    fn record(&mut self, actor: Arc<dyn Actor>, error: Option<Error>) {
        if error.is_none() {
            self.successes += 1;
            self.longest_pause = self.longest_pause.max(self.last_success.elapsed());
            self.last_success = Instant::now();
        }
        (self.actor, self.error) = (actor, error);
    }
}

fn lock(status: &Mutex<Status>) -> MutexGuard<'_, Status> {
    status.lock().unwrap_or_else(PoisonError::into_inner)
}
