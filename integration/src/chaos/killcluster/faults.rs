//! What is done to a cluster of three, and how it is undone.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::harness::{Cluster, LoopDisk, Network, wait_for};

/// How long replicas may take to be in sync again.
const IN_SYNC_WITHIN: Duration = Duration::from_secs(30);
/// The disk of a node.
const DISK_MEBIBYTES: u64 = 16 << 10;
/// How many of a hundred packets get lost.
pub(super) const LOST_PERCENT: u8 = 30;
/// How often a connection comes and goes.
const FLAPS: u32 = 10;

/// What is done to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// A node is killed.
    Kill,
    /// Two are killed at once.
    KillTwo,
    /// All are killed at once.
    KillAll,
    /// A node is stopped cleanly.
    Stop,
    /// A node stands still for a while.
    Pause,
    /// The others and a node do not hear of each other; clients reach all.
    Isolate,
    /// The others do not hear of a node, which hears them.
    Mute,
    /// Two nodes do not hear of each other, and both of the third.
    Bridge,
    /// Nothing fails: another leads.
    Move,
    /// The power of a node is cut: what it has not synced is gone.
    Power,
    /// That of all at once.
    PowerOfAll,
    /// The disk of a node is full.
    FullDisk,
    /// The disk of a node takes nothing for a while, and fails nothing.
    StalledDisk,
    /// Nearly a third of what a node and the others send each other gets lost.
    Loss,
    /// A node and the others hear of each other now and then.
    Flap,
    /// All nodes are restarted in turn; where `KELDA_BEFORE` names the program of another release, with that, and the next time with their own.
    Roll,
}

const OF_PROCESSES: [Fault; 7] = [
    Fault::Kill,
    Fault::KillTwo,
    Fault::Move,
    Fault::KillAll,
    Fault::Roll,
    Fault::Stop,
    Fault::Pause,
];
const ALL: [Fault; 16] = [
    Fault::Kill,
    Fault::Isolate,
    Fault::Power,
    Fault::KillTwo,
    Fault::Move,
    Fault::Mute,
    Fault::FullDisk,
    Fault::KillAll,
    Fault::Loss,
    Fault::Bridge,
    Fault::StalledDisk,
    Fault::PowerOfAll,
    Fault::Stop,
    Fault::Flap,
    Fault::Roll,
    Fault::Pause,
];

/// A cluster, and what is done to it.
pub struct Faults {
    /// The nodes.
    pub cluster: Cluster,
    /// One for each node, or none.
    pub(super) disks: Vec<LoopDisk>,
    pub(super) network: Option<Network>,
    random: fastrand::Rng,
    /// Whether the nodes run another release.
    is_before: bool,
    /// How often each fault was made.
    pub made: BTreeMap<Fault, u32>,
    /// Longest time until all replicas were in sync again.
    pub healed_max: Duration,
}

impl Faults {
    /// Starts a cluster; `seed` chooses what happens to whom. Only root may break networks and disks.
    ///
    /// # Panics
    /// When a broker does not start.
    #[must_use]
    pub fn new(seed: u64, settings: &[(&str, &str)]) -> Self {
        let network = Network::new(3);
        let on_disks =
            network.as_ref().and_then(|it| Cluster::start_on_disks(it, DISK_MEBIBYTES, settings));
        let (cluster, disks) = on_disks.unwrap_or_else(|| (Cluster::start(settings), Vec::new()));
        Self {
            cluster,
            disks,
            network,
            random: fastrand::Rng::with_seed(seed),
            is_before: false,
            made: BTreeMap::new(),
            healed_max: Duration::ZERO,
        }
    }

    /// One fault, until all replicas are in sync again.
    ///
    /// # Errors
    /// One stays behind.
    ///
    /// # Panics
    /// When a broker does not start.
    pub fn episode(&mut self, episode: u32, topic: &str, partitions: i32) -> Result<()> {
        std::thread::sleep(Duration::from_millis(100 + self.random.u64(..400)));
        let faults: &[Fault] = if self.disks.is_empty() { &OF_PROCESSES } else { &ALL };
        let fault = faults[usize::try_from(episode)? % faults.len()];
        *self.made.entry(fault).or_default() += 1;
        let victim = self.random.usize(..3);
        let lasts = Duration::from_millis(200 + self.random.u64(..2_500));
        self.make(fault, victim, lasts, topic);
        let begin = Instant::now();
        for partition in 0..partitions {
            let healed = wait_for(IN_SYNC_WITHIN, || {
                self.cluster.partition(topic, partition, |it| it.isr_nodes.len() == 3)
            });
            ensure!(
                healed.is_some(),
                "episode {episode}, {fault:?} of {}: a replica stays behind",
                victim + 1
            );
        }
        let healed = begin.elapsed();
        eprintln!("{fault:?} of {}: in sync again after {} ms", victim + 1, healed.as_millis());
        self.healed_max = self.healed_max.max(healed);
        Ok(())
    }

