//! The metrics of three multi-core nodes, checked against the Admin API and read by Prometheus.

mod admin;
mod families;
mod prometheus;
mod workload;

use anyhow::Result;
use integration::harness::{Cluster, eventually, http};

pub(crate) use prometheus::{Server, check_page};
pub(crate) use workload::join_classic;

#[test]
fn a_cluster_exports_what_the_admin_api_reports() -> Result<()> {
    let mut cluster = Cluster::start(&[
        ("kelda.cores", "3"),
        ("min.insync.replicas", "2"),
        ("offsets.topic.num.partitions", "3"),
        ("transaction.state.log.replication.factor", "3"),
        ("transaction.state.log.min.isr", "2"),
        ("share.coordinator.state.topic.replication.factor", "3"),
    ]);
    let prometheus = prometheus::Prometheus::start(&cluster)?;
    let workload = workload::run(&cluster)?;
    eventually(|| {
        let (scrapes, checked) = admin::check(&cluster, &[1, 2, 3])?;
        families::check(&scrapes, checked, &workload)
    })?;
    check_page(&http::get(cluster.pages(1), "/metrics")?.body)?;
    prometheus.check_queries()?;
    drop(prometheus);

    // A frozen node accepts connections and never responds. It is the only replica of a partition.
    cluster.node(3).freeze();
    let scrape = cluster.scrape(1);
    assert!(scrape.value("kelda_group_lag_unknown_partitions") > Some(0.0));
    assert_eq!(scrape.of("kafka_consumergroup_lag_sum").count(), 0);
    cluster.node(3).kill();
    eventually(|| admin::check(&cluster, &[1, 2]).map(drop))
}
