//! Schedules the turns of a core, in which it starts disk operations and sends responses.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use crate::net::connection::Connection;

/// What waits for the end of the turn.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    is_wanted: Cell<bool>,
    /// Set only between turns, so that the work that a turn does itself schedules no other.
    waker: RefCell<Option<Waker>>,
    connections: RefCell<Vec<Rc<Connection>>>,
}

impl Turn {
    /// Asks for a turn after the tasks that are ready now, so that one turn serves them all.
    pub(crate) fn wake(&self) {
        self.is_wanted.set(true);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Asks for a turn that sends on this connection.
    pub(crate) fn send_on(&self, connection: Rc<Connection>) {
        self.connections.borrow_mut().push(connection);
        self.wake();
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.get()
    }

    /// Waits until a turn is wanted. Yields at least once, so that turns cannot starve other tasks.
    pub(super) async fn wanted(&self) {
        let mut has_yielded = false;
        let poll = |context: &mut std::task::Context<'_>| {
            match (std::mem::replace(&mut has_yielded, true), self.is_wanted()) {
                (true, true) => return Poll::Ready(()),
                (false, true) => context.waker().wake_by_ref(),
                (_, false) => *self.waker.borrow_mut() = Some(context.waker().clone()),
            }
            Poll::Pending
        };
        poll_fn(poll).await;
    }

    /// A pass of the turn begins, and does all work that was announced so far.
    pub(super) fn begin_pass(&self) {
        self.is_wanted.set(false);
    }

    pub(super) fn take_connections(&self) -> Vec<Rc<Connection>> {
        self.connections.take()
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::{LocalSet, spawn_local, yield_now};

    use super::*;

    /// Runs a task for each name, which asks for a turn, and returns the order of tasks and turns.
    async fn order(
        names: &[&'static str],
        run: impl Fn(&Turn, usize) + 'static,
    ) -> Vec<&'static str> {
        let shared = Rc::new((Turn::default(), RefCell::new(Vec::new())));
        let turns = Rc::clone(&shared);
        let all = async {
            spawn_local(async move {
                for number in 0.. {
                    turns.0.wanted().await;
                    turns.0.begin_pass();
                    turns.1.borrow_mut().push("turn");
                    run(&turns.0, number);
                }
            });
            for &name in names {
                let shared = Rc::clone(&shared);
                spawn_local(async move {
                    shared.1.borrow_mut().push(name);
                    shared.0.wake();
                });
            }
            for _ in 0..10 {
                yield_now().await;
            }
        };
        LocalSet::new().run_until(all).await;
        shared.1.take()
    }

    #[tokio::test]
    async fn one_turn_serves_all_ready_tasks_and_the_work_of_its_own_passes() {
        let two_passes = |turn: &Turn, _| {
            turn.wake();
            turn.begin_pass();
        };
        assert_eq!(order(&["a", "b", "c"], two_passes).await, ["a", "b", "c", "turn"]);
    }

    #[tokio::test]
    async fn work_after_the_last_pass_gets_another_turn() {
        let late =
            |turn: &Turn, number| (0..2).filter(|it| *it == number).for_each(|_| turn.wake());
        assert_eq!(order(&["a"], late).await, ["a", "turn", "turn", "turn"]);
    }

    #[tokio::test]
    async fn endless_turns_let_other_tasks_run() {
        assert!(order(&["a"], |turn, _| turn.wake()).await.len() > 10);
    }
}
