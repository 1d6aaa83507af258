//! Refusals, cancellation, resumption, maintenance mode and the removal of voters.

use anyhow::{Result, ensure};
use integration::harness::{Cluster, eventually};
use integration::stored_size::SparseLog;
use serde_json::{Value, json};

use super::rig::{ANY_DISK, Rig, TOPIC};

#[test]
fn a_throttled_rebalance_can_be_cancelled_and_resumed() -> Result<()> {
    let mut rig = Rig::start(3, &[("replica.fetch.max.bytes", "1")]);
    rig.create(&[&[1, 2][..]; 6], &[])?;
    rig.fill(6)?;
    let operators = "3 leader.replication.throttled.rate";
    assert_eq!(rig.configure(3, &operators[2..], Some("5000000")), 0);
    let rebalance = format!("cluster rebalance {ANY_DISK}");
    let plan = rig.text(&rebalance)?;
    assert!(plan.contains("6 -> 4") && plan.contains("Plan: move 4 partitions"), "{plan}");
    let full = rig.text("cluster rebalance --max-disk-percent 1")?;
    assert_eq!(full.contains("Broker 3 receives no replicas"), !full.contains("6 -> 4"), "{full}");
    rig.await_throttles(&[operators])?;

    let crawl = format!("{rebalance} --execute --throttle 1 --max-moves 2");
    let command = rig.spawn(&crawl)?;
    rig.await_reassignments(2)?;
    assert_eq!(rig.json("broker decommission 3 --cancel")?["cancelled"], 0, "the moves fill it");
    assert!(rig.throttles()?.contains(&format!("{TOPIC} follower.replication.throttled.replicas")));
    assert_eq!(rig.json("cluster rebalance --cancel")?["cancelled"], 2);
    let output = command.wait_with_output()?;
    let error = String::from_utf8(output.stderr)?;
    assert!(!output.status.success() && error.contains("someone else cancelled"), "{error}");
    rig.await_reassignments(0)?;
    rig.await_throttles(&[operators])?;
    assert!(!rig.counts()?.contains_key(&3));

    let mut command = rig.spawn(&crawl)?;
    rig.await_reassignments(2)?;
    command.kill()?;
    command.wait()?;
    let report = rig.json(&format!("{rebalance} --execute --throttle unlimited"))?;
    assert_eq!(report["plan"]["in_progress"], 2);
    eventually(|| {
        ensure!(rig.counts()?.into_values().eq([(4, 2); 3]), "{:?}", rig.counts());
        Ok(())
    })?;
    assert!(rig.text(&rebalance)?.contains("No partition needs to move."));
    rig.await_throttles(&[operators])
}

#[test]
fn a_rebalance_that_skips_a_stopped_broker_is_incomplete() -> Result<()> {
    let mut rig = Rig::start(3, &[]);
    rig.create(&[&[1, 3], &[2, 3]], &[])?;
    rig.cluster.node(3).stop();
    eventually(|| {
        let (code, _, said) = rig.outcome(&format!("cluster rebalance {ANY_DISK} --execute"))?;
        ensure!(code == Some(4) && said.contains("broker 3 were not balanced"), "{said}");
        Ok(())
    })
}

#[test]
fn a_rebalance_says_when_no_move_fits() -> Result<()> {
    let mut rig = Rig::start(3, &[("kelda.scrub.bytes.per.second", "0")]);
    rig.router().create("large", &[&[1]], &[("retention.ms", "-1")])?;
    rig.create(&[&[2], &[3]], &[])?;
    let node = rig.cluster.node(1);
    eventually(|| Ok(node.data().join("large-0").metadata()?))?;
    node.stop();
    SparseLog::new(1, 1).install(&node.data(), "large", 1)?;
    node.start_again();
    eventually(|| {
        let text = rig.text(&format!("cluster rebalance {ANY_DISK}"))?;
        ensure!(
            text.contains("No move fits") && text.contains("Broker 1 stores 1.00 GiB more"),
            "{text}"
        );
        ensure!(!text.contains("needs to move"), "{text}");
        Ok(())
    })
}

