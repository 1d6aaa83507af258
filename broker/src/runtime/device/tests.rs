//! The model beside a simulated volume, whose requests queue once either limit is exceeded.

use super::limits::Interval;
use super::model::Model;
use super::*;

const MB: f64 = 1e6;
const PRIORITIES: [Priority; 3] = [Priority::Replication, Priority::CatchUp, Priority::Maintenance];

struct Rig {
    model: Model,
    /// The seconds of work that wait at the volume; negative while it has saved some up.
    backlog: f64,
    /// The real limits.
    limits: [f64; 2],
    /// The bytes a second and the size of the requests that producers offer.
    offered: (f64, f64),
    /// The priorities that always have work, and their turns.
    is_greedy: [bool; 3],
    turns: [Option<Turn>; 3],
}

/// The megabytes a second of each priority, and the part of the time in which requests queued.
#[derive(Debug, Default)]
struct Outcome {
    granted: [f64; 3],
    queued: f64,
}

impl Rig {
    fn new(stated: [Option<u64>; 2], cores: u16) -> Self {
        let mut rig = Self {
            model: Model::new(stated, cores),
            backlog: 0.0,
            limits: [125.0 * MB, 3000.0],
            offered: (MB, 8000.0),
            is_greedy: [false; 3],
            turns: [None; 3],
        };
        rig.run(1);
        rig
    }

    /// The bytes that a priority may transfer in one step. Unpaced, it exceeds any limit.
    fn grant(&mut self, at: usize) -> f64 {
        let (mut bytes, model) = (0.0, &mut self.model);
        while self.is_greedy[at] && bytes < 2.0 * MB {
            if model.is_pacing() {
                let join = || model.join(PRIORITIES[at], 250_000);
                let turn = *self.turns[at].get_or_insert_with(join);
                if model.shares.delay(turn).is_some() {
                    break;
                }
            }
            (bytes, self.turns[at]) = (bytes + 250_000.0, None);
        }
        bytes
    }

    /// Runs in steps of a millisecond.
    fn run(&mut self, seconds: u32) -> Outcome {
        let (mut outcome, seconds) = (Outcome::default(), f64::from(seconds));
        for _ in 0..seconds as u32 * 10 {
            let mut interval = Interval { seconds: 0.1, ..Interval::default() };
            for _ in 0..100 {
                let granted = [0, 1, 2].map(|at| self.grant(at));
                let (own, other) = (self.offered.0 / 1e3, granted.iter().sum::<f64>());
                let demand = [own + other, own / self.offered.1 + other / 250_000.0];
                let work = (demand[0] / self.limits[0]).max(demand[1] / self.limits[1]);
                // Writers wait once 20 ms of work have queued.
                let taken = work.min(0.021 - self.backlog);
                self.backlog = (self.backlog + taken - 0.001).max(-0.05);
                let amounts = demand.map(|it| it * taken / work);
                self.model.advance(Interval { seconds: 0.001, amounts, ..Interval::default() });
                (0..2).for_each(|at| interval.amounts[at] += amounts[at]);
                interval.request_seconds += amounts[1] * (0.0007 + self.backlog.max(0.0));
                (0..3).for_each(|at| outcome.granted[at] += granted[at] / MB / seconds);
                outcome.queued += f64::from(u8::from(self.backlog > 0.0)) / 1e3 / seconds;
            }
            self.model.add(interval);
        }
        outcome
    }

    /// The limits, to the nearest 25 MB/s and 100 operations a second.
    fn known(&self) -> [Option<u64>; 2] {
        let [bytes, operations] = self.model.view().limits;
        [
            bytes.map(|it| (it / 25e6).round() as u64 * 25),
            operations.map(|it| (it / 100.0).round() as u64 * 100),
        ]
    }
}

#[test]
fn a_steady_load_below_the_limits_teaches_nothing_and_changes_nothing() {
    let mut rig = Rig { offered: (100.0 * MB, 50_000.0), ..Rig::new([None; 2], 16) };
    rig.run(60);
    assert_eq!((rig.known(), rig.model.policy()), ([None; 2], Policy::default()));
    assert!(!rig.model.is_pacing());
}

#[test]
fn each_limit_is_learned_within_two_seconds_and_named_after_half_a_minute() {
    for (size, expected, resource) in [
        (200_000.0, [Some(125), None], Resource::Bytes),
        (8000.0, [None, Some(3000)], Resource::Operations),
    ] {
        let mut rig = Rig { offered: (200.0 * MB, size), ..Rig::new([None; 2], 1) };
        rig.run(2);
        assert_eq!((rig.known(), rig.model.view().saturated), (expected, None));
        assert!(rig.model.policy().sync_bytes[0].is_some());
        assert_eq!(rig.model.policy().prefers_page_cache, resource == Resource::Bytes);
        rig.run(31);
        assert_eq!(
            (rig.model.view().saturated, rig.model.policy().gathers),
            (Some(resource), true)
        );
        rig.offered.0 = MB;
        rig.run(11);
        assert_eq!((rig.known(), rig.model.view().saturated), (expected, None));
    }
}

