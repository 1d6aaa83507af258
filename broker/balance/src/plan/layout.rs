//! The assignment that the planner changes step by step, with its totals and its rules.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::{LeaderRacks, Load, Move, Options, Reason, Scope};
use crate::cluster::{Cluster, Partition, Place, State};

/// A broker. Elsewhere in the planner, a broker is its index in [`Layout::nodes`].
pub(super) struct Node {
    pub(super) id: i32,
    rack: usize,
    pub(super) state: State,
    /// The partitions with a replica here, in no particular order.
    pub(super) held: Vec<usize>,
    pub(super) leaders: usize,
    pub(super) bytes: i128,
    /// The bytes of the partitions whose preferred leader this broker is.
    pub(super) led_bytes: i128,
    /// The bytes left below the disk limit after all moves; negative on a full disk.
    pub(super) room: i128,
    /// The same without the space that moves free, because copies may arrive before that.
    peak_room: i128,
}

/// A partition. Elsewhere in the planner, a partition is its index in [`Layout::items`].
pub(super) struct Item<'a> {
    pub(super) place: &'a Place,
    pub(super) source: &'a Partition,
    /// The index in [`Layout::topics`].
    pub(super) topic: usize,
    /// Copies of what the inner loops need from `source`, which is rarely in the CPU cache.
    size: u64,
    is_settled: bool,
    /// The rack that its topic prefers for leaders, if a broker has it.
    leader_rack: Option<usize>,
    pub(super) replicas: Vec<usize>,
    /// The position in [`Node::held`] of each broker in `replicas`.
    positions: Vec<usize>,
    reason: Option<Reason>,
}

/// What one broker holds of one topic.
#[derive(Clone, Copy, Default)]
pub(super) struct Share {
    pub(super) replicas: i64,
    pub(super) leaders: i64,
}

pub(super) struct Layout<'a> {
    pub(super) options: Options,
    pub(super) nodes: Vec<Node>,
    /// Shuffled, so that any run of partitions mixes topics and brokers.
    pub(super) items: Vec<Item<'a>>,
    /// The partitions of each topic. The largest topic is first, and gets the first choice.
    pub(super) topics: Vec<Vec<usize>>,
    /// The active brokers.
    pub(super) active: Vec<usize>,
    /// For each topic, the brokers that have held a part of it, in ascending order.
    shares: Vec<Vec<(usize, Share)>>,
    steps: usize,
}

/// More than any sum of partition sizes.
const UNLIMITED: i128 = i128::MAX / 2;

impl<'a> Layout<'a> {
    pub(super) fn new(cluster: &'a Cluster, options: Options) -> Self {
        let nodes = nodes(cluster, options);
        let index: BTreeMap<_, _> = nodes.iter().map(|node| node.id).zip(0_usize..).collect();
        let active = (0..nodes.len()).filter(|at| nodes[*at].state == State::Active).collect();
        let ranks = rank_topics(cluster);
        let mut items = Vec::with_capacity(cluster.partitions.len());
        for (place, source) in &cluster.partitions {
            items.push(Item {
                place,
                source,
                topic: ranks[&*place.0],
                size: source.size,
                is_settled: source.leader.is_some() && !source.is_reassigning(),
                leader_rack: None,
                replicas: Vec::new(),
                positions: Vec::new(),
                reason: None,
            });
        }
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        items.sort_by_cached_key(|item| hasher.hash_one(item.place));
        let mut topics = vec![Vec::new(); ranks.len()];
        items.iter().enumerate().for_each(|(partition, item)| topics[item.topic].push(partition));

        let shares = vec![Vec::new(); topics.len()];
        let mut layout = Self { options, nodes, items, topics, active, shares, steps: 0 };
        for partition in 0..layout.items.len() {
            let source = layout.items[partition].source;
            layout.items[partition].replicas = source.target().iter().map(|id| index[id]).collect();
            for slot in 0..layout.items[partition].replicas.len() {
                let position = layout.hold(partition, slot);
                layout.items[partition].positions.push(position);
            }
            // The free space already reflects all replicas but those that are still being copied.
            for broker in source.adding.iter().filter_map(|id| index.get(id)) {
                layout.nodes[*broker].room -= i128::from(source.size);
                layout.nodes[*broker].peak_room -= i128::from(source.size);
            }
            for broker in source.removing.iter().filter_map(|id| index.get(id)) {
                layout.nodes[*broker].room += i128::from(source.size);
            }
        }
        layout
    }

