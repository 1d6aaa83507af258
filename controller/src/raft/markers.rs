//! Kelda's checksummed files in the metadata log directory. Kafka ignores them, so they may be stale.

use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use protocol_compat::batch::crc32c;
use protocol_compat::ids::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};
use storage::disk::{FileRef, FileSystem, OpenMode};

use super::quorum::Status;
use super::quorum::messages::LogEnd;
use super::quorum_store::{QuorumState, read_file, rename_over, replace_file};
use crate::error::{ControllerError, io_error};
use crate::records::control::Voter;

pub(crate) const VOTER_STATE: &str = "kelda-voter-state";
pub(crate) const DURABLE_END: &str = "kelda-durable-end";
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Each slot of [`DURABLE_END`] has its own page, so a torn write affects only one.
const SLOT_STRIDE: usize = 4096;
const CHECKSUM_BYTES: usize = 9;
const SLOT_BYTES: usize = CHECKSUM_BYTES + 20;

/// Prefixes `body` with a line that holds its CRC-32C.
pub(crate) fn with_checksum(body: &[u8]) -> Bytes {
    [format!("{:08x}\n", crc32c(body)).as_bytes(), body].concat().into()
}

/// Returns the body given to [`with_checksum`], unless it is damaged.
pub(crate) fn verified(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(CHECKSUM_BYTES..).filter(|body| with_checksum(body) == bytes)
}

/// Reads a small file. A missing or oversized file reads as empty.
pub(crate) fn read_small(fs: &dyn FileSystem, path: &Path) -> Result<Vec<u8>, ControllerError> {
    match read_file(fs, path, FILE_BYTES_MAX) {
        Err(ControllerError::Corrupt(_)) => Ok(Vec::new()),
        result => result.map(Option::unwrap_or_default),
    }
}

/// A voter of a dynamic quorum.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct KnownVoter {
    pub(crate) id: i32,
    pub(crate) directory: String,
    pub(crate) address: Option<(String, u16)>,
}

impl From<&Voter> for KnownVoter {
    fn from(voter: &Voter) -> Self {
        let address = voter.endpoints.first().map(|(_, host, port)| (host.clone(), *port));
        Self { id: voter.id.0, directory: voter.directory.to_string(), address }
    }
}

/// The content of [`VOTER_STATE`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct VoterState {
    pub(crate) status: Status,
    /// An operator has repaired the log, so a sole voter may start with what is left.
    pub(crate) loss_accepted: bool,
    /// A copy of `quorum-state`, which has no checksum of its own.
    pub(crate) quorum_state: Option<String>,
    /// The latest voters of a dynamic quorum, which a damaged log may no longer name.
    pub(crate) voters: Vec<KnownVoter>,
    /// The committed id of the quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) quorum_id: Option<String>,
    /// The Raft epoch of the backup from which this node was last restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) restored_from: Option<i32>,
}

impl VoterState {
    pub(crate) fn new(status: Status) -> Self {
        Self {
            status,
            loss_accepted: false,
            quorum_state: None,
            voters: Vec::new(),
            quorum_id: None,
            restored_from: None,
        }
    }

    /// Moves the Raft epoch above every epoch of the lost metadata. The gap reaches the other
    /// voters with the next election, and makes its winner raise the epochs of all partitions.
    pub(crate) fn skip_lost_epochs(&mut self) -> LeaderEpoch {
        let (known, voters) = self.election().map(|it| (it.epoch, it.voters)).unwrap_or_default();
        let epoch = crate::history::epoch_after_loss(known, crate::clock::now_ms());
        let election = QuorumState { epoch, leader: None, voted: None, voters };
        self.quorum_state = Some(election.to_json());
        epoch
    }

