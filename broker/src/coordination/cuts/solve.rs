//! Computes a cut from the brokers' reports.
//!
//! The brokers read their partitions at slightly different times, so the readings may have a marker
//! of a transaction without all its records, or its offsets without its inputs. The cut adds what is
//! missing. All of that happened before a record that was read, so the additions come to an end.

use std::collections::{BTreeMap, BTreeSet};

use kelda_backup::cuts::{Cut, Extent};
use protocol_compat::ids::{Offset, TopicId};

use super::messages::{Commit, Key, Reading, Report, Serial};

/// Which partitions of a topic a cut needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Need {
    None,
    /// The topic is new, and its partitions may have no leader yet.
    Reported,
    All,
}

/// The cut, and its ends that are above the readings.
type Solution = (Cut, BTreeMap<Key, Offset>);

/// Fails with a partition that has no usable reading, or without one if the cut would need a
/// transaction whose markers are not all known.
pub(super) fn solve(
    reports: &[Report],
    mut required: impl Iterator<Item = Key>,
    need: impl Fn(TopicId) -> Need,
) -> Result<Solution, Option<Key>> {
    let mut readings = BTreeMap::<Key, &Reading>::new();
    for (key, reading) in reports.iter().flat_map(|it| &it.partitions) {
        let known = readings.entry(*key).or_insert(reading);
        if known.leader_epoch < reading.leader_epoch {
            *known = reading;
        }
    }
    let commits = Vec::from_iter(reports.iter().flat_map(|it| &it.commits));
    let is_usable = |key: &Key| readings.get(key).is_some_and(|it| it.is_stable);
    let mut seen = readings.keys().copied().chain(commits.iter().map(|it| it.key));
    let unusable = seen.find(|key| !is_usable(key) && need(key.0) != Need::None);
    if let Some(key) = unusable.or_else(|| required.find(|key| !is_usable(key))) {
        return Err(Some(key));
    }
    readings.retain(|_, it| it.is_stable);

    let mut closure =
        Closure { readings: &readings, raised: BTreeMap::new(), consumed: BTreeMap::new() };
    let committed = closure.commit(reports, &commits).ok_or(None)?;
    let mut cut = Cut::new();
    for (key, reading) in readings.iter().filter(|(key, _)| closure.end(**key) > Some(Offset(0))) {
        let mut extent = Extent::default();
        (extent.start, extent.end, extent.epoch) = (reading.start, reading.end, reading.epoch);
        extent.is_transactional = reading.is_transactional;
        if let Some(end) = closure.raised.get(key) {
            (extent.end, extent.epoch) = (*end, Some(reading.leader_epoch));
            extent.settled = reading.has_offsets.then_some(reading.end);
        }
        cut.insert(*key, extent);
    }
    for commit in commits.iter().filter(|it| it.first.is_some() && committed.contains(&it.serial)) {
        cut.entry(commit.key).and_modify(|it| it.commits.push((commit.producer, commit.before)));
    }
    Ok((cut, closure.raised))
}

/// How long a cut waits for tiered segments. Without transactions across partitions it needs none.
pub(super) fn upload_lag_ms(reports: &[Report]) -> i64 {
    let readings = || reports.iter().flat_map(|it| &it.partitions);
    let consumed = BTreeSet::from_iter(reports.iter().flat_map(|it| &it.consumed));
    let may_tear = readings().filter(|it| it.1.is_transactional).count() > 1;
    let needed = readings().filter(|(key, it)| it.is_transactional || consumed.contains(&key.0));
    needed.map(|it| it.1.upload_lag_ms).max().filter(|_| may_tear).unwrap_or(0)
}

struct Closure<'a> {
    readings: &'a BTreeMap<Key, &'a Reading>,
    raised: BTreeMap<Key, Offset>,
    /// How far the committed transactions have read each partition.
    consumed: BTreeMap<Key, Offset>,
}

