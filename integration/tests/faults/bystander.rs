//! A sample of `make bystander`. It checks that clients are served, and not how fast.

use std::time::Duration;

use integration::bystander::{Setup, cells};

fn assert_served(names: &[&str]) {
    for name in names {
        let cell = cells().into_iter().find(|cell| cell.name() == *name).expect("a cell");
        let outcome = cell.run(Setup::SmallBudget, Duration::from_secs(2)).expect(name);
        assert!(outcome.bystander.is_ok() && outcome.failures.is_empty(), "{name}: {outcome:?}");
    }
}

#[test]
fn a_mirror_copies_from_a_slow_source_and_in_huge_batches() {
    assert_served(&["mirror/slow", "mirror/huge"]);
}

#[test]
fn slow_uploads_finish() {
    assert_served(&["producer/slow"]);
}

#[test]
fn stalled_and_idle_clients_harm_nobody() {
    assert_served(&["producer/stalled", "producer/anonymous", "consumer/numerous"]);
}

#[test]
fn a_stalled_follower_delays_only_its_own_partitions() {
    assert_served(&["follower/stalled"]);
}

#[test]
fn the_registry_serves_slow_clients_and_limits_huge_ones() {
    assert_served(&["registry/slow", "registry/huge", "registry/anonymous"]);
}
