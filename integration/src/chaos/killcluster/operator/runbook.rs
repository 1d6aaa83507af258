//! The procedures of the runbook, `docs/log-tool.md` and `docs/upgrades.md` for nodes and replicas.

use anyhow::{Context, Result, ensure};

use super::clients::{EVENTS, EXTRA, TABLE};
use super::episode::{Episode, lost_offsets};
use super::ledger::Moment;
use super::retry;
use crate::harness::free_port_pair;

/// The exit code of `kelda doctor` and `kelda cluster status` when they find a problem.
const UNHEALTHY: i32 = 6;

/// Changes a static setting on one node after another, under load.
pub(super) fn rolling_restart(it: &mut Episode) -> Result<()> {
    it.begin()?;
    for id in it.shuffled() {
        let (nodes, cores) = (&mut it.nodes, it.random.u8(1..=3));
        it.clients.during(|| {
            nodes.stop(&[id]);
            nodes.node(id).set("kelda.cores", &cores.to_string());
            nodes.start(&[id])?;
            nodes.await_healthy()?;
            retry(|| nodes.admin(id, "cluster status")?.exited(0))
        })?;
    }
    Ok(())
}

/// "Clients connect, but cannot produce or consume".
pub(super) fn wrong_address(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let (right, wrong) = (it.nodes.node(1).address(), format!("127.0.0.1:{}", free_port_pair()));
    it.nodes.stop(&[1]);
    it.nodes.set_all("advertised.listeners", &format!("PLAINTEXT://{wrong}"));
    it.nodes.start(&[1])?;
    let report = it.nodes.admin(1, "doctor")?.exited(UNHEALTHY)?;
    ensure!(report.contains(&wrong), "`kelda doctor` does not name {wrong}:\n{report}");
    it.nodes.stop(&[1]);
    it.nodes.set_all("advertised.listeners", &format!("PLAINTEXT://{right}"));
    it.nodes.start(&[1])
}

/// "There is no quorum".
pub(super) fn no_quorum(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let ids = it.shuffled();
    let (survivor, stopped, nodes) = (ids[0], &ids[1..], &mut it.nodes);
    it.clients.during(|| {
        nodes.kill(stopped);
        retry(|| {
            let status = nodes.admin(survivor, "cluster status")?.exited(UNHEALTHY)?;
            ensure!(status.contains("no quorum"), "`kelda cluster status` prints:\n{status}");
            Ok(())
        })?;
        nodes.start(stopped)
    })
}

/// "A partition has no leader". If the missing disk returns after the election, "Committed records
/// were truncated" follows.
pub(super) fn unclean_election(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let ids = it.shuffled();
    let (complete, behind) = (ids[0], ids[1]);
    it.create_extra(&[complete, behind])?;
    it.nodes.await_healthy()?;
    let divergence = it.clients.ledger.now();
    it.stop_or_kill(&[behind]);
    it.await_isr(EXTRA, &[complete])?;
    it.clients.work(2)?;
    let is_disk_lost = it.stop_or_kill(&[complete]);
    it.nodes.start(&[behind])?;
    it.nodes.await_health(behind, &format!("partition {EXTRA} has no leader"))?;
    it.clients.ledger.report_loss_since(EXTRA, divergence);
    it.elect_unclean(behind, EXTRA)?;
    it.clients.work(2)?;
    if is_disk_lost {
        it.nodes.shell(complete, "rm -r data; mkdir data")?;
        return it.nodes.start(&[complete]);
    }
    it.nodes.start(&[complete])?;
    it.nodes.await_log(complete, "truncating below the high watermark")?;
    it.nodes.await_healthy()?;
    it.check_set_aside(complete, EXTRA, divergence)?;
    it.purge_set_aside(complete)
}

/// "A replica is damaged", where other replicas are intact.
pub(super) fn damaged_replica(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let (id, partition) = (it.shuffled()[0], if it.random.bool() { EVENTS } else { TABLE });
    it.nodes.stop(&[id]);
    it.damage(id, partition)?;
    it.nodes.kelda(id, "log verify data")?.exited(1)?;
    it.clients.during(|| it.nodes.start(&[id]))?;
    it.nodes.await_healthy()?;
    it.lead_all(id)?;
    it.clients.check()?;
    it.nodes.await_healthy()?;
    it.purge_set_aside(id)
}

