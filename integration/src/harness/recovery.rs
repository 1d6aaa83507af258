//! Crashes a whole cluster and waits for its recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use protocol_compat::batch::BatchIter;
use tempfile::TempDir;

use super::{Broker, Cluster, eventually, http};
use crate::scrape::Scrape;
use crate::wire::router::Router;

/// Settings with which the scrubber starts a pass every second.
pub const FAST_SCRUBBER: &[(&str, &str)] =
    &[("kelda.scrub.interval.ms", "1000"), ("kelda.scrub.bytes.per.second", "67108864")];

/// The lines of a panic and its backtrace that an error shows.
const PANIC_LINES: usize = 40;

impl Cluster {
    /// The client address of each node.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(Broker::address).collect()
    }

    /// A client with all nodes as bootstrap servers.
    #[must_use]
    pub fn router(&self) -> Router {
        Router::new(self.addresses())
    }

    /// Kills all nodes at once: no node sees another one die.
    pub fn crash(&mut self) {
        self.nodes.iter_mut().for_each(Broker::freeze);
        self.nodes.iter_mut().for_each(Broker::kill);
    }

    /// Starts these nodes together and waits until each serves.
    pub fn start_nodes(&mut self, ids: &[i32]) {
        ids.iter().for_each(|id| self.node(*id).spawn());
        ids.iter().for_each(|id| self.node(*id).wait_until_served());
    }

    /// The status code of a route of a node's admin listener.
    pub fn status(&self, id: i32, route: &str) -> Result<u16> {
        Ok(http::get(self.pages(id), route)?.status)
    }

    /// The sum of a node's series with this name.
    pub fn metric(&self, id: i32, name: &str) -> Result<f64> {
        let page = http::get(self.pages(id), "/metrics")?;
        let scrape = Scrape::parse(&page.body).map_err(|error| anyhow!(error))?;
        let sum = scrape.of(name).map(|(_, value)| value).reduce(|sum, value| sum + value);
        sum.with_context(|| format!("node {id} has no metric {name}"))
    }

    /// Waits until every node is healthy and every ISR is full.
    ///
    /// # Errors
    /// The wait timed out, or a node exited or panicked.
    pub fn await_healthy(&mut self) -> Result<()> {
        let router = self.router();
        eventually(|| {
            if !self.nodes.iter_mut().all(Broker::is_running) {
                return Ok(());
            }
            for (id, _) in (1..).zip(&self.nodes) {
                let health = http::get(self.pages(id), "/healthz")?;
                ensure!(health.status == 200, "node {id} is unhealthy: {}", health.body.trim());
            }
            router.all_in_sync()
        })?;
        for (id, node) in (1..).zip(&mut self.nodes) {
            ensure!(node.is_running(), "node {id} exited:\n{}", node.log_tail());
            let log = node.log();
            if let Some(at) = log.find("panicked at") {
                let panic: Vec<_> = log[at..].lines().take(PANIC_LINES).collect();
                bail!("node {id} {}", panic.join("\n"));
            }
        }
        Ok(())
    }

    /// Waits until a node's scrubber has completed a pass since the node started.
    pub fn await_scrub(&self, id: i32) -> Result<()> {
        eventually(|| {
            let passes = self.metric(id, "kelda_scrub_passes_total")?;
            ensure!(passes > 0.0, "the scrubber of node {id} has not completed a pass");
            Ok(())
        })
    }

    /// Copies the brokers' logs and their producers' epochs to a directory that outlives the test,
    /// and says where.
    #[must_use]
    pub fn save_logs(&self) -> String {
        save_logs(&self.nodes)
    }
}

/// As [`Cluster::save_logs`], for nodes whose ids start at 1.
#[must_use]
pub fn save_logs(nodes: &[Broker]) -> String {
    let saved = TempDir::with_prefix("kelda-logs-").map(TempDir::keep).and_then(|directory| {
        for (id, node) in (1..).zip(nodes) {
            fs::write(directory.join(format!("node-{id}.log")), node.log())?;
            fs::write(directory.join(format!("node-{id}.producers")), producer_epochs(node))?;
        }
        Ok(format!("broker logs in {}", directory.display()))
    });
    saved.unwrap_or_else(|error| format!("broker logs not saved: {error}"))
}

/// One line for each batch at which a producer starts or changes its epoch in a node's segments. A
/// duplicate record in a new epoch is the client's retry, and one in the same epoch is the broker's.
fn producer_epochs(node: &Broker) -> String {
    let list = |directory: &Path| {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect::<BTreeSet<_>>()
    };
    let mut lines = Vec::new();
    for partition in list(&node.data()) {
        let mut epochs = BTreeMap::new();
        let name = partition.file_name().unwrap_or_default().to_string_lossy();
        for segment in list(&partition).iter().filter(|it| it.extension() == Some("log".as_ref())) {
            let bytes = fs::read(segment).unwrap_or_default();
            for header in BatchIter::new(&bytes).map_while(Result::ok).map(|batch| batch.header) {
                let (id, epoch) = (header.producer_id.0, header.producer_epoch.0);
                if id >= 0 && epochs.insert(id, epoch) != Some(epoch) {
                    let (offset, sequence) = (header.base_offset, header.base_sequence);
                    lines.push(format!(
                        "{name} offset={offset} producer={id} epoch={epoch} sequence={sequence}\n"
                    ));
                }
            }
        }
    }
    lines.concat()
}
