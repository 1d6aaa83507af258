//! A directory that Apache Kafka, with Aiven's tiered storage plugin, and Kelda both use as the store.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use tempfile::TempDir;

use super::broker::temporary;
use super::damage::files_in;
use super::{Broker, Kind, free_port_pair, repository, run};

/// Brokers upload and delete without delay.
const PROMPT: [(&str, &str); 4] = [
    ("remote.log.manager.task.interval.ms", "200"),
    ("log.retention.check.interval.ms", "200"),
    ("log.initial.task.delay.ms", "0"),
    ("rlmm.config.remote.log.metadata.topic.num.partitions", "3"),
];

/// The directory, and the plugin's settings for it. Deleted when dropped.
#[derive(Debug)]
pub struct PluginStore {
    directory: TempDir,
    properties: String,
}

impl PluginStore {
    /// The release of Apache Kafka that loads the plugin.
    pub const RELEASE: &str = "4.3.1";
    /// The configs of a topic with tiny segments, of which only the active one stays local.
    pub const TOPIC_CONFIGS: &[(&str, &str)] = &[
        ("remote.storage.enable", "true"),
        ("internal.segment.bytes", "1024"),
        ("index.interval.bytes", "200"),
        ("local.retention.bytes", "1"),
        ("retention.ms", "-1"),
    ];

    /// Fetches the plugin if necessary.
    ///
    /// # Errors
    /// The plugin cannot be fetched.
    pub fn new() -> Result<Self> {
        let directory = temporary();
        Ok(Self { properties: Self::properties(directory.path())?, directory })
    }

    /// The lines of a properties file that tier to `root`.
    ///
    /// # Errors
    /// The plugin cannot be fetched.
    pub fn properties(root: &Path) -> Result<String> {
        let mut script = Command::new(repository().join("integration/kafka/tiered.sh"));
        run(script.arg("settings").arg(root), Duration::from_secs(600))
    }

    /// The settings of a broker of either kind.
    #[must_use]
    pub fn settings(&self) -> Vec<(&str, &str)> {
        self.properties.lines().filter_map(|line| line.split_once('=')).chain(PROMPT).collect()
    }

    /// The files in the store.
    #[must_use]
    pub fn objects(&self) -> Vec<PathBuf> {
        files_in(self.directory.path())
    }

    /// Keeps the directory for the diagnosis of a failure, and says where it is.
    pub(crate) fn keep(&mut self) -> String {
        self.directory.disable_cleanup(true);
        format!("the objects are in {}", self.directory.path().display())
    }

    /// Starts a single Kafka node. `more` overrides [`Self::settings`].
    ///
    /// # Panics
    /// It does not serve.
    #[must_use]
    pub fn start_kafka(&self, more: &[(&str, &str)]) -> Broker {
        let alone = [
            ("rlmm.config.remote.log.metadata.topic.replication.factor", "1"),
            ("rlmm.config.remote.log.metadata.topic.min.isr", "1"),
            ("kelda.admin.listener", ""),
        ];
        let mut broker = Broker::unstarted(Kind::Kafka, free_port_pair(), temporary());
        broker.set_release(Self::RELEASE);
        broker.configure(&[&self.settings(), &alone[..], more].concat());
        broker.start_again();
        broker
    }
}
