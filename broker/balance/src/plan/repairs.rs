//! The goals that come before evenness: leaving brokers, racks and full disks.

use std::cmp::Reverse;

use super::layout::Layout;
use super::{Blocked, Obstacle, Reason};
use crate::cluster::State;

/// Moves all replicas off the leaving brokers, and returns the partitions that cannot move.
/// `may_replace` takes the ids of a leaving broker and of a destination.
pub(super) fn evacuate(
    layout: &mut Layout<'_>,
    may_replace: &dyn Fn(i32, i32) -> bool,
) -> Vec<Blocked> {
    let leaving = layout.nodes.iter().filter(|node| node.state == State::Leaving);
    let mut partitions: Vec<_> = leaving.flat_map(|node| &node.held).copied().collect();
    // The largest partitions are the hardest to place.
    partitions.sort_unstable_by_key(|partition| (Reverse(layout.size(*partition)), *partition));
    partitions.dedup();
    let mut blocked = Vec::new();
    for partition in partitions {
        if let Err(obstacle) = evacuate_one(layout, partition, may_replace) {
            blocked.push(Blocked { place: layout.items[partition].place.clone(), obstacle });
        }
    }
    blocked.sort_by(|a, b| a.place.cmp(&b.place));
    blocked
}

/// Replaces as many replicas of leaving brokers as possible in the partitions that [`evacuate`] has
/// left, because a partition with two dead replicas needs a copy most.
pub(super) fn evacuate_partly(layout: &mut Layout<'_>, may_replace: &dyn Fn(i32, i32) -> bool) {
    for partition in 0..layout.items.len() {
        let item = &layout.items[partition];
        let is_cordoned = |at: &usize| {
            layout.nodes[*at].state.is_barred() && layout.nodes[*at].state != State::Leaving
        };
        if item.source.is_reassigning()
            || item.source.leader.is_none()
            || item.replicas.iter().any(is_cordoned)
        {
            continue;
        }
        let leaving =
            item.replicas.iter().copied().filter(|at| layout.nodes[*at].state == State::Leaving);
        for from in Vec::from_iter(leaving) {
            let is_open = |to: &usize| {
                !layout.items[partition].replicas.contains(to)
                    && layout.fits(partition, *to)
                    && may_replace(layout.nodes[from].id, layout.nodes[*to].id)
            };
            if let Some(to) =
                best(layout, partition, from, layout.active.iter().copied().filter(is_open))
            {
                layout.shift(partition, from, to, Reason::Leaving);
            }
        }
    }
}

/// Moves all replicas that must go, or none. They include those on cordoned brokers, because the
/// controller rejects a target that names a cordoned broker.
fn evacuate_one(
    layout: &mut Layout<'_>,
    partition: usize,
    may_replace: &dyn Fn(i32, i32) -> bool,
) -> Result<(), Obstacle> {
    let item = &layout.items[partition];
    if item.source.is_reassigning() {
        return Err(Obstacle::Reassigning);
    }
    let must_go = |at: &usize| layout.nodes[*at].state.is_barred();
    let sources: Vec<_> = item.replicas.iter().copied().filter(must_go).collect();
    let mut open: Vec<_> =
        layout.active.iter().copied().filter(|broker| !item.replicas.contains(broker)).collect();
    // The brokers that may replace one another form disjoint sets.
    let replaceable = |open: &[usize]| {
        let mut open = open.to_vec();
        let mut take = |from: usize| {
            let at =
                open.iter().position(|to| may_replace(layout.nodes[from].id, layout.nodes[*to].id));
            at.map(|at| open.swap_remove(at)).is_some()
        };
        sources.iter().filter(|from| take(**from)).count()
    };
    if replaceable(&open) < sources.len() {
        let needed = item.replicas.len();
        let available = needed - sources.len() + replaceable(&open);
        return Err(Obstacle::TooFewBrokers { needed, available });
    }
    if item.source.leader.is_none() {
        return Err(Obstacle::Offline);
    }
    open.retain(|broker| layout.fits(partition, *broker));
    if replaceable(&open) < sources.len() {
        let (size, percent) = (item.source.size, layout.options.max_disk_percent);
        return Err(Obstacle::NoSpace { size, percent });
    }
    for from in sources {
        let allowed = open
            .iter()
            .copied()
            .filter(|to| may_replace(layout.nodes[from].id, layout.nodes[*to].id));
        if let Some(to) = best(layout, partition, from, allowed) {
            open.retain(|broker| *broker != to);
            layout.shift(partition, from, to, Reason::Leaving);
        }
    }
    Ok(())
}

/// Moves replicas that share a rack to racks that have fewer replicas of their partition.
pub(super) fn spread_over_racks(layout: &mut Layout<'_>) {
    for partition in 0..layout.items.len() {
        let mut crowded = layout.items[partition].replicas.clone();
        crowded.retain(|from| layout.crowding(partition, *from, *from) > 0);
        crowded.sort_by_key(|from| Reverse(layout.nodes[*from].held.len()));
        for from in crowded {
            let now = layout.crowding(partition, from, from);
            let better = destinations(layout, partition, from)
                .filter(|to| layout.crowding(partition, from, *to) < now);
            if let Some(to) = best(layout, partition, from, better) {
                layout.shift(partition, from, to, Reason::Rack);
            }
        }
    }
}

/// Moves the largest replicas off each disk that exceeds the limit, until it no longer does.
pub(super) fn relieve_disks(layout: &mut Layout<'_>) {
    for from in layout.active.clone() {
        if layout.nodes[from].room >= 0 {
            continue;
        }
        let mut partitions = layout.nodes[from].held.clone();
        partitions.sort_unstable_by_key(|partition| (Reverse(layout.size(*partition)), *partition));
        for partition in partitions {
            if layout.nodes[from].room >= 0 || layout.size(partition) == 0 {
                break;
            }
            if let Some(to) = best(layout, partition, from, destinations(layout, partition, from)) {
                layout.shift(partition, from, to, Reason::Disk);
            }
        }
    }
}

fn destinations(layout: &Layout<'_>, partition: usize, from: usize) -> impl Iterator<Item = usize> {
    let open =
        move |to: &usize| layout.fits(partition, *to) && layout.may_move(partition, from, *to);
    layout.active.iter().copied().filter(open)
}

/// The least loaded candidate in the least crowded rack. Among such racks, the one preferred for leaders wins.
fn best(
    layout: &Layout<'_>,
    partition: usize,
    from: usize,
    candidates: impl Iterator<Item = usize>,
) -> Option<usize> {
    candidates.min_by_key(|to| {
        let node = &layout.nodes[*to];
        let is_preferred = layout.is_preferred(partition, *to);
        (layout.crowding(partition, from, *to), !is_preferred, node.held.len(), node.bytes)
    })
}
