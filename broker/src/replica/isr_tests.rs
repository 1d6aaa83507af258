//! The ISR of a leader with two followers.

use super::*;
use crate::runtime::clock::monotonic;

const LAG: Duration = Duration::from_secs(30);

fn assignment(isr: &[i32], partition_epoch: i32) -> Assignment {
    let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect();
    Assignment { replicas: ids(&[1, 2, 3]), isr: ids(isr), partition_epoch }
}

struct Bed {
    isr: Isr,
    start: Instant,
    own: i64,
    high_watermark: i64,
}

impl Bed {
    fn new(isr: &[i32]) -> Self {
        let start = monotonic();
        let isr = Isr::new(BrokerId(1), assignment(isr, 0), start);
        Self { isr, start, own: 0, high_watermark: 0 }
    }

    fn at(&self, seconds: u64) -> Instant {
        self.start + Duration::from_secs(seconds)
    }

    fn fetch(&mut self, id: i32, end: i64, seconds: u64) -> i64 {
        let now = self.at(seconds);
        let epoch = Some(BrokerEpoch(5));
        assert!(self.isr.fetched(BrokerId(id), epoch, Offset(end), Offset(self.own), now));
        self.isr.judge(|_, _| true);
        self.advance()
    }

    fn advance(&mut self) -> i64 {
        let to = self.isr.high_watermark(Offset(self.own)).0;
        self.high_watermark = self.high_watermark.max(to);
        self.high_watermark
    }

    fn propose(&mut self) -> Option<Vec<i32>> {
        let (high_watermark, log_end) = (Offset(self.high_watermark), Offset(self.own));
        let ends = Ends { high_watermark, lead_from: Offset(0), log_end };
        let new = self.isr.propose(ends, LAG)?;
        Some(new.members.iter().map(|(id, _)| id.0).collect())
    }
}

#[test]
fn a_follower_joins_once_it_has_deleted_what_the_leader_has() {
    let mut bed = Bed::new(&[1]);
    bed.own = 10;
    bed.isr.set_log_start(Offset(4));
    bed.fetch(2, 10, 0);
    assert_eq!(bed.propose(), None);
    bed.isr.begins(BrokerId(2), Offset(4));
    assert_eq!(bed.propose(), Some(vec![1, 2]));
    assert_eq!(bed.isr.lowest_start(|_| false), Some(Offset(4)), "a proposed member counts");
}

#[test]
fn an_unclear_expansion_is_retried_unchanged_until_the_response_is_clear() {
    let mut bed = Bed::new(&[1]);
    bed.fetch(2, 0, 0);
    assert_eq!(bed.propose(), Some(vec![1, 2]));
    bed.isr.settle(Outcome::Unclear, bed.at(0));
    bed.own = 10;
    assert!(bed.isr.fetched(BrokerId(2), Some(BrokerEpoch(6)), Offset(0), Offset(10), bed.at(2)));
    bed.isr.judge(|_, _| false);
    assert_eq!(bed.advance(), 0, "the controller may have added it");
    let ends = Ends { high_watermark: Offset(0), lead_from: Offset(0), log_end: Offset(10) };
    let retry = bed.isr.propose(ends, LAG).expect("a retry");
    assert_eq!(retry.members, [(BrokerId(1), None), (BrokerId(2), Some(BrokerEpoch(5)))]);
    bed.isr.settle(Outcome::Refused, bed.at(2));
    assert_eq!((bed.advance(), bed.propose()), (10, None));
}

#[test]
fn a_follower_that_joins_below_the_log_end_stays_for_the_lag_time() {
    // The high watermark stays at 0, as it does below `min.insync.replicas`.
    let mut bed = Bed::new(&[1]);
    bed.own = 1_000;
    assert!(bed.isr.fetched(BrokerId(2), None, Offset(0), Offset(1_000), bed.at(100)));
    bed.isr.judge(|_, _| true);
    assert_eq!(bed.propose(), None, "it has replicated nothing yet");
    assert!(bed.isr.fetched(BrokerId(2), None, Offset(5), Offset(1_000), bed.at(100)));
    assert_eq!(bed.propose(), Some(vec![1, 2]));
    bed.isr.settle(Outcome::Taken(assignment(&[1, 2], 1)), bed.at(100));
    bed.fetch(2, 10, 130);
    assert_eq!(bed.propose(), None);
    bed.fetch(2, 20, 131);
    assert_eq!(bed.propose(), Some(vec![1]));
    bed.isr.settle(Outcome::Taken(assignment(&[1], 2)), bed.at(131));
    for second in [132, 133] {
        bed.fetch(2, 20, second);
    }
    assert_eq!(bed.propose(), None, "a follower that cannot write stays out");
}

