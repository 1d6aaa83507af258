//! The sticky assignor: tasks stay where they run or where their state is, as far as members get equally many; the rest goes to
//! the process with the least to do.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol_compat::ids::PartitionIndex;

use super::topology::Part;
use crate::group::records::streams::{OwnedTasks, Task, Tasks};

/// A member to the assignor.
#[derive(Clone, Debug)]
pub(super) struct Worker<'a> {
    /// Members of one process share its disk: a task runs in a process once.
    pub(super) process: &'a str,
    /// What it has.
    pub(super) owned: &'a OwnedTasks,
    /// How far the states are that are on its disk.
    pub(super) offsets: Option<&'a BTreeMap<Task, i64>>,
}

/// Tasks per member of a process.
#[derive(Clone, Copy, Debug)]
struct Load {
    tasks: usize,
    members: usize,
}

impl Ord for Load {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.tasks * other.members).cmp(&(other.tasks * self.members))
    }
}

impl PartialOrd for Load {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Load {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Load {}

#[derive(Debug, Default)]
struct Process {
    /// Places of its members.
    members: Vec<usize>,
    tasks: BTreeSet<Task>,
    count: usize,
    /// Orders equally loaded processes: the one that was chosen last comes last.
    turn: usize,
}

impl Process {
    fn load(&self) -> Load {
        Load { tasks: self.count, members: self.members.len() }
    }
}

/// How many tasks each member is to get: what is left, by who has not got his share.
#[derive(Debug)]
struct Quota {
    tasks: usize,
    members: usize,
}

impl Quota {
    fn each(&self) -> usize {
        if self.members == 0 { 0 } else { self.tasks.div_ceil(self.members) }
    }

    /// A member has so many now.
    fn note(&mut self, count: usize) {
        if self.members > 0 && count == self.each() {
            self.members -= 1;
            self.tasks = self.tasks.saturating_sub(count);
        }
    }
}

struct Assignment {
    processes: Vec<Process>,
    /// The process of each member.
    process_of: Vec<usize>,
    counts: Vec<usize>,
    given: Vec<Tasks>,
    /// Processes, the least loaded first.
    by_load: BTreeSet<(Load, usize, usize)>,
    turns: usize,
    active: Quota,
    all: Quota,
}

impl Assignment {
    fn give(&mut self, member: usize, task: &Task, is_active: bool) {
        let at = self.process_of[member];
        let process = &mut self.processes[at];
        self.by_load.remove(&(process.load(), process.turn, at));
        process.turn = self.turns;
        process.count += 1;
        process.tasks.insert(task.clone());
        self.by_load.insert((process.load(), process.turn, at));
        self.counts[member] += 1;
        let count = self.counts[member];
        let tasks = &mut self.given[member];
        if is_active {
            tasks.active.insert(task.clone());
            self.active.note(count);
        } else {
            tasks.standby.insert(task.clone());
        }
        self.all.note(count);
    }

    /// The least loaded of the `members` that are below `quota`, and whose process lacks `task`.
    fn least_of(&self, members: &[usize], task: &Task, quota: usize) -> Option<usize> {
        let is_eligible = |member: &&usize| {
            self.counts[**member] < quota
                && !self.processes[self.process_of[**member]].tasks.contains(task)
        };
        let mut best: Option<(Load, usize, usize)> = None;
        for member in members.iter().filter(is_eligible) {
            let load = self.processes[self.process_of[*member]].load();
            let count = self.counts[*member];
            if best.is_none_or(|(least, fewest, _)| load < least && count < fewest) {
                best = Some((load, count, *member));
            }
        }
        best.map(|(_, _, member)| member)
    }