    /// Makes a fault, and ends it.
    pub(super) fn make(&mut self, fault: Fault, victim: usize, lasts: Duration, topic: &str) {
        let others = [(victim + 1) % 3, (victim + 2) % 3];
        let nodes = &mut self.cluster.nodes;
        let killed: &[usize] = match fault {
            Fault::Kill => &[victim],
            Fault::KillTwo => &others,
            Fault::KillAll => &[0, 1, 2],
            Fault::Power => return self.cut_power(&[victim], lasts),
            Fault::PowerOfAll => return self.cut_power(&[0, 1, 2], lasts),
            Fault::FullDisk => {
                self.disks[victim].fill();
                std::thread::sleep(lasts);
                // Without a directory that works it stops.
                nodes[victim].end_anyhow();
                self.disks[victim].make_room();
                nodes[victim].start_again();
                return;
            }
            Fault::Stop => {
                nodes[victim].stop();
                std::thread::sleep(lasts);
                nodes[victim].start_again();
                return;
            }
            Fault::Pause => {
                nodes[victim].freeze();
                std::thread::sleep(lasts);
                nodes[victim].thaw();
                return;
            }
            Fault::Move => {
                for replicas in [[2, 3, 1], [3, 1, 2], [1, 2, 3]] {
                    self.cluster.reassign(topic, &replicas);
                    self.cluster.elect_preferred(topic);
                }
                return;
            }
            Fault::StalledDisk => {
                self.disks[victim].stall();
                std::thread::sleep(lasts);
                self.disks[victim].go_on();
                return;
            }
            Fault::Roll => return self.roll(),
            Fault::Isolate | Fault::Mute | Fault::Bridge | Fault::Loss | Fault::Flap => {
                let Some(network) = &self.network else { return };
                match fault {
                    Fault::Isolate => network.isolate(victim),
                    Fault::Loss => {
                        for other in others {
                            network.lose(victim, other, LOST_PERCENT);
                            network.lose(other, victim, LOST_PERCENT);
                        }
                    }
                    Fault::Flap => {
                        for _ in 0..FLAPS {
                            network.isolate(victim);
                            std::thread::sleep(lasts / FLAPS);
                            network.heal();
                        }
                    }
                    Fault::Mute => others.iter().for_each(|other| network.cut(victim, *other)),
                    _ => {
                        network.cut(others[0], others[1]);
                        network.cut(others[1], others[0]);
                    }
                }
                std::thread::sleep(lasts);
                network.heal();
                return;
            }
        };
        killed.iter().for_each(|node| nodes[*node].kill());
        std::thread::sleep(lasts);
        self.start_again(killed);
    }

    fn start_again(&mut self, victims: &[usize]) {
        victims.iter().for_each(|node| self.cluster.nodes[*node].spawn());
        victims.iter().for_each(|node| self.cluster.nodes[*node].wait_until_served());
    }

    /// What a disk without power answers must not reach anybody: the nodes stand still before.
    fn cut_power(&mut self, victims: &[usize], lasts: Duration) {
        let nodes = &mut self.cluster.nodes;
        victims.iter().for_each(|node| nodes[*node].freeze());
        victims.iter().for_each(|node| self.disks[*node].cut());
        victims.iter().for_each(|node| nodes[*node].kill());
        victims.iter().for_each(|node| self.disks[*node].restore());
        std::thread::sleep(lasts);
        self.start_again(victims);
    }

    fn roll(&mut self) {
        let before = std::env::var_os("KELDA_BEFORE").map(PathBuf::from);
        self.is_before = !self.is_before;
        let program = before.filter(|_| self.is_before);
        for node in &mut self.cluster.nodes {
            node.stop();
            node.set_program(program.clone());
            node.start_again();
        }
    }
}