/// "A replica is damaged" on a single node. If the campaign runs as root, the repair does too, but
/// the broker does not.
pub(super) fn repair_log(it: &mut Episode) -> Result<()> {
    it.nodes.run_as_service_user(1)?;
    it.begin()?;
    let partition = if it.random.u8(..3) == 0 { TABLE } else { EVENTS };
    it.nodes.stop(&[1]);
    it.damage(1, partition)?;
    if it.random.bool() {
        it.nodes.start(&[1])?;
        it.await_offline(1, partition)?;
        it.nodes.await_health(1, &format!("replica {partition} is offline"))?;
        it.nodes.kelda(1, &format!("log repair data/{partition} --apply"))?.exited(1)?;
        it.nodes.stop(&[1]);
    }
    it.repair(1, partition)?;
    it.nodes.start(&[1])?;
    it.nodes.await_healthy()?;
    it.purge_set_aside(1)
}

/// The three steps of `docs/log-tool.md` for a partition whose replicas are all damaged.
pub(super) fn repair_all_replicas(it: &mut Episode) -> Result<()> {
    it.begin()?;
    // No marker is in flight afterwards, so the replicas are equal when they stop.
    it.clients.check()?;
    it.clients.open_transactions()?;
    let ids = it.shuffled();
    it.nodes.stop(&ids);
    let mut losses = Vec::new();
    for id in &ids {
        it.damage(*id, EVENTS)?;
        let lost = lost_offsets(&it.dry_run(*id, EVENTS)?);
        losses.push((lost.into_iter().flatten().count(), *id));
    }
    let (_, repaired) = losses.into_iter().min().context("no replica")?;
    it.repair(repaired, EVENTS)?;
    for id in ids.iter().filter(|id| **id != repaired) {
        it.nodes.shell(*id, &format!("mv data/{EVENTS} ."))?;
    }
    it.nodes.start(&ids)?;
    it.elect_unclean(repaired, EVENTS)
}

/// "A disk was replaced", with a partition whose only copy was on that disk.
pub(super) fn replace_disk(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let (id, has_backup) = (it.shuffled()[0], it.random.bool());
    it.create_extra(&[id])?;
    let backup = if has_backup { it.clients.ledger.now() } else { Moment::default() };
    if has_backup {
        it.nodes.stop(&[id]);
        it.nodes.shell(id, &format!("cp -a data/{EXTRA} ."))?;
        it.nodes.start(&[id])?;
    }
    it.clients.work(1)?;
    it.nodes.await_healthy()?;
    it.nodes.kill(&[id]);
    it.clients.ledger.report_loss_since(EXTRA, backup);
    let nodes = &mut it.nodes;
    it.clients.during(|| {
        nodes.shell(id, "rm -r data; mkdir data")?;
        nodes.start(&[id])?;
        nodes.await_health(id, &EXTRA.to_string())?;
        nodes.stop(&[id]);
        let (copy, create) = (format!("cp -a {EXTRA} data"), format!("mkdir data/{EXTRA}"));
        nodes.shell(id, if has_backup { &copy } else { &create })?;
        nodes.start(&[id])
    })
}

/// "A node cannot read its identity".
pub(super) fn lost_identity(it: &mut Episode) -> Result<()> {
    const FILES: [&str; 2] = ["meta.properties", "kelda-identity"];
    it.begin()?;
    let (id, restored) = (it.shuffled()[0], FILES[it.random.usize(..2)]);
    it.stop_or_kill(&[id]);
    it.nodes.shell(id, &format!("cp data/{restored} ."))?;
    FILES
        .iter()
        .try_for_each(|file| it.nodes.shell(id, &format!("echo x > data/{file}")).map(drop))?;
    it.nodes.spawn(&[id]);
    it.nodes.await_start(id)?.context("the node started without an identity")?;
    if it.nodes.is_single() {
        it.nodes.shell(id, &format!("cp {restored} data"))?;
    } else {
        it.clients.work(1)?;
        it.nodes.shell(id, "mv data aside; mkdir data")?;
    }
    it.nodes.start(&[id])
}

/// "A broker is stalled": the broker runs without one of its disks, which is repaired later.
pub(super) fn remove_log_directory(it: &mut Episode) -> Result<()> {
    let id = it.shuffled()[0];
    it.nodes.set_log_dirs(id, &["data", "data2"]);
    it.begin()?;
    it.stop_or_kill(&[id]);
    it.nodes.set_log_dirs(id, &["data"]);
    it.clients.during(|| it.nodes.start(&[id]))?;
    it.nodes.await_healthy()?;
    it.clients.work(1)?;
    it.nodes.stop(&[id]);
    it.nodes.set_log_dirs(id, &["data", "data2"]);
    it.nodes.start(&[id])
}
