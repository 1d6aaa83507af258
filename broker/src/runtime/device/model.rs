//! What follows from a device's limits for the logs on it. It does no IO.

use std::num::NonZeroU32;

use super::limits::{BINDING_USAGE, Interval, Limits, Resource};
use super::shares::{Priority, Shares, Turn};

/// A volume counts a larger request as several operations.
const OPERATION_BYTES: u64 = 256 << 10;
/// A sync costs less than a second copy from this multiple of the balanced size on.
const SYNC_FACTOR: f64 = 1.2;
const SYNC_BYTES: (f64, f64) = (16.0 * 1024.0, 128.0 * 1024.0);
/// The syncs in flight occupy the device for this many seconds, or so many times its latency. A
/// small write waits for no more, and the other logs gather appends meanwhile.
const QUEUE: (f64, f64) = (0.016, 8.0);
/// A sync writes the records and the file system's log.
pub(crate) const SYNC_OPERATIONS: u64 = 2;
/// A core copies this much a second to the page cache in a small part of its time.
const CORE_BYTES: f64 = (256 << 20) as f64;
/// The journal of a core alone can use this many operations a second.
const CORE_OPERATIONS: f64 = 4000.0;
/// The cores share one journal once they have used this part of the operations for so many seconds.
const SHARING: (f64, f64) = (0.5, 2.0);
/// Logs keep gathering for this many seconds after a limit has bound producers.
const GATHERING_SECONDS: f64 = 2.0;
/// An operator hears of a limit that has bound producers for about this many seconds.
const SATURATED_SECONDS: f64 = 30.0;

/// How the logs on a device write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Policy {
    /// The pending bytes from which a log syncs its segment instead of using the journal, and from
    /// which its writes wait for that sync. The first is `None` while the device has no known limit.
    pub(crate) sync_bytes: [Option<NonZeroU32>; 2],
    /// Producers have just saturated the device. Otherwise the journal's lower latency is worth its bytes.
    pub(crate) gathers: bool,
    /// The device is so slow that a read from it costs more than a copy to the page cache.
    pub(crate) prefers_page_cache: bool,
    /// All cores use one journal. This is never revoked, because replay depends on it.
    pub(crate) shares_journal: bool,
}

/// What an operator sees of a device. The arrays have an entry for each [`Resource`].
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct View {
    pub(crate) limits: [Option<f64>; 2],
    pub(crate) is_stated: [bool; 2],
    /// The part of each limit that the last second has used.
    pub(crate) usage: [f64; 2],
    /// The limit that has bound producers for a while.
    pub(crate) saturated: Option<Resource>,
}

/// A sync that counts against the device's queue until it is given back.
#[derive(Debug)]
#[must_use]
pub(crate) struct Admitted(f64);

#[derive(Debug, Default)]
pub(super) struct Model {
    limits: Limits,
    pub(super) shares: Shares,
    cores: f64,
    is_pacing: bool,
    /// The seconds of the device that the admitted syncs take.
    queued_seconds: f64,
    /// For how long the operations have been short, and a limit has bound producers.
    short_seconds: f64,
    saturated_seconds: f64,
    is_saturated: bool,
    /// For how much longer logs gather their appends.
    gathering_seconds: f64,
}

impl Model {
    pub(super) fn new(stated: [Option<u64>; 2], cores: u16) -> Self {
        Self { limits: Limits::new(stated), cores: cores.into(), ..Self::default() }
    }

    /// Whether work of a [`Priority`] must take turns.
    pub(super) fn is_pacing(&self) -> bool {
        self.is_pacing
    }

    fn usage(&self, interval: &Interval) -> [f64; 2] {
        Resource::ALL.map(|resource| self.limits.usage(resource, interval))
    }

    fn is_limited(&self) -> bool {
        Resource::ALL.into_iter().any(|it| self.limits.get(it).is_some())
    }

