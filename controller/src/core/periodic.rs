//! What a controller does once a second.

use super::Core;
use crate::clock;
use crate::decide::succession::Reason;
use crate::decide::{elections, growth};
use crate::error::ControllerError;
use crate::raft::quorum::Event;

/// A voter that has fetched within this time can take part in an election.
const PRESENT_MS: u64 = 2_000;
/// Between two resignations for a stale broker. The pause doubles while they follow each other.
const RESIGN_PAUSE_MS: u64 = 60_000;

impl Core {
    /// Timed work of the log.
    pub(crate) fn tick(&mut self) -> Result<(), ControllerError> {
        self.balance_leaders()?;
        if self.leads() {
            let now = self.clock.now_ms();
            let records = self.tokens.sweep(self.replay.image(), now, clock::now_ms());
            if !records.is_empty() {
                tracing::info!(count = records.len(), "removed expired delegation tokens");
            }
            self.append(&records)?;
            let records = self.with_context(|context, _, _| growth::grow(context));
            self.append(&records)?;
        }
        self.node.tick(self.clock.now_ms(), clock::now_ms());
        self.resign_if_faulty()
    }

    /// Hands the role over, if enough other voters have fetched recently to elect a successor.
    fn resign_if_faulty(&mut self) -> Result<(), ControllerError> {
        if !self.leads() {
            return Ok(());
        }
        let now = self.clock.now_ms();
        let others = self.node.progress().filter(|it| self.node.is_voter(it.replica));
        let present = others.filter(|it| now < it.fetched_at + PRESENT_MS).count();
        let cause =
            self.with_context(|context, sessions, now| sessions.cause_to_resign(context, now));
        let (since, pause) = self.resigned.map_or((u64::MAX, 0), |it| (now - it.0, it.1));
        let may_resign = |cause: &Reason| match cause {
            // This node still votes. A broker that reaches no controller must not keep the role moving.
            Reason::Stale(_) => present > 0 && since >= pause,
            Reason::Slow | Reason::Lapses(_) => 2 * present > self.node.voter_count(),
        };
        let Some(cause) = cause.filter(may_resign) else { return Ok(()) };
        self.resigned = Some((now, if since < 2 * pause { 2 * pause } else { RESIGN_PAUSE_MS }));
        tracing::warn!("active controller resigned: {cause}");
        self.feed(Event::Resign)
    }

    /// Brokers that were away lead again what they should.
    fn balance_leaders(&mut self) -> Result<(), ControllerError> {
        let settings = &self.settings;
        let every = settings.number("leader.imbalance.check.interval.seconds", 300_u64) * 1_000;
        let now = self.clock.now_ms();
        if !self.leads() || now < self.last_balance_ms.saturating_add(every) {
            return Ok(());
        }
        self.last_balance_ms = now;
        if !settings.switch("auto.leader.rebalance.enable", true) {
            return Ok(());
        }
        let records = self.with_context(|context, _, _| elections::balance(context));
        if records.len() == elections::BALANCED_MAX {
            // The others follow with the next look.
            self.last_balance_ms = 0;
        }
        if !records.is_empty() {
            tracing::info!(partitions = records.len(), "elected preferred leaders");
        }
        self.append(&records)
    }
}
