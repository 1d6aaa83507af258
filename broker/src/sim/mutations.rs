//! The planted faults: each switch of [`storage::mutation`], the scenario that finds it, and how.

use storage::mutation::Safeguard::{self, *};

use self::Runs::{Always, OnRequest};
use self::Scenario::*;

/// The safeguards that the table plants faults in.
pub(super) fn safeguards() -> Vec<Safeguard> {
    let mut all = Vec::from_iter(TABLE.iter().map(|row| row.0));
    all.dedup();
    all
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scenario {
    RandomFaults,
    /// Random faults rarely cut the power of all nodes during a sync of the journal.
    PowerFailure,
    Tiered,
    Isolation,
    Backup,
    Registry,
    Mirror,
    MirrorCommands,
    FullDisks,
    PartialFailures,
    Pairs,
    Racks,
    Evictions,
    Elections,
    OutdatedCoordinator,
    /// The crash model of `storage`, whose own tests plant the fault.
    CrashModel,
}

/// Whether a fault is planted without `KELDA_SIM_MUTATIONS`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Runs {
    Always,
    OnRequest,
}

/// A fault, its scenario, and the symptoms that count. A switch also changes the schedule, so any
/// other violation proves nothing. `PROCEDURE: TEXT` counts only after that procedure of the operator.
type Row = (Safeguard, Scenario, Runs, &'static [&'static str]);

