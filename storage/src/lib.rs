//! Kafka's on-disk log. Knows partitions by directory, not topics by policy; serves no requests.

pub mod ballast;
pub mod checkpointer;
pub mod copy;
pub mod dirs;
pub mod disk;
mod durable_offsets;
mod failure;
pub mod format;
pub mod journal;
pub mod log;
#[doc(hidden)]
pub mod mutation;
#[doc(hidden)]
pub mod prefetch;
pub mod set_aside;
mod small_files;
mod syncs;
#[cfg(any(test, feature = "testkit"))]
pub mod testkit;
pub mod unreadable;
pub mod unsynced_topics;

/// Methods that exist only because they were released. Product code does not call them.
mod compat {
    use std::path::PathBuf;
    use std::sync::atomic::AtomicBool;

    use protocol_compat::ids::{Timestamp, TopicId, TopicPartition, Uuid};

    use crate::checkpointer::{Load, Pace};
    use crate::dirs::LogDir;
    use crate::disk::Op;
    use crate::log::{DirectoryFailed, Log, LogConfig, LogError, RemotePart};

    impl Log {
        /// As [`Log::next_direct_piece`] without pieces.
        pub fn next_direct_write(&mut self) -> Option<(u8, Op)> {
            self.next_direct_piece(None)
        }

        /// As [`Log::set_clock`] with the time that the log has.
        pub fn set_clock_doubt(&mut self, doubt_ms: i64) {
            self.set_clock(self.now, doubt_ms);
        }
    }

    impl Pace {
        /// Requests the checkpoints of [`Pace::select`] at once, and returns their number.
        pub fn request_under_load<'a>(
            &self,
            call: u32,
            load: Load,
            logs: impl Iterator<Item = &'a mut Log>,
        ) -> usize {
            let mut due = self.select(call, load, logs.map(|log| (log.checkpoint_bytes(), log)));
            due.iter_mut().for_each(|log| log.request_checkpoint());
            due.len()
        }

        /// As [`Pace::request_under_load`] without a load.
        pub fn request<'a>(&self, call: u32, logs: impl Iterator<Item = &'a mut Log>) -> usize {
            self.request_under_load(call, Load::default(), logs)
        }
    }

    impl LogDir {
        /// Creates and closes an empty log that continues after `part`. Blocks.
        ///
        /// # Errors
        /// As for [`Log::open`].
        pub fn create_log_after_remote(
            &self,
            partition: &TopicPartition,
            topic_id: TopicId,
            part: RemotePart,
            unique: Uuid,
            now: Timestamp,
        ) -> Result<(), LogError> {
            // The topic's settings are unknown, so no producer may expire.
            let config = LogConfig { producer_id_expiration_ms: i64::MAX, ..LogConfig::default() };
            let (mut log, _) = self.open_tiered_log(partition, topic_id, config, unique, now)?;
            log.restart_after_remote(part);
            log.run_blocking()?;
            Ok(self.close_log(partition, log)?)
        }

        /// [`LogDir::survey_damage`] and [`LogDir::truncate_damaged`] in one call, setting the rest aside.
        ///
        /// # Errors
        /// A failing disk.
        pub fn repair_for_replication(
            &self,
            partition: &TopicPartition,
            topic_id: TopicId,
            unique: Uuid,
        ) -> Result<Option<PathBuf>, DirectoryFailed> {
            let log = self.survey_damage(partition, topic_id, unique, &AtomicBool::new(false))?;
            self.truncate_damaged(log, true)
        }
    }
}
