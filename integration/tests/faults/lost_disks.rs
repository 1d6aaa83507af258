//! Nodes that return with an empty disk.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use integration::harness::wait_for;

use super::support::{ALL, lead, start, two_directories, unstarted, values, write};

#[test]
fn an_empty_voter_forms_no_majority_with_a_stale_one() -> Result<()> {
    let (mut cluster, router) = start(3, &[]);
    cluster.node(3).stop();
    router.create("orders", &[&[1, 2]], &[])?;
    let written = write(&router, "orders", 0, "record", 20)?;
    cluster.node(2).freeze();
    cluster.node(1).kill();
    cluster.node(2).kill();
    cluster.node(2).lose_disk();
    cluster.node(2).spawn();
    cluster.node(3).spawn();
    // Several election timeouts. A slow machine cannot make this assertion fail.
    let ready = wait_for(Duration::from_secs(5), || {
        [2, 3].into_iter().find(|id| cluster.status(*id, "/readyz").is_ok_and(|it| it == 200))
    });
    assert_eq!(ready, None, "a quorum formed without the only complete voter");
    cluster.start_nodes(&[1]);
    assert_eq!(values(&lead(&mut cluster, 2)?, "orders", 0)?, written);

    // Node 2 has caught up, so it counts toward the majority again.
    cluster.node(1).kill();
    router.create("later", &[&[2, 3]], &[])?;
    assert_eq!(write(&router, "later", 0, "record", 1)?, values(&router, "later", 0)?);
    Ok(())
}

#[test]
fn a_node_rejoins_after_either_of_its_two_disks_was_replaced() -> Result<()> {
    let mut cluster = unstarted(3, &[]);
    let directories = two_directories(cluster.node(2));
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[ALL; 4], &[])?;
    let mut written = Vec::new();
    for index in 0..4 {
        written = write(&router, "t", index, "record", 5)?;
    }
    for directory in directories {
        cluster.await_healthy()?;
        assert!((0..4).any(|index| directory.join(format!("t-{index}")).exists()));
        cluster.node(2).kill();
        fs::remove_dir_all(&directory)?;
        fs::create_dir(&directory)?;
        cluster.start_nodes(&[2]);
        let repaired = lead(&mut cluster, 2)?;
        for index in 0..4 {
            assert_eq!(values(&repaired, "t", index)?, written, "{}", directory.display());
        }
    }
    Ok(())
}

#[test]
fn a_single_node_serves_a_partition_that_was_restored_to_its_new_disk() -> Result<()> {
    let mut cluster = unstarted(1, &[]);
    let [first, second] = two_directories(cluster.node(1));
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1]], &[])?;
    let written = write(&router, "t", 0, "record", 5)?;
    let node = cluster.node(1);
    node.stop();
    fs::rename(first.join("t-0"), second.join("t-0"))?;
    node.start_again();
    node.stop();

    let backup = first.with_file_name("backup");
    fs::rename(&second, &backup)?;
    node.start_again();
    assert_eq!(cluster.status(1, "/healthz")?, 503);
    cluster.node(1).stop();
    fs::rename(backup.join("t-0"), second.join("t-0"))?;
    cluster.node(1).start_again();
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}
