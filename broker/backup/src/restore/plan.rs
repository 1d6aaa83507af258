//! What a restore writes, and what it reports. All nodes use one plan, so their replicas are identical.

use std::ops::Range;

use bytes::Bytes;
use kelda_tiered::TopicIdPartition;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use protocol_compat::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId, Uuid,
};
use protocol_compat::wire::structures;
use storage::format::marker::{self, EndTxnMarker};

use crate::Error;
use crate::copy::{Chunk, Transactions};
use crate::owner::Claim;

const BATCH_BYTES: usize = 256 << 10;

structures! {
    pub(super) struct Plan {
        owner: Claim,
        brokers: Vec<BrokerId>,
        /// Above every Raft and leader epoch of the lost cluster.
        epoch: LeaderEpoch,
        /// The end offset and the records of the metadata snapshot.
        offset: Offset,
        records: Vec<Bytes>,
        logs: Vec<LogPlan>,
        backup_time: Timestamp,
        summary: Vec<String>,
        findings: Findings,
        /// The time that the operator chose, if any.
        @0 at: Timestamp,
        /// The bucket has later records than the plan, which ends at a cut.
        @1 discards: bool,
        /// The operator has chosen those records instead of the cut.
        @2 ignores_cut: bool,
    }

    /// A log: remote records up to `local_start`, then the chunks, then the batches of `tail`.
    pub(super) struct LogPlan {
        topic_id: TopicId = TopicId(Uuid::nil()),
        index: PartitionIndex,
        log_start: Offset,
        local_start: Offset,
        /// The offset after the last restored record.
        end: Offset,
        epochs: Vec<(LeaderEpoch, Offset)>,
        /// The producer snapshot at `local_start`, or nothing.
        producers: Bytes,
        chunks: Vec<Chunk>,
        /// New batches, which get their offsets and the plan's epoch when they are written.
        tail: Vec<Bytes>,
        /// The remote records that the log downloads, before the chunks.
        @0 spans: Vec<Span>,
        /// The log is tiered, and no segment of its timeline holds its last records.
        @1 needs_upload: bool,
    }

    /// The offsets that a log takes from a remote segment, and the keys of its objects.
    pub(super) struct Span {
        records: String,
        manifest: String,
        first: Offset,
        last: Offset,
        size: i64,
    }

    /// The differences between the lost cluster and the restored one, one to a line.
    pub(super) struct Findings {
        damage: Vec<String>,
        missing: Vec<String>,
        aborted: Vec<String>,
        groups: Vec<String>,
        notes: Vec<String>,
        /// The partitions whose last backup is older than that of the plan.
        @0 older: Vec<String>,
        /// The price of a cut, and that of all records.
        @1 choice: Vec<String>,
        /// Each transaction is whole or absent.
        @2 is_at_cut: bool,
        /// What clients may do after the restore, and might not before.
        @3 access: Vec<String>,
    }
}

impl LogPlan {
    pub(super) fn download_bytes(&self) -> i64 {
        self.chunks.iter().map(|it| it.size).chain(self.spans.iter().map(|it| it.size)).sum()
    }
}

impl Findings {
    pub(super) fn extend(&mut self, other: Self) {
        self.damage.extend(other.damage);
        self.missing.extend(other.missing);
        self.aborted.extend(other.aborted);
        self.groups.extend(other.groups);
        self.notes.extend(other.notes);
    }
}

/// The plan of one partition while it is made.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) name: TopicIdPartition,
    pub(super) log: LogPlan,
    pub(super) findings: Findings,
    /// The offsets within the log that no segment holds.
    pub(super) gaps: Vec<Range<Offset>>,
    /// Where the remote records of the log are.
    pub(super) spans: Vec<Span>,
    /// The records are those that the bucket has kept after the log lost them.
    pub(super) has_lost_records: bool,
    /// The copy has chunks, but none of this timeline.
    pub(super) lacks_timeline: bool,
    /// The bucket supplies the log up to this offset, and the leader epoch before a cut.
    pub(super) reach: Offset,
    pub(super) last_epoch: Option<LeaderEpoch>,
    /// The high watermark at the partition's last backup.
    pub(super) served: Offset,
    /// No commit marker lies at or above this offset.
    pub(super) committed: Offset,
    /// The transactions that have no marker yet.
    pub(super) open: Transactions,
    /// The highest leader epoch in the partition's objects.
    pub(super) epoch: LeaderEpoch,
    pub(super) now: Timestamp,
}

impl Draft {
    /// A log without records that continues at `end`.
    pub(super) fn empty(name: TopicIdPartition, end: Offset, now: Timestamp) -> Self {
        let log = LogPlan {
            topic_id: name.topic_id,
            index: name.partition,
            log_start: end,
            local_start: end,
            end,
            ..LogPlan::default()
        };
        Self {
            name,
            log,
            findings: Findings::default(),
            gaps: Vec::new(),
            spans: Vec::new(),
            has_lost_records: false,
            lacks_timeline: false,
            reach: Offset(0),
            last_epoch: None,
            served: end,
            committed: Offset(0),
            open: Transactions::new(),
            epoch: LeaderEpoch(0),
            now,
        }
    }

    pub(super) fn report_missing(&mut self, offsets: Range<Offset>, reason: &str) {
        if !offsets.is_empty() {
            let (name, first, last) = (&self.name, offsets.start, offsets.end.0 - 1);
            self.findings.missing.push(format!("{name}: offsets {first} to {last} ({reason})"));
        }
    }

    /// Commits the open transactions that a cut names, and aborts the others. Returns the producers of
    /// the committed ones.
    pub(super) fn close(&mut self, commits: &[(ProducerId, Offset)]) -> Vec<ProducerId> {
        let mut committed = Vec::new();
        for (producer, (epoch, first)) in std::mem::take(&mut self.open) {
            let aborted = !commits.iter().any(|it| it.0 == producer && first < it.1);
            let marker = EndTxnMarker { aborted, coordinator_epoch: 0, timestamp: self.now };
            self.log.tail.push(marker::build(producer, epoch, &marker));
            if aborted {
                let line = format!("{}: producer {producer}, from offset {first}", self.name);
                self.findings.aborted.push(line);
            } else {
                committed.push(producer);
            }
        }
        committed
    }

    /// Appends records with these keys and values.
    pub(super) fn append(
        &mut self,
        records: impl Iterator<Item = (Option<Bytes>, Option<Bytes>)>,
    ) -> Result<(), Error> {
        let mut records = records.peekable();
        while records.peek().is_some() {
            let mut batch = BatchBuilder::new(BatchOptions::default());
            while let Some((key, value)) = records.next_if(|_| batch.size_bytes() < BATCH_BYTES) {
                let (key, value) = (key.as_deref(), value.as_deref());
                let record = NewRecord { timestamp: self.now, key, value, headers: &[] };
                batch.push(record).map_err(Error::failed)?;
            }
            self.log.tail.push(batch.build().map_err(Error::failed)?);
        }
        Ok(())
    }
}
