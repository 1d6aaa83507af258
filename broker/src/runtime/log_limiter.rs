//! A log that nobody can fill: the first few lines of a kind in a period are written, the others are counted.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Lines of one kind.
#[derive(Debug)]
pub(crate) struct Quiet {
    lines: u32,
    every: Duration,
    period: Cell<Option<Instant>>,
    written: Cell<u32>,
    held_back: Cell<u64>,
}

impl Quiet {
    /// At most so many lines in each period.
    #[must_use]
    pub(crate) fn new(lines: u32, every: Duration) -> Self {
        Self {
            lines,
            every,
            period: Cell::default(),
            written: Cell::default(),
            held_back: Cell::default(),
        }
    }

    /// Whether a line is written now, and how many were not since the last one that was.
    pub(crate) fn line(&self, now: Instant) -> Option<u64> {
        if self.period.get().is_none_or(|begin| now.duration_since(begin) >= self.every) {
            self.period.set(Some(now));
            self.written.set(0);
        }
        if self.written.get() == self.lines {
            self.held_back.set(self.held_back.get() + 1);
            return None;
        }
        self.written.set(self.written.get() + 1);
        Some(self.held_back.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_held_back_is_counted_in_the_next_line() {
        let period = Duration::from_secs(1);
        let quiet = Quiet::new(5, period);
        let start = Instant::now();
        let said: Vec<_> = (0..8).map(|_| quiet.line(start)).collect();
        assert_eq!(said, [Some(0), Some(0), Some(0), Some(0), Some(0), None, None, None]);
        assert_eq!(quiet.line(start + period), Some(3));
        assert_eq!(quiet.line(start + period), Some(0));
    }
}
