//! Runs a plan a few moves at a time, from observations of the cluster's metadata.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::cluster::{Partition, Place};
use crate::plan::Move;

/// The most leader changes to request at once.
pub const ELECTIONS_MAX: usize = 200;
/// Metadata can lag behind the controller, so a move counts as cancelled only after this many
/// consecutive observations without it.
const DOUBTS_MAX: u32 = 20;
/// The same for a move that no observation has shown yet, where a lag is the likelier cause.
const UNSEEN_DOUBTS_MAX: u32 = 120;

/// The moves of a plan that have not completed.
#[derive(Clone, Debug)]
pub struct Execution {
    pending: VecDeque<Move>,
    running: BTreeMap<Place, Running>,
    copies_max: usize,
    progress: Progress,
}

/// A move that has started.
#[derive(Clone, Debug)]
struct Running {
    planned: Move,
    was_seen: bool,
    /// The number of consecutive observations that lacked the move.
    doubts: u32,
}

/// How far an execution is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The moves that reached their target.
    pub completed: usize,
    /// The bytes that they copied.
    pub bytes: u64,
    /// The moves that never started, because their partition was changed or deleted first.
    pub skipped: usize,
    /// The moves that someone else cancelled or replaced. The first of them ends the execution.
    pub cancelled: usize,
}

/// What to send to the controller after an observation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Step {
    /// The reassignments to throttle and start.
    pub start: Vec<Move>,
    /// The moved partitions that need a preferred leader election.
    pub elect: Vec<Place>,
}

impl Execution {
    /// Prepares to run `moves`, of which at most `copies_max` copy data at once. A move that is
    /// already in progress is only awaited.
    #[must_use]
    pub fn new(moves: Vec<Move>, copies_max: usize) -> Self {
        Self {
            pending: moves.into(),
            running: BTreeMap::new(),
            copies_max: copies_max.max(1),
            progress: Progress::default(),
        }
    }

    /// The topics that the next [`Self::observe`] needs.
    #[must_use]
    pub fn topics(&self) -> BTreeSet<&str> {
        let moves = self.running().chain(self.pending.iter().take(self.window()));
        moves.map(|it| it.place.0.as_str()).collect()
    }

    /// Advances by the current state of the partitions. `find` returns `None` for a deleted one.
    pub fn observe<'a>(&mut self, find: impl Fn(&Place) -> Option<&'a Partition>) -> Step {
        let mut step = Step::default();
        let progress = &mut self.progress;
        self.running.retain(|place, Running { planned, was_seen, doubts }| {
            match find(place) {
                None => progress.skipped += 1,
                Some(now) if is_complete(planned, now) => {
                    progress.complete(planned, now, &mut step);
                }
                Some(now) => {
                    *doubts = if is_under_way(planned, now) { 0 } else { *doubts + 1 };
                    *was_seen |= *doubts == 0;
                    let is_likely = *was_seen || progress.cancelled > 0;
                    if *doubts < if is_likely { DOUBTS_MAX } else { UNSEEN_DOUBTS_MAX } {
                        return true;
                    }
                    progress.cancelled += 1;
                }
            }
            false
        });
        if self.progress.cancelled > 0 {
            self.pending.clear();
        }
        if self.running.values().all(|running| running.doubts == 0) {
            self.start(find, &mut step);
        }
        step
    }

    fn start<'a>(&mut self, find: impl Fn(&Place) -> Option<&'a Partition>, step: &mut Step) {
        let mut copies = self.running().filter(|it| it.copies()).count();
        for _ in 0..self.window() {
            let reorderings = self.running.len() - copies;
            let has_room = |next: &mut Move| {
                if next.copies() { copies < self.copies_max } else { reorderings < ELECTIONS_MAX }
            };
            let Some(next) = self.pending.pop_front_if(has_room) else { return };
            match find(&next.place) {
                Some(now) if is_complete(&next, now) => self.progress.complete(&next, now, step),
                Some(now) if now.replicas == next.from || is_under_way(&next, now) => {
                    step.start.extend((now.replicas == next.from).then(|| next.clone()));
                    copies += usize::from(next.copies());
                    let running = Running { planned: next, was_seen: false, doubts: 0 };
                    self.running.insert(running.planned.place.clone(), running);
                }
                _ => self.progress.skipped += 1,
            }
        }
    }

    /// The most pending moves that one observation considers.
    fn window(&self) -> usize {
        self.copies_max.saturating_add(ELECTIONS_MAX)
    }

    /// Forgets a move that the controller rejected or that cannot complete.
    pub fn reject(&mut self, place: &Place) {
        self.progress.skipped += usize::from(self.running.remove(place).is_some());
    }

    /// The moves in progress.
    pub fn running(&self) -> impl Iterator<Item = &Move> {
        self.running.values().map(|running| &running.planned)
    }

    /// Whether no move is pending or in progress.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.pending.is_empty() && self.running.is_empty()
    }

    /// How far the execution is.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.progress
    }
}

