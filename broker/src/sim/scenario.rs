//! The course of one run.

use std::rc::Rc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checks::{self, eventually, within};
use super::cluster::{Cluster, Durability};
use super::faults::{Absence, Faults};
use super::node::{Node, Stop};
use super::operator::{Operator, Procedure};
use super::random;
use super::workload::Workload;

const HUNG_DISK_FAILOVER: Duration = Duration::from_secs(10);

/// Runs a procedure or a round of faults, then another round. Returns the number of committed records.
pub(super) async fn random_faults() -> usize {
    let durability = if random::one_in(5) { Durability::PageCache } else { Durability::Fsync };
    let cluster = Cluster::start(durability);
    // A shared sync also saves data that a power loss should find unsynced, so one node has none.
    let _groups = [0, 1].map(|at| cluster.nodes[at].machine.conditions.sync_groups.hold());
    if random::one_in(8) {
        let node = random::pick(&cluster.nodes);
        Faults::new(&cluster).interrupt_start(&node).await;
    }
    let procedure = (!random::one_in(3)).then(Procedure::pick);
    let workload = start_workload(&cluster, procedure == Some(Procedure::LongAbsence)).await;
    match procedure {
        Some(procedure) => Operator::new(&workload).perform(procedure).await,
        None => round(&cluster, &workload).await,
    }
    round(&cluster, &workload).await;
    finish(&cluster, &workload).await
}

/// Cuts the power of all nodes at once, which only `fsync` promises to survive.
pub(super) async fn power_failure(durability: Durability) -> usize {
    let cluster = Cluster::start(durability);
    let workload = start_workload(&cluster, false).await;
    sleep(Duration::from_secs(2)).await;
    // Slow syncs widen the time in which a record is written but not durable.
    let slow = cluster.nodes.each_ref().map(|node| node.machine.conditions.slow_disk.hold());
    sleep(Duration::from_secs(1)).await;
    for node in &cluster.nodes {
        node.machine.was_damaged.set(durability == Durability::PageCache);
        drop(node.stop(Stop::PowerLoss).await);
    }
    drop(slow);
    finish(&cluster, &workload).await
}

pub(super) async fn start_workload(
    cluster: &Rc<Cluster>,
    compacts_transactions: bool,
) -> Rc<Workload> {
    await_health(cluster).await;
    let start = Instant::now();
    let workload = Workload::start(cluster, compacts_transactions).await;
    eventually("no service at first", async || workload.served_since(start, None)).await;
    await_health(cluster).await;
    workload
}

async fn round(cluster: &Rc<Cluster>, workload: &Workload) {
    let faults = Faults::new(cluster);
    let absences =
        [Absence::Down, Absence::Down, Absence::Down, Absence::Isolated, Absence::HungDisk];
    let absence = random::one_in(3).then(|| random::pick(&absences));
    // Faults share a few start times, so that they often coincide.
    let starts = [(); 3].map(|()| random::millis(0..4000));
    let mut running = JoinSet::new();
    for _ in 0..random::within(if absence.is_some() { 0..4 } else { 2..6 }) {
        let (faults, start) = (faults.clone(), random::pick(&starts));
        running.spawn_local(async move {
            sleep(start).await;
            faults.inject().await;
        });
    }
    let mut away = None;
    if let Some(absence) = absence {
        sleep(random::pick(&starts)).await;
        away = Some(faults.remove_victim(absence).await);
    }
    running.join_all().await;
    restart_failed_directories(cluster).await;
    if let Some(absence) = absence {
        await_service_without_victim(&faults, workload, absence).await;
    }
    drop(away);
    tracing::info!("SIM round ended");
    if random::one_in(2) {
        await_health(cluster).await;
    }
}

/// The two other nodes are intact. They form a quorum, and every ISR that was large enough to
/// commit records included one of them, so every partition must return to service.
async fn await_service_without_victim(faults: &Faults, workload: &Workload, absence: Absence) {
    let (cluster, victim) = (&faults.cluster, faults.victim.id);
    eventually("two nodes do not start", async || checks::nodes_run(cluster, Some(victim))).await;
    let start = Instant::now();
    if absence == Absence::HungDisk {
        let check = async || checks::leads_nothing(cluster, victim);
        within(HUNG_DISK_FAILOVER, "a hung disk keeps leading", check).await;
    }
    // A log directory that failed may have lost unflushed records, and its node then leaves the ELR.
    let may_lack_records =
        |node: &Rc<Node>| node.id != victim && node.machine.had_disk_errors.get();
    if cluster.durability == Durability::PageCache && cluster.nodes.iter().any(may_lack_records) {
        return;
    }
    eventually("no service with two nodes", async || {
        checks::partitions_have_leaders(cluster, victim)?;
        workload.served_since(start, Some(victim))
    })
    .await;
}

/// A failed log directory stays offline until its node restarts.
async fn restart_failed_directories(cluster: &Cluster) {
    for node in &cluster.nodes {
        if node.process().is_some_and(|process| checks::log_directories(&process)) {
            drop(node.stop(random::pick(&[Stop::Terminate, Stop::Kill])).await);
        }
    }
}

pub(super) async fn await_health(cluster: &Cluster) {
    eventually("the cluster does not heal", async || {
        restart_failed_directories(cluster).await;
        checks::nodes_run(cluster, None)?;
        checks::replicas_are_in_sync(cluster)
    })
    .await;
    tracing::info!("SIM healthy");
    cluster.nodes.iter().for_each(|node| node.has_lost_data.set(false));
}

pub(super) async fn finish(cluster: &Rc<Cluster>, workload: &Workload) -> usize {
    await_health(cluster).await;
    let start = Instant::now();
    eventually("no service", async || workload.served_since(start, None)).await;
    eventually("clients do not finish", async || workload.stop()).await;
    await_health(cluster).await;
    eventually("replicas are wrong", async || checks::replicas_are_equal(workload).await).await;
    eventually("deleted data stays", async || checks::deleted_data_is_gone(workload)).await;
    workload.logs().iter().map(|log| log.committed_count()).sum()
}
