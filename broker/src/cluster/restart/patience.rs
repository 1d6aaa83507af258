//! Decides when a node gives up its wait for a safe stop.

use std::time::Duration;

/// An overloaded quorum can miss responses for some tens of seconds, and needs its voters then.
const USELESS_FOR: Duration = Duration::from_secs(60);
/// A supervisor that restarts the nodes has brought one back by then.
const ALL_STOPPING_FOR: Duration = Duration::from_secs(60);
/// A broker serves without a quorum, and could not start again. The controllers may, however, have
/// been stopped for good.
const BROKER_WITHOUT_QUORUM: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Futility {
    #[error("kelda.safe.stop.timeout.ms has passed")]
    TimedOut,
    #[error("the node is not ready")]
    NotReady,
    #[error("the quorum has no leader")]
    NoQuorum,
    #[error("every running node waits to stop, and no node has returned")]
    ClusterStops,
    #[error("the cluster has fenced this broker, and runs without it")]
    Fenced,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    pub(super) is_ready: bool,
    pub(super) is_controller: bool,
    /// `None` if no active controller responds.
    pub(super) is_cluster_stopping: Option<bool>,
}

/// The time into the wait at which each reason to give up was last seen not to hold.
#[derive(Default)]
pub(super) struct Patience {
    ready: Duration,
    quorum: Duration,
    others_stay: Duration,
    was_cluster_stopping: bool,
}

impl Patience {
    pub(super) fn observe(&mut self, seen: Observation, now: Duration) -> Option<Futility> {
        // The controllers of a cluster that stops may be gone before its last brokers.
        self.was_cluster_stopping = seen.is_cluster_stopping.unwrap_or(self.was_cluster_stopping);
        let lacks_quorum = seen.is_cluster_stopping.is_none();
        // A controller's restart may be what repairs the quorum.
        let without_quorum = if seen.is_controller { USELESS_FOR } else { BROKER_WITHOUT_QUORUM };
        let reasons = [
            (!seen.is_ready, &mut self.ready, USELESS_FOR, Futility::NotReady),
            (lacks_quorum, &mut self.quorum, without_quorum, Futility::NoQuorum),
            (
                self.was_cluster_stopping,
                &mut self.others_stay,
                ALL_STOPPING_FOR,
                Futility::ClusterStops,
            ),
        ];
        reasons.into_iter().find_map(|(holds, since, limit, futility)| {
            if !holds {
                *since = now;
            }
            (now.saturating_sub(*since) >= limit).then_some(futility)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Futility::{ClusterStops, NoQuorum, NotReady};
    use super::*;

    /// Each letter lasts five seconds: all is well, not ready, no quorum, or the cluster stops.
    fn outcome(is_controller: bool, history: &str) -> Option<Futility> {
        let mut patience = Patience::default();
        (1..).zip(history.chars()).find_map(|(step, state)| {
            let is_cluster_stopping = (state != 'q').then_some(state == 's');
            let seen = Observation { is_ready: state != 'r', is_controller, is_cluster_stopping };
            patience.observe(seen, Duration::from_secs(5 * step))
        })
    }

    #[test]
    fn only_a_lasting_reason_ends_the_wait() {
        for (is_controller, history, expected) in [
            (true, "....................", None),
            (true, "rrrrrrrrrrr.qqqqqqqqqqq.", None),
            (true, ".rrrrrrrrrrrr", Some(NotReady)),
            (true, ".qqqqqqqqqqqq", Some(NoQuorum)),
            (false, &"q".repeat(59), None),
            (false, &"q".repeat(60), Some(NoQuorum)),
            (false, "sssssssssss.sssssssssss", None),
            (false, ".ssssssssssss", Some(ClusterStops)),
            (false, ".sssqqqqqqqqq", Some(ClusterStops)),
        ] {
            assert_eq!(outcome(is_controller, history), expected, "{history}");
        }
    }
}
