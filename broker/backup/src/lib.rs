//! The backup of a cluster in its bucket, and the restore of a cluster from the bucket.
//!
//! | Key below [`DIRECTORY`] | Content | Module |
//! | --- | --- | --- |
//! | `owners/GENERATION` | The cluster that may write to the prefix | [`owner`] |
//! | `new-store` | An operator's consent to a prefix without the cluster's segments | [`owner`] |
//! | `leases/GENERATION-BROKER` | A broker's heartbeat | [`owner`] |
//! | `metadata/EPOCH-OFFSET` | Topics, configs, quotas, and optionally ACLs and users | [`metadata`] |
//! | `positions/BROKER`, `positions/BROKER.base` | The offsets of the partitions that a broker has led | [`positions`] |
//! | `logs/TOPICID/PARTITION/` | The copy of a compacted partition | [`copy`] |
//! | `plans/TOKEN`, `plans/TOKEN.ID` | What each node of a restore writes | [`restore`] |
//!
//! Where two objects disagree, the one with the higher epoch counts. A restore raises all epochs, so
//! the restored cluster continues the same backup, and the bucket is restorable at every moment.

pub mod copy;
mod format;
pub mod metadata;
pub mod owner;
pub mod positions;
pub mod restore;

use kelda_objects::ErrorKind;

/// What the keys of this crate start with, after the store's prefix.
pub const DIRECTORY: &str = "kelda-backup/";

/// Why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request to the store failed, or an object is damaged.
    #[error(transparent)]
    Object(#[from] kelda_objects::Error),
    /// Another cluster owns the prefix.
    #[error(
        "another cluster (id {0}), or an earlier or restored instance of this one, owns the prefix: \
         see \"One cluster to a prefix\" in docs/backup.md"
    )]
    Foreign(String),
    /// The broker no longer leads the partition, or may no longer write.
    #[error("the broker no longer leads the partition or holds no lease")]
    Cancelled,
    /// Any other reason.
    #[error("{0}")]
    Failed(String),
}

impl Error {
    fn failed(reason: impl ToString) -> Self {
        Self::Failed(reason.to_string())
    }

    fn damaged(key: &str, reason: impl std::fmt::Display) -> Self {
        kelda_objects::Error::new(ErrorKind::Corrupt, key, format!("is damaged: {reason}")).into()
    }

    /// Whether the store responded, and the object is missing or damaged.
    fn is_damage(&self) -> bool {
        matches!(self, Self::Object(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::Corrupt))
    }
}

/// Turns a missing or damaged object into `None` and a line of `damage`. An outage stays an error,
/// because it proves no loss.
fn intact<T>(result: Result<T, Error>, damage: &mut Vec<String>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_damage() => {
            damage.push(error.to_string());
            Ok(None)
        }
        result => result.map(Some),
    }
}
