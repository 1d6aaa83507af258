//! Stories of quorums, and seeds of simulated ones.

use std::panic::{AssertUnwindSafe, catch_unwind};

use protocol_compat::ids::Uuid;
use storage::testkit::seeds;

use super::messages::Fetch;
use super::sim::{Planted, Sim};
use super::*;

const STEPS: u64 = 2_000;

fn replica(id: i32) -> Replica {
    Replica { id: BrokerId(id), directory: None }
}

/// Asks; gives what is answered at once.
fn ask(node: &mut Quorum, now: u64, token: u64, request: Request) -> Vec<(u64, Reply)> {
    let mut out = Vec::new();
    node.handle(now, Event::Heard(Heard::Asked { token: Token(token), request }), &mut out);
    let replies = out.into_iter().filter_map(|action| match action {
        Action::Reply { token, reply, .. } => Some((token.0, reply)),
        _ => None,
    });
    replies.collect()
}

/// Node 1 of three, without a record.
fn start() -> Start {
    Start {
        me: replica(1),
        timeouts: Timeouts::default(),
        seed: 1,
        log: LogEnds::default(),
        may_vote: true,
        voters: (1..=3).map(|id| (BrokerId(id), None)).collect(),
        voters_at: Offset(0),
        known: Vec::new(),
        epoch: LeaderEpoch(0),
        leader: None,
        voted: None,
        status: Status::Voting,
        former_voters: (1..=3).map(BrokerId).collect(),
        high_watermark: Offset(0),
    }
}

/// It, elected by 2 at time 0, with one record.
fn leader() -> Quorum {
    leader_of(start())
}

/// As [`leader`], with one record more than it had.
fn leader_of(start: Start) -> Quorum {
    let mut out = Vec::new();
    let end = Offset(start.log.last().offset.0 + 1);
    let mut node = Quorum::new(0, start, &mut out);
    for round in [1, 2] {
        let down = Heard::Unreachable { id: RequestId(round), to: BrokerId(3) };
        node.handle(0, Event::Heard(down), &mut out);
        let standing = Standing { epoch: node.epoch(), leader: None };
        let answer = Answer::Vote { is_granted: true };
        let vote = Heard::Answered { id: RequestId(round), from: BrokerId(2), standing, answer };
        node.handle(0, Event::Heard(vote), &mut out);
    }
    assert!(node.is_leader());
    node.handle(0, Event::Appended(end), &mut out);
    node.handle(0, Event::Flushed(end), &mut out);
    node
}

/// Kafka 3.9 has no pre-vote, and stands again within a second of each defeat.
#[test]
fn a_candidate_that_cannot_win_does_not_postpone_elections() {
    let mut node = leader();
    let mut out = Vec::new();
    for (now, epoch) in (0..=2_700).step_by(900).zip(2..) {
        node.handle(now, Event::Tick, &mut out);
        let (candidate, epoch, last) = (replica(3), LeaderEpoch(epoch), LogEnd::default());
        let vote = messages::Vote { candidate, epoch, last, voter: None, is_pre_vote: false };
        let replies = ask(&mut node, now, now, Request::Vote(vote));
        assert_eq!(replies, [(now, Reply::Vote { is_granted: false })]);
    }
    assert!(out.iter().any(|it| matches!(it, Action::Send { request: Request::Vote(_), .. })));
}

#[test]
fn a_voter_that_loads_a_snapshot_lives() {
    let mut node = leader();
    let end = LogEnd { epoch: LeaderEpoch(1), offset: Offset(1) };
    for now in (0..30_000).step_by(500) {
        let epoch = LeaderEpoch(1);
        let piece =
            Request::FetchSnapshot { replica: replica(2), epoch, snapshot: end, position: now };
        assert_eq!(ask(&mut node, now, now, piece).len(), 1);
        node.handle(now, Event::Tick, &mut Vec::new());
        assert!(node.is_leader(), "{now}");
    }
    node.handle(40_000, Event::Tick, &mut Vec::new());
    assert!(!node.is_leader(), "nobody is heard any more");
}