    /// Gives a task to the process with the least to do that does not have it; false when all have it.
    fn give_least(&mut self, task: &Task, is_active: bool) -> bool {
        let has = |at: &usize| !is_active && self.processes[*at].tasks.contains(task);
        let free = self.by_load.iter().map(|(_, _, at)| *at).find(|at| !has(at));
        let Some(at) = free else { return false };
        let members = self.processes[at].members.iter().copied();
        let Some(member) = members.min_by_key(|member| self.counts[*member]) else { return false };
        self.turns += 1;
        self.give(member, task, is_active);
        true
    }
}

/// The tasks of each member, in their order.
pub(super) fn assign(
    workers: &[Worker<'_>],
    parts: &BTreeMap<Arc<str>, Part>,
    standby_replicas: usize,
) -> Vec<Tasks> {
    let tasks_of = |(id, part): (&Arc<str>, &Part)| {
        let id = Arc::clone(id);
        (0..part.tasks).map(move |partition| (Arc::clone(&id), PartitionIndex(partition)))
    };
    let active: Vec<Task> = parts.iter().flat_map(tasks_of).collect();
    let stateful = parts.iter().filter(|(_, part)| part.is_stateful);
    let stateful: Vec<Task> = stateful.flat_map(tasks_of).collect();
    let mut assignment = begin(workers, active.len(), stateful.len() * standby_replicas);

    let mut ran = BTreeMap::new();
    // Who has the state of a task: those that keep it up to date first, then by how far it is.
    let mut states: BTreeMap<&Task, Vec<(bool, i64, usize)>> = BTreeMap::new();
    for (at, worker) in workers.iter().enumerate() {
        ran.extend(worker.owned.active.keys().map(|task| (task, at)));
        let offset = |task| worker.offsets.and_then(|offsets| offsets.get(task)).copied();
        for task in &worker.owned.standby {
            states.entry(task).or_default().push((false, -offset(task).unwrap_or(0), at));
        }
        let stored = worker.offsets.into_iter().flatten();
        for (task, offset) in stored.filter(|(task, _)| !worker.owned.standby.contains(task)) {
            states.entry(task).or_default().push((true, offset.saturating_neg(), at));
        }
    }
    let states: BTreeMap<&Task, Vec<usize>> = states
        .into_iter()
        .map(|(task, mut members)| {
            members.sort_unstable();
            (task, members.into_iter().map(|(_, _, member)| member).collect())
        })
        .collect();

    let mut rest = active;
    rest.sort_by(by_partition);
    rest.retain(|task| {
        let member = ran.get(task).copied();
        let member = member.filter(|m| assignment.counts[*m] < assignment.active.each());
        member.map(|member| assignment.give(member, task, true)).is_none()
    });
    rest.retain(|task| {
        let members = states.get(task).map_or(&[][..], |members| members);
        let member = assignment.least_of(members, task, assignment.active.each());
        member.map(|member| assignment.give(member, task, true)).is_none()
    });
    rest.sort_unstable();
    for task in &rest {
        assignment.give_least(task, true);
    }

    let mut rest = Vec::new();
    let mut standby = stateful;
    standby.sort_by(|a, b| by_partition(b, a));
    for task in standby {
        for replica in 0..standby_replicas {
            let quota = assignment.all.each();
            let before = ran.get(&task).and_then(|at| assignment.least_of(&[*at], &task, quota));
            let member = before.or_else(|| {
                let members = states.get(&task).map_or(&[][..], |members| members);
                assignment.least_of(members, &task, quota)
            });
            let Some(member) = member else {
                rest.push((task, standby_replicas - replica));
                break;
            };
            assignment.give(member, &task, false);
        }
    }
    rest.sort_unstable_by(|a, b| b.cmp(a));
    for (task, replicas) in rest {
        // Where processes are fewer than copies, there are fewer copies.
        let _ = (0..replicas).all(|_| assignment.give_least(&task, false));
    }
    assignment.given
}

fn by_partition(a: &Task, b: &Task) -> Ordering {
    (a.1, &a.0).cmp(&(b.1, &b.0))
}

fn begin(workers: &[Worker<'_>], active: usize, standby: usize) -> Assignment {
    let mut places = BTreeMap::new();
    let mut processes: Vec<Process> = Vec::new();
    let process_of: Vec<usize> = workers
        .iter()
        .enumerate()
        .map(|(member, worker)| {
            let at = *places.entry(worker.process).or_insert(processes.len());
            if at == processes.len() {
                processes.push(Process::default());
            }
            processes[at].members.push(member);
            at
        })
        .collect();
    Assignment {
        by_load: processes
            .iter()
            .enumerate()
            .map(|(at, process)| (process.load(), process.turn, at))
            .collect(),
        turns: 0,
        processes,
        process_of,
        counts: vec![0; workers.len()],
        given: vec![Tasks::default(); workers.len()],
        active: Quota { tasks: active, members: workers.len() },
        all: Quota { tasks: active + standby, members: workers.len() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(tasks: i32, is_stateful: bool) -> BTreeMap<Arc<str>, Part> {
        BTreeMap::from([("0".into(), Part { tasks, is_stateful, sources: BTreeSet::new() })])
    }

    /// Assigns and takes what was assigned, for members in these processes.
    fn run(
        processes: &[&str],
        owned: &mut Vec<OwnedTasks>,
        tasks: i32,
        standby: usize,
    ) -> Vec<Tasks> {
        owned.resize(processes.len(), OwnedTasks::default());
        let workers = processes.iter().zip(owned.iter());
        let workers: Vec<_> =
            workers.map(|(process, owned)| Worker { process, owned, offsets: None }).collect();
        let given = assign(&workers, &parts(tasks, true), standby);
        *owned = given
            .iter()
            .map(|tasks| OwnedTasks {
                active: tasks.active.iter().map(|task| (task.clone(), 1)).collect(),
                standby: tasks.standby.clone(),
                warmup: BTreeSet::new(),
            })
            .collect();
        given
    }

    fn sizes(given: &[Tasks]) -> Vec<(usize, usize)> {
        given.iter().map(|tasks| (tasks.active.len(), tasks.standby.len())).collect()
    }

    #[test]
    fn tasks_stay_and_are_shared_alike() {
        let mut owned = Vec::new();
        let first = run(&["p"], &mut owned, 6, 0);
        assert_eq!(sizes(&first), [(6, 0)]);
        let second = run(&["p", "q"], &mut owned, 6, 0);
        assert_eq!(sizes(&second), [(3, 0), (3, 0)]);
        assert!(second[0].active.is_subset(&first[0].active));
        let third = run(&["p", "q", "r"], &mut owned, 6, 0);
        assert_eq!(sizes(&third), [(2, 0); 3]);
        assert!(third[0].active.is_subset(&second[0].active));
        assert!(third[1].active.is_subset(&second[1].active));
        // The second leaves.
        owned.remove(1);
        let last = run(&["p", "r"], &mut owned, 6, 0);
        assert_eq!(sizes(&last), [(3, 0); 2]);
        assert!(third[0].active.is_subset(&last[0].active));
        assert!(third[2].active.is_subset(&last[1].active));
    }

    #[test]
    fn copies_are_in_other_processes_and_take_over() {
        let mut owned = Vec::new();
        // Two members of one process, one of another.
        let given = run(&["p", "p", "q"], &mut owned, 6, 1);
        for task in &given[2].standby {
            assert!(!given[2].active.contains(task));
        }
        let here = |task| given[..2].iter().any(|tasks| tasks.active.contains(task));
        assert!(given[..2].iter().flat_map(|tasks| &tasks.standby).all(|task| !here(task)));
        assert_eq!(given.iter().map(|tasks| tasks.standby.len()).sum::<usize>(), 6);
        // Only one process is left: no copies.
        let states = given[2].standby.clone();
        owned.drain(..2);
        let left = run(&["q"], &mut owned, 6, 1);
        assert_eq!(sizes(&left), [(6, 0)]);
        assert!(states.is_subset(&left[0].active));
    }

    /// KAFKA-21167.
    #[test]
    fn a_member_at_its_quota_does_not_hide_another_with_the_state() {
        let task = |partition| (Arc::from("0"), PartitionIndex(partition));
        let owns = |active: &[i32], standby: &[i32]| OwnedTasks {
            active: active.iter().map(|it| (task(*it), 1)).collect(),
            standby: standby.iter().map(|it| task(*it)).collect(),
            warmup: BTreeSet::new(),
        };
        // The first member is at its quota, in a process that is no more loaded than the next.
        let owned = [owns(&[0, 1], &[7]), owns(&[], &[]), owns(&[2], &[7]), owns(&[], &[])];
        let workers: Vec<_> = std::iter::zip(["p", "p", "q", "r"], &owned)
            .map(|(process, owned)| Worker { process, owned, offsets: None })
            .collect();
        let given = assign(&workers, &parts(8, true), 0);
        assert!(given[2].active.contains(&task(7)), "{given:?}");
    }

    #[test]
    fn who_has_the_state_on_disk_gets_the_task() {
        let task: Task = ("0".into(), PartitionIndex(3));
        let (none, offsets) = (OwnedTasks::default(), BTreeMap::from([(task.clone(), 70)]));
        let a = Worker { process: "p", owned: &none, offsets: None };
        let b = Worker { process: "q", owned: &none, offsets: Some(&offsets) };
        let given = assign(&[a, b], &parts(4, true), 0);
        assert!(given[1].active.contains(&task));
        assert_eq!(sizes(&given), [(2, 0), (2, 0)]);
    }
}
