//! Where a copier reads the source next, and what it concludes from what it finds there.

use std::ops::Range;

use protocol_compat::ids::Offset;

use super::batches::Compared;

/// The offsets that a comparison starts with, and the factor by which it reaches further back.
pub(super) const WINDOW: i64 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// Confirm that the log is a prefix of the source's, and then copy.
    Copy,
    /// Find the end of that prefix.
    Resync,
    /// Compare all records.
    Verify,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// The source's offset range is unknown.
    Locating,
    Comparing(Comparison),
    Copying,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Comparison {
    /// Both sides have the offsets from here on.
    floor: Offset,
    /// The window that is being compared.
    from: Offset,
    to: Offset,
    /// The logs differ here at the latest.
    common_end: Offset,
    /// The logs are equal below this offset.
    matched: Option<Offset>,
    /// In a forward comparison, where the log ends unless the records that follow are equal.
    cut: Option<Offset>,
}

impl Comparison {
    /// A comparison of these offsets, which does not go back to earlier ones.
    fn new(Range { start: from, end: to }: Range<Offset>, cut: Option<Offset>) -> Self {
        Self { floor: from, from, to, common_end: to, matched: None, cut }
    }
}

/// What the copier must do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Fetch at [`Cursor::position`].
    Fetch,
    /// No record differs. A copy continues at the position.
    Confirmed,
    /// The source ends below the log. Its leader may also be outdated.
    Shorter,
    Diverged(Offset),
    /// Set aside the records from this offset on.
    Truncate(Offset),
    /// Set aside all records.
    Restart,
}

#[derive(Debug)]
pub(crate) struct Cursor {
    purpose: Purpose,
    mode: Mode,
    position: Offset,
    local_end: Offset,
    /// A forward comparison has found equal records up to here.
    proven: Offset,
}

impl Cursor {
    pub(crate) fn new(purpose: Purpose) -> Self {
        let (position, local_end, proven) = Default::default();
        Self { purpose, mode: Mode::Locating, position, local_end, proven }
    }

    /// Whatever answers next may have another log.
    pub(crate) fn reset(&mut self) {
        self.mode = Mode::Locating;
    }

    pub(crate) fn is_locating(&self) -> bool {
        self.mode == Mode::Locating
    }

    pub(crate) fn is_copying(&self) -> bool {
        self.mode == Mode::Copying
    }

    pub(crate) fn position(&self) -> Offset {
        self.position
    }

    /// The offsets of the current window that are left to compare.
    pub(crate) fn uncompared(&self) -> Option<Range<Offset>> {
        let Mode::Comparing(comparison) = self.mode else { return None };
        Some(self.position..comparison.to)
    }

    /// Takes the offset ranges of the local records and of the source's log.
    pub(crate) fn located(&mut self, local: Range<Offset>, source: Range<Offset>) -> Verdict {
        let (floor, to) = (local.start.max(source.start), local.end.min(source.end));
        // A verification continues after a reconnection.
        let verified = self.position;
        self.local_end = local.end;
        let from = match self.purpose {
            Purpose::Copy | Purpose::Verify if source.end < local.end => return Verdict::Shorter,
            Purpose::Resync if floor >= to && source.end < local.end => return Verdict::Restart,
            Purpose::Verify => floor.max(verified),
            Purpose::Copy | Purpose::Resync => floor.max(Offset(to.0 - WINDOW)),
        };
        if from >= to {
            return self.confirm();
        }
        self.compare(Comparison { floor, ..Comparison::new(from..to, None) })
    }

    /// In place of [`Self::located`], keeps of the records from `from` on only those that the source
    /// has too, up to the first that it lacks. A comparison continues after a reconnection.
    pub(crate) fn forward(
        &mut self,
        (from, cut): (Offset, Offset),
        ends: (Offset, Offset),
    ) -> Verdict {
        let to = ends.0.min(ends.1);
        let from = from.max(Offset(self.proven.0.min(to.0) - WINDOW));
        self.local_end = ends.0;
        self.compare(Comparison::new(from..to, Some(cut)))
    }

    fn compared_forward(&mut self, mut it: Comparison, cut: Offset, compared: Compared) -> Verdict {
        let differs = compared.mismatch.into_iter().chain(compared.unmatched).min();
        it.matched = it
            .matched
            .max(compared.matched.filter(|_| differs.is_none_or(|at| at > self.position)));
        if differs.is_none() && compared.end < it.to {
            (self.mode, self.position) = (Mode::Comparing(it), compared.end);
            self.proven = it.matched.unwrap_or(self.proven);
            return Verdict::Fetch;
        }
        match it.matched.map_or(cut, |_| differs.unwrap_or(it.to)) {
            end if end == self.local_end => self.confirm(),
            end => Verdict::Truncate(end),
        }
    }

    pub(crate) fn compared(&mut self, compared: Compared) -> Verdict {
        let Mode::Comparing(mut it) = self.mode else { return Verdict::Fetch };
        if let Some(cut) = it.cut {
            return self.compared_forward(it, cut, compared);
        }
        it.matched = it.matched.max(compared.matched);
        match compared.mismatch {
            Some(offset) if self.purpose != Purpose::Resync => return Verdict::Diverged(offset),
            Some(offset) => it.common_end = offset,
            None if compared.end < it.to => {
                (self.mode, self.position) = (Mode::Comparing(it), compared.end);
                return Verdict::Fetch;
            }
            None => {}
        }
        if it.matched.is_none() && it.from > it.floor && self.purpose != Purpose::Verify {
            let span = (it.to.0 - it.from.0).saturating_mul(WINDOW);
            let from = it.floor.max(Offset(it.from.0.saturating_sub(span)));
            return self.compare(Comparison { from, to: it.from, ..it });
        }
        // The records after the last match may have replaced some that the source has compacted.
        match it.matched.map(|end| end.min(it.common_end)) {
            _ if self.purpose != Purpose::Resync => self.confirm(),
            Some(end) if end == self.local_end => self.confirm(),
            Some(end) => Verdict::Truncate(end),
            None => Verdict::Restart,
        }
    }

