//! Why a cluster stays unbalanced although the planner finds no move.

use super::layout::Layout;
use super::{LeaderRacks, Move, Options, plan, sizes};
use crate::cluster::Cluster;

/// A goal that no move can reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortfall {
    /// A disk exceeds [`Options::max_disk_percent`].
    FullDisk {
        /// Its broker.
        broker: i32,
    },
    /// Moves would even out the cluster, if the disks had room for them.
    NoSpace {
        /// How many.
        moves: usize,
        /// The size of the smallest.
        bytes: u64,
    },
    /// Two brokers store very different amounts, and no partition has a size that would help.
    UnevenBytes {
        /// The broker that stores most.
        heavy: i32,
        /// The broker that stores least.
        light: i32,
        /// The difference.
        bytes: u64,
    },
}

/// What is still wrong with a cluster whose plan copies nothing.
#[must_use]
pub fn shortfalls(cluster: &Cluster, options: Options, racks: &LeaderRacks) -> Vec<Shortfall> {
    let layout = Layout::new(cluster, options);
    let active = || layout.active.iter().map(|at| &layout.nodes[*at]);
    let full = active().filter(|node| node.room < 0);
    let mut all = Vec::from_iter(full.map(|node| Shortfall::FullDisk { broker: node.id }));
    let mut unlimited = cluster.clone();
    unlimited.brokers.values_mut().for_each(|broker| broker.disk = None);
    let moves = plan(&unlimited, options, racks).moves;
    let wanted = Vec::from_iter(moves.into_iter().filter(Move::copies));
    if let Some(bytes) = wanted.iter().map(|it| it.size).min() {
        all.push(Shortfall::NoSpace { moves: wanted.len(), bytes });
    } else if let Some((heavy, light)) =
        active().max_by_key(|it| it.bytes).zip(active().min_by_key(|it| it.bytes))
        && sizes::is_uneven(&layout, heavy.bytes - light.bytes)
    {
        let bytes = (heavy.bytes - light.bytes).try_into().unwrap_or(u64::MAX);
        all.push(Shortfall::UnevenBytes { heavy: heavy.id, light: light.id, bytes });
    }
    all
}
