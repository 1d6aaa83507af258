//! How many unscanned bytes a core may have in a log directory, and what it does near that bound.
//! It does no IO.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The bound is what the core appends in this many seconds at its highest rate, within these limits.
const SECONDS: u64 = 30;
const BYTES_MIN: u64 = 512 << 20;
const BYTES_MAX: u64 = 2 << 30;
/// In sixteenths of the bound: urgent checkpoints end below the first and begin at the second. From
/// the third on, each log gets an equal share of the rest, and its further appends wait.
const RESUME: u64 = 11;
const URGENT: u64 = 12;
const HOLD: u64 = 14;
/// At most so many logs are checkpointed at a time, or this fraction of them if that is more.
const LOGS_MAX: usize = 64;
const LOGS_DIVISOR: usize = 64;

/// How fast a core has appended.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rate {
    /// The most bytes in a second.
    peak: u64,
    /// When the current measurement began, and the appended bytes then.
    since: Option<(Instant, u64)>,
}

impl Rate {
    /// Takes the number of bytes that were ever appended.
    pub(super) fn note(&mut self, appended: u64, now: Instant) {
        let (start, before) = *self.since.get_or_insert((now, appended));
        let elapsed = now.saturating_duration_since(start).max(Duration::from_secs(1));
        let rate = u128::from(appended - before) * 1000 / elapsed.as_millis();
        self.peak = self.peak.max(rate.try_into().unwrap_or(u64::MAX));
        if start + elapsed <= now {
            self.since = Some((now, appended));
        }
    }

    pub(super) fn bound(&self) -> u64 {
        self.peak.saturating_mul(SECONDS).clamp(BYTES_MIN, BYTES_MAX)
    }
}

/// A log directory whose checkpoints are behind.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The shares apply once the core has appended this many bytes in all.
    shares_from: u64,
    share: u64,
    /// The unscanned bytes of each log when the shares began to apply to it, or after its checkpoint.
    baselines: BTreeMap<u32, u64>,
    has_waits: bool,
}

impl Backlog {
    /// Whether an append of `bytes` to a log must wait, when the core has appended so much.
    pub(super) fn holds(
        &mut self,
        appended: u64,
        (log, unscanned): (u32, u64),
        bytes: u64,
    ) -> bool {
        if appended < self.shares_from {
            return false;
        }
        let baseline = self.baselines.entry(log).or_insert(unscanned);
        *baseline = unscanned.min(*baseline);
        let holds = unscanned + bytes > *baseline + self.share;
        self.has_waits |= holds;
        holds
    }

    /// Whether an append has waited since the shares began to apply.
    pub(super) fn has_waits(&self) -> bool {
        self.has_waits
    }
}

#[derive(Debug)]
pub(super) enum Verdict<T> {
    /// The next visit is due after so many bytes.
    Within { room: u64 },
    /// These logs need a checkpoint.
    Behind { due: Vec<T>, backlog: Backlog },
}

/// The bytes after which a directory with `total` unscanned bytes must be judged again.
pub(super) fn room(bound: u64, total: u64) -> u64 {
    (bound / 16 * URGENT).saturating_sub(total).min(bound / 8)
}

/// Judges the logs of a directory by their unscanned bytes.
pub(super) fn judge<T>(
    earlier: Option<Backlog>,
    (bound, appended): (u64, u64),
    mut logs: Vec<(u64, T)>,
) -> Verdict<T> {
    let (part, total) = (bound / 16, logs.iter().map(|it| it.0).sum::<u64>());
    if total < part * if earlier.is_some() { RESUME } else { URGENT } {
        return Verdict::Within { room: room(bound, total) };
    }
    let backlog = Backlog {
        shares_from: appended + (part * HOLD).saturating_sub(total),
        share: part * (16 - HOLD) / logs.len().max(1) as u64,
        ..earlier.filter(|_| total >= part * HOLD).unwrap_or_default()
    };
    let count = LOGS_MAX.max(logs.len() / LOGS_DIVISOR);
    if count < logs.len() {
        logs.select_nth_unstable_by_key(count, |it| Reverse(it.0));
        logs.truncate(count);
    }
    // The first checkpoints end sooner if no more share the disk than are needed.
    logs.sort_unstable_by_key(|it| Reverse(it.0));
    let mut covered = 0;
    let is_needed = |(bytes, _): &(u64, T)| {
        covered += bytes;
        covered - bytes < part
    };
    Verdict::Behind {
        due: logs.into_iter().take_while(is_needed).map(|it| it.1).collect(),
        backlog,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Offers `bytes_per_second` in batches to logs of which the disk checkpoints 20 a second, beside
    /// a light log that must never wait. Returns the most bytes that were unscanned, the bound, and
    /// the bytes that were appended.
    fn run(count: u32, bytes_per_second: u64, batch: u64) -> (u64, u64, u64) {
        let (mut rate, start, mut logs) =
            (Rate::default(), Instant::now(), vec![0; count as usize + 1]);
        let (mut appended, mut peak, mut queue, mut backlog) = (0, 0, VecDeque::new(), None);
        let mut turns = (0..count).cycle();
        for tick in 0..3000 {
            rate.note(appended, start + Duration::from_millis(20 * tick));
            let all = logs.iter().copied().zip(0_usize..).collect();
            if let Verdict::Behind { due, backlog: next } =
                judge(backlog.take(), (rate.bound(), appended), all)
            {
                backlog = Some(next);
                queue.extend(Vec::from_iter(due.into_iter().filter(|at| !queue.contains(at))));
            }
            if let Some(at) = queue.pop_front_if(|_| tick % 5 < 2) {
                logs[at] = 0;
            }
            let batches = usize::try_from(bytes_per_second / 50 / batch).expect("few");
            for (log, bytes) in
                turns.by_ref().take(batches).map(|log| (log, batch)).chain([(count, 200)])
            {
                let unscanned = &mut logs[log as usize];
                let holds = |it: &mut Backlog| it.holds(appended, (log, *unscanned), bytes);
                if backlog.as_mut().is_some_and(holds) {
                    assert_ne!(log, count, "the light log waits at tick {tick}");
                } else {
                    (*unscanned, appended) = (*unscanned + bytes, appended + bytes);
                }
            }
            peak = peak.max(logs.iter().sum());
        }
        (peak, rate.bound(), appended)
    }

    #[test]
    fn the_bound_holds_when_the_checkpoints_cannot_keep_up_and_appends_go_on() {
        let loads = [
            (4, 1 << 30, 1 << 20),
            (600, 1 << 30, 100_000),
            (600, 40 << 20, 16_000),
            (3000, 200 << 20, 1 << 20),
        ];
        for load @ (count, bytes_per_second, batch) in loads {
            let (peak, bound, appended) = run(count, bytes_per_second, batch);
            assert!(
                peak <= bound && appended > bound,
                "{load:?}: {peak} of {bound}, {appended} appended"
            );
            assert!(bound <= BYTES_MAX.min(bytes_per_second * (SECONDS + 1)), "{load:?}: {bound}");
        }
    }

    #[test]
    fn only_the_largest_logs_are_checkpointed() {
        let small = std::iter::repeat_n((BYTES_MIN / 100, 'c'), 80);
        let logs = small.chain([(BYTES_MIN / 25, 'b'), (BYTES_MIN / 20, 'a')]).collect();
        assert!(
            matches!(judge(None, (BYTES_MIN, 0), logs), Verdict::Behind { due, .. } if due == ['a', 'b'])
        );
    }
}
