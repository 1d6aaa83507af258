//! The append side of [`Log`]: offsets, producers, staging. No IO.

use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchHeader, PREFIX_BYTES, TimestampType, rewrite_log_append_time,
};
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};

use super::hints::Boundary;
use super::log::Log;
use super::producers::{Inherited, Verdict, heard_before};
use super::segment::Segment;
use super::{AppendError, Appended, LeaderAppend, StageOutcome};
use crate::format::marker::{self, EndTxnMarker};
use crate::prefetch;

/// Batch boundaries above the high watermark that are remembered; below them a position is looked up in the index.
const BOUNDARIES_MAX: usize = 8192;

impl Log {
    /// Starts to load the memory outside the log itself that a small append touches.
    #[inline]
    pub fn prefetch(&self) {
        self.segments.last().into_iter().for_each(prefetch::value);
        prefetch::ends(&self.boundaries);
        self.writer.prefetch();
        if let Some(tracker) = self.tracker() {
            prefetch::line(&raw const tracker.home.partition.partition);
            prefetch::value(&*tracker.offsets);
        }
    }

    /// Appends as the leader: checks the producer, gives offsets, keeps the bytes for the next write.
    ///
    /// Nothing is readable or kept before [`Log::written`] or [`Log::flushed`] pass the last offset.
    ///
    /// # Errors
    /// Nothing is appended then.
    pub fn stage(
        &mut self,
        batch: CheckedBatch,
        append: LeaderAppend,
    ) -> Result<StageOutcome, AppendError> {
        self.stage_from(batch, append, false)
    }

    /// Appends what a coordinator of this broker has written: as [`Self::stage`], without a look at sequences. Kafka's coordinators
    /// begin anew at 0 with each batch.
    ///
    /// # Errors
    /// Nothing is appended then.
    pub fn stage_own(
        &mut self,
        batch: CheckedBatch,
        append: LeaderAppend,
    ) -> Result<Appended, AppendError> {
        let outcome = self.stage_from(batch, append, true)?;
        let (StageOutcome::Appended(appended) | StageOutcome::Duplicate(appended)) = outcome;
        Ok(appended)
    }

    /// Says that records of lower leader epochs come from a backup. An idempotent producer's later
    /// batches may be lost, so its first batch after the restore may skip sequence numbers.
    pub fn set_restore_epoch(&mut self, epoch: Option<LeaderEpoch>) {
        self.restore_epoch = epoch;
    }

    /// Says that another cluster has written the records before `end`, until the time `cut`. Its
    /// producers then neither fence those of this cluster nor make their batches look like retries.
    pub fn inherit_producers(&mut self, end: Offset, cut: Timestamp) {
        let until = Timestamp(cut.0.saturating_add(self.config.producer_id_expiration_ms));
        self.producers.inherited = Some(Inherited { end, until });
    }

    fn check_sequence(&self, header: &BatchHeader, at: Offset) -> Result<Verdict, AppendError> {
        let verdict = self.producers.check_data(header, at);
        if matches!(verdict, Err(AppendError::OutOfOrderSequence { .. }))
            && let Some(epoch) = self.restore_epoch
            && let Some(backup) = self.offset_for_leader_epoch(LeaderEpoch(epoch.0 - 1))
            && self.producers.resumes_after(header, backup.end_offset)
        {
            return Ok(Verdict::Append);
        }
        verdict
    }

    fn stage_from(
        &mut self,
        batch: CheckedBatch,
        append: LeaderAppend,
        is_own: bool,
    ) -> Result<StageOutcome, AppendError> {
        let base_offset = self.staged;
        let mut header = batch.header;
        let asked = if is_own { BatchHeader { base_sequence: -1, ..header } } else { header };
        self.check(&batch, base_offset)?;
        let (size_bytes, segment_bytes) = (batch.bytes.len(), self.config.segment_bytes);
        if size_bytes > segment_bytes as usize {
            return Err(AppendError::TooLarge { size_bytes, segment_bytes });
        }
        let mut marker = None;
        if header.producer_id.0 >= 0 {
            if header.attributes.is_control() {
                marker = parse_marker(&batch)?;
                if let Some(marker) = &marker {
                    self.producers.check_marker(&header, marker, base_offset)?;
                }
            } else if let Verdict::Duplicate(past) = self.check_sequence(&asked, base_offset)? {
                return Ok(StageOutcome::Duplicate(Appended {
                    base_offset: past.base_offset(),
                    last_offset: past.last_offset,
                    log_append_time: (past.timestamp.0 >= 0).then_some(past.timestamp),
                    log_start_offset: self.log_start_offset(),
                }));
            }
        }
        header.base_offset = base_offset;
        header.partition_leader_epoch = append.leader_epoch;
        let mut log_append_time = None;
        let mut head = [0; BATCH_OVERHEAD_BYTES];
        let mut head_bytes = PREFIX_BYTES;
        if self.config.timestamp_type == TimestampType::LogAppendTime {
            log_append_time = Some(append.now);
            head = rewrite_log_append_time(&batch.header, &batch.bytes, append.now);
            head_bytes = BATCH_OVERHEAD_BYTES;
            header.max_timestamp = append.now;
            header.attributes = header.attributes.with_timestamp_type(TimestampType::LogAppendTime);
        }
        head[..PREFIX_BYTES].copy_from_slice(&header.prefix(base_offset, append.leader_epoch));
        self.add(&header, &head[..head_bytes], &batch, marker.as_ref(), (append.now, append.now));
        Ok(StageOutcome::Appended(Appended {
            base_offset,
            last_offset: header.last_offset(),
            log_append_time,
            log_start_offset: self.log_start_offset(),
        }))
    }

