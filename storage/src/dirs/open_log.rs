//! Opens the log of a partition with what its log directory knows about it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol_compat::ids::{Offset, Timestamp, TopicId, TopicPartition, Uuid};

use super::LogDir;
use crate::failure::failed;
use crate::format::{names, partition_metadata};
use crate::log::evidence::{self, Evidence};
use crate::log::tracker::Tracker;
use crate::log::{DirectoryFailed, Log, LogConfig, LogError, OpenArgs, RecoveryReport};
use crate::mutation::Safeguard;
use crate::set_aside::Reason;

impl LogDir {
    /// Opens the log of a partition, making it, with its topic id, when there is none; recovers it when it was not closed
    /// before. Its positions of the last checkpoint are in [`crate::checkpointer::Checkpoints::get`]; the high watermark is set from there.
    ///
    /// What an earlier topic of the name left there is set aside, by the name `unique`.
    ///
    /// # Errors
    /// As for [`Log::open`].
    pub fn open_log(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
        unique: Uuid,
        now: Timestamp,
    ) -> Result<(Log, RecoveryReport), LogError> {
        self.open_any_log(partition, topic_id, config, (unique, now), false)
    }

    /// As [`LogDir::open_log`] for a topic with `remote.storage.enable`. If Kafka wrote the log last,
    /// its checkpointed log start counts also where that lies below the first segment.
    ///
    /// # Errors
    /// As for [`Log::open`].
    pub fn open_tiered_log(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
        unique: Uuid,
        now: Timestamp,
    ) -> Result<(Log, RecoveryReport), LogError> {
        self.open_any_log(partition, topic_id, config, (unique, now), true)
    }

    fn open_any_log(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
        (unique, now): (Uuid, Timestamp),
        is_tiered: bool,
    ) -> Result<(Log, RecoveryReport), LogError> {
        let dir = self.partition_path(&partition.topic, partition.partition);
        if self.is_interrupted.load(Ordering::Relaxed) {
            return Err(failed("opening of", &dir, io::ErrorKind::Interrupted.into()).into());
        }
        let mut evidence = self.evidence(partition, topic_id, unique)?;
        if is_tiered {
            evidence.expect_remote_part();
        }
        let recorded = self.checkpoints.durable().get(partition);
        let (offsets, has_manifest) = (evidence.offsets, evidence.manifest.is_some());
        let clean_shutdown = {
            let mut state = self.state();
            let is_new = state.open.insert(partition.clone());
            let was_closed = state.closed.remove(partition);
            is_new && (self.was_clean || was_closed)
        };
        let args = OpenArgs {
            recovery_point: evidence.recovery_point(),
            log_start: offsets.log_start,
            clean_shutdown,
            // The page cache marker does not vouch for a log that failed to open.
            in_cache: self.in_cache && evidence.suspect.is_none(),
            now,
        };
        if let Some(manifest) = &evidence.manifest {
            evidence::sync_generation(&*self.fs, &dir, manifest.generation, recorded)?;
        }
        let tracker =
            Tracker::new(self.home(partition, &dir, &config, unique), topic_id, &evidence);
        let known = (evidence, Some(tracker.clone()));
        let opened =
            Log::open_until(self.fs.clone(), dir, config, args, known, &self.is_interrupted);
        if clean_shutdown && matches!(&opened, Err(LogError::Directory(it)) if it.is_interrupted())
        {
            // The next start can trust the log as far as this one could.
            self.state().open.remove(partition);
        }
        if let Err(LogError::Directory(failure)) = &opened
            && let Some(damage) = failure.damage()
        {
            if recorded.is_none() {
                // Records the topic id, so that a later topic of this name starts afresh.
                tracker.register();
            }
            if let Err(error) = self.mark_damaged(partition, damage) {
                tracing::warn!(%partition, %error, "failed to record log damage");
            }
        }
        let (mut log, report) = opened?;
        let identity = evidence::read(&*self.fs, &log.dir().join(names::PARTITION_METADATA))?;
        if identity.is_none_or(|bytes| partition_metadata::parse(&bytes) != Ok(topic_id)) {
            log.set_identity(partition_metadata::encode(topic_id).into_bytes());
        }
        log.advance_high_watermark(offsets.high_watermark);
        if let Some(own) = recorded.map(|recorded| recorded.offsets)
            && !has_manifest
            && own.flushed.max(own.high_watermark) == log.written()
            && own.log_start > log.first_segment_offset()
            // Local retention records the base of a segment, which is not the log start.
            && !(is_tiered && log.local_segments().any(|(it, ..)| it.start == own.log_start))
            && !Safeguard::CheckpointOrder.is_disabled()
        {
            // The manifest is lost, but the log is as Kelda left it.
            log.advance_high_watermark(own.log_start);
            log.advance_log_start(own.log_start);
        }
        if offsets.first_dirty > Offset(0) {
            log.set_first_dirty_offset(offsets.first_dirty.min(log.written()));
        }
        tracker.register();
        self.checkpoints.note(partition.clone(), log.positions());
        self.state().trackers.insert(partition.clone(), Arc::downgrade(&tracker));
        self.needs_no_recovery(partition);
        Ok((log, report))
    }

    /// What a log must contain, once the traces of an earlier topic of its name are out of the way.
    pub(super) fn evidence(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        unique: Uuid,
    ) -> Result<Evidence, DirectoryFailed> {
        self.detach(partition);
        let dir = self.partition_path(&partition.topic, partition.partition);
        let mut found = self.topic_id(&dir)?;
        if found.is_some_and(|id| id != topic_id) || self.is_copy(&dir)? {
            let stray =
                self.set_aside(std::slice::from_ref(partition), Reason::Misplaced, || unique)?;
            tracing::warn!(
                dir = %dir.display(), set_aside = ?stray, topic_id = ?found.take(),
                "set aside the log of an earlier topic or of another partition"
            );
        }
        let durable = self.checkpoints.durable();
        if durable.get(partition).is_some_and(|recorded| recorded.topic_id != topic_id) {
            if found.is_none() {
                self.checkpoints.lower(partition, Offset(0), Offset(0))?;
                if evidence::list(&*self.fs, &dir)?.iter().any(|it| it.name == names::DAMAGE_MARKER)
                {
                    evidence::remove_marker(&*self.fs, &dir)?;
                }
            }
            durable.forget(partition);
        }
        Evidence::gather(&*self.fs, &dir, &self.checkpoints, partition, self.in_cache)
    }
}
