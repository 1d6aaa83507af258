//! Leader election after every replica crashed, and when a leader's disk hangs.

use std::time::Duration;

use anyhow::Result;
use integration::harness::LoopDisk;
use integration::wire::router::Router;

use super::support::{ALL, corrupt, lead, start, unstarted, until, values, write};

fn any_two_nodes_resume_service(durability: &str) -> Result<()> {
    let (mut cluster, router) = start(3, &[("kelda.durability", durability)]);
    router.create("t", &[ALL, &[2, 3, 1], &[3, 1, 2]], &[])?;
    let mut written = Vec::new();
    for index in 0..3 {
        written.push(write(&router, "t", index, "before", 10)?);
    }
    for [first, second, last] in [[1, 2, 3], [3, 2, 1], [3, 1, 2]] {
        cluster.await_healthy()?;
        cluster.crash();
        cluster.start_nodes(&[first, second]);
        for (index, written) in (0..).zip(&mut written) {
            written.extend(write(&router, "t", index, &format!("without-{last}"), 2)?);
            assert_eq!(values(&router, "t", index)?, *written);
        }
        cluster.start_nodes(&[last]);
    }
    cluster.await_healthy()
}

#[test]
fn any_two_of_three_nodes_resume_service_after_a_cluster_crash() -> Result<()> {
    any_two_nodes_resume_service("fsync")
}

#[test]
fn any_two_of_three_nodes_resume_service_with_an_intact_page_cache() -> Result<()> {
    any_two_nodes_resume_service("page-cache")
}

#[test]
fn a_damaged_replica_truncates_no_other_whether_it_returns_last_or_first() -> Result<()> {
    for [first, second, last] in [[1, 2, 3], [3, 1, 2]] {
        let (mut cluster, router) = start(3, &[]);
        router.create("t", &[&[3, 1, 2]], &[])?;
        let written = write(&router, "t", 0, "record", 40)?;
        cluster.await_healthy()?;
        cluster.crash();
        corrupt(&cluster.node(3).data().join("t-0"), "record-10")?;
        cluster.start_nodes(&[first, second]);
        cluster.start_nodes(&[last]);
        for id in ALL {
            assert_eq!(values(&lead(&mut cluster, *id)?, "t", 0)?, written, "node {id}");
        }
    }
    Ok(())
}

#[test]
fn a_leader_with_a_hung_disk_gives_up_leadership_and_readiness() -> Result<()> {
    let mut cluster = unstarted(3, &[]);
    // Dropped before the cluster: a broker cannot be killed while its disk hangs.
    let Some(disk) = LoopDisk::new(256) else { return Ok(()) };
    cluster.node(1).set("log.dirs", &disk.path().join("data").to_string_lossy());
    cluster.start_all();
    let others = Router::new(cluster.addresses().split_off(1)).with_timeout(Duration::from_secs(2));
    cluster.router().create("t", &[ALL], &[])?;
    let mut written = write(&lead(&mut cluster, 1)?, "t", 0, "before", 3)?;
    disk.stall();
    written.extend(write(&others, "t", 0, "during", 3)?);
    assert_ne!(others.partition("t", 0)?.leader_id.0, 1);
    until("node 1 is not ready", || Ok(cluster.status(1, "/readyz")? == 503))?;
    assert_eq!(cluster.status(1, "/metrics")?, 200);
    disk.go_on();
    assert_eq!(values(&lead(&mut cluster, 1)?, "t", 0)?, written);
    Ok(())
}
