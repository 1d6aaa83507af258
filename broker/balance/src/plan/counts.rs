//! Evens out the number of replicas, or of preferred leaders, per broker.
//!
//! Each step goes from the fullest broker to the emptiest one that can take something from it.
//! That order rarely moves a replica to a broker that later has to give one up.

use super::Reason;
use super::layout::Layout;

/// The number of candidates that compete for each step. More candidates spread topics more evenly.
pub(super) const CANDIDATES: usize = 8;

/// What is evened out.
#[derive(Clone, Copy)]
pub(super) enum Counted {
    Replicas,
    Leaders,
}

impl Counted {
    pub(super) fn of(self, layout: &Layout<'_>, broker: usize) -> usize {
        match self {
            Self::Replicas => layout.nodes[broker].held.len(),
            Self::Leaders => layout.nodes[broker].leaders,
        }
    }

    /// For each broker, false if it certainly cannot take anything from `from`.
    pub(super) fn reachable(self, layout: &Layout<'_>, from: usize) -> Vec<bool> {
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

    pub(super) fn allows(
        self,
        layout: &Layout<'_>,
        partition: usize,
        from: usize,
        to: usize,
    ) -> bool {
        match self {
            Self::Replicas => layout.fits(partition, to) && layout.may_move(partition, from, to),
            Self::Leaders => {
                let replicas = &layout.items[partition].replicas;
                replicas[0] == from
                    && replicas.contains(&to)
                    && layout.is_free(partition)
                    && layout.may_lead(partition, to)
            }
        }
    }

    /// How many more of a partition's topic `from` has than `to`.
    pub(super) fn surplus(
        self,
        layout: &Layout<'_>,
        partition: usize,
        from: usize,
        to: usize,
    ) -> i64 {
        let (here, there) = (layout.share(partition, from), layout.share(partition, to));
        match self {
            Self::Replicas => here.replicas - there.replicas,
            Self::Leaders => here.leaders - there.leaders,
        }
    }

    /// `reason` is that of a copy. A change of leader has its own.
    pub(super) fn apply(
        self,
        layout: &mut Layout<'_>,
        partition: usize,
        (from, to): (usize, usize),
        reason: Reason,
    ) {
        match self {
            Self::Replicas => layout.shift(partition, from, to, reason),
            Self::Leaders => layout.promote(partition, to),
        }
    }
}

/// Takes steps until no pair of brokers that differs by more than the tolerance allows one.
pub(super) fn level(layout: &mut Layout<'_>, counted: Counted) {
    let total: usize = layout.active.iter().map(|broker| counted.of(layout, *broker)).sum();
    let tolerance = layout.tolerance(total);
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
        match step {
            Some((partition, to)) => counted.apply(layout, partition, (from, to), Reason::Replicas),
            None => sources.retain(|broker| *broker != from),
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
    let surplus = |partition: usize| counted.surplus(layout, partition, from, to);
    let allowed =
        layout.held_after(from, cursor).filter(|it| counted.allows(layout, *it, from, to));
    match counted {
        // Prefers a step that copies no extra data, then one that spreads the partition's topic.
        Counted::Replicas => {
            allowed.take(CANDIDATES).max_by_key(|it| (layout.is_new(*it, from), surplus(*it)))
        }
        // The leaders of each topic come before the totals.
        Counted::Leaders => {
            allowed.filter(|it| surplus(*it) > 0).take(CANDIDATES).max_by_key(|it| surplus(*it))
        }
    }
}