#[test]
fn a_follower_stays_while_its_lag_is_steady_and_leaves_once_that_grows() {
    for (records_a_second, expected) in [(10, None), (5, Some(vec![1]))] {
        let mut bed = Bed::new(&[1, 2]);
        for second in 0..100 {
            bed.own = 40 + 10 * second;
            bed.fetch(2, records_a_second * second, second.unsigned_abs());
        }
        assert_eq!(bed.propose(), expected);
    }
}

#[test]
fn all_in_sync_must_have_what_is_committed() {
    let mut bed = Bed::new(&[1, 2, 3]);
    bed.own = 10;
    assert_eq!(bed.advance(), 0, "nobody has been heard of");
    assert_eq!(bed.fetch(2, 10, 0), 0);
    assert_eq!(bed.fetch(3, 7, 0), 7);
    assert_eq!(bed.fetch(3, 10, 0), 10);
    assert_eq!(bed.propose(), None);
}

#[test]
fn who_lags_for_too_long_leaves_and_comes_back() {
    let mut bed = Bed::new(&[1, 2, 3]);
    bed.own = 10;
    bed.fetch(2, 10, 1);
    bed.fetch(3, 4, 1);
    bed.isr.tick(bed.at(31));
    assert_eq!(bed.propose(), Some(vec![1, 2]));
    assert_eq!(bed.advance(), 4, "it counts until the controller has said so");
    assert_eq!(bed.propose(), None, "one at a time");
    bed.isr.settle(Outcome::Taken(assignment(&[1, 2], 1)), bed.at(31));
    assert_eq!(bed.advance(), 10);
    // It has caught up with what was there when it asked before.
    bed.own = 20;
    bed.fetch(2, 20, 32);
    bed.fetch(3, 10, 32);
    bed.own = 30;
    bed.fetch(2, 30, 32);
    assert_eq!(bed.fetch(3, 20, 32), 30);
    bed.own = 40;
    assert_eq!(bed.fetch(2, 40, 32), 30, "who joins is waited for");
    assert_eq!(bed.fetch(3, 30, 32), 30);
    assert_eq!(bed.propose(), Some(vec![1, 2, 3]));
    bed.own = 50;
    bed.isr.tick(bed.at(39));
    assert_eq!(bed.fetch(2, 50, 39), 30, "it may count already");
    bed.isr.settle(Outcome::Refused, bed.at(40));
    assert_eq!(bed.advance(), 50);
}

#[test]
fn consumers_are_sent_to_who_has_most_of_what_they_want() {
    let mut bed = Bed::new(&[1, 2, 3]);
    let best = |bed: &Bed, offset, ids: &[i32]| {
        let found = bed.isr.best_to_read(Offset(offset), |id| ids.contains(&id.0));
        found.map(|id| id.0)
    };
    assert_eq!(best(&bed, 0, &[2, 3]), None, "nobody has been heard of");
    bed.own = 10;
    bed.fetch(2, 10, 0);
    bed.fetch(3, 7, 0);
    assert_eq!(best(&bed, 5, &[2, 3]), Some(2));
    assert_eq!(best(&bed, 5, &[3]), Some(3));
    assert_eq!(best(&bed, 8, &[3]), None, "it does not have that yet");
    bed.fetch(3, 10, 1);
    assert_eq!(best(&bed, 10, &[2, 3]), Some(3), "it has caught up later");
    bed.isr.begins(BrokerId(3), Offset(4));
    assert_eq!((best(&bed, 3, &[2, 3]), best(&bed, 4, &[2, 3])), (Some(2), Some(3)));
    bed.isr.update(assignment(&[1, 2], 1));
    assert_eq!(best(&bed, 10, &[3]), None, "it is not in sync");
}

