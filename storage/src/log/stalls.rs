//! [`Stalls`]: the work of a log that found the disk full, and waits for space.
//!
//! Such work is undone in memory, so that the log asks for it again after its next tick. A log that
//! does not wait for space fails instead.

use std::sync::Arc;

use super::DirectoryFailed;
use super::pieces::IoBudget;

/// The kinds of work that stall independently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Work {
    /// A write, or what must precede it, such as a roll.
    Append,
    /// The leader epochs that must be durable before a segment is synced.
    Sync,
    /// The indexes and the producer snapshot of a seal or a checkpoint.
    Save,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum State {
    #[default]
    Running,
    /// The work waits for the next tick.
    Paused,
    /// The work may start again, and has not ended since.
    Retrying,
}

#[derive(Debug)]
struct Stalled {
    states: [State; 3],
    error: DirectoryFailed,
    is_reported: bool,
}

#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// `None` for a log that does not wait.
    budget: Option<Arc<dyn IoBudget>>,
    stalled: Option<Box<Stalled>>,
}

impl Stalls {
    pub(super) fn enable(&mut self, budget: Arc<dyn IoBudget>) {
        self.budget = Some(budget);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.budget.is_some()
    }

    /// Whether the log may preallocate `bytes`.
    pub(super) fn take_spare_space(&self, bytes: u64) -> bool {
        self.budget.as_ref().is_none_or(|budget| budget.take_space(bytes))
    }

    /// The same setting, with nothing stalled.
    pub(super) fn restarted(&self) -> Self {
        Self { budget: self.budget.clone(), stalled: None }
    }

    /// Whether work that failed with `error` waits for space.
    pub(super) fn waits_after(&self, error: &DirectoryFailed) -> bool {
        self.is_enabled() && error.is_disk_full()
    }

    pub(super) fn pause(&mut self, work: Work, error: DirectoryFailed) {
        let mut states = self.stalled.as_ref().map(|it| it.states).unwrap_or_default();
        states[work as usize] = State::Paused;
        self.stalled = Some(Box::new(Stalled { states, error, is_reported: false }));
    }

    #[inline]
    fn state(&self, work: Work) -> State {
        self.stalled.as_ref().map_or(State::Running, |it| it.states[work as usize])
    }

    #[inline]
    pub(super) fn is_paused(&self, work: Work) -> bool {
        self.state(work) == State::Paused
    }

    #[inline]
    pub(super) fn is_stalled(&self, work: Work) -> bool {
        self.state(work) != State::Running
    }

    /// The last error, while any work is stalled.
    #[inline]
    pub(super) fn error(&self) -> Option<&DirectoryFailed> {
        self.stalled.as_ref().map(|it| &it.error)
    }

    /// The last error, while appends cannot become durable.
    #[inline]
    pub(super) fn append_error(&self) -> Option<&DirectoryFailed> {
        self.error().filter(|_| self.is_stalled(Work::Append) || self.is_stalled(Work::Sync))
    }

    /// Returns each error once.
    #[inline]
    pub(super) fn take_error(&mut self) -> Option<DirectoryFailed> {
        let stalled = self.stalled.as_mut()?;
        (!std::mem::replace(&mut stalled.is_reported, true)).then(|| stalled.error.clone())
    }

    #[inline]
    pub(super) fn succeeded(&mut self, work: Work) {
        if self.state(work) == State::Retrying {
            self.update(|at, state| if at == work as usize { State::Running } else { state });
        }
    }

    /// Lets paused work start again. Work that has not failed for a whole tick is stalled no more.
    pub(super) fn tick(&mut self) {
        self.update(|_, it| if it == State::Paused { State::Retrying } else { State::Running });
    }

    /// Keeps stalled work waiting until the next tick.
    pub(super) fn postpone(&mut self, work: Work) {
        self.update(|at, state| match state {
            State::Retrying if at == work as usize => State::Paused,
            state => state,
        });
    }

    fn update(&mut self, next: impl Fn(usize, State) -> State) {
        self.stalled.take_if(|stalled| {
            stalled.states.iter_mut().enumerate().for_each(|(at, it)| *it = next(at, *it));
            stalled.states == [State::Running; 3]
        });
    }
}
