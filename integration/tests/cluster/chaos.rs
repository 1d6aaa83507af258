//! A cluster under load is broken in each way once; `make cluster-loop` goes on with it.

use integration::chaos::killcluster::{compound, names, operator, run};

#[test]
fn nothing_acknowledged_is_lost_while_nodes_and_networks_break() {
    let outcomes = run(12, 1, &[]).expect("the cluster comes back");
    assert_eq!(outcomes.verdicts, [], "{outcomes:?}");
    assert!(outcomes.acked > 0);
}

#[test]
fn nothing_acknowledged_is_lost_under_several_faults_at_once() {
    let summary = compound::run(5, 1).expect("no anomaly");
    assert!(summary.records > 0, "{summary:?}");
}

#[test]
fn the_cluster_survives_bad_name_servers_and_new_addresses() {
    let summary = names::run(4, 1).expect("no anomaly");
    // Without root the harness reports a skip.
    assert!(summary.episodes == 0 || summary.records > 0, "{summary:?}");
}

#[test]
fn the_operator_makes_nothing_worse() {
    let summary = operator::run(8, 1, None).expect("no anomaly");
    assert!(summary.records > 0, "{summary:?}");
}

#[test]
fn no_replica_deletes_by_one_wrong_clock() {
    // Without libfaketime the episode cannot run, which is an error.
    let summary = operator::run(1, 1, Some("clock-jump")).expect("no anomaly");
    assert!(summary.records > 0, "{summary:?}");
}
