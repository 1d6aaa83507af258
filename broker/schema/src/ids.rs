//! Where the ids of a context continue after records may have been lost.
//!
//! Each loss skips [`IDS_PER_LOSS`] ids, and one for each second on the clock. Two restores can count
//! the same losses, and then only the clock separates them. So after a loss, the registry issues at
//! most one id for each second that has passed.

use crate::record::IdCounter;

/// More ids than one loss of records is assumed to cover.
const IDS_PER_LOSS: i64 = 1_000_000;
/// An id that is further ahead of the clock follows an import, a gap or a wrong clock. Waiting for the
/// clock would stop the registry.
const WAIT_SECONDS_MAX: i64 = 60;

/// How often the topic may have lost records, and the clock at the last time.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Losses {
    pub(crate) count: u32,
    pub(crate) seconds: u32,
}

impl Losses {
    fn skipped(self) -> i64 {
        i64::from(self.count) * IDS_PER_LOSS + i64::from(self.seconds)
    }

    /// The seconds until a later restore would continue after `id`. `elapsed` have passed since the loss.
    pub(crate) fn wait_seconds(self, id: i64, elapsed: i64) -> Option<i64> {
        let wait = (id - self.skipped()).rem_euclid(IDS_PER_LOSS).saturating_sub(elapsed);
        (self.count > 0 && (1..=WAIT_SECONDS_MAX).contains(&wait)).then_some(wait)
    }
}

/// What the records of one context say about its ids.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct ContextIds {
    pub(crate) counter: IdCounter,
    /// The offset of the counter's record.
    pub(crate) counted_at: i64,
    /// The most that an id has exceeded its record's offset. A new id takes at least one offset,
    /// so this bounds the ids in lost records.
    pub(crate) lead: i64,
}

impl ContextIds {
    /// The counter after `losses` and a gap that ends at `gap_end`, and whether they have moved it.
    pub(crate) fn after(self, losses: Losses, gap_end: i64) -> (IdCounter, bool) {
        let (Self { counter, counted_at, lead }, skipped) = (self, losses.skipped());
        let mut due = skipped.saturating_sub(counter.skipped).max(0);
        if (0..skipped).contains(&counter.highest) {
            // The counter's record may be among the lost ones. Skipping its ids again would reach
            // those that follow a later loss.
            due = due.min(IDS_PER_LOSS.max(skipped - counter.highest));
        }
        let mut highest = counter.highest.saturating_add(due);
        let has_gap = gap_end > counted_at;
        if has_gap {
            let lead = if due > 0 { highest } else { lead.max(1) };
            highest = highest.max(lead.saturating_add(gap_end).saturating_add(IDS_PER_LOSS));
        }
        if due > 0 && i64::from(losses.seconds) >= IDS_PER_LOSS {
            // Whatever the ids were before, a plausible clock gives the last six digits.
            let odd = (highest - skipped).rem_euclid(IDS_PER_LOSS);
            let has_margin =
                !has_gap && highest - odd >= counter.highest.saturating_add(IDS_PER_LOSS);
            let down = highest - odd;
            highest = if odd == 0 || has_margin { down } else { down.saturating_add(IDS_PER_LOSS) };
        }
        (IdCounter { highest, skipped }, has_gap || skipped != counter.skipped)
    }
}
