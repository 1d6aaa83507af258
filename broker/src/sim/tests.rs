//! The simulation's entry points; docs/simulation.md lists their environment variables.

use kelda_coordinator::group::testkit::seeds;

use super::backup::operated_backup;
use super::backup::read_errors::{Feature, failed_read};
use super::cluster::Durability;
use super::coverage::Case;
use super::direct_buffer::stops_with_direct_buffers;
use super::exhaustion::{
    checkpoints_with_low_space, cleaning_stopped_between_jobs, shutdown_without_descriptors,
    trim_on_a_full_disk,
};
use super::isolation::bystander_beside_parties;
use super::mirror::coordinator::replaced_coordinator;
use super::mirror::two_clusters;
use super::peer_clock::wrong_clock_of_the_only_peer;
use super::pushes::followers_on_other_cores;
use super::registry::operated_registry;
use super::runner::Runner;
use super::scenario::{power_failure, random_faults};
use super::tiered::{backlog_with_late_steps, faulty_store};
use super::write_ahead::lone_appends;

#[test]
fn brokers_keep_what_they_acknowledged() {
    Runner::new(random_faults).run_all(seeds(0..20));
}

#[test]
fn both_tiers_keep_what_was_acknowledged() {
    let summaries = Runner::new(faulty_store).run_all(seeds(0..12));
    for case in Case::ALL {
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
fn the_bucket_keeps_what_its_plans_promise() {
    Runner::new(operated_backup).run_all(seeds(0..6));
}

#[test]
fn no_schema_id_gets_two_schemas() {
    Runner::new(operated_registry).run_all(seeds(0..6));
}

#[cfg(debug_assertions)]
#[test]
fn a_schema_id_that_is_issued_again_is_detected() {
    let mutation = super::runner::Mutation::Protection(storage::mutation::Protection::UniqueIds);
    let runner = Runner::new(operated_registry);
    let mut violations = (0..50).filter_map(|seed| runner.run(seed, Some(mutation)).err());
    assert!(violations.any(|violation| violation.contains("has two schemas")));
}

#[test]
fn a_mirror_is_a_prefix_of_its_source() {
    Runner::new(two_clusters).run_all(seeds(0..8));
}

#[test]
fn a_replaced_coordinator_returns_no_stable_offset() {
    Runner::new(replaced_coordinator).run_all(seeds(0..2));
}

#[test]
fn a_bystander_keeps_its_service() {
    Runner::new(bystander_beside_parties).run_all(seeds(0..12));
}

#[test]
fn the_clock_of_one_peer_neither_deletes_nor_rejects() {
    Runner::new(wrong_clock_of_the_only_peer).run(0, None).expect("no violation");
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

/// Disabling a safeguard also changes the schedule, so only a violation of its own class counts.
#[cfg(debug_assertions)]
fn is_symptom(mutation: super::runner::Mutation, violation: &str) -> bool {
    use super::runner::Mutation;
    match mutation {
        Mutation::Safeguard(safeguard) => is_safeguard_symptom(safeguard, violation),
        Mutation::Protection(protection) => is_protection_symptom(protection, violation),
    }
}

#[cfg(debug_assertions)]
fn is_protection_symptom(protection: storage::mutation::Protection, violation: &str) -> bool {
    use storage::mutation::Protection::*;
    // Each symptom counts only after the procedure beside it.
    let symptoms: &[_] = match protection {
        UniqueIds => &[("Restore", "issued twice"), ("LostMetadata", "issued twice")],
        ProofOfDeletion => &[("ForeignDirectory", "deleted without proof")],
        FileProvenance => {
            &[("MoveWithoutDotFiles", "is lost"), ("StaleRestore", "passes verification")]
        }
        RepairBudget => &[
            ("SmallDisk", "unexplained"),
            ("BadSector", "unexplained"),
            ("SlowRepair", "blocks failover"),
        ],
        CompactionAgreement => {
            &[("LongAbsence", "a transaction that was"), ("LongAbsence", "a deleted key")]
        }
        ClockAgreement => &[
            ("ClockAhead", "is lost"),
            ("Retention", "expires early"),
            ("ClockBack", "does not time out"),
        ],
        QuorumIdentity => &[("LateDisks", "spliced")],
        UploadBeforeDeletion => return violation.contains("is in neither tier"),
        SilenceTimeouts => {
            return violation.contains("does not finish") || violation.contains("does not arrive");
        }
        ArrivalCharging | OwnerFairness | EarlyRelease => {
            return violation.contains("is not served");
        }
        ExclusivePrefix => return violation.contains("a second copy writes"),
        Timelines => return violation.contains("are mixed") || violation.contains("needs is gone"),
        Refill | PartitionDates => return violation.contains("the plan hides the loss"),
        ConsistentPlan => return violation.contains("an intact bucket has damage"),
        SchemasFirst => return violation.contains("is restored without schema"),
        RetainedStates => return violation.contains("is gone"),
        OverlapCheck => return violation.contains("the copy is spliced"),
        PromotionWait => {
            return violation.contains("a promotion loses")
                || violation.contains("the pipeline skips");
        }
        OffsetsBehindRecords => return violation.contains("the pipeline skips"),
        RewindFirst => return violation.contains("a local group skips"),
        _ => panic!("{protection:?} has no symptom"),
    };
    symptoms.iter().any(|(procedure, symptom)| {
        violation.contains(&format!("with {procedure},")) && violation.contains(symptom)
    })
}

#[cfg(debug_assertions)]
fn is_safeguard_symptom(safeguard: storage::mutation::Safeguard, violation: &str) -> bool {
    use storage::mutation::Safeguard::*;
    let symptoms: &[_] = match safeguard {
        TopicIdentity => &["/churn-"],
        CrashElection => &["no service with two nodes", "below the high watermark"],
        EmptyVoter => &["committed metadata was overwritten"],
        DamageDetection => &["is lost", "returned", "a transaction that was", "replicas are wrong"],
        CheckpointOrder => &["deleted records returned", "a transaction that was"],
        StallDetection => &["a hung disk keeps leading"],
        JournalAcknowledgement => &["is lost", "below the high watermark", "is damaged"],
    };
    symptoms.iter().any(|symptom| violation.contains(symptom))
}

/// Builds without debug assertions cannot disable safeguards.
#[cfg(debug_assertions)]
#[test]
fn a_disabled_safeguard_is_detected() {
    let runner = Runner::new(|| async {
        // Random faults rarely cut the power of all nodes during a sync of the journal.
        if storage::mutation::Safeguard::JournalAcknowledgement.is_disabled() {
            power_failure(Durability::Fsync).await
        } else {
            random_faults().await
        }
    });
    let mut selected = selected_mutations(&super::runner::MUTATIONS[..1]);
    selected.retain(|mutation| {
        *mutation != EARLY_DELETION
            && !isolation_mutations().contains(mutation)
            && !backup_mutations().contains(mutation)
            && !mirror_mutations().contains(mutation)
    });
    assert_detected(&runner, selected);
}

#[cfg(debug_assertions)]
fn selected_mutations(default: &[super::runner::Mutation]) -> Vec<super::runner::Mutation> {
    let selected = super::runner::selection("KELDA_SIM_MUTATIONS", &super::runner::MUTATIONS);
    selected.unwrap_or_else(|| default.to_vec())
}

#[cfg(debug_assertions)]
fn isolation_mutations() -> [super::runner::Mutation; 4] {
    use storage::mutation::Protection::*;
    [SilenceTimeouts, ArrivalCharging, OwnerFairness, EarlyRelease]
        .map(super::runner::Mutation::Protection)
}

#[cfg(debug_assertions)]
#[test]
fn a_disabled_safeguard_of_admission_is_detected() {
    let runner = Runner::new(bystander_beside_parties);
    let mut selected = selected_mutations(&isolation_mutations());
    selected.retain(|mutation| isolation_mutations().contains(mutation));
    assert_detected(&runner, selected);
}

#[cfg(debug_assertions)]
fn backup_mutations() -> [super::runner::Mutation; 7] {
    use storage::mutation::Protection::*;
    [
        ExclusivePrefix,
        Timelines,
        Refill,
        PartitionDates,
        ConsistentPlan,
        SchemasFirst,
        RetainedStates,
    ]
    .map(super::runner::Mutation::Protection)
}

#[cfg(debug_assertions)]
#[test]
fn a_disabled_safeguard_of_the_backup_is_detected() {
    let runner = Runner::new(operated_backup);
    let mut selected = selected_mutations(&backup_mutations()[..1]);
    selected.retain(|mutation| backup_mutations().contains(mutation));
    assert_detected(&runner, selected);
}

#[cfg(debug_assertions)]
fn mirror_mutations() -> [super::runner::Mutation; 4] {
    use storage::mutation::Protection::*;
    [OffsetsBehindRecords, OverlapCheck, PromotionWait, RewindFirst]
        .map(super::runner::Mutation::Protection)
}

#[cfg(debug_assertions)]
#[test]
fn a_disabled_safeguard_of_the_mirror_is_detected() {
    let runner = Runner::new(two_clusters);
    let mut selected = selected_mutations(&mirror_mutations()[..1]);
    selected.retain(|mutation| mirror_mutations().contains(mutation));
    assert_detected(&runner, selected);
}

#[cfg(debug_assertions)]
const EARLY_DELETION: super::runner::Mutation =
    super::runner::Mutation::Protection(storage::mutation::Protection::UploadBeforeDeletion);

#[cfg(debug_assertions)]
#[test]
fn a_disabled_safeguard_of_local_retention_is_detected() {
    assert_detected(&Runner::new(faulty_store), vec![EARLY_DELETION]);
}

#[cfg(debug_assertions)]
fn assert_detected(runner: &Runner, mut undetected: Vec<super::runner::Mutation>) {
    undetected.retain(|&safeguard| {
        let found = seeds(0..2000).find_map(|seed| {
            let violation = runner.run(seed, Some(safeguard)).err()?;
            let counts = is_symptom(safeguard, &violation) && runner.run(seed, None).is_ok();
            counts.then_some((seed, violation))
        });
        if let Some((seed, violation)) = &found {
            println!("without {safeguard:?}, seed {seed} fails {violation}");
        }
        found.is_none()
    });
    assert!(undetected.is_empty(), "no seed fails without {undetected:?}");
}

#[test]
fn a_power_failure_of_all_nodes_loses_nothing_under_fsync() {
    Runner::new(|| power_failure(Durability::Fsync)).run(0, None).expect("no violation");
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
    Runner::new(shutdown_without_descriptors).run(0, None).expect("no violation");
}

#[test]
fn a_cleaning_that_is_stopped_between_its_jobs_lets_its_log_close() {
    Runner::new(cleaning_stopped_between_jobs).run(0, None).expect("no violation");
}

#[test]
fn background_checkpoints_pause_while_space_is_low() {
    Runner::new(checkpoints_with_low_space).run(0, None).expect("no violation");
}

#[test]
fn no_stop_loses_a_record_in_the_buffer_of_a_direct_write() {
    Runner::new(stops_with_direct_buffers).run_all(seeds(0..2));
}

#[test]
fn a_waiting_fetch_of_another_core_gets_its_records_with_the_first_message() {
    Runner::new(followers_on_other_cores).run(0, None).expect("no violation");
}

#[test]
fn a_lone_append_goes_to_the_journal_before_the_page_cache() {
    Runner::new(lone_appends).run(0, None).expect("no violation");
}

#[test]
fn a_trim_on_a_full_disk_fails_no_log_directory() {
    Runner::new(trim_on_a_full_disk).run(0, None).expect("no violation");
}

#[test]
fn a_read_error_under_the_registry_takes_the_replica_offline() {
    Runner::new(|| failed_read(Feature::Registry)).run(0, None).expect("no violation");
}

#[test]
fn a_read_error_under_the_remote_metadata_takes_the_replica_offline() {
    Runner::new(|| failed_read(Feature::RemoteMetadata)).run(0, None).expect("no violation");
}

#[test]
fn a_read_error_under_the_backup_takes_the_replica_offline() {
    Runner::new(|| failed_read(Feature::Backup)).run(0, None).expect("no violation");
}