#[rustfmt::skip]
const TABLE: &[Row] = &[
    (TopicIdentity, RandomFaults, Always, &["/churn-"]),
    (CrashElection, RandomFaults, OnRequest, &["no service with two nodes", "below the high watermark"]),
    (EmptyVoter, RandomFaults, OnRequest, &["committed metadata was overwritten"]),
    (DamageDetection, RandomFaults, OnRequest, &["is lost", "returned", "a transaction that was", "replicas are wrong"]),
    (CheckpointOrder, RandomFaults, OnRequest, &["deleted records returned", "a transaction that was"]),
    (StallDetection, RandomFaults, OnRequest, &["a hung disk keeps leading"]),
    (JournalAcknowledgement, PowerFailure, Always, &["is lost", "below the high watermark", "is damaged"]),
    (DirectAcknowledgement, CrashModel, Always, &["record is lost"]),
    (JournalHandover, CrashModel, Always, &["record is lost"]),
    (JournalErasure, CrashModel, Always, &["record is lost"]),
    (UniqueIds, RandomFaults, OnRequest, &["Restore: issued twice", "LostMetadata: issued twice"]),
    (UniqueIds, Registry, Always, &["has two schemas"]),
    (ProofOfDeletion, RandomFaults, OnRequest, &["ForeignDirectory: deleted without proof"]),
    (FileProvenance, RandomFaults, OnRequest, &["MoveWithoutDotFiles: is lost", "StaleRestore: passes verification"]),
    (RepairBudget, RandomFaults, OnRequest, &["SmallDisk: unexplained", "BadSector: unexplained", "SlowRepair: blocks failover"]),
    (CompactionAgreement, RandomFaults, OnRequest, &["LongAbsence: a transaction that was", "LongAbsence: a deleted key"]),
    (ClockAgreement, RandomFaults, OnRequest, &["ClockAhead: is lost", "Retention: expires early", "ClockBack: does not time out"]),
    (QuorumIdentity, RandomFaults, OnRequest, &["LateDisks: spliced"]),
    (UploadBeforeDeletion, Tiered, Always, &["is in neither tier"]),
    (SilenceTimeouts, Isolation, Always, &["does not finish", "does not arrive"]),
    (ArrivalCharging, Isolation, Always, &["is not served"]),
    (OwnerFairness, Isolation, Always, &["is not served"]),
    (EarlyRelease, Isolation, Always, &["is not served"]),
    (ExclusivePrefix, Backup, Always, &["a second copy writes"]),
    (Timelines, Backup, OnRequest, &["are mixed", "needs is gone"]),
    (Refill, Backup, OnRequest, &["the plan hides the loss"]),
    (PartitionDates, Backup, OnRequest, &["the plan hides the loss"]),
    (ConsistentPlan, Backup, OnRequest, &["an intact bucket has damage"]),
    (SchemasFirst, Backup, OnRequest, &["is restored without schema"]),
    (RetainedStates, Backup, OnRequest, &["is gone"]),
    (ConsistentCut, Backup, OnRequest, &["results are not exact"]),
    (LastBackup, Backup, OnRequest, &["the last backup lacks"]),
    (TailCopies, Backup, OnRequest, &["the backup stays incomplete"]),
    (EarlierProofs, Backup, OnRequest, &["the owner does not back up"]),
    (OffsetsBehindRecords, Mirror, Always, &["the pipeline skips"]),
    (OverlapCheck, Mirror, OnRequest, &["the copy is spliced"]),
    (PromotionWait, Mirror, OnRequest, &["a promotion loses", "the pipeline skips"]),
    (RewindFirst, Mirror, OnRequest, &["a local group skips"]),
    (HandBackLeadership, Mirror, OnRequest, &["the pipeline repeats"]),
    (WholeComparison, MirrorCommands, Always, &["leaves out"]),
    (FreshTombstones, MirrorCommands, OnRequest, &["a deleted key"]),
    (IndependentTopics, MirrorCommands, OnRequest, &["one topic blocks"]),
    (ProvenGaps, MirrorCommands, OnRequest, &["empty responses make a gap"]),
    (AclsFirst, MirrorCommands, OnRequest, &["are open to"]),
    (HeldAllows, MirrorCommands, OnRequest, &["a DENY for a role", "are open to"]),
    (SourceBounds, MirrorCommands, OnRequest, &["overflow", "noise cannot be read"]),
    (SharePositions, MirrorCommands, OnRequest, &["(\"jobs\", "]),
    (GroupConfigs, MirrorCommands, OnRequest, &["has the group config"]),
    (CopiedMinIsr, MirrorCommands, OnRequest, &["it has the configs"]),
    (DeletedOffsets, MirrorCommands, OnRequest, &["the deleted offset", "which the source lacks"]),
    (LateWrites, MirrorCommands, OnRequest, &["hides a late record"]),
    (CommitFloor, FullDisks, Always, &["the reserve is used up", "commits do not stop"]),
    (RewriteAfterFullDisk, FullDisks, Always, &["is lost", "is damaged", "corrupt"]),
    (StaleBrokers, PartialFailures, OnRequest, &["stall for", "starves"]),
    (SilentFollowers, PartialFailures, OnRequest, &["stall for"]),
    (SlowFollowers, PartialFailures, OnRequest, &["stay slow"]),
    (Demotion, PartialFailures, OnRequest, &["stall for", "stay slow"]),
    (NeededFollowers, Pairs, OnRequest, &["the operation does not end", "stall for"]),
    (LinkedLeaders, Pairs, OnRequest, &["the operation does not end", "stall for"]),
    (MinRacks, Racks, Always, &["in one rack"]),
    (ReachedFirst, Evictions, OnRequest, &["leads unreached"]),
    (SafeStop, Evictions, Always, &["stall for"]),
    (StopTurns, Evictions, OnRequest, &["stall for"]),
    (ErrorTranslation, Elections, Always, &["outside the error table"]),
    (ConfirmedRejections, OutdatedCoordinator, Always, &["the fatal error Some(InvalidTxnState)"]),
];

/// An enum cannot list its variants, so the test reads them in the source.
#[test]
fn every_switch_has_a_row() {
    let source = include_str!("../../../storage/src/mutation.rs");
    let bodies = source.split("pub enum ").skip(1).filter_map(|it| it.split("\n}").next());
    let lines = bodies.flat_map(|body| body.lines().skip(1)).map(str::trim);
    let mut switches = Vec::from_iter(lines.filter_map(|it| it.strip_suffix(',')));
    switches.retain(|it| !it.starts_with("//"));
    let mut rows = Vec::from_iter(safeguards().iter().map(|it| format!("{it:?}")));
    switches.sort_unstable();
    rows.sort_unstable();
    assert_eq!(rows, switches);

    let crash_model = concat!(
        include_str!("../../../storage/src/log/tests/journal_crash.rs"),
        include_str!("../../../storage/src/log/tests/journal_crash/erasure.rs"),
    );
    for (mutation, _, _, symptoms) in TABLE.iter().filter(|row| row.1 == CrashModel) {
        let parts =
            [format!("{mutation:?}.disable()"), format!("should_panic = {:?}", symptoms[0])];
        let has_parts = |test: &str| parts.iter().all(|part| test.contains(part));
        assert!(crash_model.split("#[test]").any(has_parts), "storage does not plant {mutation:?}");
    }
}

