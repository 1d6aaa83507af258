//! Decides which broker is slow, from the seconds in which others have waited for it. It does no IO.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use protocol_compat::ids::BrokerId;

/// For how long a follower may hold a high watermark without a Fetch request.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// A delay below this multiple of the other followers' lag or latency is no evidence, as under a
/// general overload or between distant zones.
pub(crate) const LAG_FACTOR: u32 = 3;
const SECOND: Duration = Duration::from_secs(1);
const WINDOW_SECONDS: u32 = 10;
const WINDOW: u16 = (1 << WINDOW_SECONDS) - 1;
/// A broker is slow if it was late in this many seconds of the window, and no other in more than so many.
const LATE_SECONDS_MIN: u32 = 7;
const OTHERS_LATE_SECONDS_MAX: u32 = 2;
/// One wait counts for at most this many seconds, so that a single stall is no verdict.
const WAIT_SECONDS_MAX: u64 = 3;
/// A verdict lasts at least this long. The time doubles with each further one, at most so many times.
const HOLD: Duration = Duration::from_secs(30);
const DOUBLINGS_MAX: u32 = 5;
/// Earlier verdicts are forgotten after this time.
const FORGET: Duration = Duration::from_secs(3_600);

/// A measurement that has ended, and is long enough to matter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Timing {
    /// A replica has acknowledged records so much later than the others.
    Delay(Duration),
    /// The quickest follower has taken this long to acknowledge records.
    Latency(Duration),
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// A bit for each second in which it was late. The lowest is the current one.
    late: u16,
    last_delay: Duration,
    /// For each second, the longest time that it took as a partition's quickest follower.
    latencies: [Duration; WINDOW_SECONDS as usize],
    /// When its last verdict ended, and how often that one's hold was doubled.
    history: Option<(Instant, u32)>,
}

impl Peer {
    /// The latency that it has had in more than a few seconds.
    fn usual_latency(&self) -> Duration {
        let mut sorted = self.latencies;
        sorted.sort_unstable_by(|a, b| b.cmp(a));
        sorted[OTHERS_LATE_SECONDS_MAX as usize]
    }
}

/// The seconds before the current one that a wait counts for.
fn earlier_seconds(wait: Duration) -> usize {
    wait.as_secs().min(WAIT_SECONDS_MAX - 1) as usize
}

#[derive(Debug)]
struct Verdict {
    id: BrokerId,
    evidence: String,
    doublings: u32,
    held_until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Slowness {
    peers: BTreeMap<BrokerId, Peer>,
    second_start: Option<Instant>,
    /// At most one broker is slow.
    verdict: Option<Verdict>,
}

impl Slowness {
    /// The slow broker, and the evidence against it.
    pub(super) fn verdict(&self) -> Option<(BrokerId, &str)> {
        self.verdict.as_ref().map(|it| (it.id, &*it.evidence))
    }

    /// Takes waits that have just ended. A delay is no evidence if another follower takes a similar time
    /// in any partition: huge batches then fill the leader's own link, and the followers get them in turn.
    pub(super) fn note(&mut self, mut samples: Vec<(BrokerId, Timing)>, now: Instant) {
        self.advance(now);
        // Only the longest timing of each broker and kind matters, and latencies come first.
        samples.sort_unstable_by_key(|it| (matches!(it.1, Timing::Delay(_)), Reverse(*it)));
        samples.dedup_by_key(|it| (it.0, matches!(it.1, Timing::Delay(_))));
        for (id, timing) in samples {
            let others = self.peers.iter().filter(|(other, _)| **other != id);
            let usual = others.map(|(_, it)| it.usual_latency()).max().unwrap_or_default();
            let peer = self.peers.entry(id).or_default();
            match timing {
                Timing::Latency(latency) => {
                    let seconds = &mut peer.latencies[..=earlier_seconds(latency)];
                    seconds.iter_mut().for_each(|it| *it = latency.max(*it));
                }
                Timing::Delay(delay) if delay > usual.saturating_mul(LAG_FACTOR) => {
                    peer.late = (peer.late | ((2 << earlier_seconds(delay)) - 1)) & WINDOW;
                    peer.last_delay = delay;
                }
                Timing::Delay(_) => {}
            }
        }
    }

    /// Forgets the delays of a broker, unless it has been found slow before.
    pub(super) fn excuse(&mut self, id: BrokerId) {
        if self.verdict().is_none_or(|it| it.0 != id) {
            self.peers.entry(id).or_default().late = 0;
        }
    }

