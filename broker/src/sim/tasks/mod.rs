//! Kills and parks each kind of task. Its work must resume, or health must name it, within a minute.
//!
//! The seeds take the kinds in turn. `real` has those that need HTTP, real files or a real thread.

mod real;

use std::rc::Rc;
use std::time::Duration;

use kelda_client::admin::Severity;
use storage::testkit::seeds;
use tokio::time::{Instant, sleep};

use super::checks::{self, eventually, within};
use super::client::ensure;
use super::cluster::{Cluster, Durability};
use super::node::Stop;
use super::os::process::Process;
use super::os::tasks::{FAULT, STRUCK, TaskFault};
use super::runner::{CHILD_SEED, Runner};
use super::scenario::{self, await_health};
use super::workload::{PLAIN, Workload};
use super::{mirror, random, registry, tiered};
use crate::health;
use crate::runtime::lock;
use crate::runtime::tasks::{self, OnFailure, Task};

const MINUTE: Duration = Duration::from_secs(60);

/// Where a kind of task has work.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Plain,
    Tiered,
    /// A cluster with a backup and a schema registry.
    Backup,
    Mirror,
    Real,
}

/// A new kind does not compile without a case, and fails its seed if it does not run there.
fn stage(task: Task) -> Stage {
    use Task::*;
    match task {
        Mailbox | Turns | Completions | Timers | Timeouts | Watchdog | ClientListener
        | ControllerListener | Supervisor | Quorum | Metadata | IsrChanges | Heartbeats
        | Assignments | ReplicaFetcher | NodeLink | FailureDetector | PeerWatch | Balancer
        | Checkpoints | DurableOffsets | DeletionRetries | SetAside | DiskSpace | Reclaim
        | Cleaner | Scrubber | Clocks | ReplicaMove | ReplicaReopen | CoordinatorLoad
        | CoordinatorJob | PoolJob | SlowJob | LogJob | Compaction | Removal | Expiry | Scan
        | Request | Step => Stage::Plain,
        Upload | RemoteExpiry | RemoteCleanup | Transfer => Stage::Tiered,
        Backup | BackupLease | BackupCut | SchemaBackup | SchemaReader => Stage::Backup,
        MirrorDispatcher | MirrorFeed | MirrorNotes | MirrorRefresh | MirrorOffsets
        | MirrorTopics | MirrorSchemas | MirrorManager | MirrorWriteBack => Stage::Mirror,
        HttpListener | Descriptors | History | Certificates | AuditLog | LogOutput => Stage::Real,
    }
}

fn simulated() -> Vec<Task> {
    Task::ALL.iter().copied().filter(|task| stage(*task) != Stage::Real).collect()
}

#[test]
fn every_task_resumes_or_is_reported() {
    Runner::new(faulty_task).run_all(seeds(0..simulated().len() as u64));
}

fn seed() -> usize {
    std::env::var(CHILD_SEED).expect("a child").parse().expect("a seed")
}

async fn faulty_task() -> usize {
    let task = simulated()[seed() % simulated().len()];
    match stage(task) {
        Stage::Plain => {
            let cluster = Cluster::start_with_two_log_dirs();
            let workload = scenario::start_workload(&cluster, false).await;
            kill_and_park(task, &cluster, Some(&workload)).await;
            scenario::finish(&cluster, &workload).await
        }
        Stage::Tiered => {
            let workload = tiered::start(Durability::Fsync).await;
            kill_and_park(task, &workload.cluster, Some(&workload)).await;
            tiered::finish(&workload).await
        }
        Stage::Backup => {
            registry::beside(async |cluster| kill_and_park(task, cluster, None).await).await
        }
        Stage::Mirror => {
            mirror::beside(task == Task::MirrorWriteBack, async |cluster| {
                kill_and_park(task, cluster, None).await
            })
            .await
        }
        Stage::Real => unreachable!("{task} is not simulated"),
    }
}

