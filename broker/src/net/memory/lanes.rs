//! Chooses the kinds of memory in which a request may be received. No IO.
//!
//! A request grows in the open kind as its bytes arrive. Incomplete requests could fill that kind
//! and wait for each other, so a request may instead wait for its whole size in the reserve. Slow
//! uploads can occupy both for a long time. A connection that has shown that it returns memory at
//! once therefore has a third, small kind.

use std::time::Duration;

use crate::runtime::budget::{Budget, Kind};

/// A request that returns its memory within this time is prompt.
pub(super) const PROMPT: Duration = Duration::from_millis(500);
/// A connection is trusted with requests this many times as large as its prompt ones.
const TRUST_FACTOR: usize = 4;

/// Who sends a request, as far as the broker knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sender {
    Unauthenticated,
    Client,
    Broker,
}

/// The memory that a request needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) sender: Sender,
    pub(super) is_produce: bool,
    pub(super) is_complete: bool,
    /// The size of its buffer after the next growth.
    pub(super) step_bytes: usize,
    pub(super) whole_bytes: usize,
}

/// How a connection has used memory so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    /// The largest request that is expected to be prompt. `None` before the first request.
    trusted_bytes: Option<usize>,
    /// The Produce requests that are not in their logs yet.
    pub(super) unwritten_bytes: usize,
}

impl History {
    /// Records for how long a request has held its memory.
    pub(super) fn observe(&mut self, bytes: usize, held: Duration) {
        let trusted = self.trusted_bytes.unwrap_or(0).max(bytes.saturating_mul(TRUST_FACTOR));
        self.trusted_bytes = Some(if held <= PROMPT { trusted } else { 0 });
    }
}

/// The kinds that a request may use, in the order of preference.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Lanes {
    /// Takes [`Demand::step_bytes`].
    pub(super) open: Option<Kind>,
    /// These take [`Demand::whole_bytes`].
    pub(super) whole: [Option<Kind>; 2],
}

pub(super) fn lanes(demand: Demand, history: History, budget: &Budget) -> Lanes {
    let open = |kind| Some(kind).filter(|kind| demand.step_bytes <= budget.limit(*kind) / 4);
    match demand.sender {
        Sender::Unauthenticated => Lanes { open: None, whole: [None, Some(Kind::Login)] },
        // A follower's Fetch must not wait for the requests of clients.
        Sender::Broker if !demand.is_produce => {
            Lanes { open: open(Kind::Replication), whole: [None, Some(Kind::BrokerRequest)] }
        }
        Sender::Broker | Sender::Client => {
            let (prompt, unwritten) = match demand.is_produce {
                true => (Kind::SmallProduce, history.unwritten_bytes),
                false => (Kind::SmallRequest, 0),
            };
            let is_trusted =
                history.trusted_bytes.map_or(demand.is_complete, |it| demand.whole_bytes <= it);
            let fits = unwritten + demand.whole_bytes <= budget.limit(prompt) / 2;
            // A connection whose log is behind waits for that log, and leaves the reserve to others.
            let reserve = (unwritten == 0).then_some(Kind::LargeRequest);
            Lanes {
                open: open(Kind::Request),
                whole: [(is_trusted && fits).then_some(prompt), reserve],
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 100_000;

    fn whole(history: History, whole_bytes: usize) -> [Option<Kind>; 2] {
        let (sender, step_bytes) = (Sender::Client, 16 << 10);
        let demand =
            Demand { sender, is_produce: true, is_complete: false, step_bytes, whole_bytes };
        lanes(demand, history, &Budget::new(100 << 20, true, usize::MAX)).whole
    }

    #[test]
    fn only_a_prompt_connection_bypasses_the_reserve() {
        let (mut history, reserve) = (History::default(), Some(Kind::LargeRequest));
        assert_eq!(whole(history, SIZE), [None, reserve]);
        history.observe(SIZE, PROMPT);
        assert_eq!(whole(history, SIZE), [Some(Kind::SmallProduce), reserve]);
        assert_eq!(whole(history, 5 * SIZE), [None, reserve]);
        history.observe(SIZE, 2 * PROMPT);
        history.observe(100, PROMPT);
        assert_eq!(whole(history, SIZE), [None, reserve], "a small request earns little trust");
    }

    #[test]
    fn a_connection_with_unwritten_records_gets_a_bounded_part() {
        let mut history = History { unwritten_bytes: SIZE, ..History::default() };
        history.observe(SIZE, PROMPT);
        assert_eq!(whole(history, SIZE), [Some(Kind::SmallProduce), None]);
        history.unwritten_bytes = 2 << 20;
        assert_eq!(whole(history, SIZE), [None, None]);
    }
}
