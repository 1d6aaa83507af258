//! Three nodes on small disks, of which one or all fill and stay full while the clients go on.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use storage::disk::FileSystem;
use storage::disk::sim::{Call, Fault};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checks::{self, eventually, within};
use super::client::{Outcome, ensure};
use super::cluster::{Cluster, Durability};
use super::model::LogModel;
use super::node::{DiskFault, Node, Stop};
use super::random;
use super::scenario::{finish, start_workload};
use super::workload::{BULK, Filler, PLAIN, QUIET, Workload};
use crate::log_dirs::space::{Need, Space};

pub(super) const DISK_BYTES: u64 = 16 << 20;
/// The default for such a disk.
pub(super) const MARK_BYTES: u64 = DISK_BYTES / 20;
/// Producers must be served this long after space has returned.
const RESUME_LIMIT: Duration = Duration::from_secs(10);
/// What the ledger may overlook between two readings: metadata, checkpoints and indexes.
const UNCHARGED_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    Producers,
    /// Producers first, and then offset commits.
    Commits,
    /// Another program takes all free space once.
    OtherProgram,
    /// As that, but the disk reports free space, and writes fail with EDQUOT.
    Quota,
    /// Another program takes every byte that becomes free, including the ballast.
    GreedyProgram,
    /// Some calls fail with EDQUOT, whatever is free.
    InjectedErrors,
}

impl Cause {
    /// Whether the ledger sees all that fills the disk.
    fn is_own(self) -> bool {
        matches!(self, Self::Producers | Self::Commits)
    }

    /// Whether the ballast gives metadata the space that it needs.
    fn leaves_ballast(self) -> bool {
        !matches!(self, Self::GreedyProgram | Self::InjectedErrors)
    }
}

struct Run {
    workload: Rc<Workload>,
    full: Vec<Rc<Node>>,
    cause: Cause,
    /// The topic whose deletion frees space.
    bulk: Rc<LogModel>,
    /// A topic that the administrator leaves on all three nodes, with its only producer.
    probe: Filler,
}

/// Returns the number of committed records.
pub(super) async fn lasting_full_disks() -> usize {
    use Cause::{Commits, GreedyProgram, InjectedErrors, OtherProgram, Producers, Quota};
    let durability = if random::one_in(4) { Durability::PageCache } else { Durability::Fsync };
    let cluster =
        Cluster::start_with(durability, false, &[&format!("kelda.low.space.bytes={MARK_BYTES}")]);
    cluster.nodes.iter().for_each(|node| node.machine.capacity.set(Some(DISK_BYTES)));
    let workload = start_workload(&cluster, false).await;
    let bulk = workload.create_private_topic(BULK).await;
    workload.produce(&bulk, 16).await;
    let probe = workload.create_private_topic(QUIET).await;
    workload.produce(&probe, 1).await;
    let cause =
        random::pick(&[Producers, Commits, OtherProgram, Quota, GreedyProgram, InjectedErrors]);
    let count = random::pick(&[1, 3]);
    let first = random::pick(&[0, 1, 2]);
    let full = Vec::from_iter(cluster.nodes.iter().cycle().skip(first).take(count).cloned());
    tracing::info!(?cause, count, first = %full[0].id, "SIM disks fill");
    let mut run =
        Run { workload: Rc::clone(&workload), full, cause, bulk, probe: Filler::new(&probe) };

    let mut fault = JoinSet::new();
    run.fill(&mut fault).await;
    run.check_service().await;
    if random::one_in(2) {
        run.restart_a_full_node().await;
        run.check_service().await;
    }
    if cause.leaves_ballast() {
        workload.delete_private_topic(&run.bulk).await;
        eventually("a deletion frees nothing", async || run.bulk_is_gone()).await;
    } else {
        workload.share(Rc::clone(&run.bulk));
    }
    fault.shutdown().await;
    run.return_space().await;
    workload.share(probe);
    finish(&cluster, &workload).await
}

fn space_of(node: &Node) -> Option<Arc<Space>> {
    Some(Arc::clone(&node.running()?.directories.volumes.all().next()?.space))
}

/// Lets another program take all but `free_bytes`.
pub(super) fn leave(node: &Node, free_bytes: u64) {
    let taken = DISK_BYTES.saturating_sub(node.disk().used_bytes() + free_bytes);
    node.machine.foreign_bytes.update(|before| before.max(taken));
    node.apply_faults();
}

/// Checks all the time that no write finds the disk full, and that the ledger knows what is used.
async fn audit(node: Rc<Node>) {
    let mut samples_without_reserve = 0;
    loop {
        if let Some(space) = space_of(&node) {
            assert_eq!(space.failures(), 0, "the ledger lets node {} fill its disk", node.id);
            let free = node.disk().free_bytes(&node.log_dirs[0]).unwrap_or(u64::MAX);
            let granted = space.room(Need::Essential);
            assert!(
                granted <= free.saturating_add(UNCHARGED_BYTES_MAX),
                "the ledger misses real use: node {} would grant {granted} of {free} bytes",
                node.id
            );
            // Compaction may take the reserve for a moment.
            samples_without_reserve =
                if free < MARK_BYTES / 4 { samples_without_reserve + 1 } else { 0 };
            assert!(
                samples_without_reserve < 25,
                "the reserve is used up: node {} has {free} bytes",
                node.id
            );
        }
        sleep(Duration::from_millis(100)).await;
    }
}

