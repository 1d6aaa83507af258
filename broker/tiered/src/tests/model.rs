//! The catalog and the rules against a model that knows the epoch of every offset.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use protocol_compat::ids::{BrokerId, Offset};

use super::{epochs, partition, segment};
use crate::rules::{Limits, LocalSegment, Tiers};
use crate::{Catalog, EpochEntry, History, Record, Segment, SegmentId, State};

const END: i64 = 60;
const STATES: [State; 4] =
    [State::CopyStarted, State::CopyFinished, State::DeleteStarted, State::DeleteFinished];

/// A log is the epoch of each of its offsets.
type Log = Vec<i32>;

/// Each election continues an earlier log from some offset, with a new epoch.
fn logs(elections: &[(Index, i64)]) -> Vec<Log> {
    let mut logs = vec![vec![0; END as usize]];
    for (epoch, (parent, at)) in (1..).zip(elections) {
        let mut log = parent.get(&logs).clone();
        log[*at as usize..].fill(epoch);
        logs.push(log);
    }
    logs
}

fn checkpoint(log: &[i32]) -> Vec<EpochEntry> {
    let mut entries: Vec<_> = log.iter().copied().zip(0..).collect();
    entries.dedup_by_key(|entry| entry.0);
    epochs(&entries)
}

/// The known segments, each with the log that it was cut from.
#[derive(Debug)]
struct Model {
    segments: BTreeMap<SegmentId, (Segment, Log)>,
    log: Log,
}

impl Model {
    /// The last offset that a readable segment shares with the log, if it holds `offset`.
    fn last(&self, id: SegmentId, offset: i64) -> Option<i64> {
        let (segment, source) = &self.segments[&id];
        let is_shared = |at: &i64| self.log.get(*at as usize) == source.get(*at as usize);
        let holds = segment.state == State::CopyFinished && segment.start_offset.0 <= offset;
        (offset..=segment.end_offset.0).take_while(is_shared).last().filter(|_| holds)
    }

    fn reach(&self, offset: i64) -> Option<i64> {
        self.segments.keys().filter_map(|id| self.last(*id, offset)).max()
    }

    fn remote(&self, from: i64) -> Vec<i64> {
        (from..END).filter(|offset| self.reach(*offset).is_some()).collect()
    }
}

prop_compose! {
    fn states()(
        elections in vec((any::<Index>(), 0..END), 0..4),
        uploads in vec((any::<Index>(), 0..END, 0..15_i64, 0..100_i64), 1..25),
        records in vec((any::<Index>(), prop_oneof![4 => 0..2_usize, 1 => 2..4_usize]), 0..150),
        (current, length) in (any::<Index>(), END / 2..=END),
    ) -> (Catalog, Model) {
        let logs = logs(&elections);
        let uploads = uploads.iter().enumerate().map(|(id, &(log, start, more, max_timestamp))| {
            let (log, end) = (log.get(&logs), (start + more).min(END - 1));
            let epochs = History::new(&checkpoint(log), Offset(END)).of_segment(Offset(start), Offset(end));
            (Segment { max_timestamp, ..segment(id, start, end, epochs) }, log.clone())
        });
        let uploads: Vec<_> = uploads.collect();
        let (mut catalog, mut segments) = (Catalog::new(partition()), BTreeMap::new());
        for (upload, state) in records {
            let ((segment, log), state) = (upload.get(&uploads), STATES[state]);
            let record = if state == State::CopyStarted {
                segments.entry(segment.id).or_insert_with(|| (Segment { state, ..segment.clone() }, log.clone()));
                Record::add(&partition(), segment)
            } else {
                segments.entry(segment.id).and_modify(|(it, _)| it.state = it.state.max(state));
                Record::update(&partition(), segment, state, BrokerId(-1), -1)
            };
            segments.retain(|_, (it, _)| it.state != State::DeleteFinished);
            catalog.apply(&Record::decode(&record.encode()).expect("a record"));
        }
        (catalog, Model { segments, log: current.get(&logs)[..length as usize].to_vec() })
    }
}

