//! Mutation testing for the simulation: disables one safeguard, so that a test can show that the
//! simulation detects the resulting fault. Release builds compile the switch out.

use std::cell::Cell;

/// A safeguard that a simulation can disable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Safeguard {
    /// Directory operations of topics with the same name are ordered across cores.
    TopicIdentity,
    /// Crashed replicas stay eligible, and the controller compares their logs.
    CrashElection,
    /// A voter that lost its metadata log does not vote until it has caught up.
    EmptyVoter,
    /// Recovery distinguishes damage to durable data from an unfinished write.
    DamageDetection,
    /// Checkpoints are durable before a truncation or a DeleteRecords response.
    CheckpointOrder,
    /// A node whose disk or core is stalled gives up leadership.
    StallDetection,
    /// A record counts as durable only after the write of its journal frame has completed.
    JournalAcknowledgement,
}

thread_local! {
    static DISABLED: Cell<Option<Safeguard>> = const { Cell::new(None) };
}

impl Safeguard {
    /// Disables this safeguard on the calling thread.
    pub fn disable(self) {
        DISABLED.set(Some(self));
    }

    /// Always false without debug assertions.
    #[inline]
    #[must_use]
    pub fn is_disabled(self) -> bool {
        cfg!(debug_assertions) && DISABLED.get() == Some(self)
    }
}