impl Run {
    fn cluster(&self) -> &Rc<Cluster> {
        &self.workload.cluster
    }

    fn has_room_elsewhere(&self) -> bool {
        self.full.len() == 1
    }

    fn are_all_low(&self) -> Outcome {
        for node in &self.full {
            ensure!(space_of(node).is_some_and(|it| it.is_low()), "node {} has space", node.id);
        }
        Ok(())
    }

    /// Returns once the disks are full. The tasks in `fault` keep them so, or audit them.
    async fn fill(&self, fault: &mut JoinSet<()>) {
        for node in self.full.iter().cloned() {
            let margin = if self.cause.is_own() { MARK_BYTES + 100_000 } else { 0 };
            node.machine.has_quota.set(self.cause == Cause::Quota);
            let free_bytes = margin + random::within(0..40_000);
            match self.cause {
                Cause::InjectedErrors => drop(fault.spawn_local(inject_errors(node))),
                Cause::GreedyProgram => drop(fault.spawn_local(async move {
                    loop {
                        leave(&node, 0);
                        random::pause(1..1500).await;
                    }
                })),
                _ => leave(&node, free_bytes),
            }
        }
        if self.cause.is_own() {
            // The ledger learns of the other program's bytes with its next reading.
            sleep(Duration::from_millis(1200)).await;
            self.full.iter().for_each(|node| drop(fault.spawn_local(audit(Rc::clone(node)))));
        }
        let mut filler = Filler::new(&self.bulk);
        for _ in 0..40 {
            if filler.step(&self.workload).await.is_err() && self.are_all_low().is_ok() {
                break;
            }
            random::pause(0..200).await;
            if self.has_room_elsewhere() && self.are_all_low().is_ok() {
                break;
            }
        }
        if self.cause == Cause::Commits {
            self.commit_until_rejected().await;
        }
    }

    /// With room elsewhere the coordinator moves, and the commits go on.
    async fn commit_until_rejected(&self) {
        let mut failures = 0;
        for number in 0..100 {
            let result = self.workload.commit_for_new_group(number).await;
            failures = if result.is_ok() { 0 } else { failures + 1 };
            if failures == 10 {
                return;
            }
            random::pause(0..if failures > 0 { 300 } else { 20 }).await;
        }
        assert!(self.has_room_elsewhere(), "offset commits do not stop on full disks");
    }

    /// What must work while the disks stay full.
    async fn check_service(&mut self) {
        let (start, workload) = (Instant::now(), &Rc::clone(&self.workload));
        sleep(random::millis(2000..8000)).await;
        if self.cause.leaves_ballast() {
            eventually("a full node does not run", async || {
                checks::nodes_run(self.cluster(), None)
            })
            .await;
            for _ in 0..5 {
                eventually("consumers cannot read", async || workload.read_once().await).await;
            }
        }
        if self.cause.is_own() {
            let name = format!("joiner-{}", random::next());
            eventually("no member can join", async || workload.join_new_group(&name).await).await;
        }
        if self.has_room_elsewhere() {
            let produce = async || self.probe.step(workload).await;
            eventually("the nodes with space do not serve", produce).await;
        }
        tracing::info!(took = ?start.elapsed(), "SIM served with full disks");
    }

    async fn restart_a_full_node(&self) {
        let stops: &[_] = match self.cluster().durability {
            Durability::Fsync => &[Stop::Terminate, Stop::Kill, Stop::PowerLoss],
            Durability::PageCache => &[Stop::Terminate, Stop::Kill],
        };
        let down = random::pick(&self.full).stop(random::pick(stops)).await;
        random::pause(0..2000).await;
        drop(down);
    }

    fn bulk_is_gone(&self) -> Outcome {
        for node in &self.full {
            let entries = node.log_dirs.iter().flat_map(|dir| node.disk().list(dir)).flatten();
            let mut left =
                entries.filter(|it| it.name.starts_with(BULK) && !it.name.ends_with("-stray"));
            ensure!(left.next().is_none(), "node {} still has the topic", node.id);
        }
        Ok(())
    }

    async fn return_space(&mut self) {
        tracing::info!("SIM space returns");
        for node in &self.full {
            node.machine.foreign_bytes.set(0);
            node.end_disk_faults();
        }
        // Without the ballast, a node may have to start or to register first.
        let limit = if self.cause.leaves_ballast() { RESUME_LIMIT } else { 2 * RESUME_LIMIT };
        within(limit, "producers do not resume", async || {
            for node in &self.full {
                ensure!(space_of(node).is_some_and(|it| !it.is_low()), "node {} is full", node.id);
            }
            self.probe.step(&self.workload).await
        })
        .await;
    }
}

async fn inject_errors(node: Rc<Node>) {
    loop {
        let call =
            random::pick(&[Call::Write, Call::Write, Call::Write, Call::Rename, Call::SetLen]);
        let path_part = random::pick(&["", ".log", ".index", ".snapshot", ".kelda_", BULK, PLAIN]);
        let (after, times) = (random::within(0..4) as u32, random::pick(&[1, 3, u32::MAX]));
        let fault =
            Fault { call, path_part: path_part.to_owned(), after, times, errno: libc::EDQUOT };
        tracing::info!(?fault, node = %node.id, "SIM disk errors");
        node.suffer(DiskFault::Errors(fault), random::millis(200..4000)).await;
    }
}