    /// Returns `None` if the file is missing or damaged.
    pub(crate) fn load(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Self>, ControllerError> {
        let bytes = read_small(fs, &dir.join(VOTER_STATE))?;
        Ok(verified(&bytes).and_then(|body| serde_json::from_slice(body).ok()))
    }

    pub(crate) fn election(&self) -> Option<QuorumState> {
        QuorumState::from_json(self.quorum_state.as_ref()?).ok()
    }

    /// Replaces the file and syncs the directory.
    pub(crate) fn store(&self, fs: &dyn FileSystem, dir: &Path) -> Result<(), ControllerError> {
        let body = serde_json::to_vec(self).expect("numbers and strings have a JSON form");
        replace_file(fs, &dir.join(VOTER_STATE), with_checksum(&body))
    }
}

/// Records how far the log is synced. An invalid batch below that offset is damage, and one above
/// it is an unfinished write. Updates alternate between two slots.
#[derive(Debug)]
pub(crate) struct DurableEnd {
    path: PathBuf,
    file: FileRef,
    sequence: u64,
    end: LogEnd,
}

impl DurableEnd {
    /// Returns `None` if the file is missing or has no valid slot.
    pub(crate) fn load(fs: &dyn FileSystem, dir: &Path) -> Result<Option<LogEnd>, ControllerError> {
        Ok(newest_slot(&read_small(fs, &dir.join(DURABLE_END))?).map(|(_, end)| end))
    }

    /// Replaces the file with one that claims nothing. The caller syncs the directory.
    pub(crate) fn create(fs: &dyn FileSystem, dir: &Path) -> Result<(), ControllerError> {
        let mut bytes = slot(0, LogEnd::default()).to_vec();
        bytes.resize(SLOT_STRIDE, 0);
        bytes.extend(slot(1, LogEnd::default()));
        rename_over(fs, &dir.join(DURABLE_END), bytes.into())
    }

    pub(crate) fn open(fs: &dyn FileSystem, dir: &Path) -> Result<Self, ControllerError> {
        let path = dir.join(DURABLE_END);
        let file = fs.open(&path, OpenMode::ReadWrite).map_err(io_error("open", &path))?;
        // A killed process may have left the newer slot unsynced.
        file.sync_data().and_then(|()| file.drop_cached(0)).map_err(io_error("sync", &path))?;
        let (sequence, end) = newest_slot(&read_small(fs, &path)?).unwrap_or_default();
        Ok(Self { path, file, sequence, end })
    }

    /// Call after the log is synced up to `end`.
    pub(crate) fn advance(&mut self, end: LogEnd) -> Result<(), ControllerError> {
        if end == self.end { Ok(()) } else { self.write(end) }
    }

    /// Call before the log is truncated to `end`. Neither slot claims more afterwards.
    pub(crate) fn lower(&mut self, end: LogEnd) -> Result<(), ControllerError> {
        if end < self.end {
            self.write(end)?;
            self.write(end)?;
        }
        Ok(())
    }

    fn write(&mut self, end: LogEnd) -> Result<(), ControllerError> {
        let sequence = self.sequence.wrapping_add(1);
        self.file
            .write_all_at(&[slot(sequence, end)], sequence % 2 * SLOT_STRIDE as u64)
            .map_err(io_error("write", &self.path))?;
        self.file.sync_data().map_err(crate::error::sync_error(&self.path))?;
        (self.sequence, self.end) = (sequence, end);
        Ok(())
    }
}

fn slot(sequence: u64, end: LogEnd) -> Bytes {
    let mut body = Vec::new();
    body.put_u64(sequence);
    body.put_i32(end.epoch.0);
    body.put_i64(end.offset.0);
    with_checksum(&body)
}

fn newest_slot(bytes: &[u8]) -> Option<(u64, LogEnd)> {
    let parse = |page: &[u8]| {
        let mut body = verified(page.get(..SLOT_BYTES)?)?;
        let (sequence, epoch) = (body.get_u64(), LeaderEpoch(body.get_i32()));
        Some((sequence, LogEnd { epoch, offset: Offset(body.get_i64()) }))
    };
    bytes.chunks(SLOT_STRIDE).take(2).filter_map(parse).max()
}
