//! Kills and parks the tasks of a process, and fails a run in which a task spins.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Mutex;
use std::time::Duration;

use super::interpose;
use super::process::Process;
use crate::core::shared::BrokerState;
use crate::runtime::host::system;
use crate::runtime::lock;
use crate::runtime::tasks::{Supervisor, Task};
use crate::runtime::thread_clock::ThreadClock;

/// A task spins if it is polled this often within [`SPIN_WINDOW`]. Preemptions let the clock advance
/// even then.
const POLLS_MAX: u32 = 20_000;
const SPIN_WINDOW: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::sim) enum TaskFault {
    /// The task panics.
    Kill,
    /// The task is never polled again.
    Park,
}

/// The fault for the next poll of a task of a kind, on any node that serves.
pub(in crate::sim) static FAULT: Mutex<Option<(Task, TaskFault)>> = Mutex::new(None);
/// The task that was polled last, for the thread that finds the simulation stuck.
pub(in crate::sim) static LAST_POLLED: Mutex<(u64, Option<Task>)> = Mutex::new((0, None));

thread_local! {
    /// The simulated process that got the fault.
    pub(in crate::sim) static STRUCK: RefCell<Option<Rc<Process>>> = const { RefCell::new(None) };
}

pub(crate) struct TaskHook {
    task: Task,
    is_parked: bool,
    window_start: Duration,
    polls: u32,
}

impl TaskHook {
    pub(crate) fn new(task: Task) -> Self {
        Self { task, is_parked: false, window_start: interpose::elapsed(), polls: 0 }
    }

    pub(crate) fn is_parked(&mut self) -> bool {
        let task = self.task;

        let process = Process::try_current();
        process.iter().for_each(|process| self.count_poll(process));
        let is_serving = |it: &Rc<Process>| {
            it.cores
                .borrow()
                .first()
                .is_some_and(|core| core.shared.state.get() == BrokerState::Running)
        };
        let fault = lock(&FAULT)
            .take_if(|(wanted, _)| *wanted == task && process.as_ref().is_none_or(is_serving));
        if let Some(process) = process.filter(|_| fault.is_some()) {
            process.exposure.task_fault.set(true);
            STRUCK.set(Some(process));
        }
        match fault {
            // This skips the panic hook, which fails the run.
            Some((_, TaskFault::Kill)) => std::panic::resume_unwind(Box::new("killed")),
            Some((_, TaskFault::Park)) => self.is_parked = true,
            None => {}
        }
        self.is_parked
    }

    fn count_poll(&mut self, process: &Process) {
        let mut last = lock(&LAST_POLLED);
        *last = (last.0 + 1, Some(self.task));
        process.polls.borrow_mut()[self.task as usize] += 1;
        if interpose::elapsed() - self.window_start >= SPIN_WINDOW {
            (self.window_start, self.polls) = (interpose::elapsed(), 0);
        }
        self.polls += 1;
        // A step may only host a task with a more telling name.
        let limit = if self.task == Task::Step { 2 * POLLS_MAX } else { POLLS_MAX };
        assert!(self.polls < limit, "task {} spins on node {}", self.task, process.machine.id);
    }
}

pub(crate) fn supervisor() -> &'static Supervisor {
    Process::try_current().map_or_else(system::supervisor, |process| process.supervisor)
}

/// A job that is about to be parked returns to its thread, whose further work is no progress.
pub(crate) fn thread_clock() -> Option<ThreadClock> {
    system::thread_clock().filter(|_| !interpose::is_simulated() && lock(&FAULT).is_none())
}

pub(crate) fn abort() {
    let Some(process) = Process::try_current() else { return system::abort() };
    let is_explained = process.exposure.task_fault.get() || !process.is_alive();
    assert!(is_explained, "a task has ended node {}", process.machine.id);
    process.kill();
}
