//! Prepares a damaged log, which must not be open, to get its records from the leader again: by a
//! [`Patch`] of one segment, or else by a truncation to its verified prefix.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use protocol_compat::ids::{LeaderEpoch, Offset, TopicId, TopicPartition, Uuid};

use super::LogDir;
use crate::log::evidence::{self, Evidence};
use crate::log::tracker::Tracker;
use crate::log::truncate::Prefix;
use crate::log::{DirectoryFailed, LogConfig, Patch};
use crate::set_aside::Reason;

/// A damaged log whose verified prefix is known.
#[derive(Debug)]
pub struct DamagedLog {
    tracker: Arc<Tracker>,
    evidence: Evidence,
    prefix: Option<Prefix>,
    size_bytes: u64,
}

impl DamagedLog {
    /// The bytes that a truncation removes, and that the replica then fetches again.
    #[must_use]
    pub fn truncated_bytes(&self) -> u64 {
        self.size_bytes.saturating_sub(self.prefix.as_ref().map_or(0, Prefix::size_bytes))
    }

    /// The first offset that a truncation removes.
    #[must_use]
    pub fn truncated_from(&self) -> Offset {
        self.prefix.as_ref().map_or(self.evidence.offsets.log_start, Prefix::end)
    }

    /// The leader epoch of the last durable record and the offset after it, if they are known.
    /// A leader whose log agrees with them has had every committed record of this log.
    #[must_use]
    pub fn committed_end(&self) -> Option<(LeaderEpoch, Offset)> {
        let manifest = self.evidence.manifest.as_ref().filter(|_| self.evidence.doubt.is_none())?;
        // The recorded high watermark lags behind what was acknowledged.
        let end = self.evidence.offsets.high_watermark.max(self.evidence.expected_end);
        Some((manifest.rules.epoch_at(Offset((end.0 - 1).max(0)))?, end))
    }
}

impl LogDir {
    /// Begins to repair the damaged segment of a log in place. `None` if that is not possible.
    ///
    /// # Errors
    /// A failing disk.
    pub fn begin_patch(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        config: &LogConfig,
        unique: Uuid,
    ) -> Result<Option<Patch>, DirectoryFailed> {
        let dir = self.partition_path(&partition.topic, partition.partition);
        let evidence = self.evidence(partition, topic_id, unique)?;
        Patch::new(self.fs.clone(), &dir, &evidence, config.cleanup_policy.compact)
    }

    /// Reads the damaged segment of a log up to its first damage.
    ///
    /// # Errors
    /// A failing disk, or `stop` was set.
    pub fn survey_damage(
        &self,
        partition: &TopicPartition,
        topic_id: TopicId,
        unique: Uuid,
        stop: &AtomicBool,
    ) -> Result<DamagedLog, DirectoryFailed> {
        let dir = self.partition_path(&partition.topic, partition.partition);
        let evidence = self.evidence(partition, topic_id, unique)?;
        let home = self.home(partition, &dir, &LogConfig::default(), unique);
        let tracker = Tracker::new(home, topic_id, &evidence);
        let prefix = Prefix::find(&tracker, &evidence, stop)?;
        let segments = evidence::segment_sizes(&evidence::list(&*self.fs, &dir)?);
        let size_bytes = segments.iter().map(|(_, size)| size).sum();
        Ok(DamagedLog { tracker, evidence, prefix, size_bytes })
    }

    /// Truncates a damaged log to its verified prefix, which may be empty. The rest is deleted
    /// unless `sets_aside`. Returns the `-stray` directory that holds it, if there is one. After a
    /// crash the repair can be repeated.
    ///
    /// # Errors
    /// A failing disk.
    pub fn truncate_damaged(
        &self,
        log: DamagedLog,
        sets_aside: bool,
    ) -> Result<Option<PathBuf>, DirectoryFailed> {
        let DamagedLog { tracker, prefix, .. } = log;
        let (partition, unique) = (&tracker.home.partition, || tracker.home.unique);
        let Some(prefix) = prefix else {
            let partitions = std::slice::from_ref(partition);
            if sets_aside {
                return Ok(self.set_aside(partitions, Reason::Damaged, unique)?.pop());
            }
            let marked = self.mark_deleted(partitions, unique)?;
            return marked.iter().try_for_each(|path| self.remove(path)).map(|()| None);
        };
        // The log needs recovery, like one that was left open.
        self.state().open.insert(partition.clone());
        let stray = prefix.keep(&tracker, sets_aside)?;
        tracker.register();
        Ok(stray)
    }
}
