//! What leaders measure of their replicas, and from which length on it counts.

use std::time::Duration;

/// For how long a follower may hold a high watermark without a Fetch request.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// A shorter delay is no evidence,
pub(crate) const DELAY_MIN: Duration = Duration::from_millis(75);
/// and neither is one below this multiple of the other followers' lag or latency, as under a general
/// overload or between distant zones.
pub(crate) const LAG_FACTOR: u32 = 3;

/// A measurement that has ended, and is long enough to matter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Timing {
    /// A replica has acknowledged records so much later than the others.
    Delay(Duration),
    /// The quickest follower has taken this long to acknowledge records.
    Latency(Duration),
}