    pub(super) fn prefer(&mut self, cluster: &Cluster, leader_racks: &LeaderRacks) {
        let name = |node: &Node| cluster.brokers.get(&node.id)?.rack.as_ref();
        let racks =
            BTreeMap::from_iter(self.nodes.iter().filter_map(|it| Some((name(it)?, it.rack))));
        for item in &mut self.items {
            item.leader_rack =
                leader_racks.get(&item.place.0).and_then(|it| racks.get(it)).copied();
        }
    }

    /// Whether a broker is in the rack that a partition's topic prefers for leaders.
    pub(super) fn is_preferred(&self, partition: usize, broker: usize) -> bool {
        self.items[partition].leader_rack == Some(self.nodes[broker].rack)
    }

    /// Whether a replica may lead: it is in the preferred rack, or none is.
    pub(super) fn may_lead(&self, partition: usize, broker: usize) -> bool {
        let Item { leader_rack, replicas, .. } = &self.items[partition];
        leader_rack.is_none()
            || self.is_preferred(partition, broker)
            || !replicas.iter().any(|other| self.is_preferred(partition, *other))
    }

    /// The number of changes so far.
    pub(super) fn steps(&self) -> usize {
        self.steps
    }

    pub(super) fn size(&self, partition: usize) -> i128 {
        self.items[partition].size.into()
    }

    /// What a broker holds of a partition's topic.
    pub(super) fn share(&self, partition: usize, broker: usize) -> Share {
        self.topic_share(self.items[partition].topic, broker)
    }

    pub(super) fn topic_share(&self, topic: usize, broker: usize) -> Share {
        let shares = &self.shares[topic];
        let position = shares.binary_search_by_key(&broker, |(broker, _)| *broker);
        position.map(|position| shares[position].1).unwrap_or_default()
    }

    /// By how much the parts of `total` that the active brokers have may differ.
    pub(super) fn tolerance(&self, total: usize) -> usize {
        let mean = total / self.active.len().max(1);
        (mean * usize::from(self.options.tolerance_percent) / 100).max(1)
    }

    /// All partitions on a broker, starting at `cursor`, which follows the iteration.
    pub(super) fn held_after(
        &self,
        broker: usize,
        cursor: &mut usize,
    ) -> impl Iterator<Item = usize> {
        let held = &self.nodes[broker].held;
        let start = (*cursor).min(held.len());
        (start..held.len()).chain(0..start).map(move |position| {
            *cursor = position + 1;
            held[position]
        })
    }

    /// Whether the plan copies this replica to the broker, so that redirecting it costs nothing.
    pub(super) fn is_new(&self, partition: usize, broker: usize) -> bool {
        !self.items[partition].source.replicas.contains(&self.nodes[broker].id)
    }

    /// Whether a partition may change for the sake of balance.
    pub(super) fn is_free(&self, partition: usize) -> bool {
        let Item { is_settled, replicas, .. } = &self.items[partition];
        *is_settled && replicas.iter().all(|broker| self.nodes[*broker].state == State::Active)
    }

    /// How many replicas of a partition, other than that on `without`, are in the rack of `broker`.
    pub(super) fn crowding(&self, partition: usize, without: usize, broker: usize) -> usize {
        let others = self.items[partition].replicas.iter().filter(|other| **other != without);
        others.filter(|other| self.nodes[**other].rack == self.nodes[broker].rack).count()
    }

