//! What a cell measured.

use std::fmt;
use std::time::Duration;

/// The figures of a cell that passed.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// Acknowledged records, offset commits and transactions, all of which were read back.
    pub(super) acknowledged: u64,
    /// From the remedy until every client had resumed, for each round.
    pub(super) resumed: Vec<Duration>,
    /// The longest wait of the consumer while all nodes ran.
    pub(super) read_pause: Duration,
    /// The least free bytes and inodes among the nodes at the kill.
    pub(super) free_at_kill: (u64, u64),
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |time: &Duration| format!("{:.1} s", time.as_secs_f64());
        write!(
            f,
            "{} acknowledged, resumed after {}, longest read pause {}, \
             killed with {} KiB and {} inodes free",
            self.acknowledged,
            Vec::from_iter(self.resumed.iter().map(seconds)).join(" and "),
            seconds(&self.read_pause),
            self.free_at_kill.0 >> 10,
            self.free_at_kill.1,
        )
    }
}
