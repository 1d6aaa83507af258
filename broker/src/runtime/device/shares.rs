//! Divides what producers leave of a device among the work that no producer waits for. It does no IO.
//!
//! Work is measured in seconds of the whole device. Each priority is a queue, and a piece of work
//! may start when the pieces before it have drained. The queues drain on the credit that the device
//! has left, so they stop within milliseconds when producers need more.

use std::time::Duration;

/// Work that yields to acknowledgements, the most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Priority {
    /// Reads and writes for a replica that is not in the ISR.
    Replication,
    /// Reads for a consumer whose records have left the memory.
    CatchUp,
    /// Compaction, uploads, the backup, moves between log directories, and the scrubber.
    Maintenance,
}

/// The part of the device that each priority gets whatever else runs, as a mean of so many seconds.
const FLOORS: [f64; 3] = [0.25, 0.2, 0.1];
const FLOOR_SECONDS: f64 = 2.0;
/// The device is kept below its limit, at which every request would queue.
const TARGET_USAGE: f64 = 0.94;
/// The queues stop without credit, and drain at full speed with this much, or with that of so many
/// pieces of work. The credit and the debt are at most a half more.
const FULL_CREDIT: (f64, f64) = (0.02, 2.0);
/// The weight of the newest interval in a mean.
const WEIGHT: f64 = 0.25;
/// Work may start this early, so that a timer's granularity loses nothing.
const LEAD_SECONDS: f64 = 0.001;

/// A place in the queue of a priority.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    priority: Priority,
    position: f64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Queue {
    /// The work that has ever joined, and that has drained.
    joined: f64,
    drained: f64,
    /// What has recently drained beyond the floor.
    surplus: f64,
}

#[derive(Debug, Default)]
pub(super) struct Shares {
    queues: [Queue; 3],
    /// What the device has not used of its target, for each resource.
    credits: [f64; 2],
    /// The largest of the recent pieces of work.
    piece_seconds: f64,
    /// What has drained on credit in this interval, and the mean usage by anything else.
    drained: f64,
    foreground: f64,
    has_held: bool,
}

impl Shares {
    /// Takes the next `seconds`, in which the device has used so many seconds of each limit.
    pub(super) fn advance(&mut self, seconds: f64, used: [f64; 2]) {
        let full = FULL_CREDIT.0.max(FULL_CREDIT.1 * self.piece_seconds);
        for (credit, used) in self.credits.iter_mut().zip(used) {
            *credit = (*credit + TARGET_USAGE * seconds - used).clamp(-1.5 * full, 1.5 * full);
        }
        let mut spare = seconds * (self.credits[0].min(self.credits[1]) / full).clamp(0.0, 1.0);
        for (queue, floor) in self.queues.iter_mut().zip(FLOORS) {
            let owed = floor * seconds - queue.surplus;
            let drained = spare.max(owed).min(queue.joined - queue.drained);
            queue.drained += drained;
            self.drained += drained.min(spare);
            queue.surplus = (drained - owed).clamp(0.0, floor * FLOOR_SECONDS);
            spare = (spare - drained).max(0.0);
        }
    }

    pub(super) fn join(&mut self, priority: Priority, seconds: f64) -> Turn {
        let queue = &mut self.queues[priority as usize];
        let position = queue.joined;
        self.piece_seconds = seconds.max(self.piece_seconds * (1.0 - WEIGHT));
        queue.joined += seconds;
        Turn { priority, position }
    }

    /// The least time that the turn has to wait; `None` if it has come.
    pub(super) fn delay(&mut self, turn: Turn) -> Option<Duration> {
        let ahead = turn.position - self.queues[turn.priority as usize].drained;
        self.has_held |= ahead > LEAD_SECONDS;
        (ahead > LEAD_SECONDS).then(|| Duration::try_from_secs_f64(ahead).unwrap_or(Duration::MAX))
    }

    /// Whether any turn has had to wait since the last call.
    pub(super) fn take_held(&mut self) -> bool {
        std::mem::take(&mut self.has_held)
    }

    /// Ends an interval in which the device had this usage. Returns the recent usage by anything
    /// that would not yield: producers, other programs, and the queues within their floors.
    pub(super) fn foreground(&mut self, usage: f64, seconds: f64) -> f64 {
        let own = usage - std::mem::take(&mut self.drained) / seconds;
        self.foreground += WEIGHT * (own - self.foreground);
        self.foreground
    }

    /// Lets all waiting work start.
    pub(super) fn release(&mut self) {
        self.queues.iter_mut().for_each(|queue| queue.drained = queue.joined);
    }
}
