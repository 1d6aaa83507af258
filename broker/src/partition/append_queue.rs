//! Appends of one partition that keep their order while the first of them is looked into or recompressed elsewhere.

use std::collections::VecDeque;

/// Those that wait, in their order.
#[derive(Debug)]
pub(crate) struct AppendQueue<T> {
    waiting: VecDeque<T>,
    /// The first is being finished.
    is_busy: bool,
    /// How often all were refused.
    refused: u64,
}

/// The right to end what was begun for the first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Turn(u64);

impl<T> Default for AppendQueue<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), is_busy: false, refused: 0 }
    }
}

impl<T> AppendQueue<T> {
    /// Nobody waits.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Waits behind all others.
    pub(crate) fn push(&mut self, append: T) {
        self.waiting.push_back(append);
    }

    /// All that wait, the newest first.
    pub(crate) fn newest_first(&self) -> impl Iterator<Item = &T> {
        self.waiting.iter().rev()
    }

    /// The first, where nothing is done for it yet.
    #[must_use]
    pub(crate) fn first(&self) -> Option<&T> {
        self.waiting.front().filter(|_| !self.is_busy)
    }

    /// Takes the first, where nothing is done for it.
    pub(crate) fn take_first(&mut self) -> Option<T> {
        if self.is_busy { None } else { self.waiting.pop_front() }
    }

    /// The first is being finished: all wait until [`Self::finished`].
    pub(crate) fn begin(&mut self) -> Turn {
        self.is_busy = true;
        Turn(self.refused)
    }

    /// Takes the first, which is finished; `None` where it was refused meanwhile.
    pub(crate) fn finished(&mut self, turn: Turn) -> Option<T> {
        if turn != Turn(self.refused) {
            return None;
        }
        self.is_busy = false;
        self.waiting.pop_front()
    }

    /// Takes all: what was begun for the first is for nobody.
    pub(crate) fn refuse(&mut self) -> VecDeque<T> {
        self.refused += 1;
        self.is_busy = false;
        std::mem::take(&mut self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_done_for_an_append_that_was_refused_is_not_anothers() {
        let mut queue = AppendQueue::default();
        queue.push("of a leader");
        let old = queue.begin();
        queue.push("behind it");
        assert_eq!(queue.first(), None, "they keep their order");
        assert_eq!(queue.take_first(), None);
        assert_eq!(queue.refuse().len(), 2, "another leads");
        queue.push("of the same leader, later");
        let new = queue.begin();
        assert_eq!(queue.finished(old), None);
        assert_eq!(queue.finished(new), Some("of the same leader, later"));
        assert!(queue.is_empty());
    }
}
