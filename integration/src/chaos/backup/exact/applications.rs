//! The Kafka Streams application and the librdkafka pipeline, as processes.

use std::path::Path;
use std::process::{Child, Command};

use anyhow::{Result, bail};
use tempfile::TempDir;

use super::topics::{COPIES, PAYMENTS, PIPELINE_GROUP, STREAMS_GROUP};
use crate::chaos::failover::python;
use crate::harness::{repository, spawn_bound};

const STREAMS_SETTINGS: [&str; 6] = [
    "processing.guarantee=exactly_once_v2",
    "replication.factor=3",
    // DeleteRecords requests race with the backup.
    "repartition.purge.interval.ms=200",
    // The new instance replaces the restored member without waiting for its session timeout.
    "group.instance.id=only",
    "transaction.timeout.ms=60000",
    "producer.linger.ms=5",
];

/// When it is dropped, both processes get SIGKILL, and the Streams state directory is deleted.
pub(super) struct Applications {
    children: Vec<(&'static str, Child)>,
    state: TempDir,
}

impl Applications {
    /// Starts both applications, which append their output to files in `logs`.
    pub(super) fn start(addresses: &[String], logs: &Path) -> Result<Self> {
        let mut started = Self { children: Vec::new(), state: tempfile::tempdir()? };
        let (root, servers) = (repository().join("integration"), addresses.join(","));
        let mut streams = Command::new(root.join("java.sh"));
        streams.args(["streams", "Application", "words"]).args(STREAMS_SETTINGS).args([
            format!("application.id={STREAMS_GROUP}"),
            format!("bootstrap.servers={servers}"),
            format!("state.dir={}", started.state.path().display()),
        ]);
        let mut pipeline = Command::new(python()?);
        pipeline.arg(root.join("apps/pipeline/copy_records.py"));
        pipeline.args([&servers, PIPELINE_GROUP, PAYMENTS.name]).args(COPIES.map(|it| it.name));
        for (name, mut command) in [("streams", streams), ("pipeline", pipeline)] {
            command.env("KELDA_TEST_LOG", logs.join(format!("{name}.log")));
            started.children.push((name, spawn_bound(&command)?));
        }
        Ok(started)
    }

    pub(super) fn ensure_running(&mut self) -> Result<()> {
        for (name, child) in &mut self.children {
            if let Some(status) = child.try_wait()? {
                bail!("the {name} application ended with {status}");
            }
        }
        Ok(())
    }
}

impl Drop for Applications {
    fn drop(&mut self) {
        for (_, child) in &mut self.children {
            child.kill().ok();
            child.wait().ok();
        }
    }
}