    /// Makes a verification compare further offsets.
    pub(crate) fn revisit(&mut self, offsets: Range<Offset>) {
        self.local_end = offsets.end;
        self.compare(Comparison::new(offsets, None));
    }

    /// The log now ends here.
    pub(crate) fn copied(&mut self, end: Offset) {
        self.position = end;
    }

    fn compare(&mut self, comparison: Comparison) -> Verdict {
        (self.mode, self.position) = (Mode::Comparing(comparison), comparison.from);
        Verdict::Fetch
    }

    pub(crate) fn confirm(&mut self) -> Verdict {
        (self.mode, self.position) = (Mode::Copying, self.local_end);
        Verdict::Confirmed
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Runs a cursor on logs that differ from `split` on. The source has compacted `gap`.
    fn run(
        purpose: Purpose,
        local: Range<i64>,
        source: Range<i64>,
        split: i64,
        gap: Range<i64>,
    ) -> Verdict {
        let offsets = |it: Range<i64>| Offset(it.start)..Offset(it.end);
        let mut cursor = Cursor::new(purpose);
        let mut verdict = cursor.located(offsets(local), offsets(source));
        while verdict == Verdict::Fetch {
            let range = cursor.uncompared().expect("a window");
            let end = range.end.0.min(range.start.0 + 7);
            let present = || (range.start.0..end).filter(|it| !gap.contains(it));
            let mismatch = present().find(|it| *it >= split).map(Offset);
            let matched = present().rfind(|it| *it < split).map(|it| Offset(it + 1));
            verdict =
                cursor.compared(Compared { end: Offset(end), matched, mismatch, unmatched: None });
        }
        verdict
    }

    proptest! {
        #[test]
        fn a_resync_keeps_exactly_the_common_prefix(split in 1..5_000_i64, local in 0..900_i64, source in 0..900_i64) {
            let expected = if local == 0 { Verdict::Confirmed } else { Verdict::Truncate(Offset(split)) };
            prop_assert_eq!(run(Purpose::Resync, 0..split + local, 0..split + source, split, 0..0), expected);
        }

        #[test]
        fn a_resync_keeps_nothing_that_compaction_hides(split in 1..500_i64, local in 1..900_i64, hidden in 1..5_000_i64) {
            let verdict = run(Purpose::Resync, 0..split + local, 0..9_000, split, split..split + hidden);
            prop_assert_eq!(verdict, Verdict::Truncate(Offset(split)));
        }

        #[test]
        fn compaction_does_not_hide_a_divergence(split in 0..500_i64, compacted in 0..5_000_i64) {
            let (gap, end) = (split + 1..split + 1 + compacted, split + 1 + compacted);
            let verdict = run(Purpose::Copy, 0..end, 0..end + 1, split, gap);
            prop_assert_eq!(verdict, Verdict::Diverged(Offset(split)));
        }
    }

    #[test]
    fn a_forward_comparison_ends_at_the_first_record_that_the_source_lacks() {
        for (source_end, matched, unmatched, expected) in [
            (30, Some(20), None, Verdict::Confirmed),
            (15, Some(15), None, Verdict::Truncate(Offset(15))),
            (30, Some(20), Some(14), Verdict::Truncate(Offset(14))),
            (30, Some(20), Some(12), Verdict::Truncate(Offset(10))),
            (30, None, None, Verdict::Truncate(Offset(10))),
        ] {
            let mut cursor = Cursor::new(Purpose::Resync);
            cursor.forward((Offset(12), Offset(10)), (Offset(20), Offset(source_end)));
            let (end, matched, unmatched) =
                (Offset(20), matched.map(Offset), unmatched.map(Offset));
            assert_eq!(
                cursor.compared(Compared { end, matched, mismatch: None, unmatched }),
                expected
            );
        }
    }

    #[test]
    fn only_a_resync_removes_records() {
        let never = i64::MAX;
        for (purpose, local, source, split, expected) in [
            (Purpose::Copy, 0..0, 50..90, never, Verdict::Confirmed),
            (Purpose::Copy, 0..40, 50..90, never, Verdict::Confirmed),
            (Purpose::Copy, 0..40, 0..39, never, Verdict::Shorter),
            (Purpose::Copy, 0..40, 0..90, 0, Verdict::Diverged(Offset(24))),
            (Purpose::Verify, 0..40, 0..90, 0, Verdict::Diverged(Offset(0))),
            (Purpose::Verify, 0..40, 5..90, never, Verdict::Confirmed),
            (Purpose::Resync, 0..40, 0..90, 0, Verdict::Restart),
            (Purpose::Resync, 30..40, 0..20, never, Verdict::Restart),
            (Purpose::Resync, 0..40, 0..0, never, Verdict::Restart),
        ] {
            assert_eq!(
                run(purpose, local.clone(), source, split, 0..0),
                expected,
                "{purpose:?} {local:?}"
            );
        }
    }
}
