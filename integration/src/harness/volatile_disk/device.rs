//! A disk from one power-on to the next cut: which requests succeed, fail or never complete.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::cache::Cache;
use crate::harness::fuse::Disk;

/// How long a cut waits for a suitable flush. An idle disk gets none.
const FLUSH_WAIT: Duration = Duration::from_millis(200);

/// A request that a [`super::VolatileDisk`] can fail.
#[derive(Clone, Copy, Debug)]
pub enum DiskRequest<'a> {
    /// If it fails, any of its sectors may still be written.
    Write {
        /// The position on the disk, in bytes.
        position: usize,
        /// The data.
        bytes: &'a [u8],
    },
    /// If it fails, the earlier writes stay in the cache.
    Flush,
}

impl DiskRequest<'_> {
    /// Whether this write begins a block of ext4's journal or a record of XFS's log.
    #[must_use]
    pub fn is_file_system_journal(&self) -> bool {
        let magics = [0xc03b_3998_u32, 0xfeed_babe].map(u32::to_be_bytes);
        matches!(self, Self::Write { bytes, .. } if magics.iter().any(|it| bytes.starts_with(it)))
    }
}

pub(super) type Fault = Box<dyn FnMut(DiskRequest<'_>) -> bool + Send>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Power {
    On,
    /// The next flush of at least so many bytes cuts it.
    Failing(usize),
    /// Requests wait, as no program outlives a real cut to see an error.
    Off,
}

/// Shared by the thread that serves the kernel and the one that runs the test.
pub(super) struct Device {
    size: usize,
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    /// `None` after [`Device::remove`].
    cache: Option<Cache>,
    power: Power,
    fault: Option<Fault>,
    failed: usize,
}

impl State {
    fn fails(&mut self, request: DiskRequest<'_>) -> bool {
        let fails = self.fault.as_mut().is_some_and(|fault| fault(request));
        self.failed += usize::from(fails);
        fails
    }
}

impl Device {
    pub(super) fn new(cache: Cache) -> Self {
        let size = cache.size();
        let state = State { cache: Some(cache), power: Power::On, fault: None, failed: 0 };
        Self { size, state: Mutex::new(state), changed: Condvar::new() }
    }

    pub(super) fn set_fault(&self, fault: Fault) {
        self.lock().fault = Some(fault);
    }

    pub(super) fn failed(&self) -> usize {
        self.lock().failed
    }

    /// Cuts the power just before a flush, when the cache is fullest.
    pub(super) fn cut(&self) {
        let mut state = self.lock();
        state.power = Power::Failing(state.cache.as_mut().map_or(0, Cache::draw_unflushed_bytes));
        let waited =
            self.changed.wait_timeout_while(state, FLUSH_WAIT, |it| it.power != Power::Off);
        waited.unwrap_or_else(PoisonError::into_inner).0.power = Power::Off;
    }

    /// Takes the contents. All waiting and later requests fail.
    pub(super) fn remove(&self) -> Option<Cache> {
        let mut state = self.lock();
        state.fault = None;
        self.changed.notify_all();
        state.cache.take()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn await_power<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        let is_off = |state: &mut State| state.power == Power::Off && state.cache.is_some();
        self.changed.wait_while(state, is_off).unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk for Device {
    fn size(&self) -> usize {
        self.size
    }

    fn read(&self, position: usize, size: usize) -> Option<Vec<u8>> {
        Some(self.await_power(self.lock()).cache.as_ref()?.read(position, size).to_vec())
    }

    fn write(&self, position: usize, bytes: &[u8]) -> bool {
        let mut state = self.await_power(self.lock());
        let fails = state.fails(DiskRequest::Write { position, bytes });
        let Some(cache) = &mut state.cache else { return false };
        if fails {
            cache.write_partly(position, bytes);
        } else {
            cache.write(position, bytes);
        }
        !fails
    }

    fn flush(&self) -> bool {
        let mut state = self.lock();
        if let (Power::Failing(bytes), Some(cache)) = (state.power, &state.cache)
            && cache.unflushed_bytes() >= bytes
        {
            state.power = Power::Off;
            self.changed.notify_all();
        }
        let mut state = self.await_power(state);
        !state.fails(DiskRequest::Flush) && state.cache.as_mut().map(Cache::flush).is_some()
    }
}