    /// Appends as a follower: the batch keeps its offsets and leader epoch.
    ///
    /// # Errors
    /// Nothing is appended then.
    pub fn stage_replicated(
        &mut self,
        batch: CheckedBatch,
        now: Timestamp,
    ) -> Result<Appended, AppendError> {
        let header = batch.header;
        self.check(&batch, header.base_offset)?;
        if header.base_offset < self.staged {
            return Err(AppendError::OffsetsNotContinuous {
                found: header.base_offset,
                log_end: self.staged,
            });
        }
        let mut marker = None;
        if header.producer_id.0 >= 0 && header.attributes.is_control() {
            marker = parse_marker(&batch)?;
        }
        let head = header.prefix(header.base_offset, header.partition_leader_epoch);
        // A new replica copies old batches, whose producers the leader has forgotten.
        let heard = heard_before(header.max_timestamp, now, self.config.producer_id_expiration_ms);
        self.add(&header, &head, &batch, marker.as_ref(), (now, heard));
        Ok(Appended {
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            log_append_time: None,
            log_start_offset: self.log_start_offset(),
        })
    }

    fn check(&self, batch: &CheckedBatch, base_offset: Offset) -> Result<(), AppendError> {
        if let Some(refusal) = self.refusal() {
            return Err(refusal);
        }
        let size_bytes = batch.bytes.len();
        if size_bytes < BATCH_OVERHEAD_BYTES || size_bytes != batch.header.batch_size() {
            return Err(AppendError::Malformed(format!(
                "batch has {size_bytes} bytes, but its header declares {}",
                batch.header.batch_size()
            )));
        }
        let delta = batch.header.last_offset_delta;
        if delta < 0 || base_offset.checked_add(i64::from(delta) + 1).is_none() {
            return Err(AppendError::Malformed(format!("invalid last offset delta {delta}")));
        }
        Ok(())
    }

    /// Puts a batch with its final header into the segment, the state and the staging.
    fn add(
        &mut self,
        header: &BatchHeader,
        head: &[u8],
        batch: &CheckedBatch,
        marker: Option<&EndTxnMarker>,
        (now, heard): (Timestamp, Timestamp),
    ) {
        let active = self.segments.last().expect("a log has a segment");
        let is_forced = self.truncation.take_roll() && active.size > 0;
        if is_forced || active.must_roll(&self.config, now, header) {
            self.roll(header.base_offset, now);
        }
        self.side_files.note_batch(header);
        self.note_gap(header);
        let active = self.segments.last_mut().expect("a log has a segment");
        let (base, position) = (active.base, active.size);
        active.add(header, self.config.index_interval_bytes);
        active.modified = now;
        if position == 0 {
            active.first_append = Some(now);
        }
        if header.producer_id.0 >= 0 {
            if let Some(marker) = marker {
                let aborted = self.producers.append_marker(header, marker);
                if let (Some(aborted), Some(index)) = (aborted, active.memory_mut()) {
                    index.aborted.push(aborted);
                }
            } else if !header.attributes.is_control() {
                self.producers.append_data(header, heard);
            }
        }
        let end = header.next_offset();
        self.writer.staging.push(base, position, head, &batch.bytes, end);
        self.staged = end;
        self.recovery.add_staged(batch.bytes.len());
        if self.boundaries.len() == BOUNDARIES_MAX {
            self.boundaries.pop_front();
        }
        self.boundaries.push_back(Boundary { offset: header.base_offset, segment: base, position });
        if self.sync.note_batch(header.last_offset_delta, now, self.config.flush_messages) {
            self.request_durability();
        }
    }

    fn note_gap(&mut self, header: &BatchHeader) {
        // A copy of a compacted log lacks whatever its source has removed.
        let is_sparse = header.records_count <= header.last_offset_delta;
        let compacted_end = match self.config.cleanup_policy.compact && is_sparse {
            true => header.next_offset(),
            false => header.base_offset,
        };
        if compacted_end > self.staged {
            self.side_files.allow_gaps_below(compacted_end);
            self.compaction.note_removed(compacted_end);
            self.compaction.copied_end = Offset(i64::MAX);
        }
    }

    /// Completes the active segment and begins the next at `base`. Its files are made by a job once the data of this one is
    /// written; appends go on meanwhile.
    pub(super) fn roll(&mut self, base: Offset, now: Timestamp) {
        let active = self.segments.last_mut().expect("a log has a segment");
        active.add_last_time();
        active.end = base;
        self.recovery.queue(active, self.producers.snapshot(), true);
        self.want_sync(base);
        self.segments.push(Segment::new(self.writing.1.sibling(base), now));
    }
}

/// The transaction marker in a control batch of a producer; `None` for control records of another kind.
fn parse_marker(batch: &CheckedBatch) -> Result<Option<EndTxnMarker>, AppendError> {
    marker::parse(&batch.header, &batch.bytes)
        .map_err(|error| AppendError::Malformed(error.to_string()))
}
