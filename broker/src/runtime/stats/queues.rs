//! Unsent responses, the rates of replica fetchers and the waits of acceptors, for Kafka's metrics.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::recent::Recent;

/// What one core found when it was last scraped.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CoreQueues {
    pub(crate) blocked_connections: usize,
    /// Responses per second of the slowest replica fetcher, if there is one.
    pub(crate) min_fetch_rate: Option<f64>,
}

#[derive(Debug, Default)]
pub(crate) struct Queues {
    pub(crate) cores: Mutex<BTreeMap<usize, CoreQueues>>,
    /// The seconds that each listener has waited at a connection limit.
    pub(crate) acceptor_waits: Mutex<BTreeMap<Arc<str>, Recent>>,
}
