//! One node that backs a topic up to a directory, and the cost of its backups.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tempfile::TempDir;

use super::progress::await_backup;
use crate::harness::Cluster;
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::requests::produce_request;
use crate::wire::router::success;
use crate::wire::{Client, create_named};

pub(super) const TOPIC: &str = "slow";
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);

pub(super) struct SingleNode {
    pub(super) cluster: Cluster,
    bucket: TempDir,
    client: Client,
    partitions: i32,
    poll_interval: Duration,
}

/// Requests of all kinds to the store, and the bytes of their bodies.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    pub(super) requests: f64,
    pub(super) uploaded_bytes: f64,
    pub(super) downloaded_bytes: f64,
}

impl SingleNode {
    /// Starts `program`, and creates [`TOPIC`].
    pub(super) fn start(
        program: PathBuf,
        partitions: i32,
        interval: Duration,
        settings: &[(&str, &str)],
    ) -> Result<Self> {
        let bucket = tempfile::tempdir()?;
        let url = format!("file://{}/cluster", bucket.path().display());
        let interval_ms = interval.as_millis().to_string();
        let common = [
            ("kelda.remote.storage.url", &*url),
            ("kelda.backup.interval.ms", &interval_ms),
            ("kelda.backup.include.all.topics", "true"),
            ("rlmm.config.remote.log.metadata.topic.num.partitions", "1"),
            // A scrape and a write must fit between two backups.
            ("kelda.durability", "page-cache"),
            ("kelda.metrics.dialects", "none"),
            ("kelda.metrics.partitions.max", "0"),
        ];
        let mut cluster = Cluster::unstarted(1, &[&common, settings].concat());
        cluster.node(1).set_program(Some(program));
        cluster.start_all();
        let mut client = cluster.connect();
        create_named(&mut client, TOPIC, partitions, &[]);
        let poll_interval = (interval / 20).max(POLL_INTERVAL_MIN);
        Ok(Self { cluster, bucket, client, partitions, poll_interval })
    }

    pub(super) fn bucket(&self) -> &Path {
        self.bucket.path()
    }

    /// Writes a record to each partition, and waits until a backup has them all.
    ///
    /// If a backup begins during the write, the next one is awaited too, so a cost per call is an
    /// upper bound of the cost per backup.
    pub(super) fn back_up(&mut self, value: &str) -> Result<()> {
        let batch = Batch::of(vec![Record::value(value).at(now_ms())]).bytes();
        let mut request = produce_request(TOPIC, 0, -1, batch);
        let data = &mut request.topic_data[0].partition_data;
        let first = data.remove(0);
        data.extend((0..self.partitions).map(|index| first.clone().with_index(index)));
        let response = self.client.try_call(9, &request)?;
        let acknowledged = Instant::now();
        let partitions = &response.responses[0].partition_responses;
        ensure!(
            partitions.len() == usize::try_from(self.partitions)?,
            "Produce omitted partitions"
        );
        partitions.iter().try_for_each(|it| success("Produce", it.error_code))?;
        await_backup(&self.cluster, 1, acknowledged, self.poll_interval)
    }

    /// The mean cost of [`Self::back_up`] over these values.
    pub(super) fn measure(&mut self, values: impl Iterator<Item = String>) -> Result<Cost> {
        let (before, mut count) = (self.total()?, 0_u32);
        for value in values {
            self.back_up(&value)?;
            count += 1;
        }
        let (after, count) = (self.total()?, f64::from(count));
        ensure!(after.uploaded_bytes > before.uploaded_bytes, "the metrics count no upload");
        Ok(Cost {
            requests: (after.requests - before.requests) / count,
            uploaded_bytes: (after.uploaded_bytes - before.uploaded_bytes) / count,
            downloaded_bytes: (after.downloaded_bytes - before.downloaded_bytes) / count,
        })
    }

    fn total(&self) -> Result<Cost> {
        let scrape = self.cluster.scrape(1);
        let bytes = |kind| {
            let series = format!("kelda_remote_storage_bytes_total{{kind=\"{kind}\"}}");
            scrape.value(&series).unwrap_or_default()
        };
        let requests = scrape.of("kelda_remote_storage_requests_total").map(|it| it.1).sum();
        ensure!(requests > 0.0, "the metrics count no request");
        Ok(Cost { requests, uploaded_bytes: bytes("put"), downloaded_bytes: bytes("get") })
    }
}
