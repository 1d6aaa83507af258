//! Counts failed requests to other nodes, and logs the failures that persist.
//!
//! Callers retry within milliseconds, and short failures are normal during elections and restarts.
//! A failure is persistent when it has recurred for ten seconds. Successful requests cost nothing.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use protocol_compat::{ErrorCode, api_table};

use super::clock::monotonic;

const PERSISTENT_AFTER: Duration = Duration::from_secs(10);
/// The longest pause between a failure and its retry.
const RETRY_MAX: Duration = Duration::from_secs(3);
const LOGGED_EVERY: Duration = Duration::from_secs(60);
const STREAKS_MAX: usize = 1_024;

/// Failures of one API at one peer, without a pause.
#[derive(Debug)]
struct Streak {
    since: Instant,
    /// The streak is over if no further request has failed by then.
    until: Instant,
    logged: Option<Instant>,
    count: u64,
    /// Whether the latest response said that this node lacks the permission.
    is_denied: bool,
}

#[derive(Debug, Default)]
struct State {
    total: u64,
    streaks: BTreeMap<(String, i16), Streak>,
}

/// The failures of requests to brokers, or to controllers.
#[derive(Debug, Default)]
pub(crate) struct PeerFailures(Mutex<State>);

impl PeerFailures {
    /// Records a request that got no response within `timeout`, or that could not be sent.
    pub(crate) fn unanswered(&self, peer: &str, key: i16, error: &io::Error, timeout: Duration) {
        // A retry cannot help until the peer is upgraded.
        let is_permanent =
            matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::NotFound);
        let grace = if is_permanent { Duration::ZERO } else { PERSISTENT_AFTER };
        let timeout =
            if error.kind() == io::ErrorKind::TimedOut { timeout } else { Duration::ZERO };
        log(self.state().record(monotonic(), (peer, key), timeout, grace), peer, key, error);
    }

    /// Records a response with an error that the caller retries.
    pub(crate) fn rejected(&self, peer: &str, key: i16, cause: &str) {
        let now = monotonic();
        let mut state = self.state();
        let failures = state.record(now, (peer, key), RETRY_MAX, PERSISTENT_AFTER);
        if let Some(streak) = state.streaks.get_mut(&(peer.to_owned(), key)) {
            streak.is_denied = cause.contains(ErrorCode::ClusterAuthorizationFailed.name());
        }
        drop(state);
        log(failures, peer, key, &cause);
    }

    /// A peer that currently denies this node's requests.
    pub(crate) fn denying(&self) -> Option<String> {
        let (state, now) = (self.state(), monotonic());
        let found = state.streaks.iter().find(|(_, it)| it.is_denied && it.until >= now);
        found.map(|((peer, _), _)| peer.clone())
    }

    /// The number of failed requests since the node started.
    pub(crate) fn total(&self) -> u64 {
        self.state().total
    }

    /// The number of peers and APIs whose failures currently persist.
    pub(crate) fn persistent(&self) -> usize {
        self.state().persistent(monotonic())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Returns the length of the streak if it is to be logged now.
    fn record(
        &mut self,
        now: Instant,
        (peer, key): (&str, i16),
        timeout: Duration,
        grace: Duration,
    ) -> Option<u64> {
        self.total += 1;
        let id = (peer.to_owned(), key);
        if self.streaks.get(&id).is_none_or(|streak| streak.until < now) {
            self.streaks.retain(|_, streak| streak.until >= now);
            if self.streaks.len() >= STREAKS_MAX {
                return None;
            }
        }
        let new = Streak { since: now, until: now, logged: None, count: 0, is_denied: false };
        let streak = self.streaks.entry(id).or_insert(new);
        streak.count += 1;
        streak.until = now + timeout + RETRY_MAX;
        let due = streak.logged.map_or(streak.since + grace, |logged| logged + LOGGED_EVERY);
        (now >= due).then(|| {
            streak.logged = Some(now);
            streak.count
        })
    }

    fn persistent(&self, now: Instant) -> usize {
        self.streaks.values().filter(|it| it.logged.is_some() && it.until >= now).count()
    }
}

fn log(failures: Option<u64>, peer: &str, key: i16, cause: &dyn Display) {
    if let Some(failures) = failures {
        let request = api_table::find(key).map_or("unknown", |row| row.name);
        tracing::warn!(%peer, %request, failures, "requests to another node keep failing: {cause}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_that_persist_are_logged() {
        let (mut state, start) = (State::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let mut logged = |seconds: std::ops::Range<u64>| -> Vec<u64> {
            let fail = |second: &u64| {
                state
                    .record(at(*second), ("b:9092", 27), Duration::ZERO, PERSISTENT_AFTER)
                    .is_some()
            };
            seconds.filter(fail).collect()
        };
        assert!(logged(0..9).is_empty());
        assert!(logged(20..29).is_empty(), "a pause ends the streak");
        assert_eq!(logged(40..120), [50, 110]);
        assert_eq!((state.total, state.persistent(at(120)), state.persistent(at(130))), (98, 1, 0));
    }

    #[test]
    fn the_number_of_streaks_is_bounded() {
        let (mut state, now) = (State::default(), Instant::now());
        for peer in 0..2 * STREAKS_MAX {
            state.record(now, (&peer.to_string(), 1), Duration::ZERO, PERSISTENT_AFTER);
        }
        assert_eq!(state.streaks.len(), STREAKS_MAX);
    }
}