/// Its disk was replaced, and it has fetched no more than the beginning, when it was the only voter (simulated seed 52536).
#[test]
fn a_node_whose_log_names_former_voters_asks_who_leads() {
    let own = |disk| Some(DirectoryId(Uuid::from_u128(disk)));
    let start = Start {
        me: Replica { id: BrokerId(3), directory: own(2) },
        voters: [(BrokerId(3), own(1))].into(),
        voters_at: Offset(13),
        known: vec![BrokerId(1), BrokerId(2)],
        epoch: LeaderEpoch(4),
        ..start()
    };
    let mut out = Vec::new();
    let mut node = Quorum::new(0, start, &mut out);
    (0..10_000).step_by(100).for_each(|now| node.handle(now, Event::Tick, &mut out));
    let asks = |action: &Action| matches!(action, Action::Send { request: Request::Fetch(_), .. });
    assert!(out.iter().any(asks));
}

#[test]
fn a_replica_waits_for_one_answer() {
    let mut node = leader();
    let end = LogEnd { epoch: LeaderEpoch(1), offset: Offset(1) };
    let fetch = |id| {
        let (epoch, high_watermark) = (LeaderEpoch(1), Offset(1));
        Request::Fetch(Fetch {
            replica: replica(id),
            epoch,
            end,
            high_watermark,
            wait_ms: u64::MAX,
        })
    };
    assert_eq!(ask(&mut node, 0, 1, fetch(2)), [], "it has all");
    assert_eq!(node.high_watermark(), Offset(1));
    assert_eq!(ask(&mut node, 1, 2, fetch(3)), []);
    let refused = Reply::Refused(ErrorCode::RequestTimedOut);
    assert_eq!(ask(&mut node, 2, 3, fetch(2)), [(1, refused)]);
}

/// O106: until then another could be elected that lacks it.
#[test]
fn what_earlier_leaders_wrote_is_committed_with_the_first_record_of_the_next() {
    let log = LogEnds::new(
        LogEnd::default(),
        vec![LogEnd { epoch: LeaderEpoch(1), offset: Offset(5) }],
        None,
    );
    let mut node = leader_of(Start { log, epoch: LeaderEpoch(1), ..start() });
    let mut has = |token: u64, epoch: i32, end: i64| {
        let end = LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(end) };
        let (epoch, high_watermark) = (node.epoch(), Offset(0));
        let (replica, wait_ms) = (replica(2), 0);
        let fetch = Fetch { replica, epoch, end, high_watermark, wait_ms };
        ask(&mut node, 0, token, Request::Fetch(fetch));
        node.high_watermark()
    };
    assert_eq!([has(1, 1, 5), has(2, 2, 6)], [Offset(0), Offset(6)]);
}

/// Node 2 still leads epoch 1, although this node helped to elect node 3 before it lost its disk.
#[test]
fn a_recovering_voter_does_not_fetch_from_a_deposed_leader() {
    let mut out = Vec::new();
    let mut node = Quorum::new(0, Start { status: Status::New, ..start() }, &mut out);
    let rejection = |id, epoch| {
        let standing = Standing { epoch: LeaderEpoch(epoch), leader: Some(BrokerId(id)) };
        let answer = Answer::Vote { is_granted: false };
        Event::Heard(Heard::Answered { id: RequestId(1), from: BrokerId(id), standing, answer })
    };
    for now in (0..10_000).step_by(100) {
        node.handle(now, rejection(2, 1), &mut out);
        node.handle(now, Event::Tick, &mut out);
    }
    node.handle(10_000, rejection(3, 2), &mut out);
    let fetched = out.iter().filter_map(|action| match action {
        Action::Send { to, request: Request::Fetch(_), .. } => Some(to.0),
        _ => None,
    });
    assert_eq!(fetched.collect::<Vec<_>>(), [3]);
}

#[test]
fn quorums_agree_under_faults() {
    for seed in seeds(0..300) {
        let run = || Sim::new(seed, Planted::Nothing).run(STEPS);
        assert!(catch_unwind(run).is_ok(), "seed {seed}");
    }
}

#[test]
fn the_simulation_notices_what_is_wrong() {
    for (planted, from) in [
        (Planted::ForgetsVotes, 0),
        (Planted::SkipsSync, 0),
        (Planted::KeepsItsEnd, 0),
        (Planted::CommitsEarly, 0),
        (Planted::VotesAnew, 0),
        (Planted::HidesLoss, 0),
        (Planted::ChangesTwice, 0),
        // One of a few thousand shows it.
        (Planted::CommitsForOthers, 4552),
    ] {
        let is_found = |seed| {
            let run = AssertUnwindSafe(|| Sim::new(seed, planted).run(STEPS));
            catch_unwind(run).is_err()
        };
        assert!((from..from + 300).any(is_found), "{planted:?}");
    }
}
