//! The wall clock.

use std::time::{SystemTime, UNIX_EPOCH};

use protocol_compat::ids::Timestamp;

/// The wall clock in milliseconds.
#[must_use]
#[allow(clippy::disallowed_methods, reason = "the one place that reads it for cores")]
pub fn wall_clock() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}
