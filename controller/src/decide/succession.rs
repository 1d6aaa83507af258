//! Decides when the active controller resigns because its own node is the faulty one
//! (docs/self-healing.md). Behind a lossy link, it would otherwise keep fencing healthy brokers.

use std::collections::BTreeMap;

use protocol_compat::ids::BrokerId;

/// The demotion of its broker lasts this long first, so that the leaders have moved.
const DEMOTED_MS: u64 = 2_000;
/// Sessions that end within this time and are soon resumed have a common cause.
const LAPSE_WINDOW_MS: u64 = 60_000;
/// A new controller counts no lapse for this long, so that an overload of all nodes moves the role rarely.
const SETTLING_MS: u64 = 30_000;

/// Why another voter should be the active controller.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Reason {
    #[error("this node's broker is demoted for being slow")]
    Slow,
    #[error("it has missed heartbeats of brokers {0}, which kept running")]
    Lapses(String),
    #[error("partitions need broker {0}, which cannot reach this node")]
    Stale(BrokerId),
}

/// The state of one controller epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Succession {
    began_ms: u64,
    slow_since_ms: Option<u64>,
    /// When each broker last resumed a session that had just ended.
    lapses: BTreeMap<BrokerId, u64>,
}

impl Succession {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { began_ms: now_ms, ..Self::default() }
    }

    pub(super) fn note_lapse(&mut self, id: BrokerId, now_ms: u64) {
        if now_ms >= self.began_ms + SETTLING_MS {
            self.lapses.insert(id, now_ms);
        }
    }

    /// The lapses of a single broker are that broker's fault.
    pub(super) fn cause(&mut self, is_slow: bool, now_ms: u64) -> Option<Reason> {
        self.slow_since_ms = is_slow.then(|| self.slow_since_ms.unwrap_or(now_ms));
        self.lapses.retain(|_, at| now_ms < *at + LAPSE_WINDOW_MS);
        if self.slow_since_ms.is_some_and(|since| now_ms >= since + DEMOTED_MS) {
            return Some(Reason::Slow);
        }
        let names = Vec::from_iter(self.lapses.keys().map(ToString::to_string));
        (names.len() > 1).then(|| Reason::Lapses(names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_demotion_is_a_cause() {
        let mut succession = Succession::new(0);
        for (now_ms, is_slow, is_due) in
            [(1_000, true, false), (2_000, false, false), (3_000, true, false), (5_000, true, true)]
        {
            assert_eq!(succession.cause(is_slow, now_ms), is_due.then_some(Reason::Slow));
        }
    }

    #[test]
    fn only_recent_lapses_of_several_brokers_under_a_settled_controller_are_a_cause() {
        for (lapses, is_due) in [
            ([(1, 40_000), (2, 50_000)], true),
            ([(1, 40_000), (1, 50_000)], false),
            ([(1, 20_000), (2, 50_000)], false),
            ([(1, 40_000), (2, 110_000)], false),
        ] {
            let mut succession = Succession::new(0);
            lapses.iter().for_each(|(id, at)| succession.note_lapse(BrokerId(*id), *at));
            assert_eq!(succession.cause(false, lapses[1].1).is_some(), is_due, "{lapses:?}");
        }
    }
}
