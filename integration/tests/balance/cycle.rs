//! From three brokers to five and back under load, with the active controller killed each way.
//!
//! `make balance-cycle` runs this with 1,000 partitions.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use integration::harness::{eventually, run, wait_for};
use serde_json::{Value, json};

use super::load::Load;
use super::rig::{ANY_DISK, Rig};

const TIMEOUT: Duration = Duration::from_secs(1_200);

#[test]
fn a_cluster_grows_and_shrinks_under_load() -> Result<()> {
    let partitions: usize =
        std::env::var("KELDA_TEST_PARTITIONS").map_or(Ok(60), |it| it.parse())?;
    let mut rig = Rig::start(5, &[]);
    let rotations: [&[i32]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
    let assignment: Vec<_> = rotations.into_iter().cycle().take(partitions).collect();
    rig.create(&assignment, &[("min.insync.replicas", "2")])?;
    eventually(|| rig.router().all_in_sync())?;
    let load = Load::start(rig.router(), partitions.try_into()?)?;
    rig.cluster.node(4).start_again();
    rig.cluster.node(5).start_again();
    rig.await_brokers(5);

    // Brokers 4 and 5 end with two fifths of the replicas.
    let share = partitions * 3 * 2 / 5;
    let limits = format!("--execute --json {ANY_DISK} --max-moves {}", (partitions / 20).max(1));
    let grow = format!("cluster rebalance {limits}");
    with_failover(&mut rig, &grow, |moved| moved >= share / 3)?;
    check_balance(&mut rig, 5)?;

    let shrink = format!("broker decommission 4 5 {limits}");
    let report = with_failover(&mut rig, &shrink, |left| left <= share * 2 / 3)?;
    ensure!(report["drained"] == json!([4, 5]), "{}", report["drained"]);
    rig.cluster.node(4).stop();
    rig.cluster.node(5).stop();
    rig.await_brokers(3);
    let report = rig.json("broker decommission 4 5 --execute")?;
    ensure!(report["unregistered"] == json!([4, 5]), "{report}");
    check_balance(&mut rig, 3)?;

    let records = load.verify(&rig.router(), partitions)?;
    println!("all {records} acknowledged records are at their offsets");
    Ok(())
}

/// Runs a command, and kills the controller when brokers 4 and 5 hold a certain number of replicas.
fn with_failover(rig: &mut Rig, words: &str, is_midway: impl Fn(usize) -> bool) -> Result<Value> {
    let (command, start) = (rig.command(words), Instant::now());
    let running = thread::spawn(move || run(&command, TIMEOUT));
    wait_for(TIMEOUT, || {
        let held = rig.counts().ok()?.range(4..).map(|(_, (replicas, _))| replicas).sum();
        (is_midway(held) || running.is_finished()).then_some(())
    });
    let killed = (!running.is_finished()).then(|| (start.elapsed(), rig.fail_over()));
    let report: Value = serde_json::from_str(&running.join().map_err(|_| anyhow!("panicked"))??)?;
    let (after, node) = killed.ok_or_else(|| anyhow!("`{words}` ended before the failover"))?;
    println!("{words}: {}; killed controller {} after {after:.1?}", report["completed"], node?);
    Ok(report)
}

/// Checks that a second plan is empty, the brokers are within 10% of even, and no throttle is left.
fn check_balance(rig: &mut Rig, brokers: usize) -> Result<()> {
    eventually(|| rig.router().all_in_sync())?;
    let rebalance = format!("cluster rebalance {ANY_DISK}");
    let plan = rig.json(&rebalance)?["plan"].take();
    ensure!(plan["moves"] == json!([]) && plan["in_progress"] == 0, "{plan}");
    // The killed node may have rejoined some ISRs only after the command ended.
    let elections = plan["elections"].as_array().map_or(0, Vec::len);
    if elections > 0 {
        rig.text(&format!("{rebalance} --execute"))?;
    }
    let counts = eventually(|| {
        let counts = rig.counts()?;
        let (replicas, leaders): (Vec<_>, Vec<_>) = counts.values().copied().unzip();
        ensure!(counts.len() == brokers && is_even(&replicas) && is_even(&leaders), "{counts:?}");
        Ok(counts)
    })?;
    println!("second plan: 0 moves, {elections} elections; (replicas, leaders): {counts:?}");
    rig.await_throttles(&[])
}

fn is_even(counts: &[usize]) -> bool {
    let total: usize = counts.iter().sum();
    counts.iter().all(|count| (count * counts.len()).abs_diff(total) * 10 <= total)
}