async fn kill_and_park(task: Task, cluster: &Rc<Cluster>, workload: Option<&Workload>) {
    let process = strike(task, TaskFault::Kill, cluster, workload).await;
    let (start, polls) = (Instant::now(), process.polls.borrow()[task as usize]);
    match task.on_failure() {
        OnFailure::Exit => assert!(!process.is_alive(), "the node outlives its task {task}"),
        // This job may hold records that only the journal restores.
        OnFailure::Contain if task == Task::LogJob && !process.is_alive() => {}
        _ => {
            assert!(process.is_alive() && names(&process, task), "the failure of {task} is silent")
        }
    }
    within(MINUTE, &format!("no service after {task} was killed"), async || {
        let has_restarted = process.polls.borrow()[task as usize] > polls;
        ensure!(has_restarted || task.on_failure() != OnFailure::Restart, "no restart");
        checks::nodes_run(cluster, None)?;
        workload.map_or(Ok(()), |it| it.served_since(start, None))
    })
    .await;
    await_health(cluster).await;
    if task.is_tracked() {
        park(task, cluster, workload).await;
    }
}

async fn park(task: Task, cluster: &Rc<Cluster>, workload: Option<&Workload>) {
    let process = strike(task, TaskFault::Park, cluster, workload).await;
    let node = cluster.nodes.iter().find(|it| it.machine.id == process.machine.id).expect("a node");
    let shared = node.running().expect("a running node");
    // Most runs save the time that a minute of load takes.
    let _idle = workload.filter(|_| !random::one_in(8)).map(|it| it.paused.hold());
    within(MINUTE, &format!("the stall of {task} is silent"), async || {
        ensure!(shared.tasks.stalled().contains_key(&task) && names(&process, task), "no finding");
        Ok(())
    })
    .await;
    let is_vital = task.stall_severity() == Severity::Outage;
    for other in &cluster.nodes {
        let is_live = other.running().is_none_or(|it| health::report::fatal(&it).is_none());
        assert_eq!(
            is_live,
            other.id != node.id || !is_vital,
            "/livez of node {} with {task}",
            other.id
        );
    }
    if is_vital && task != Task::Watchdog {
        eventually("a stalled node is not fenced", async || {
            ensure!(
                cluster.metadata.image().broker(node.id).is_some_and(|it| !it.is_active()),
                "{task}"
            );
            Ok(())
        })
        .await;
    }
    drop(node.stop(Stop::Kill).await);
    await_health(cluster).await;
}

fn names(process: &Process, task: Task) -> bool {
    let report = health::report::of(&process.cores.borrow()[0].shared).report();
    report.findings.iter().any(|it| it.text().contains(&format!("task {task} ")))
}

/// Returns the process whose task got the fault.
async fn strike(
    task: Task,
    fault: TaskFault,
    cluster: &Rc<Cluster>,
    workload: Option<&Workload>,
) -> Rc<Process> {
    random::pause(0..1000).await;
    tracing::info!(%task, ?fault, "SIM task fault");
    *lock(&FAULT) = Some((task, fault));
    within(5 * MINUTE, &format!("{task} does not run"), async || {
        if lock(&FAULT).is_some() {
            provoke(task, cluster, workload).await;
        }
        ensure!(lock(&FAULT).is_none(), "no poll");
        Ok(())
    })
    .await;
    // The tasks of other nodes may wait for this one.
    cluster
        .nodes
        .iter()
        .filter_map(|it| it.process())
        .for_each(|it| it.exposure.task_fault.set(true));
    STRUCK.take().expect("a process")
}

/// Gives work to a kind that has none in a healthy cluster.
async fn provoke(task: Task, cluster: &Rc<Cluster>, workload: Option<&Workload>) {
    let node = random::pick(&cluster.nodes);
    match task {
        Task::CoordinatorLoad => {
            let _down = node.stop(Stop::Kill).await;
            sleep(Duration::from_secs(2)).await;
        }
        Task::ReplicaReopen => {
            let (Some(process), Some(shared)) = (node.process(), node.running()) else { return };
            let log = random::pick(&workload.expect("a workload").logs_of(&[PLAIN]));
            let (topic, index) = (log.topic_id, log.index);
            process.exposure.task_fault.set(true);
            for mailbox in &shared.mailboxes {
                mailbox.answer(move |core| {
                    let place = core.partitions.topic_by_id(topic).map(|it| it.place(index));
                    if let Some(partition) = place.as_ref().and_then(|it| it.here()) {
                        crate::partition::fail(
                            core,
                            partition,
                            &crate::partition::offline::panicked(),
                        );
                    }
                });
            }
        }
        _ => return,
    }
    sleep(Duration::from_secs(3)).await;
}