    /// Takes an interval in which producers may have waited for the device.
    pub(super) fn add(&mut self, interval: Interval) {
        self.limits.add(interval, self.shares.take_held());
        let ([bytes, operations], seconds) = (self.usage(&interval), interval.seconds);
        self.is_pacing = self.is_limited();
        if !self.is_pacing {
            self.shares.release();
        }
        if self.short_seconds < SHARING.1 {
            let limit = self.limits.get(Resource::Operations).unwrap_or(f64::MAX);
            let is_short = self.cores > 1.0
                && limit < self.cores * CORE_OPERATIONS
                && self.limits.usage(Resource::Operations, &self.limits.last_second()) >= SHARING.0;
            self.short_seconds = if is_short { self.short_seconds + seconds } else { 0.0 };
        }
        let is_bound = self.shares.foreground(bytes.max(operations), seconds) >= BINDING_USAGE;
        self.gathering_seconds =
            if is_bound { GATHERING_SECONDS } else { self.gathering_seconds - seconds };
        let change = if is_bound { seconds } else { -3.0 * seconds };
        self.saturated_seconds = (self.saturated_seconds + change).clamp(0.0, SATURATED_SECONDS);
        self.is_saturated = self.saturated_seconds >= SATURATED_SECONDS
            || (self.is_saturated && self.saturated_seconds > 0.0);
    }

    /// Takes the time since the last call, however short, for the work that waits for its turn.
    pub(super) fn advance(&mut self, step: Interval) {
        self.shares.advance(step.seconds, self.usage(&step).map(|usage| usage * step.seconds));
    }

    /// No producer waits for the device, or its last interval is not known.
    pub(super) fn interrupt(&mut self) {
        self.limits.interrupt();
        self.gathering_seconds = 0.0;
        self.shares.release();
        (self.is_pacing, self.saturated_seconds, self.is_saturated) = (false, 0.0, false);
    }

    /// The operations that a sequential transfer takes.
    pub(super) fn operations(bytes: u64) -> u64 {
        bytes.div_ceil(OPERATION_BYTES)
    }

    /// The seconds for which the device is busy with so many bytes and operations.
    fn seconds(&self, amounts: [u64; 2]) -> f64 {
        let amounts = amounts.map(|it| it as f64);
        let [bytes, operations] =
            self.usage(&Interval { seconds: 1.0, amounts, ..Interval::default() });
        bytes.max(operations)
    }

    pub(super) fn transfer_seconds(&self, bytes: u64) -> f64 {
        self.seconds([bytes, Self::operations(bytes)])
    }

    pub(super) fn join(&mut self, priority: Priority, bytes: u64) -> Turn {
        self.shares.join(priority, self.transfer_seconds(bytes))
    }

    fn queue_seconds(&self) -> f64 {
        QUEUE.0.max(QUEUE.1 * self.limits.idle_seconds())
    }

    pub(super) fn has_room_for_sync(&self) -> bool {
        self.queued_seconds < self.queue_seconds()
    }

    pub(super) fn start_sync(&mut self, bytes: u64) -> Admitted {
        let seconds = self.seconds([bytes, SYNC_OPERATIONS.max(Self::operations(bytes))]);
        self.queued_seconds += seconds;
        Admitted(seconds)
    }

    pub(super) fn end_sync(&mut self, Admitted(seconds): Admitted) {
        self.queued_seconds = (self.queued_seconds - seconds).max(0.0);
    }

    pub(super) fn policy(&self) -> Policy {
        let least = (SYNC_FACTOR * self.limits.balanced_bytes()).clamp(SYNC_BYTES.0, SYNC_BYTES.1);
        let bandwidth = self.limits.get(Resource::Bytes);
        let most = bandwidth.map(|it| (it * self.queue_seconds()).max(8.0 * least));
        Policy {
            sync_bytes: [self.is_limited().then_some(least), most]
                .map(|bytes| NonZeroU32::new(bytes? as u32)),
            gathers: self.gathering_seconds > 0.0,
            prefers_page_cache: bandwidth.is_some_and(|it| it <= self.cores * CORE_BYTES),
            shares_journal: self.short_seconds >= SHARING.1,
        }
    }

    pub(super) fn view(&self) -> View {
        let usage @ [bytes, operations] = self.usage(&self.limits.last_second());
        let binding = if bytes >= operations { Resource::Bytes } else { Resource::Operations };
        View {
            limits: Resource::ALL.map(|resource| self.limits.get(resource)),
            is_stated: Resource::ALL.map(|resource| self.limits.is_stated(resource)),
            usage,
            saturated: self.is_saturated.then_some(binding),
        }
    }
}
