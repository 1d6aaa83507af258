//! Spreads the replicas of each topic, without making the replica counts of brokers less even.
//!
//! Even totals are not enough: empty topics can fill the share of a broker while the only busy
//! topic stays on the others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Reason;
use super::counts::CANDIDATES;
use super::layout::Layout;

/// What a step may do when its destination holds at least as many replicas as its source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Exchanges {
    /// Nothing.
    Forbidden,
    /// Move a replica of another topic in the opposite direction.
    Allowed,
}

/// One pass over all topics.
struct Sweep {
    exchanges: Exchanges,
    /// For each broker, where the next search for a replica to give in exchange starts.
    cursors: Vec<usize>,
    /// The sources and destinations for which such a search has failed.
    exhausted: BTreeSet<(usize, usize)>,
    /// [`Layout::reachable`] for each source, as it was at its first use in this pass.
    reachable: Vec<Option<Vec<bool>>>,
}

/// Takes steps until no topic allows one between brokers that differ by more than the tolerance.
pub(super) fn spread(layout: &mut Layout<'_>, exchanges: Exchanges) {
    loop {
        let steps = layout.steps();
        let cursors = vec![0; layout.nodes.len()];
        let reachable = vec![None; layout.nodes.len()];
        let mut sweep = Sweep { exchanges, cursors, exhausted: BTreeSet::new(), reachable };
        for topic in 0..layout.topics.len() {
            sweep.spread(layout, topic);
        }
        if layout.steps() == steps {
            return;
        }
    }
}

impl Sweep {
    fn spread(&mut self, layout: &mut Layout<'_>, topic: usize) {
        // The replicas of the topic on each broker.
        let mut held: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for &partition in &layout.topics[topic] {
            for broker in &layout.items[partition].replicas {
                held.entry(*broker).or_default().push(partition);
            }
        }
        let tolerance = layout.tolerance(held.values().map(Vec::len).sum());
        held.retain(|_, partitions| partitions.len() > tolerance);
        if held.is_empty() {
            return;
        }
        let mut counts = vec![0; layout.nodes.len()];
        let partitions = layout.topics[topic].iter();
        partitions.flat_map(|it| &layout.items[*it].replicas).for_each(|at| counts[*at] += 1);
        // The replicas that the plan copies anyway are taken first, from the end.
        for (broker, partitions) in &mut held {
            partitions.sort_by_key(|partition| layout.is_new(*partition, *broker));
        }
        let (mut ascending, mut closed) = (layout.active.clone(), BTreeSet::new());
        let rank = |layout: &Layout<'_>, counts: &[usize], broker: usize| {
            (counts[broker], layout.nodes[broker].held.len())
        };
        while let Some((&from, partitions)) =
            held.iter_mut().max_by_key(|(broker, _)| rank(layout, &counts, **broker))
        {
            ascending.sort_by_key(|broker| rank(layout, &counts, *broker));
            let mut lighter =
                ascending.iter().copied().take_while(|to| counts[*to] + tolerance < counts[from]);
            let destination = lighter.find(|to| {
                self.reachable[from].get_or_insert_with(|| layout.reachable(from))[*to]
                    && !closed.contains(&(from, *to))
                    && {
                        let has_moved = self.step(layout, partitions, from, *to);
                        closed.extend((!has_moved).then_some((from, *to)));
                        has_moved
                    }
            });
            match destination {
                Some(to) => (counts[from], counts[to]) = (counts[from] - 1, counts[to] + 1),
                None => drop(held.remove(&from)),
            }
        }
    }

    /// Moves one of `partitions`, and removes it from the list. Returns whether that was possible.
    fn step(
        &mut self,
        layout: &mut Layout<'_>,
        partitions: &mut Vec<usize>,
        from: usize,
        to: usize,
    ) -> bool {
        let needs_exchange = layout.nodes[from].held.len() <= layout.nodes[to].held.len();
        if needs_exchange
            && (self.exchanges == Exchanges::Forbidden || self.exhausted.contains(&(from, to)))
        {
            return false;
        }
        let may_go = |it: &usize| layout.may_move(*it, from, to) && layout.fits(*it, to);
        let Some(position) = partitions.iter().rposition(may_go) else { return false };
        if needs_exchange {
            let Some(other) = self.counterpart(layout, to, from) else {
                self.exhausted.insert((from, to));
                return false;
            };
            layout.shift(other, to, from, Reason::Replicas);
        }
        layout.shift(partitions.remove(position), from, to, Reason::Replicas);
        true
    }

    /// A replica that can move without making its topic less even, and that is cheap to copy.
    fn counterpart(&mut self, layout: &Layout<'_>, from: usize, to: usize) -> Option<usize> {
        let surplus = |it: usize| layout.share(it, from).replicas - layout.share(it, to).replicas;
        layout
            .held_after(from, &mut self.cursors[from])
            .filter(|it| layout.may_move(*it, from, to) && surplus(*it) > 0 && layout.fits(*it, to))
            .take(CANDIDATES)
            .max_by_key(|it| (layout.is_new(*it, from), surplus(*it), Reverse(layout.size(*it))))
    }
}