#[test]
fn who_is_out_of_service_is_not_waited_for() {
    let mut bed = Bed::new(&[1, 2]);
    bed.own = 5;
    assert_eq!(bed.fetch(2, 5, 0), 5);
    bed.isr.update(assignment(&[1], 1));
    assert_eq!(bed.propose(), None, "a removed replica must fetch again");
    bed.fetch(2, 5, 0);
    bed.own = 9;
    assert_eq!(bed.advance(), 5, "it may be about to join");
    bed.isr.judge(|id, _| id != BrokerId(2));
    assert_eq!(bed.advance(), 9);
    assert_eq!(bed.propose(), None);
}

#[test]
fn an_unclear_outcome_binds_until_the_metadata_says() {
    let mut bed = Bed::new(&[1]);
    bed.fetch(2, 0, 0);
    assert_eq!(bed.propose(), Some(vec![1, 2]));
    bed.isr.settle(Outcome::Unclear, bed.at(5));
    bed.own = 9;
    assert_eq!(bed.advance(), 0);
    assert_eq!(bed.propose(), None);
    bed.isr.update(assignment(&[1], 0));
    assert_eq!(bed.advance(), 0, "that is what it was before");
    bed.isr.update(assignment(&[1], 1));
    assert_eq!(bed.advance(), 9);
}

#[test]
fn a_run_that_is_gone_says_nothing_any_more() {
    let mut bed = Bed::new(&[1, 2]);
    bed.own = 5;
    bed.fetch(2, 5, 0);
    let (two, now) = (BrokerId(2), bed.at(1));
    assert!(!bed.isr.fetched(two, Some(BrokerEpoch(4)), Offset(1), Offset(5), now));
    assert!(!bed.isr.fetched(BrokerId(9), None, Offset(1), Offset(5), now), "no replica");
    assert!(bed.isr.fetched(two, Some(BrokerEpoch(6)), Offset(3), Offset(5), now));
}

#[test]
fn a_full_follower_that_lags_leaves_even_below_the_minimum() {
    let (mut bed, ids) = (Bed::new(&[1, 3]), [1, 2, 3].map(BrokerId));
    let facts =
        controller::facts::Facts(vec![(ids[2], Cause::Full, controller::facts::Scope::Broker)]);
    let minimum = controller::ranking::Minimum { replicas: 2, ..<_>::default() };
    bed.isr.rank(Some(Ranking::new(
        &facts,
        ids.into_iter().map(|id| (id, None)),
        Some(ids[0]),
        minimum,
    )));
    bed.fetch(3, 0, 0);
    bed.own = 10;
    for (seconds, expected) in [(1, None), (3, Some(vec![1]))] {
        bed.fetch(2, 0, seconds);
        bed.isr.judge(|id, _| id != ids[1]);
        assert_eq!(bed.propose(), expected);
    }
}

#[test]
fn an_excluded_follower_leaves_once_it_holds_a_record_and_returns_once_it_is_needed() {
    let (mut bed, ids) = (Bed::new(&[1, 2, 3]), [1, 2, 3].map(BrokerId));
    let facts =
        controller::facts::Facts(vec![(ids[2], Cause::Slow, controller::facts::Scope::Broker)]);
    let replicas = ids.into_iter().map(|id| (id, None));
    bed.isr.rank(Some(Ranking::new(&facts, replicas, Some(ids[0]), <_>::default())));
    for (own, expected) in [(0, None), (10, Some(vec![1, 2]))] {
        bed.own = own;
        bed.fetch(3, 0, 0);
        bed.fetch(2, own, 0);
        let ends = Ends { high_watermark: Offset(0), lead_from: Offset(0), log_end: Offset(own) };
        bed.isr.observe(Offset(own), ends, bed.at(0));
        assert_eq!(bed.propose(), expected);
    }
    bed.isr.settle(Outcome::Taken(assignment(&[1, 2], 1)), bed.at(0));
    bed.fetch(3, 10, 1);
    assert_eq!(bed.propose(), None);
    bed.own = 20;
    assert_eq!(bed.fetch(2, 20, 1), 20, "the high watermark does not wait for it");
    bed.isr.update(assignment(&[1], 2));
    bed.fetch(3, 20, 1);
    assert_eq!(bed.propose(), Some(vec![1, 3]));
}
