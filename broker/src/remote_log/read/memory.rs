//! The memory for a core's windows, and which windows give it up.

use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::windows::{IDLE, Window};
use crate::core::Core;
use crate::remote_log::error::Error;
use crate::runtime::budget::Kind;
use crate::runtime::clock::monotonic;

const WINDOW_BYTES: std::ops::RangeInclusive<u32> = 256 << 10..=8 << 20;
/// A window that no request has asked for in this time yields to a reader that has no window.
const IDLE_UNDER_PRESSURE: Duration = Duration::from_secs(1);
const EVICTION_PAUSE: Duration = Duration::from_millis(20);

/// Windows get half of the core's read-ahead share, so that local cold reads keep the other half.
fn memory(core: &Core) -> &(Arc<Semaphore>, u32) {
    core.remote_logs.reads.memory.get_or_init(|| {
        let bytes = core.shared.memory.limit(Kind::ReadAhead) / 2 / core.shared.placement.count();
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).clamp(64, 1 << 20);
        (Arc::new(Semaphore::new(kib as usize)), kib)
    })
}

/// The size of a window for a request with this limit for the partition.
pub(super) fn window_bytes(core: &Core, limit: u32) -> u32 {
    limit.clamp(*WINDOW_BYTES.start(), *WINDOW_BYTES.end()).min(memory(core).1 << 8)
}

/// A window that exceeds all the memory is loaded alone.
pub(super) fn permits_for(core: &Core, bytes: u32) -> u32 {
    (bytes >> 10).min(memory(core).1)
}

/// Takes free memory, but leaves a quarter for the readers that have no window.
pub(super) fn spare(core: &Core, bytes: u32) -> Option<OwnedSemaphorePermit> {
    let (free, total) = memory(core);
    let is_spare = free.available_permits() >= ((bytes >> 10) + total / 4) as usize;
    is_spare.then(|| Arc::clone(free).try_acquire_many_owned(bytes >> 10).ok())?
}

/// Releases the windows that were served or that their readers have left, except `kept`.
pub(super) fn reclaim(core: &Core, kept: &[Rc<Window>]) {
    let (kept, now): (BTreeSet<_>, _) = (kept.iter().map(Rc::as_ptr).collect(), core.now());
    for window in core.remote_logs.reads.windows.borrow().values().flatten() {
        if (window.is_spent() || window.idle(now) >= IDLE) && !kept.contains(&Rc::as_ptr(window)) {
            window.release();
        }
    }
}

/// Waits for memory, and releases no more windows for it than necessary.
pub(super) async fn take(core: &Core, bytes: u32) -> Result<OwnedSemaphorePermit, Error> {
    let _first_in_line = core.remote_logs.reads.memory_queue.lock().await;
    let (free, permits) = (&memory(core).0, permits_for(core, bytes));
    let mut acquire = pin!(Arc::clone(free).acquire_many_owned(permits));
    let mut pause = Duration::ZERO;
    loop {
        if let Ok(permit) = timeout(pause, &mut acquire).await {
            return permit.map_err(|_| Error::Cancelled);
        }
        pause = if release_one(core) { Duration::ZERO } else { EVICTION_PAUSE };
    }
}

/// Releases a window that was served, or else the one that has been idle for the longest time.
fn release_one(core: &Core) -> bool {
    let (all, now) = (core.remote_logs.reads.windows.borrow(), monotonic());
    let victims = (all.values().flatten())
        .filter(|it| it.holds_records() && (it.is_spent() || it.idle(now) >= IDLE_UNDER_PRESSURE));
    victims.max_by_key(|it| (it.is_spent(), it.idle(now))).inspect(|it| it.release()).is_some()
}
