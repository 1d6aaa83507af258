//! Counts, logs and audits the outcome of each handshake and login on a listener.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kelda_config::Listener;
use kelda_sasl::Mechanism;
use serde_json::json;

use super::lock;
use crate::runtime::audit::{self, Kind};
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;

/// Failures per second in the log. Anyone can cause them, so they must not fill the disk.
const LOGGED_MAX: u32 = 5;
const ANONYMOUS: &str = "User:ANONYMOUS";

/// Kafka's authentication metrics.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Counter {
    Successful,
    SuccessfulWithoutReauthentication,
    Failed,
    SuccessfulReauthentication,
    FailedReauthentication,
    ExpiredKilled,
}

/// One handshake or login.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    pub(crate) address: SocketAddr,
    pub(crate) mechanism: Option<Mechanism>,
    pub(crate) is_reauthentication: bool,
}

impl Attempt {
    pub(crate) fn first(address: SocketAddr) -> Self {
        Self { address, mechanism: None, is_reauthentication: false }
    }

    fn event(&self) -> &'static str {
        if self.is_reauthentication { "reauthentication" } else { "authentication" }
    }
}

/// The events of one listener.
#[derive(Debug)]
pub(crate) struct Events {
    listener: String,
    protocol: &'static str,
    counters: [AtomicU64; 6],
    logged: Mutex<Quiet>,
}

impl Events {
    pub(crate) fn new(listener: &Listener) -> Self {
        Self {
            listener: listener.name.clone(),
            protocol: listener.security_protocol.name(),
            counters: Default::default(),
            logged: Mutex::new(Quiet::new(LOGGED_MAX, Duration::from_secs(1))),
        }
    }

    pub(crate) fn get(&self, counter: Counter) -> u64 {
        self.counters[counter as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn count(&self, counter: Counter) {
        self.counters[counter as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn succeeded(&self, attempt: Attempt, principal: &dyn Display, has_token: bool) {
        self.count(match attempt.is_reauthentication {
            true => Counter::SuccessfulReauthentication,
            false => Counter::Successful,
        });
        let (listener, mechanism) = (&self.listener, attempt.mechanism.map(Mechanism::name));
        tracing::debug!(%listener, peer = %attempt.address, %principal, mechanism, "{} succeeded", attempt.event());
        if !audit::is_enabled() {
            return;
        }
        let principal = principal.to_string();
        let kind = if principal == ANONYMOUS { Kind::Unauthenticated } else { Kind::Login };
        let source = (listener, attempt.address.ip(), &principal);
        audit::record_limited(attempt.event(), kind, source, || {
            json!({
                "outcome": "success",
                "principal": principal,
                "delegation_token": has_token.then_some(true),
                "mechanism": mechanism,
                "address": attempt.address.ip().to_string(),
                "listener": listener,
                "protocol": self.protocol,
            })
        });
    }

    /// `user` is the name that the client claimed.
    pub(crate) fn failed(&self, attempt: Attempt, user: Option<&str>, cause: &str) {
        self.count(match attempt.is_reauthentication {
            true => Counter::FailedReauthentication,
            false => Counter::Failed,
        });
        let (listener, mechanism) = (&self.listener, attempt.mechanism.map(Mechanism::name));
        let held_back = lock(&self.logged).line(monotonic());
        if let Some(held_back) = held_back {
            tracing::warn!(%listener, peer = %attempt.address, mechanism, held_back, "{} failed: {cause}", attempt.event());
        }
        let source = (listener, attempt.address.ip());
        audit::record_limited(attempt.event(), Kind::Unauthenticated, source, || {
            json!({
                "outcome": "failure",
                "user": user,
                "cause": cause,
                "mechanism": mechanism,
                "address": attempt.address.ip().to_string(),
                "listener": listener,
                "protocol": self.protocol,
            })
        });
    }

    pub(crate) fn expired(&self, address: SocketAddr) {
        self.count(Counter::ExpiredKilled);
        let held_back = lock(&self.logged).line(monotonic());
        if let Some(held_back) = held_back {
            tracing::info!(listener = %self.listener, peer = %address, held_back, "closed a connection whose SASL session expired: the client did not re-authenticate (KIP-368)");
        }
    }
}
