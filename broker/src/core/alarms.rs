//! The earliest deadline of each kind of timeout on a core. `server/timers.rs` waits for them.

use std::cell::Cell;
use std::time::Instant;

use tokio::sync::Notify;

/// A kind of timeout.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Alarm {
    /// Sessions, rebalances, transactions and the commits of coordinators.
    Coordinators,
    /// Acquisition locks of share groups.
    ShareLocks,
    /// Produce requests.
    Produce,
}

/// An alarm may ring early, so nothing needs to cancel or postpone one.
#[derive(Debug, Default)]
pub(crate) struct Alarms {
    deadlines: [Cell<Option<Instant>>; 3],
    advanced: Notify,
}

impl Alarms {
    /// Makes the alarm ring no later than `deadline`.
    pub(crate) fn set(&self, alarm: Alarm, deadline: Option<Instant>) {
        let slot = &self.deadlines[alarm as usize];
        if deadline.is_some_and(|new| slot.get().is_none_or(|old| new < old)) {
            slot.set(deadline);
            self.advanced.notify_one();
        }
    }

    pub(crate) fn is_due(&self, alarm: Alarm, now: Instant) -> bool {
        self.deadlines[alarm as usize].get().is_some_and(|deadline| deadline <= now)
    }

    /// Clears the alarm if it is due. The caller must then set the next deadline.
    pub(crate) fn take_due(&self, alarm: Alarm, now: Instant) -> bool {
        let is_due = self.is_due(alarm, now);
        if is_due {
            self.deadlines[alarm as usize].set(None);
        }
        is_due
    }

    /// Waits for the earliest deadline, including those that are set meanwhile.
    pub(crate) async fn ring(&self) {
        loop {
            let advanced = self.advanced.notified();
            match self.deadlines.iter().filter_map(Cell::get).min() {
                Some(first) => {
                    if tokio::time::timeout_at(first.into(), advanced).await.is_err() {
                        return;
                    }
                }
                None => advanced.await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn an_earlier_deadline_ends_the_wait_for_a_later_one() {
        let (alarms, now) = (Alarms::default(), Instant::now());
        let late = now + Duration::from_secs(3600);
        alarms.set(Alarm::Produce, Some(late));
        let advance = async {
            tokio::task::yield_now().await;
            alarms.set(Alarm::Coordinators, Some(now));
            alarms.set(Alarm::Coordinators, Some(late));
            alarms.set(Alarm::Coordinators, None);
        };
        tokio::join!(alarms.ring(), advance);
        assert!(!alarms.take_due(Alarm::Produce, now));
        assert_eq!([(); 2].map(|()| alarms.take_due(Alarm::Coordinators, now)), [true, false]);
    }
}
