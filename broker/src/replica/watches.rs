//! Tells the fetches that watch a replica of every change that a Fetch response would show.
//!
//! A fetch session reads a partition only after its watch has fired, so a missed change would
//! stall a consumer or a follower. No mutation fires watches itself. The replica compares its state
//! with the one that it last announced.

use std::time::Instant;

use protocol_compat::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};

use super::waiters::PollRef;
use super::{Replica, Role};

/// The state that determines the response to a Fetch request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Visible {
    /// The leader epoch, whether the replica leads, its truncations and its log start offset.
    common: (LeaderEpoch, bool, u64, Offset),
    /// For consumers. The last stable offset moves only with it.
    high_watermark: Offset,
    /// For followers: the log end offset, and the partition epoch of the ISR.
    replicated: (Offset, Option<i32>),
}

impl<T> Replica<T> {
    fn visible(&self) -> Visible {
        Visible {
            common: (self.leader_epoch, self.leads(), self.cuts, self.log.log_start_offset()),
            high_watermark: self.log.high_watermark(),
            replicated: (self.log.written(), self.isr().map(|isr| isr.partition_epoch())),
        }
    }

    /// Fires the watches that the changes since the last call concern.
    pub(crate) fn announce(&mut self) {
        let now = self.visible();
        let Some(before) = self.announced.replace(now) else { return self.wake_all() };
        if (now.common, now.high_watermark) != (before.common, before.high_watermark) {
            self.watchers.wake();
        }
        if (now.common, now.replicated) != (before.common, before.replicated) {
            self.credit_sessions();
            self.followers.wake();
        }
    }

    /// Fires every watch.
    pub(crate) fn wake_all(&mut self) {
        self.watchers.wake();
        self.followers.wake();
    }

    /// Removes the watches of a poll.
    pub(crate) fn unwatch(&mut self, poll: &PollRef) {
        self.credit_sessions();
        self.watchers.remove(poll);
        self.followers.remove(poll);
    }

    /// Each request of a follower's session also fetches the partitions that it does not visit.
    /// The ISR learns of those requests only when their watch ends.
    fn credit_sessions(&mut self) {
        if let Role::Leader { isr, .. } = &mut self.role {
            self.followers.sessions().for_each(|it| isr.fetched_again(it.id, it.epoch, it.last()));
        }
    }

    /// Whether all other ISR members have fetched since then. True for a follower.
    #[must_use]
    pub(crate) fn is_followed_since(&self, then: Instant) -> bool {
        let has_session = |id| self.followers.sessions().any(|it| it.id == id && it.last() >= then);
        self.isr().is_none_or(|isr| isr.silent_since(then).all(has_session))
    }

    /// Whether a follower is in the ISR and has reported the log end offset as its position.
    pub(crate) fn has_caught_up(&self, id: BrokerId, epoch: Option<BrokerEpoch>) -> bool {
        self.isr().is_some_and(|isr| isr.is_member_at(id, epoch, self.log.written()))
    }
}
