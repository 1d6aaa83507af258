//! [`StartOffsets`]: where a log starts, locally and in remote storage, in memory and on disk.

use protocol_compat::ids::Offset;

use super::RemotePart;
use super::types::Starts;

/// The retention of a log whose segments are uploaded. It replaces `retention.ms` and
/// `retention.bytes`, and never moves the log start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalRetention {
    /// `local.retention.ms`; `None` is unlimited.
    pub ms: Option<i64>,
    /// `local.retention.bytes`; `None` is unlimited.
    pub bytes: Option<u64>,
}

impl LocalRetention {
    /// The limits by time and by size.
    #[must_use]
    pub fn new(ms: Option<i64>, bytes: Option<u64>) -> Self {
        Self { ms, bytes }
    }
}

#[derive(Clone, Copy, Debug)]
struct Tiering {
    retention: LocalRetention,
    /// Remote storage has every local record below this offset.
    remote_end: Offset,
}

/// `log start <= local log start`. Both only rise, until a truncation reloads the log.
#[derive(Debug)]
pub(super) struct StartOffsets {
    current: Starts,
    durable: Starts,
    /// The last attempt to make `current` durable found the disk full.
    is_deferred: bool,
    tiering: Option<Tiering>,
    /// What precedes the log after the pending truncation.
    restart: Option<Box<RemotePart>>,
}

impl StartOffsets {
    pub(super) fn new(durable: Starts) -> Self {
        Self { current: durable, durable, is_deferred: false, tiering: None, restart: None }
    }

    #[inline]
    pub(super) fn current(&self) -> Starts {
        self.current
    }

    #[inline]
    pub(super) fn durable(&self) -> Starts {
        self.durable
    }

    /// Raises the log start, and the local log start with it. Returns whether the log start moved.
    pub(super) fn advance(&mut self, offset: Offset) -> bool {
        let local = self.current.local;
        let moves = offset > self.current.log_start();
        if moves {
            let remote = (offset < local).then_some(offset);
            self.current = Starts { local: local.max(offset), remote };
        }
        moves
    }

    /// Retention has deleted the segments below `first`. Returns whether the log start moved, which
    /// it does not in a tiered log.
    pub(super) fn delete_below(&mut self, first: Offset) -> bool {
        if first <= self.current.local {
            return false;
        }
        let remote = self.tiering.map(|_| self.current.log_start());
        self.current = Starts { local: first, remote };
        remote.is_none()
    }

    /// The offsets that a job must make durable, and then pass to [`Self::saved`].
    #[inline]
    pub(super) fn unsaved(&self) -> Option<Starts> {
        (self.durable != self.current).then_some(self.current)
    }

    pub(super) fn saved(&mut self, starts: Starts, is_deferred: bool) {
        (self.durable, self.is_deferred) = (starts, is_deferred);
    }

    #[inline]
    pub(super) fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    pub(super) fn retry(&mut self) {
        self.is_deferred = false;
    }

    pub(super) fn local_retention(&self) -> Option<LocalRetention> {
        self.tiering.map(|tiering| tiering.retention)
    }

    pub(super) fn set_local_retention(&mut self, retention: Option<LocalRetention>) {
        let remote_end = self.tiering.map_or(Offset(0), |tiering| tiering.remote_end);
        self.tiering = retention.map(|retention| Tiering { retention, remote_end });
    }

    pub(super) fn remote_end(&self) -> Offset {
        let local = self.current.local;
        self.tiering.map_or(local, |tiering| tiering.remote_end.max(local))
    }

    pub(super) fn set_remote_end(&mut self, end: Offset) {
        self.tiering.iter_mut().for_each(|tiering| tiering.remote_end = end);
    }

    /// A truncation begins. Other records may get the offsets of those that were uploaded.
    pub(super) fn begin_truncation(&mut self, restart: Option<RemotePart>) {
        self.set_remote_end(Offset(0));
        self.restart = restart.map(Box::new);
    }

    pub(super) fn take_restart(&mut self) -> Option<Box<RemotePart>> {
        self.restart.take()
    }
}
