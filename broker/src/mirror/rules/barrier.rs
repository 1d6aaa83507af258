//! When group offsets may be committed, and which topics they pass over.
//!
//! Offsets wait until every copy has what the source had when they were read, because any topic may
//! hold a group's results. They do not wait for a topic that has stopped, has stalled while the source
//! responds, or is far behind in its first copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use storage::mutation::Safeguard;
use tokio::time::Instant;

use super::marks::Named;
use crate::mirror::halt::{Behind, Wait};

/// How long one partition may hold back the offsets of all groups without any progress.
pub(crate) const HOLD: Duration = Duration::from_secs(20);

/// A partition that has not reached its mark.
#[derive(Clone, Debug)]
pub(crate) struct Laggard {
    pub(crate) name: Named,
    pub(crate) why: Behind,
    /// Its last stable offset.
    pub(crate) progress: i64,
    /// No retry will bring it further.
    pub(crate) is_stopped: bool,
    /// How long ago it had all records, if ever.
    pub(crate) lag: Option<Duration>,
    /// The time since its topic began to be copied.
    pub(crate) age: Duration,
    /// Earlier offsets have passed over its topic.
    pub(crate) is_unawaited: bool,
}

#[derive(Debug)]
pub(crate) enum Verdict {
    Wait(Wait),
    /// Read the offsets again. They may pass a partition only if the source has responded after the
    /// partition's stall, or an outage of the source would let them pass all.
    Retake,
    /// Commit, except in these topics.
    Pass(BTreeSet<Arc<str>>),
}

#[derive(Clone, Copy, Debug)]
struct Watch {
    behind_since: Instant,
    progress: i64,
    progressed_at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Barrier(BTreeMap<Named, Watch>);

impl Barrier {
    /// Time during which the source does not respond counts against no partition.
    pub(crate) fn reset(&mut self) {
        self.0.clear();
    }

    /// Decides about offsets that were read at `taken`.
    pub(crate) fn assess(&mut self, laggards: &[Laggard], taken: Instant, now: Instant) -> Verdict {
        let before = std::mem::take(&mut self.0);
        let (mut passed, mut due) = (BTreeSet::new(), BTreeSet::new());
        for it in laggards {
            let new = Watch { behind_since: now, progress: it.progress, progressed_at: now };
            let mut watch = before.get(&it.name).copied().unwrap_or(new);
            if watch.progress < it.progress {
                (watch.progress, watch.progressed_at) = (it.progress, now);
            }
            self.0.insert(it.name.clone(), watch);
            let is_far = it.lag.is_none_or(|lag| lag > HOLD);
            let is_first_copy = it.lag.is_none_or(|lag| lag > it.age);
            let since =
                if is_far && is_first_copy { watch.behind_since } else { watch.progressed_at };
            if Safeguard::IndependentTopics.is_disabled() {
                continue;
            }
            if it.is_stopped || is_far && it.is_unawaited || since + HOLD <= taken {
                passed.insert(Arc::clone(&it.name.0));
            } else if since + HOLD <= now {
                due.insert(&it.name.0);
            }
        }
        let mut open = laggards.iter().filter(|it| !passed.contains(&it.name.0)).peekable();
        match (open.peek().is_some(), open.find(|it| !due.contains(&it.name.0))) {
            (_, Some(it)) => Verdict::Wait(Wait::Partition(it.name.clone(), it.why.clone())),
            (true, None) => Verdict::Retake,
            (false, None) => Verdict::Pass(passed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_obstacle_is_passed_over() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let slow = Laggard {
            name: ("t".into(), 0),
            why: Behind::Records(1),
            progress: 0,
            is_stopped: false,
            lag: Some(HOLD * 9),
            age: HOLD * 10,
            is_unawaited: false,
        };
        // The verdicts at the start, after the hold, and for offsets that were read after it.
        for (laggard, progresses, expected) in [
            (slow.clone(), true, "Wait Wait Wait"),
            (slow.clone(), false, "Wait Retake Pass"),
            (Laggard { age: HOLD, ..slow.clone() }, true, "Wait Retake Pass"),
            (Laggard { is_stopped: true, ..slow.clone() }, false, "Pass Pass Pass"),
            (Laggard { is_unawaited: true, ..slow.clone() }, true, "Pass Pass Pass"),
            (Laggard { is_unawaited: true, lag: Some(second), ..slow }, true, "Wait Wait Wait"),
        ] {
            let (mut barrier, mut it) = (Barrier::default(), laggard.clone());
            let times =
                [(start, start), (start, start + HOLD), (start + HOLD, start + HOLD + second)];
            let verdicts = times.map(|(taken, now)| {
                it.progress += i64::from(progresses);
                let verdict =
                    format!("{:?}", barrier.assess(std::slice::from_ref(&it), taken, now));
                verdict.split('(').next().map(str::to_owned).unwrap_or_default()
            });
            assert_eq!(verdicts.join(" "), expected, "{laggard:?}");
        }
    }
}
