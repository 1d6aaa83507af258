//! Waits until the nodes of a cluster have applied the metadata log.

use anyhow::{Context, Result, ensure};

use super::cluster::describe_quorum;
use super::{Cluster, eventually, http};
use crate::wire::Client;
use crate::wire::router::success;

const APPLIED: &str = "kafka_server_broker_metadata_metrics_last_applied_record_offset ";

impl Cluster {
    /// Waits until every unfenced broker has applied, on all cores, what the quorum has committed.
    ///
    /// The offsets come from the metrics, so a broker without a plain admin listener is not awaited.
    #[track_caller]
    pub fn await_metadata(&self) -> Result<()> {
        let awake = || (1..).zip(&self.nodes).filter(|(_, node)| node.is_awake());
        let mut high_watermark = None;
        eventually(|| {
            let offsets = awake().filter_map(|(id, node)| Some((id, node, self.applied(id)?)));
            let offsets = Vec::from_iter(offsets);
            let Some((_, newest, applied)) = offsets.iter().max_by_key(|it| it.2) else {
                return Ok(());
            };
            let mut client = Client::connect(&newest.address())?;
            let end = high_watermark.map_or_else(|| committed_end(&mut client), Ok)?;
            high_watermark = Some(end);
            ensure!(applied + 1 >= end, "no broker has applied the metadata below offset {end}");
            for (id, node, applied) in offsets.iter().filter(|it| it.2 + 1 < end) {
                let brokers = client.try_metadata(12, &[])?.brokers;
                let is_fenced = brokers.iter().all(|it| {
                    usize::try_from(it.node_id.0) != Ok(*id)
                        && format!("{}:{}", it.host, it.port) != node.address()
                });
                ensure!(
                    is_fenced,
                    "node {id} has applied the metadata only up to offset {applied} of {end}"
                );
            }
            Ok(())
        })
    }

    fn applied(&self, id: usize) -> Option<i64> {
        let page = http::get(self.admin.get(id - 1)?, "/metrics").ok()?.body;
        page.lines().find_map(|line| line.strip_prefix(APPLIED)?.parse().ok())
    }
}

fn committed_end(client: &mut Client) -> Result<i64> {
    let response = client.try_call(2, &describe_quorum())?;
    success("DescribeQuorum", response.error_code)?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let partition = partition.context("DescribeQuorum returned no partition")?;
    success("DescribeQuorum", partition.error_code)?;
    Ok(partition.high_watermark)
}
