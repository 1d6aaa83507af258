//! The monotonic clock.

use std::time::Instant;

/// The monotonic clock: that of tokio, which simulations turn.
#[must_use]
pub(crate) fn monotonic() -> Instant {
    tokio::time::Instant::now().into_std()
}
