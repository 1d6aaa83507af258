//! The failure of a log directory, and damage to one log.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use protocol_compat::ErrorCode;
use protocol_compat::ids::Offset;

/// See [`DirectoryFailed::is_disk_full`].
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether a file cannot grow, because its disk is full or its size is at a limit.
pub(crate) fn cannot_grow(error: &io::Error) -> bool {
    is_disk_full(error)
        || error.kind() == io::ErrorKind::FileTooLarge
        || error.get_ref().is_some_and(|inner| inner.is::<SyncWithoutSpace>())
}

/// A sync reported a full disk. The kernel may have dropped the unwritten pages, so that a retry
/// would succeed without them.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct SyncWithoutSpace(io::Error);

/// The error of a sync. It never counts as a full disk, which callers may wait out and retry.
pub(crate) fn sync_error(error: impl Into<io::Error>) -> io::Error {
    match error.into() {
        error if is_disk_full(&error) => io::Error::other(SyncWithoutSpace(error)),
        error => error,
    }
}

/// Undoes [`sync_error`] for a file that is discarded, so that a retry writes all of it again.
pub(crate) fn discarded_file_error(error: io::Error) -> io::Error {
    error.downcast::<SyncWithoutSpace>().map_or_else(|error| error, |wrapped| wrapped.0)
}

/// The log directory that holds this log failed: it goes offline and nothing on it is retried.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{attempt} failed: {cause}")]
pub struct DirectoryFailed {
    /// What was tried, with the path.
    pub attempt: String,
    /// What the disk reported.
    pub cause: Arc<io::Error>,
}

/// Durable data of one log is damaged or missing. The rest of its log directory is not affected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The damaged or missing file.
    pub path: PathBuf,
    /// The byte position in that file.
    pub position: u64,
    /// What is wrong.
    pub reason: String,
    /// The log end offset that is known to have been durable.
    pub expected_end: Option<Offset>,
}

impl Damage {
    /// Damage at a position of a file in a partition directory.
    #[must_use]
    pub fn new(path: PathBuf, position: u64, reason: impl Into<String>) -> Self {
        Self { path, position, reason: reason.into(), expected_end: None }
    }

    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, position, reason, expected_end } = self;
        write!(f, "{} is damaged at position {position}: {reason}", path.display())?;
        if let Some(end) = expected_end {
            write!(f, " (the log reached offset {end})")?;
        }
        let dir = self.dir().display();
        write!(f, "; if no other replica exists, stop the broker and run `kelda log repair {dir}`")
    }
}

impl std::error::Error for Damage {}

impl From<Damage> for io::Error {
    fn from(damage: Damage) -> Self {
        Self::new(io::ErrorKind::InvalidData, damage)
    }
}

impl From<Damage> for DirectoryFailed {
    fn from(damage: Damage) -> Self {
        Self { attempt: "log verification".to_owned(), cause: Arc::new(damage.into()) }
    }
}

impl From<DirectoryFailed> for io::Error {
    fn from(failure: DirectoryFailed) -> Self {
        Arc::try_unwrap(failure.cause).unwrap_or_else(|cause| Self::new(cause.kind(), cause))
    }
}

impl DirectoryFailed {
    /// The damage, if one log is damaged and the disk itself works.
    #[must_use]
    pub fn damage(&self) -> Option<&Damage> {
        Damage::of(&self.cause)
    }

    /// Whether the process had no descriptors left, which says nothing about the disk.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        let code = self.cause.raw_os_error().map(rustix::io::Errno::from_raw_os_error);
        matches!(code, Some(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE))
    }

    /// Whether the disk or the user's quota had no space left, so that the work can be retried.
    /// A failed sync never counts.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        is_disk_full(&self.cause)
    }

    /// Whether the work was told to stop, which says nothing about the disk.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.cause.kind() == io::ErrorKind::Interrupted && self.cause.raw_os_error().is_none()
    }

    /// `KAFKA_STORAGE_ERROR`.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        ErrorCode::KafkaStorageError
    }
}

/// Puts a name to an error of the disk.
pub(crate) fn failed(what: impl fmt::Display, path: &Path, cause: io::Error) -> DirectoryFailed {
    DirectoryFailed { attempt: format!("{what} {}", path.display()), cause: Arc::new(cause) }
}
