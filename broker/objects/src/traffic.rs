//! Counts the requests to a store and their bytes.

use std::sync::atomic::{AtomicU64, Ordering};

/// The kinds of requests, which stores bill at different prices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    Get,
    Head,
    Put,
    List,
    Delete,
}

/// The labels of [`Request`], in the order of declaration.
const LABELS: [&str; 5] = ["get", "head", "put", "list", "delete"];

/// The totals of one kind of request. Each retry and each step of a multipart upload is a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestStats {
    /// `get`, `head`, `put`, `list` or `delete`.
    pub kind: &'static str,
    /// The requests that were started.
    pub requests: u64,
    /// The requests that failed. An absent object and a conditional put's conflict do not count.
    pub errors: u64,
    /// The bytes of the bodies that were sent and received.
    pub bytes: u64,
}

#[derive(Default, Debug)]
struct Counters {
    requests: AtomicU64,
    errors: AtomicU64,
    bytes: AtomicU64,
}

#[derive(Default, Debug)]
pub(crate) struct Traffic([Counters; LABELS.len()]);

impl Traffic {
    pub(crate) fn count(&self, request: Request) {
        self.0[request as usize].requests.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_error(&self, request: Request) {
        self.0[request as usize].errors.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_bytes(&self, request: Request, bytes: u64) {
        self.0[request as usize].bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn stats(&self) -> Vec<RequestStats> {
        let stats = LABELS.into_iter().zip(&self.0).map(|(kind, counters)| RequestStats {
            kind,
            requests: counters.requests.load(Ordering::Relaxed),
            errors: counters.errors.load(Ordering::Relaxed),
            bytes: counters.bytes.load(Ordering::Relaxed),
        });
        stats.collect()
    }
}
