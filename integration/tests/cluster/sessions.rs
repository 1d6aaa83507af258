//! A Fetch request visits only the partitions of its session that have changed.

use anyhow::{Result, ensure};
use integration::harness::{Cluster, eventually, retry_write};
use integration::wire::batch::Batch;
use integration::wire::requests::fetch_request;

const PARTITIONS: i32 = 40;

/// The visits of Fetch requests to a topic's partitions on one node.
fn visits(cluster: &Cluster, id: i32, topic: &str) -> f64 {
    let name = "kafka_server_brokertopicmetrics_totalfetchrequests_total";
    cluster.scrape(id).value(&format!("{name}{{topic=\"{topic}\"}}")).unwrap_or(0.0)
}

#[test]
fn followers_and_consumers_visit_only_changed_partitions() -> Result<()> {
    let mut cluster = Cluster::start(&[("kelda.cores", "3")]);
    cluster.create("idle", PARTITIONS, &[]);
    cluster.create("busy", 1, &[]);
    let idle_visits = |cluster: &Cluster| [1, 2, 3].map(|id| visits(cluster, id, "idle"));
    eventually(|| {
        let before = idle_visits(&cluster);
        (0..10).for_each(|_| _ = cluster.write("busy", "v"));
        let after = idle_visits(&cluster);
        ensure!(before == after && !after.contains(&0.0), "{before:?} visits, then {after:?}");
        Ok(())
    })?;
    assert_eq!(cluster.write("idle", "wakes the followers"), 0);

    let replicas: Vec<&[i32]> = (0..PARTITIONS).map(|_| &[1][..]).collect();
    retry_write(|| cluster.router().create("read", &replicas, &[]))?;
    let mut client = cluster.node(1).connect();
    let mut request = fetch_request("read", 0, 0).with_max_wait_ms(0).with_session_epoch(0);
    let first = request.topics[0].partitions[0].clone();
    request.topics[0].partitions =
        (0..PARTITIONS).map(|at| first.clone().with_partition(at)).collect();
    let id = eventually(|| {
        let response = client.call(12, &request);
        ensure!(response.responses[0].partitions.iter().all(|it| it.error_code == 0));
        Ok(response.session_id)
    })?;
    let incremental = |epoch| {
        request.clone().with_session_id(id).with_session_epoch(epoch).with_topics(Vec::new())
    };
    assert_eq!(client.call(12, &incremental(1)).responses, []);
    let before = visits(&cluster, 1, "read");
    assert_eq!(client.produce("read", 17, Batch::value("v").bytes()).error_code, 0);
    let response = client.call(12, &incremental(2));
    let listed: Vec<_> =
        response.responses[0].partitions.iter().map(|it| it.partition_index).collect();
    assert_eq!((listed, visits(&cluster, 1, "read") - before), (vec![17], 1.0));
    Ok(())
}