impl Closure<'_> {
    fn end(&self, key: Key) -> Option<Offset> {
        self.raised.get(&key).copied().or_else(|| Some(self.readings.get(&key)?.end))
    }

    /// Returns false for an offset that the partition has not committed.
    fn raise(&mut self, key: Key, end: Offset) -> bool {
        let exists = self.readings.get(&key).is_some_and(|it| end <= it.latest);
        if exists && self.end(key) < Some(end) {
            self.raised.insert(key, end);
        }
        exists
    }

    /// Returns the transactions that the cut commits.
    fn commit(&mut self, reports: &[Report], commits: &[&Commit]) -> Option<BTreeSet<Serial>> {
        let cores = BTreeMap::from_iter(
            reports.iter().map(|it| (it.decided.0, (it.decided.1, it.drained))),
        );
        let is_decided = |(core, number): Serial| cores.get(&core).is_some_and(|it| number <= it.0);
        let is_drained = |(core, number): Serial| cores.get(&core).is_some_and(|it| number <= it.1);
        let mut open = BTreeMap::<Serial, Vec<&Commit>>::new();
        commits.iter().for_each(|it| open.entry(it.serial).or_default().push(it));
        let mut committed = BTreeSet::new();
        loop {
            let is_due = |it: &&Commit| {
                let is_read =
                    it.first.zip(self.consumed.get(&it.key)).is_some_and(|(first, to)| first < *to);
                // A consumer that reads uncommitted records may be ahead of an undecided transaction.
                is_decided(it.serial)
                    || Some(it.before) < self.end(it.key)
                    || is_read && is_drained(it.serial)
            };
            let due = Vec::from_iter(open.extract_if(.., |_, markers| markers.iter().any(is_due)));
            if due.is_empty() {
                return Some(committed);
            }
            for (serial, markers) in due {
                is_drained(serial).then(|| committed.insert(serial))?;
                for commit in &markers {
                    let is_repeated =
                        || markers.iter().any(|it| it.key == commit.key && it.first.is_some());
                    if commit.first.is_none() && is_repeated() {
                        continue;
                    }
                    if !self.raise(commit.key, commit.end)
                        && self.readings.contains_key(&commit.key)
                    {
                        return None;
                    }
                    for (key, offset) in &commit.inputs {
                        if self.raise(*key, *offset) {
                            let consumed = self.consumed.entry(*key).or_default();
                            *consumed = (*offset).max(*consumed);
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::{LeaderEpoch, PartitionIndex, ProducerId, Uuid};

    use super::*;

    fn key(index: i32) -> Key {
        (TopicId(Uuid::from_u128(1)), PartitionIndex(index))
    }

    /// The marker of a transaction whose records in a partition are `first..end`.
    fn commit(number: i64, index: i32, (first, end): (i64, i64), before: i64) -> Commit {
        let (serial, key, producer) = ((7, number), key(index), ProducerId(number));
        let (first, end, before) = (Some(Offset(first)), Offset(end), Offset(before));
        Commit { serial, key, producer, first, end, before, inputs: Vec::new() }
    }

    fn reading(commit: Commit, index: i32, offset: i64) -> Commit {
        Commit { inputs: vec![(key(index), Offset(offset))], ..commit }
    }

    /// Three partitions were read at offset 10. Transaction 1 was decided then, and those up to 5
    /// have all their markers.
    fn report(commits: Vec<Commit>) -> Report {
        let read =
            Reading { is_stable: true, end: Offset(10), latest: Offset(30), ..Reading::default() };
        let partitions = (0..3).map(|index| (key(index), read.clone())).collect();
        Report { decided: (7, 1), drained: 5, partitions, commits, ..Report::default() }
    }

    fn solved(report: Report) -> Result<(Vec<i64>, BTreeSet<i64>), Option<Key>> {
        let (cut, _) = solve(&[report], (0..3).map(key), |_| Need::All)?;
        let committed = cut.values().flat_map(|it| &it.commits).map(|it| it.0.0).collect();
        Ok((cut.values().map(|it| it.end.0).collect(), committed))
    }

    #[test]
    fn a_cut_has_all_that_precedes_each_of_its_commits() {
        let late = || commit(3, 1, (11, 12), 20);
        for (case, commits, ends, committed) in [
            ("decided early", vec![commit(1, 0, (9, 12), 15)], [12, 10, 10], &[1][..]),
            ("decided late", vec![commit(2, 0, (8, 9), 10), late()], [10; 3], &[]),
            ("one marker was read", vec![commit(3, 0, (8, 9), 9), late()], [10, 12, 10], &[3]),
            (
                "its records follow another marker",
                vec![commit(1, 0, (12, 13), 15), commit(3, 0, (8, 9), 11), late()],
                [13, 12, 10],
                &[1, 3],
            ),
            (
                "it has read another transaction",
                vec![reading(commit(1, 2, (8, 9), 15), 0, 14), commit(3, 0, (12, 13), 16), late()],
                [14, 12, 10],
                &[1, 3],
            ),
            (
                "it has read uncommitted records",
                vec![reading(commit(1, 2, (8, 9), 15), 0, 14), commit(6, 0, (12, 13), 16)],
                [14, 10, 10],
                &[1],
            ),
            (
                "an offset beyond the log",
                vec![reading(commit(1, 2, (8, 9), 15), 0, 99)],
                [10; 3],
                &[1],
            ),
        ] {
            let expected = (ends.to_vec(), committed.iter().copied().collect());
            assert_eq!(solved(report(commits)), Ok(expected), "{case}");
        }
    }

    #[test]
    fn an_unknown_transaction_or_leader_fails_the_attempt() {
        assert_eq!(solved(report(vec![commit(6, 0, (8, 9), 9)])), Err(None));
        let unnumbered = Commit { serial: Serial::default(), ..commit(1, 0, (8, 9), 9) };
        assert_eq!(solved(report(vec![unnumbered])), Err(None));
        let mut leaderless = report(Vec::new());
        leaderless.partitions.remove(&key(1));
        assert_eq!(solved(leaderless), Err(Some(key(1))));
        let elected = Reading { leader_epoch: LeaderEpoch(1), ..Reading::default() };
        let elected = Report { partitions: [(key(2), elected)].into(), ..Report::default() };
        let solved = solve(&[report(Vec::new()), elected], std::iter::empty(), |_| Need::Reported);
        assert_eq!(solved.map(drop), Err(Some(key(2))));
    }
}
