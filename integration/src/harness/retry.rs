//! Waiting for a condition, and retrying a write as a stock client does.

use std::cell::Cell;
use std::io;
use std::panic::Location;
use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use protocol_compat::ErrorCode;

use super::registry::HttpError;
use crate::wire::router::ResponseError;

const TIMEOUT: Duration = Duration::from_secs(60);

thread_local! {
    /// Makes brokers print their logs when the test returns the error of a retry loop.
    pub(super) static HAS_GIVEN_UP: Cell<bool> = const { Cell::new(false) };
}

/// Marks the failure of [`retry_write`], so that no enclosing loop repeats the write.
#[derive(Debug, thiserror::Error)]
#[error("a write failed")]
struct WriteFailed;

/// Repeats an observation until it succeeds. Use [`retry_write`] for a request that changes state.
///
/// # Errors
/// The last attempt's error after a minute, or the error of a nested [`retry_write`] at once.
#[track_caller]
pub fn eventually<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry_while(|error| !error.is::<WriteFailed>(), attempt)
}

/// Repeats a write only after the errors that a stock client retries.
///
/// # Errors
/// Any other error at once, or the last attempt's error after a minute.
#[track_caller]
pub fn retry_write<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry_while(is_retriable, attempt).map_err(|error| error.context(WriteFailed))
}

/// Whether a stock client would send the request again.
pub(crate) fn is_retriable(error: &Error) -> bool {
    if let Some(ResponseError { code, .. }) = error.downcast_ref() {
        return ErrorCode::from_code(*code).is_some_and(ErrorCode::is_retriable);
    }
    if let Some(HttpError { status, .. }) = error.downcast_ref() {
        return matches!(status, 408 | 429 | 500 | 502..=504);
    }
    match error.downcast_ref::<kelda_client::ClientError>() {
        Some(kelda_client::ClientError::TimedOut { .. }) => true,
        Some(error) if error.is_rejected() => false,
        _ => error.chain().any(<dyn std::error::Error>::is::<io::Error>),
    }
}

#[track_caller]
fn retry_while<T>(
    is_retried: impl Fn(&Error) -> bool,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let caller = Location::caller();
    let ended = wait_for(TIMEOUT, || match attempt() {
        Err(error) if is_retried(&error) => None,
        result => Some(result.map_err(|error| error.context(format!("not retried at {caller}")))),
    });
    let last = || attempt().map_err(|error| error.context(format!("timed out at {caller}")));
    ended.unwrap_or_else(last).inspect_err(|_| HAS_GIVEN_UP.set(true))
}

/// Calls `condition` until it gives something or `limit` has passed; the pause between calls grows to 50 ms.
pub fn wait_for<T>(limit: Duration, mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let end = Instant::now() + limit;
    let mut pause = Duration::from_millis(1);
    loop {
        if let Some(value) = condition() {
            return Some(value);
        }
        if Instant::now() >= end {
            return None;
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(50));
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, anyhow};

    use super::*;
    use crate::wire::router::success;

    /// Whether a write inside `eventually` succeeds if only its first attempt fails.
    fn survives(first: Result<()>) -> bool {
        let mut first = Some(first);
        eventually(|| retry_write(|| first.take().unwrap_or(Ok(())))).is_ok()
    }

    #[test]
    fn a_write_is_retried_only_after_a_retriable_error() {
        let code = |code: ErrorCode| success("Produce", code.code()).context("a topic");
        let status = |status| Err(HttpError { status, text: String::new() }.into());
        assert!(survives(code(ErrorCode::NotLeaderOrFollower)));
        assert!(survives(code(ErrorCode::ConcurrentTransactions)));
        assert!(survives(
            Err(io::Error::from(io::ErrorKind::ConnectionReset)).context("no answer")
        ));
        assert!(survives(status(503)));
        assert!(!survives(code(ErrorCode::UnknownServerError)));
        assert!(!survives(code(ErrorCode::OutOfOrderSequenceNumber)));
        assert!(!survives(status(422)));
        assert!(!survives(Err(anyhow!("a response that cannot be decoded"))));
    }
}
