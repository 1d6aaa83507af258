//! The entry points of the random scenarios; docs/simulation.md lists their environment variables.

use storage::testkit::seeds;

use super::backup::operated_backup;
use super::coverage::Case;
use super::full_disks::lasting_full_disks;
use super::isolation::bystander_beside_parties;
use super::mirror::chain::chained_operations;
use super::mirror::two_clusters;
use super::partial_failures::lasting_partial_failure;
use super::registry::operated_registry;
use super::runner::Runner;
use super::scenario::random_faults;
use super::tiered::{backlog_with_late_steps, faulty_store, trim_within_a_segment};

#[test]
fn brokers_keep_what_they_acknowledged() {
    Runner::new(random_faults).run_all(seeds(0..10));
}

#[test]
fn both_tiers_keep_what_was_acknowledged() {
    let summaries = Runner::new(faulty_store).run_all(seeds(0..12));
    for case in Case::TIERED {
        let counts: Vec<_> = summaries.iter().filter_map(|it| case.in_summary(it)).collect();
        println!("{case:?}: {} times in {} seeds", counts.iter().sum::<u64>(), counts.len());
        // A few seeds can miss a rare case.
        let is_due = summaries.len() >= if case == Case::RemoteFetch { 10 } else { 500 };
        assert!(!is_due || !counts.is_empty(), "no seed reached {case:?}");
    }
}

#[test]
fn a_backlog_of_uploads_finishes_although_its_steps_overtake_each_other() {
    Runner::new(backlog_with_late_steps).run_all(seeds(0..4));
}

#[test]
fn trimmed_records_leave_remote_segments_during_faults() {
    Runner::new(trim_within_a_segment).run_all(seeds(0..3));
}

#[test]
fn the_bucket_keeps_what_its_plans_promise() {
    Runner::new(operated_backup).run_all(seeds(0..2));
}

#[test]
fn no_schema_id_gets_two_schemas() {
    Runner::new(operated_registry).run_all(seeds(0..6));
}

#[test]
fn a_mirror_is_a_prefix_of_its_source() {
    Runner::new(two_clusters).run_all(seeds(0..4));
}

#[test]
fn a_mirror_keeps_the_claims_of_its_commands() {
    Runner::new(chained_operations).run_all(seeds(0..2));
}

#[test]
fn a_bystander_keeps_its_service() {
    Runner::new(bystander_beside_parties).run_all(seeds(0..12));
}

#[test]
fn full_disks_heal_without_a_restart() {
    Runner::new(lasting_full_disks).run_all(seeds(0..4));
}

#[test]
fn partitions_make_progress_during_a_partial_failure() {
    Runner::new(lasting_partial_failure).run_all(seeds(0..6));
}

#[test]
fn two_faults_heal_as_fast_as_one() {
    Runner::new(super::pairs::two_faults).run_all(seeds(0..6));
}

#[test]
fn evictions_stop_no_write() {
    Runner::new(super::restarts::uncoordinated_evictions).run_all(seeds(0..2));
}

#[test]
fn stock_clients_survive_elections_and_restarts() {
    Runner::new(super::elections::clients_during_elections).run_all(seeds(0..4));
}

#[test]
fn acknowledged_records_span_the_minimum_of_racks() {
    Runner::new(super::racks::two_racks).run_all(seeds(0..2));
}

#[test]
fn internal_topics_grow_as_brokers_arrive() {
    Runner::new(super::growth::arriving_brokers).run_all(seeds(0..4));
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    assert_deterministic(&Runner::new(random_faults));
}

#[test]
fn the_same_seed_gives_the_same_trace_with_a_store() {
    assert_deterministic(&Runner::new(faulty_store));
}

fn assert_deterministic(runner: &Runner) {
    let mut previous = None;
    for seed in seeds(0..3) {
        let result = runner.run(seed, None);
        assert_eq!(result, runner.run(seed, None), "seed {seed}");
        assert_ne!(previous.replace(result.clone()), Some(result), "seed {seed} changes nothing");
    }
}
