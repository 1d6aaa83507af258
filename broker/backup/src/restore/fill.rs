//! Turns the plan of one log into the steps that write it.
//!
//! A log is a fixed sequence of batches. After an interruption it is recovered as after a crash, and
//! continues from its end. Downloads run ahead of the writes, and only [`Step::apply`] blocks.

use std::ops::Range;

use bytes::Bytes;
use kelda_objects::Store;
use kelda_tiered::EpochEntry;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{BatchHeader, BatchIter, PREFIX_BYTES, crc32c};
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use storage::format::producer_snapshot;
use storage::log::{Log, RemotePart};

use super::downloads::{Downloads, Joiner, Piece, write_all};
use super::plan::LogPlan;
use crate::{Error, copy};

/// Where a batch has its CRC, what the CRC covers, and its producer id.
const CRC: Range<usize> = 17..21;
const PRODUCER_ID: Range<usize> = 43..51;
/// Set in the producer ids of a new topic. A producer that is still running would otherwise find its
/// old sequence numbers there, and have new batches taken for duplicates.
const RETIRED_PRODUCER: i64 = 1 << 62;

/// The records that the bucket has for one log.
#[derive(Debug)]
pub struct Fill {
    pub(super) store: Store,
    pub(super) plan: LogPlan,
    /// The leader epoch of the plan's new batches.
    pub(super) epoch: LeaderEpoch,
    /// The log belongs to a new topic. All its batches get `epoch`, and its replicas commit them.
    pub(super) is_new_topic: bool,
    pub(super) lines: Vec<String>,
    pub(super) now: Timestamp,
}

/// One change of a log.
#[derive(Debug)]
pub struct Step(Change, Timestamp);

#[derive(Debug)]
enum Change {
    Restart(RemotePart),
    /// Batches, of which those up to an offset count, and their leader epoch in a new topic.
    Append(Bytes, Offset, Option<LeaderEpoch>),
    /// Seals the active segment, so that its upload does not wait for further records.
    Roll,
    /// The log start, and whether all records count as committed.
    Finish(Offset, bool),
}

impl Fill {
    /// What the log will lack, and why.
    #[must_use]
    pub fn findings(&self) -> &[String] {
        &self.lines
    }

    /// The offset after the last restored record.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.plan.end
    }

    /// Whether the log belongs to a topic that `kelda restore` has created.
    #[must_use]
    pub fn is_new_topic(&self) -> bool {
        self.is_new_topic
    }

    /// Whether the bucket has records that `log` lacks, and that continue the log's history.
    #[must_use]
    pub fn extends(&self, log: &Log) -> bool {
        let (plan, last) = (&self.plan, Offset(log.written().0 - 1));
        let stored = plan.epochs.iter().rfind(|it| it.1 <= last).map(|it| it.0);
        let agrees =
            stored.zip(log.leader_epoch_at(last)).is_none_or(|(theirs, own)| theirs == own);
        self.is_new_topic || plan.log_start < plan.end && log.written() <= plan.end && agrees
    }

    /// Passes `apply` the steps that complete a log which ends at `from`.
    ///
    /// # Errors
    /// A request failed, an object is damaged, or `apply` failed.
    pub async fn run(
        &self,
        from: Offset,
        downloads: &Downloads,
        mut apply: impl AsyncFnMut(Step) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (store, plan) = (&self.store, &self.plan);
        let mut apply = async |change| apply(Step(change, self.now)).await;
        if plan.local_start.0 > 0 && from <= plan.local_start {
            apply(Change::Restart(remote_part(plan)?)).await?;
        }
        let epoch = self.is_new_topic.then_some(self.epoch);
        let spans = plan.spans.iter().filter(|it| it.last >= from);
        let mut joiner = Joiner::default();
        write_all(downloads.segments(store, spans), async |piece: Piece<'_>| {
            apply(Change::Append(joiner.batches(&piece)?, piece.span.last, epoch)).await
        })
        .await?;
        let directory = &copy::directory(store, plan.topic_id, plan.index);
        let chunks =
            downloads.chunks(store, directory, plan.chunks.iter().filter(|it| it.end > from));
        let last = Offset(plan.end.0 - 1);
        write_all(chunks, async |bytes| apply(Change::Append(bytes, last, epoch)).await).await?;
        let (mut tail, mut next) = (Vec::new(), plan.end);
        for batch in &plan.tail {
            let header = BatchHeader::parse(batch).map_err(Error::failed)?;
            tail.extend([&header.prefix(next, self.epoch)[..], &batch[PREFIX_BYTES..]].concat());
            next.0 += i64::from(header.records_count);
        }
        apply(Change::Append(tail.into(), next, epoch)).await?;
        if plan.needs_upload && !self.is_new_topic {
            apply(Change::Roll).await?;
        }
        apply(Change::Finish(plan.log_start, !self.is_new_topic)).await
    }
}

fn remote_part(plan: &LogPlan) -> Result<RemotePart, Error> {
    let epochs =
        plan.epochs.iter().map(|&(epoch, start_offset)| EpochEntry { epoch, start_offset });
    let producers = match &plan.producers[..] {
        [] => Vec::new(),
        snapshot => producer_snapshot::parse(snapshot).map_err(Error::failed)?,
    };
    Ok(RemotePart::new(plan.log_start, plan.local_start, &Vec::from_iter(epochs), producers))
}

impl Step {
    /// The bytes that the step adds to the disk, at most.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        if let Change::Append(bytes, ..) = &self.0 { bytes.len() } else { 0 }
    }

    /// Changes the log, and waits for the disk.
    ///
    /// # Errors
    /// The log rejected a batch, or its disk failed.
    pub fn apply(self, log: &mut Log) -> Result<(), Error> {
        match self.0 {
            Change::Restart(part) => log.restart_after_remote(part),
            Change::Append(batches, last, epoch) => {
                append(log, &batches, last, epoch, self.1)?;
                // The disk works while further downloads run, instead of after the last one.
                log.request_sync();
            }
            Change::Roll => drop(log.roll_active_segment(self.1)),
            Change::Finish(start, is_committed) => {
                log.request_sync();
                log.run_blocking().map_err(Error::failed)?;
                log.advance_high_watermark(if is_committed { log.written() } else { start });
                log.advance_log_start(start);
            }
        }
        log.run_blocking().map_err(Error::failed)
    }
}

/// Stages the batches that the log does not have yet.
fn append(
    log: &mut Log,
    batches: &Bytes,
    last: Offset,
    epoch: Option<LeaderEpoch>,
    now: Timestamp,
) -> Result<(), Error> {
    for batch in BatchIter::new(batches) {
        let batch = batch.map_err(Error::failed)?;
        let (mut bytes, mut header) = (batches.slice_ref(batch.bytes), batch.header);
        if header.next_offset() <= log.staged() || header.base_offset > last {
            continue;
        }
        if let Some(epoch) = epoch {
            let mut copy =
                [&header.prefix(header.base_offset, epoch)[..], &bytes[PREFIX_BYTES..]].concat();
            if header.producer_id.0 >= 0 {
                copy[PRODUCER_ID]
                    .copy_from_slice(&(header.producer_id.0 | RETIRED_PRODUCER).to_be_bytes());
                let crc = crc32c(&copy[CRC.end..]);
                copy[CRC].copy_from_slice(&crc.to_be_bytes());
            }
            header = BatchHeader::parse(&copy).map_err(Error::failed)?;
            bytes = copy.into();
        }
        let batch = CheckedBatch { bytes, header, unfinished: None };
        log.stage_replicated(batch, now).map_err(Error::failed)?;
    }
    Ok(())
}
