//! A few rounds of SIGKILL under acknowledged load; `make kill-loop` does many. `KELDA_TEST_ROUNDS` and `KELDA_TEST_SEED`
//! say how many and which.

use integration::chaos::killloop::run;
use integration::chaos::killtransactions::{self, Clients};
use integration::history::Verdict;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[test]
fn nothing_acknowledged_is_lost_doubled_or_moved_by_kills() {
    let rounds = u32::try_from(number("KELDA_TEST_ROUNDS", 10)).expect("few rounds");
    let seed = number("KELDA_TEST_SEED", u64::from(std::process::id()));
    println!("KELDA_TEST_SEED={seed}");
    let outcomes = run(rounds, seed, &[], None).expect("the rounds end");
    let first: Vec<_> = outcomes.verdicts.iter().take(10).collect();
    assert!(first.is_empty(), "{} faults, the first: {first:#?}", outcomes.verdicts.len());
    assert!(outcomes.acked > 0, "{outcomes:?}");
}

#[test]
fn the_newest_of_each_key_survives_kills_while_logs_are_compacted() {
    let rounds = u32::try_from(number("KELDA_TEST_ROUNDS", 8)).expect("few rounds");
    let seed = number("KELDA_TEST_SEED", u64::from(std::process::id()));
    println!("KELDA_TEST_SEED={seed}");
    let outcomes = integration::chaos::killclean::run(rounds, seed).expect("nothing is lost");
    println!("{outcomes:?}");
    assert!(outcomes.while_cleaning > 0, "{outcomes:?}");
}

#[test]
fn no_committed_offset_goes_back_by_kills() {
    let rounds = u32::try_from(number("KELDA_TEST_ROUNDS", 5)).expect("few rounds");
    let seed = number("KELDA_TEST_SEED", u64::from(std::process::id()));
    println!("KELDA_TEST_SEED={seed}");
    let outcomes = integration::chaos::killcommits::run(rounds, seed).expect("nothing goes back");
    assert!(outcomes.commits > 0 && outcomes.synced > 0, "{outcomes:?}");
}

#[test]
fn transactions_are_whole_or_void_whatever_dies() {
    let histories = u32::try_from(number("KELDA_TEST_ROUNDS", 3)).expect("few rounds");
    let seed = number("KELDA_TEST_SEED", u64::from(std::process::id()));
    println!("KELDA_TEST_SEED={seed}");
    let run = killtransactions::run(histories, seed, Clients::Raw);
    let (counts, anomalies) = run.expect("the histories end");
    assert!(anomalies.is_none(), "{anomalies:#?}");
    assert!(counts.committed > 0 && counts.kills + counts.pauses > 0, "{counts:?}");
}

/// So the checks see what they must not.
#[test]
fn who_reads_uncommitted_records_sees_what_never_was() {
    let run = killtransactions::run(10, 1, Clients::ReadUncommitted);
    let verdicts = run.expect("the histories end").1.expect("an anomaly").verdicts;
    let aborted = |verdict: &Verdict| matches!(verdict, Verdict::AbortedRead { .. });
    assert!(verdicts.iter().any(aborted), "{verdicts:#?}");
}

#[cfg(feature = "kafka")]
#[test]
fn kafkas_own_clients_see_whole_transactions_alone() {
    let seed = u64::from(std::process::id());
    println!("seed {seed}");
    let (counts, anomalies) =
        killtransactions::run(1, seed, Clients::Stock).expect("the history ends");
    assert!(anomalies.is_none(), "{anomalies:#?}");
    assert!(counts.by_stock_clients > 0, "{counts:?}");
}
