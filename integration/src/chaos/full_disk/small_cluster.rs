//! A cluster in which each node keeps its logs and its metadata on one small volume.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use tempfile::TempDir;

use super::Producer;
use super::background::is_storage_error;
use crate::harness::{Cluster, FileSystem, Volume, build_kelda, http, is_retriable, run, wait_for};
use crate::wire::router::Router;

/// How soon after space returns a producer must succeed.
pub const RESUME_LIMIT: Duration = Duration::from_secs(10);
/// The limit of waits for which nothing is promised.
pub(super) const LIMIT: Duration = Duration::from_secs(60);
/// Longer than a Produce request's own timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Nodes with ids from 1 on, and their volumes.
#[derive(Debug)]
pub struct SmallCluster {
    // Declared first, so that the brokers end before their volumes are unmounted.
    cluster: Cluster,
    volumes: Vec<Arc<Volume>>,
    router: Arc<Router>,
}

impl SmallCluster {
    /// Configures the nodes without starting them, or reports the test as skipped and returns `None`.
    pub fn unstarted(kind: FileSystem, mebibytes: u64, nodes: i32) -> Result<Option<Self>> {
        let volumes = (0..nodes).map(|_| Ok(Volume::new(kind, mebibytes)?.map(Arc::new)));
        let Some(volumes) = volumes.collect::<Result<Option<Vec<_>>>>()? else { return Ok(None) };
        let cluster = Cluster::unstarted(volumes.len(), &[]);
        let router = Arc::new(cluster.router().with_timeout(REQUEST_TIMEOUT));
        let this = Self { cluster, volumes, router };
        for (id, node) in (1..).zip(&this.cluster.nodes) {
            node.set("log.dirs", &this.log_directory(id).to_string_lossy());
            // With the default of five minutes, only the reaction to low space frees it in time.
            node.unset("log.retention.check.interval.ms");
        }
        let (replicas, min_isr) = (nodes.to_string(), nodes.min(2).to_string());
        this.configure(&[
            ("auto.create.topics.enable", "false"),
            ("default.replication.factor", &replicas),
            ("min.insync.replicas", &min_isr),
            ("offsets.topic.replication.factor", &replicas),
            ("transaction.state.log.replication.factor", &replicas),
            ("transaction.state.log.min.isr", &min_isr),
        ]);
        Ok(Some(this))
    }

    /// As [`Self::unstarted`], and starts the nodes with these settings.
    pub fn start(
        kind: FileSystem,
        mebibytes: u64,
        nodes: i32,
        settings: &[(&str, &str)],
    ) -> Result<Option<Self>> {
        let Some(mut this) = Self::unstarted(kind, mebibytes, nodes)? else { return Ok(None) };
        this.configure(settings);
        this.cluster.start_all();
        Ok(Some(this))
    }

    /// Changes settings of all nodes for their next start.
    pub(super) fn configure(&self, settings: &[(&str, &str)]) {
        for node in &self.cluster.nodes {
            settings.iter().for_each(|(name, value)| node.set(name, value));
        }
    }