/// A cause outside the process fails no `/livez`, however long it lasts.
#[test]
fn no_shared_fault_fails_the_liveness_probe() {
    let scenario = || async {
        let cluster = Cluster::start(Durability::Fsync);
        let workload = scenario::start_workload(&cluster, false).await;
        let mut faults = Vec::<Box<dyn std::any::Any>>::new();
        let hangs = seed().is_multiple_of(2);
        for node in &cluster.nodes {
            let conditions = &node.machine.conditions;
            faults.push(match hangs {
                true => Box::new([conditions.hung_disk.hold(), conditions.blocking_writes.hold()]),
                false => Box::new(super::os::network::Partition::new(node.machine.id, 0..=3)),
            });
            node.apply_faults();
        }
        for step in 0..750 {
            sleep(Duration::from_millis(100)).await;
            if step == 700 {
                faults.clear();
            }
            for shared in cluster.nodes.iter().map(|node| node.running().expect("a running node")) {
                assert_eq!(health::report::fatal(&shared), None);
            }
        }
        // A leader may have found a hung follower slow twice, which excludes it for a minute.
        within(MINUTE, "a follower stays excluded", async || {
            let mut running = cluster.nodes.iter().filter_map(|node| node.running());
            ensure!(
                running.all(|it| it
                    .peers()
                    .observed(&it.controller.image())
                    .iter()
                    .all(|it| it.2 != controller::facts::Cause::Slow)),
                "it counts as slow"
            );
            Ok(())
        })
        .await;
        scenario::finish(&cluster, &workload).await
    };
    Runner::new(scenario).run_all(seeds(0..2));
}

/// Runs `plant` on a core of a healthy cluster.
async fn with_planted(plant: fn(&Rc<crate::core::Core>)) -> usize {
    let cluster = Cluster::start(Durability::Fsync);
    await_health(&cluster).await;
    cluster.nodes[0].running().expect("a running node").mailboxes[0].answer(plant);
    sleep(Duration::from_secs(20)).await;
    0
}

/// The count of polls can fail the run only because the loop yields.
#[test]
fn a_loop_over_waits_that_end_at_once_yields_and_fails_the_run() {
    let spin = || {
        with_planted(|core| {
            core.supervise(Task::Cleaner, |core| async move {
                while core.on_core(core.id, |_| ()).await.is_ok() {}
            });
        })
    };
    let violation = Runner::new(spin).run(0, None).expect_err("a violation");
    assert!(violation.contains("task cleaner spins on node 1"), "{violation}");
}

#[test]
fn a_loop_that_returns_is_a_failure() {
    let end = || with_planted(|_| drop(tasks::spawn(Task::Cleaner, async {})));
    let violation = Runner::new(end).run(0, None).expect_err("a violation");
    assert!(violation.contains("task returned unexpectedly: exiting"), "{violation}");
}

#[test]
fn the_manual_describes_every_task() {
    let manual = std::fs::read_to_string("../docs/tasks.md").expect("the page");
    for task in Task::ALL {
        assert!(manual.contains(&format!("`{task}`")), "docs/tasks.md lacks {task}");
    }
}

#[test]
fn a_stall_is_reported_without_the_watchdog() {
    let scenario = || async {
        let cluster = Cluster::start_configured(&["kelda.stall.timeout.ms=0"]);
        await_health(&cluster).await;
        let process = strike(Task::ClientListener, TaskFault::Park, &cluster, None).await;
        sleep(MINUTE).await;
        assert!(names(&process, Task::ClientListener));
        0
    };
    Runner::new(scenario).run_all(seeds(0..1));
}
