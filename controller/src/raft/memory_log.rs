//! A metadata log in memory, for tests: what was not flushed is lost by [`MemoryLog::crash`].

#![cfg(test)]

use std::ops::Range;
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;
use protocol_compat::batch::{BatchHeader, BatchIter};
use protocol_compat::ids::Offset;

use super::log_port::LogPort;
use super::quorum::messages::LogEnd;
use crate::error::ControllerError;

#[derive(Debug, Default)]
struct State {
    start: i64,
    end: i64,
    batches: Vec<(BatchHeader, Bytes)>,
    flushed: usize,
    fail: bool,
    /// Flushes take until [`MemoryLog::end_flushes`].
    is_slow: bool,
    is_flushing: bool,
    flushes: usize,
}

/// A handle to the one log; clones share it, so that a test can open it again.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryLog {
    state: Arc<Mutex<State>>,
    changed: Arc<Condvar>,
}

impl MemoryLog {
    fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.state.lock().expect("tests do not poison it"))
    }

    /// Drops what was not flushed.
    pub(crate) fn crash(&self) {
        self.with(|state| {
            let flushed = state.flushed;
            state.batches.truncate(flushed);
            state.end = state.batches.last().map_or(state.start, |(h, _)| h.next_offset().0);
        });
    }

    /// Whether flushes fail from now on.
    pub(crate) fn fail_flushes(&self, fail: bool) {
        self.with(|state| state.fail = fail);
    }

    /// Flushes do not end from now on.
    pub(crate) fn slow_flushes(&self) {
        self.with(|state| state.is_slow = true);
    }

    /// Blocks until a slow flush has begun.
    pub(crate) fn await_flush(&self) {
        let state = self.state.lock().expect("tests do not poison it");
        drop(self.changed.wait_while(state, |state| !state.is_flushing));
    }

    /// All flushes end.
    pub(crate) fn end_flushes(&self) {
        self.with(|state| state.is_slow = false);
        self.changed.notify_all();
    }

    pub(crate) fn start(&self) -> Offset {
        self.with(|state| Offset(state.start))
    }

    /// Flushes that did work so far.
    pub(crate) fn flushes(&self) -> usize {
        self.with(|state| state.flushes)
    }
}

impl LogPort for MemoryLog {
    fn range(&mut self) -> Result<Range<Offset>, ControllerError> {
        Ok(self.with(|state| Offset(state.start)..Offset(state.end)))
    }

    fn size_bytes(&mut self) -> Result<u64, ControllerError> {
        Ok(self.with(|state| state.batches.iter().map(|(_, bytes)| bytes.len() as u64).sum()))
    }

    fn read(&mut self, from: Offset) -> Result<Bytes, ControllerError> {
        Ok(self.with(|state| {
            let rest = state.batches.iter().filter(|(header, _)| header.last_offset() >= from);
            rest.flat_map(|(_, bytes)| bytes.to_vec()).collect::<Vec<_>>().into()
        }))
    }

    fn append(&mut self, batches: &Bytes, _now_ms: i64) -> Result<(), ControllerError> {
        self.with(|state| {
            for batch in BatchIter::new(batches).map(|batch| batch.expect("a batch")) {
                assert_eq!(batch.header.base_offset.0, state.end);
                state.end = batch.header.next_offset().0;
                state.batches.push((batch.header, batches.slice_ref(batch.bytes)));
            }
        });
        Ok(())
    }

    fn truncate(&mut self, end: LogEnd) -> Result<(), ControllerError> {
        self.with(|state| {
            state.batches.retain(|(header, _)| header.last_offset() < end.offset);
            state.flushed = state.flushed.min(state.batches.len());
            state.end = state.batches.last().map_or(state.start, |(h, _)| h.next_offset().0);
        });
        Ok(())
    }

    fn flush(&mut self, _end: LogEnd) -> Result<(), ControllerError> {
        let mut state = self.state.lock().expect("tests do not poison it");
        state.is_flushing = true;
        self.changed.notify_all();
        drop(self.changed.wait_while(state, |state| state.is_slow));
        self.with(|state| {
            state.is_flushing = false;
            if state.fail {
                return Err(ControllerError::Io {
                    attempt: "flush".to_owned(),
                    source: std::io::Error::other("planted"),
                });
            }
            state.flushes += usize::from(state.flushed != state.batches.len());
            state.flushed = state.batches.len();
            Ok(())
        })
    }

    fn trim(&mut self, start: Offset, _now_ms: i64) -> Result<(), ControllerError> {
        self.with(|state| {
            state.batches.retain(|(header, _)| header.last_offset() >= start);
            state.flushed = state.batches.len();
            state.start = start.0;
        });
        Ok(())
    }

    fn reset(&mut self, start: LogEnd) -> Result<(), ControllerError> {
        self.with(|state| {
            *state = State { start: start.offset.0, end: start.offset.0, ..State::default() };
        });
        Ok(())
    }

    fn tick(&mut self, _now_ms: i64) -> Result<(), ControllerError> {
        Ok(())
    }

    fn close(&mut self) -> Result<(), ControllerError> {
        Ok(())
    }
}