/// Builds without debug assertions cannot disable safeguards.
#[cfg(debug_assertions)]
mod detection {
    use storage::testkit::seeds;

    use super::super::backup::operated_backup;
    use super::super::cluster::Durability;
    use super::super::elections::{clients_during_elections, outdated_coordinator};
    use super::super::full_disks::lasting_full_disks;
    use super::super::isolation::bystander_beside_parties;
    use super::super::mirror::chain::chained_operations;
    use super::super::mirror::two_clusters;
    use super::super::partial_failures::lasting_partial_failure;
    use super::super::racks::two_racks;
    use super::super::registry::operated_registry;
    use super::super::restarts::uncoordinated_evictions;
    use super::super::runner::{Runner, selection};
    use super::super::scenario::{power_failure, random_faults};
    use super::super::tiered::faulty_store;
    use super::*;

    fn shows(violation: &str, symptom: &str) -> bool {
        match symptom.split_once(": ") {
            Some((procedure, text)) => {
                violation.contains(&format!("with {procedure},")) && violation.contains(text)
            }
            None => violation.contains(symptom),
        }
    }

    /// Plants each selected fault of a scenario until a seed shows its symptom, and passes without it.
    fn assert_detected(scenario: Scenario, runner: &Runner) {
        let selected = selection("KELDA_SIM_MUTATIONS", &safeguards());
        let is_selected = |(mutation, own, runs, _): &&Row| {
            *own == scenario
                && selected.as_ref().map_or(*runs == Always, |it| it.contains(mutation))
        };
        let is_missed = |&&(mutation, _, _, symptoms): &&Row| {
            // A seed of the backup takes half a minute, and few seeds have the one step that shows this fault.
            let mut runner = runner.clone();
            runner.variable = (mutation == ExclusivePrefix).then_some(("KELDA_SIM_STEPS", "Clone"));
            let found = seeds(0..2000).find_map(|seed| {
                let violation = runner.run(seed, Some(mutation)).err()?;
                let is_symptom = symptoms.iter().any(|symptom| shows(&violation, symptom));
                (is_symptom && runner.run(seed, None).is_ok()).then_some((seed, violation))
            });
            if let Some((seed, violation)) = &found {
                println!("without {mutation:?}, seed {seed} fails {violation}");
            }
            found.is_none()
        };
        let missed = TABLE.iter().filter(is_selected).filter(is_missed);
        let missed = Vec::from_iter(missed.map(|row| row.0));
        assert!(missed.is_empty(), "no seed fails without {missed:?}");
    }

    /// One test for each scenario, because a seed's process runs its scenario by the test's name.
    macro_rules! tests {
        ($($test:ident: $scenario:ident => $run:expr,)*) => {
            $(#[test]
            fn $test() {
                assert_detected($scenario, &Runner::new($run));
            })*

            // A scenario without a test does not compile.
            const _: fn(Scenario) = |scenario| match scenario {
                $($scenario)|* | CrashModel => {}
            };
        };
    }

    tests! {
        an_unconfirmed_rejection_is_detected: OutdatedCoordinator => outdated_coordinator,
        an_error_that_ends_a_client_is_detected: Elections => clients_during_elections,
        a_disabled_safeguard_is_detected: RandomFaults => random_faults,
        a_disabled_safeguard_of_the_journal_is_detected: PowerFailure => || power_failure(Durability::Fsync),
        a_disabled_safeguard_of_local_retention_is_detected: Tiered => faulty_store,
        a_disabled_safeguard_of_admission_is_detected: Isolation => bystander_beside_parties,
        a_disabled_safeguard_of_the_backup_is_detected: Backup => operated_backup,
        a_schema_id_that_is_issued_again_is_detected: Registry => operated_registry,
        a_disabled_safeguard_of_the_mirror_is_detected: Mirror => two_clusters,
        a_false_claim_of_a_mirror_is_detected: MirrorCommands => chained_operations,
        a_disabled_safeguard_of_full_disks_is_detected: FullDisks => lasting_full_disks,
        a_disabled_step_of_self_healing_is_detected: PartialFailures => lasting_partial_failure,
        healing_that_waits_for_itself_is_detected: Pairs => super::super::pairs::two_faults,
        a_commit_in_one_rack_is_detected: Racks => two_racks,
        an_unsafe_restart_is_detected: Evictions => uncoordinated_evictions,
    }
}