impl Progress {
    fn complete(&mut self, done: &Move, now: &Partition, step: &mut Step) {
        self.completed += 1;
        self.bytes = self.bytes.saturating_add(done.bytes());
        if now.leader != done.to.first().copied() {
            step.elect.push(done.place.clone());
        }
    }
}

/// A move that removes no replica shows its target from the start, so only the ISR tells its end.
fn is_complete(planned: &Move, now: &Partition) -> bool {
    let removes = planned.from.iter().any(|id| !planned.to.contains(id));
    now.replicas == planned.to && (removes || planned.added().all(|id| now.isr.contains(&id)))
}

/// During a reassignment, a partition has the replicas of both its origin and its target.
fn is_under_way(planned: &Move, now: &Partition) -> bool {
    let both = || planned.from.iter().chain(&planned.to);
    planned.copies()
        && both().all(|id| now.replicas.contains(id))
        && now.replicas.iter().all(|id| both().any(|other| other == id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Reason;

    fn place(index: i32) -> Place {
        ("t".to_owned(), index)
    }

    /// Moves four partitions from brokers 1 and 2 to brokers 3 and 2, two at a time.
    fn execution() -> Execution {
        let moves = (0..4).map(|index| Move {
            place: place(index),
            from: vec![1, 2],
            to: vec![3, 2],
            size: 10,
            reason: Reason::Replicas,
        });
        Execution::new(moves.collect(), 2)
    }

    /// Observes these replica lists, with broker 2 as the leader. Returns the partitions to start
    /// and those to elect.
    fn observe(execution: &mut Execution, replicas: &[&[i32]]) -> (Vec<i32>, Vec<i32>) {
        let partition = |replicas: &&[i32]| Partition {
            replicas: replicas.to_vec(),
            leader: Some(2),
            ..Partition::default()
        };
        let all: BTreeMap<_, _> = (0..).map(place).zip(replicas.iter().map(partition)).collect();
        let Step { start, elect } = execution.observe(|place| all.get(place));
        (start.iter().map(|it| it.place.1).collect(), elect.iter().map(|it| it.1).collect())
    }

    const OLD: &[i32] = &[1, 2];
    const BOTH: &[i32] = &[3, 2, 1];
    const NEW: &[i32] = &[3, 2];

    #[test]
    fn a_completed_move_makes_room_for_the_next() {
        let mut execution = execution();
        assert_eq!(observe(&mut execution, &[OLD; 4]), (vec![0, 1], vec![]));
        assert_eq!(observe(&mut execution, &[BOTH, BOTH, OLD, OLD]), (vec![], vec![]));
        assert_eq!(observe(&mut execution, &[NEW, BOTH, OLD, OLD]), (vec![2], vec![0]));
        assert_eq!(observe(&mut execution, &[NEW, NEW, NEW, OLD]), (vec![3], vec![1, 2]));
        assert!(!execution.is_finished());
        observe(&mut execution, &[NEW; 4]);
        assert!(execution.is_finished());
        assert_eq!(execution.progress(), Progress { completed: 4, bytes: 40, ..<_>::default() });
    }

    #[test]
    fn partitions_that_someone_else_changed_or_deleted_are_skipped() {
        let mut execution = execution();
        assert_eq!(observe(&mut execution, &[&[4, 2, 1], BOTH, &[2, 1]]), (vec![], vec![]));
        assert_eq!(execution.running().map(|it| it.place.1).collect::<Vec<_>>(), [1]);
        assert_eq!(execution.progress().skipped, 3);
    }

    #[test]
    fn stale_metadata_delays_new_moves_but_cancels_nothing() {
        let mut execution = execution();
        observe(&mut execution, &[OLD; 4]);
        assert_eq!(observe(&mut execution, &[NEW, OLD, OLD, OLD]), (vec![], vec![0]));
        assert_eq!(observe(&mut execution, &[NEW, BOTH, OLD, OLD]), (vec![2], vec![]));
        assert_eq!(execution.progress().cancelled, 0);
    }

    #[test]
    fn a_cancellation_ends_the_execution() {
        let mut execution = execution();
        observe(&mut execution, &[OLD; 4]);
        observe(&mut execution, &[BOTH, OLD, OLD, OLD]);
        for _ in 0..DOUBTS_MAX {
            assert_eq!(observe(&mut execution, &[OLD; 4]), (vec![], vec![]));
        }
        assert!(execution.is_finished());
        assert_eq!(execution.progress().cancelled, 2);
    }
}
