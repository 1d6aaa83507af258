//! The faults of one round. Any node can suffer any fault, except that only the round's victim
//! loses data: Kelda promises nothing once two of three copies are gone.

use std::any::Any;
use std::rc::Rc;
use std::time::Duration;

use storage::disk::sim::{Call, Fault};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Durability};
use super::node::{DiskFault, Down, Node, Stop};
use super::os::machine::Hold;
use super::os::network::Partition;
use super::{damage, random};

#[derive(Clone, Copy, Debug)]
enum Kind {
    Crash,
    ClusterCrash,
    Isolation,
    LinkCut,
    FlakyNetwork,
    Pause,
    HungDisk,
    SlowDisk,
    IoErrors,
    NoDescriptors,
    FullDisk,
    ClockJump,
}

const WEIGHTS: [(Kind, usize); 12] = [
    (Kind::Crash, 6),
    (Kind::ClusterCrash, 4),
    (Kind::Isolation, 3),
    (Kind::LinkCut, 1),
    (Kind::FlakyNetwork, 1),
    (Kind::Pause, 1),
    (Kind::HungDisk, 1),
    (Kind::SlowDisk, 2),
    (Kind::IoErrors, 1),
    (Kind::NoDescriptors, 2),
    (Kind::FullDisk, 1),
    (Kind::ClockJump, 1),
];

/// How the victim stays away after the other faults have ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Absence {
    Down,
    Isolated,
    HungDisk,
}

#[derive(Clone)]
pub(super) struct Faults {
    pub cluster: Rc<Cluster>,
    pub victim: Rc<Node>,
}

fn duration() -> Duration {
    random::millis(random::pick(&[0..300, 300..2000, 1000..3000, 1000..3000, 2000..8000]))
}

async fn keep<T>(fault: T, duration: Duration) {
    sleep(duration).await;
    drop(fault);
}

fn hang_disk(node: &Node) -> (Hold, Option<Hold>) {
    let conditions = &node.machine.conditions;
    let blocking = random::one_in(2).then(|| conditions.blocking_writes.hold());
    let holds = (conditions.hung_disk.hold(), blocking);
    node.apply_faults();
    holds
}

fn errors(call: Call, errno: i32, path_part: String) -> DiskFault {
    let (after, times) = (random::within(0..8) as u32, random::pick(&[1, 3, u32::MAX, u32::MAX]));
    let fault = Fault { call, path_part, after, times, errno };
    tracing::info!(?fault, "SIM disk errors");
    DiskFault::Errors(fault)
}

impl Faults {
    pub(super) fn new(cluster: &Rc<Cluster>) -> Self {
        let damaged = cluster.nodes.iter().find(|node| !node.is_intact()).cloned();
        let victim = damaged.unwrap_or_else(|| random::pick(&cluster.nodes));
        Self { cluster: Rc::clone(cluster), victim }
    }

