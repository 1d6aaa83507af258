//! Keeps connections to leaders and coordinators, because lookups would cost most of the CPU time.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use anyhow::{Result, ensure};
use protocol_compat::ids::Uuid;

use super::ledger::Partition;
use crate::wire::Client;
use crate::wire::router::Router;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

/// Where a request goes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Leader(Partition),
    Group(&'static str),
    Transaction(String),
}

/// The connections of all clients of an episode.
pub(super) struct Connections {
    pub(super) router: Router,
    open: BTreeMap<Route, Client>,
    /// The highest leader epoch that was seen, by topic id and partition index.
    leader_epochs: BTreeMap<(Uuid, i32), i32>,
}

impl Connections {
    pub(super) fn new(addresses: Vec<String>) -> Self {
        let router = Router::new(addresses).with_timeout(REQUEST_TIMEOUT);
        Self { router, open: BTreeMap::new(), leader_epochs: BTreeMap::new() }
    }

    /// Makes one attempt. After an error, the next attempt looks the route up again.
    pub(super) fn call<T>(
        &mut self,
        route: &Route,
        request: impl FnOnce(&mut Client) -> Result<T>,
    ) -> Result<T> {
        let client = match self.open.entry(route.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(closed) => closed.insert(match route {
                Route::Leader(it) => self.router.leader(it.topic, it.index)?,
                Route::Group(id) => self.router.coordinator(GROUP_KEY, id)?,
                Route::Transaction(id) => self.router.coordinator(TRANSACTION_KEY, id)?,
            }),
        };
        request(client).inspect_err(|_| drop(self.open.remove(route)))
    }

    pub(super) fn close_all(&mut self) {
        self.open.clear();
    }

    pub(super) fn forget_leader_epochs(&mut self) {
        self.leader_epochs.clear();
    }

    /// Fails if a leader epoch is lower than one that was seen before. A Java client ignores such
    /// metadata. A broker that is catching up can cause this error for a moment.
    pub(super) fn check_leader_epochs(&mut self) -> Result<()> {
        for topic in self.router.metadata()?.topics {
            for partition in &topic.partitions {
                let (index, epoch) = (partition.partition_index, partition.leader_epoch);
                let seen = self.leader_epochs.entry((topic.topic_id, index)).or_insert(epoch);
                let name = topic.name.as_ref().map_or("", |name| name.as_str());
                ensure!(epoch >= *seen, "{name}-{index} went from leader epoch {seen} to {epoch}");
                *seen = epoch;
            }
        }
        Ok(())
    }
}
