//! Decides which windows to load for a request, once it has visited the partitions of a core.
//!
//! A window that is evicted before a consumer takes it was downloaded in vain. A request therefore
//! has no more windows in progress than its next response can hold, and they take only spare memory.
//! A request with nothing to return or to wait for gets one window in any case.

use std::rc::Rc;

use super::memory;
use super::windows::{Load, Window};
use crate::core::Core;

/// Even a request for small responses loads this much at a time, to hide the store's latency.
const ALLOWANCE_BYTES_MIN: u64 = 16 << 20;

/// What one request has found in the windows of a core, and what it lacks.
#[derive(Debug)]
pub(crate) struct Demand {
    max_bytes: u64,
    served_bytes: u64,
    /// The windows that are loading or hold records for the request.
    windows: Vec<Rc<Window>>,
    /// The loads at the request's offsets, and those that follow a window that it was served from.
    missing: Vec<Load>,
    missing_bytes: u64,
    ahead: Vec<Load>,
}

impl Demand {
    /// `max_bytes` is the limit of the response.
    pub(crate) fn new(max_bytes: u32) -> Self {
        let (served_bytes, windows, missing, missing_bytes, ahead) = Default::default();
        Self { max_bytes: max_bytes.into(), served_bytes, windows, missing, missing_bytes, ahead }
    }

    fn allowance(&self) -> u64 {
        self.max_bytes.max(ALLOWANCE_BYTES_MIN)
    }

    pub(super) fn note_window(&mut self, window: &Rc<Window>) {
        self.windows.push(Rc::clone(window));
    }

    pub(super) fn note_served(&mut self, bytes: u32) {
        self.served_bytes += u64::from(bytes);
    }

    pub(super) fn note_missing(&mut self, load: Load) {
        if self.missing_bytes < self.allowance() {
            self.missing_bytes += u64::from(load.bytes());
            self.missing.push(load);
        }
    }

    pub(super) fn note_ahead(&mut self, load: Load) {
        self.ahead.push(load);
    }

    /// Starts the loads that the request and the memory have room for.
    pub(crate) fn start_loads(mut self, core: &Core) {
        if self.missing.is_empty() && self.ahead.is_empty() {
            return;
        }
        let is_waiting = self.windows.iter().any(|it| it.is_loading());
        let mut needs_one = self.served_bytes == 0 && !is_waiting;
        let unserved = self.windows.iter().map(|it| u64::from(it.unserved_bytes())).sum();
        let mut room = self.allowance().saturating_sub(unserved);
        // Each core serves up to the response's limit, and the consumer asks again for the excess.
        if self.served_bytes * core.shared.placement.count() as u64 <= self.max_bytes {
            self.windows.retain(|it| !it.is_spent());
        }
        let mut has_reclaimed = false;
        for load in self.missing.into_iter().chain(self.ahead) {
            let is_needed = std::mem::take(&mut needs_one);
            if room == 0 && !is_needed {
                return;
            }
            let mut permit = memory::spare(core, load.bytes());
            if permit.is_none() && !std::mem::replace(&mut has_reclaimed, true) {
                memory::reclaim(core, &self.windows);
                permit = memory::spare(core, load.bytes());
            }
            if permit.is_none() && !is_needed {
                return;
            }
            room = room.saturating_sub(load.bytes().into());
            load.start(permit);
        }
    }
}