    /// Whether a replica may move for the sake of balance, disk space aside.
    pub(super) fn may_move(&self, partition: usize, from: usize, to: usize) -> bool {
        !self.items[partition].replicas.contains(&to)
            && (self.options.scope == Scope::Cluster || self.is_new(partition, from))
            && self.crowding(partition, from, to) <= self.crowding(partition, from, from)
            && self.is_free(partition)
            && (!self.is_preferred(partition, from)
                || self.is_preferred(partition, to)
                || self.crowding(partition, from, from) > 0)
    }

    /// For each broker, whether any replica on `from` may move to its rack. This spares a search
    /// for each broker of the other racks.
    pub(super) fn reachable(&self, from: usize) -> Vec<bool> {
        let mut racks = BTreeMap::new();
        let allows = |partition: usize, to: usize| {
            self.crowding(partition, from, to) <= self.crowding(partition, from, from)
        };
        let is_open = |to: usize| {
            let search = || self.nodes[from].held.iter().any(|partition| allows(*partition, to));
            *racks.entry(self.nodes[to].rack).or_insert_with(search)
        };
        (0..self.nodes.len()).map(is_open).collect()
    }

    /// Whether a broker's disk stays within the limit with a replica of a partition.
    pub(super) fn fits(&self, partition: usize, broker: usize) -> bool {
        let (size, node) = (self.size(partition), &self.nodes[broker]);
        size <= node.peak_room || (size <= node.room && !self.is_new(partition, broker))
    }

    /// Replaces one replica of a partition.
    pub(super) fn shift(&mut self, partition: usize, from: usize, to: usize, reason: Reason) {
        let Some(slot) = self.slot(partition, from) else { return };
        self.release(partition, slot);
        self.items[partition].replicas[slot] = to;
        self.items[partition].positions[slot] = self.hold(partition, slot);
        for (broker, change) in [(from, self.size(partition)), (to, -self.size(partition))] {
            self.nodes[broker].room += change;
            if self.is_new(partition, broker) {
                self.nodes[broker].peak_room += change;
            }
        }
        self.record(partition, reason);
    }

    /// Makes a replica the preferred leader.
    pub(super) fn promote(&mut self, partition: usize, broker: usize) {
        let Some(slot) = self.slot(partition, broker) else { return };
        self.count_leader(partition, false);
        self.items[partition].replicas.swap(0, slot);
        self.items[partition].positions.swap(0, slot);
        self.count_leader(partition, true);
        self.record(partition, Reason::Leaders);
    }

    /// Makes a follower the second replica.
    pub(super) fn make_successor(&mut self, partition: usize, broker: usize) {
        let Some(slot) = self.slot(partition, broker) else { return };
        self.items[partition].replicas.swap(1, slot);
        self.items[partition].positions.swap(1, slot);
        self.record(partition, Reason::Leaders);
    }

    pub(super) fn loads(&self) -> BTreeMap<i32, Load> {
        let load = |node: &Node| Load {
            replicas: node.held.len(),
            leaders: node.leaders,
            bytes: node.bytes.try_into().unwrap_or(u64::MAX),
        };
        self.nodes.iter().map(|node| (node.id, load(node))).collect()
    }

    /// The net effect of all steps.
    pub(super) fn moves(&self) -> impl Iterator<Item = Move> {
        self.items.iter().filter_map(|item| self.move_of(item))
    }

    /// The partitions without a move.
    pub(super) fn unchanged(&self) -> impl Iterator<Item = (&'a Place, &'a Partition)> {
        let items = self.items.iter().filter(|item| self.move_of(item).is_none());
        items.map(|item| (item.place, item.source))
    }

    fn move_of(&self, item: &Item<'_>) -> Option<Move> {
        let (reason, Partition { replicas: from, size, .. }) = (item.reason?, item.source);
        let to: Vec<_> = item.replicas.iter().map(|broker| self.nodes[*broker].id).collect();
        (to != *from).then(|| Move {
            place: item.place.clone(),
            from: from.clone(),
            to,
            size: *size,
            reason,
        })
    }