#[test]
fn a_queue_that_comes_and_goes_at_one_rate_is_a_limit_only_beside_a_job() {
    for (job_bytes, queued_bytes, expected) in
        [(5.0 * MB, 12.5 * MB, Some(125)), (0.0, 12.5 * MB, None), (5.0 * MB, 20.0 * MB, None)]
    {
        let mut rig = Rig::new([None; 2], 1);
        for step in 0..40 {
            let (bytes, latency) =
                if step % 10 < 4 { (queued_bytes, 0.01) } else { (12.0 * MB, 0.001) };
            let (amounts, request_seconds) = ([bytes, 160.0], 160.0 * latency);
            rig.model.add(Interval { seconds: 0.1, amounts, request_seconds, job_bytes });
        }
        assert_eq!(rig.known(), [expected, None], "{job_bytes} of {queued_bytes} bytes");
    }
}

#[test]
fn a_stated_limit_is_never_replaced_and_zero_turns_learning_off() {
    for (stated, expected) in [(Some(50_000_000), Some(50)), (Some(0), None)] {
        let mut rig = Rig { offered: (200.0 * MB, 200_000.0), ..Rig::new([stated, None], 1) };
        rig.run(10);
        assert_eq!(rig.known(), [expected, None]);
    }
}

#[test]
fn a_short_disturbance_is_no_limit_but_a_lasting_one_is() {
    let mut rig = Rig { offered: (100.0 * MB, 200_000.0), ..Rig::new([None; 2], 1) };
    rig.run(5);
    rig.limits[0] = 25.0 * MB;
    rig.run(10);
    assert_eq!(rig.known(), [None; 2]);
    rig.run(60);
    assert_eq!(rig.known(), [Some(25), None]);
    rig.limits[0] = 125.0 * MB;
    rig.run(3);
    assert_eq!(rig.known(), [None; 2]);
}

#[test]
fn a_job_gets_most_of_what_producers_leave_and_rarely_makes_them_queue() {
    for at in 0..3 {
        let mut rig = Rig { offered: (75.0 * MB, 100_000.0), ..Rig::new([None; 2], 1) };
        rig.is_greedy[at] = true;
        rig.run(5);
        let outcome = rig.run(1000);
        assert!(outcome.granted[at] > 0.8 * 50.0 && outcome.queued < 0.015, "{outcome:?}");
        assert!(!rig.model.policy().gathers);
    }
}

#[test]
fn a_job_steps_aside_for_the_bursts_of_producers() {
    let mut rig = Rig::new([Some(125_000_000), None], 1);
    rig.is_greedy[1] = true;
    for _ in 0..10 {
        rig.offered = (40.0 * MB, 1e5);
        assert!(rig.run(1).granted[1] > 70.0);
        rig.offered.0 = 120.0 * MB;
        assert_eq!(rig.run(1).queued, 0.0);
    }
}

#[test]
fn a_job_finds_a_limit_that_was_raised() {
    let mut rig = Rig { is_greedy: [false, true, false], ..Rig::new([None; 2], 1) };
    rig.run(5);
    rig.limits[0] = 250.0 * MB;
    rig.run(90);
    assert_eq!(rig.known()[0], Some(250));
}

#[test]
fn a_higher_priority_takes_the_spare_part_and_none_starves() {
    let stated = [Some(100_000_000), Some(0)];
    for (megabytes, is_greedy, expected) in [
        (14.0, [true; 3], [50, 20, 10]),
        (14.0, [false, true, true], [0, 70, 10]),
        (100.0, [true; 3], [25, 20, 10]),
    ] {
        let mut rig = Rig { offered: (megabytes * MB, 1e5), is_greedy, ..Rig::new(stated, 1) };
        rig.limits[0] = 1000.0 * MB;
        rig.run(5);
        assert_eq!(rig.run(20).granted.map(|it| it.round() as u64), expected);
    }
}

#[test]
fn syncs_fill_a_few_milliseconds_of_whichever_limit_they_need() {
    let mut model = Model::new([Some(100_000_000), Some(1000)], 1);
    for (bytes, expected) in [(10_000, 8), (500_000, 4), (50_000_000, 1)] {
        let start = || model.has_room_for_sync().then(|| model.start_sync(bytes));
        let syncs = Vec::from_iter(std::iter::from_fn(start));
        assert_eq!(syncs.len(), expected, "{bytes} bytes each");
        syncs.into_iter().for_each(|sync| model.end_sync(sync));
    }
}

#[test]
fn several_cores_share_a_journal_for_good_once_operations_were_short() {
    for (cores, operations, expected) in
        [(16, 3000.0, true), (1, 3000.0, false), (2, 9000.0, false)]
    {
        let mut rig = Rig { offered: (100.0 * MB, 8000.0), ..Rig::new([None; 2], cores) };
        rig.limits[1] = operations;
        rig.run(4);
        rig.offered.0 = MB;
        rig.run(60);
        rig.model.interrupt();
        assert_eq!(rig.model.policy().shares_journal, expected, "{cores} cores");
    }
}

#[test]
fn without_counters_stated_limits_apply_while_logs_write() {
    let (device, mut now) = (Device::default(), Instant::now());
    device.start(None, [Some(1_000_000), None], 1);
    for _ in 0..20 {
        device.note_write(50_000, 1);
        now += Duration::from_millis(100);
        device.measure(now);
    }
    assert!((device.view().usage[0] - 0.5).abs() < 1e-6);
    let turns = [(); 2].map(|()| device.join(Priority::CatchUp, 1 << 30).expect("paced"));
    assert_eq!(turns.map(|turn| device.delay(turn)), [None, Some(WAIT_MAX)]);
    device.measure(now + 2 * QUIET);
    assert!(device.delay(turns[1]).is_none() && device.join(Priority::CatchUp, 1).is_none());
}
