//! Counts the failed requests to peers, and logs the failures that persist.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use protocol_compat::{ErrorCode, api_table};

use super::{LOGGED_EVERY, Peers, extend};
use crate::runtime::clock::monotonic;
use crate::runtime::lock;

/// Shorter failures are normal during elections and restarts.
pub(super) const FAILURES_MIN: Duration = Duration::from_secs(10);

impl Peers {
    /// Records a request that got no response within `timeout`, or that could not be sent.
    pub(crate) fn unanswered(&self, peer: &str, key: i16, error: &io::Error, timeout: Duration) {
        let (took, grace) = match error.kind() {
            // A retry cannot help until the peer is upgraded.
            io::ErrorKind::Unsupported | io::ErrorKind::NotFound => <_>::default(),
            io::ErrorKind::TimedOut => (timeout, FAILURES_MIN),
            _ => (Duration::ZERO, FAILURES_MIN),
        };
        self.request_failed((peer, key), (error, false), took, grace);
    }

    /// Records a response with an error that the caller retries.
    pub(crate) fn rejected(&self, peer: &str, key: i16, cause: &str) {
        let is_denied = cause.contains(ErrorCode::ClusterAuthorizationFailed.name());
        self.request_failed((peer, key), (&cause, is_denied), Duration::ZERO, FAILURES_MIN);
    }

    fn request_failed(
        &self,
        (peer, key): (&str, i16),
        (cause, is_denied): (&dyn Display, bool),
        took: Duration,
        grace: Duration,
    ) {
        let (mut state, now) = (lock(&self.0), monotonic());
        let times = (now.checked_sub(took).unwrap_or(now), now);
        state.failed_requests += 1;
        let streak = extend(&mut state.requests, ((peer.to_owned(), key), is_denied), times);
        let due = streak.and_then(|it| it.is_due(now, grace, LOGGED_EVERY).then_some(it.count));
        let Some(failures) = due else { return };
        drop(state);
        let request = api_table::find(key).map_or("unknown", |row| row.name);
        tracing::warn!(%peer, %request, failures, "requests to another node keep failing: {cause}");
    }

    /// A peer that currently denies this node's requests.
    pub(crate) fn denying(&self) -> Option<String> {
        let (state, now) = (lock(&self.0), monotonic());
        state.requests.iter().find(|(_, it)| it.latest && it.until >= now).map(|it| it.0.0.clone())
    }

    /// The failed requests since the start, and the peers and APIs whose failures persist now.
    pub(crate) fn request_failures(&self) -> (u64, usize) {
        let (state, now) = (lock(&self.0), monotonic());
        let persistent =
            state.requests.values().filter(|it| it.logged.is_some() && it.until >= now);
        (state.failed_requests, persistent.count())
    }
}