    fn slot(&self, partition: usize, broker: usize) -> Option<usize> {
        self.items[partition].replicas.iter().position(|other| *other == broker)
    }

    fn record(&mut self, partition: usize, reason: Reason) {
        self.items[partition].reason.get_or_insert(reason);
        self.steps += 1;
    }

    /// Adds a replica to the totals of its broker, and returns its position there.
    fn hold(&mut self, partition: usize, slot: usize) -> usize {
        let broker = self.items[partition].replicas[slot];
        self.share_mut(partition, broker).replicas += 1;
        if slot == 0 {
            self.count_leader(partition, true);
        }
        self.nodes[broker].bytes += self.size(partition);
        self.nodes[broker].held.push(partition);
        self.nodes[broker].held.len() - 1
    }

    /// The inverse of [`Self::hold`].
    fn release(&mut self, partition: usize, slot: usize) {
        let item = &self.items[partition];
        let (broker, position) = (item.replicas[slot], item.positions[slot]);
        self.share_mut(partition, broker).replicas -= 1;
        if slot == 0 {
            self.count_leader(partition, false);
        }
        self.nodes[broker].bytes -= self.size(partition);
        self.nodes[broker].held.swap_remove(position);
        if let Some(&other) = self.nodes[broker].held.get(position)
            && let Some(slot) = self.slot(other, broker)
        {
            self.items[other].positions[slot] = position;
        }
    }

    fn count_leader(&mut self, partition: usize, is_added: bool) {
        let item = &self.items[partition];
        let node = &mut self.nodes[item.replicas[0]];
        node.leaders = if is_added { node.leaders + 1 } else { node.leaders - 1 };
        node.led_bytes += i128::from(item.size) * if is_added { 1 } else { -1 };
        self.share_mut(partition, item.replicas[0]).leaders += if is_added { 1 } else { -1 };
    }

    fn share_mut(&mut self, partition: usize, broker: usize) -> &mut Share {
        let shares = &mut self.shares[self.items[partition].topic];
        let position = shares.partition_point(|(other, _)| *other < broker);
        if shares.get(position).is_none_or(|(other, _)| *other != broker) {
            shares.insert(position, (broker, Share::default()));
        }
        &mut shares[position].1
    }
}

/// Numbers the topics by descending size.
fn rank_topics(cluster: &Cluster) -> BTreeMap<&str, usize> {
    let mut sizes: BTreeMap<&str, u128> = BTreeMap::new();
    for ((topic, _), partition) in &cluster.partitions {
        *sizes.entry(topic).or_default() += u128::from(partition.size);
    }
    let mut sizes = Vec::from_iter(sizes);
    sizes.sort_by_key(|(_, size)| Reverse(*size));
    sizes.into_iter().map(|(topic, _)| topic).zip(0..).collect()
}

/// The registered brokers and all others that hold replicas, still empty.
fn nodes(cluster: &Cluster, options: Options) -> Vec<Node> {
    let mut ids: BTreeSet<i32> = cluster.brokers.keys().copied().collect();
    ids.extend(cluster.partitions.values().flat_map(|partition| &partition.replicas));
    let mut racks = BTreeMap::new();
    let node = |(at, id): (usize, i32)| {
        let broker = cluster.brokers.get(&id);
        let rack = broker.and_then(|broker| broker.rack.as_ref());
        let disk = broker.and_then(|broker| broker.disk);
        let room = disk.map_or(UNLIMITED, |disk| disk.room(options.max_disk_percent));
        Node {
            id,
            rack: rack.map_or(at, |rack| *racks.entry(rack).or_insert(at)),
            state: broker.map_or(State::Cordoned, |broker| broker.state),
            held: Vec::new(),
            leaders: 0,
            bytes: 0,
            led_bytes: 0,
            room,
            peak_room: room,
        }
    };
    ids.into_iter().enumerate().map(node).collect()
}
