//! Evens out the bytes that brokers store or lead, by exchanging large partitions for small ones.
//! An exchange keeps the counts, and makes no topic less even.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Reason;
use super::counts::Counted;
use super::layout::Layout;

/// Exchanges start when two brokers differ by this percentage of the mean. They continue down to
/// half of it, so that partitions can grow for a while before the next plan moves any.
const TRIGGER_PERCENT: i128 = 20;
/// An exchange must transfer at least this fraction of the larger partition's size.
const GAIN_DIVISOR: i128 = 4;

impl Counted {
    fn bytes(self, layout: &Layout<'_>, broker: usize) -> i128 {
        match self {
            Self::Replicas => layout.nodes[broker].bytes,
            Self::Leaders => layout.nodes[broker].led_bytes,
        }
    }

    /// A smaller difference is never worth a move. A change of leader copies nothing.
    fn trigger_bytes_min(self) -> i128 {
        match self {
            Self::Replicas => 256 << 20,
            Self::Leaders => 1 << 20,
        }
    }

    /// Smaller partitions are never moved for their size.
    fn size_min(self) -> i128 {
        self.trigger_bytes_min() / 256
    }
}

/// The mean bytes of the active brokers, and the difference from which exchanges start.
fn mean_and_trigger(layout: &Layout<'_>, counted: Counted) -> (i128, i128) {
    let total: i128 = layout.active.iter().map(|broker| counted.bytes(layout, *broker)).sum();
    let mean = total / layout.active.len().max(1) as i128;
    (mean, (mean * TRIGGER_PERCENT / 100).max(counted.trigger_bytes_min()))
}

/// Whether two brokers whose stored bytes differ by `gap` would exchange replicas.
pub(super) fn is_uneven(layout: &Layout<'_>, gap: i128) -> bool {
    gap > mean_and_trigger(layout, Counted::Replicas).1
}

pub(super) fn level(layout: &mut Layout<'_>, counted: Counted) {
    let mut brokers = layout.active.clone();
    let (mean, trigger) = mean_and_trigger(layout, counted);
    let mut threshold = trigger;
    loop {
        let steps = layout.steps();
        brokers.sort_by_key(|broker| counted.bytes(layout, *broker));
        for &heavy in brokers.iter().rev() {
            let mut open = None;
            for &light in &brokers {
                let pair = Pair { counted, heavy, light };
                if pair.gap(layout) > threshold
                    && open.get_or_insert_with(|| counted.reachable(layout, heavy))[light]
                {
                    pair.exchange(layout, mean, trigger / 2);
                }
            }
        }
        if layout.steps() == steps {
            return;
        }
        threshold = trigger / 2;
    }
}

/// Two brokers, and what they exchange.
#[derive(Clone, Copy)]
struct Pair {
    counted: Counted,
    heavy: usize,
    light: usize,
}

impl Pair {
    fn gap(self, layout: &Layout<'_>) -> i128 {
        self.counted.bytes(layout, self.heavy) - self.counted.bytes(layout, self.light)
    }

    /// Narrows the gap, until it is at most `goal` or one of the brokers passes the mean.
    fn exchange(self, layout: &mut Layout<'_>, mean: i128, goal: i128) {
        let Self { counted, heavy, light } = self;
        let sides = |layout: &Layout<'_>| [heavy, light].map(|at| counted.bytes(layout, at) > mean);
        let start = sides(layout);
        let large = self.movable(layout, heavy, light);
        if large.is_empty() {
            return;
        }
        let mut spare = self.movable(layout, light, heavy);
        let mut by_topic: BTreeMap<_, Vec<_>> = BTreeMap::new();
        spare.iter().for_each(|it| by_topic.entry(layout.items[*it].topic).or_default().push(*it));
        spare.retain(|it| counted.surplus(layout, *it, light, heavy) > 0);
        for partition in large {
            let (gap, size) = (self.gap(layout), layout.size(partition));
            if gap <= goal || size < counted.size_min() || sides(layout) != start {
                return;
            }
            if !counted.allows(layout, partition, heavy, light) {
                continue;
            }
            // A transfer of the whole gap would only swap the roles of the two brokers.
            let most = gap * 3 / 4;
            let is_spare = counted.surplus(layout, partition, heavy, light) > 0;
            if is_spare && size <= most && counted.of(layout, heavy) > counted.of(layout, light) {
                counted.apply(layout, partition, (heavy, light), Reason::Size);
                continue;
            }
            let sizes = size - most..size - size / GAIN_DIVISOR;
            let may_return = |it| counted.allows(layout, it, light, heavy);
            let same = by_topic.entry(layout.items[partition].topic).or_default();
            let mut small = smallest(layout, same, &sizes, may_return);
            if is_spare {
                let is_valid = |it| may_return(it) && counted.surplus(layout, it, light, heavy) > 0;
                let other = smallest(layout, &mut spare, &sizes, is_valid);
                small = small.into_iter().chain(other).min_by_key(|it| layout.size(*it));
            }
            if let Some(small) = small {
                counted.apply(layout, partition, (heavy, light), Reason::Size);
                counted.apply(layout, small, (light, heavy), Reason::Size);
            }
        }
    }

    /// The partitions that may go from one broker to the other, largest first.
    fn movable(self, layout: &Layout<'_>, from: usize, to: usize) -> Vec<usize> {
        let held = layout.nodes[from].held.iter().copied();
        let mut all: Vec<_> =
            held.filter(|it| self.counted.allows(layout, *it, from, to)).collect();
        all.sort_by_cached_key(|partition| (Reverse(layout.size(*partition)), *partition));
        all
    }
}

/// The smallest valid partition with one of these sizes. Drops the invalid ones that it meets.
fn smallest(
    layout: &Layout<'_>,
    descending: &mut Vec<usize>,
    sizes: &std::ops::Range<i128>,
    is_valid: impl Fn(usize) -> bool,
) -> Option<usize> {
    let end = descending.partition_point(|it| layout.size(*it) >= sizes.start);
    let position = descending[..end].iter().rposition(|it| is_valid(*it));
    descending.drain(position.map_or(0, |position| position + 1)..end);
    position.map(|position| descending[position]).filter(|it| sizes.contains(&layout.size(*it)))
}
