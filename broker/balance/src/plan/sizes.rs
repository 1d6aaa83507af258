//! Evens out stored bytes by exchanging large replicas for small ones, which keeps the counts.

use std::cmp::Reverse;

use super::Reason;
use super::layout::Layout;

/// Exchanges start when two brokers differ by this percentage of the mean. They continue down to
/// half of it, so that partitions can grow for a while before the next plan moves any.
const TRIGGER_PERCENT: i128 = 20;
/// A smaller difference is never worth a move.
const TRIGGER_BYTES_MIN: i128 = 256 << 20;
/// An exchange must transfer at least this fraction of the larger replica's size.
const GAIN_DIVISOR: i128 = 4;
/// Smaller replicas are never moved for their size.
const SIZE_MIN: i128 = 1 << 20;

pub(super) fn level(layout: &mut Layout<'_>) {
    let mut brokers = layout.active.clone();
    let total: i128 = brokers.iter().map(|broker| layout.nodes[*broker].bytes).sum();
    let mean = total / brokers.len().max(1) as i128;
    let trigger = (mean * TRIGGER_PERCENT / 100).max(TRIGGER_BYTES_MIN);
    let mut threshold = trigger;
    loop {
        let steps = layout.steps();
        brokers.sort_by_key(|broker| layout.nodes[*broker].bytes);
        for &heavy in brokers.iter().rev() {
            let mut open = None;
            for &light in &brokers {
                if gap(layout, heavy, light) > threshold
                    && open.get_or_insert_with(|| layout.reachable(heavy))[light]
                {
                    exchange(layout, (heavy, light), mean, trigger / 2);
                }
            }
        }
        if layout.steps() == steps {
            return;
        }
        threshold = trigger / 2;
    }
}

fn gap(layout: &Layout<'_>, heavy: usize, light: usize) -> i128 {
    layout.nodes[heavy].bytes - layout.nodes[light].bytes
}

/// Narrows the gap between two brokers, until it is at most `goal` or one of them passes the mean.
fn exchange(layout: &mut Layout<'_>, (heavy, light): (usize, usize), mean: i128, goal: i128) {
    let sides = |layout: &Layout<'_>| [heavy, light].map(|at| layout.nodes[at].bytes > mean);
    let start = sides(layout);
    let large = movable(layout, heavy, light);
    if large.is_empty() {
        return;
    }
    let mut small = movable(layout, light, heavy);
    for partition in large {
        let (gap, size) = (gap(layout, heavy, light), layout.size(partition));
        if gap <= goal || size < SIZE_MIN || sides(layout) != start {
            return;
        }
        if !layout.fits(partition, light) {
            continue;
        }
        // A transfer of the whole gap would only swap the roles of the two brokers.
        let most = gap * 3 / 4;
        let has_more = layout.nodes[heavy].held.len() > layout.nodes[light].held.len();
        if has_more && size <= most {
            layout.shift(partition, heavy, light, Reason::Size);
            continue;
        }
        // The smallest replica that keeps the transfer within bounds.
        let end = small.partition_point(|other| size - layout.size(*other) <= most);
        let Some(at) = end.checked_sub(1) else { continue };
        if size - layout.size(small[at]) > size / GAIN_DIVISOR && layout.fits(small[at], heavy) {
            layout.shift(partition, heavy, light, Reason::Size);
            layout.shift(small.remove(at), light, heavy, Reason::Size);
        }
    }
}

/// The replicas that may go from one broker to another, largest first.
fn movable(layout: &Layout<'_>, from: usize, to: usize) -> Vec<usize> {
    let held = layout.nodes[from].held.iter().copied();
    let mut all: Vec<_> = held.filter(|partition| layout.may_move(*partition, from, to)).collect();
    all.sort_by_cached_key(|partition| (Reverse(layout.size(*partition)), *partition));
    all
}
