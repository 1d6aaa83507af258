//! The entry points of the scripted scenarios, in which a seed changes only the schedule and the nodes.

use storage::testkit::seeds;

use super::backup::read_errors::{Feature, failed_read};
use super::cluster::Durability;
use super::direct_buffer::stops_with_direct_buffers;
use super::exhaustion::{
    checkpoints_with_low_space, cleaning_stopped_between_jobs, shutdown_without_descriptors,
    trim_on_a_full_disk,
};
use super::mirror::coordinator::replaced_coordinator;
use super::peer_clock::wrong_clock_of_the_only_peer;
use super::pushes::followers_on_other_cores;
use super::runner::Runner;
use super::scenario::power_failure;
use super::shared_journal::stops_after_sharing;
use super::write_ahead::lone_appends;

#[test]
fn a_replaced_coordinator_returns_no_stable_offset() {
    Runner::new(replaced_coordinator).run_all(seeds(0..2));
}

#[test]
fn the_clock_of_one_peer_neither_deletes_nor_rejects() {
    Runner::new(wrong_clock_of_the_only_peer).run_all(seeds(0..1));
}

#[test]
fn a_power_failure_of_all_nodes_loses_nothing_under_fsync() {
    Runner::new(|| power_failure(Durability::Fsync)).run_all(seeds(0..1));
}

/// Shows that the simulated disk drops unsynced data and that the checks notice.
#[test]
fn a_power_failure_of_all_is_noticed_where_records_are_in_the_page_cache() {
    let runner = Runner::new(|| power_failure(Durability::PageCache));
    let mut violations = (0..10).filter_map(|seed| runner.run(seed, None).err());
    assert!(violations.any(|violation| violation.contains("a committed record is lost")));
}

#[test]
fn a_shutdown_without_descriptors_ends_and_keeps_deferred_appends() {
    Runner::new(shutdown_without_descriptors).run_all(seeds(0..1));
}

#[test]
fn a_cleaning_that_is_stopped_between_its_jobs_lets_its_log_close() {
    Runner::new(cleaning_stopped_between_jobs).run_all(seeds(0..1));
}

#[test]
fn background_checkpoints_pause_while_space_is_low() {
    Runner::new(checkpoints_with_low_space).run_all(seeds(0..1));
}

#[test]
fn no_stop_loses_a_record_in_the_buffer_of_a_direct_write() {
    Runner::new(stops_with_direct_buffers).run_all(seeds(0..2));
}

#[test]
fn no_stop_loses_a_record_while_the_cores_move_to_one_journal() {
    Runner::new(stops_after_sharing).run_all(seeds(0..3));
}

#[test]
fn a_waiting_fetch_of_another_core_gets_its_records_with_the_first_message() {
    Runner::new(followers_on_other_cores).run_all(seeds(0..1));
}

#[test]
fn a_lone_append_goes_to_the_journal_before_the_page_cache() {
    Runner::new(lone_appends).run_all(seeds(0..1));
}

#[test]
fn a_trim_on_a_full_disk_fails_no_log_directory() {
    Runner::new(trim_on_a_full_disk).run_all(seeds(0..1));
}

#[test]
fn a_read_error_under_the_registry_takes_the_replica_offline() {
    Runner::new(|| failed_read(Feature::Registry)).run_all(seeds(0..1));
}

#[test]
fn a_read_error_under_the_remote_metadata_takes_the_replica_offline() {
    Runner::new(|| failed_read(Feature::RemoteMetadata)).run_all(seeds(0..1));
}

#[test]
fn a_read_error_under_the_backup_takes_the_replica_offline() {
    Runner::new(|| failed_read(Feature::Backup)).run_all(seeds(0..1));
}

#[test]
fn a_step_of_all_clocks_rejects_no_record() {
    Runner::new(super::peer_clock::step_of_all_clocks).run_all(seeds(0..2));
}

#[test]
fn a_slow_disk_times_out_no_write_that_needs_no_follower() {
    Runner::new(super::slow_syncs::writes_outlast_their_timeout).run_all(seeds(0..3));
}

#[test]
fn a_replaced_transaction_coordinator_ends_no_producer() {
    Runner::new(super::elections::outdated_coordinator).run_all(seeds(0..2));
}

#[test]
fn a_stopping_coordinator_redirects_its_busy_producers() {
    Runner::new(super::elections::stopping_coordinator).run_all(seeds(0..1));
}
