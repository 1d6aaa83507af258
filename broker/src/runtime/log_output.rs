//! Writes the log to standard output from its own thread, so that a blocked reader stalls no task.
//!
//! A thread that logs waits briefly for its line, so a line normally precedes the response that
//! follows it, and survives a kill. That wait has a budget. Lines then queue up to a bound, and
//! further lines are dropped and counted.

use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use super::clock::monotonic;
use super::lock;
use super::tasks::{self, Task};

const QUEUED_BYTES_MAX: usize = 4 << 20;
/// The time that all threads together may wait for their lines in one burst.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// They may wait for one part in this many of the elapsed time.
const WAIT_SHARE: u32 = 100;
/// A flush gives up when the reader has taken nothing for this long.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The most bytes in one write, so that a slow reader shows progress.
const WRITE_BYTES_MAX: usize = 4 << 10;

static OUTPUT: OnceLock<Output> = OnceLock::new();

struct Output {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    pending: Vec<u8>,
    queued_bytes: u64,
    written_bytes: u64,
    dropped_lines: u64,
    /// When the whole budget for waits is available again.
    refilled_at: Option<Instant>,
    /// A wait has timed out, and the queue has not been empty since.
    is_behind: bool,
}

/// Starts the thread. Only the first call in a process has an effect.
pub(crate) fn start(out: impl Write + Send + 'static) -> io::Result<()> {
    let new = Output { state: Mutex::default(), queued: Condvar::new(), written: Condvar::new() };
    if OUTPUT.set(new).is_ok() {
        protocol_compat::threads::spawn("log-output", None, move || OUTPUT.wait().run(out))?;
    }
    Ok(())
}

/// Waits until the queued lines are written. Returns false if the reader is blocked.
pub(crate) fn flush() -> bool {
    let Some(output) = OUTPUT.get() else { return true };
    let mut state = lock(&output.state);
    let end = state.queued_bytes;
    while state.written_bytes < end {
        let next = state.written_bytes + 1;
        state = output.wait(state, next, FLUSH_TIMEOUT);
        if state.written_bytes < next {
            return false;
        }
    }
    true
}

/// As [`flush`], but gives up soon even if the reader is only slow.
pub(crate) fn flush_briefly() {
    if let Some(output) = OUTPUT.get() {
        let state = lock(&output.state);
        let end = state.queued_bytes;
        drop(output.wait(state, end, FLUSH_TIMEOUT));
    }
}

pub(crate) fn dropped_lines() -> u64 {
    OUTPUT.get().map_or(0, |output| lock(&output.state).dropped_lines)
}

/// Takes one whole line with each write.
pub(crate) struct Lines;

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(output) = OUTPUT.get() {
            output.push(line);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Output {
    fn wait<'a>(
        &self,
        state: MutexGuard<'a, State>,
        end: u64,
        timeout: Duration,
    ) -> MutexGuard<'a, State> {
        let waited = self.written.wait_timeout_while(state, timeout, |it| it.written_bytes < end);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    fn push(&self, line: &[u8]) {
        let (mut state, now) = (lock(&self.state), monotonic());
        if state.pending.len() >= QUEUED_BYTES_MAX {
            state.dropped_lines += 1;
            return;
        }
        state.pending.extend_from_slice(line);
        state.queued_bytes += line.len() as u64;
        self.queued.notify_one();
        let refilled_at = |state: &State| state.refilled_at.map_or(now, |at| at.max(now));
        let budget = WAIT_MAX.saturating_sub((refilled_at(&state) - now) / WAIT_SHARE);
        if state.is_behind || budget.is_zero() {
            return;
        }
        let end = state.queued_bytes;
        state = self.wait(state, end, budget);
        state.is_behind |= state.written_bytes < end;
        state.refilled_at =
            Some(refilled_at(&state) + (monotonic() - now).min(budget) * WAIT_SHARE);
    }

    fn run(&self, mut out: impl Write) {
        let mut reported = 0;
        loop {
            let is_idle = |state: &mut State| {
                state.is_behind &= !state.pending.is_empty();
                state.pending.is_empty()
            };
            let waited = self.queued.wait_while(lock(&self.state), is_idle);
            let mut state = waited.unwrap_or_else(PoisonError::into_inner);
            let (batch, dropped) = (std::mem::take(&mut state.pending), state.dropped_lines);
            // This thread must not wait for its own line.
            state.is_behind |= dropped > reported;
            drop(state);
            if let count @ 1.. = dropped - std::mem::replace(&mut reported, dropped) {
                tracing::warn!(count, "dropped log lines: standard output was blocked");
            }
            let mut rest = &batch[..];
            while let Some(lines) = rest.split_off(..whole_lines(rest)).filter(|it| !it.is_empty())
            {
                // A closed or full output loses the lines, and nothing could report that.
                tasks::run_job(Task::LogOutput, || out.write_all(lines), drop);
                lock(&self.state).written_bytes += lines.len() as u64;
                self.written.notify_all();
            }
        }
    }
}

/// The size of the next write. A line is never split, because other processes may share the pipe.
pub(super) fn whole_lines(text: &[u8]) -> usize {
    let is_end = |byte: &u8| *byte == b'\n';
    let last = text[..text.len().min(WRITE_BYTES_MAX)].iter().rposition(is_end);
    last.or_else(|| text.iter().position(is_end)).map_or(text.len(), |at| at + 1)
}
