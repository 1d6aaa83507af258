//! Says which logs should advance their recovery points.

/// When a log should be checkpointed in the background (`Log::request_checkpoint`).
///
/// A restart after a crash verifies what stands above the recovery points, at about 2 GB/s a thread when it is in the page
/// cache. The bound on that is shared by the logs that have something unscanned, so that a restart stays within 0.3 s also
/// with many busy logs. Each checkpoint costs an fdatasync of data and two small files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pace {
    /// Bytes that all logs of a core together may leave unscanned.
    pub total_bytes: u64,
    /// No log is checkpointed for less than this, unless the total is exceeded...
    pub log_bytes_min: u64,
    /// ... or so many calls of [`Pace::select`] have passed.
    pub idle_calls: u32,
}

/// How many logs below the threshold are checkpointed after [`Pace::idle_calls`].
const SMALL_LOGS_MAX: usize = 128;
/// How many logs below the threshold are checkpointed at a time while the total is exceeded.
const EXCESS_LOGS_MAX: usize = 1024;
/// Under a light load, a call checkpoints this many of them,
const PACED_LOGS_MIN: usize = 32;
/// or this fraction of all logs with unscanned bytes.
const PACED_LOGS_DIVISOR: usize = 64;
/// Up to this many logs with unscanned bytes are visited at every call.
const VISITED_LOGS_MAX: usize = 1000;

/// How fast a core's logs grow. A checkpoint costs as much CPU time as scanning a megabyte, so a
/// load that is spread over many logs must not checkpoint each of them every second.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    appended_bytes: u64,
    /// The bytes that were appended between the last two calls.
    recent_bytes: u64,
    allowed_bytes: u64,
    /// No checkpoint is urgent before `appended_bytes` reaches this.
    next_visit_bytes: u64,
}

impl Load {
    /// The appends of so many calls may stay unscanned, up to this many bytes.
    const CALLS: u64 = 20;
    const BYTES_MAX: u64 = 2 << 30;

    /// The load at the next call, given all bytes that were ever appended. It falls quickly, so
    /// that an idle core is soon within [`Pace::total_bytes`] again.
    #[must_use]
    pub fn next(self, appended_bytes: u64) -> Self {
        let recent_bytes = appended_bytes.saturating_sub(self.appended_bytes);
        let allowed_bytes = recent_bytes.saturating_mul(Self::CALLS);
        Self {
            appended_bytes,
            recent_bytes,
            allowed_bytes: allowed_bytes.clamp(self.allowed_bytes / 4, Self::BYTES_MAX),
            ..self
        }
    }
}

impl Default for Pace {
    fn default() -> Self {
        Self { total_bytes: 128 << 20, log_bytes_min: 4 << 20, idle_calls: 30 }
    }
}

impl Pace {
    /// Whether this call must visit a core's logs, of which `logs` may have unscanned bytes.
    #[must_use]
    pub fn is_visit_due(&self, call: u32, load: Load, logs: usize) -> bool {
        logs <= VISITED_LOGS_MAX
            || load.appended_bytes >= load.next_visit_bytes
            || call.is_multiple_of(self.idle_calls)
    }

    /// The load after a visit that found `unscanned_bytes` in all logs.
    #[must_use]
    pub fn visited(&self, load: Load, unscanned_bytes: u64) -> Load {
        let room = self.total_bytes.saturating_sub(unscanned_bytes).min(self.log_bytes_min);
        Load { next_visit_bytes: load.appended_bytes.saturating_add(room), ..load }
    }