    /// Injects one random fault and returns when it has ended.
    pub(super) async fn inject(&self) {
        let kinds: Vec<_> =
            WEIGHTS.iter().flat_map(|(kind, weight)| vec![*kind; *weight]).collect();
        let (kind, duration) = (random::pick(&kinds), duration());
        let node = match kind {
            // A failed fsync loses data.
            Kind::IoErrors => Rc::clone(&self.victim),
            _ => random::pick(&self.cluster.nodes),
        };
        tracing::info!(?kind, node = %node.id, "SIM fault");
        let (machine, conditions) = (node.machine.id, &node.machine.conditions);
        match kind {
            Kind::Crash => self.crash(&node, any_stop(), random::one_in(2)).await,
            Kind::ClusterCrash => self.crash_all().await,
            Kind::Isolation => keep(Partition::new(machine, 1..=3), duration).await,
            Kind::LinkCut => keep(Partition::new(machine, [machine % 3 + 1]), duration).await,
            Kind::FlakyNetwork => keep(conditions.flaky_network.hold(), duration).await,
            Kind::Pause => {
                let paused = conditions.paused.hold();
                node.apply_faults();
                keep(paused, duration).await;
            }
            Kind::HungDisk => keep(hang_disk(&node), duration).await,
            Kind::SlowDisk => keep(conditions.slow_disk.hold(), duration).await,
            Kind::IoErrors => {
                use Call::{Open, Read, Remove, Rename, SetLen, Sync, Write};
                let call =
                    random::pick(&[Open, Read, Read, Remove, Rename, SetLen, Sync, Sync, Write]);
                let dir = format!("{}/", random::pick(&node.log_dirs).display());
                node.note_data_loss();
                node.suffer(errors(call, libc::EIO, dir), duration).await;
            }
            Kind::NoDescriptors => {
                let _sockets = random::one_in(2).then(|| conditions.no_descriptors.hold());
                node.suffer(errors(Call::Open, libc::EMFILE, String::new()), duration).await;
            }
            Kind::FullDisk => {
                let free = random::within(random::pick(&[0..2000, 0..30_000]));
                node.suffer(DiskFault::Full(free), duration).await;
            }
            Kind::ClockJump => {
                // Brokers reject records that are more than an hour ahead.
                let minutes = random::within(0..50).cast_signed() - 25;
                node.machine.wall_clock_skew_ms.set(minutes * 60_000);
            }
        }
        tracing::info!(?kind, node = %node.id, "SIM fault ended");
    }

    /// Takes the victim away until the result is dropped.
    pub(super) async fn remove_victim(&self, absence: Absence) -> Box<dyn Any> {
        tracing::info!(?absence, node = %self.victim.id, "SIM absence");
        match absence {
            Absence::Down => Box::new(self.stop(&self.victim, any_stop()).await),
            Absence::Isolated => Box::new(Partition::new(self.victim.machine.id, 1..=3)),
            Absence::HungDisk => Box::new(hang_disk(&self.victim)),
        }
    }

    async fn crash_all(&self) {
        let (how, spread_ms) = (any_stop(), random::pick(&[1, 1, 50, 1500]));
        let mut crashes = JoinSet::new();
        for node in self.cluster.nodes.clone() {
            let faults = self.clone();
            crashes.spawn_local(async move {
                random::pause(0..spread_ms).await;
                faults.crash(&node, how, false).await;
            });
        }
        crashes.join_all().await;
    }

    async fn crash(&self, node: &Node, how: Stop, is_in_file_operation: bool) {
        if is_in_file_operation {
            plan_crash(node, how).await;
        }
        let down = self.stop(node, how).await;
        if node.id == self.victim.id && random::one_in(2) {
            damage::inflict(node).expect("the disk of a stopped node works");
        }
        keep(down, duration()).await;
        while random::one_in(5) {
            self.interrupt_start(node).await;
        }
    }

    /// Stops a node again while it starts or recovers.
    pub(super) async fn interrupt_start(&self, node: &Node) {
        let how = any_stop();
        if random::one_in(2) {
            node.started().await;
            plan_crash(node, how).await;
        } else {
            random::pause(random::pick(&[1..100, 1..1500])).await;
        }
        keep(self.stop(node, how).await, random::millis(0..500)).await;
    }

    async fn stop(&self, node: &Node, how: Stop) -> Down {
        if how == Stop::PowerLoss && self.cluster.durability == Durability::PageCache {
            if node.id != self.victim.id {
                return node.stop(Stop::Kill).await;
            }
            node.note_data_loss();
        }
        node.stop(how).await
    }
}

fn any_stop() -> Stop {
    random::pick(&[Stop::Terminate, Stop::Kill, Stop::Kill, Stop::PowerLoss, Stop::PowerLoss])
}

/// Kills the process in the middle of one of its next file operations. If SIGTERM follows, that
/// operation may be part of the shutdown.
async fn plan_crash(node: &Node, then: Stop) {
    let Some(process) = node.process() else { return };
    let operations = random::within(random::pick(&[0..20, 0..200]));
    tracing::info!(node = %node.id, operations, "SIM crash planned");
    process.disk.power_off_at(process.disk.changes() + operations);
    if then != Stop::Terminate {
        let _ = timeout(Duration::from_secs(2), process.ended()).await;
    }
}