    /// The brokers.
    pub fn cluster(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    /// A client with all nodes as bootstrap servers.
    #[must_use]
    pub fn router(&self) -> Arc<Router> {
        Arc::clone(&self.router)
    }

    /// The ids of the nodes.
    pub(super) fn ids(&self) -> Vec<i32> {
        (1..).take(self.volumes.len()).collect()
    }

    /// The volume of a node.
    ///
    /// # Panics
    /// There is no such node.
    #[must_use]
    pub fn volume(&self, id: i32) -> Arc<Volume> {
        Arc::clone(&self.volumes[usize::try_from(id - 1).expect("an id")])
    }

    /// The log directory of a node.
    #[must_use]
    pub fn log_directory(&self, id: i32) -> PathBuf {
        self.volume(id).path().join("data")
    }

    /// Runs a `kelda` command, whose words are separated by spaces, and returns its output.
    pub fn kelda(&self, line: &str) -> Result<String> {
        let mut command = Command::new(build_kelda());
        command.args(line.split(' ')).args(["-b", &self.cluster.addresses().join(",")]);
        run(command.env_remove("KELDA_CLIENT_CONFIG"), LIMIT)
    }

    /// Creates a topic with the replicas of each partition, and waits until the nodes know it.
    pub fn create(
        &self,
        topic: &str,
        assignment: &[&[i32]],
        configs: &[(&str, &str)],
    ) -> Result<()> {
        let created = self.cluster.router().create(topic, assignment, configs);
        created.with_context(|| format!("creating {topic}"))?;
        self.cluster.await_metadata()
    }

    /// Fails if a node has exited.
    pub fn check_running(&mut self) -> Result<()> {
        for (id, node) in (1..).zip(&mut self.cluster.nodes) {
            let is_running = node.is_running();
            let last_line = || node.log().lines().next_back().unwrap_or_default().to_owned();
            ensure!(is_running, "node {id} exited: {}", last_line());
        }
        Ok(())
    }

    /// Repeats an observation until it succeeds. Fails at once if a node exits.
    pub fn observe<T>(
        &mut self,
        limit: Duration,
        mut attempt: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        self.repeat(limit, |_| true, &mut attempt)
    }

    /// Repeats a write after retriable errors only. Fails at once if a node exits.
    pub fn write<T>(
        &mut self,
        limit: Duration,
        mut attempt: impl FnMut(&Router) -> Result<T>,
    ) -> Result<T> {
        self.repeat(limit, is_retriable, &mut |this| attempt(&this.router))
    }

    fn repeat<T>(
        &mut self,
        limit: Duration,
        is_retried: fn(&anyhow::Error) -> bool,
        attempt: &mut dyn FnMut(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let mut last = anyhow!("no attempt");
        let ended = wait_for(limit, || match self.check_running().map(|()| attempt(self)) {
            Ok(Err(error)) if is_retried(&error) => {
                last = error;
                None
            }
            Ok(result) => Some(result),
            Err(exit) => Some(Err(exit)),
        });
        ended.unwrap_or_else(|| Err(last.context(format!("still after {limit:?}"))))
    }

    /// Lets the producers take turns until one gets KAFKA_STORAGE_ERROR.
    pub fn fill(&mut self, producers: &mut [Producer]) -> Result<()> {
        for index in (0..producers.len()).cycle() {
            let is_rejected = self.write(LIMIT, |router| match producers[index].send(router) {
                Err(error) if is_storage_error(&error) => Ok(true),
                sent => sent.map(|()| false),
            })?;
            if is_rejected {
                break;
            }
        }
        Ok(())
    }

    /// Waits until no node has a directory of this topic, under any name.
    pub fn await_removal(&mut self, topic: &str) -> Result<()> {
        let prefix = format!("{topic}-");
        self.observe(RESUME_LIMIT, |this| {
            for id in this.ids() {
                for entry in fs::read_dir(this.log_directory(id))? {
                    let name = entry?.file_name().to_string_lossy().into_owned();
                    ensure!(!name.starts_with(&prefix), "node {id} has not removed {name}");
                }
            }
            Ok(())
        })
    }

    /// Waits until no node has a segment of this topic. Its directories may stay.
    pub(super) fn await_no_segments(&mut self, topic: &str) -> Result<()> {
        let prefix = format!("{topic}-");
        self.observe(RESUME_LIMIT, |this| {
            for id in this.ids() {
                for entry in fs::read_dir(this.log_directory(id))? {
                    let entry = entry?;
                    if entry.file_name().to_string_lossy().starts_with(&prefix) {
                        let mut names =
                            fs::read_dir(entry.path())?.flatten().map(|it| it.file_name());
                        let has_segment = names.any(|it| it.to_string_lossy().contains(".log"));
                        ensure!(!has_segment, "node {id} still has a segment of {topic}");
                    }
                }
            }
            Ok(())
        })
    }

    /// Starts nodes that are down, and waits until they serve.
    pub fn start_nodes(&mut self, ids: &[i32]) -> Result<()> {
        ids.iter().for_each(|id| self.cluster.node(*id).spawn());
        self.observe(LIMIT, |this| {
            for id in ids {
                let router = Router::new(vec![this.cluster.node(*id).address()]);
                let mut client = router.with_timeout(REQUEST_TIMEOUT).any()?;
                ensure!(client.metadata_has_brokers(), "node {id} does not serve");
            }
            Ok(())
        })
        .with_context(|| format!("starting the nodes {ids:?}"))
    }

    /// The free space of each node, and where the brokers' logs and state were saved.
    pub(super) fn evidence(&self) -> String {
        let free = |volume: &Arc<Volume>| {
            let (bytes, inodes) = (volume.free_bytes(), volume.free_inodes());
            format!("{} KiB and {} inodes", bytes.unwrap_or(0) >> 10, inodes.unwrap_or(0))
        };
        let free = Vec::from_iter(self.volumes.iter().map(free)).join(", ");
        match self.save_state() {
            Ok(directory) => format!("{free} free; broker logs in {}", directory.display()),
            Err(error) => format!("{free} free; broker logs not saved: {error:#}"),
        }
    }

    /// Saves what a diagnosis needs to a directory that outlives the volumes.
    fn save_state(&self) -> Result<PathBuf> {
        let directory = TempDir::with_prefix("kelda-logs-")?.keep();
        let save = |name: String, text: Result<String>| {
            fs::write(directory.join(name), text.unwrap_or_else(|error| format!("{error:#}")))
        };
        for (id, node) in (1..).zip(&self.cluster.nodes) {
            save(format!("node-{id}.log"), Ok(node.log()))?;
            let metrics = http::get(self.cluster.pages(id), "/metrics");
            save(format!("node-{id}.metrics"), metrics.map(|page| page.body).map_err(Into::into))?;
            let files = run(Command::new("ls").arg("-AlsR").arg(self.log_directory(id)), LIMIT);
            save(format!("node-{id}.files"), files)?;
        }
        for (name, line) in [("status", "cluster status"), ("transactions", "txn list")] {
            save(name.to_owned(), self.kelda(&format!("{line} --timeout 5")))?;
        }
        Ok(directory)
    }
}
