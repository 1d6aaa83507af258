//! Changes of a topic's replication factor.

use std::process::Stdio;

use anyhow::{Result, ensure};
use integration::harness::{Cluster, eventually};
use integration::wire::router::Router;

use super::{Background, Shell};

#[test]
fn replicas_are_added_and_removed_under_the_same_leaders() -> Result<()> {
    let mut cluster = Cluster::unstarted(3, &[]);
    cluster
        .nodes
        .iter()
        .zip(["a", "a", "b"])
        .for_each(|(node, rack)| node.set("broker.rack", rack));
    cluster.start_all();
    let address = cluster.nodes[0].address();
    let (shell, router) = (Shell::of(&address), Router::new(vec![address]));
    cluster.await_metadata()?;
    router.create("t", &[&[1], &[2]], &[("min.insync.replicas", "1")])?;
    let await_replicas = |expected: [&[i32]; 2]| {
        eventually(|| {
            (0..).zip(expected).try_for_each(|(index, replicas)| {
                let partition = router.partition("t", index)?;
                ensure!(partition.replica_nodes == replicas && partition.leader_id == index + 1);
                Ok(())
            })
        })
    };
    await_replicas([&[1], &[2]])?;
    let records = format!("{}\n", "x".repeat(100_000)).repeat(60);
    for partition in 0..2 {
        shell.run(&format!("produce t -p {partition}"), &records, 0);
    }
    let change = |rest: &str| format!("topic replication-factor t {rest} --max-disk-percent 100");
    shell.says(&change("2"), "", 0, "add 2 replicas");
    shell.says(&change("4 --execute"), "", 1, "can have only 3");
    shell.says("topic replication-factor tt 2", "", 3, "not found");
    await_replicas([&[1], &[2]])?;

    let interrupt = || {
        let mut slow = shell.command(&change("2 --execute --throttle 1K"));
        let _running = Background(slow.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        await_replicas([&[1, 3], &[2, 3]])
    };
    interrupt()?;
    assert!(shell.ok("topic describe t").contains("throttled"));
    assert_eq!(shell.json(&change("--cancel"))["cancelled"], 2);
    await_replicas([&[1], &[2]])?;
    interrupt()?;
    shell.ok(&change("3 --execute"));
    await_replicas([&[1, 3, 2], &[2, 3, 1]])?;

    shell.ok("topic alter t -c min.insync.replicas=2");
    eventually(|| {
        let described = shell.ok("topic describe t");
        ensure!(described.contains("min.insync.replicas=2") && !described.contains("throttled"));
        Ok(())
    })?;
    shell.says(&change("1 --execute"), "", 1, "min.insync.replicas is 2");
    shell.ok(&change("2 --execute"));
    await_replicas([&[1, 3], &[2, 3]])?;
    shell.says(&change("2"), "", 0, "No partition needs to move");
    assert!(shell.ok("consume t -e") == records.repeat(2));
    Ok(())
}
