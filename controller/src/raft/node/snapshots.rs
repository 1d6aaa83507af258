//! The snapshots of a [`Node`]: written, served to replicas, and fetched from the leader.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use protocol_compat::ErrorCode;
use protocol_compat::ids::Offset;
use storage::disk::FileSystem;

use super::Node;
use crate::controller::ControllerConfig;
use crate::error::ControllerError;
use crate::image::replay::Replay;
use crate::image::{MetadataImage, snapshot_io};
use crate::peers::{Answer, Heard, LogEnd};
use crate::raft::disk::LogOp;
use crate::raft::quorum::Event;
use crate::raft::recent::RecentLog;
use crate::raft::snapshot::{self, SnapshotContent, SnapshotId};
use crate::raft::voters::{History, Said};
use crate::records::control::Voter;

/// Of a snapshot that another node fetches at once.
const PIECE_BYTES: usize = 1 << 20;

impl Node {
    /// Responds to FetchSnapshot. The request for the first piece verifies the whole file, and a
    /// damaged snapshot is written again from the image.
    pub(super) fn read_piece(&mut self, snapshot: LogEnd, position: u64) -> Answer {
        let path = self.dir.join(id_of(snapshot).file_name());
        let whole = usize::try_from(snapshot::SIZE_BYTES_MAX).unwrap_or(usize::MAX);
        let size_max = if position == 0 { whole } else { PIECE_BYTES };
        match snapshot::read_piece(self.fs.as_ref(), &path, position, size_max) {
            Ok(Some((size, mut bytes))) if position > 0 || snapshot::is_intact(&bytes) => {
                bytes.truncate(PIECE_BYTES);
                return Answer::Piece { snapshot, size, position, bytes };
            }
            Err(error) if error.is_shortage() => {}
            _ if self.snapshot != Some(id_of(snapshot))
                || self.needs_snapshot
                || self.is_installing() => {}
            _ => {
                tracing::error!(
                    "{} is missing, unreadable or damaged: writing a new snapshot",
                    path.display()
                );
                self.needs_snapshot = true;
            }
        }
        Answer::Refused(ErrorCode::SnapshotNotFound)
    }

    /// Turns a piece that cannot give a valid snapshot into an error, so the fetch starts over.
    pub(super) fn reject_damaged_download(&self, event: &mut Event) {
        let Event::Heard(Heard::Answered { answer, from, .. }) = event else { return };
        let Answer::Piece { size, position, bytes, .. } = &*answer else { return };
        let before = usize::try_from(*position).ok().and_then(|end| self.download.get(..end));
        let is_valid = *size <= snapshot::SIZE_BYTES_MAX
            && before.is_some_and(|before| {
                ((before.len() + bytes.len()) as u64) < *size
                    || snapshot::is_intact(&[before, bytes].concat().into())
            });
        if !is_valid {
            tracing::warn!(leader = %from, "a fetched metadata snapshot is invalid: fetching it again");
            *answer = Answer::Refused(ErrorCode::CorruptMessage);
        }
    }

    pub(super) fn keep_piece(&mut self, position: u64, bytes: &[u8]) {
        self.download.truncate(usize::try_from(position).unwrap_or(usize::MAX));
        self.download.extend_from_slice(bytes);
    }

    /// A snapshot of the leader is whole: the log begins anew behind it.
    pub(super) fn take_snapshot(&mut self, snapshot: LogEnd) -> Result<Replay, ControllerError> {
        let (id, bytes) = (id_of(snapshot), Bytes::from(std::mem::take(&mut self.download)));
        let content = snapshot::decode(&bytes)?;
        let replay = load(id, &content)?;
        self.disk.push(LogOp::Install(id, bytes));
        (self.recent, self.snapshot) = (RecentLog::new(snapshot), Some(id));
        self.said = History::new(Said::of_snapshot(id, &content));
        self.lineage.truncate(snapshot.epoch);
        self.lineage.restored_from.take_if(|backup| snapshot.epoch > *backup);
        self.adopt_quorum_id(replay.image());
        self.publish_lineage();
        self.bytes_since_snapshot = 0;
        self.introduce();
        Ok(replay)
    }

    /// Whether a fetched snapshot is still on its way to the disk.
    pub(crate) fn is_installing(&self) -> bool {
        self.disk.is_installing
    }

    /// Whether a snapshot is due regardless of the log's size.
    pub(crate) fn needs_snapshot(&self) -> bool {
        self.needs_snapshot
    }

    /// Bytes appended since the newest snapshot.
    pub(crate) fn bytes_since_snapshot(&self) -> u64 {
        self.bytes_since_snapshot
    }

    /// A snapshot of an image, to be written on another thread. Counts anew from here.
    pub(crate) fn snapshot_job(&mut self, image: &Arc<MetadataImage>) -> SnapshotJob {
        (self.bytes_since_snapshot, self.needs_snapshot) = (0, true);
        let said = self.said.before(Offset(image.offset().0 + 1));
        SnapshotJob {
            fs: Arc::clone(&self.fs),
            dir: self.dir.clone(),
            image: Arc::clone(image),
            kraft_version: said.kraft_version,
            voters: said.voters.clone(),
        }
    }

    /// A snapshot was written: older ones and the log before them go as `metadata.max.retention.*` says.
    pub(crate) fn snapshot_written(
        &mut self,
        id: SnapshotId,
        config: &ControllerConfig,
        now_ms: i64,
    ) {
        self.needs_snapshot = false;
        if self.snapshot < Some(id) {
            self.snapshot = Some(id);
            self.said.forget(id.end_offset);
        }
        self.disk.push(LogOp::Trim {
            bytes: config.retention_bytes,
            age_ms: config.retention_ms,
            now_ms,
        });
        self.evict();
    }

    /// Frees the memory of records that replicas get from the snapshot from now on.
    pub(super) fn evict(&mut self) {
        let Some(newest) = self.snapshot.map(SnapshotId::end) else { return };
        self.recent.evict(newest.offset, self.disk.trimmed);
        self.quorum.handle(
            0,
            Event::Snapshots { begin: self.recent.begin(), newest },
            &mut Vec::new(),
        );
    }
}

/// Writes one snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotJob {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    image: Arc<MetadataImage>,
    kraft_version: i16,
    voters: Option<Vec<Voter>>,
}

impl SnapshotJob {
    /// Blocks until the snapshot is durable.
    pub(crate) fn run(self) -> Result<SnapshotId, ControllerError> {
        let provenance = self.image.provenance();
        let id =
            SnapshotId { end_offset: Offset(provenance.offset.0 + 1), epoch: provenance.epoch };
        let content = SnapshotContent {
            last_timestamp_ms: provenance.timestamp_ms,
            kraft_version: self.kraft_version,
            voters: self.voters,
            records: snapshot_io::to_records(&self.image),
        };
        let level = self.image.features().metadata_version();
        snapshot::write(self.fs.as_ref(), &self.dir, id, &content, level)?;
        Ok(id)
    }
}

fn id_of(snapshot: LogEnd) -> SnapshotId {
    SnapshotId { end_offset: snapshot.offset, epoch: snapshot.epoch }
}

/// The image that a snapshot holds.
pub(super) fn load(id: SnapshotId, content: &SnapshotContent) -> Result<Replay, ControllerError> {
    let mut replay = Replay::default();
    for (at, record) in (0..).zip(&content.records) {
        replay.apply(Offset(at), record)?;
    }
    replay.advance(Offset(id.end_offset.0 - 1), id.epoch, content.last_timestamp_ms);
    replay.set_kraft_version(content.kraft_version);
    Ok(replay)
}