    /// Returns the broker whose verdict has just begun or ended.
    pub(super) fn judge(&mut self, now: Instant) -> Option<BrokerId> {
        self.advance(now);
        if let Some(Verdict { id, doublings, held_until, .. }) = self.verdict {
            let is_late = |it: &Peer| it.late.count_ones() >= LATE_SECONDS_MIN;
            let is_held =
                now < held_until && !self.peers.iter().any(|it| *it.0 != id && is_late(it.1));
            let peer = self.peers.entry(id).or_default();
            if is_held || peer.late.count_ones() > OTHERS_LATE_SECONDS_MAX {
                return None;
            }
            (peer.history, self.verdict) = (Some((now, doublings)), None);
            return Some(id);
        }
        let mut late =
            self.peers.iter().filter(|(_, it)| it.late.count_ones() > OTHERS_LATE_SECONDS_MAX);
        let (&id, peer) = late.next().filter(|_| late.next().is_none())?;
        let seconds = Some(peer.late.count_ones()).filter(|it| *it >= LATE_SECONDS_MIN)?;
        let evidence = format!(
            "acknowledged later than the other replicas in {seconds} of {WINDOW_SECONDS} seconds, last by {} ms",
            peer.last_delay.as_millis()
        );
        let recent = peer.history.filter(|(ended, _)| now < *ended + FORGET);
        let doublings = recent.map_or(0, |(_, doublings)| DOUBLINGS_MAX.min(doublings + 1));
        let held_until = now + HOLD * (1 << doublings);
        self.verdict = Some(Verdict { id, evidence, doublings, held_until });
        Some(id)
    }

    fn advance(&mut self, now: Instant) {
        let start = self.second_start.get_or_insert(now);
        let seconds =
            u32::try_from(now.saturating_duration_since(*start).as_secs()).unwrap_or(u32::MAX);
        if seconds > 0 {
            *start += SECOND * seconds;
            for peer in self.peers.values_mut() {
                peer.late = peer.late.checked_shl(seconds).unwrap_or(0) & WINDOW;
                let passed = seconds.min(WINDOW_SECONDS) as usize;
                peer.latencies.rotate_right(passed);
                peer.latencies[..passed].fill(Duration::ZERO);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::clock::monotonic;

    const DELAY: Duration = Duration::from_millis(200);

    fn samples(timings: impl IntoIterator<Item = (i32, Timing)>) -> Vec<(BrokerId, Timing)> {
        timings.into_iter().map(|(id, timing)| (BrokerId(id), timing)).collect()
    }

    /// The seconds at which the verdict changes, if these brokers are late in each second.
    fn changes(late_in: impl Fn(u32) -> &'static [i32]) -> Vec<u32> {
        let (mut slowness, start) = (Slowness::default(), monotonic());
        let changes = |second: &u32| {
            let now = start + SECOND * *second;
            slowness
                .note(samples(late_in(*second).iter().map(|id| (*id, Timing::Delay(DELAY)))), now);
            slowness.judge(now).is_some()
        };
        (0..200).filter(changes).collect()
    }

    #[test]
    fn a_lasting_delay_of_one_broker_gives_one_verdict() {
        assert_eq!(changes(|_| &[2]), [6]);
    }

    #[test]
    fn neither_a_general_overload_nor_an_occasional_delay_gives_any() {
        assert_eq!(changes(|_| &[2, 3]), [0; 0]);
        assert_eq!(changes(|second| if second % 3 == 0 { &[2, 3] } else { &[2] }), [0; 0]);
        assert_eq!(changes(|second| if second % 20 < 6 { &[2] } else { &[] }), [0; 0]);
    }

    #[test]
    fn an_excused_broker_gets_none() {
        let (mut slowness, start) = (Slowness::default(), monotonic());
        for now in (0..30).map(|second| start + SECOND * second) {
            slowness.note(samples([(2, Timing::Delay(SECOND))]), now);
            slowness.excuse(BrokerId(2));
            assert_eq!(slowness.judge(now), None);
        }
    }

    #[test]
    fn only_the_usual_latency_of_another_follower_excuses_a_delay() {
        for (other, latency, every, is_slow) in [
            (3, DELAY / 2, 1, false),
            (3, DELAY / 4, 1, true),
            (3, DELAY, 5, true),
            (2, DELAY, 1, true),
        ] {
            let (mut slowness, start) = (Slowness::default(), monotonic());
            let has_verdict = (0..30).any(|second| {
                let latency = (second % every == 0).then_some((other, Timing::Latency(latency)));
                let now = start + SECOND * second;
                slowness.note(samples(latency.into_iter().chain([(2, Timing::Delay(DELAY))])), now);
                slowness.judge(now).is_some()
            });
            assert_eq!(has_verdict, is_slow, "{other}, {latency:?}, {every}");
        }
    }

    #[test]
    fn one_long_stall_gives_none() {
        let (mut slowness, now) = (Slowness::default(), monotonic());
        slowness.note(samples([(2, Timing::Delay(20 * SECOND))]), now);
        assert_eq!(slowness.judge(now), None);
    }

    #[test]
    fn a_verdict_on_a_broker_that_has_recovered_yields_to_one_on_another() {
        assert_eq!(changes(|second| if second < 10 { &[2] } else { &[3] }), [6, 17, 18]);
    }

    #[test]
    fn a_broker_that_is_slow_again_stays_out_for_longer() {
        let late_in = |second| -> &[i32] { if second % 50 < 10 { &[2] } else { &[] } };
        assert_eq!(changes(late_in), [6, 36, 56, 117, 156]);
    }
}
