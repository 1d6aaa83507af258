//! Tracks the running tasks of a node, and finds those that make no progress.
//!
//! Time is counted in samples, so a pause of the whole process stalls no task.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kelda_client::admin::Severity;

use super::Task;
use crate::runtime::clock::monotonic;
use crate::runtime::lock;
use crate::runtime::thread_clock::ThreadClock;

/// Longer than the default timeouts of requests to other nodes.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a failure that the node has survived stays in its health report.
const FAILURE_REPORTED_FOR: Duration = Duration::from_secs(600);

/// The lock is taken when a tracked task starts or ends, and never to poll one.
#[derive(Debug, Default)]
pub(crate) struct Supervisor(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    running: BTreeMap<u64, Entry>,
    started: u64,
    stalled: BTreeMap<Task, Stall>,
    /// The number of failures, and the time of the last one.
    failures: BTreeMap<Task, (u64, Instant)>,
    sampled: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    task: Task,
    was_polled: Arc<AtomicBool>,
    /// The thread of a blocking job, and its CPU time at the last sample.
    thread: Option<ThreadClock>,
    cpu_time: Option<Duration>,
    silence: Duration,
}

/// The stalled tasks of one kind.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Stall {
    pub(crate) count: usize,
    pub(crate) longest: Duration,
}

/// Keeps a task under supervision until it is dropped.
pub(super) struct Tracked {
    supervisor: &'static Supervisor,
    id: u64,
    was_polled: Arc<AtomicBool>,
}

impl Tracked {
    #[inline]
    pub(super) fn note_poll(&self) {
        self.was_polled.store(true, Ordering::Relaxed);
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        lock(&self.supervisor.0).running.remove(&self.id);
    }
}

impl Entry {
    /// Returns how long the task has made no progress.
    fn sample(&mut self) -> Duration {
        let before = std::mem::replace(&mut self.cpu_time, self.thread.and_then(ThreadClock::read));
        let has_run = self.was_polled.swap(false, Ordering::Relaxed) || self.cpu_time != before;
        self.silence = if has_run { Duration::ZERO } else { self.silence + SAMPLE_INTERVAL };
        self.silence
    }
}

impl Supervisor {
    pub(super) fn track(&'static self, task: Task, thread: Option<ThreadClock>) -> Tracked {
        let was_polled = Arc::new(AtomicBool::new(true));
        let entry = Entry {
            task,
            was_polled: Arc::clone(&was_polled),
            thread,
            cpu_time: None,
            silence: Duration::ZERO,
        };
        let mut state = lock(&self.0);
        state.started += 1;
        let id = state.started;
        state.running.insert(id, entry);
        Tracked { supervisor: self, id, was_polled }
    }

    pub(super) fn note_failure(&self, task: Task) {
        let (mut state, now) = (lock(&self.0), monotonic());
        let (count, last) = state.failures.entry(task).or_insert((0, now));
        (*count, *last) = (*count + 1, now);
    }

    /// Samples the tasks until it is dropped.
    pub(crate) async fn run(&self) {
        struct Sampling<'a>(&'a Supervisor);
        impl Drop for Sampling<'_> {
            fn drop(&mut self) {
                lock(&self.0.0).sampled = None;
            }
        }
        let _sampling = Sampling(self);
        loop {
            self.sample();
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    pub(crate) fn sample(&self) {
        let (mut state, mut stalled) = (lock(&self.0), BTreeMap::<_, Stall>::new());
        for entry in state.running.values_mut() {
            if entry.sample() >= STALL_TIMEOUT {
                let stall = stalled.entry(entry.task).or_default();
                *stall =
                    Stall { count: stall.count + 1, longest: stall.longest.max(entry.silence) };
            }
        }
        state.sampled = Some(monotonic());
        let before = std::mem::replace(&mut state.stalled, stalled.clone());
        drop(state);
        let seconds = STALL_TIMEOUT.as_secs();
        for task in stalled.keys().filter(|task| !before.contains_key(task)) {
            if task.stall_severity() == Severity::Warning {
                tracing::warn!(%task, seconds, "task stalled");
            } else {
                tracing::error!(%task, seconds, "task stalled");
            }
        }
        for task in before.keys().filter(|task| !stalled.contains_key(task)) {
            tracing::info!(%task, "task resumed");
        }
    }

    pub(crate) fn stalled(&self) -> BTreeMap<Task, Stall> {
        let state = lock(&self.0);
        let mut stalled = state.stalled.clone();
        // The sampling task cannot report its own stall.
        let silence = state.sampled.map(|at| monotonic().saturating_duration_since(at));
        if let Some(longest) = silence.filter(|it| *it >= STALL_TIMEOUT) {
            stalled.insert(Task::Supervisor, Stall { count: 1, longest });
        }
        stalled
    }

    pub(crate) fn failure_count(&self, task: Task) -> u64 {
        lock(&self.0).failures.get(&task).map_or(0, |(count, _)| *count)
    }

    /// The kinds that have failed recently, with the time since then.
    pub(crate) fn recent_failures(&self) -> Vec<(Task, Duration)> {
        let (state, now) = (lock(&self.0), monotonic());
        let ages = state
            .failures
            .iter()
            .map(|(task, (_, at))| (*task, now.saturating_duration_since(*at)));
        ages.filter(|(_, age)| *age < FAILURE_REPORTED_FOR).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_job_is_not_stalled_while_its_thread_runs() {
        let supervisor: &Supervisor = Box::leak(Box::default());
        let _running = supervisor.track(Task::Scan, ThreadClock::current());
        let silent = supervisor.track(Task::Upload, None);
        let stalled_after = |samples| {
            (0..samples).for_each(|_| supervisor.sample());
            Vec::from_iter(supervisor.stalled().into_keys())
        };
        assert_eq!(stalled_after(45), []);
        assert_eq!(stalled_after(1), [Task::Upload]);
        silent.note_poll();
        assert_eq!(stalled_after(45), []);
    }
}
