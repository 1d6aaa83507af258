//! Data that Kelda took out of service without proof that it is obsolete: why, how much, and its
//! removal. The broker's gauges and `kelda log set-aside` both use this module.

mod entry;
mod erasure;

use std::io;
use std::path::{Path, PathBuf};

use protocol_compat::ids::{TopicId, TopicPartition, Uuid};

pub use self::entry::{Entry, ReplicaEnd, list, names, purge};
pub use self::erasure::erase_below;
use crate::disk::{FileRef, FileSystem, OpenMode};
use crate::format::names::{self, PartitionDirKind, PartitionDirName, SET_ASIDE_NOTE};
use crate::format::{checked_line, journal};
use crate::log::{DirectoryFailed, evidence};
use crate::small_files;

/// Ends the name of a journal that was set aside as a whole.
pub(crate) const JOURNAL_SUFFIX: &str = ".stray";

/// Why data was set aside.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// Apache Kafka or an earlier release set it aside.
    Unknown,
    /// A recovery or a repair removed it from a log.
    Truncated,
    /// A truncation removed committed records, whose offsets other records may have taken.
    Replaced,
    /// A damaged replica was replaced as a whole.
    Damaged,
    /// Journaled records conflict with the log.
    JournalConflict,
    /// Journaled records wait for their partition directory or segment.
    Unreplayed,
    /// A journal was found without its partitions.
    OrphanJournal,
    /// The metadata has neither the topic nor a record of its deletion.
    UnknownTopic,
    /// The replica is not assigned to this broker, and the leader has not been asked yet.
    Reassigned,
    /// The replica is not assigned to this broker, and the leader lacks some of its records.
    LeaderLacksRecords,
    /// A second copy of a partition has records that the copy in use may lack.
    Duplicate,
    /// The source of a move between log directories is missing.
    UnfinishedMove,
    /// The log of another topic or partition was found under a replica's name.
    Misplaced,
    /// A part of the metadata log.
    Metadata,
}

/// Each reason, its name in a note, and its description.
const REASONS: [(Reason, &str, &str); 14] = [
    (Reason::Unknown, "unknown", "not recorded"),
    (Reason::Truncated, "truncated", "removed from the log by a truncation or repair"),
    (Reason::Replaced, "replaced", "committed records that the leader or a mirror's source lacks"),
    (Reason::Damaged, "damaged", "damaged replica"),
    (Reason::JournalConflict, "conflict", "journaled records that conflict with the log"),
    (Reason::Unreplayed, "unreplayed", "journaled records of a missing partition or segment"),
    (Reason::OrphanJournal, "journal", "journal of partitions that are not in this directory"),
    (Reason::UnknownTopic, "unknown-topic", "the topic is not in the metadata"),
    (Reason::Reassigned, "reassigned", "reassigned; awaits the leader's confirmation"),
    (Reason::LeaderLacksRecords, "diverged", "reassigned, but the leader lacks records"),
    (Reason::Duplicate, "duplicate", "second copy of the partition"),
    (Reason::UnfinishedMove, "move", "unfinished move whose source is missing"),
    (Reason::Misplaced, "misplaced", "log of an earlier topic or of another partition"),
    (Reason::Metadata, "metadata", "damaged metadata"),
];

impl Reason {
    fn row(self) -> (Self, &'static str, &'static str) {
        REASONS.into_iter().find(|row| row.0 == self).unwrap_or(REASONS[0])
    }

    /// A short description for operators.
    #[must_use]
    pub fn describe(self) -> &'static str {
        self.row().2
    }

    /// Whether its partition's log may have, or have had, other records at the same offsets.
    #[must_use]
    pub fn has_other_offsets(self) -> bool {
        matches!(self, Self::Replaced | Self::LeaderLacksRecords | Self::Misplaced)
    }

    /// Whether the data arrives in several steps, and not by one rename.
    fn is_gradual(self) -> bool {
        matches!(
            self,
            Self::Unknown
                | Self::Truncated
                | Self::Replaced
                | Self::JournalConflict
                | Self::Unreplayed
        )
    }
}

/// Durably records why a directory is set aside. A failure loses only the explanation, and must not
/// keep data from being set aside on a full disk.
pub fn note(fs: &dyn FileSystem, dir: &Path, reason: Reason) {
    note_with_topic(fs, dir, reason, None);
}

/// As [`note`], for a directory in which no other file has the topic's id.
pub(crate) fn note_with_topic(
    fs: &dyn FileSystem,
    dir: &Path,
    reason: Reason,
    topic_id: Option<TopicId>,
) {
    let topic_id = topic_id.map(|id| format!(" {id}")).unwrap_or_default();
    let line = checked_line::encode(&format!("{}{topic_id}", reason.row().1)).into_bytes();
    let written = small_files::write_new(fs, &dir.join(SET_ASIDE_NOTE), line);
    if let Err(error) = written.and_then(|()| fs.sync_dir(dir)) {
        tracing::debug!(dir = %dir.display(), %error, "failed to record why data is set aside");
    }
}

/// Creates the file for journaled records that cannot be written to their log, from `first` on.
/// The id in its directory's name begins with the generation of the log.
pub(crate) fn create_for_entries(
    fs: &dyn FileSystem,
    log_dir: &Path,
    topic: &str,
    first: &journal::Entry,
    reason: Reason,
) -> io::Result<(PathBuf, FileRef)> {
    let unique = Uuid::from_u64_pair(first.generation, first.position.into());
    let dir = log_dir.join(names::stray_partition_dir(topic, first.partition, unique));
    small_files::create_dir(fs, &dir)?;
    note_with_topic(fs, &dir, reason, Some(first.topic_id));
    let path = dir.join(names::file_name(first.segment, names::LOG_SUFFIX));
    let file = fs.open(&path, OpenMode::Truncate)?;
    fs.sync_dir(&dir).map(|()| (path, file))
}

/// The reason in a directory's note, and the topic id if the note has one.
pub(crate) fn read_note(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<(Reason, Option<TopicId>), DirectoryFailed> {
    let bytes = evidence::read(fs, &dir.join(SET_ASIDE_NOTE))?.unwrap_or_default();
    let fields = checked_line::parse(&bytes).next().map(|mut it| (it.take::<String>(), it.take()));
    let (name, topic_id) = fields.unwrap_or_default();
    let row = REASONS.into_iter().find(|row| Some(row.1) == name.as_deref());
    Ok((row.map_or(Reason::Unknown, |row| row.0), topic_id))
}

pub(crate) fn is_stray(name: &str) -> bool {
    PartitionDirName::parse(name).is_some_and(|it| it.kind == PartitionDirKind::Stray)
}

pub(crate) fn warn_unreplayed(partition: &TopicPartition, path: &Path) {
    tracing::warn!(
        // The released logger name of this message.
        target: "storage::journal::restore",
        %partition, set_aside = %path.display(),
        "journaled records of a missing partition or segment were set aside: \
         put the missing files back and restart the broker to restore them"
    );
}
