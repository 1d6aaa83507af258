//! Mutation testing for the simulation: disables one safeguard, so that a test can show that the
//! simulation detects the resulting fault. Release builds compile the switch out.

use std::cell::Cell;

/// A safeguard that a simulation can disable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Safeguard {
    /// Directory operations of topics with the same name are ordered across cores.
    TopicIdentity,
    /// Crashed replicas stay eligible, and the controller compares their logs.
    CrashElection,
    /// A voter that lost its metadata log does not vote until it has caught up.
    EmptyVoter,
    /// Recovery distinguishes damage to durable data from an unfinished write.
    DamageDetection,
    /// Checkpoints are durable before a truncation or a DeleteRecords response.
    CheckpointOrder,
    /// A node whose disk or core is stalled gives up leadership.
    StallDetection,
    /// A record counts as durable only after the write of its journal frame has completed.
    JournalAcknowledgement,
    /// No producer id or epoch is issued twice after a restore or a metadata repair.
    UniqueIds,
    /// Data is deleted only with proof that it is Kelda's own and obsolete.
    ProofOfDeletion,
    /// Missing journals and segments from another time are detected.
    FileProvenance,
    /// A repair stays within the free space, and affects only its own partition.
    RepairBudget,
    /// A follower that missed removed tombstones or markers does not keep what they removed.
    CompactionAgreement,
    /// One node's wall clock neither deletes what the others would keep nor stalls a timeout.
    ClockAgreement,
    /// The histories of two formations of a quorum are never merged.
    QuorumIdentity,
    /// A record counts as durable only after its direct write has completed.
    DirectAcknowledgement,
    /// Local retention deletes a segment only after its upload has finished.
    UploadBeforeDeletion,
    /// A transfer times out after a silence, and not after a fixed time.
    SilenceTimeouts,
    /// A request is charged for the bytes that have arrived, and not for its declared size.
    ArrivalCharging,
    /// An owner above its fair part of the memory gives way to another owner.
    OwnerFairness,
    /// A Produce request returns its memory once its records are in the log.
    EarlyRelease,
    /// Of two copies of a cluster, only one writes to the object store.
    ExclusivePrefix,
    /// A restore takes no object of an abandoned timeline.
    Timelines,
    /// A replica that starts again on a new disk first gets its records from the object store.
    Refill,
    /// A plan dates each partition by its own last backup.
    PartitionDates,
    /// A plan reads a partition again if its objects changed meanwhile.
    ConsistentPlan,
    /// Records reach the object store only after the schemas that were registered before them.
    SchemasFirst,
    /// Objects stay for as long as a retained state of the backup needs them.
    RetainedStates,
    /// A mirror compares its last records with the source's before it continues.
    OverlapCheck,
    /// A promotion waits until the source's last records are committed here.
    PromotionWait,
    /// A mirror commits a group's offsets only after the records that were written before them.
    OffsetsBehindRecords,
    /// A resync replaces records only after all groups have moved back before them.
    RewindFirst,
    /// Offset commits stop before they use the space that metadata and deletions need.
    CommitFloor,
    /// A write that found the disk full is repeated, and does not count as written.
    RewriteAfterFullDisk,
    /// A log changes its journal only after its segment has all that the first one holds.
    JournalHandover,
    /// A journal overwrites a frame with zeros only after a durable mark has passed it.
    JournalErasure,
    /// A broker that a peer reports as fenced sends its clients away.
    StaleBrokers,
    /// A follower that holds the high watermark in silence leaves the ISR early.
    SilentFollowers,
    /// A follower that is much slower than the other replicas leaves the ISR.
    SlowFollowers,
    /// A broker that its peers accuse gives up leadership.
    Demotion,
    /// An excluded follower rejoins the ISR once another member is full or about to stop.
    NeededFollowers,
    /// Elections avoid a leader that needed replicas cannot connect to.
    LinkedLeaders,
    /// The high watermark stands still while the ISR spans too few racks.
    MinRacks,
    /// A restore ends the partitions of transactions at a recorded cut.
    ConsistentCut,
    /// A request that deletes records first waits for their backup.
    LastBackup,
    /// The backup has the records of a tiered partition that are in no remote segment.
    TailCopies,
    /// A broker keeps the proof of its lease on one prefix while it uses another.
    EarlierProofs,
    /// A mirror's comparison covers what was selected, and not only what is being copied.
    WholeComparison,
    /// A resync copies a compacted partition anew if the source may have removed tombstones.
    FreshTombstones,
    /// A mirror's group offsets pass over a topic that has stopped or stalled.
    IndependentTopics,
    /// A mirror skips offsets only if the source sends a later batch.
    ProvenGaps,
    /// A mirror copies a topic's ACLs before its records.
    AclsFirst,
    /// A mirror holds back the ALLOWs that a DENY without effect would have limited.
    HeldAllows,
    /// A mirror checks the numbers and the records of its source as a client's.
    SourceBounds,
    /// A mirror copies the start offsets of share groups.
    SharePositions,
    /// A mirror copies the configs of groups.
    GroupConfigs,
    /// A mirror copies each topic's minimum ISR.
    CopiedMinIsr,
    /// A mirror deletes the group offsets that its source has deleted.
    DeletedOffsets,
    /// A mirror reports the records that its source gets after a cancelled return.
    LateWrites,
    /// A broker that its peers have not reached since its start leads only as a last resort.
    ReachedFirst,
    /// A stop waits until it costs neither the quorum nor a minimum ISR.
    SafeStop,
    /// Nodes that wait to stop take turns.
    StopTurns,
    /// A return counts the group offsets of a coordinator only if it has led them throughout.
    HandBackLeadership,
    /// Each error code is translated into one that the clients of its API and version handle.
    ErrorTranslation,
    /// A transaction coordinator proves that it still leads before it rejects a producer.
    ConfirmedRejections,
}

thread_local! {
    static DISABLED: Cell<Option<Safeguard>> = const { Cell::new(None) };
}

impl Safeguard {
    /// Disables this safeguard on the calling thread.
    pub fn disable(self) {
        DISABLED.set(Some(self));
    }

    /// Always false without debug assertions.
    #[inline]
    #[must_use]
    pub fn is_disabled(self) -> bool {
        cfg!(debug_assertions) && DISABLED.get() == Some(self)
    }
}
