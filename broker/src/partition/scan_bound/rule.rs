//! How many unscanned bytes a core may have, and what it does near that bound. It does no IO.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

/// The bound is what the core appends in this many seconds at its highest rate, within these limits.
const SECONDS: u64 = 30;
const BYTES_MIN: u64 = 512 << 20;
const BYTES_MAX: u64 = 2 << 30;
/// In sixteenths of the bound: urgent checkpoints end below the first and begin at the second, and
/// appends wait from the third. The rest is for the small logs, whose appends never wait.
const RESUME: u64 = 11;
const URGENT: u64 = 12;
const HOLD: u64 = 14;
/// At least so many logs are checkpointed at a time, or this fraction of them.
const LOGS_MIN: usize = 64;
const LOGS_DIVISOR: usize = 64;
/// After this many visits in a row, every log whose appends wait is checkpointed. The largest logs
/// may be on a disk that hangs.
const PATIENCE: u32 = 250;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bound {
    /// The most bytes that were appended in a second.
    peak_rate: u64,
    /// When the current measurement began, and the appended bytes then.
    since: Option<(Instant, u64)>,
    is_behind: bool,
    holding_visits: u32,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Verdict<T> {
    /// The next visit is due after so many bytes.
    Within { room: u64 },
    /// These logs need a checkpoint. Appends wait in logs with at least `held_from` unscanned bytes.
    Behind { due: Vec<T>, held_from: Option<u64> },
}

impl Bound {
    /// Takes the number of bytes that were ever appended.
    pub(super) fn note(&mut self, appended: u64, now: Instant) {
        let (start, before) = *self.since.get_or_insert((now, appended));
        let elapsed = now.saturating_duration_since(start).max(Duration::from_secs(1));
        let rate = u128::from(appended - before) * 1000 / elapsed.as_millis();
        self.peak_rate = self.peak_rate.max(rate.try_into().unwrap_or(u64::MAX));
        if start + elapsed <= now {
            self.since = Some((now, appended));
        }
    }

    fn bytes(&self) -> u64 {
        self.peak_rate.saturating_mul(SECONDS).clamp(BYTES_MIN, BYTES_MAX)
    }

    /// Judges the logs of a core by their unscanned bytes, against a bound divided by `divisor`.
    pub(super) fn judge<T>(&mut self, mut logs: Vec<(u64, T)>, divisor: u64) -> Verdict<T> {
        let (part, total) = (self.bytes() / divisor / 16, logs.iter().map(|it| it.0).sum::<u64>());
        self.is_behind = total >= part * if self.is_behind { RESUME } else { URGENT };
        let held_from =
            (total >= part * HOLD).then(|| part * (16 - HOLD) / logs.len().max(1) as u64);
        self.holding_visits = if held_from.is_some() { self.holding_visits + 1 } else { 0 };
        if !self.is_behind {
            return Verdict::Within { room: (part * URGENT - total).min(2 * part) };
        }
        let count = LOGS_MIN.max(logs.len() / LOGS_DIVISOR);
        if let Some(bytes) = held_from.filter(|_| self.holding_visits.is_multiple_of(PATIENCE)) {
            logs.retain(|it| it.0 >= bytes);
        } else if count < logs.len() {
            logs.select_nth_unstable_by_key(count, |it| Reverse(it.0));
            logs.truncate(count);
        }
        // A checkpoint of a much smaller log would cost as much, and gain little.
        let least = held_from.unwrap_or(u64::MAX).min(total / 2 / logs.len().max(count) as u64 / 8);
        let due = logs.into_iter().filter(|it| it.0 >= least).map(|it| it.1).collect();
        Verdict::Behind { due, held_from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers `rate` bytes a second to logs of which the disk checkpoints 20 a second. Returns the
    /// most bytes that were unscanned, the bound, and the bytes that were appended.
    fn run(count: usize, rate: u64) -> (u64, u64, u64) {
        let (mut bound, start, mut logs) = (Bound::default(), Instant::now(), vec![0; count]);
        let (mut appended, mut peak, mut queue) = (0, 0, std::collections::VecDeque::new());
        for tick in 0..3000 {
            bound.note(appended, start + Duration::from_millis(20 * tick));
            let mut held = u64::MAX;
            if let Verdict::Behind { due, held_from } =
                bound.judge(logs.iter().copied().zip(0..).collect(), 1)
            {
                held = held_from.unwrap_or(held);
                let new = Vec::from_iter(due.into_iter().filter(|at: &usize| !queue.contains(at)));
                queue.extend(new);
            }
            if tick % 5 < 2
                && let Some(at) = queue.pop_front()
            {
                logs[at] = 0;
            }
            for bytes in logs.iter_mut().filter(|bytes| **bytes < held) {
                *bytes += rate / 50 / count as u64;
                appended += rate / 50 / count as u64;
            }
            peak = peak.max(logs.iter().sum());
        }
        (peak, bound.bytes(), appended)
    }

    #[test]
    fn the_bound_holds_when_the_checkpoints_cannot_keep_up_and_appends_go_on() {
        for (count, rate) in [(4, 1 << 30), (600, 1 << 30), (600, 40 << 20), (3000, 200 << 20)] {
            let (peak, bound, appended) = run(count, rate);
            assert!(peak <= bound, "{count} logs at {rate}: {peak} of {bound}");
            assert!(
                bound <= BYTES_MAX.min(rate * (SECONDS + 1)),
                "{count} logs at {rate}: {bound}"
            );
            assert!(appended > bound, "{count} logs at {rate}: {appended} appended");
        }
    }

    #[test]
    fn a_small_log_beside_large_ones_neither_waits_nor_is_checkpointed() {
        let logs = vec![(BYTES_MIN / 2, 'a'), (BYTES_MIN / 2, 'b'), (100_000, 'c')];
        let Verdict::Behind { due, held_from } = Bound::default().judge(logs, 1) else {
            panic!("the bound is reached");
        };
        assert_eq!(due, ['a', 'b']);
        assert!(held_from.is_some_and(|bytes| (100_001..BYTES_MIN / 2).contains(&bytes)));
    }

    #[test]
    fn logs_that_wait_get_their_turn_although_the_largest_never_shrink() {
        let (mut bound, hung) = (Bound::default(), (0..LOGS_MIN).map(|at| (BYTES_MIN, at)));
        let logs = Vec::from_iter(hung.chain([(BYTES_MIN / 100, LOGS_MIN)]));
        let is_due = |_: &u32| matches!(bound.judge(logs.clone(), 1), Verdict::Behind { due, .. } if due.contains(&LOGS_MIN));
        assert_eq!((1..=PATIENCE).find(is_due), Some(PATIENCE));
    }
}