proptest! {
    #[test]
    fn searches_agree_with_the_model((catalog, model) in states(), from in 0..END, time in 0..100_i64) {
        let epochs = checkpoint(&model.log);
        let history = History::new(&epochs, Offset(model.log.len() as i64));
        for catalog in [Catalog::from_snapshot(&catalog.to_snapshot()).expect("intact"), catalog] {
            let mut all: Vec<_> = catalog.finished().chain(catalog.unfinished().cloned()).collect();
            all.sort_by_key(|it| it.id);
            prop_assert!(all.iter().eq(model.segments.values().map(|it| &it.0)));
            let reaching = catalog.finished().filter(|it| it.end_offset.0 >= from);
            prop_assert!(catalog.finished_from(Offset(from)).eq(reaching));
            prop_assert_eq!(catalog.stored_bytes(), catalog.finished().map(|it| u64::from(it.size)).sum::<u64>());
            for offset in 0..=END {
                let found = catalog.find(Offset(offset), history);
                prop_assert_eq!(found.as_ref().map(|it| it.last.0), model.reach(offset));
                prop_assert_eq!(found.and_then(|it| model.last(it.segment.id, offset)), model.reach(offset));
            }
            let (remote, start) = (model.remote(from), Offset(from));
            let chain: Vec<_> = catalog.following(start, history).collect();
            prop_assert!(chain.iter().flat_map(|it| it.first.0..=it.last.0).eq(remote.iter().copied()));
            prop_assert_eq!(catalog.size(start, history), 10 * remote.len() as u64);
            prop_assert_eq!(catalog.highest_offset(history).map(|it| it.0), model.remote(0).pop());
            prop_assert_eq!(Some(catalog.covered_until(start, history).0), (from..).find(|it| !remote.contains(it)));
            prop_assert_eq!(
                catalog.find_max_timestamp(start, history).map(|it| it.segment.max_timestamp),
                chain.iter().map(|it| it.segment.max_timestamp).max()
            );
            // Each offset that the search skips is in a segment without such a timestamp.
            let found = catalog.find_by_time(time, start, history);
            prop_assert!(found.iter().all(|it| it.segment.max_timestamp >= time && it.first >= start));
            for offset in remote.iter().filter(|at| found.as_ref().is_none_or(|it| **at < it.first.0)) {
                let mut older = model.segments.values().filter(|it| it.0.max_timestamp < time);
                prop_assert!(older.any(|it| model.last(it.0.id, *offset).is_some()));
            }
        }
    }

    #[test]
    fn no_rule_deletes_the_only_copy_or_more_than_retention_allows(
        (catalog, model) in states(),
        (log_start, local_start, step) in (0..END / 2, 0..END / 2, 1..9_usize),
        bytes in 0..600_u64,
    ) {
        let (epochs, end) = (checkpoint(&model.log), model.log.len() as i64);
        let local: Vec<_> = (local_start..end).step_by(step).map(|base| {
            let next = end.min(base + step as i64);
            LocalSegment::new(Offset(base), Offset(next), 10 * (next - base) as u64, 0)
        }).collect();
        let tiers = Tiers::new(&catalog, History::new(&epochs, Offset(end)), Offset(log_start), &local);
        let remote = model.remote(log_start);
        let first_kept = local[local.len() - 1 - tiers.pending().len()];
        prop_assert!((local_start.max(log_start)..first_kept.base.0).all(|it| remote.contains(&it)));
        let upload = tiers.next_upload(Offset(end), Limits::default(), 1);
        prop_assert_eq!(upload, Some(first_kept).filter(|it| it.next.0 < end));

        let size_from = |start| 10 * (start..end).filter(|it| *it >= local_start || remote.contains(it)).count() as u64;
        prop_assert!(tiers.size() <= size_from(log_start));
        let start = tiers.expired_until(Limits::new(None, Some(bytes)), 0).0;
        prop_assert!(start == log_start || size_from(start) >= bytes);
        for segment in tiers.obsolete(None).filter(|it| it.state != State::DeleteStarted) {
            let mut live = log_start.max(segment.start_offset.0)..=segment.end_offset.0;
            prop_assert!(live.all(|it| segment.state == State::CopyStarted && remote.contains(&it)));
        }
    }
}