#[test]
fn an_impossible_decommission_changes_nothing() -> Result<()> {
    let rig = Rig::start(3, &[]);
    rig.router().create("single", &[&[3]], &[])?;
    rig.create(&[&[1, 2, 3]], &[])?;
    let (code, json, error) =
        rig.outcome(&format!("broker decommission 3 --execute --json {ANY_DISK}"))?;
    let reason = "its replication factor is 3, but only 2 of the brokers can hold a replica";
    assert!(code == Some(1) && error.contains(reason), "{error}");
    let blocked = json!([{"topic": TOPIC, "partition": 0, "reason": reason}]);
    assert_eq!(serde_json::from_str::<Value>(&json)?["blocked"], blocked);
    let plan = rig.json("cluster rebalance")?["plan"].take();
    assert_eq!(plan["brokers"][2]["state"], "active");
    assert_eq!(plan["brokers"][2]["before"]["replicas"], 2);

    assert_eq!(rig.outcome("broker decommission 9")?.0, Some(3));
    assert_eq!(rig.outcome("broker maintenance 9")?.0, Some(3));
    assert_eq!(rig.outcome("cluster rebalance --throttle fast")?.0, Some(2));
    let (code, _, error) = rig.outcome("broker maintenance 3 --execute")?;
    assert!(code == Some(1) && error.contains("single-0: no other in-sync replica"), "{error}");
    Ok(())
}

#[test]
fn a_broker_in_maintenance_leads_nothing_even_after_a_restart() -> Result<()> {
    let mut rig = Rig::start(3, &[]);
    rig.create(&[&[1, 2, 3], &[2, 3, 1], &[2, 1, 3], &[3, 2, 1]], &[("min.insync.replicas", "2")])?;
    let await_leaders = |rig: &Rig, expected: [i32; 4]| {
        eventually(|| {
            let mut partitions = rig.partitions()?;
            partitions.sort_by_key(|partition| partition.partition_index);
            ensure!(partitions.iter().map(|it| it.leader_id.0).eq(expected), "{partitions:?}");
            Ok(())
        })
    };
    assert!(rig.text("broker maintenance 2")?.contains("leadership of 2 partitions"));
    await_leaders(&rig, [1, 2, 2, 3])?;
    assert_eq!(rig.json("broker maintenance 2 --execute")?["maintenance"], true);
    await_leaders(&rig, [1, 3, 1, 3])?;
    assert_eq!(rig.json("cluster status")?["brokers"][1]["state"], "maintenance");
    let (code, _, error) = rig.outcome("broker maintenance 3")?;
    assert!(code == Some(1) && error.contains("min.insync.replicas is 2"), "{error}");

    rig.cluster.node(2).stop();
    rig.cluster.node(2).start_again();
    rig.await_brokers(3);
    eventually(|| rig.router().all_in_sync())?;
    rig.cluster.connect().call(2, &kelda_client::admin::elect_request(None));
    await_leaders(&rig, [1, 3, 1, 3])?;
    assert_eq!(rig.json("broker maintenance 2 --cancel")?["maintenance"], false);
    await_leaders(&rig, [1, 2, 2, 3])
}

#[test]
fn a_dead_node_leaves_its_partitions_and_the_dynamic_quorum() -> Result<()> {
    let mut rig = Rig { cluster: Cluster::start_joining() };
    rig.cluster.voters(|voters| voters.len() == 3);
    rig.create(&[&[3, 1], &[2, 3]], &[])?;
    rig.fill(2)?;
    rig.cluster.node(3).kill();
    rig.await_brokers(2);
    let report = rig.json(&format!("broker decommission 3 --execute {ANY_DISK}"))?;
    assert_eq!((&report["removed_voters"], &report["unregistered"]), (&json!([3]), &json!([3])));
    rig.cluster.voters(|voters| voters.keys().eq(&[1, 2]));
    eventually(|| {
        ensure!(rig.counts()?.into_iter().eq([(1, (2, 1)), (2, (2, 1))]), "{:?}", rig.counts());
        Ok(())
    })
}
