//! Cases in which the rules must act, and cases in which they must wait.

use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset};

use super::{epochs, partition, segment};
use crate::rules::{Limits, LocalSegment, Tiers, may_delete};
use crate::{Catalog, History, Record, Segment, State};

/// Segments of epoch 0, each given by its first offset, last offset and state.
fn catalog(segments: &[(i64, i64, State)]) -> Catalog {
    let mut catalog = Catalog::new(partition());
    for (id, &(start, end, state)) in segments.iter().enumerate() {
        catalog.insert(Segment { state, ..segment(id, start, end, epochs(&[(0, start)])) });
    }
    catalog
}

/// Passes a log whose local segments begin at `bounds`, which ends with the log end offset.
fn with_tiers(catalog: &Catalog, log_start: i64, bounds: &[i64], check: impl FnOnce(Tiers<'_>)) {
    let segment = |it: &[i64]| {
        LocalSegment::new(Offset(it[0]), Offset(it[1]), 10 * (it[1] - it[0]) as u64, it[1] - 1)
    };
    let (local, epochs): (Vec<_>, _) =
        (bounds.windows(2).map(segment).collect(), epochs(&[(0, 0)]));
    let history = History::new(&epochs, Offset(bounds[bounds.len() - 1]));
    check(Tiers::new(catalog, history, Offset(log_start), &local));
}

const DONE: State = State::CopyFinished;

#[test]
fn size_retention_counts_local_copies_overlaps_and_failed_uploads_once() {
    let catalog = catalog(&[(0, 9, DONE), (5, 19, DONE), (20, 29, State::CopyStarted)]);
    with_tiers(&catalog, 0, &[0, 15, 30, 40], |tiers| {
        assert_eq!(tiers.size(), 400);
        let start = |bytes| tiers.expired_until(Limits::new(None, Some(bytes)), 0).0;
        assert_eq!([400, 301, 300, 200, 0].map(start), [0, 0, 10, 20, 20]);
    });
}

#[test]
fn time_retention_stops_at_the_first_live_segment_and_at_local_only_data() {
    let by_age = Limits::new(Some(100), None);
    with_tiers(&catalog(&[(0, 9, DONE), (10, 19, DONE)]), 0, &[20, 30], |tiers| {
        assert_eq!([109, 110, 120].map(|now| tiers.expired_until(by_age, now).0), [0, 10, 20]);
    });
    with_tiers(&catalog(&[(10, 19, DONE)]), 0, &[0, 10, 20, 30], |tiers| {
        assert_eq!(tiers.expired_until(by_age, 1000), Offset(0));
        assert_eq!(tiers.first_pending(), Offset(0));
    });
}

#[test]
fn an_upload_waits_for_the_stable_offset_and_either_lag() {
    with_tiers(&catalog(&[(0, 12, DONE)]), 0, &[0, 10, 20, 25], |tiers| {
        let base = |stable, ms, bytes, now| {
            tiers.next_upload(Offset(stable), Limits::new(ms, bytes), now).map(|it| it.base.0)
        };
        assert_eq!(base(19, Some(0), None, 19), None);
        assert_eq!(base(20, Some(0), Some(1000), 19), Some(10));
        assert_eq!(base(20, Some(5), Some(51), 23), None);
        assert_eq!(base(20, Some(5), Some(50), 23), Some(10));
        assert_eq!(base(20, Some(5), Some(51), 24), Some(10));
        assert_eq!(base(20, Some(5), None, 0), Some(10));
    });
}

#[test]
fn abandoned_uploads_are_deleted_once_they_are_replaced() {
    let started = State::CopyStarted;
    let catalog = catalog(&[(0, 9, DONE), (10, 19, started), (10, 19, DONE), (15, 29, started)]);
    with_tiers(&catalog, 10, &[20, 30, 40], |tiers| {
        let ids =
            |uploading| tiers.obsolete(uploading).map(|it| it.id.0.as_u128()).collect::<Vec<_>>();
        assert_eq!(ids(None), [1, 0]);
        assert_eq!(ids(catalog.unfinished().next().map(|it| it.id)), [0]);
    });
}

#[test]
fn the_deletion_of_a_duplicate_does_not_move_the_deleted_end() {
    let mut catalog = catalog(&[(0, 9, DONE), (10, 19, DONE), (10, 19, DONE)]);
    let segments: Vec<_> = catalog.finished().collect();
    for (at, end) in [(2, 0), (0, 10), (1, 20)] {
        let state = State::DeleteStarted;
        catalog.apply(&Record::update(&partition(), &segments[at], state, BrokerId(1), 0));
        catalog = Catalog::from_snapshot(&catalog.to_snapshot()).expect("intact");
        assert_eq!(catalog.deleted_end(), Offset(end));
    }
}

#[test]
fn a_deposed_leader_deletes_no_segment_of_its_successor() {
    let segment = segment(0, 0, 9, epochs(&[(1, 0), (3, 5)]));
    assert_eq!(
        [1, 2, 3, 4].map(|it| may_delete(LeaderEpoch(it), &segment)),
        [false, false, true, true]
    );
}

#[test]
fn segments_beyond_the_log_end_expire_unless_the_log_needs_their_beginning() {
    let catalog = catalog(&[(0, 9, DONE), (10, 19, DONE), (20, 29, DONE), (30, 39, DONE)]);
    let epochs = epochs(&[(0, 0), (1, 12)]);
    let starts = |log_start, retention_ms, now| {
        let tiers = Tiers::new(&catalog, History::new(&epochs, Offset(15)), Offset(log_start), &[]);
        Vec::from_iter(tiers.expired_beyond_end(retention_ms, now).map(|it| it.start_offset.0))
    };
    assert_eq!(starts(11, Some(100), 135), [20]);
    assert_eq!(starts(12, Some(100), 140), [10, 20, 30]);
    assert!(starts(12, None, 140).is_empty());
}

#[test]
fn a_segment_covers_the_offsets_that_compaction_removed_at_the_start_of_an_epoch() {
    let mut catalog = Catalog::new(partition());
    catalog.insert(segment(0, 0, 150, epochs(&[(1, 0), (2, 100)])));
    let covered = |own| catalog.covered_until(Offset(0), History::new(&epochs(own), Offset(200))).0;
    assert_eq!(covered(&[(1, 0), (2, 160)]), 151);
    assert_eq!(covered(&[(1, 0), (3, 160)]), 100);
}

fn rewrite(of: &Segment, first: i64, random: u128, state: State) -> Segment {
    let random = protocol_compat::ids::Uuid::from_u128(random);
    Segment { state, ..of.rewritten(Offset(first), random).expect("divided") }
}

#[test]
fn a_divided_segment_goes_only_after_its_rewrite_is_readable() {
    let mut catalog = catalog(&[(0, 9, DONE), (10, 19, DONE)]);
    let old = catalog.finished().next().expect("a segment");
    let due = |catalog: &Catalog, log_start| {
        let mut found = <(Vec<_>, Vec<_>)>::default();
        with_tiers(catalog, log_start, &[20, 30], |tiers| {
            let id = |it: Segment| it.id;
            found = (tiers.divided().map(id).collect(), tiers.obsolete(None).map(id).collect());
        });
        found
    };
    assert_eq!(due(&catalog, 0), (vec![], vec![]));

    // The original does not make a rewrite abandoned: a former leader may finish it, and delete the original.
    let abandoned = rewrite(&old, 4, 1, State::CopyStarted);
    catalog.insert(abandoned.clone());
    assert_eq!(due(&catalog, 4), (vec![old.id], vec![]));

    let new = rewrite(&old, 4, 2, DONE);
    catalog.insert(new.clone());
    assert_eq!(due(&catalog, 4), (vec![], vec![abandoned.id, old.id]));
    assert_eq!(due(&catalog, 6), (vec![new.id], vec![abandoned.id, old.id]));
    assert_eq!(due(&catalog, 3), (vec![old.id], vec![]));

    let epochs = epochs(&[(0, 0)]);
    let find = |catalog: &Catalog, offset| {
        catalog.find(Offset(offset), History::new(&epochs, Offset(30))).map(|it| it.segment)
    };
    assert_eq!([3, 4].map(|it| find(&catalog, it)), [Some(old.clone()), Some(new)]);
    catalog.apply(&Record::update(&partition(), &old, State::DeleteStarted, BrokerId(1), 0));
    assert_eq!((find(&catalog, 3), catalog.deleted_end()), (None, Offset(4)));
}
