//! Where the epochs of a log end: all that votes and followers must know of it.

use protocol_compat::ids::{LeaderEpoch, Offset};

use super::messages::LogEnd;

/// What the log and its snapshots hold.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogEnds {
    /// What is before is only in snapshots.
    begin: LogEnd,
    /// Where each epoch behind it ends, rising.
    ends: Vec<LogEnd>,
    /// The newest snapshot.
    snapshot: Option<LogEnd>,
}

/// What a replica that asks for records is to hear.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Its log is the beginning of this one.
    Follows,
    Diverges(LogEnd),
    NeedsSnapshot(LogEnd),
}

impl LogEnds {
    /// Of a log that begins there, where a snapshot ends, and has these epochs; and the newest snapshot.
    pub(crate) fn new(begin: LogEnd, ends: Vec<LogEnd>, snapshot: Option<LogEnd>) -> Self {
        Self { begin, ends, snapshot }
    }

    /// The end of all of it.
    pub(crate) fn last(&self) -> LogEnd {
        self.ends.last().copied().unwrap_or(self.begin)
    }

    /// The epochs of the log in order, from that of the record before its start.
    pub(crate) fn epochs(&self) -> impl Iterator<Item = LeaderEpoch> {
        [&self.begin].into_iter().chain(&self.ends).map(|end| end.epoch)
    }

    pub(crate) fn append(&mut self, end: LogEnd) {
        match self.ends.last_mut().filter(|last| last.epoch == end.epoch) {
            Some(last) => last.offset = end.offset,
            None => self.ends.push(end),
        }
    }

    /// Drops what is at `offset` and behind.
    pub(crate) fn truncate(&mut self, offset: Offset) {
        while let Some(mut last) = self.ends.pop() {
            if self.last().offset < offset {
                last.offset = last.offset.min(offset);
                self.ends.push(last);
                return;
            }
        }
    }

    /// There is another snapshot, and the log may begin later.
    pub(crate) fn set_snapshot(&mut self, begin: LogEnd, newest: LogEnd) {
        (self.begin, self.snapshot) = (begin, Some(newest));
        self.ends.retain(|end| end.offset > begin.offset);
    }

    /// Whether an epoch has records before an offset.
    pub(crate) fn reaches(&self, epoch: LeaderEpoch, offset: Offset) -> bool {
        let at = self.ends.iter().rposition(|end| end.epoch == epoch);
        let before = at.map(|at| at.checked_sub(1).map_or(self.begin, |before| self.ends[before]));
        match before {
            Some(before) => offset > before.offset || before.epoch == epoch,
            None => self.begin.epoch == epoch && offset >= self.begin.offset,
        }
    }

    /// The last epoch up to this one, and where it ends.
    pub(crate) fn end_of(&self, epoch: LeaderEpoch) -> LogEnd {
        let known = self.ends.iter().rev().find(|end| end.epoch <= epoch);
        known.copied().unwrap_or(self.begin)
    }

    /// The end of the records before `offset`; that of an empty log if only a snapshot has them.
    pub(crate) fn prefix(&self, offset: Offset) -> LogEnd {
        if offset < self.begin.offset {
            return LogEnd::default();
        }
        let holder = [&self.begin].into_iter().chain(&self.ends).find(|end| end.offset >= offset);
        holder.map_or_else(|| self.last(), |end| LogEnd { epoch: end.epoch, offset })
    }

    /// What a replica is to hear whose log ends so.
    pub(crate) fn judge(&self, its: LogEnd) -> Verdict {
        let begin = self.begin;
        if let Some(snapshot) = self.snapshot
            && (its.offset < begin.offset
                || its.offset == begin.offset && its.epoch != begin.epoch
                || its.epoch < begin.epoch)
        {
            return Verdict::NeedsSnapshot(snapshot);
        }
        let own = self.end_of(its.epoch);
        if own.epoch != its.epoch || own.offset < its.offset {
            return Verdict::Diverges(own);
        }
        Verdict::Follows
    }

    /// Where this log is to be cut when the leader says that it differs after `end`.
    pub(crate) fn cut_at(&self, end: LogEnd) -> Offset {
        let own = self.end_of(end.epoch);
        if own.epoch == end.epoch { own.offset.min(end.offset) } else { own.offset }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(epoch: i32, offset: i64) -> LogEnd {
        LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) }
    }

    #[test]
    fn a_replica_hears_where_it_differs() {
        let log = LogEnds::new(end(0, 0), vec![end(1, 10), end(3, 15), end(4, 20)], None);
        for (its, due) in [
            (end(0, 0), Verdict::Follows),
            (end(1, 10), Verdict::Follows),
            (end(1, 4), Verdict::Follows),
            (end(1, 11), Verdict::Diverges(end(1, 10))),
            (end(2, 12), Verdict::Diverges(end(1, 10))),
            (end(4, 20), Verdict::Follows),
            (end(5, 20), Verdict::Diverges(end(4, 20))),
        ] {
            assert_eq!(log.judge(its), due, "{its:?}");
        }
        assert_eq!(log.cut_at(end(3, 12)), Offset(12));
        assert_eq!(log.cut_at(end(2, 12)), Offset(10), "no such epoch here");
    }

    #[test]
    fn what_is_only_in_a_snapshot_is_fetched_as_one() {
        let mut log = LogEnds::new(end(0, 0), vec![end(1, 10), end(3, 15)], None);
        log.set_snapshot(end(1, 10), end(3, 14));
        for its in [end(0, 0), end(1, 4), end(2, 10)] {
            assert_eq!(log.judge(its), Verdict::NeedsSnapshot(end(3, 14)), "{its:?}");
        }
        assert_eq!(log.judge(end(1, 10)), Verdict::Follows);
        let again = LogEnds::new(end(1, 10), vec![end(3, 15)], Some(end(1, 10)));
        assert_eq!(again.judge(end(1, 10)), Verdict::Follows, "who has just loaded it");
    }

    #[test]
    fn a_log_that_is_cut_ends_in_an_older_epoch() {
        let all = [end(1, 10), end(3, 15), end(4, 20)];
        for (at, due) in [
            (30, vec![end(1, 10), end(3, 15), end(4, 20)]),
            (17, vec![end(1, 10), end(3, 15), end(4, 17)]),
            (15, vec![end(1, 10), end(3, 15)]),
            (12, vec![end(1, 10), end(3, 12)]),
            (3, vec![end(1, 3)]),
            (0, vec![]),
        ] {
            let mut log = LogEnds::new(end(0, 0), all.to_vec(), None);
            log.truncate(Offset(at));
            assert_eq!(log.ends, due, "{at}");
        }
    }
}