    /// The logs of a core whose checkpoints are due, given each with its `Log::checkpoint_bytes`.
    /// Call about once a second with a counter of the calls.
    ///
    /// Small logs may together leave as much unscanned as the load allows. Their checkpoints cover
    /// twice the recent appends, so they keep up with a load, and follow a burst at a slow pace.
    pub fn select<T>(&self, call: u32, load: Load, logs: impl Iterator<Item = (u64, T)>) -> Vec<T> {
        let mut dirty: Vec<(u64, T)> = logs.filter(|(bytes, _)| *bytes > 0).collect();
        let share = self.total_bytes / (dirty.len().max(1) as u64);
        let threshold = share.max(self.log_bytes_min);
        let large = dirty.iter().filter(|(bytes, _)| *bytes >= threshold).count();
        let small = if call.is_multiple_of(self.idle_calls.max(1)) { SMALL_LOGS_MAX } else { 0 };
        let total: u64 = dirty.iter().map(|it| it.0).filter(|bytes| *bytes < threshold).sum();
        // Going well below the total leaves room for what arrives until the next call.
        let allowed = self.total_bytes.max(load.allowed_bytes);
        let surplus = if total > allowed { total - allowed / 2 } else { 0 };
        if large + small == 0 && surplus == 0 {
            return Vec::new();
        }
        // A checkpoint takes several syncs, so the largest logs take turns.
        dirty.sort_by_key(|(bytes, _)| std::cmp::Reverse(*bytes));
        let paced = PACED_LOGS_MIN.max(dirty.len() / PACED_LOGS_DIVISOR);
        let (mut covered, mut excess) = (0, 0);
        for (bytes, _) in dirty[large..].iter().take(EXCESS_LOGS_MAX) {
            if covered >= surplus || (excess >= paced && covered / 2 >= load.recent_bytes) {
                break;
            }
            (covered, excess) = (covered + bytes, excess + 1);
        }
        dirty.into_iter().take(large + small.max(excess)).map(|(_, log)| log).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_logs_are_visited_only_when_one_can_be_due() {
        let (pace, many) = (Pace::default(), VISITED_LOGS_MAX + 1);
        let load = pace.visited(Load::default(), 0);
        assert!(!pace.is_visit_due(1, load.next(pace.log_bytes_min - 1), many));
        assert!(pace.is_visit_due(1, load.next(pace.log_bytes_min), many));
        assert!(pace.is_visit_due(1, load, VISITED_LOGS_MAX));
        assert!(pace.is_visit_due(pace.idle_calls, load, many));
        assert!(pace.is_visit_due(1, pace.visited(load, pace.total_bytes), many));
    }

    /// The checkpoints of each call for 1,000 logs that each get these appends, and the most
    /// bytes that were unscanned.
    fn checkpoints(appended_kib: impl Iterator<Item = u64>) -> (Vec<usize>, u64) {
        let (pace, mut load, mut total) = (Pace::default(), Load::default(), 0);
        let (mut logs, mut counts, mut peak) = ([0_u64; 1000], Vec::new(), 0);
        for kib in appended_kib {
            logs = logs.map(|bytes| bytes + (kib << 10));
            total += 1000 * (kib << 10);
            load = load.next(total);
            peak = peak.max(logs.iter().sum());
            let due = pace.select(1, load, logs.into_iter().zip(0..));
            due.iter().for_each(|at: &usize| logs[*at] = 0);
            counts.push(due.len());
        }
        (counts, peak)
    }

    #[test]
    fn checkpoints_follow_a_burst_slowly_and_then_end() {
        let (counts, _) = checkpoints([100; 10].into_iter().chain([0; 40]));
        assert_eq!(counts.iter().max(), Some(&PACED_LOGS_MIN));
        assert!(counts.iter().sum::<usize>() > 860 && counts.ends_with(&[0; 5]), "{counts:?}");
    }

    #[test]
    fn checkpoints_keep_up_with_a_lasting_load() {
        let (_, peak) = checkpoints([200; 200].into_iter());
        assert!(peak <= Load::BYTES_MAX + 1000 * (200 << 10), "{peak}");
    }

    #[test]
    fn a_load_allows_more_only_while_it_lasts() {
        let mut load = Load::default();
        let allowed_mb = [1, 201, 401, 401, 401].map(|appended_mb: u64| {
            load = load.next(appended_mb << 20);
            load.allowed_bytes >> 20
        });
        assert_eq!(allowed_mb, [20, 2048, 2048, 512, 128]);
    }
}
