//! A metadata log in memory, for tests: what was not flushed is lost by [`MemoryLog::crash`].

#![cfg(test)]

use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use protocol_compat::batch::{BatchHeader, BatchIter};
use protocol_compat::ids::{LeaderEpoch, Offset};

use super::log_port::LogPort;
use super::quorum::messages::LogEnd;
use super::syncer::Wake;
use crate::error::ControllerError;

#[derive(Default)]
struct Waker(Option<Wake>);

impl fmt::Debug for Waker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Waker")
    }
}

#[derive(Debug, Default)]
struct State {
    start: i64,
    end: i64,
    batches: Vec<(BatchHeader, Bytes)>,
    flushed: usize,
    fail: bool,
    /// Flushes take until [`MemoryLog::end_flushes`].
    is_slow: bool,
    waker: Waker,
    flushes: usize,
}

/// A handle to the one log; clones share it, so that a test can open it again.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryLog {
    state: Arc<Mutex<State>>,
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

    /// All flushes end.
    pub(crate) fn end_flushes(&self) {
        self.with(|state| {
            (state.is_slow, state.flushed) = (false, state.batches.len());
            state.waker.0.as_ref().expect("syncs are apart")(Box::new(|| ()));
        });
    }

    /// Flushes that did work so far.
    pub(crate) fn flushes(&self) -> usize {
        self.with(|state| state.flushes)
    }
}

impl LogPort for MemoryLog {
    fn start(&self) -> Offset {
        self.with(|state| Offset(state.start))
    }

    fn end(&self) -> Offset {
        self.with(|state| Offset(state.end))
    }

    fn epoch_ends(&self, from: Offset) -> Vec<LogEnd> {
        self.with(|state| {
            let mut ends: Vec<LogEnd> = Vec::new();
            let batches = state.batches.iter().filter(|(header, _)| header.last_offset() >= from);
            for (header, _) in batches {
                let epoch = header.partition_leader_epoch;
                ends.retain(|end| end.epoch != epoch);
                ends.push(LogEnd { epoch, offset: header.next_offset() });
            }
            ends
        })
    }

    fn size_bytes(&self) -> u64 {
        self.with(|state| state.batches.iter().map(|(_, bytes)| bytes.len() as u64).sum())
    }

    fn read(&mut self, from: Offset) -> Result<Bytes, ControllerError> {
        Ok(self.with(|state| {
            let rest = state.batches.iter().filter(|(header, _)| header.last_offset() >= from);
            rest.flat_map(|(_, bytes)| bytes.to_vec()).collect::<Vec<_>>().into()
        }))
    }

    fn start_epoch(&mut self, _epoch: LeaderEpoch) {}

    fn append(
        &mut self,
        batch: Bytes,
        _epoch: LeaderEpoch,
        _now_ms: i64,
    ) -> Result<(), ControllerError> {
        self.with(|state| {
            let header = BatchHeader::parse(&batch).expect("a batch");
            assert_eq!(header.base_offset.0, state.end);
            state.end = header.next_offset().0;
            state.batches.push((header, batch));
        });
        Ok(())
    }

    fn append_replicated(&mut self, batches: Bytes, now_ms: i64) -> Result<(), ControllerError> {
        for batch in BatchIter::new(&batches) {
            let batch = batch.expect("a batch");
            self.append(Bytes::copy_from_slice(batch.bytes), LeaderEpoch(0), now_ms)?;
        }
        Ok(())
    }

    fn truncate(&mut self, end: Offset) -> Result<(), ControllerError> {
        self.with(|state| {
            state.batches.retain(|(header, _)| header.last_offset() < end);
            state.flushed = state.flushed.min(state.batches.len());
            state.end = state.batches.last().map_or(state.start, |(h, _)| h.next_offset().0);
        });
        Ok(())
    }

    fn write(&mut self) -> Result<(), ControllerError> {
        Ok(())
    }

    fn flush(&mut self) -> Result<(), ControllerError> {
        self.with(|state| {
            if state.fail {
                return Err(ControllerError::Io {
                    attempt: "flush".to_owned(),
                    source: std::io::Error::other("planted"),
                });
            }
            if state.is_slow {
                return Ok(());
            }
            state.flushes += usize::from(state.flushed != state.batches.len());
            state.flushed = state.batches.len();
            Ok(())
        })
    }

    fn flushed(&mut self) -> Result<Offset, ControllerError> {
        Ok(self.with(|state| match state.flushed.checked_sub(1) {
            Some(last) => state.batches[last].0.next_offset(),
            None => Offset(state.start),
        }))
    }

    fn sync_apart(&mut self, wake: Wake) {
        self.with(|state| state.waker.0 = Some(wake));
    }

    fn trim(&mut self, start: Offset, _now_ms: i64) -> Result<(), ControllerError> {
        self.with(|state| {
            let before = state.batches.len();
            state.batches.retain(|(header, _)| header.last_offset() >= start);
            state.flushed -= before - state.batches.len();
            state.start = start.0;
        });
        Ok(())
    }

    fn reset(&mut self, start: Offset) -> Result<(), ControllerError> {
        self.with(|state| {
            *state = State { start: start.0, end: start.0, ..State::default() };
        });
        Ok(())
    }

    fn tick(&mut self, _now_ms: i64) -> Result<(), ControllerError> {
        Ok(())
    }

    fn close(mut self: Box<Self>) -> Result<(), ControllerError> {
        self.flush()
    }
}
