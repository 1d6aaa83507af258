//! Evens out the number of replicas, or of preferred leaders, per broker.
//!
//! Each step goes from the fullest broker to the emptiest one that can take something from it.
//! That order rarely moves a replica to a broker that later has to give one up.

use super::Reason;
use super::layout::Layout;

/// The number of candidates that compete for each step. More candidates spread topics more evenly.
const CANDIDATES: usize = 8;

/// What is evened out.
#[derive(Clone, Copy)]
pub(super) enum Counted {
    Replicas,
    Leaders,
}

impl Counted {
    fn of(self, layout: &Layout<'_>, broker: usize) -> usize {
        match self {
            Self::Replicas => layout.nodes[broker].held.len(),
            Self::Leaders => layout.nodes[broker].leaders,
        }
    }

    /// For each broker, false if it certainly cannot take anything from `from`.
    fn reachable(self, layout: &Layout<'_>, from: usize) -> Vec<bool> {
        match self {
            Self::Replicas => layout.reachable(from),
            Self::Leaders => {
                let mut followers = vec![false; layout.nodes.len()];
                let held = layout.nodes[from].held.iter().map(|at| &layout.items[*at].replicas);
                held.filter(|it| it[0] == from).flatten().for_each(|at| followers[*at] = true);
                followers
            }
        }
    }

    fn allows(self, layout: &Layout<'_>, partition: usize, from: usize, to: usize) -> bool {
        match self {
            Self::Replicas => layout.fits(partition, to) && layout.may_move(partition, from, to),
            Self::Leaders => {
                let replicas = &layout.items[partition].replicas;
                replicas[0] == from && replicas.contains(&to) && layout.is_free(partition)
            }
        }
    }

    /// Prefers a step that copies no extra data, then one that spreads the partition's topic.
    fn merit(self, layout: &Layout<'_>, partition: usize, from: usize, to: usize) -> (bool, i64) {
        let (here, there) = (layout.share(partition, from), layout.share(partition, to));
        match self {
            Self::Replicas => (layout.is_new(partition, from), here.replicas - there.replicas),
            Self::Leaders => (false, here.leaders - there.leaders),
        }
    }
}

/// Takes steps until no pair of brokers that differs by more than the tolerance allows one.
pub(super) fn level(layout: &mut Layout<'_>, counted: Counted) {
    let total: usize = layout.active.iter().map(|broker| counted.of(layout, *broker)).sum();
    let mean = total / layout.active.len().max(1);
    let tolerance = (mean * usize::from(layout.options.tolerance_percent) / 100).max(1);
    loop {
        let steps = layout.steps();
        sweep(layout, counted, tolerance);
        if layout.steps() == steps {
            return;
        }
    }
}

/// A sweep gives up on a pair of brokers, or on a source, when it first finds no step for it.
fn sweep(layout: &mut Layout<'_>, counted: Counted, tolerance: usize) {
    let mut ascending = layout.active.clone();
    let mut sources = layout.active.clone();
    let mut cursors = vec![0; layout.nodes.len()];
    let mut open: Vec<Option<Vec<bool>>> = vec![None; layout.nodes.len()];
    while let Some(&from) = sources.iter().max_by_key(|broker| counted.of(layout, **broker)) {
        ascending.sort_by_key(|broker| counted.of(layout, *broker));
        let mut step = None;
        for &to in &ascending {
            if counted.of(layout, to) + tolerance >= counted.of(layout, from) {
                break;
            }
            let open = open[from].get_or_insert_with(|| counted.reachable(layout, from));
            if open[to] {
                step = choose(layout, counted, (from, to), &mut cursors[from]).zip(Some(to));
                if step.is_some() {
                    break;
                }
                open[to] = false;
            }
        }
        match (step, counted) {
            (Some((partition, to)), Counted::Replicas) => {
                layout.shift(partition, from, to, Reason::Replicas);
            }
            (Some((partition, to)), Counted::Leaders) => layout.promote(partition, to),
            (None, _) => sources.retain(|broker| *broker != from),
        }
    }
}

/// The best of the next candidates after `cursor`. `None` means that there is no candidate at all.
fn choose(
    layout: &Layout<'_>,
    counted: Counted,
    (from, to): (usize, usize),
    cursor: &mut usize,
) -> Option<usize> {
    let held = &layout.nodes[from].held;
    let start = (*cursor).min(held.len());
    let positions = (start..held.len()).chain(0..start).inspect(|position| *cursor = position + 1);
    positions
        .map(|position| held[position])
        .filter(|partition| counted.allows(layout, *partition, from, to))
        .take(CANDIDATES)
        .max_by_key(|partition| counted.merit(layout, *partition, from, to))
}
