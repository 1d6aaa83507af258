use super::requests::FAILURES_MIN;
use super::*;

const NODE: Node = Node::Controller(BrokerId(2));

fn failure(cause: DialError, seconds: u64) -> Unreachable {
    let (address, detail) = ("n2:9093".to_owned(), "one\ntwo".to_owned());
    Unreachable { node: NODE, address, duration: Duration::from_secs(seconds), cause, detail }
}

#[test]
fn an_outage_is_logged_when_it_persists_or_its_cause_changes() {
    let (mut state, begin) = (State::default(), Instant::now());
    let at = |second| begin + Duration::from_secs(second);
    let mut logged = |seconds: std::ops::Range<u64>, cause| -> Vec<u64> {
        seconds.filter(|it| state.failed(at(*it), failure(cause, 0)).is_some()).collect()
    };
    assert!(logged(0..3, DialError::Refused).is_empty());
    assert_eq!(logged(10..80, DialError::Refused), [13, 73]);
    assert_eq!(logged(80..90, DialError::WrongNode), [80]);
    let outage = &state.outages[&NODE];
    let line = r"cannot reach controller 2 at n2:9093 for 79 s: wrong node: one\ntwo";
    assert_eq!((outage.latest.to_string(), outage.until), (line.to_owned(), at(92)));
}

#[test]
fn a_connection_ends_the_outage_despite_a_slower_failure() {
    let (mut state, begin) = (State::default(), Instant::now());
    let at = |second| begin + Duration::from_secs(second);
    assert!(state.failed(at(4), failure(DialError::TimedOut, 4)).is_some());
    let address = SocketAddr::from(([127, 0, 0, 1], 9093));
    assert!(state.connected(&NODE, Route { address, since: at(6), is_confirmed: true }));
    assert!(state.failed(at(8), failure(DialError::TimedOut, 4)).is_none());
    assert!(state.outages.is_empty());
}

#[test]
fn only_failed_requests_that_persist_are_logged() {
    let (mut streaks, start) = (BTreeMap::new(), Instant::now());
    let mut logged = |seconds: std::ops::Range<u64>| -> Vec<u64> {
        let fail = |second: &u64| {
            let now = start + Duration::from_secs(*second);
            let streak = extend(&mut streaks, (27, ()), (now, now)).unwrap();
            streak.is_due(now, FAILURES_MIN, LOGGED_EVERY)
        };
        seconds.filter(fail).collect()
    };
    assert!(logged(0..9).is_empty());
    assert!(logged(20..29).is_empty(), "a pause ends the streak");
    assert_eq!(logged(40..120), [50, 110]);
    assert_eq!(streaks[&27].count, 80);
}

#[test]
fn the_number_of_streaks_is_bounded() {
    let (mut streaks, now) = (BTreeMap::new(), Instant::now());
    let recorded =
        (0..ENTRIES_MAX + 9).filter(|it| extend(&mut streaks, (*it, ()), (now, now)).is_some());
    assert_eq!(recorded.count(), ENTRIES_MAX);
}
