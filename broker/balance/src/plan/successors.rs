//! Spreads the second replicas of each leader's partitions, because they take over when it fails.
//! Only the order of followers changes, so nothing is copied and no leader moves.

use std::collections::BTreeMap;

use super::layout::Layout;

/// A smaller imbalance is not worth a reassignment.
const DIFFERENCE_MIN: usize = 4;

pub(super) fn level(layout: &mut Layout<'_>) {
    let mut led = vec![Vec::new(); layout.nodes.len()];
    for (partition, item) in layout.items.iter().enumerate() {
        if item.replicas.len() > 2 && layout.is_free(partition) {
            led[item.replicas[0]].push(partition);
        }
    }
    for partitions in led {
        let mut counts = BTreeMap::<usize, usize>::new();
        for partition in &partitions {
            *counts.entry(layout.items[*partition].replicas[1]).or_default() += 1;
        }
        // A large imbalance starts the work, which then goes on until the counts are even.
        let mut difference = DIFFERENCE_MIN.max(partitions.len() / 4);
        while improve(layout, &partitions, &mut counts, difference) {
            difference = 2;
        }
    }
}

/// Replaces each successor that has at least `difference` more partitions than another follower.
fn improve(
    layout: &mut Layout<'_>,
    partitions: &[usize],
    counts: &mut BTreeMap<usize, usize>,
    difference: usize,
) -> bool {
    let steps = layout.steps();
    for &partition in partitions {
        let count = |broker: &usize| counts.get(broker).copied().unwrap_or(0);
        if let [_, current, others @ ..] = &layout.items[partition].replicas[..]
            && let Some(better) = others.iter().copied().min_by_key(count)
            && (layout.is_preferred(partition, better) || !layout.is_preferred(partition, *current))
            && count(&better) + difference <= count(current)
        {
            *counts.entry(*current).or_default() -= 1;
            *counts.entry(better).or_default() += 1;
            layout.make_successor(partition, better);
        }
    }
    layout.steps() != steps
}
