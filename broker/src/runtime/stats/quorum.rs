//! What the quorum thread told of its work.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use controller::{QuorumEvent, QuorumObserver};
use protocol_compat::ids::Offset;

use super::latency::{Latency, LatencyView};
use super::recent::Recent;
use crate::runtime::clock::monotonic;

/// Written by the quorum thread and read by a scrape, each for a moment a few times a second: hence the lock.
#[derive(Clone, Debug)]
pub(crate) struct Quorum(Arc<Mutex<Told>>);

#[derive(Debug)]
struct Told {
    /// The offset after the last committed record, and since when.
    end: (Offset, Instant),
    records: Recent,
    /// Milliseconds for each record.
    commits: Recent,
    fetched: Recent,
    /// Milliseconds.
    elections: Recent,
    unclean_elections: u64,
    waited: Latency,
    decided: Latency,
}

/// What was told, at one moment.
#[derive(Clone, Debug)]
pub(crate) struct QuorumView {
    /// The offset after the last committed record, idle ones too, which change no image.
    pub end: Offset,
    /// The age of that record.
    pub age: Duration,
    /// Records appended a second.
    pub append_rate: f64,
    /// Mean time from appending a record to its being committed, in milliseconds; not a number when none was of late.
    pub commit_ms_mean: f64,
    /// The longest.
    pub commit_ms_max: f64,
    /// Records fetched from another leader a second.
    pub fetch_rate: f64,
    /// The longest time without a leader, of late, in milliseconds; not a number where there was none.
    pub election_ms_max: f64,
    /// Leaders elected that may lack records.
    pub unclean_elections: u64,
    /// How long requests waited for their turn.
    pub waited: LatencyView,
    /// How long their decisions took.
    pub decided: LatencyView,
}

impl Default for Quorum {
    fn default() -> Self {
        let now = monotonic();
        Self(Arc::new(Mutex::new(Told {
            end: (Offset(0), now),
            records: Recent::default(),
            commits: Recent::default(),
            fetched: Recent::default(),
            elections: Recent::default(),
            unclean_elections: 0,
            waited: Latency::new(now),
            decided: Latency::new(now),
        })))
    }
}

impl Quorum {
    /// What the controller is to be given.
    #[must_use]
    pub(crate) fn observer(&self) -> QuorumObserver {
        let quorum = self.clone();
        QuorumObserver::new(move |event| quorum.heard(event))
    }

    fn heard(&self, event: QuorumEvent) {
        let now = monotonic();
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match event {
            QuorumEvent::Decided { waited, took } => {
                told.waited.record(now, waited);
                told.decided.record(now, took);
            }
            QuorumEvent::Committed { records, took, end } => {
                told.end = (end, now);
                told.records.record(now, records as f64);
                told.commits.record(now, milliseconds(took) / records.max(1) as f64);
            }
            QuorumEvent::Followed { records, end } => {
                told.end = (end, now);
                told.fetched.record(now, records as f64);
            }
            QuorumEvent::Elected { took } => told.elections.record(now, milliseconds(took)),
            QuorumEvent::UncleanElections(count) => told.unclean_elections += count as u64,
        }
    }

    /// What was told.
    #[must_use]
    pub(crate) fn view(&self) -> QuorumView {
        let now = monotonic();
        let told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        QuorumView {
            end: told.end.0,
            age: now.duration_since(told.end.1),
            append_rate: told.records.rate(now),
            commit_ms_mean: told.commits.mean(now),
            commit_ms_max: told.commits.max(now),
            fetch_rate: told.fetched.rate(now),
            election_ms_max: told.elections.max(now),
            unclean_elections: told.unclean_elections,
            waited: told.waited.view(now),
            decided: told.decided.view(now),
        }
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_timed_for_each_record() {
        let quorum = Quorum::default();
        assert!(quorum.view().commit_ms_mean.is_nan());
        let ms = Duration::from_millis;
        quorum.heard(QuorumEvent::Committed { records: 4, took: ms(8), end: Offset(4) });
        quorum.heard(QuorumEvent::Committed { records: 2, took: ms(8), end: Offset(6) });
        quorum.heard(QuorumEvent::Decided { waited: ms(1), took: ms(3) });
        let view = quorum.view();
        assert_eq!(view.end, Offset(6));
        assert_eq!((view.commit_ms_mean, view.commit_ms_max), (3.0, 4.0));
        quorum.heard(QuorumEvent::Followed { records: 3, end: Offset(9) });
        quorum.heard(QuorumEvent::Elected { took: ms(7) });
        quorum.heard(QuorumEvent::UncleanElections(2));
        let after = quorum.view();
        assert_eq!(
            (after.end, after.election_ms_max, after.unclean_elections),
            (Offset(9), 7.0, 2)
        );
        // Six records in a moment, over the half minute that counts at least.
        assert!((0.19..=0.2).contains(&view.append_rate), "{}", view.append_rate);
        assert_eq!((view.waited.sum_us, view.decided.sum_us), (1_000, 3_000));
    }
}
